//! Makes a replay state of a damaged store consistent, so that a broker can serve it.

use super::tolerant::{Tolerance, substitute_name};
use super::{ReadPage, ReplayState};
use crate::index::{Place, Stored};
use crate::page::{Page, PageKey, Paged};
use crate::record::transactions::Work;
use packhorse_model::{
    ContentFormat, Head, HeadFlags, Map, QueueId, QueueKind, Sequence, SortedSet, TxnId,
    sort_by_key,
};
use packhorse_store::{Handover, LaneOp, Meta, RESERVE, Retain};
use std::sync::Arc;

/// Queue ids that are left unused after a gap, which may have used some.
const SKIPPED_QUEUE_IDS: u64 = 1 << 16;
/// A replay state that rebuilds pages drops other entries once it has this many.
const MAX_HISTORY_ENTRIES: u64 = 1 << 19;

/// An entry whose location is lost. Later records treat it like any other, and its body never
/// passes a check.
fn unlocated(sequence: Sequence) -> Paged {
    let flags = HeadFlags::PERSISTENT;
    let format = ContentFormat::default();
    let head = Head {
        arrived_ms: 0,
        ttl_ms: 0,
        message_format: 0,
        priority: 4,
        flags,
        format,
    };
    Paged::new(
        sequence,
        head,
        Stored::Body {
            place: Place::default(),
            length: 0,
            // The checksum of an empty body is 0.
            crc: 1,
        },
        None,
    )
}

fn sequences(page: &Page) -> impl Iterator<Item = Sequence> {
    page.members.ranges().flat_map(|(first, last)| first..=last)
}

impl ReplayState {
    /// Removes and returns the pages that cannot be read.
    pub(crate) fn take_damaged_pages(&mut self, read: ReadPage<'_>) -> Vec<(QueueId, Page)> {
        let mut damaged = Vec::new();
        for id in self.index.queue_ids() {
            let Some(queue) = self.index.queue(id) else {
                continue;
            };
            let mut is_intact =
                |page: &Page| read(page.extent).is_some_and(|bytes| page.extent.matches(&bytes));
            let keys: Vec<PageKey> = queue
                .pages
                .iter_after(None)
                .filter(|(_, page)| !is_intact(page))
                .map(|(key, _)| key)
                .collect();

            for key in keys {
                if let Some(page) = queue.pages.take(key) {
                    damaged.push((id, page));
                }
            }
        }
        damaged
    }

    /// Limits the memory of a replay state that is only needed for the entries of `pages`.
    pub(crate) fn trim_to(&mut self, pages: &[(QueueId, Page)]) {
        if self.message_count() < MAX_HISTORY_ENTRIES {
            return;
        }

        for id in self.index.queue_ids() {
            let Some(queue) = self.index.queue(id) else {
                continue;
            };
            let wanted = pages
                .iter()
                .filter(|(owner, _)| *owner == id)
                .flat_map(|(_, page)| sequences(page));
            let kept: Vec<Paged> = wanted.filter_map(|sequence| queue.take(sequence)).collect();

            if let Some(contents) = queue.contents() {
                contents.levels = Vec::new();
                contents.notes = Default::default();
            }
            for paged in kept {
                self.index.restore(id, paged);
            }
        }
    }

    /// Adds the entries of damaged pages as `history` has them. They count as delivered, because
    /// the pages' counts are lost.
    pub(crate) fn replace_pages(&mut self, pages: &[(QueueId, Page)], history: &mut ReplayState) {
        for (id, page) in pages {
            for sequence in sequences(page) {
                let found = history
                    .index
                    .queue(*id)
                    .and_then(|queue| queue.take(sequence));
                let mut paged = found.unwrap_or_else(|| unlocated(sequence));
                let note = paged.note_mut();
                note.deliveries = note.deliveries.max(1);
                note.suspect = None;
                self.index.restore(*id, paged);
            }
        }
    }

    /// Adds the entries that a checkpoint lists and [`ReplayState::fill`] has not found.
    pub(crate) fn add_unlocated_listed(&mut self) {
        for (id, ranges) in std::mem::take(&mut self.listed.ranges) {
            for sequence in ranges.into_iter().flat_map(|(first, last)| first..=last) {
                if !self.index.contains(id, sequence) {
                    self.index.restore(id, unlocated(sequence));
                }
            }
        }
    }

    /// Resolves the contradictions that gaps leave. Returns the new id of each queue that has one.
    pub(crate) fn reconcile(&mut self, tolerance: &mut Tolerance) -> Map<QueueId, QueueId> {
        // The lost records may have used queue ids and sequences, which must not be used again.
        self.index
            .restore_next_queue(self.index.next_queue() + SKIPPED_QUEUE_IDS);
        for id in self.index.queue_ids() {
            let facts = &mut self.index.queue(id).expect("it was just listed").facts;
            facts.reserved = facts.reserved.saturating_add(RESERVE);
        }

        self.drop_repeated_removals();
        self.substitute_conflicting_queues(tolerance)
    }

    /// Renames the queues that have lost their definition, or whose name a newer queue has. Returns
    /// their new ids.
    fn substitute_conflicting_queues(
        &mut self,
        tolerance: &mut Tolerance,
    ) -> Map<QueueId, QueueId> {
        // A subscription's definition is a value whose key is the queue's id in big-endian order.
        let keys = self
            .index
            .values
            .iter_after(None)
            .filter_map(|value| value.key[..].try_into().ok());
        let keys: SortedSet<u64> = keys.map(u64::from_be_bytes).collect();

        // Newest first, so that the newest queue keeps a contested name.
        let named = self
            .index
            .queues()
            .filter(|(id, queue)| !Retain::is_hidden(*id, &queue.facts.settings));
        let mut ids: Vec<QueueId> = named.map(|(id, _)| id).collect();
        sort_by_key(&mut ids, |id| std::cmp::Reverse(id.serial()));
        let mut names = SortedSet::new();
        let mut renamed = Map::default();
        for id in ids {
            let name = self.queue_name(id).as_str().to_owned();
            // A broker deletes a subscription that no value defines, with its messages.
            let is_orphan = id.kind() == QueueKind::Subscription && !keys.contains(&id.0);
            let what = if tolerance.undefined.contains(&id) {
                "a queue whose definition is lost".to_owned()
            } else if is_orphan {
                format!("subscription {name:?}, whose definition is lost,")
            } else if id.kind() != QueueKind::Forwarder && !names.insert((id.kind(), name.clone()))
            {
                format!("an earlier queue {name:?}, whose deletion is lost,")
            } else {
                continue;
            };

            if let Some(new) = self.substitute(id) {
                tolerance.problems.push(format!(
                    "the messages of {what} are in queue {:?}",
                    substitute_name(id).as_str()
                ));
                renamed.insert(id, new);
            }
        }
        renamed
    }

    /// Replaces a queue by an ordinary one with its messages and a substitute name, or drops it if
    /// nothing uses it.
    fn substitute(&mut self, id: QueueId) -> Option<QueueId> {
        let mut queue = self.index.take_queue(id)?;
        let new = QueueId(id.serial());

        // Take the branches' parts out first, because the deletion below would drop them.
        let mut parts = Vec::new();
        for txn in self.branch_ids() {
            if let Some(branch) = self.index.transactions.branches.get_mut(&txn)
                && let Some(part) = branch.parts.remove(&id)
            {
                parts.push((txn, part));
            }
        }

        self.index.transactions.on_queue_deleted(id);
        self.index.lanes.on_queue_deleted(id);
        let values = self
            .index
            .values
            .iter_after(None)
            .filter(|value| value.key[..] == id.0.to_be_bytes());
        for value in values.cloned().collect::<Vec<_>>() {
            self.index.values.apply(Meta {
                value: None,
                ..value
            });
        }
        if parts.is_empty() && queue.resident() == 0 && queue.pages.is_empty() {
            return None;
        }

        for (txn, part) in parts {
            let branch = self.index.transactions.branches.get_mut(&txn)?;
            branch.parts.insert(new, part);
        }
        queue.facts.name = substitute_name(id);
        self.index.insert_queue(new, queue);
        Some(new)
    }

    fn branch_ids(&self) -> Vec<TxnId> {
        let branches = &self.index.transactions.branches;
        branches.iter().map(|(txn, _)| *txn).collect()
    }

    /// Leaves each entry to the latest branch that removes it. An earlier branch with the same
    /// entry must have been rolled back in a gap.
    fn drop_repeated_removals(&mut self) {
        // Branches are visited latest first. A removal stays only if it is the first to claim its
        // entry in this set.
        let mut held = SortedSet::new();
        for txn in self.branch_ids().iter().rev() {
            let Some(branch) = self.index.transactions.branches.get_mut(txn) else {
                continue;
            };
            for (queue, part) in branch.parts.iter_mut() {
                for list in &mut part.lists {
                    Arc::make_mut(list).retain(|work| match work {
                        Work::Remove { sequence, .. } => held.insert((*queue, *sequence)),
                        _ => true,
                    });
                }
            }
        }
    }

    /// Removes the entries of an inclusive range.
    pub(crate) fn remove_entries(&mut self, id: QueueId, first: Sequence, last: Sequence) {
        self.index.remove_entries(id, first, last);
    }

    /// Ends the handovers of entries that are gone, held by a branch, or handed over again later.
    pub(crate) fn release_stale_handovers(&mut self) {
        // Each lane is visited newest first, so an entry that is already in this set has another
        // handover, which stays.
        let mut moving = SortedSet::new();
        for lane in self.index.lanes.iter_after(None).collect::<Vec<_>>() {
            for open in lane.open.iter().rev() {
                for run in open
                    .handovers
                    .iter()
                    .rev()
                    .filter(|run| run.tag == Handover::Moving)
                {
                    for number in run.keys() {
                        let sequence = run.value_of(number);
                        let is_free = self.index.get(lane.id.queue).is_some_and(|queue| {
                            queue.contains(sequence) && !queue.held.contains(&sequence)
                        });

                        if !is_free || !moving.insert((lane.id.queue, sequence)) {
                            self.index.lanes.apply(
                                lane.id,
                                LaneOp::Release {
                                    epoch: open.epoch,
                                    numbers: number..number + 1,
                                },
                            );
                        }
                    }
                }
            }
        }
    }
}
