//! The counters behind the limits of a virtual host. All shards use the same ones.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

/// What one virtual host has in use on this node.
#[derive(Clone, Debug, Default)]
pub(crate) struct HostUsage {
    pub(crate) connections: Counter,
    pub(crate) temporaries: Counter,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Counter(Arc<AtomicU32>);

/// A connection or a temporary destination. It counts in its virtual host until this is dropped.
#[derive(Debug)]
pub struct HostPermit(Arc<AtomicU32>);

impl Counter {
    pub(crate) fn get(&self) -> usize {
        self.0.load(Ordering::Relaxed) as usize
    }

    /// Counts one more, unless `limit` is reached.
    pub(crate) fn acquire(&self, limit: u32) -> Option<HostPermit> {
        let increment = |count: u32| if count < limit { Some(count + 1) } else { None };
        self.0
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, increment)
            .ok()?;
        Some(HostPermit(self.0.clone()))
    }

    pub(crate) fn has_issued(&self, permit: &HostPermit) -> bool {
        Arc::ptr_eq(&self.0, &permit.0)
    }
}

impl Drop for HostPermit {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}
