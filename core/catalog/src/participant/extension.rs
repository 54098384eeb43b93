//! Extends this node's lease without an entry in the log, so that it needs no disk.
//!
//! 1. The node asks the other members. Each counts the lease anew, as if it had applied a proposal.
//! 2. When all that have a lease have answered, the node reads the log. It thus learns all that they
//!    had acknowledged, and of any member that it has not asked.
//!
//! If an attempt has not succeeded when the next one is due, the node proposes instead.

use super::handle::LogHandle;
use super::renewal::renewal_ms;
use crate::log::LogRequest;
use crate::{Holder, Lease, State};
use packhorse_lane::wire::{Extension, LeaseFrame};
use packhorse_model::{BrokerId, SortedSet};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Asking,
    Reading,
    /// The catalog must reach this position.
    Applying(u64),
}

#[derive(Debug)]
struct Attempt {
    lease: Lease,
    granted_by: SortedSet<BrokerId>,
    stage: Stage,
}

#[derive(Debug, Default)]
pub(super) struct Extender {
    attempt: Option<Attempt>,
    /// The number of the latest attempt.
    number: u64,
    began_ms: u64,
    /// When the next attempt may begin.
    due_ms: u64,
    is_working: bool,
    /// The nodes that have sent a [`LeaseFrame`]. A release before 0.3.0 that regains its lease
    /// would not allow for the extensions that it has missed. The handshake does not rule it out,
    /// because it can reach the log through a node of 0.3.0.
    capable: SortedSet<BrokerId>,
    outbox: Vec<(BrokerId, LeaseFrame)>,
}

impl Extender {
    /// Returns whether the last attempt that has ended was successful.
    pub(super) fn is_working(&self) -> bool {
        self.is_working
    }

    pub(super) fn due_ms(&self) -> u64 {
        self.due_ms
    }

    /// Ends the attempt in progress as failed.
    pub(super) fn fail(&mut self) {
        self.attempt = None;
        self.is_working = false;
    }

    /// Begins an attempt, if one is due. A node that is neither current nor able to extend its lease
    /// stops asking, so that the others stop waiting for it.
    pub(super) fn begin_if_due(
        &mut self,
        state: &State,
        own: Holder,
        is_current: bool,
        now_ms: u64,
    ) {
        if now_ms < self.due_ms {
            return;
        }
        if self.attempt.is_some() {
            self.fail();
        }

        let lease = state.lease(own.node);
        let Lease::Limited {
            current_ms,
            claims_ms,
        } = lease
        else {
            return;
        };
        if !is_current && !self.is_working {
            return;
        }

        self.number += 1;
        self.began_ms = now_ms;
        self.due_ms = renewal_ms(lease, now_ms).unwrap_or(now_ms);
        self.attempt = Some(Attempt {
            lease,
            granted_by: SortedSet::new(),
            stage: Stage::Asking,
        });

        let extension = Extension {
            log_id: state.log_id(),
            run: own.run,
            number: self.number,
            current_ms,
            claims_ms,
        };
        for node in other_members(state, own) {
            self.send(node, LeaseFrame::Extend(extension));
        }
    }

    /// Notes that a node takes part in extensions.
    pub(super) fn on_frame_from(&mut self, node: BrokerId) {
        self.capable.insert(node);
    }

    /// Takes in a node's answer. If it is for the latest attempt, returns when that began.
    pub(super) fn on_granted(&mut self, node: BrokerId, number: u64) -> Option<u64> {
        if number != self.number {
            return None;
        }

        // An answer after the read has begun may rely on changes that the read does not show.
        if let Some(attempt) = &mut self.attempt
            && attempt.stage == Stage::Asking
        {
            attempt.granted_by.insert(node);
        }
        Some(self.began_ms)
    }

    pub(super) fn on_read(&mut self, number: u64, position: u64) {
        if let Some(attempt) = &mut self.attempt
            && number == self.number
            && attempt.stage == Stage::Reading
        {
            attempt.stage = Stage::Applying(position);
        }
    }

    /// Takes the attempt's next step. If that completes it, returns when it began.
    pub(super) fn advance(
        &mut self,
        state: &State,
        own: Holder,
        log: &mut LogHandle,
    ) -> Option<u64> {
        let attempt = self.attempt.as_mut()?;
        let has_agreed = |node| {
            if state.lease(node) == Lease::None {
                self.capable.contains(&node)
            } else {
                attempt.granted_by.contains(&node)
            }
        };
        if attempt.lease != state.lease(own.node) || !other_members(state, own).all(has_agreed) {
            return None;
        }

        match attempt.stage {
            Stage::Asking => {
                attempt.stage = Stage::Reading;
                log.send(LogRequest::Read(self.number));
                None
            }
            Stage::Applying(position) if position <= state.position() => {
                self.attempt = None;
                self.is_working = true;
                Some(self.began_ms)
            }
            Stage::Reading | Stage::Applying(_) => None,
        }
    }

    pub(super) fn send(&mut self, node: BrokerId, frame: LeaseFrame) {
        self.outbox.push((node, frame));
    }

    pub(super) fn take_frames(&mut self) -> Vec<(BrokerId, LeaseFrame)> {
        std::mem::take(&mut self.outbox)
    }
}

fn other_members(state: &State, own: Holder) -> impl Iterator<Item = BrokerId> {
    let members = state.members().map(|(node, _)| node);
    members.filter(move |node| *node != own.node)
}
