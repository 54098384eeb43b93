//! A handle for work beside the shards: status, backups and the scrub.

use super::{DiskStore, Shared};
use packhorse_journal::Space;
use std::sync::{Arc, Weak};

/// Access to a running store. It does not keep the store open.
#[derive(Clone)]
pub struct Maintenance {
    pub(super) shared: Weak<Shared>,
}

impl DiskStore {
    /// Returns a handle for any thread.
    pub fn maintenance(&self) -> Maintenance {
        Maintenance { shared: Arc::downgrade(&self.shared) }
    }
}

impl Maintenance {
    /// Returns the free space, if the file system reports it.
    pub fn space(&self) -> Option<Space> {
        self.shared.upgrade()?.lock().log.disk_space()
    }
}
