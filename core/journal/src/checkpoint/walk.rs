//! Walks the index and writes it as checkpoint sections, one slice at a time.

use super::item::{code, flags, put_numbers, put_stored};
use super::lanes::{put_lane_items, put_origins_item};
use super::transactions::TransactionWriter;
use crate::bytes_io::{put_bytes, put_u64, put_u64s};
use crate::index::{Entry, Facts, Index, Note, Place, Stored};
use crate::page::{Encoder, PageKey};
use crate::record::lanes::put_value;
use crate::record::{close, open, put_head, put_key, put_ranges, put_settings};
use crate::tally::Tally;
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
enum At {
    /// The transactions, as they were when the walk began.
    Transactions,
    /// The queue after this one.
    After(Option<QueueId>),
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
    /// The end of the covered block. Entries stored beyond it are left out, because replay restores them.
    boundary: Place,
    at: At,
    writer: TransactionWriter,
    whole: Tally,
}

impl Walk {
    /// Starts a walk. From now on, the index remembers relocated entries and the current state of the transactions.
    pub(crate) fn new(index: &mut Index, boundary: Place) -> Walk {
        index.watch(true);
        Walk {
            boundary,
            at: At::Transactions,
            writer: TransactionWriter::default(),
            whole: Tally::default(),
        }
    }

    /// Returns whether the whole index has been written.
    pub(crate) fn done(&self) -> bool {
        matches!(self.at, At::Done)
    }

    /// Returns the number of bodies and pages in `segment` that the items so far refer to.
    pub(crate) fn held(&self, segment: u32) -> u64 {
        self.whole.get(segment)
    }

    /// Returns the ids of all segments that the items so far refer to.
    pub(crate) fn segments(&self) -> impl Iterator<Item = u32> + '_ {
        self.whole.iter().map(|(id, _)| id)
    }

    /// Appends the next slice to a section. It visits up to `most` entries, or fewer if it reaches the limit on queues
    /// or bytes.
    pub(crate) fn slice(&mut self, index: &mut Index, out: &mut Vec<u8>, most: usize) {
        let mut queues = SLICE_QUEUES;
        let mut entries = most;
        while queues > 0 && entries > 0 && out.len() < SLICE_BYTES {
            queues -= 1;
            match self.at.clone() {
                At::Transactions => {
                    let transactions = &mut index.transactions;
                    if self
                        .writer
                        .write_slice(transactions, &mut entries, out, &mut self.whole)
                    {
                        self.at = At::After(None);
                    }
                }
                At::After(before) => match index.queue_after(before) {
                    Some(id) => self.queue(index, id, out),
                    None => self.at = At::Lanes(None),
                },
                At::Pages { queue, after } => self.pages(index, queue, after, &mut entries, out),
                At::Entries { queue, from } => self.entries(index, queue, from, &mut entries, out),
                At::Origins { queue, from } => self.origins(index, queue, from, &mut entries, out),
                At::Lanes(after) => match index.lanes.iter_after(after).next() {
                    Some(lane) => {
                        self.at = At::Lanes(Some(lane.id));
                        entries = entries.saturating_sub(NOTE_COST);
                        put_lane_items(out, lane);
                    }
                    None => self.at = At::Values(None),
                },
                At::Values(after) => match index.values.iter_after(after).next() {
                    Some(meta) => {
                        self.at = At::Values(Some((meta.kind, meta.key.clone())));
                        entries = entries.saturating_sub(NOTE_COST);
                        put_value(out, meta);
                    }
                    None => self.at = At::Done,
                },
                At::Done => break,
            }
        }
        self.moved(index, out);
    }

    fn queue(&mut self, index: &mut Index, id: QueueId, out: &mut Vec<u8>) {
        let queue = index.queue(id).expect("ids are those of queues");
        queue.normalize_marks();
        let Facts {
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
        self.at = At::Pages {
            queue: id,
            after: None,
        };
    }

    fn pages(
        &mut self,
        index: &mut Index,
        id: QueueId,
        after: Option<PageKey>,
        entries: &mut usize,
        out: &mut Vec<u8>,
    ) {
        self.at = At::Entries { queue: id, from: 0 };
        // If the queue was deleted meanwhile, replaying the blocks after the covered one deletes it too.
        let Some(queue) = index.queue(id) else { return };
        for (key, page) in queue.pages.iter_after(after) {
            if !page.volatile {
                page.pins()
                    .for_each(|used| self.whole.add(used.segment, used.bodies.into()));
                let start = open(out, code::PAGE, 0);
                put_u64(out, id.0);
                page.put(out);
                close(out, start);
            }
            *entries = entries.saturating_sub(NOTE_COST);
            if *entries == 0 || out.len() >= SLICE_BYTES {
                self.at = At::Pages {
                    queue: id,
                    after: Some(key),
                };
                return;
            }
        }
    }

    fn entries(
        &mut self,
        index: &mut Index,
        id: QueueId,
        from: Sequence,
        entries: &mut usize,
        out: &mut Vec<u8>,
    ) {
        self.at = At::Origins { queue: id, from: 0 };
        let Some(queue) = index.queue(id) else { return };
        let mut encoder = Encoder::default();
        for entry in queue.entries_from(from, None) {
            if *entries == 0 || out.len() + encoder.bytes.len() >= SLICE_BYTES {
                self.at = At::Entries {
                    queue: id,
                    from: entry.sequence,
                };
                break;
            }
            let note = queue.note(entry.sequence);
            *entries = entries.saturating_sub(if note.is_some() { NOTE_COST } else { 1 });
            if entry.volatile() || (!entry.large() && entry.place > self.boundary) {
                continue;
            }
            if !entry.large() {
                self.whole.add(entry.place.segment, 1);
            }
            match note {
                Some(note) if entry.large() || note.suspect.is_some() => {
                    put_entries(out, id, &std::mem::take(&mut encoder));
                    put_entry(out, id, entry, note);
                }
                _ => encoder.push(entry, note),
            }
        }
        put_entries(out, id, &encoder);
    }

    fn origins(
        &mut self,
        index: &mut Index,
        id: QueueId,
        from: Sequence,
        entries: &mut usize,
        out: &mut Vec<u8>,
    ) {
        self.at = At::After(Some(id));
        let Some(queue) = index.queue(id) else { return };
        let mut rest = queue.origins.iter_from(from);
        let runs: Vec<_> = rest
            .by_ref()
            .take(ORIGIN_RUNS.min(*entries))
            .cloned()
            .collect();
        if let Some(next) = rest.next() {
            self.at = At::Origins {
                queue: id,
                from: next.first,
            };
        }
        if !runs.is_empty() {
            *entries -= runs.len();
            put_origins_item(out, id, &runs);
        }
    }

    /// Writes a Moved item for each entry relocated since the last call. Must also be called after the last slice,
    /// until the checkpoint ends.
    pub(crate) fn moved(&mut self, index: &mut Index, out: &mut Vec<u8>) {
        for (key, stored) in index.moved() {
            if let Stored::Body { place, .. } = stored {
                self.whole.add(place.segment, 1);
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
    put_numbers(out, note);
    close(out, start);
}
