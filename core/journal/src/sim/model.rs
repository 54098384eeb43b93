//! The naive model that recovered stores are compared with. It implements the effect of each
//! operation on plain maps, and ignores how data is stored.

mod lanes;
mod transactions;

use crate::lanes::Lanes;
use crate::values::Values;
use bytes::Bytes;
use packhorse_model::{
    Content, DuplicateId, EntryKey, Head, Origin, Overlay, ProducerId, QueueId, QueueName,
    QueueSettings, Sequence,
};
use packhorse_store::{Op, PASSED, RESERVE, Recovered, RecoveredEntry, Retain, Stored};
use std::collections::{BTreeMap, BTreeSet};

use transactions::Transactions;
pub(crate) use transactions::{Branch, Work, messages};

/// An entry in the model.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Entry {
    pub(crate) head: Head,
    pub(crate) volatile: bool,
    pub(crate) content: Payload,
    deliveries: u32,
    attempts: u32,
    overlay: Option<Box<Overlay>>,
    pub(crate) suspect: Option<Suspect>,
    /// Whether an in-doubt branch removes the entry.
    pub(crate) held: bool,
    origin: Option<Origin>,
}

/// An entry that may have been delivered before a crash.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Suspect {
    crashes: u32,
    passed: u32,
    /// Set if the suspect has an exact mark in this run, to whether it has passed its isolation
    /// period.
    marked: Option<bool>,
}

/// An entry's content: its body, or the id and length of a large message.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Payload {
    Bytes(Bytes),
    Large(u64, u64),
}

#[derive(Clone, Debug, PartialEq)]
struct Queue {
    name: QueueName,
    settings: QueueSettings,
    next: Sequence,
    reserved: Sequence,
    marks: Vec<(Sequence, Sequence)>,
}

/// The complete state of a store.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Model {
    queues: BTreeMap<QueueId, Queue>,
    next_queue: u64,
    pub(crate) entries: BTreeMap<EntryKey, Entry>,
    pub(crate) transactions: Transactions,
    producers: BTreeMap<(QueueId, ProducerId), Producer>,
    ids: BTreeMap<(QueueId, DuplicateId), u64>,
    pub(crate) lanes: Lanes,
    values: Values,
}

/// What is known of a producer's numbers.
#[derive(Clone, Debug, PartialEq)]
struct Producer {
    floor: u64,
    stored: BTreeSet<u64>,
    used_ms: u64,
}

impl Entry {
    fn new(head: Head, content: Payload, volatile: bool) -> Entry {
        Entry {
            head,
            volatile,
            content,
            deliveries: 0,
            attempts: 0,
            overlay: None,
            suspect: None,
            held: false,
            origin: None,
        }
    }
}

/// Resolves an operation's content against its batch's pieces.
fn payload(stored: Stored, pieces: &[Bytes]) -> Payload {
    match stored {
        Stored::Body(body) => {
            let from = body.offset as usize;
            let to = (body.offset + body.length) as usize;
            Payload::Bytes(pieces[body.piece as usize].slice(from..to))
        }
        Stored::Large { id, length } => Payload::Large(id.0, length),
    }
}

/// Returns whether recovered content matches the model's.
fn same(expected: &Payload, found: &Content) -> bool {
    match (expected, found) {
        (Payload::Bytes(bytes), Content::Body(body)) => {
            body.length as usize == bytes.len() && body.buffer == 0
        }
        (
            Payload::Large(id, length),
            Content::Large {
                id: found,
                length: found_length,
            },
        ) => found.0 == *id && found_length == length,
        _ => false,
    }
}

impl Model {
    fn retain(&mut self, retain: &Retain) {
        self.queues.entry(retain.to).or_insert_with(|| Queue {
            name: Retain::name_of(retain.to),
            settings: QueueSettings::default(),
            next: 0,
            reserved: Retain::RESERVED,
            marks: Vec::new(),
        });

        for key in crate::record::retained_keys(retain) {
            if let Some(original) = self.entries.get(&key) {
                let head = Retain::stored_head(original.head, retain.left_ms);
                let mut copy = Entry::new(head, original.content.clone(), original.volatile);
                copy.deliveries = retain.deliveries;
                copy.overlay = Some(Box::new(retain.overlay.clone()));
                self.entries
                    .entry(EntryKey {
                        queue: retain.to,
                        ..key
                    })
                    .or_insert(copy);
            }
        }
    }

    /// Applies one batch.
    pub(crate) fn apply(&mut self, ops: &[Op], pieces: &[Bytes]) {
        for op in ops {
            match op {
                Op::Enqueue {
                    queue,
                    sequence,
                    head,
                    content,
                    volatile,
                } => {
                    let key = EntryKey {
                        queue: *queue,
                        sequence: *sequence,
                    };
                    let entry = Entry::new(*head, payload(*content, pieces), *volatile);
                    assert!(
                        self.entries.insert(key, entry).is_none(),
                        "the workload draws each number once"
                    );
                }

                Op::Acknowledge { queue, first, last } => {
                    self.entries.retain(|key, _| {
                        key.queue != *queue || !(*first..=*last).contains(&key.sequence)
                    });
                }

                Op::Redeliver {
                    entry,
                    deliveries,
                    attempts,
                    overlay,
                } => {
                    if let Some(entry) = self.entries.get_mut(entry) {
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
                    if let Some(mut entry) = self.entries.remove(from) {
                        entry.head = *head;
                        entry.deliveries = *deliveries;
                        entry.attempts = *attempts;
                        entry.overlay = Some(overlay.clone());
                        entry.suspect = None;
                        entry.origin = None;
                        self.entries.insert(*to, entry);
                    }
                }

                Op::Retain(retain) => self.retain(retain),

                Op::DispatchMark {
                    queue,
                    first,
                    count,
                } => {
                    let queue = self
                        .queues
                        .get_mut(queue)
                        .expect("the workload marks queues that exist");
                    queue.marks.push((*first, first + u64::from(*count) - 1));
                }
                Op::ClearMarks { queue } => {
                    self.queues
                        .get_mut(queue)
                        .expect("the workload marks queues that exist")
                        .marks
                        .clear();
                }
                Op::ExactMark {
                    queue,
                    first,
                    last,
                    at_ms,
                } => {
                    for (key, entry) in &mut self.entries {
                        if key.queue == *queue
                            && (*first..=*last).contains(&key.sequence)
                            && let Some(suspect) = &mut entry.suspect
                        {
                            suspect.marked = Some(at_ms & PASSED != 0);
                        }
                    }
                }

                Op::QueueCreate {
                    id,
                    name,
                    settings,
                    reserved,
                } => {
                    let queue = Queue {
                        name: name.clone(),
                        settings: settings.clone(),
                        next: 0,
                        reserved: *reserved,
                        marks: Vec::new(),
                    };
                    self.queues.insert(*id, queue);
                    if !id.is_retention_queue() {
                        self.next_queue = id.0 + 1;
                    }
                }
                Op::QueueChange { id, settings } => {
                    let queue = self
                        .queues
                        .get_mut(id)
                        .expect("the workload changes queues that exist");
                    queue.settings = settings.clone();
                }
                Op::QueueDelete { id } => {
                    self.queues.remove(id);
                    self.lanes.on_queue_deleted(*id);
                    self.transactions.on_queue_deleted(*id);
                    self.producers.retain(|(queue, _), _| queue != id);
                    self.ids.retain(|(queue, _), _| queue != id);
                    self.entries.retain(|key, _| key.queue != *id);
                }
                Op::Reserve { queue, up_to } => {
                    let queue = self
                        .queues
                        .get_mut(queue)
                        .expect("the workload reserves for queues that exist");
                    queue.reserved = queue.reserved.max(*up_to);
                }

                Op::Producer {
                    queue,
                    producer,
                    floor,
                    stored,
                    at_ms,
                } => {
                    self.record_producer(*queue, *producer, *floor, *stored, *at_ms);
                }
                Op::DuplicateId { queue, id, at_ms } => {
                    self.ids.insert((*queue, *id), *at_ms);
                }

                Op::TxOps(_)
                | Op::TxDrop { .. }
                | Op::Commit(_)
                | Op::Prepare(_)
                | Op::Decide(_)
                | Op::Heuristic(_)
                | Op::Forget { .. } => self.apply_transaction(op, pieces),

                Op::Reinsert {
                    entry,
                    head,
                    content,
                } => {
                    let before = self
                        .entries
                        .insert(*entry, Entry::new(*head, payload(*content, pieces), false));
                    assert!(
                        before.is_none(),
                        "the workload reinserts only entries that are gone"
                    );
                }

                Op::Lane(op) => self.apply_lane(op.0, op.1.clone()),
                Op::Meta(meta) => self.values.apply((**meta).clone()),
            }
        }
    }

    /// Raises a producer's floor, adds the number of a `stored` message, and forgets the numbers
    /// below the floor. Only a record without a number can register a new producer.
    fn record_producer(
        &mut self,
        queue: QueueId,
        producer: ProducerId,
        floor: u64,
        stored: Option<u64>,
        at_ms: u64,
    ) {
        if stored.is_some() && !self.producers.contains_key(&(queue, producer)) {
            return;
        }

        let new = Producer {
            floor,
            stored: BTreeSet::new(),
            used_ms: 0,
        };
        let known = self.producers.entry((queue, producer)).or_insert(new);
        known.floor = known.floor.max(floor);
        known.used_ms = known.used_ms.max(at_ms);
        known.stored.extend(stored);
        known.stored = known.stored.split_off(&known.floor);
    }

    /// Applies a restart after a crash. All exact marks count as recent.
    pub(crate) fn start(&mut self) {
        self.entries.retain(|_, entry| !entry.volatile);
        self.start_transactions();

        for (key, entry) in &mut self.entries {
            if self.lanes.moving(key.queue).contains(&key.sequence) {
                entry.suspect = None;
                continue;
            }
            // Entries that are held, or leaving for the dead-letter queue, are never dispatched.
            if entry.held
                || entry
                    .overlay
                    .as_ref()
                    .is_some_and(|overlay| overlay.leaves())
            {
                continue;
            }

            let marks = &self.queues[&key.queue].marks;
            let marked = marks
                .iter()
                .any(|&(first, last)| (first..=last).contains(&key.sequence));
            // A suspect that was dispatched in this run is blamed for the crash, unless it had
            // passed its isolation period. Other suspects lose their blame, and any other marked
            // entry becomes one.
            match &mut entry.suspect {
                Some(Suspect {
                    crashes,
                    passed,
                    marked: Some(has_passed),
                }) => {
                    entry.deliveries = entry.deliveries.max(entry.attempts + 1);
                    let crashes = if *has_passed {
                        (*crashes).min(1)
                    } else {
                        *crashes + 1
                    };
                    let passed = *passed + u32::from(*has_passed);
                    entry.suspect = Some(Suspect {
                        crashes,
                        passed,
                        marked: None,
                    });
                }
                Some(suspect) => *suspect = Suspect::default(),
                None if marked => {
                    entry.deliveries = entry.deliveries.max(entry.attempts + 1);
                    entry.suspect = Some(Suspect::default());
                }
                None => {}
            }
        }

        for queue in self.queues.values_mut() {
            queue.marks.clear();
            queue.next = queue.reserved;
            queue.reserved += RESERVE;
        }
    }

    /// Returns the first sequence number that a queue may assign in this run.
    pub(crate) fn next(&self, queue: QueueId) -> Option<Sequence> {
        self.queues.get(&queue).map(|queue| queue.next)
    }

    /// Returns the lowest unused queue id.
    pub(crate) fn next_queue(&self) -> u64 {
        self.next_queue
    }

    /// Returns the ids of all queues.
    pub(crate) fn queues(&self) -> impl Iterator<Item = QueueId> + '_ {
        self.queues
            .keys()
            .copied()
            .filter(|id| !id.is_retention_queue())
    }

    /// Returns the sequence numbers of a queue's entries that no branch holds.
    pub(crate) fn sequences(&self, queue: QueueId) -> Vec<Sequence> {
        self.entries
            .iter()
            .filter(|(key, entry)| key.queue == queue && !entry.held)
            .map(|(key, _)| key.sequence)
            .collect()
    }

    /// Compares the recovered producers and duplicate ids with the model, and describes the first
    /// difference.
    fn producers_differ(&self, recovered: &[Vec<Recovered>]) -> Option<String> {
        let mut found = BTreeMap::new();
        let mut ids = BTreeMap::new();
        for (shard, item) in recovered
            .iter()
            .enumerate()
            .flat_map(|(shard, own)| own.iter().map(move |item| (shard, item)))
        {
            let producer = match item {
                Recovered::Producer(producer) => producer,
                Recovered::DuplicateId { queue, id, at_ms } => {
                    ids.insert((*queue, *id), *at_ms);
                    continue;
                }
                _ => continue,
            };
            if usize::from(producer.queue.owner(recovered.len() as u16).0) != shard {
                return Some(format!("shard {shard} is told of {producer:?}"));
            }

            let stored = producer
                .runs
                .iter()
                .flat_map(|(first, last)| *first..=*last)
                .collect();
            let known = Producer {
                floor: producer.floor,
                stored,
                used_ms: producer.used_ms,
            };
            found.insert((producer.queue, producer.producer), known);
        }

        if ids != self.ids {
            return Some(format!("ids are {ids:?} and not {:?}", self.ids));
        }
        if found != self.producers {
            return Some(format!(
                "producers are {found:?} and not {:?}",
                self.producers
            ));
        }
        None
    }

    /// Compares the state that each shard recovered with this model, and describes the first
    /// difference.
    pub(crate) fn differs(&self, recovered: &[Vec<Recovered>]) -> Option<String> {
        if let Some(difference) = self.transactions_differ(recovered) {
            return Some(difference);
        }
        if let Some(difference) = self
            .producers_differ(recovered)
            .or_else(|| self.lanes_differ(recovered))
        {
            return Some(difference);
        }

        let mut entries: BTreeMap<EntryKey, &RecoveredEntry> = BTreeMap::new();
        for own in recovered {
            let mut queues = BTreeMap::new();
            for item in own {
                match item {
                    Recovered::Queue {
                        id,
                        name,
                        settings,
                        next,
                        reserved,
                    } => {
                        queues.insert(*id, (name, settings, *next, *reserved));
                    }
                    Recovered::NextQueueId(id) if id.0 != self.next_queue => {
                        return Some(format!(
                            "the next queue's id is {id} and not {}",
                            self.next_queue
                        ));
                    }
                    Recovered::NextQueueId(_) => {}
                    Recovered::BranchOp(_)
                    | Recovered::DuplicateId { .. }
                    | Recovered::Producer(_)
                    | Recovered::Branch(_)
                    | Recovered::Completed { .. }
                    | Recovered::Session(_)
                    | Recovered::Page(_)
                    | Recovered::Origins { .. }
                    | Recovered::Lane(_)
                    | Recovered::Meta(_) => {}
                    Recovered::Entry(entry) => {
                        entries.insert(entry.key, entry);
                    }
                }
            }

            let expected: BTreeMap<_, _> = self
                .queues
                .iter()
                .map(|(id, queue)| {
                    (
                        *id,
                        (&queue.name, &queue.settings, queue.next, queue.reserved),
                    )
                })
                .collect();
            if queues != expected {
                return Some(format!("the queues are {queues:?} and not {expected:?}"));
            }
        }

        for (key, expected) in &self.entries {
            let Some(found) = entries.remove(key) else {
                return Some(format!("entry {key} is missing"));
            };
            let same = same(&expected.content, &found.content)
                && found.head == expected.head
                && (found.deliveries, found.attempts) == (expected.deliveries, expected.attempts)
                && found.suspect.map(|blame| (blame.crashes(), blame.passed()))
                    == expected
                        .suspect
                        .map(|suspect| (suspect.crashes, suspect.passed))
                && found.overlay == expected.overlay;
            if !same {
                return Some(format!("entry {key} is {found:?} and not {expected:?}"));
            }
        }
        entries
            .keys()
            .next()
            .map(|key| format!("entry {key} should not be there"))
    }
}
