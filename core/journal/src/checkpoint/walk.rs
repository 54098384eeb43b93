//! Walks the index and writes it as checkpoint sections, one slice at a time.

use super::item::{code, flags, put_note, put_stored};
use super::lanes::{put_lane_items, put_origins_item};
use super::transactions::TransactionWriter;
use crate::bytes_io::{put_bytes, put_u64, put_u64s};
use crate::index::{Entry, Index, Note, Place, QueueFacts, Stored};
use crate::page::{Encoder, PageKey};
use crate::record::lanes::put_value;
use crate::record::{close, open, put_head, put_key, put_ranges, put_settings};
use crate::segment_counts::SegmentCounts;
use crate::values::ValueKey;
use packhorse_model::{EntryKey, LaneId, QueueId, Sequence};

/// Maximum queues, or other steps of the walk, per slice.
const SLICE_QUEUES: usize = 512;
/// A note, page, lane or value counts as this many entries towards a slice's budget.
const NOTE_COST: usize = 8;
/// Maximum runs of origins in one item.
const ORIGIN_RUNS: usize = 256;
/// A slice ends once it reaches this many bytes.
pub(super) const SLICE_BYTES: usize = 128 * 1024;

/// The position of a walk: what it writes next.
#[derive(Clone, Debug)]
enum Cursor {
    /// The transactions, as they were when the walk began.
    Transactions,
    /// The queue after this one.
    QueueAfter(Option<QueueId>),
    /// The queue's page after this one.
    Pages {
        queue: QueueId,
        after: Option<PageKey>,
    },
    /// The queue's entries in memory, from this sequence number on.
    Entries {
        queue: QueueId,
        from: Sequence,
    },
    /// The queue's origins, from this sequence number on.
    Origins {
        queue: QueueId,
        from: Sequence,
    },
    /// The lane after this one.
    Lanes(Option<LaneId>),
    /// The keyed value after this one.
    Values(Option<ValueKey>),
    Done,
}

/// An incremental walk over the index that produces a checkpoint's items.
#[derive(Debug)]
pub(crate) struct Walk {
    /// The end of the covered block. Entries stored beyond it are left out, because replay restores
    /// them.
    boundary: Place,
    cursor: Cursor,
    writer: TransactionWriter,
    /// The bodies and pages that the items so far refer to, by segment.
    referenced: SegmentCounts,
}

impl Walk {
    /// Starts a walk. From now on, the index remembers relocated entries and the current state of
    /// the transactions.
    pub(crate) fn new(index: &mut Index, boundary: Place) -> Walk {
        index.begin_checkpoint();
        Walk {
            boundary,
            cursor: Cursor::Transactions,
            writer: TransactionWriter::default(),
            referenced: SegmentCounts::default(),
        }
    }

    /// Returns whether the whole index has been written.
    pub(crate) fn is_done(&self) -> bool {
        matches!(self.cursor, Cursor::Done)
    }

    /// Returns the number of bodies and pages in `segment` that the items so far refer to.
    pub(crate) fn held(&self, segment: u32) -> u64 {
        self.referenced.get(segment)
    }

    /// Returns the ids of all segments that the items so far refer to.
    pub(crate) fn segments(&self) -> impl Iterator<Item = u32> + '_ {
        self.referenced.iter().map(|(id, _)| id)
    }

    /// Appends the next slice to a section. It visits up to `max_entries` entries, or fewer if it
    /// reaches the limit on queues or bytes.
    pub(crate) fn slice(&mut self, index: &mut Index, out: &mut Vec<u8>, max_entries: usize) {
        let mut steps = SLICE_QUEUES;
        let mut budget = max_entries;
        while steps > 0 && budget > 0 && out.len() < SLICE_BYTES {
            steps -= 1;
            match self.cursor.clone() {
                Cursor::Transactions => {
                    let transactions = &mut index.transactions;
                    let is_complete = self.writer.write_slice(
                        transactions,
                        &mut budget,
                        out,
                        &mut self.referenced,
                    );
                    if is_complete {
                        self.cursor = Cursor::QueueAfter(None);
                    }
                }
                Cursor::QueueAfter(before) => match index.queue_after(before) {
                    Some(id) => self.write_queue(index, id, out),
                    None => self.cursor = Cursor::Lanes(None),
                },
                Cursor::Pages { queue, after } => {
                    self.write_pages(index, queue, after, &mut budget, out)
                }
                Cursor::Entries { queue, from } => {
                    self.write_entries(index, queue, from, &mut budget, out)
                }
                Cursor::Origins { queue, from } => {
                    self.write_origins(index, queue, from, &mut budget, out)
                }
                Cursor::Lanes(after) => match index.lanes.iter_after(after).next() {
                    Some(lane) => {
                        self.cursor = Cursor::Lanes(Some(lane.id));
                        budget = budget.saturating_sub(NOTE_COST);
                        put_lane_items(out, lane);
                    }
                    None => self.cursor = Cursor::Values(None),
                },
                Cursor::Values(after) => match index.values.iter_after(after).next() {
                    Some(meta) => {
                        self.cursor = Cursor::Values(Some((meta.kind, meta.key.clone())));
                        budget = budget.saturating_sub(NOTE_COST);
                        put_value(out, meta);
                    }
                    None => self.cursor = Cursor::Done,
                },
                Cursor::Done => break,
            }
        }

        self.moved(index, out);
    }

    /// Writes a queue's definition and dispatch marks, and moves the cursor on to its pages.
    fn write_queue(&mut self, index: &mut Index, id: QueueId, out: &mut Vec<u8>) {
        let queue = index.queue(id).expect("ids are those of queues");
        queue.normalize_marks();
        let QueueFacts {
            name,
            settings,
            next,
            reserved,
            marks,
        } = &queue.facts;

        let start = open(out, code::QUEUE, 0);
        put_u64s(out, &[id.0, *next, *reserved]);
        put_bytes(out, name.as_str().as_bytes());
        put_settings(out, settings);
        put_ranges(out, marks.ranges.iter().copied());
        close(out, start);

        self.cursor = Cursor::Pages {
            queue: id,
            after: None,
        };
    }

    /// Writes the directory entries of a queue's durable pages. Moves the cursor on to the queue's
    /// entries, unless the slice ends first.
    fn write_pages(
        &mut self,
        index: &mut Index,
        id: QueueId,
        after: Option<PageKey>,
        budget: &mut usize,
        out: &mut Vec<u8>,
    ) {
        self.cursor = Cursor::Entries { queue: id, from: 0 };
        // If the queue was deleted meanwhile, replaying the blocks after the covered one deletes it
        // too.
        let Some(queue) = index.queue(id) else { return };

        for (key, page) in queue.pages.iter_after(after) {
            if !page.volatile {
                for used in page.pins() {
                    self.referenced.add(used.segment, used.bodies.into());
                }
                let start = open(out, code::PAGE, 0);
                put_u64(out, id.0);
                page.put(out);
                close(out, start);
            }

            *budget = budget.saturating_sub(NOTE_COST);
            if *budget == 0 || out.len() >= SLICE_BYTES {
                self.cursor = Cursor::Pages {
                    queue: id,
                    after: Some(key),
                };
                return;
            }
        }
    }

    /// Writes the entries that a queue has in memory. Moves the cursor on to the queue's origins,
    /// unless the slice ends first.
    fn write_entries(
        &mut self,
        index: &mut Index,
        id: QueueId,
        from: Sequence,
        budget: &mut usize,
        out: &mut Vec<u8>,
    ) {
        self.cursor = Cursor::Origins { queue: id, from: 0 };
        let Some(queue) = index.queue(id) else { return };

        let mut encoder = Encoder::default();
        for entry in queue.entries_from(from, None) {
            if *budget == 0 || out.len() + encoder.bytes.len() >= SLICE_BYTES {
                self.cursor = Cursor::Entries {
                    queue: id,
                    from: entry.sequence,
                };
                break;
            }

            let note = queue.note(entry.sequence);
            *budget = budget.saturating_sub(if note.is_some() { NOTE_COST } else { 1 });
            // Volatile entries do not survive a start, and the replay restores those stored beyond
            // the boundary. It cannot restore a retained copy whose source was deleted meanwhile.
            let is_replayed =
                !entry.is_large() && entry.place > self.boundary && !id.is_retention_queue();
            if entry.is_volatile() || is_replayed {
                continue;
            }

            if !entry.is_large() {
                self.referenced.add(entry.place.segment, 1);
            }
            match note {
                // The encoding of pages cannot hold these entries, so each gets its own item.
                Some(note) if entry.is_large() || note.suspect.is_some() => {
                    put_entries(out, id, &std::mem::take(&mut encoder));
                    put_entry(out, id, entry, note);
                }
                _ => encoder.push(entry, note),
            }
        }
        put_entries(out, id, &encoder);
    }

    /// Writes one item with the origins of entries that came from other brokers. Moves the cursor
    /// on to the next queue, unless more origins remain.
    fn write_origins(
        &mut self,
        index: &mut Index,
        id: QueueId,
        from: Sequence,
        budget: &mut usize,
        out: &mut Vec<u8>,
    ) {
        self.cursor = Cursor::QueueAfter(Some(id));
        let Some(queue) = index.queue(id) else { return };

        let mut rest = queue.origins.iter_from(from);
        let runs: Vec<_> = rest
            .by_ref()
            .take(ORIGIN_RUNS.min(*budget))
            .cloned()
            .collect();
        if let Some(next) = rest.next() {
            self.cursor = Cursor::Origins {
                queue: id,
                from: next.first,
            };
        }

        if !runs.is_empty() {
            *budget -= runs.len();
            put_origins_item(out, id, &runs);
        }
    }

    /// Writes a Moved item for each entry relocated since the last call. Must also be called after
    /// the last slice, until the checkpoint ends.
    pub(crate) fn moved(&mut self, index: &mut Index, out: &mut Vec<u8>) {
        for (key, stored) in index.moved() {
            if let Stored::Body { place, .. } = stored {
                self.referenced.add(place.segment, 1);
            }
            let start = open(out, code::MOVED, flags(Some(&stored), None));
            put_key(out, key);
            put_stored(out, &stored);
            close(out, start);
        }
    }
}

fn put_entries(out: &mut Vec<u8>, queue: QueueId, entries: &Encoder<'_>) {
    if !entries.bytes.is_empty() {
        let start = open(out, code::ENTRIES, 0);
        put_u64(out, queue.0);
        put_bytes(out, &entries.bytes);
        close(out, start);
    }
}

fn put_entry(out: &mut Vec<u8>, queue: QueueId, entry: &Entry, note: &Note) {
    let stored = entry.stored(Some(note));
    let start = open(out, code::ENTRY, flags(Some(&stored), Some(note)));
    put_key(
        out,
        EntryKey {
            queue,
            sequence: entry.sequence,
        },
    );
    put_stored(out, &stored);
    put_head(out, &entry.head);
    put_note(out, note);
    close(out, start);
}
