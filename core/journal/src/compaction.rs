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

use crate::index::{Cursor, Index, Pinned};
use crate::io::{DiskOp, IoDone, IoResult};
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
#[non_exhaustive]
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

    /// Adds what the search finds to the step. Returns what the caller must do before that can
    /// continue, or `None` once the step is full or the search has ended.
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
                Some(Pinned::Body(reference)) => {
                    let segment = reference.entry.place.segment;
                    if index.live_in(segment) > 0 {
                        match self.step.add_reference(*reference, &self.copies) {
                            Admission::Added => {}
                            Admission::Full => break,
                            Admission::TooLarge => {
                                self.stuck.insert(segment);
                            }
                        }
                    }
                    self.pending.pop_front();
                }
                Some(&Pinned::Page { queue, key, .. }) => match index.page(queue, key) {
                    Some(page) if page.pins().any(|used| self.victims.contains(&used.segment)) => {
                        let read = self.step.read_page(page)?;
                        // A page that is not durable yet can only be read from the cache.
                        let Some(bytes) = index.pager.cached(page.extent.place) else {
                            return Some(Next::Io(read));
                        };
                        self.on_page(bytes, index);
                    }
                    _ => {
                        self.pending.pop_front();
                    }
                },
            }
        }
        None
    }

    /// Takes the result of a read. What cannot be verified is not copied.
    pub(crate) fn on_read(&mut self, result: IoResult, index: &Index, statistics: &mut Compaction) {
        let bytes = result.ok().and_then(IoDone::into_bytes).unwrap_or_default();
        // A step reads pages while it is being filled, and bodies once it is closed.
        let failed = if self.step.is_open() {
            self.on_page(&bytes, index)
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

    /// Adds the page at the front to the step. Returns its segment if it is damaged.
    fn on_page(&mut self, bytes: &[u8], index: &Index) -> Vec<u32> {
        let Some(Pinned::Page { queue, key, from }) = self.pending.pop_front() else {
            unreachable!("a page was read")
        };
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
