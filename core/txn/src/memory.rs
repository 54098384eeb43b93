//! Remembers the outcomes of completed branches, so that a verb retried after a lost reply gets the same answer.
//!
//! An outcome that was written as a record is *durable*: the store remembers it too, within the same bounds, and
//! restores it at startup. The rollback of an unprepared branch needs no record and is remembered only until the
//! process exits, because a restart presumes rollback anyway.
//!
//! When a new branch reuses a remembered xid, the store must forget the old outcome. Otherwise a restart could report
//! it for the new branch. This table must therefore know every outcome that the store may still hold. A crash can set
//! the store's time back, so a durable outcome is kept twice as long as it is reported.

use crate::{Cause, Decision};
use alloc::collections::VecDeque;
use packhorse_model::{SortedMap, Xid};

/// How a branch ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Completed {
    /// Committed.
    Committed,
    /// Rolled back.
    RolledBack(Cause),
}

impl From<Decision> for Completed {
    /// Converts the decision for a prepared branch, which is only ever rolled back on request.
    fn from(decision: Decision) -> Completed {
        match decision {
            Decision::Commit => Completed::Committed,
            Decision::Rollback => Completed::RolledBack(Cause::Asked),
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    outcome: Completed,
    at_ms: u64,
    durable: bool,
    /// Distinguishes this entry from earlier entries for the same xid in the eviction order.
    stamp: u64,
}

/// The eviction order and count of either the durable or the non-durable entries.
#[derive(Debug, Default)]
struct AgeQueue {
    /// Time, stamp and xid, oldest first. An item with an outdated stamp belongs to an entry that was removed.
    order: VecDeque<(u64, u64, Xid)>,
    count: usize,
}

#[derive(Debug)]
pub(crate) struct Memory {
    entries: SortedMap<Xid, Entry>,
    durable: AgeQueue,
    volatile: AgeQueue,
    stamp: u64,
    keep_ms: u64,
    /// Maximum number of durable entries, and also of non-durable entries.
    count_max: usize,
}

impl Memory {
    pub(crate) fn new(keep_ms: u64, count_max: u32) -> Memory {
        let (entries, durable, volatile) =
            (SortedMap::new(), AgeQueue::default(), AgeQueue::default());
        Memory {
            entries,
            durable,
            volatile,
            stamp: 0,
            keep_ms,
            count_max: count_max as usize,
        }
    }

    fn kind(&mut self, durable: bool) -> &mut AgeQueue {
        if durable {
            &mut self.durable
        } else {
            &mut self.volatile
        }
    }

    /// Remembers that a branch completed at broker time `at_ms`. Calls must be in time order, starting with recovered
    /// outcomes.
    pub(crate) fn put(&mut self, xid: Xid, outcome: Completed, at_ms: u64, durable: bool) {
        self.remove(&xid);
        self.stamp += 1;
        let (stamp, count_max) = (self.stamp, self.count_max);
        let kind = self.kind(durable);
        kind.order.push_back((at_ms, stamp, xid.clone()));
        kind.count += 1;
        self.entries.insert(
            xid,
            Entry {
                outcome,
                at_ms,
                durable,
                stamp,
            },
        );
        while self.kind(durable).count > count_max {
            self.drop_oldest(durable);
        }
        if self.kind(durable).order.len() > 2 * count_max + 16 {
            let mut order = core::mem::take(&mut self.kind(durable).order);
            order.retain(|(_, stamp, xid)| {
                self.entries
                    .get(xid)
                    .is_some_and(|entry| entry.stamp == *stamp)
            });
            self.kind(durable).order = order;
        }
    }

    /// Drops the entries that have expired at `broker_ms`.
    pub(crate) fn expire(&mut self, broker_ms: u64) {
        for (durable, keep_ms) in [
            (true, self.keep_ms.saturating_mul(2)),
            (false, self.keep_ms),
        ] {
            while self
                .kind(durable)
                .order
                .front()
                .is_some_and(|(at, ..)| at.saturating_add(keep_ms) <= broker_ms)
            {
                self.drop_oldest(durable);
            }
        }
    }

    fn drop_oldest(&mut self, durable: bool) {
        let Some((_, stamp, xid)) = self.kind(durable).order.pop_front() else {
            return;
        };
        if self
            .entries
            .get(&xid)
            .is_some_and(|entry| entry.stamp == stamp)
        {
            self.remove(&xid);
        }
    }

    /// Returns the outcome for `xid`, unless it is too old to report.
    pub(crate) fn get(&self, xid: &Xid, broker_ms: u64) -> Option<Completed> {
        let entry = self.entries.get(xid)?;
        (entry.at_ms.saturating_add(self.keep_ms) > broker_ms).then_some(entry.outcome)
    }

    /// Returns whether the store may still hold an outcome for `xid`.
    pub(crate) fn is_durable(&self, xid: &Xid) -> bool {
        self.entries.get(xid).is_some_and(|entry| entry.durable)
    }

    pub(crate) fn remove(&mut self, xid: &Xid) {
        if let Some(entry) = self.entries.remove(xid) {
            self.kind(entry.durable).count -= 1;
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }
}
