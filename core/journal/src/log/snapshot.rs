//! Decides when files that the log no longer needs may go. Those of a [`Snapshot`] stay until they
//! are copied.

use super::segments::Segments;
use crate::checkpointer::Summary;
use crate::head::LogHead;
use crate::index::Place;
use crate::io::FileName;
use crate::snapshot::Snapshot;
use packhorse_model::{LargeId, SortedSet};
use std::collections::VecDeque;

/// The files that a backup still has to read.
struct Pins {
    segments: SortedSet<u32>,
    /// Files of large messages whose deletion waits. `None` once they are copied.
    removals: Option<Vec<LargeId>>,
    /// The log needed the space of a pinned file.
    is_revoked: bool,
}

/// Files of large messages that are to be deleted, and the pins of the current snapshot.
#[derive(Default)]
pub(super) struct Retention {
    removals: VecDeque<LargeId>,
    pins: Option<Pins>,
}

impl Retention {
    pub(super) fn has_removals(&self) -> bool {
        !self.removals.is_empty()
    }

    /// Queues files of large messages for deletion. Returns whether there were any.
    pub(super) fn remove(&mut self, files: Vec<LargeId>) -> bool {
        self.removals.extend(&files);
        !files.is_empty()
    }

    /// Returns the next file of a large message that may be deleted. Files that the snapshot pins
    /// are set aside until it has copied them.
    pub(super) fn next_removal(&mut self, needs_space: bool) -> Option<LargeId> {
        loop {
            let id = self.removals.pop_front()?;
            if !self.must_keep(FileName::Large(id.0), needs_space) {
                return Some(id);
            }
            // The file is pinned, so both the snapshot and its list of deferred deletions exist.
            self.pins.as_mut()?.removals.as_mut()?.push(id);
        }
    }

    /// Returns whether a file that the log no longer needs must stay. Serving clients comes first:
    /// if the log `needs_space`, the snapshot is revoked instead.
    pub(super) fn must_keep(&mut self, name: FileName, needs_space: bool) -> bool {
        let Some(pins) = self.pins.as_mut().filter(|pins| !pins.is_revoked) else {
            return false;
        };

        let is_pinned = match name {
            FileName::Segment(id) => pins.segments.contains(&id),
            // The files of all large messages are pinned together.
            _ => pins.removals.is_some(),
        };

        if is_pinned && needs_space {
            pins.is_revoked = true;
            self.removals
                .extend(pins.removals.take().into_iter().flatten());
            return false;
        }
        is_pinned
    }

    /// Pins what a start from the `newest` checkpoint reads up to `end`, unless a snapshot exists
    /// already.
    pub(super) fn begin_snapshot(
        &mut self,
        head: LogHead,
        end: Place,
        newest: Option<&Summary>,
        segments: &Segments,
    ) -> Option<Snapshot> {
        if self.pins.is_some() {
            return None;
        }

        let log = segments
            .all()
            .range(newest.map_or(0, |newest| newest.segment)..=end.segment)
            .map(|(id, _)| *id);
        let segments: SortedSet<u32> = log
            .chain(newest.into_iter().flat_map(|newest| &newest.held).copied())
            .collect();
        let checkpoint = newest.map(|newest| (newest.slot, newest.number));

        self.pins = Some(Pins {
            segments: segments.clone(),
            removals: Some(Vec::new()),
            is_revoked: false,
        });
        Some(Snapshot {
            head,
            end: end.offset.into(),
            checkpoint,
            segments,
        })
    }

    /// Unpins a file that was copied. Returns false if the snapshot was revoked.
    pub(super) fn release(&mut self, name: FileName) -> bool {
        let Some(pins) = self.pins.as_mut().filter(|pins| !pins.is_revoked) else {
            return false;
        };

        if let FileName::Segment(id) = name {
            pins.segments.remove(&id);
            // Large messages are copied before any segment, so their files can go now.
            self.removals
                .extend(pins.removals.take().into_iter().flatten());
        }
        true
    }

    pub(super) fn end_snapshot(&mut self) {
        if let Some(pins) = self.pins.take()
            && let Some(deferred) = pins.removals
        {
            self.removals.extend(deferred);
        }
    }
}
