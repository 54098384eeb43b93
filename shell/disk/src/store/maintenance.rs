//! A handle for work beside the shards: status, backups and the scrub.

use super::{DiskStore, Shared, State};
use crate::read_only::ReadOnlyFiles;
use packhorse_journal::{Compaction, Space};
use std::sync::{Arc, Weak};

/// The shortest interval between two reports of compaction.
const REPORT_INTERVAL_US: u64 = 10_000_000;

pub(super) struct CompactionObserver {
    callback: fn(Compaction, Compaction),
    /// The statistics of the last report.
    reported: Compaction,
    not_before_us: u64,
}

impl State {
    /// Returns the call of the observer, to be made without the lock, if compaction has news for
    /// it.
    pub(super) fn due_compaction_report(&mut self, now_us: u64) -> Option<impl FnOnce() + use<>> {
        let observer = self.compaction_observer.as_mut()?;
        if now_us < observer.not_before_us {
            return None;
        }

        let before = observer.reported;
        let after = self.log.compaction();
        if before.segments == after.segments && before.read_errors == after.read_errors {
            return None;
        }

        observer.reported = after;
        observer.not_before_us = now_us + REPORT_INTERVAL_US;
        let callback = observer.callback;
        Some(move || callback(before, after))
    }
}

/// Access to a running store. It does not keep the store open.
#[derive(Clone)]
pub struct Maintenance {
    pub(super) shared: Weak<Shared>,
}

impl DiskStore {
    /// Calls `callback` with the previous and the current statistics when compaction has emptied a
    /// segment or failed to read one, at most every ten seconds. It runs on a thread of the store
    /// and must be quick.
    pub fn observe_compaction(&self, callback: fn(Compaction, Compaction)) {
        let observer = CompactionObserver {
            callback,
            reported: Compaction::default(),
            not_before_us: 0,
        };
        self.shared.lock().compaction_observer = Some(observer);
    }

    /// Returns a handle for any thread.
    pub fn maintenance(&self) -> Maintenance {
        Maintenance {
            shared: Arc::downgrade(&self.shared),
        }
    }
}

impl Maintenance {
    /// Runs `action` under the log's lock, unless the store is closed.
    pub(super) fn with_log<T>(
        &self,
        action: impl FnOnce(&mut packhorse_journal::Log) -> T,
    ) -> Option<T> {
        let shared = self.shared.upgrade()?;
        let mut state = shared.lock();
        let result = action(&mut state.log);
        shared.notify_workers(&state);
        Some(result)
    }

    pub(super) fn read_only(&self) -> Option<ReadOnlyFiles> {
        self.shared.upgrade()?.medium.read_only()
    }

    /// Returns the free space, if the file system reports it.
    pub fn space(&self) -> Option<Space> {
        self.shared.upgrade()?.lock().log.disk_space()
    }

    /// Returns what compaction has done since the start.
    pub fn compaction(&self) -> Option<Compaction> {
        Some(self.shared.upgrade()?.lock().log.compaction())
    }
}
