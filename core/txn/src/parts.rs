//! A transaction's work in individual queues.

use alloc::collections::BTreeMap;
use alloc::string::String;
use core::ops::AddAssign;
use packhorse_model::QueueId;

/// The work of a transaction in one queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Part {
    /// Number of messages added.
    pub adds: u64,
    /// Number of messages removed.
    pub removes: u64,
    /// Total size of the added messages, in bytes.
    pub bytes: u64,
}

impl Part {
    /// Returns the number of operations that the queue has received or will receive.
    #[must_use]
    pub fn operations(self) -> u64 {
        self.adds + self.removes
    }
}

impl AddAssign for Part {
    fn add_assign(&mut self, more: Part) {
        self.adds += more.adds;
        self.removes += more.removes;
        self.bytes += more.bytes;
    }
}

/// A part of a prepared branch that an operator rolled back by forcing the purge or deletion of its queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LostPart {
    /// The queue.
    pub queue: QueueId,
    /// The operator's name.
    pub who: String,
    /// The operator's reason.
    pub reason: String,
    /// Wall clock, ms.
    pub wall_ms: i64,
}

/// A transaction's parts, sorted by queue id.
pub(crate) type Parts = BTreeMap<QueueId, Part>;
