//! The branch outcomes and client sessions that a store remembers, within the limits of
//! [`Remember`].
//!
//! This module must not know about in-doubt branches or queues.

use super::aged::Aged;
use crate::{Recovered, RecoveredSession, Remember};
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use packhorse_model::{ClientSession, Token, Xid};

#[derive(Clone, Copy, Debug)]
struct Outcome {
    committed: bool,
    /// The eviction key: broker time, then a counter that orders outcomes with equal times.
    order: (u64, u64),
}

#[derive(Clone, Debug)]
struct Session {
    floor: u64,
    /// Inclusive ranges of committed numbers, as a map from first to last.
    runs: BTreeMap<u64, u64>,
}

/// The remembered branch outcomes and client sessions, each indexed by age for eviction.
#[derive(Clone, Debug)]
pub(super) struct Remembered {
    bounds: Remember,
    outcomes: BTreeMap<Xid, Outcome>,
    by_order: BTreeMap<(u64, u64), Xid>,
    completed: u64,
    sessions: Aged<ClientSession, Session>,
}

impl Remembered {
    pub(super) fn new(bounds: Remember) -> Remembered {
        let sessions = Aged::new(bounds.sessions_ms, bounds.sessions_max);
        Remembered {
            bounds,
            outcomes: BTreeMap::new(),
            by_order: BTreeMap::new(),
            completed: 0,
            sessions,
        }
    }

    /// Remembers that a branch completed at broker time `at_ms`.
    pub(super) fn complete(&mut self, xid: &Xid, committed: bool, at_ms: u64) {
        self.forget(xid);
        self.completed += 1;
        let order = (at_ms, self.completed);
        self.outcomes
            .insert(xid.clone(), Outcome { committed, order });
        self.by_order.insert(order, xid.clone());

        while self.outcomes.len() > self.bounds.branches_max as usize {
            let Some((_, oldest)) = self.by_order.pop_first() else {
                break;
            };
            self.outcomes.remove(&oldest);
        }
        self.expire(at_ms);
    }

    pub(super) fn forget(&mut self, xid: &Xid) {
        if let Some(outcome) = self.outcomes.remove(xid) {
            self.by_order.remove(&outcome.order);
        }
    }

    /// Remembers the commit that `token` identifies.
    pub(super) fn committed(&mut self, token: &Token, at_ms: u64) {
        let Token {
            session, counter, ..
        } = *token;
        // Expire first, so that an expired session starts afresh with its lower numbers unknown.
        self.expire(at_ms);

        let new = Session {
            floor: counter,
            runs: BTreeMap::new(),
        };
        let (used_ms, mut state) = self.sessions.remove(session).unwrap_or((at_ms, new));
        state.commit(counter);

        // Limit the gaps. The floor rises past each forgotten run, so that its numbers count as
        // unknown and not as uncommitted.
        while state.runs.len() as u64 > u64::from(self.bounds.gaps_max) + 1 {
            let Some((_, last)) = state.runs.pop_first() else {
                break;
            };
            state.floor = state.floor.max(last.saturating_add(1));
        }
        self.sessions.insert(session, used_ms.max(at_ms), state);
    }

    /// Forgets the outcomes and sessions that have expired at `now_ms`.
    pub(super) fn expire(&mut self, now_ms: u64) {
        while let Some((&(at_ms, _), _)) = self.by_order.first_key_value()
            && at_ms.saturating_add(self.bounds.branches_ms) <= now_ms
        {
            if let Some((_, oldest)) = self.by_order.pop_first() {
                self.outcomes.remove(&oldest);
            }
        }
        self.sessions.expire(now_ms);
    }

    /// Returns the outcomes in time order.
    pub(super) fn recover_completed(&self) -> impl Iterator<Item = Recovered> {
        self.by_order.iter().filter_map(|(&(at_ms, _), xid)| {
            let committed = self.outcomes.get(xid)?.committed;
            Some(Recovered::Completed {
                xid: xid.clone(),
                committed,
                at_ms,
            })
        })
    }

    pub(super) fn recover_sessions(&self) -> impl Iterator<Item = Recovered> {
        self.sessions
            .entries()
            .iter()
            .map(|(&session, &(used_ms, ref state))| {
                let runs = state
                    .runs
                    .iter()
                    .map(|(first, last)| (*first, *last))
                    .collect();
                Recovered::Session(Box::new(RecoveredSession {
                    session,
                    floor: state.floor,
                    runs,
                    used_ms,
                }))
            })
    }
}

impl Session {
    /// Adds a committed number, and joins the runs that end just before it and begin just after it.
    fn commit(&mut self, counter: u64) {
        let before = self
            .runs
            .range(..=counter)
            .next_back()
            .map(|(first, last)| (*first, *last));
        let first = match before {
            Some((_, last)) if last >= counter => return,
            Some((first, last)) if last + 1 == counter => first,
            _ => counter,
        };
        let after = counter
            .checked_add(1)
            .and_then(|next| self.runs.remove(&next));
        self.runs.insert(first, after.unwrap_or(counter));
    }
}
