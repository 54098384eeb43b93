//! Reads and checks the content of every message of an inspection, with bounded memory.

use super::content::{self, LargeHeader, READ_BYTES};
use super::replay::failure;
use super::{Inspection, Messages};
use crate::error::JournalError;
use crate::index::{Place, Stored};
use crate::io::FileName;
use crate::page::Paged;
use crate::replay_state::ReplayState;
use bytes::Bytes;
use packhorse_model::{EntryKey, LargeId, Map, QueueId, RetentionQueue, Sequence, TxnId};
use packhorse_store::{LargeOp, RecoveredEntry, RecoveredOp, RecoveredWork};
use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};

/// Entries that are read ahead, shared by all queues.
const READ_AHEAD_ENTRIES: usize = 1 << 18;
/// Maximum messages whose bodies are read together.
const BATCH_ENTRIES: usize = 1024;

/// What a walk visits. The bytes are `None` if the content is damaged. They are empty if there is
/// none, or if it came as [`Item::Large`].
pub(super) enum Item {
    /// Precedes the first message with this content. Damaged content ends with [`LargeOp::Abort`].
    Large(LargeOp),
    Entry(RecoveredEntry, Option<Bytes>),
    Work(RecoveredOp, Option<Bytes>),
}

/// Returns whether the walk is to continue.
pub(super) type Visit<'a> = &'a mut dyn FnMut(&ReplayState, Item) -> Result<bool, JournalError>;

/// The message that an operation adds, with its index as the sequence.
pub(super) fn added_entry(op: &RecoveredOp) -> Option<RecoveredEntry> {
    let RecoveredWork::Enqueue {
        index,
        head,
        content,
    } = op.op
    else {
        return None;
    };
    let key = EntryKey {
        queue: op.queue,
        sequence: index.into(),
    };
    Some(RecoveredEntry {
        key,
        head,
        content,
        deliveries: 0,
        attempts: 0,
        suspect: None,
        overlay: None,
    })
}

struct Walk<'w, 'a> {
    inspection: &'w mut Inspection<'a>,
    visit: Visit<'w>,
    is_stopped: bool,
    batch: Vec<(Item, Option<Stored>)>,
    batch_bytes: u64,
    /// Whether each large content that was visited is intact.
    large: Map<LargeId, bool>,
    /// The position in the findings of each loss that the next message of its queue or branch may
    /// continue.
    open_losses: Map<(QueueId, Option<TxnId>), usize>,
    /// The queue and position of each loss of entries.
    losses: Vec<(QueueId, usize)>,
}

impl Inspection<'_> {
    /// Visits the entries of `queues`, each queue in order, and then the operations that prepared
    /// XA branches have on these queues. Returns false if `visit` has stopped the walk.
    ///
    /// Entries that turn out to be damaged are removed from the replayed state,
    /// `self.replay_state`.
    pub(super) fn walk(
        &mut self,
        queues: &[QueueId],
        visit: Visit<'_>,
    ) -> Result<bool, JournalError> {
        let mut walk = Walk {
            inspection: self,
            visit,
            is_stopped: false,
            batch: Vec::new(),
            batch_bytes: 0,
            large: Map::default(),
            open_losses: Map::default(),
            losses: Vec::new(),
        };

        walk.entries(queues)?;
        for id in queues {
            for (op, stored) in walk.inspection.work.remove(id).unwrap_or_default() {
                walk.push(Item::Work(op, None), stored)?;
            }
        }
        walk.flush()?;

        let Walk {
            losses, is_stopped, ..
        } = walk;
        for (queue, position) in losses {
            let Messages { first, last, .. } = self.findings.lost[position];
            self.replay_state.remove_entries(queue, first, last);
        }
        Ok(!is_stopped)
    }
}

impl Walk<'_, '_> {
    /// Merges the queues by the location of their bodies. Reads are then mostly sequential, and the
    /// entries that share a body follow each other.
    fn entries(&mut self, queues: &[QueueId]) -> Result<(), JournalError> {
        let limit = (READ_AHEAD_ENTRIES / queues.len().max(1)).clamp(16, BATCH_ENTRIES);
        // For each queue: the entries read ahead, and the sequence at which reading continues.
        let mut cursors: Vec<(VecDeque<Paged>, Option<Sequence>)> =
            vec![(VecDeque::new(), Some(0)); queues.len()];
        // The queue whose next body lies first goes next. A queue's first turn only reads ahead.
        let mut order: BinaryHeap<_> = (0..queues.len())
            .map(|position| Reverse((Place::default(), position)))
            .collect();

        while !self.is_stopped
            && let Some(Reverse((place, position))) = order.pop()
        {
            let (ahead, from) = &mut cursors[position];
            if let Some(paged) = ahead.pop_front() {
                *from = paged.entry.sequence.checked_add(1);
                let stored = paged.entry.stored(paged.note.as_deref());
                self.push(
                    Item::Entry(paged.recovered(queues[position]), None),
                    Some(stored),
                )?;
            }

            if ahead.is_empty()
                && let Some(from) = *from
            {
                let Inspection {
                    replay_state,
                    layout,
                    source,
                    ..
                } = &mut *self.inspection;
                let entries =
                    replay_state.entries_from(queues[position], from, limit, &mut |extent| {
                        layout.read_page(source, extent)
                    });
                *ahead = entries
                    .map_err(|error| failure(error, FileName::Store))?
                    .into();
            }

            if let Some(next) = ahead.front() {
                // A large message has no place in a segment, so its queue keeps its turn.
                let next_place = if next.entry.is_large() {
                    place
                } else {
                    next.entry.place
                };
                order.push(Reverse((next_place, position)));
            }
        }
        Ok(())
    }

    fn push(&mut self, item: Item, stored: Option<Stored>) -> Result<(), JournalError> {
        self.batch_bytes += stored.map_or(0, |stored| stored.content().length());
        self.batch.push((item, stored));
        if self.batch.len() >= BATCH_ENTRIES || self.batch_bytes >= READ_BYTES.into() {
            self.flush()
        } else {
            Ok(())
        }
    }

    /// Reads the bodies of the batch, then counts each message and passes it to the visitor.
    fn flush(&mut self) -> Result<(), JournalError> {
        let batch = std::mem::take(&mut self.batch);
        self.batch_bytes = 0;

        let contents: Vec<Stored> = batch.iter().filter_map(|(_, stored)| *stored).collect();
        let mut bodies = vec![None; contents.len()];
        let Inspection { layout, source, .. } = &mut *self.inspection;
        let read = &mut |name, offset, length| layout.read_file(source, name, offset, length);
        content::read_bodies(read, &contents, |position, body| bodies[position] = body);

        let mut bodies = bodies.into_iter();
        for (mut item, stored) in batch {
            if self.is_stopped {
                break;
            }
            let body = match stored {
                Some(Stored::Body { .. }) => bodies.next().flatten(),
                Some(Stored::Large { id, length }) => {
                    // A large message has an empty slot among the bodies.
                    bodies.next();
                    if self.visit_large(id, length)? {
                        Some(Bytes::new())
                    } else {
                        None
                    }
                }
                None => Some(Bytes::new()),
            };

            let is_intact = body.is_some();
            match &mut item {
                Item::Entry(entry, slot) => {
                    self.count(entry, None, is_intact);
                    *slot = body;
                }
                Item::Work(op, slot) => {
                    if let Some(entry) = added_entry(op) {
                        self.count(&entry, Some(op.txn), is_intact);
                    }
                    *slot = body;
                }
                Item::Large(_) => unreachable!("large content is not batched"),
            }

            self.is_stopped = !(self.visit)(&self.inspection.replay_state, item)?;
        }
        Ok(())
    }

    /// Adds a message to the findings. `txn` is the branch that adds it, if any. Consecutive
    /// damaged messages are reported as one loss.
    fn count(&mut self, entry: &RecoveredEntry, txn: Option<TxnId>, is_intact: bool) {
        let EntryKey { queue, sequence } = entry.key;
        let Inspection {
            findings,
            replay_state,
            source,
            ..
        } = &mut *self.inspection;
        source.progress.messages += 1;
        if is_intact {
            if !replay_state.is_hidden(queue) {
                findings.messages += 1;
                findings.bytes += entry.content.length();
            } else if queue != queue.source().retention_queue(RetentionQueue::Index) {
                findings.retained += 1;
            }

            self.open_losses.remove(&(queue, txn));
            return;
        }

        let position = *self.open_losses.entry((queue, txn)).or_insert_with(|| {
            if txn.is_none() {
                self.losses.push((queue, findings.lost.len()));
            }
            let queue = replay_state.queue_name(queue).clone();
            let branch = txn.and_then(|txn| replay_state.xid(txn)).cloned();
            findings.lost.push(Messages {
                queue,
                branch,
                first: sequence,
                last: sequence,
                count: 0,
            });
            findings.lost.len() - 1
        });
        let lost = &mut findings.lost[position];
        lost.first = lost.first.min(sequence);
        lost.last = lost.last.max(sequence);
        lost.count += 1;
    }

    /// Passes a large message's content to the visitor, once. Returns whether it is intact.
    fn visit_large(&mut self, id: LargeId, length: u64) -> Result<bool, JournalError> {
        if let Some(is_intact) = self.large.get(&id) {
            return Ok(*is_intact);
        }

        let Inspection {
            layout,
            source,
            replay_state,
            findings,
            ..
        } = &mut *self.inspection;
        let read = &mut |name, offset, length| source.read(name, offset, length);
        let header = content::large_header(read, id, &layout.store);
        let mut is_intact = header != LargeHeader::Foreign;
        if is_intact {
            (self.visit)(replay_state, Item::Large(LargeOp::Begin { id }))?;
            for part in content::large_parts(read, id, length) {
                let Some(bytes) = part else {
                    is_intact = false;
                    break;
                };
                (self.visit)(replay_state, Item::Large(LargeOp::Chunk { id, bytes }))?;
            }
            let end = if is_intact {
                LargeOp::End { id }
            } else {
                LargeOp::Abort { id }
            };
            (self.visit)(replay_state, Item::Large(end))?;
        }

        if !is_intact || header != LargeHeader::Intact {
            let what = if is_intact {
                "has a damaged header"
            } else {
                "is missing or damaged"
            };
            findings
                .problems
                .push(format!("{} {what}", FileName::Large(id.0)));
        }

        self.large.insert(id, is_intact);
        Ok(is_intact)
    }
}
