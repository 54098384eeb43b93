//! Presents the data directory to the management API.

use packhorse_disk::Maintenance;
use packhorse_http::{CompactionStatus, DataDirectory, DiskStatus};

pub(super) struct Directory {
    pub(super) store: Maintenance,
}

impl DataDirectory for Directory {
    fn disk(&self) -> Option<DiskStatus> {
        let (space, mut disk) = (self.store.space()?, DiskStatus::default());
        disk.free_bytes = space.free_bytes;
        disk.watermark_bytes = space.watermark_bytes;
        disk.reserve_bytes = space.reserve_bytes;
        Some(disk)
    }

    fn compaction(&self) -> Option<CompactionStatus> {
        let (done, mut status) = (self.store.compaction()?, CompactionStatus::default());
        status.segments = done.segments;
        status.emptied_bytes = done.emptied_bytes;
        status.written_bytes = done.written_bytes;
        status.read_errors = done.read_errors;
        Some(status)
    }
}
