//! Loads a checkpoint into the replay state.

use super::ReplayState;
use crate::bytes_io::Malformed;
use crate::checkpoint::{HeldSegment, Item, Items};
use crate::index::{BatchSpan, Note, Place, Stored};
use crate::page::Paged;
use crate::record::transactions::{Commit, TxnRecord, Work};
use crate::record::{BatchContent, Record, Records};
use crate::transactions::Open;
use packhorse_model::{EntryKey, Head, Map, QueueId, Sequence, SortedMap};
use packhorse_store::Runs;
use std::sync::Arc;

/// Entries that a checkpoint of format 6 or older lists by sequence only. [`ReplayState::fill`]
/// finds them in the log.
#[derive(Default)]
pub(super) struct Listed {
    /// Inclusive ranges, sorted.
    pub(super) ranges: SortedMap<QueueId, Vec<(Sequence, Sequence)>>,
    notes: Map<EntryKey, Note>,
}

impl Listed {
    fn contains(&self, key: EntryKey) -> bool {
        let Some(ranges) = self.ranges.get(&key.queue) else {
            return false;
        };
        let at = ranges.partition_point(|&(_, last)| last < key.sequence);
        ranges
            .get(at)
            .is_some_and(|&(first, _)| first <= key.sequence)
    }
}

fn with_note(sequence: Sequence, head: Head, stored: Stored, note: Note) -> Paged {
    let note = if note.is_empty() {
        None
    } else {
        Some(Arc::new(note))
    };
    Paged::new(sequence, head, stored, note)
}

impl ReplayState {
    /// Loads the sections of a checkpoint. Returns the segments that hold live data. The blocks of
    /// those with listed entries must be passed to [`ReplayState::fill`].
    pub(crate) fn load(
        &mut self,
        next_queue: u64,
        sections: &[&[u8]],
    ) -> Result<Vec<HeldSegment>, Malformed> {
        self.index.restore_next_queue(next_queue);
        let mut held = Vec::new();
        for section in sections {
            let mut items = Items::new(section);
            while let Some(item) = items.next()? {
                self.load_item(item, &mut held)?;
            }
        }

        // Each priority level lists its own ascending ranges.
        for ranges in self.listed.ranges.values_mut() {
            ranges.sort_unstable();
        }
        self.index.hold_prepared();
        self.erased_copies.on_checkpoint(&self.index);
        Ok(held)
    }

    /// Restores one item of a checkpoint. An item that describes a segment is appended to `held`.
    fn load_item(&mut self, item: Item<'_>, held: &mut Vec<HeldSegment>) -> Result<(), Malformed> {
        let index = &mut self.index;
        match item {
            // A queue's item must precede those of its contents.
            Item::Listed { queue, .. }
            | Item::Entry {
                key: EntryKey { queue, .. },
                ..
            }
            | Item::Entries { queue, .. }
            | Item::Page { queue, .. }
            | Item::Numbers {
                key: EntryKey { queue, .. },
                ..
            } if index.get(queue).is_none() => {
                return Err(Malformed);
            }

            Item::Queue { id, facts } => index.restore_queue(id, facts, Runs::default()),
            Item::Listed { queue, ranges } => {
                self.listed.ranges.entry(queue).or_default().extend(ranges)
            }

            Item::Entry {
                key,
                head,
                stored,
                note,
            } => {
                index.restore(key.queue, with_note(key.sequence, head, stored, note));
            }
            Item::Entries { queue, entries } => {
                for paged in entries {
                    index.restore(queue, paged);
                }
            }
            Item::Page { queue, page } => index.add_page(queue, page),
            Item::Numbers { key, note } => {
                self.listed.notes.insert(key, note);
            }
            Item::Moved { key, stored } => index.record_source(key, stored),

            Item::Origins { queue, runs } => {
                index.queue(queue).ok_or(Malformed)?.origins.extend(runs)
            }
            Item::Lane(op) => index.apply_lane(op.0, op.1),
            Item::Value(meta) => index.values.apply(*meta),
            Item::Segment(segment) => held.push(segment),

            Item::Branch { txn, branch } => index.transactions.restore(txn, branch),
            Item::Ahead {
                txn,
                queue,
                records,
            } => {
                let open = Open {
                    records,
                    ..Open::default()
                };
                index.transactions.open.insert((txn, queue), open);
            }
            Item::Operations {
                txn,
                queue,
                works,
                in_doubt: false,
            } => {
                let open = index.transactions.open.get_mut(&(txn, queue));
                open.ok_or(Malformed)?.push(works);
            }
            Item::Operations {
                txn,
                queue,
                works,
                in_doubt: true,
            } => {
                let branch = index.transactions.branches.get_mut(&txn).ok_or(Malformed)?;
                branch.parts.entry(queue).or_default().push(works);
            }

            Item::Completed { xid, outcome } => index.transactions.completed.restore(xid, outcome),
            Item::Session { id, session } => index.transactions.sessions.insert(id, session),
            Item::Producer { key, producer } => index.transactions.producers.insert(key, producer),
            Item::DuplicateId { key, at_ms } => index.transactions.ids.insert(key, at_ms),
        }

        Ok(())
    }

    /// Adds the listed entries that a block before the checkpoint enqueues. Returns their number.
    pub(crate) fn fill(&mut self, meta: &[u8], content: Place) -> Result<u64, Malformed> {
        let mut records = Records::new(meta);
        let mut batch = BatchSpan::new(content);
        let mut found = 0;

        while let Some(record) = records.next()? {
            match record {
                Record::Batch { content } => batch.advance(content)?,
                Record::Enqueue {
                    queue,
                    sequence,
                    head,
                    content,
                    volatile: false,
                } => {
                    let key = EntryKey { queue, sequence };
                    found += u64::from(self.fill_entry(key, head, content, batch.start)?);
                }
                Record::Transaction(record) => {
                    if let TxnRecord::Commit(commit) = &*record {
                        found += self.fill_commit(commit, batch)?;
                    }
                }
                _ => {}
            }
        }
        Ok(found)
    }

    /// Adds the listed entries that a commit enqueues. Returns their number.
    fn fill_commit(&mut self, commit: &Commit, batch: BatchSpan) -> Result<u64, Malformed> {
        let mut found = 0;
        for part in &commit.parts {
            let Some(numbers) = part.numbers else {
                continue;
            };

            for work in &part.works {
                let Work::Add {
                    index,
                    head,
                    content,
                } = *work
                else {
                    continue;
                };

                let sequence = numbers.first.saturating_add(u64::from(index));
                let key = EntryKey {
                    queue: part.queue,
                    sequence,
                };
                found += u64::from(self.fill_entry(key, head, content, batch.start)?);
            }
        }

        Ok(found)
    }

    /// Adds an entry if the checkpoint lists it. Returns whether it does.
    fn fill_entry(
        &mut self,
        key: EntryKey,
        head: Head,
        content: BatchContent,
        batch: Place,
    ) -> Result<bool, Malformed> {
        if !self.listed.contains(key) || matches!(content, BatchContent::Large { .. }) {
            return Ok(false);
        }

        let note = self.listed.notes.remove(&key).unwrap_or_default();
        self.index.restore(
            key.queue,
            with_note(key.sequence, head, content.at(batch)?, note),
        );
        Ok(true)
    }
}
