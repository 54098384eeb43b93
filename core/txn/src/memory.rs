//! Remembers the outcomes of completed branches, so that a verb retried after a lost reply gets the
//! same answer.
//!
//! An outcome that was written as a record is *durable*: the store remembers it too, within the
//! same bounds, and restores it at startup. The rollback of an unprepared branch needs no record
//! and is remembered only until the process exits, because a restart presumes rollback anyway.
//!
//! When a new branch reuses a remembered xid, the store must forget the old outcome. Otherwise a
//! restart could report it for the new branch. This table must therefore know every outcome that
//! the store may still hold. A crash can set the store's time back, so a durable outcome is kept
//! twice as long as it is reported.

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

/// Whether the store remembers an outcome too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Durability {
    Durable,
    Volatile,
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    outcome: Completed,
    at_ms: u64,
    durability: Durability,
    /// Distinguishes this entry from earlier entries for the same xid in the eviction order.
    stamp: u64,
}

/// The place of an [`Entry`] in the eviction order.
#[derive(Debug)]
struct AgeItem {
    at_ms: u64,
    stamp: u64,
    xid: Xid,
}

/// The eviction order and count of either the durable or the non-durable entries.
#[derive(Debug, Default)]
struct AgeQueue {
    /// Oldest first. An item with an outdated stamp belongs to an entry that was removed.
    order: VecDeque<AgeItem>,
    count: usize,
}

/// The remembered outcomes, limited by age and by count.
#[derive(Debug)]
pub(crate) struct OutcomeCache {
    entries: SortedMap<Xid, Entry>,
    durable: AgeQueue,
    volatile: AgeQueue,
    /// The stamp of the latest entry.
    stamp: u64,
    keep_ms: u64,
    /// Maximum number of durable entries, and also of non-durable entries.
    count_max: usize,
}

impl OutcomeCache {
    pub(crate) fn new(keep_ms: u64, count_max: u32) -> OutcomeCache {
        OutcomeCache {
            entries: SortedMap::new(),
            durable: AgeQueue::default(),
            volatile: AgeQueue::default(),
            stamp: 0,
            keep_ms,
            count_max: count_max as usize,
        }
    }

    fn age_queue(&mut self, durability: Durability) -> &mut AgeQueue {
        match durability {
            Durability::Durable => &mut self.durable,
            Durability::Volatile => &mut self.volatile,
        }
    }

    /// Remembers that a branch completed at broker time `at_ms`. Calls must be in time order,
    /// starting with recovered outcomes.
    pub(crate) fn put(&mut self, xid: Xid, outcome: Completed, at_ms: u64, durability: Durability) {
        self.stamp += 1;
        let stamp = self.stamp;
        let queue = self.age_queue(durability);
        queue.order.push_back(AgeItem {
            at_ms,
            stamp,
            xid: xid.clone(),
        });
        queue.count += 1;

        let entry = Entry {
            outcome,
            at_ms,
            durability,
            stamp,
        };
        if let Some(replaced) = self.entries.insert(xid, entry) {
            self.age_queue(replaced.durability).count -= 1;
        }

        let count_max = self.count_max;
        while self.age_queue(durability).count > count_max {
            self.drop_oldest(durability);
        }

        // Removed entries leave their items behind, so the order needs a bound of its own.
        if self.age_queue(durability).order.len() > 2 * count_max + 16 {
            let mut order = core::mem::take(&mut self.age_queue(durability).order);
            order.retain(|item| self.is_current(item));
            self.age_queue(durability).order = order;
        }
    }

    /// Returns whether the entry that `item` was made for still exists.
    fn is_current(&self, item: &AgeItem) -> bool {
        self.entries
            .get(&item.xid)
            .is_some_and(|entry| entry.stamp == item.stamp)
    }

    /// Drops the entries that have expired at `broker_ms`.
    pub(crate) fn expire(&mut self, broker_ms: u64) {
        // A crash can set the store's time back, so the store may keep an outcome longer than
        // `keep_ms`.
        self.expire_older_than(
            self.keep_ms.saturating_mul(2),
            Durability::Durable,
            broker_ms,
        );
        self.expire_older_than(self.keep_ms, Durability::Volatile, broker_ms);
    }

    fn expire_older_than(&mut self, keep_ms: u64, durability: Durability, broker_ms: u64) {
        while let Some(oldest) = self.age_queue(durability).order.front()
            && oldest.at_ms.saturating_add(keep_ms) <= broker_ms
        {
            self.drop_oldest(durability);
        }
    }

    fn drop_oldest(&mut self, durability: Durability) {
        if let Some(oldest) = self.age_queue(durability).order.pop_front()
            && self.is_current(&oldest)
        {
            self.remove(&oldest.xid);
        }
    }

    /// Returns the outcome for `xid`, unless it is too old to report.
    pub(crate) fn get(&self, xid: &Xid, broker_ms: u64) -> Option<Completed> {
        let entry = self.entries.get(xid)?;
        if entry.at_ms.saturating_add(self.keep_ms) > broker_ms {
            Some(entry.outcome)
        } else {
            None
        }
    }

    /// Returns whether the store may still hold an outcome for `xid`.
    pub(crate) fn is_durable(&self, xid: &Xid) -> bool {
        self.entries
            .get(xid)
            .is_some_and(|entry| entry.durability == Durability::Durable)
    }

    pub(crate) fn remove(&mut self, xid: &Xid) {
        if let Some(entry) = self.entries.remove(xid) {
            self.age_queue(entry.durability).count -= 1;
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }
}
