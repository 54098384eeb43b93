//! What every shard reads of the log in every turn, without its lock.

use packhorse_journal::Log;
use packhorse_store::Capacity;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The log's unflushed bytes and its capacity.
///
/// It is written under the lock, so it is at least as recent as the events of a shard's last poll.
#[derive(Default)]
pub(super) struct Pressure {
    unflushed_bytes: AtomicU64,
    max_unflushed_bytes: AtomicU64,
    max_body_bytes: AtomicU64,
}

impl Pressure {
    pub(super) fn of(log: &Log) -> Pressure {
        let pressure = Pressure::default();
        pressure.publish(log);
        pressure
    }

    pub(super) fn publish(&self, log: &Log) {
        let Capacity {
            unflushed_bytes,
            body_bytes,
        } = log.capacity();

        self.unflushed_bytes.store(log.unflushed_bytes(), Relaxed);
        self.max_unflushed_bytes.store(unflushed_bytes, Relaxed);
        self.max_body_bytes.store(body_bytes, Relaxed);
    }

    pub(super) fn unflushed_bytes(&self) -> u64 {
        self.unflushed_bytes.load(Relaxed)
    }

    pub(super) fn capacity(&self) -> Capacity {
        Capacity {
            unflushed_bytes: self.max_unflushed_bytes.load(Relaxed),
            body_bytes: self.max_body_bytes.load(Relaxed),
        }
    }
}
