//! The reference semantics of all operations: replays a log into the state that recovery returns.
//! The code is deliberately simple, because every other store is tested against it.
//!
//! This module must not know about tickets, flushes or shards.

mod aged;
mod branches;
mod lanes;
mod pages;
mod producers;
mod remembered;

use crate::retain::Retain;
use crate::{
    Blame, LargeOp, Load, Loaded, LoadedBody, Meta, Op, RESERVE, Recovered, RecoveredEntry,
    Remember, Stored,
};
use aged::Aged;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use branches::Branches;
use bytes::Bytes;
use core::ops::Bound::{Excluded, Unbounded};
use packhorse_model::{
    Content, DuplicateId, EntryKey, Head, LaneId, LargeId, Origin, Overlay, QueueId, QueueName,
    QueueSettings, Resident, Sequence,
};
use producers::Producers;
use remembered::Remembered;

#[derive(Clone, Debug)]
struct Entry {
    head: Head,
    content: Payload,
    volatile: bool,
    deliveries: u32,
    attempts: u32,
    overlay: Option<Box<Overlay>>,
    suspect: Option<Suspect>,
    /// Whether an in-doubt branch has acknowledged this entry. It cannot be delivered until the
    /// branch is decided, so reads of bodies skip it and a restart does not raise its delivery
    /// count.
    held: bool,
    origin: Option<Origin>,
}

/// The state of an entry that may have been in delivery when the process crashed.
#[derive(Clone, Copy, Debug, Default)]
struct Suspect {
    blame: Blame,
    /// Broker time of the entry's exact mark in the current run.
    marked_ms: Option<u64>,
}

#[derive(Clone, Debug)]
enum Payload {
    Bytes(Bytes),
    Large { id: LargeId, length: u64 },
}

#[derive(Clone, Debug)]
struct Queue {
    name: QueueName,
    settings: QueueSettings,
    next: Sequence,
    reserved: Sequence,
    entries: BTreeMap<Sequence, Entry>,
    /// The first and last sequence number of each dispatch mark.
    marks: BTreeSet<(Sequence, Sequence)>,
}

#[derive(Clone, Debug)]
struct File {
    bytes: Vec<u8>,
    synced: bool,
    /// Entries and operations of transactions that share the file.
    references: usize,
}

/// The complete state of a store.
#[derive(Clone, Debug)]
pub(crate) struct Image {
    queues: BTreeMap<QueueId, Queue>,
    next_queue: u64,
    /// Only the ids of plain queues are stored in order. A subscription's own shard creates it, and
    /// may overtake the registry.
    next_plain_queue: u64,
    files: BTreeMap<LargeId, File>,
    branches: Branches,
    remembered: Remembered,
    producers: Producers,
    ids: Aged<(QueueId, DuplicateId), ()>,
    /// Maximum gaps in the stored numbers of a producer.
    gaps_max: u32,
    lanes: BTreeMap<LaneId, lanes::Lane>,
    meta: BTreeMap<(u8, Bytes), Meta>,
}

impl Payload {
    /// Returns the content as recovery reports it, without the body in memory.
    fn recovered(&self) -> Content {
        match self {
            Payload::Bytes(bytes) => Content::Body(Resident {
                buffer: 0,
                offset: 0,
                length: bytes.len() as u32,
            }),
            Payload::Large { id, length } => Content::Large {
                id: *id,
                length: *length,
            },
        }
    }
}

impl Entry {
    fn new(head: Head, content: Payload, volatile: bool) -> Entry {
        Entry {
            head,
            content,
            volatile,
            deliveries: 0,
            attempts: 0,
            overlay: None,
            suspect: None,
            held: false,
            origin: None,
        }
    }

    fn durable(head: Head, content: Payload) -> Entry {
        let volatile = false;
        Entry::new(head, content, volatile)
    }

    /// Returns whether the entry is on its way to a dead-letter queue.
    fn is_leaving(&self) -> bool {
        self.overlay
            .as_ref()
            .is_some_and(|overlay| overlay.leaves())
    }

    fn recovered(&self, key: EntryKey) -> RecoveredEntry {
        RecoveredEntry {
            key,
            head: self.head,
            content: self.content.recovered(),
            deliveries: self.deliveries,
            attempts: self.attempts,
            suspect: self.suspect.map(|suspect| suspect.blame),
            overlay: self.overlay.clone(),
        }
    }

    /// Updates the entry for a restart. `marked` is whether a dispatch mark covers it, and
    /// `crashed_ms` is `None` after a graceful shutdown.
    fn on_restart(&mut self, marked: bool, crashed_ms: Option<u64>) {
        // Entries that are held, or leaving for the dead-letter queue, are never dispatched.
        if self.held || self.is_leaving() {
            return;
        }

        // Suspects are dispatched only under exact marks, so dispatch marks do not apply to them.
        let delivered = match self.suspect {
            Some(suspect) => suspect.marked_ms.is_some(),
            None => marked,
        };
        if delivered {
            self.deliveries = crate::after_interruption(self.deliveries, self.attempts);
        }

        self.suspect = match (crashed_ms, self.suspect) {
            // A graceful shutdown clears all suspects.
            (None, _) => None,
            (Some(_), None) if marked => Some(Suspect::default()),
            (Some(_), None) => None,
            (Some(crashed), Some(Suspect { blame, marked_ms })) => Some(Suspect {
                blame: blame.after_crash(marked_ms, crashed),
                marked_ms: None,
            }),
        };
    }
}

impl Image {
    /// Creates the state of an empty store with the given limits.
    pub(crate) fn new(remember: Remember) -> Image {
        Image {
            queues: BTreeMap::new(),
            next_queue: 0,
            next_plain_queue: 0,
            files: BTreeMap::new(),
            branches: Branches::default(),
            remembered: Remembered::new(remember),
            producers: Aged::new(remember.producers_ms, remember.producers_max),
            ids: Aged::new(remember.ids_ms, remember.ids_max),
            gaps_max: remember.gaps_max,
            lanes: BTreeMap::new(),
            meta: BTreeMap::new(),
        }
    }

    /// Applies one batch.
    pub(crate) fn apply(&mut self, ops: &[Op], pieces: &[Bytes]) {
        // The copies of a message share its file, and the first of them may be for a deleted queue.
        // An extra reference keeps each file until the batch has ended.
        let mut files = Vec::new();
        for op in ops {
            if let Op::Enqueue { content, .. } = op
                && matches!(content, Stored::Large { .. })
            {
                files.push(self.payload(*content, pieces));
            }
        }

        for op in ops {
            self.apply_one(op, pieces);
        }

        for file in &files {
            self.drop_content(file);
        }
    }

    fn apply_one(&mut self, op: &Op, pieces: &[Bytes]) {
        match op {
            Op::Enqueue {
                queue,
                sequence,
                head,
                content,
                volatile,
            } => {
                let entry = Entry::new(*head, self.payload(*content, pieces), *volatile);
                self.insert(*queue, *sequence, entry);
            }
            Op::Acknowledge { queue, first, last } => self.acknowledge(*queue, *first, *last),
            Op::Redeliver {
                entry,
                deliveries,
                attempts,
                overlay,
            } => {
                if let Some(entry) = self.entry(entry) {
                    assert!(
                        !entry.held,
                        "what a branch in doubt removes is nobody else's"
                    );
                    entry.deliveries = *deliveries;
                    entry.attempts = *attempts;
                    entry.suspect = None;
                    if overlay.is_some() {
                        entry.overlay.clone_from(overlay);
                    }
                }
            }
            Op::Relocate {
                from,
                to,
                head,
                deliveries,
                attempts,
                overlay,
            } => {
                let moved = self
                    .queues
                    .get_mut(&from.queue)
                    .and_then(|queue| queue.entries.remove(&from.sequence));
                if let Some(moved) = moved {
                    assert!(
                        !moved.held,
                        "what a branch in doubt removes is nobody else's"
                    );
                    let entry = Entry {
                        head: *head,
                        deliveries: *deliveries,
                        attempts: *attempts,
                        overlay: Some(overlay.clone()),
                        suspect: None,
                        origin: None,
                        ..moved
                    };
                    self.insert(to.queue, to.sequence, entry);
                }
            }
            Op::DispatchMark {
                queue,
                first,
                count,
            } => {
                if let Some(queue) = self.queues.get_mut(queue)
                    && *count > 0
                {
                    queue.marks.insert((*first, first + u64::from(*count) - 1));
                }
            }
            Op::ClearMarks { queue } => {
                if let Some(queue) = self.queues.get_mut(queue) {
                    queue.marks.clear();
                }
            }
            Op::ExactMark {
                queue,
                first,
                last,
                at_ms,
            } => {
                if let Some(queue) = self.queues.get_mut(queue) {
                    for (_, entry) in queue.entries.range_mut(*first..=*last) {
                        if let Some(suspect) = &mut entry.suspect {
                            suspect.marked_ms = Some(*at_ms);
                        }
                    }
                }
            }
            Op::QueueCreate {
                id,
                name,
                settings,
                reserved,
            } => {
                if id.uses_stored_serial() {
                    assert!(
                        id.0 >= self.next_plain_queue,
                        "a queue's id is never used again"
                    );
                    let is_plain = id.0 == id.serial();
                    if is_plain {
                        self.next_plain_queue = id.0 + 1;
                    }
                    self.next_queue = self.next_queue.max(id.serial() + 1);
                }

                let queue = Queue {
                    name: name.clone(),
                    settings: settings.clone(),
                    next: 0,
                    reserved: *reserved,
                    entries: BTreeMap::new(),
                    marks: BTreeSet::new(),
                };
                self.queues.insert(*id, queue);
            }
            Op::QueueChange { id, settings } => {
                if let Some(queue) = self.queues.get_mut(id) {
                    queue.settings = settings.clone();
                }
            }
            Op::QueueDelete { id } => self.delete_queue(*id),
            Op::Reserve { queue, up_to } => {
                if let Some(queue) = self.queues.get_mut(queue) {
                    queue.reserved = queue.reserved.max(*up_to);
                }
            }
            Op::Producer {
                queue,
                producer,
                floor,
                stored,
                at_ms,
            } => {
                self.producers.expire(*at_ms);
                if self.queues.contains_key(queue) {
                    self.producers.record(
                        (*queue, *producer),
                        *floor,
                        *stored,
                        *at_ms,
                        self.gaps_max,
                    );
                }
            }
            Op::DuplicateId { queue, id, at_ms } => {
                self.ids.expire(*at_ms);
                if self.queues.contains_key(queue) {
                    self.ids.insert((*queue, *id), *at_ms, ());
                }
            }
            Op::TxOps(ops) => self.tx_ops(ops, pieces),
            Op::TxDrop { txn, queue } => self.tx_drop(*txn, *queue),
            Op::Commit(commit) => self.commit(commit, pieces),
            Op::Prepare(prepare) => self.prepare(prepare, pieces),
            Op::Decide(decide) => self.decide(decide),
            Op::Heuristic(heuristic) => self.heuristic(heuristic),
            Op::Forget { xid } => self.forget(xid),
            Op::Reinsert {
                entry,
                head,
                content,
            } => {
                let content = self.payload(*content, pieces);
                self.insert(entry.queue, entry.sequence, Entry::durable(*head, content));
            }
            Op::Lane(op) => self.apply_lane(op.0, &op.1),
            Op::Meta(meta) => self.apply_meta(meta),
            Op::Retain(retain) => self.retain(retain),
        }
    }

    fn retain(&mut self, retain: &Retain) {
        self.queues.entry(retain.to).or_insert_with(|| Queue {
            name: Retain::name_of(retain.to),
            settings: QueueSettings::default(),
            next: 0,
            reserved: Retain::RESERVED,
            entries: BTreeMap::new(),
            marks: BTreeSet::new(),
        });

        let queue = retain.to.source();
        for sequence in retain.sequences() {
            let Some(original) = self.entry(&EntryKey { queue, sequence }).cloned() else {
                continue;
            };
            if self.queues[&retain.to].entries.contains_key(&sequence) {
                continue;
            }

            if let Payload::Large { id, .. } = original.content {
                self.files.entry(id).and_modify(|file| file.references += 1);
            }
            let head = Retain::stored_head(original.head, retain.left_ms);
            let copy = Entry {
                deliveries: retain.deliveries,
                overlay: Some(Box::new(retain.overlay.clone())),
                ..Entry::new(head, original.content, original.volatile)
            };
            self.insert(retain.to, sequence, copy);
        }
    }

    /// Removes the entries of an inclusive range.
    fn acknowledge(&mut self, id: QueueId, first: Sequence, last: Sequence) {
        while let Some(queue) = self.queues.get_mut(&id)
            && let Some((&sequence, _)) = queue.entries.range(first..=last).next()
            && let Some(entry) = queue.entries.remove(&sequence)
        {
            assert!(
                !entry.held,
                "what a branch in doubt removes is nobody else's"
            );
            self.drop_content(&entry.content);
        }
    }

    fn delete_queue(&mut self, id: QueueId) {
        if let Some(queue) = self.queues.remove(&id) {
            for entry in queue.entries.values() {
                self.drop_content(&entry.content);
            }
        }

        self.drop_queue_parts(id);
        self.end_handovers(id);
        self.producers.retain(|(queue, _)| *queue != id);
        self.ids.retain(|(queue, _)| *queue != id);
    }

    /// Returns an operation's content, and counts the reference to its file.
    fn payload(&mut self, content: Stored, pieces: &[Bytes]) -> Payload {
        match content {
            Stored::Body(body) => {
                let from = body.offset as usize;
                let to = (body.offset + body.length) as usize;
                Payload::Bytes(pieces[body.piece as usize].slice(from..to))
            }
            Stored::Large { id, length } => {
                let file = self
                    .files
                    .get_mut(&id)
                    .filter(|file| file.synced && file.bytes.len() as u64 == length);
                file.expect("an Enqueue refers to a file that is whole and synced")
                    .references += 1;
                Payload::Large { id, length }
            }
        }
    }

    /// Adds an entry to a queue, or drops it if the queue does not exist.
    fn insert(&mut self, queue: QueueId, sequence: Sequence, entry: Entry) {
        if let Some(queue) = self.queues.get_mut(&queue) {
            let before = queue.entries.insert(sequence, entry);
            assert!(before.is_none(), "a number is drawn once");
        } else {
            self.drop_content(&entry.content);
        }
    }

    /// Releases a removed message's content. A file is deleted with its last reference.
    fn drop_content(&mut self, content: &Payload) {
        if let Payload::Large { id, .. } = content
            && let Some(file) = self.files.get_mut(id)
        {
            file.references -= 1;
            if file.references == 0 {
                self.files.remove(id);
            }
        }
    }

    fn entry(&mut self, key: &EntryKey) -> Option<&mut Entry> {
        self.queues
            .get_mut(&key.queue)?
            .entries
            .get_mut(&key.sequence)
    }

    /// Applies an operation to a large-message file. Returns the file's new length, or `None` if it
    /// no longer exists.
    pub(crate) fn large(&mut self, op: &LargeOp) -> Option<u64> {
        match op {
            LargeOp::Begin { id } => {
                let before = self.files.insert(
                    *id,
                    File {
                        bytes: Vec::new(),
                        synced: false,
                        references: 0,
                    },
                );
                assert!(before.is_none(), "a large message's id is used once");
                Some(0)
            }

            LargeOp::Chunk { id, bytes } => {
                let file = self.files.get_mut(id)?;
                file.bytes.extend_from_slice(bytes);
                Some(file.bytes.len() as u64)
            }
            LargeOp::End { id } => {
                let file = self.files.get_mut(id)?;
                file.synced = true;
                Some(file.bytes.len() as u64)
            }

            LargeOp::Abort { id } => {
                self.files.remove(id);
                None
            }
        }
    }

    /// Reads a byte range of a large-message file.
    pub(crate) fn read_large(&self, id: LargeId, offset: u64, length: u32) -> Option<Bytes> {
        let file = self.files.get(&id)?;
        let from = (offset as usize).min(file.bytes.len());
        let to = (from + length as usize).min(file.bytes.len());
        Some(Bytes::copy_from_slice(&file.bytes[from..to]))
    }

    pub(crate) fn large_files(&self) -> usize {
        self.files.len()
    }

    pub(crate) fn cut_large_files(&mut self, length: usize) {
        for file in self.files.values_mut() {
            file.bytes.truncate(length);
        }
        self.files.retain(|_, file| !file.bytes.is_empty());
    }

    /// Applies a restart at broker time `started_ms`, and reserves new sequence numbers for every
    /// queue. `crashed_ms` is the time of the crash, or `None` after a graceful shutdown.
    pub(crate) fn start(&mut self, crashed_ms: Option<u64>, started_ms: u64) {
        let moving = self.moving();
        for (id, queue) in &mut self.queues {
            queue.entries.retain(|_, entry| !entry.volatile);
            let marks = core::mem::take(&mut queue.marks);
            for (sequence, entry) in &mut queue.entries {
                let key = EntryKey {
                    queue: *id,
                    sequence: *sequence,
                };
                // No consumer can have received an entry that is moving to another node.
                if moving.contains(&key) {
                    entry.suspect = None;
                    continue;
                }
                let marked = marks
                    .iter()
                    .any(|(first, last)| (*first..=*last).contains(sequence));
                entry.on_restart(marked, crashed_ms);
            }

            queue.next = queue.reserved;
            queue.reserved += RESERVE;
        }

        self.start_branches();
        self.remembered.expire(started_ms);
        self.producers.expire(started_ms);
        self.ids.expire(started_ms);
        self.recount_file_references();
    }

    /// Counts the references that have survived a restart, and deletes the files without any.
    fn recount_file_references(&mut self) {
        let entries = self
            .queues
            .values()
            .flat_map(|queue| queue.entries.values());
        let entries = entries.filter_map(|entry| match entry.content {
            Payload::Large { id, .. } => Some(id),
            Payload::Bytes(_) => None,
        });

        for file in self.files.values_mut() {
            file.references = 0;
        }
        for id in entries.chain(self.branches.files()) {
            self.files.entry(id).and_modify(|file| file.references += 1);
        }
        self.files.retain(|_, file| file.references > 0);
    }

    /// Returns all queues, followed by the lowest unused queue id.
    pub(crate) fn recover_queues(&self) -> Vec<Recovered> {
        let queues = self.queues.iter().map(|(id, queue)| Recovered::Queue {
            id: *id,
            name: queue.name.clone(),
            settings: queue.settings.clone(),
            next: queue.next,
            reserved: queue.reserved,
        });
        queues
            .chain([Recovered::NextQueueId(QueueId(self.next_queue))])
            .collect()
    }

    /// Returns the first entry after `after` in the queues that `owned` accepts.
    pub(crate) fn recover_after(
        &self,
        after: Option<EntryKey>,
        owned: impl Fn(QueueId) -> bool,
    ) -> Option<RecoveredEntry> {
        let from = after.map_or(QueueId(0), |key| key.queue);
        for (id, queue) in self.queues.range(from..).filter(|(id, _)| owned(**id)) {
            let start = match after {
                Some(key) if key.queue == *id => Excluded(key.sequence),
                _ => Unbounded,
            };
            let next = queue.entries.range((start, Unbounded)).next();
            if let Some((sequence, entry)) = next {
                return Some(entry.recovered(EntryKey {
                    queue: *id,
                    sequence: *sequence,
                }));
            }
        }
        None
    }

    /// Returns the in-doubt operations, producers and duplicate ids of the queues that `owned`
    /// accepts. With `all`, also returns the branches, remembered outcomes and sessions.
    pub(crate) fn recover_transactions(
        &self,
        owned: impl Fn(QueueId) -> bool,
        all: bool,
    ) -> VecDeque<Recovered> {
        let mut out: VecDeque<Recovered> = self.branches.recover_ops(&owned).collect();
        out.extend(self.producers.recover(&owned));
        let ids = self
            .ids
            .entries()
            .iter()
            .filter(|((queue, _), _)| owned(*queue));
        out.extend(
            ids.map(|(&(queue, id), &(at_ms, ()))| Recovered::DuplicateId { queue, id, at_ms }),
        );

        if all {
            out.extend(self.branches.recover());
            out.extend(self.remembered.recover_completed());
            out.extend(self.remembered.recover_sessions());
        }
        out
    }

    /// Loads bodies of one priority level. Skips held entries, which cannot be dispatched, and
    /// large messages, whose content is in files.
    pub(crate) fn load(&self, load: Load) -> Loaded {
        let mut buffer = Vec::new();
        let mut bodies = Vec::new();
        let entries = self
            .queues
            .get(&load.queue)
            .map(|queue| queue.entries.range(load.from..));

        for (sequence, entry) in entries.into_iter().flatten() {
            if entry.head.level() != load.level || (entry.held && !load.is_only_for(*sequence)) {
                continue;
            }
            let Payload::Bytes(bytes) = &entry.content else {
                continue;
            };

            // The first body is loaded even if it exceeds the byte limit.
            let full = !bodies.is_empty() && buffer.len() + bytes.len() > load.bytes as usize;
            if bodies.len() as u32 == load.count || full {
                break;
            }
            bodies.push(LoadedBody {
                sequence: *sequence,
                range: Some((buffer.len() as u32, bytes.len() as u32)),
            });
            buffer.extend_from_slice(bytes);
        }

        Loaded {
            load,
            buffer: Bytes::from(buffer),
            bodies,
        }
    }
}
