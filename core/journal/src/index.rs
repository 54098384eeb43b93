//! The index maps the entries of each queue to the places of their bodies. Nothing else knows these
//! places, so moving stored bytes changes only the index.
//!
//! It holds the result of applying all blocks built so far, in order, and checkpoints are written
//! from it. It therefore also keeps each queue's definition and dispatch marks, and the delivery
//! counts and overlays of the entries that have any.
//!
//! An entry is either in memory or in one [page](crate::page).
//!
//! Must not know: files.

mod backlog;
mod compaction;
mod export;
mod lanes;
mod lookup;
mod pages;
mod queue;
mod recently_retained;
mod replay;
mod retain;
mod scrub;
mod transactions;

use crate::bytes_io::Malformed;
use crate::lanes::Lanes;
use crate::page::Paged;
use crate::record::{Record, Records};
use crate::segment_counts::SegmentCounts;
use crate::transactions::{ApplyError, Transactions};
use crate::values::Values;
use bytes::Bytes;
use packhorse_model::{
    Content, EntryKey, Head, IdMap, LargeId, Overlay, Planted, QueueId, QueueName, QueueSettings,
    Resident, Seed, Sequence, SortedMap, SortedSet, planted,
};
use packhorse_store::{BLAME_MS, Blame, PASSED, RecoveredEntry, Redelivery, Runs};
use pages::Pager;
pub(crate) use queue::{Contents, QueueIndex};
use std::collections::VecDeque;
use std::iter::once;
use std::ops::Bound;
use std::sync::Arc;

pub(crate) use compaction::{Cursor, Pinned, Reference};
pub(crate) use lookup::{Lookup, Request};
pub(crate) use pages::Draft;

/// A position in the journal. Places are ordered as they were written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Place {
    pub(crate) segment: u32,
    pub(crate) offset: u32,
}

impl Place {
    /// Returns whether `place` lies before this one.
    pub(crate) fn covers(self, place: Place) -> bool {
        place < self
    }
}

/// Tracks where the content of the current batch lies while the records of a block are read.
#[derive(Clone, Copy)]
pub(crate) struct BatchSpan {
    pub(crate) start: Place,
    pub(crate) end: u32,
}

impl BatchSpan {
    /// Begins before the first batch of a block whose content begins at `content`.
    pub(crate) fn new(content: Place) -> BatchSpan {
        BatchSpan {
            start: content,
            end: content.offset,
        }
    }

    /// Moves to the next batch, which has `length` bytes of content.
    pub(crate) fn advance(&mut self, length: u32) -> Result<(), Malformed> {
        let end = self.end.checked_add(length).ok_or(Malformed)?;
        self.start.offset = self.end;
        self.end = end;
        Ok(())
    }
}

/// The location of a message's content: a body in a segment with its checksum, or the file of a
/// large message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stored {
    Body { place: Place, length: u32, crc: u32 },
    Large { id: LargeId, length: u64 },
}

impl Stored {
    /// Describes the content for a shard, as not resident in memory.
    pub(crate) fn content(self) -> Content {
        match self {
            Stored::Body { length, .. } => Content::Body(Resident {
                buffer: 0,
                offset: 0,
                length,
            }),
            Stored::Large { id, length } => Content::Large { id, length },
        }
    }
}

/// An entry in the index. `place` is that of its body, or has the segment [`LARGE`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) sequence: Sequence,
    pub(crate) place: Place,
    /// Within the index, this may include the [`VOLATILE`] bit.
    pub(crate) length: u32,
    pub(crate) crc: u32,
    pub(crate) head: Head,
}

/// Default number of operations of transactions that [`Index::catch_up`] applies at once: under a
/// millisecond of work.
pub(crate) const SLICE_OPERATIONS: usize = 1024;

/// A segment id that never exists. It marks an entry whose content is a large message, which the
/// entry's note names.
const LARGE: u32 = u32::MAX;
/// The place of every entry whose content is a large message.
const LARGE_PLACE: Place = Place {
    segment: LARGE,
    offset: 0,
};
/// Set in the length of an entry that recovery does not restore. The bit is free because a batch
/// holds less than 2 GiB.
const VOLATILE: u32 = 1 << 31;

impl Entry {
    /// Returns whether the content is the file of a large message.
    pub(crate) fn is_large(&self) -> bool {
        self.place.segment == LARGE
    }

    /// Returns where the entry's content is. For a large message, the entry's `note` names the
    /// file.
    pub(crate) fn stored(&self, note: Option<&Note>) -> Stored {
        match note.and_then(|note| note.large) {
            Some((id, length)) => Stored::Large { id, length },
            None => Stored::Body {
                place: self.place,
                length: self.without_flags().length,
                crc: self.crc,
            },
        }
    }

    pub(crate) fn set_volatile(&mut self) {
        self.length |= VOLATILE;
    }

    pub(crate) fn is_volatile(&self) -> bool {
        self.length & VOLATILE != 0
    }

    /// Returns the entry with the [`VOLATILE`] bit cleared.
    pub(crate) fn without_flags(mut self) -> Entry {
        self.length &= !VOLATILE;
        self
    }
}

/// The state that only some entries have. Retained copies that left together share one note.
#[derive(Clone, Debug, Default)]
pub(crate) struct Note {
    pub(crate) deliveries: u32,
    pub(crate) attempts: u32,
    pub(crate) overlay: Option<Box<Overlay>>,
    pub(crate) large: Option<(LargeId, u64)>,
    pub(crate) suspect: Option<Box<Suspect>>,
}

impl Note {
    /// Returns whether the entry would be the same without this note.
    pub(crate) fn is_empty(&self) -> bool {
        matches!(
            self,
            Note {
                deliveries: 0,
                attempts: 0,
                overlay: None,
                large: None,
                suspect: None
            }
        )
    }

    pub(crate) fn redeliver(&mut self, redelivery: Redelivery) {
        self.deliveries = redelivery.deliveries;
        self.attempts = redelivery.attempts;
        self.suspect = None;
        if redelivery.overlay.is_some() {
            self.overlay = redelivery.overlay;
        }
    }
}

impl Paged {
    pub(crate) fn new(
        sequence: Sequence,
        head: Head,
        stored: Stored,
        mut note: Option<Arc<Note>>,
    ) -> Paged {
        let (place, length, crc) = match stored {
            Stored::Body { place, length, crc } => (place, length, crc),
            Stored::Large { id, length } => {
                Arc::make_mut(note.get_or_insert_default()).large = Some((id, length));
                (LARGE_PLACE, 0, 0)
            }
        };
        Paged {
            entry: Entry {
                sequence,
                place,
                length,
                crc,
                head,
            },
            note,
        }
    }

    /// Returns a note that belongs to this entry alone.
    pub(crate) fn note_mut(&mut self) -> &mut Note {
        Arc::make_mut(self.note.get_or_insert_default())
    }

    /// Describes the entry for its shard.
    pub(crate) fn recovered(self, queue: QueueId) -> RecoveredEntry {
        let key = EntryKey {
            queue,
            sequence: self.entry.sequence,
        };
        let head = self.entry.head;
        let content = self.entry.stored(self.note.as_deref()).content();
        let Note {
            deliveries,
            attempts,
            overlay,
            suspect,
            ..
        } = self.note.map(Arc::unwrap_or_clone).unwrap_or_default();

        RecoveredEntry {
            key,
            head,
            content,
            deliveries,
            attempts,
            suspect: suspect.map(|suspect| suspect.blame),
            overlay,
        }
    }
}

/// An entry that may have been with a consumer when the process died, and has not come back from a
/// delivery since.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Suspect {
    pub(crate) blame: Blame,
    /// The broker time in ms of the entry's exact mark, if it has one in this run.
    pub(crate) marked_ms: Option<u64>,
}

/// A queue's definition, sequence reservation and dispatch marks.
#[derive(Clone, Debug)]
pub(crate) struct QueueFacts {
    pub(crate) name: QueueName,
    pub(crate) settings: Arc<QueueSettings>,
    /// The first sequence of this run.
    pub(crate) next: Sequence,
    pub(crate) reserved: Sequence,
    pub(crate) marks: Marks,
}

/// The inclusive ranges of a queue's sequences that may have been dispatched. A new range merges
/// with the last one if they touch.
#[derive(Clone, Debug, Default)]
pub(crate) struct Marks {
    pub(crate) ranges: Vec<(Sequence, Sequence)>,
    /// The number of ranges after the last [`Marks::normalize`].
    normalized_len: usize,
}

impl Marks {
    /// Marks `count` sequences, beginning with `first`.
    pub(crate) fn add(&mut self, first: Sequence, count: u64) {
        let Some(more) = count.checked_sub(1) else {
            return;
        };

        let last = first.saturating_add(more);
        match self.ranges.last_mut() {
            Some((start, end)) if *start <= first && first <= end.saturating_add(1) => {
                *end = last.max(*end)
            }
            Some(_) => self.ranges.push((first, last)),
            // Most queues never have a second range.
            None => {
                self.ranges.reserve_exact(1);
                self.ranges.push((first, last));
            }
        }
    }

    /// Returns whether enough ranges have accumulated to call [`Marks::normalize`].
    fn needs_normalizing(&self) -> bool {
        self.ranges.len() > 2 * self.normalized_len + 64
    }

    /// Sorts and merges the ranges, and drops those far below `floor`.
    ///
    /// Those just below it stay, because another shard may yet record an entry whose sequence was
    /// drawn earlier.
    pub(crate) fn normalize(&mut self, floor: Sequence) {
        self.ranges
            .retain(|&(_, last)| last >= floor.saturating_sub(packhorse_store::RESERVE));
        self.ranges.sort_unstable();
        self.ranges
            .dedup_by(|(next_first, next_last), (_, kept_last)| {
                let touches = *next_first <= kept_last.saturating_add(1);
                if touches {
                    *kept_last = (*kept_last).max(*next_last);
                }
                touches
            });
        self.normalized_len = self.ranges.len();
    }
}

/// The entries, queues, transactions, lanes and keyed values that result from the records applied
/// so far.
#[derive(Default)]
pub(crate) struct Index {
    queues: IdMap<QueueId, Box<QueueIndex>>,
    /// The settings of the newest queue. Most queues share them.
    recent_settings: Arc<QueueSettings>,
    /// The ids of all queues, for iteration in order.
    ids: SortedSet<QueueId>,
    /// The ids of the retention queues among them.
    retention_queues: SortedSet<QueueId>,
    next_queue: u64,
    /// Reference counts of the files of large messages.
    references: SortedMap<LargeId, u32>,
    /// For each segment, the bodies in it that entries (including volatile ones) and transactions
    /// refer to.
    live: SegmentCounts,
    recently_retained: recently_retained::RecentlyRetained,
    pub(crate) transactions: Transactions,
    pub(crate) lanes: Lanes,
    pub(crate) values: Values,
    /// The pending operations of transactions, in the order of their records.
    backlog: VecDeque<backlog::Task>,
    /// Maximum operations of transactions to apply at once.
    slice: usize,
    /// While a checkpoint is being written: the previous key and content of relocated entries,
    /// which a replay of the relocation needs.
    moved: Option<Vec<(EntryKey, Stored)>>,
    /// Replay only: the content of entries that later records relocate. It takes precedence over
    /// the queue, where the checkpoint may lack the entry or hold a later one that was reinserted
    /// under the same key.
    recorded_sources: SortedMap<EntryKey, Stored>,
    /// See [`Index::for_replay`].
    is_replay: bool,
    recent_marks: RecentMarks,
    pub(crate) pager: Pager,
    /// No entry may move between memory and pages, because something other than a checkpoint walks
    /// them.
    pub(crate) frozen: bool,
}

/// Broker times in ms of the exact marks that are recent enough for a crash to be blamed on their
/// suspects, ascending. Marks that are close together count as the last of them.
#[derive(Debug, Default)]
struct RecentMarks(VecDeque<u64>);

impl RecentMarks {
    /// Marks within this interval are merged.
    const CLOSE_MS: u64 = 250;

    fn add(&mut self, at_ms: u64) {
        match self.0.back_mut() {
            Some(last) if at_ms <= last.saturating_add(RecentMarks::CLOSE_MS) => {
                *last = at_ms.max(*last)
            }
            _ => self.0.push_back(at_ms),
        }
    }
}

impl Index {
    pub(crate) fn new(seed: u64) -> Index {
        Index {
            slice: SLICE_OPERATIONS,
            queues: Seed::fixed(seed).id_map(),
            ..Index::default()
        }
    }

    /// Applies the metadata of a block whose content begins at `content`. Appends to `unlinks` the
    /// files of large messages that lose their last reference.
    pub(crate) fn apply(
        &mut self,
        meta: &[u8],
        content: Place,
        unlinks: &mut Vec<LargeId>,
    ) -> Result<(), ApplyError> {
        let mut records = Records::new(meta);
        let mut batch = BatchSpan::new(content);
        let mut slice = self.slice;
        while let Some(record) = records.next()? {
            self.apply_record(record, &mut batch, &mut slice, unlinks)?;
        }

        // A later record may share a file that had lost its last reference. That happens if the
        // first copy of a message is for a deleted queue.
        unlinks.retain(|file| !self.references.contains_key(file));

        self.pager.sources.clear();
        Ok(())
    }

    /// Applies one record. This is the only definition of what a record does: the running log,
    /// recovery and repair all call it. At most `slice` operations of transactions are applied at
    /// once; [`Index::catch_up`] applies the rest.
    #[inline(always)]
    pub(crate) fn apply_record(
        &mut self,
        record: Record<'_>,
        batch: &mut BatchSpan,
        slice: &mut usize,
        unlinks: &mut Vec<LargeId>,
    ) -> Result<(), ApplyError> {
        match record {
            Record::Batch { content } => batch.advance(content)?,

            Record::Enqueue {
                queue,
                sequence,
                head,
                content,
                volatile,
            } => {
                let key = EntryKey { queue, sequence };
                let stored = content.at(batch.start);
                self.enqueue(key, head, stored, volatile, unlinks)?;
            }

            Record::Acknowledge { queue, ranges } => {
                if self.is_behind() {
                    self.catch_up_for_entries(queue, ranges.clone(), unlinks)?;
                }
                if !planted(Planted::ResurrectAcknowledged) || self.is_replay {
                    self.acknowledge(queue, ranges, unlinks);
                }
            }

            Record::Redeliver {
                entry,
                deliveries,
                attempts,
                overlay,
            } => {
                self.catch_up_for_entry(entry, unlinks)?;
                let redelivery = Redelivery {
                    deliveries,
                    attempts,
                    overlay,
                };
                self.redeliver(entry.queue, entry.sequence, redelivery);
            }

            Record::Relocate {
                from,
                to,
                head,
                deliveries,
                attempts,
                overlay,
            } => {
                self.catch_up_for_entry(from, unlinks)?;
                let note = Note {
                    deliveries,
                    attempts,
                    overlay: Some(overlay),
                    ..Note::default()
                };
                self.relocate(from, to, head, note, unlinks);
            }

            Record::DispatchMark {
                queue,
                first,
                count,
            } => self.mark_dispatched(queue, first, count),
            Record::ClearMarks { queue } => {
                if let Some(queue) = self.queues.get_mut(&queue) {
                    queue.facts.marks = Marks::default();
                }
            }
            Record::ExactMark {
                queue,
                first,
                last,
                at_ms,
            } => self.mark_suspects(queue, first, last, at_ms),

            Record::QueueCreate {
                id,
                name,
                settings,
                reserved,
            } => self.create_queue(id, name, settings, reserved),
            Record::QueueChange { id, settings } => {
                if let Some(queue) = self.queues.get_mut(&id) {
                    queue.facts.settings = settings.into();
                }
            }
            Record::QueueDelete { id } => self.delete_queue(id, unlinks)?,
            Record::Reserve { queue, up_to } => {
                if let Some(queue) = self.queues.get_mut(&queue) {
                    queue.facts.reserved = queue.facts.reserved.max(up_to);
                }
            }

            // Only recovery acts on these: see `ReplayState::restart` and `Scan`.
            Record::Start { .. } | Record::Stop => {}
            // The log has already added the page with `place_pages`.
            Record::Page { .. } => {}

            Record::Producer(numbering) => {
                self.catch_up_for_deduplication(unlinks)?;
                let (queue, ..) = &numbering.key;
                let exists = self.queues.contains_key(queue);
                self.transactions.record_producer(numbering, exists);
            }
            Record::DuplicateId { key, at_ms } => {
                self.catch_up_for_deduplication(unlinks)?;
                let (queue, ..) = &key;
                let exists = self.queues.contains_key(queue);
                self.transactions.record_duplicate_id(key, at_ms, exists);
            }

            Record::Reinsert {
                entry,
                head,
                content: body,
            } => {
                self.reinsert(entry, head, body.at(batch.start)?, unlinks)?;
            }

            Record::Lane(op) => self.apply_lane(op.0, op.1),
            Record::Value(meta) => self.values.apply(*meta),
            Record::Retain(retain) => self.retain(&retain, unlinks)?,
            Record::Transaction(record) => {
                self.apply_transaction(*record, batch.start, unlinks)?;
                *slice = self.catch_up(*slice, unlinks)?;
            }
        }

        Ok(())
    }

    /// Adds an entry, and counts its content as live. An invalid location is an error only if the
    /// queue exists.
    #[inline(always)]
    fn enqueue(
        &mut self,
        key: EntryKey,
        head: Head,
        stored: Result<Stored, Malformed>,
        volatile: bool,
        unlinks: &mut Vec<LargeId>,
    ) -> Result<(), Malformed> {
        let Some(queue) = self.queues.get_mut(&key.queue) else {
            // A message that arrives after its queue was deleted is dropped. Taking and releasing a
            // reference deletes its file, unless another entry shares that.
            if let Ok(Stored::Large { id, .. }) = stored {
                refer(&mut self.references, id);
                release(&mut self.references, id, unlinks);
            }
            return Ok(());
        };

        let sequence = key.sequence;
        if !volatile {
            queue.facts.reserved = queue.facts.reserved.max(sequence.saturating_add(1));
        }

        let stored = stored?;
        let (place, length, crc) = match stored {
            Stored::Body { place, length, crc } => {
                self.live.add_sized(place.segment, 1, length.into());
                (place, length, crc)
            }
            Stored::Large { .. } => (LARGE_PLACE, 0, 0),
        };
        let flag = if volatile { VOLATILE } else { 0 };
        let entry = Entry {
            sequence,
            place,
            length: length | flag,
            crc,
            head,
        };
        self.pager.insert(key.queue, queue, entry);

        if let Stored::Large { id, length } = stored {
            queue.notes.insert(
                sequence,
                Arc::new(Note {
                    large: Some((id, length)),
                    ..Note::default()
                }),
            );
            refer(&mut self.references, id);
        }
        Ok(())
    }

    #[inline]
    fn mark_dispatched(&mut self, id: QueueId, first: Sequence, count: u32) {
        let Some(queue) = self.queues.get_mut(&id) else {
            return;
        };

        queue.facts.marks.add(first, u64::from(count));
        // Normalizing drops the marks far below the lowest entry. A replay skips it, because it may
        // still add lower entries.
        if queue.facts.marks.needs_normalizing() && !self.is_replay {
            queue.normalize_marks();
        }
    }

    /// Applies an exact mark: records its time for each suspect from `first` to `last`.
    fn mark_suspects(&mut self, id: QueueId, first: Sequence, last: Sequence, at_ms: u64) {
        self.recent_marks.add(at_ms & !PASSED);

        let Some(contents) = self.queues.get_mut(&id).and_then(|queue| queue.contents()) else {
            return;
        };
        for (sequence, note) in contents.notes.iter_mut_from(first) {
            if *sequence > last {
                break;
            }
            if let Some(suspect) = &mut Arc::make_mut(note).suspect {
                suspect.marked_ms = Some(at_ms);
            }
        }
    }

    fn create_queue(
        &mut self,
        id: QueueId,
        name: QueueName,
        settings: QueueSettings,
        reserved: Sequence,
    ) {
        if id.uses_stored_serial() {
            self.next_queue = self.next_queue.max(id.serial() + 1);
        }

        let facts = QueueFacts {
            name,
            settings: settings.into(),
            next: 0,
            reserved,
            marks: Marks::default(),
        };
        self.restore_queue(id, facts, Runs::default());
    }

    /// Deletes a queue with its entries, its handovers and its parts of transactions.
    fn delete_queue(&mut self, id: QueueId, unlinks: &mut Vec<LargeId>) -> Result<(), ApplyError> {
        self.catch_up_for_deduplication(unlinks)?;
        self.lanes.on_queue_deleted(id);
        let ended = self.transactions.on_queue_deleted(id);
        self.defer_ended(ended);

        self.acknowledge(id, once((0, Sequence::MAX)), unlinks);
        self.take_queue(id);
        Ok(())
    }

    #[inline]
    fn catch_up_for_entry(
        &mut self,
        key: EntryKey,
        unlinks: &mut Vec<LargeId>,
    ) -> Result<(), ApplyError> {
        self.catch_up_for_entries(key.queue, once((key.sequence, key.sequence)), unlinks)
    }

    /// Sets the maximum number of operations of transactions that are applied at once.
    pub(crate) fn set_slice(&mut self, operations: usize) {
        self.slice = operations.max(1);
    }

    /// See [`Index::set_slice`].
    pub(crate) fn slice(&self) -> usize {
        self.slice
    }

    /// Removes the entries of these inclusive ranges from pages and from memory, and releases their
    /// content. Appends to `unlinks` the files of large messages that lose their last reference.
    #[inline(always)]
    fn acknowledge(
        &mut self,
        id: QueueId,
        ranges: impl Iterator<Item = (Sequence, Sequence)>,
        unlinks: &mut Vec<LargeId>,
    ) {
        let Some(queue) = self.queues.get_mut(&id) else {
            return;
        };

        for (first, last) in ranges {
            if !queue.pages.is_empty() {
                self.pager.remove(id, queue, first, last, &mut self.live);
            }

            let Some(Contents {
                levels,
                notes,
                origins,
                ..
            }) = queue.contents()
            else {
                return;
            };
            if !origins.is_empty() {
                origins.remove(first..last.saturating_add(1));
            }

            for (_, line) in levels.iter_mut() {
                line.remove(first, last, |entry| {
                    if !notes.is_empty()
                        && let Some(note) = notes.remove(&entry.sequence)
                        && let Some((id, _)) = note.large
                    {
                        release(&mut self.references, id, unlinks);
                    }
                    if !entry.is_large() {
                        self.live
                            .take(entry.place.segment, 1, entry.without_flags().length.into());
                    }
                    self.pager.resident -= 1;
                });
            }
        }

        self.pager.spares.reclaim(queue);
    }

    /// Records that an entry has returned from a delivery.
    fn redeliver(&mut self, id: QueueId, sequence: Sequence, redelivery: Redelivery) {
        let Some(queue) = self.queues.get_mut(&id) else {
            return;
        };
        if queue.is_resident(sequence) {
            Arc::make_mut(queue.notes.entry(sequence).or_default()).redeliver(redelivery);
        } else if let Some(key) = queue.pages.redeliver(sequence, redelivery) {
            self.pager.on_stale(id, key);
        }
    }

    /// Takes an entry out of its queue. Its body still counts as live, and keeps its segment.
    fn take(&mut self, key: EntryKey) -> Option<Paged> {
        let queue = self.queues.get_mut(&key.queue)?;
        queue
            .contents()?
            .origins
            .remove(key.sequence..key.sequence.saturating_add(1));

        if let Some(taken) = queue.take(key.sequence) {
            self.pager.resident -= 1;
            self.pager.spares.reclaim(queue);
            return Some(taken);
        }

        // The entry is in a page, if it exists. That page accounts for the body, so count the body
        // separately before the entry leaves it.
        queue.pages.find(key.sequence)?;
        let entry = self
            .pager
            .sources
            .remove(&key)
            .expect("sources are resolved before their block is built");
        self.live
            .add_sized(entry.place.segment, 1, entry.without_flags().length.into());
        self.pager
            .remove(key.queue, queue, key.sequence, key.sequence, &mut self.live);
        Some(Paged { entry, note: None })
    }

    /// Moves an entry to another key without copying its content. The entry is dropped if the
    /// target queue is gone.
    fn relocate(
        &mut self,
        from: EntryKey,
        to: EntryKey,
        head: Head,
        mut note: Note,
        unlinks: &mut Vec<LargeId>,
    ) {
        // In a replay, the content may be recorded separately, because the queue can lack the entry
        // or hold a later one under its key.
        let recorded = self
            .recorded_sources
            .remove(&from)
            .map(|stored| Paged::new(from.sequence, head, stored, None));
        // The entry leaves its queue even if the recorded source takes precedence.
        let taken = self.take(from);
        let Some(Paged {
            entry,
            note: old_note,
        }) = recorded.or(taken)
        else {
            return;
        };
        note.large = old_note.and_then(|note| note.large);

        // A running checkpoint must keep the old location, so that this move can be replayed.
        if let Some(moved) = &mut self.moved
            && !entry.is_volatile()
        {
            moved.push((from, entry.stored(Some(&note))));
        }

        let Some(queue) = self.queues.get_mut(&to.queue) else {
            match note.large {
                Some((id, _)) => release(&mut self.references, id, unlinks),
                None => self
                    .live
                    .take(entry.place.segment, 1, entry.without_flags().length.into()),
            }
            return;
        };

        if !entry.is_volatile() {
            queue.facts.reserved = queue.facts.reserved.max(to.sequence.saturating_add(1));
        }
        self.pager.insert(
            to.queue,
            queue,
            Entry {
                sequence: to.sequence,
                head,
                ..entry
            },
        );
        queue.notes.insert(to.sequence, Arc::new(note));
    }

    /// Removes a queue with its entries. Its lanes and transactions stay.
    pub(crate) fn take_queue(&mut self, id: QueueId) -> Option<Box<QueueIndex>> {
        self.ids.remove(&id);
        self.retention_queues.remove(&id);
        self.queues.remove(&id)
    }

    pub(crate) fn insert_queue(&mut self, id: QueueId, queue: Box<QueueIndex>) {
        self.ids.insert(id);
        if id.is_retention_queue() {
            self.retention_queues.insert(id);
        }
        self.queues.insert(id, queue);
    }

    /// Adds a queue without entries, replacing one with the same id.
    pub(crate) fn restore_queue(
        &mut self,
        id: QueueId,
        mut facts: QueueFacts,
        origins: Runs<Bytes>,
    ) {
        // Share one allocation among queues with equal settings.
        if facts.settings == self.recent_settings {
            facts.settings = self.recent_settings.clone();
        }
        self.recent_settings = facts.settings.clone();
        self.insert_queue(id, Box::new(QueueIndex::new(facts, origins)));
    }

    /// Adds an entry to a queue, if the queue exists.
    pub(crate) fn restore(&mut self, id: QueueId, Paged { entry, note }: Paged) {
        let Some(queue) = self.queues.get_mut(&id) else {
            return;
        };

        match entry.stored(note.as_deref()) {
            Stored::Body { place, length, .. } => {
                self.live.add_sized(place.segment, 1, length.into())
            }
            Stored::Large { id, .. } => refer(&mut self.references, id),
        }

        self.pager.insert(id, queue, entry);
        if let Some(note) = note {
            queue.notes.insert_ascending(entry.sequence, note);
        }
    }

    pub(crate) fn restore_next_queue(&mut self, next: u64) {
        self.next_queue = next;
    }

    /// The lowest id that no queue has had.
    pub(crate) fn next_queue(&self) -> u64 {
        self.next_queue
    }

    /// The queue with the next higher id, or the first queue.
    pub(crate) fn queue_after(&self, before: Option<QueueId>) -> Option<QueueId> {
        let from = before.map_or(Bound::Unbounded, Bound::Excluded);
        self.ids.range((from, Bound::Unbounded)).next().copied()
    }

    pub(crate) fn queue(&mut self, id: QueueId) -> Option<&mut QueueIndex> {
        self.queues.get_mut(&id).map(Box::as_mut)
    }

    /// Begins to record relocations for [`Index::moved`], and takes a snapshot of the transactions.
    /// A checkpoint needs both, because the index changes while the checkpoint walks it.
    pub(crate) fn begin_checkpoint(&mut self) {
        self.pager.replay_cost = 0;
        self.moved = Some(Vec::new());
        self.transactions.begin_snapshot();
    }

    /// Drops what [`Index::begin_checkpoint`] keeps.
    pub(crate) fn end_checkpoint(&mut self) {
        self.moved = None;
        self.transactions.end_snapshot();
    }

    #[inline]
    fn is_checkpointing(&self) -> bool {
        self.moved.is_some()
    }

    /// Returns the previous key and content of the entries that were relocated since the last call.
    pub(crate) fn moved(&mut self) -> Vec<(EntryKey, Stored)> {
        self.moved.as_mut().map(std::mem::take).unwrap_or_default()
    }

    /// Counts the references to bodies in this segment, including those of volatile entries and
    /// transactions.
    pub(crate) fn live_in(&self, segment: u32) -> u64 {
        self.live.get(segment)
    }

    /// Records that a block with this broker time was built. A later crash is not blamed on marks
    /// that are [`BLAME_MS`] older.
    pub(crate) fn expire_marks(&mut self, block_ms: u64) {
        let marks = &mut self.recent_marks.0;
        while let Some(at_ms) = marks.front()
            && at_ms.saturating_add(BLAME_MS) <= block_ms
        {
            marks.pop_front();
        }
    }

    /// The broker time in ms at which a block should be written so that the oldest recent mark
    /// expires.
    pub(crate) fn mark_expiry_ms(&self) -> Option<u64> {
        self.recent_marks.0.front()?.checked_add(BLAME_MS)
    }
}

/// Adds a reference to the file of a large message.
fn refer(references: &mut SortedMap<LargeId, u32>, id: LargeId) {
    *references.entry(id).or_default() += 1;
}

/// Drops a reference to the file of a large message. The last one appends the file to `unlinks`.
fn release(references: &mut SortedMap<LargeId, u32>, id: LargeId, unlinks: &mut Vec<LargeId>) {
    if let Some(count) = references.get_mut(&id) {
        *count -= 1;
        if *count == 0 {
            references.remove(&id);
            unlinks.push(id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_outlasts_the_entries_that_were_recorded_before_one_that_it_covers() {
        let mut marks = Marks::default();
        marks.add(0, 256);
        marks.normalize(256);
        assert_eq!(marks.ranges, [(0, 255)]);
        marks.normalize(256 + packhorse_store::RESERVE);
        assert_eq!(marks.ranges, []);
    }
}
