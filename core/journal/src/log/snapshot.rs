//! Keeps the files of a [`Snapshot`] from being recycled or deleted until they are copied.

use super::Log;
use crate::io::FileName;
use crate::snapshot::Snapshot;
use crate::space::SpaceMonitor;
use packhorse_model::LargeId;
use std::collections::BTreeSet;

pub(super) struct Pins {
    segments: BTreeSet<u32>,
    /// Files of large messages whose deletion waits. `None` once they are copied.
    removals: Option<Vec<LargeId>>,
    /// The log needed the space of a pinned file.
    is_revoked: bool,
}

impl Log {
    /// Pins everything that is durable now, until [`Log::end_snapshot`]. Returns `None` if a snapshot exists already.
    pub fn begin_snapshot(&mut self) -> Option<Snapshot> {
        if self.pins.is_some() {
            return None;
        }
        let (newest, end) = (self.checkpoints.newest(), self.durable_end);
        let log = self.segments.range(newest.map_or(0, |newest| newest.segment)..=end.segment).map(|(id, _)| *id);
        let segments: BTreeSet<u32> = log.chain(newest.into_iter().flat_map(|newest| &newest.held).copied()).collect();
        let checkpoint = newest.map(|newest| (newest.slot, newest.number));
        self.pins = Some(Pins { segments: segments.clone(), removals: Some(Vec::new()), is_revoked: false });
        Some(Snapshot { head: self.head(), end: end.offset.into(), checkpoint, segments })
    }

    /// Releases a file that was copied, in the order of [`Snapshot::files`]. Returns false if the snapshot was revoked because
    /// space ran low. What was read of the file must then be discarded.
    pub fn release_snapshot_file(&mut self, name: FileName) -> bool {
        let Some(pins) = self.pins.as_mut().filter(|pins| !pins.is_revoked) else { return false };
        if let FileName::Segment(id) = name {
            pins.segments.remove(&id);
            self.removals.extend(pins.removals.take().into_iter().flatten());
            self.side = true;
        }
        true
    }

    /// Releases all files of the snapshot.
    pub fn end_snapshot(&mut self) {
        self.removals.extend(self.pins.take().and_then(|pins| pins.removals).into_iter().flatten());
        // Only a checkpoint frees the segments that were kept.
        self.checkpoints.block(0, true);
        self.side = true;
    }

    /// Returns whether a file that the log no longer needs must stay. Serving clients comes first: if space is low, the
    /// snapshot is revoked instead.
    pub(super) fn must_keep(&mut self, name: FileName) -> bool {
        let Some(pins) = self.pins.as_mut().filter(|pins| !pins.is_revoked) else { return false };
        let is_pinned = match name {
            FileName::Segment(id) => pins.segments.contains(&id),
            _ => pins.removals.is_some(),
        };
        if is_pinned && (self.full.0 || self.full.1 || self.monitor.as_ref().is_some_and(SpaceMonitor::is_low)) {
            pins.is_revoked = true;
            self.removals.extend(pins.removals.take().into_iter().flatten());
            return false;
        }
        is_pinned
    }

    /// The next file of a large message that may be deleted.
    pub(super) fn next_removal(&mut self) -> Option<LargeId> {
        loop {
            let id = self.removals.pop_front()?;
            if !self.must_keep(FileName::Large(id.0)) {
                return Some(id);
            }
            self.pins.as_mut()?.removals.as_mut()?.push(id);
        }
    }
}
