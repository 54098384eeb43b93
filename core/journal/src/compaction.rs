//! Compaction: copies what is still live in sparse segments to a *cold* segment, beside the log
//! (`docs/decisions/0031-compaction.md`).
//!
//! The log records nothing about it. The index refers to a copy only once the copy is durable, and
//! only checkpoints make that permanent. The original stays until neither checkpoint refers to its
//! segment, so a start finds valid places in either one.
//!
//! Must not know: time, how segments come and go.

mod cold;
mod step;
mod victims;

use crate::index::{Cursor, Index, Pinned, Reference};
use crate::io::{DiskOp, IoDone, IoResult};
use crate::page::Page;
use packhorse_model::SortedSet;
use std::collections::VecDeque;
use step::{Admission, Copies, Step};

pub(crate) use cold::{COLD_END, COLD_RUN, ColdSegment};
pub(crate) use victims::{Occupancy, Selector};

/// A pass remembers this many copies, so that a shared body is copied once. A sparse segment of the
/// default size has fewer bodies.
const MAX_COPIES: usize = 1 << 19;

/// What compaction has done since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Compaction {
    /// Segments that it has emptied. Each is freed two checkpoints later.
    pub segments: u64,
    /// Bytes of these segments.
    pub emptied_bytes: u64,
    /// Bytes written to cold segments.
    pub written_bytes: u64,
    /// Attempts to copy a body or an index page that was unreadable or failed its checksum. It
    /// stays where it is.
    pub read_errors: u64,
}

/// What a pass needs next.
#[derive(Debug)]
pub(crate) enum Next {
    /// The result of a read goes to [`Pass::on_read`]. If a write fails, the pass must be dropped.
    Io(DiskOp),
    /// Call again soon: a slice of the index was searched, or the index cannot be changed now.
    Yield,
    /// A step has changed the index.
    Moved,
    /// The next copy needs a new cold segment.
    NeedsSegment,
    Done,
}

/// One search through the index for everything that lies in the victims.
#[derive(Debug, Default)]
pub(crate) struct Pass {
    pub(crate) victims: SortedSet<u32>,
    /// Victims with something that cannot be copied.
    pub(crate) stuck: SortedSet<u32>,
    /// Cold segments that hold copies of this pass. They must stay, because the index may yet come
    /// to refer to them.
    pub(crate) targets: SortedSet<u32>,
    /// Bytes for blocks in a new cold segment.
    segment_capacity: u64,
    slice_entries: usize,
    cursor: Cursor,
    /// Found by the last slice, and in no step yet.
    pending: VecDeque<Pinned>,
    step: Step,
    copies: Copies,
}

impl Pass {
    pub(crate) fn new(
        victims: SortedSet<u32>,
        segment_capacity: u64,
        slice_entries: usize,
    ) -> Pass {
        Pass {
            victims,
            segment_capacity,
            slice_entries,
            ..Pass::default()
        }
    }

    /// Continues the pass. No operation of it may be running, and `cold` may change only after
    /// [`Next::NeedsSegment`].
    pub(crate) fn next(&mut self, index: &mut Index, cold: Option<&mut ColdSegment>) -> Next {
        if self.step.is_open() {
            self.step.set_capacity(
                cold.as_ref().map_or(0, |cold| cold.free_bytes()),
                self.segment_capacity,
            );
            if let Some(next) = self.gather(index) {
                return next;
            }
        }

        if self.step.is_empty() {
            self.step = Step::default();
            // If something is pending although the step took nothing, the cold segment is full or
            // does not exist yet.
            return if self.pending.is_empty() {
                Next::Done
            } else {
                Next::NeedsSegment
            };
        }

        // A step reads its bodies, writes the copies, and changes the index only once that write is
        // durable.
        if let Some(read) = self.step.next_read() {
            return Next::Io(read);
        }
        if let Some(cold) = cold
            && let Some(write) = self.step.write(cold, &mut self.copies)
        {
            self.targets.insert(cold.id());
            return Next::Io(write);
        }

        if !index.can_move() {
            return Next::Yield;
        }
        std::mem::take(&mut self.step).apply(index, &self.copies);
        if self.copies.len() > MAX_COPIES {
            self.copies.clear();
        }
        Next::Moved
    }

    /// Fills the step with the bodies and pages that still use the segments being compacted.
    /// Returns `None` once the step is full or the search has ended. Otherwise the caller must
    /// first yield or read a page, as the result says.
    fn gather(&mut self, index: &Index) -> Option<Next> {
        if self.pending.is_empty() && self.step.is_open() {
            self.pending.extend(index.find_pinned(
                &mut self.cursor,
                &self.victims,
                self.slice_entries,
            ));
        }

        while self.step.is_open() {
            match self.pending.front() {
                None if self.cursor.is_done() => self.step.close(),
                None => return Some(Next::Yield),
                Some(&Pinned::Body(reference)) => self.gather_body(reference, index),
                Some(&Pinned::Page { queue, key, .. }) => {
                    if let Some(read) = self.gather_page(index.page(queue, key), index) {
                        return Some(Next::Io(read));
                    }
                }
            }
        }
        None
    }

    /// Moves the body at the front of `pending` to the step. If the step is full, it closes, and
    /// the body stays pending for the next one.
    fn gather_body(&mut self, reference: Reference, index: &Index) {
        let segment = reference.entry.place.segment;
        let is_segment_in_use = index.live_in(segment) > 0;
        if is_segment_in_use {
            match self.step.add_reference(reference, &self.copies) {
                Admission::Added => {}
                Admission::Full => return,
                Admission::TooLarge => {
                    self.stuck.insert(segment);
                }
            }
        }
        self.pending.pop_front();
    }

    /// Moves the page at the front of `pending` to the step, or returns the read that must come
    /// first. A page that is gone, or no longer uses a segment being compacted, is skipped.
    fn gather_page(&mut self, page: Option<&Page>, index: &Index) -> Option<DiskOp> {
        let uses_victim =
            |page: &&Page| page.pins().any(|used| self.victims.contains(&used.segment));
        let Some(page) = page.filter(uses_victim) else {
            self.pending.pop_front();
            return None;
        };

        // A full step closes and returns no read. The page then stays pending for the next step.
        let read = self.step.read_page(page)?;

        // Prefer the cache, because a page that is not durable yet cannot be read from the disk.
        let Some(bytes) = index.pager.cached(page.extent.place) else {
            return Some(read);
        };
        self.take_pending_page(bytes, index);
        None
    }

    /// Takes the result of a read. What cannot be verified is not copied.
    pub(crate) fn on_read(&mut self, result: IoResult, index: &Index, statistics: &mut Compaction) {
        let bytes = result.ok().and_then(IoDone::into_bytes).unwrap_or_default();
        // A step reads pages while it is being filled, and bodies once it is closed.
        let failed = if self.step.is_open() {
            self.take_pending_page(&bytes, index)
        } else {
            self.step.on_bodies(&bytes)
        };

        // A segment with nothing live may have been recycled since the search.
        for segment in failed
            .into_iter()
            .filter(|segment| index.live_in(*segment) > 0)
        {
            statistics.read_errors += 1;
            self.stuck.insert(segment);
        }
    }

    /// Takes the page at the front of `pending`, whose content is `bytes`, and adds it to the step.
    /// What does not fit becomes pending again. Returns the page's segment if the page is damaged.
    fn take_pending_page(&mut self, bytes: &[u8], index: &Index) -> Vec<u32> {
        let Some(Pinned::Page { queue, key, from }) = self.pending.pop_front() else {
            unreachable!("a page was read")
        };
        // Skip a page that was removed or replaced during the read.
        let Some(page) = index
            .page(queue, key)
            .filter(|page| self.step.has_read(page))
        else {
            return Vec::new();
        };
        let Ok(entries) = page.read_stored(bytes) else {
            self.stuck.extend(page.usage().map(|used| used.segment));
            return vec![page.extent.place.segment];
        };

        let wanted = |sequence, segment| sequence >= from && self.victims.contains(&segment);
        match self
            .step
            .add_page(queue, key, page, entries, wanted, &self.copies)
        {
            (Admission::Added, _) => {}
            (Admission::Full, next) => self.pending.push_front(Pinned::Page {
                queue,
                key,
                from: from.max(next),
            }),
            (Admission::TooLarge, _) => self.stuck.extend(page.pins().map(|used| used.segment)),
        }
        Vec::new()
    }
}
