//! Entries that stay in the store until their queue asks for them
//! (`docs/decisions/0030-queue-paging.md`).

use crate::RecoveredEntry;
use alloc::vec::Vec;
use core::ops::Range;
use packhorse_model::{Head, QueueId, Sequence};

/// What a queue must know about some entries of one priority level without loading them.
///
/// `count` and `bytes` are exact. The other fields may still include entries that are gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Summary {
    /// The priority level.
    pub level: u8,
    /// The lowest sequence number.
    pub first: Sequence,
    /// The highest sequence number.
    pub last: Sequence,
    /// The number of entries.
    pub count: u64,
    /// The total content length in bytes.
    pub bytes: u64,
    /// The earliest time of arrival.
    pub arrived_ms: u64,
    /// The earliest expiry time, or `u64::MAX`.
    pub expires_ms: u64,
    /// The number of entries with a delivery delay, whether or not it has ended.
    pub delayed: u64,
    /// The earliest end of such a delay, or `u64::MAX`.
    pub first_due_ms: u64,
    /// The latest end of such a delay, or 0.
    pub last_due_ms: u64,
}

impl Summary {
    /// Returns the summary of no entries.
    pub fn new(level: u8) -> Summary {
        Summary {
            level,
            first: Sequence::MAX,
            last: 0,
            count: 0,
            bytes: 0,
            arrived_ms: u64::MAX,
            expires_ms: u64::MAX,
            delayed: 0,
            first_due_ms: u64::MAX,
            last_due_ms: 0,
        }
    }

    /// Adds an entry whose content has `length` bytes.
    #[inline]
    pub fn add(&mut self, sequence: Sequence, head: &Head, length: u64) {
        self.merge(&Summary {
            level: head.level(),
            first: sequence,
            last: sequence,
            count: 1,
            bytes: length,
            arrived_ms: head.arrived_ms,
            expires_ms: head.expires_ms().unwrap_or(u64::MAX),
            delayed: head.due_ms().is_some().into(),
            first_due_ms: head.due_ms().unwrap_or(u64::MAX),
            last_due_ms: head.due_ms().unwrap_or(0),
        });
    }

    /// Adds other entries of the same level.
    #[inline]
    pub fn merge(&mut self, other: &Summary) {
        self.first = self.first.min(other.first);
        self.last = self.last.max(other.last);
        self.count += other.count;
        self.bytes += other.bytes;
        self.arrived_ms = self.arrived_ms.min(other.arrived_ms);
        self.expires_ms = self.expires_ms.min(other.expires_ms);
        self.delayed += other.delayed;
        self.first_due_ms = self.first_due_ms.min(other.first_due_ms);
        self.last_due_ms = self.last_due_ms.max(other.last_due_ms);
    }
}

/// A group of entries that recovery summarizes instead of listing them individually.
///
/// Pages may overlap each other and listed entries in range, but every entry is recovered exactly
/// once. A page has no suspect, and no entry that a branch holds, that is moving over a lane, or
/// whose overlay says that it is leaving.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveredPage {
    /// The queue.
    pub queue: QueueId,
    /// Exactly the sequence numbers of the entries, ascending.
    pub sequences: Vec<Range<Sequence>>,
    /// One summary for each priority level in use.
    pub levels: Vec<Summary>,
}

impl RecoveredPage {
    /// Returns a page without entries.
    pub fn new(queue: QueueId) -> RecoveredPage {
        RecoveredPage {
            queue,
            sequences: Vec::new(),
            levels: Vec::new(),
        }
    }

    /// Adds an entry above all others.
    pub fn push(&mut self, sequence: Sequence, head: &Head, length: u64) {
        match self.sequences.last_mut() {
            Some(last) if last.end == sequence => last.end += 1,
            _ => self.sequences.push(sequence..sequence + 1),
        }

        let level = head.level();
        let at = match self
            .levels
            .iter()
            .position(|summary| summary.level == level)
        {
            Some(at) => at,
            None => {
                self.levels.reserve_exact(1);
                self.levels.push(Summary::new(level));
                self.levels.len() - 1
            }
        };
        self.levels[at].add(sequence, head, length);
    }

    /// Returns the number of entries.
    pub fn count(&self) -> u64 {
        self.levels.iter().map(|summary| summary.count).sum()
    }
}

/// A request for the first `count` entries of one queue and priority level in `first..=last`,
/// without their bodies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LoadEntries {
    /// The queue.
    pub queue: QueueId,
    /// The priority level, 0 to 9.
    pub level: u8,
    /// The lowest sequence number.
    pub first: Sequence,
    /// The highest sequence number.
    pub last: Sequence,
    /// Maximum entries, at least 1.
    pub count: u32,
}

/// The answer to [`LoadEntries`]. It reflects every batch, of any shard, that was reported durable
/// before the request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoadedEntries {
    /// The request.
    pub load: LoadEntries,
    /// The entries in ascending order, volatile and large ones included, with their current counts
    /// and overlays. Fewer than `count` means that there are no more. `suspect` is `None`. Those
    /// that a branch holds may be missing.
    pub entries: Vec<RecoveredEntry>,
}
