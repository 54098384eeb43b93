//! The retained messages of one queue, as far as memory knows them.

use super::chunk::Position;
use super::directory::Directory;
use super::index::Index;
use super::losses::Losses;
use super::record::{Deadlines, Record, StoredList};
use super::timeline::Timeline;
use super::unstored::{Unstored, UnstoredMessage};
use crate::context::Context;
use crate::retained::{ListReport, Loss, LossCause, Periods, SectionReport};
use packhorse_lane::wire::{Trailing, Wire};
use packhorse_model::{Content, EntryKey, Head, Overlay, QueueId, RetentionQueue, Sequence};
use packhorse_queue::{Queue, Retained, RetentionChange, Section};
use packhorse_store::{Displaced, MetaKind, Op, RecoveredEntry, Retain, Stored, Ticket};

/// The estimated memory of a list, and of one bucket of its directories.
const LIST_BYTES: usize = 1024;
const BUCKET_BYTES: usize = 64;
/// A raise of the period for another node's message also covers those that left this much later, so
/// that the record is not written again for each.
const ADOPTED_SPAN_MS: u64 = 1_000;

/// How far a replay or restore has read a list.
#[derive(Clone, Copy, Default)]
pub(super) struct Unread {
    /// The job still needs the messages from this one on.
    pub(super) from: Sequence,
    /// When the job counts as stalled, unless it reads again.
    pub(super) until_ms: u64,
}

pub(super) struct List {
    pub(super) queue: QueueId,
    pub(super) record: Record,
    pub(super) index: Index,
    pub(super) losses: Losses,
    /// The record or that of the index has changed in this turn.
    pub(super) is_changed: bool,
    /// The latest batch that may have changed the list.
    pub(super) written: Ticket,
    /// By section, the disk space to free for the store's last shortfall.
    pub(super) owed_bytes: [u64; 2],
    /// Until this time no message is trimmed for its age, because a replay or restore reads the list.
    pub(super) expiry_resumes_ms: u64,
    /// The same after a start, until the interrupted jobs of all nodes can have resumed.
    pub(super) grace_ends_ms: u64,
    pub(super) unread: Unread,
    pub(super) unstored: Unstored,
    /// The memory above which the list writes its unstored messages.
    pub(super) max_memory_bytes: u64,
    /// Messages that left from this time on may have had settings that the list has not seen.
    unfollowed_ms: u64,
    directories: [Directory; 2],
}

fn by_section(periods: Periods) -> [(Section, u64); 2] {
    [
        (Section::History, periods.retain_ms),
        (Section::Undo, periods.undo_ms),
    ]
}

impl List {
    pub(super) fn new(cx: &mut Context, queue: QueueId) -> List {
        let record = Record {
            name: Retain::name_of(queue),
            retain_ms: 0,
            retain_bytes: None,
            undo_ms: 0,
            complete_since_ms: None,
            deleted_ms: None,
            remains: None,
        };
        List {
            queue,
            record,
            index: Index::new(queue, (cx.random(), cx.random())),
            losses: Losses::default(),
            is_changed: false,
            written: Ticket::default(),
            owed_bytes: [0; 2],
            expiry_resumes_ms: 0,
            grace_ends_ms: 0,
            unread: Unread::default(),
            unstored: Unstored::default(),
            max_memory_bytes: u64::MAX,
            unfollowed_ms: 0,
            directories: Default::default(),
        }
    }

    pub(super) fn directory(&self, section: Section) -> &Directory {
        &self.directories[section as usize]
    }

    pub(super) fn directory_mut(&mut self, section: Section) -> &mut Directory {
        &mut self.directories[section as usize]
    }

    /// Returns when the oldest message left.
    pub(super) fn oldest_ms(&self) -> Option<u64> {
        self.directories
            .iter()
            .filter_map(Directory::oldest_ms)
            .min()
    }

    /// Estimates the disk space of the messages of a section that left up to `until_ms`.
    pub(super) fn disk_bytes_until(&self, section: Section, until_ms: u64) -> u64 {
        let unstored_bytes = match section {
            Section::History => 0,
            Section::Undo => self.unstored.disk_bytes(),
        };
        self.directory(section)
            .disk_bytes_until(until_ms, unstored_bytes)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.oldest_ms().is_none()
            && self.record.remains.is_none()
            && self.losses.incurred().is_empty()
    }

    fn timeline(&self, section: Section) -> &Timeline {
        &self.directory(section).timeline
    }

    /// Returns the settings under which a message left at `left_ms`.
    pub(super) fn periods(&self, left_ms: u64) -> Periods {
        Periods {
            retain_ms: self.timeline(Section::History).period_ms(left_ms),
            undo_ms: self.timeline(Section::Undo).period_ms(left_ms),
        }
    }

    /// Returns whether a restorable message with this stored head is also due to the history.
    pub(super) fn history_keeps(&self, cx: &Context, stored: &Head) -> bool {
        let deadline_ms = self
            .timeline(Section::History)
            .deadline_ms(stored.arrived_ms);
        stored.persistent() && cx.broker_ms() < deadline_ms
    }

    /// Takes the stored record, after all entries.
    pub(super) fn recover(&mut self, cx: &Context, stored: StoredList) {
        let StoredList {
            record,
            index,
            deadlines: Trailing(mut deadlines),
        } = stored;
        let next_chunk = std::mem::replace(&mut self.index.record, index).next_chunk;
        self.index.on_recovered(next_chunk);

        // If recovery has retained a message, the list has already replaced its stored record.
        self.is_changed |= self.unfollowed_ms > 0;

        if deadlines == Deadlines::default() {
            // Version 0.2 kept all messages by the queue's current settings. If those are longer
            // than the recorded ones, `follow` raises these periods.
            deadlines.history = Timeline::constant(record.retain_ms);
            deadlines.undo = Timeline::constant(record.undo_ms.max(record.retain_ms));
        } else {
            self.unfollowed_ms = cx.broker_ms();
        }
        self.directory_mut(Section::History)
            .recover_timeline(deadlines.history);
        self.directory_mut(Section::Undo)
            .recover_timeline(deadlines.undo);
        self.losses = deadlines.losses;
        self.is_changed |= self.losses.on_restart();

        if self.record.deleted_ms.is_none() {
            self.record = record;
            return;
        }

        // Recovery itself has deleted the queue, under the settings that the list has now.
        let deleted_ms = self.record.deleted_ms.unwrap_or(0);
        self.keep_at_least(cx, deleted_ms, self.current_periods());
        self.is_changed = true;
    }

    pub(super) fn current_periods(&self) -> Periods {
        Periods {
            retain_ms: self.record.retain_ms,
            undo_ms: self.record.undo_ms,
        }
    }

    /// Keeps a message that left at `left_ms` for at least these periods.
    pub(super) fn keep_at_least(&mut self, cx: &Context, left_ms: u64, periods: Periods) {
        let last_ms = (left_ms + ADOPTED_SPAN_MS).min(cx.broker_ms()).max(left_ms);
        for (section, period_ms) in by_section(periods) {
            let timeline = &mut self.directories[section as usize].timeline;
            if timeline.period_ms(left_ms) < period_ms {
                timeline.raise(left_ms..=last_ms, period_ms);
                self.is_changed = true;
            }
        }
    }

    /// Forgets the periods and the losses that no longer matter. The queue has reported every
    /// message that left before `reported_ms`.
    pub(super) fn forget_past(&mut self, now_ms: u64, reported_ms: u64) {
        self.is_changed |= self.losses.forget(|loss| loss.until_ms <= now_ms);
        if self.record.remains.is_some() {
            return;
        }

        let needed_ms = self.oldest_ms().unwrap_or(u64::MAX).min(reported_ms);
        for directory in &mut self.directories {
            self.is_changed |= directory.timeline.forget_before(needed_ms);
        }
    }

    /// Takes over the name and the settings of the queue.
    pub(super) fn follow(&mut self, cx: &mut Context, queue: &Queue) {
        let policy = queue.policy();
        let mut record = Record {
            name: queue.name().clone(),
            retain_ms: policy.retain_ms,
            retain_bytes: policy.retain_bytes,
            undo_ms: policy.undo_ms,
            ..self.record.clone()
        };

        if policy.retain_ms == 0 {
            record.complete_since_ms = None;
        } else if record.complete_since_ms.is_none() {
            record.complete_since_ms = Some(cx.broker_ms());
            // This tells the store that the queue's bodies will be shared.
            cx.storage
                .batch()
                .push(Retain::create(Section::History.of(self.queue)));
        }

        if record.retain_ms < self.record.retain_ms {
            self.log_shorter_retention(cx, &record);
        }
        self.is_changed |= record != self.record;
        self.record = record;

        let now_ms = cx.broker_ms();
        let changed_ms = self.unfollowed_ms.min(now_ms)..=now_ms;
        self.unfollowed_ms = now_ms + 1;
        for (section, period_ms) in by_section(self.current_periods()) {
            let timeline = &mut self.directories[section as usize].timeline;
            if timeline.current_ms() != period_ms {
                timeline.change(changed_ms.clone(), period_ms);
                self.is_changed = true;
            }
        }
    }

    fn log_shorter_retention(&self, cx: &mut Context, new: &Record) {
        let messages = self.directory(Section::History).report().messages;
        if messages > 0 {
            cx.outbox.warn(format!(
                "queue \"{}\": retain_ms has changed from {} to {}; its {messages} retained messages keep their deadlines, unless `packhorse queue erase` removes them",
                new.name, self.record.retain_ms, new.retain_ms
            ));
        }
    }

    /// Takes in what the queue has retained.
    pub(super) fn collect(&mut self, cx: &mut Context, queue: &mut Queue) {
        self.written = cx.storage.last_written();
        for change in queue.retention_mut().take_changes() {
            match change {
                RetentionChange::Added(message) => self.add(cx, &message),
                RetentionChange::Unstored(message, copy) => self.add_unstored(cx, &message, copy),
                // A transfer inside the cluster is no outcome, so it was not counted.
                RetentionChange::Returned { peer, .. } if cx.members.others.contains_key(&peer) => {
                }
                RetentionChange::Returned { bytes, .. } => {
                    self.directory_mut(Section::History).subtract(bytes)
                }
            }
        }
    }

    fn add(&mut self, cx: &Context, message: &Retained) {
        let Retained {
            section,
            sequence,
            ref head,
            content,
            left_ms,
        } = *message;
        // Most undo sections are never searched, so they are indexed only for a lookup.
        if section == Section::History
            && let Content::Body(place) = content
            && let Some(body) = cx.storage.cache().look(place)
        {
            self.count(section, sequence, content.length(), left_ms);
            self.index.add(
                Position::new(section, sequence),
                left_ms,
                head,
                body,
                content.length(),
            );
        } else {
            self.add_unindexed(section, sequence, content.length(), left_ms);
            self.count_if_volatile(head, left_ms);
        }
    }

    fn add_unstored(&mut self, cx: &mut Context, message: &Retained, copy: Box<Retain>) {
        cx.storage.seal_volatile();
        let Content::Body(place) = message.content else {
            return;
        };
        let Some(body) = cx.storage.cache().get(place) else {
            return;
        };
        let Retained {
            sequence, left_ms, ..
        } = *message;

        self.create_if_empty(cx, Section::Undo);
        let written = self.written;
        self.directory_mut(Section::Undo).add_unstored(
            sequence,
            body.len() as u64,
            left_ms,
            written,
        );
        self.index
            .add_gap(Section::Undo, sequence..sequence + 1, left_ms);
        self.count_if_volatile(&message.head, left_ms);

        self.unstored.insert(UnstoredMessage {
            copy,
            head: message.head,
            body,
        });
    }

    /// Returns whether only memory has this message.
    pub(super) fn is_unstored(&self, section: Section, sequence: Sequence) -> bool {
        section == Section::Undo && self.unstored.body(sequence).is_some()
    }

    /// Counts a new message if a restart would lose it. Only [`Section::Undo`] has such messages.
    pub(super) fn count_if_volatile(&mut self, head: &Head, left_ms: u64) {
        if !head.persistent() {
            let until_ms = self.timeline(Section::Undo).deadline_ms(left_ms);
            self.losses.add_volatile(left_ms, until_ms);
            self.is_changed = true;
        }
    }

    /// Counts a restorable message that is dropped for lack of disk space.
    pub(super) fn count_dropped(&mut self, left_ms: u64) {
        let until_ms = self.timeline(Section::Undo).deadline_ms(left_ms);
        self.losses
            .add(Loss::of_one(LossCause::LowDisk, left_ms, until_ms));
        self.is_changed = true;
    }

    /// Deducts an entry that has left a section.
    pub(super) fn subtract(&mut self, section: Section, entry: &RecoveredEntry) {
        self.directory_mut(section).subtract(entry.content.length());
        if !entry.head.persistent() {
            self.unstored.remove(entry.key.sequence);
            self.losses.subtract_volatile();
            self.is_changed = true;
        }
    }

    /// Moves an entry of [`Section::Undo`] to the history.
    pub(super) fn move_to_history(
        &mut self,
        cx: &mut Context,
        entry: &RecoveredEntry,
        overlay: Box<Overlay>,
    ) {
        let to = EntryKey {
            queue: Section::History.of(self.queue),
            sequence: entry.key.sequence,
        };
        self.create_if_empty(cx, Section::History);
        cx.storage.batch().push(Op::Relocate {
            from: entry.key,
            to,
            head: entry.head,
            deliveries: entry.deliveries,
            attempts: entry.attempts,
            overlay,
        });

        let bytes = entry.content.length();
        self.written = cx.storage.ticket();
        self.subtract(Section::Undo, entry);
        self.add_unindexed(Section::History, to.sequence, bytes, entry.head.arrived_ms);
    }

    /// Adds a message that the batch `written` stores, without reading its ids.
    pub(super) fn add_unindexed(
        &mut self,
        section: Section,
        sequence: Sequence,
        bytes: u64,
        left_ms: u64,
    ) {
        self.count(section, sequence, bytes, left_ms);
        self.index.add_gap(section, sequence..sequence + 1, left_ms);
    }

    fn count(&mut self, section: Section, sequence: Sequence, bytes: u64, left_ms: u64) {
        self.directories[section as usize].add(sequence, bytes, left_ms, self.written);

        let indexed_ms = self.index.record.indexed_ms(section);
        if left_ms < *indexed_ms {
            *indexed_ms = left_ms;
            self.is_changed = true;
        }
    }

    /// Stores the entry that `copy` describes, for a message whose original the store lacks.
    pub(super) fn insert(
        &mut self,
        cx: &mut Context,
        section: Section,
        copy: Retain,
        head: Head,
        content: Stored,
    ) {
        let bytes = match content {
            Stored::Body(body) => body.length.into(),
            Stored::Large { length, .. } => length,
        };

        self.create_if_empty(cx, section);
        self.written = cx.storage.ticket();
        self.add_unindexed(section, copy.first, bytes, copy.left_ms);
        self.count_if_volatile(&head, copy.left_ms);
        write_entry(cx, copy, head, content);
    }

    /// Creates the retention queue of a section, if the store may lack it.
    fn create_if_empty(&mut self, cx: &mut Context, section: Section) {
        if self.directory(section).oldest_ms().is_none() {
            cx.storage
                .batch()
                .push(Retain::create(section.of(self.queue)));
            self.written = cx.storage.ticket();
        }
    }

    /// Returns whether the list must write unstored messages to get below its limit of memory.
    pub(super) fn must_write(&self) -> bool {
        !self.unstored.is_empty() && self.memory_bytes() > self.max_memory_bytes
    }

    /// Writes unstored messages until the batch is full, or drops them if the disk is. Returns
    /// whether more must follow.
    pub(super) fn write_unstored(&mut self, cx: &mut Context) -> bool {
        while self.must_write()
            && !cx.storage.is_batch_full()
            && let Some(UnstoredMessage { copy, head, body }) = self.unstored.pop_first()
        {
            let bytes = body.len() as u64;
            if !cx.storage.can_store(bytes) || cx.storage.pressure().low_space {
                self.directory_mut(Section::Undo).subtract(bytes);
                self.losses.subtract_volatile();
                self.count_dropped(copy.left_ms);
                continue;
            }

            let written = cx.storage.ticket();
            self.written = written;
            self.directory_mut(Section::Undo)
                .on_written(copy.first, written);

            let content = Stored::Body(cx.storage.batch().copy_body(&body));
            write_entry(cx, *copy, head, content);
        }
        self.must_write()
    }

    pub(super) fn on_displaced(&mut self, section: Section, displaced: &Displaced) {
        if section == Section::Undo {
            let oldest_ms = self.directory(section).oldest_ms().unwrap_or(0);
            self.losses.add(Loss {
                cause: LossCause::LowDisk,
                messages: displaced.messages,
                oldest_ms: oldest_ms.min(displaced.newest_ms),
                newest_ms: displaced.newest_ms,
                until_ms: self.timeline(section).deadline_ms(displaced.newest_ms),
            });
            self.is_changed = true;
        }

        self.directory_mut(section).on_displaced(displaced);
        if let Some(since_ms) = &mut self.record.complete_since_ms {
            *since_ms = (displaced.newest_ms + 1).max(*since_ms);
            self.is_changed = true;
        }
    }

    pub(super) fn find_gaps(&mut self) {
        for (section, directory) in Section::ALL.into_iter().zip(&self.directories) {
            self.index.find_gaps(section, directory);
        }
    }

    /// Replaces a damaged index by gaps.
    pub(super) fn rebuild_index(&mut self, cx: &mut Context) {
        cx.outbox.warn(format!(
            "queue \"{}\": the index of its retained messages is damaged, and will be rebuilt",
            self.record.name
        ));
        self.index.clear(cx.storage.batch());
        self.find_gaps();
        self.is_changed = true;
    }

    /// Writes the record if it has changed. That must happen in the batch of the change.
    pub(super) fn save(&mut self, cx: &mut Context) {
        if std::mem::take(&mut self.is_changed) {
            let stored = StoredList {
                record: self.record.clone(),
                index: self.index.record.clone(),
                deadlines: Trailing(Deadlines {
                    history: self.timeline(Section::History).clone(),
                    undo: self.timeline(Section::Undo).clone(),
                    losses: self.losses.clone(),
                }),
            };
            let value = stored.encode();
            cx.storage
                .set_meta(MetaKind::RetainedList, self.queue.encode(), Some(value));
            self.written = cx.storage.ticket();
        }
    }

    /// Deletes everything that the store has of a deleted queue.
    pub(super) fn delete(&self, cx: &mut Context) {
        let retention_queues =
            RetentionQueue::ALL.map(|retention_queue| self.queue.retention_queue(retention_queue));
        for id in retention_queues.into_iter().chain([self.queue]) {
            cx.storage.batch().push(Op::QueueDelete { id });
        }
        cx.storage
            .set_meta(MetaKind::RetainedList, self.queue.encode(), None);
    }

    pub(super) fn memory_bytes(&self) -> u64 {
        let buckets: usize = self
            .directories
            .iter()
            .map(|directory| directory.buckets().len())
            .sum();
        let bytes = LIST_BYTES + buckets * BUCKET_BYTES + self.index.memory_bytes();
        bytes as u64 + self.unstored.memory_bytes()
    }

    pub(super) fn report(&self, now_ms: u64) -> ListReport {
        let record = &self.record;
        let undo = self.section_report(Section::Undo);
        let undo_joins_history = undo.oldest_ms.is_some_and(|oldest_ms| {
            let history = self.timeline(Section::History);
            history.outlasts_since(self.timeline(Section::Undo), oldest_ms)
        });

        ListReport {
            queue: self.queue,
            name: record.name.clone(),
            deleted_ms: record.deleted_ms,
            retain_ms: record.retain_ms,
            retain_bytes: record.retain_bytes,
            undo_ms: record.undo_ms,
            history: self.section_report(Section::History),
            undo,
            undo_ends_ms: self.directory(Section::Undo).first_deadline_ms(),
            undo_joins_history,
            losses: self.losses.incurred().to_vec(),
            complete_since_ms: record.complete_since_ms,
            now_ms,
        }
    }

    /// Describes a section, including the messages that are still on their way into it.
    fn section_report(&self, section: Section) -> SectionReport {
        let mut report = self.directory(section).report();
        if let Some(remains) = &self.record.remains
            && remains.section() == section
        {
            report.messages += remains.messages;
            report.bytes += remains.bytes;
            report.oldest_ms = report.oldest_ms.or(self.record.deleted_ms);
        }
        report
    }
}

fn write_entry(cx: &mut Context, copy: Retain, head: Head, content: Stored) {
    let queue = copy.to;
    let sequence = copy.first;

    let batch = cx.storage.batch();
    batch.push(Op::Enqueue {
        queue,
        sequence,
        head: Retain::stored_head(head, copy.left_ms),
        content,
        volatile: !head.persistent(),
    });
    batch.push(Op::Redeliver {
        entry: EntryKey { queue, sequence },
        deliveries: copy.deliveries,
        attempts: 0,
        overlay: Some(Box::new(copy.overlay)),
    });
}
