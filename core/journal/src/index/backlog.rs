//! Applies the operations of decided transactions to the index in slices, so that a transaction
//! with a million operations does not hold the log's lock for long.
//!
//! No later block may see the index in between, so none is built while [`Index::is_behind`]. Later
//! records of the same block can. They rarely depend on the pending operations, because no shard
//! knows the decision yet. A record that does depend on them first completes them
//! ([`Index::catch_up_for_entries`]).
//!
//! Must not know: blocks, what is durable.

use super::{Index, QueueIndex};
use crate::record::transactions::Work;
use crate::transactions::{ApplyError, Part, Resolution, StoredWork};
use packhorse_model::{LargeId, QueueId, Sequence};
use packhorse_store::{Numbers, Redelivery};
use std::collections::VecDeque;
use std::sync::Arc;

/// The pending operations of one transaction in one queue.
#[derive(Debug)]
pub(super) struct Task {
    queue: QueueId,
    lists: VecDeque<Arc<Vec<StoredWork>>>,
    /// How many operations of the first list are applied.
    done: usize,
    /// Whether the lists contain producer numbers or duplicate ids.
    numbered: bool,
    resolution: Resolution,
    /// The lowest and highest sequence that a commit returns to the queue.
    returned: Option<(Sequence, Sequence)>,
}

impl Index {
    /// Returns whether operations of transactions are still pending.
    pub(crate) fn is_behind(&self) -> bool {
        !self.backlog.is_empty()
    }

    /// Returns whether pending operations affect this queue.
    pub(crate) fn is_behind_in(&self, queue: QueueId) -> bool {
        self.backlog.iter().any(|task| task.queue == queue)
    }

    /// Queues operations after those that are already pending.
    pub(super) fn defer(&mut self, queue: QueueId, part: Part, resolution: Resolution) {
        // Reserve the commit's sequences now, although its entries are added later.
        if let Resolution::Commit {
            numbers: Some(Numbers { first, count }),
            ..
        } = resolution
            && let Some(queue) = self.queues.get_mut(&queue)
        {
            queue.facts.reserved = queue
                .facts
                .reserved
                .max(first.saturating_add(u64::from(count)));
        }

        if !part.is_empty() {
            let Part {
                lists,
                numbered,
                returned,
            } = part;
            self.backlog.push_back(Task {
                queue,
                lists: lists.into(),
                done: 0,
                numbered,
                resolution,
                returned,
            });
        }
    }

    /// Applies at most `limit` pending operations, and returns the unused part of the limit.
    /// Appends to `unlinks` the files of large messages that lose their last reference. An error
    /// discards the remaining operations.
    #[cold]
    pub(crate) fn catch_up(
        &mut self,
        mut limit: usize,
        unlinks: &mut Vec<LargeId>,
    ) -> Result<usize, ApplyError> {
        while limit > 0
            && let Some(mut task) = self.backlog.pop_front()
        {
            let Some(list) = task.lists.front() else {
                continue;
            };

            let end = list.len().min(task.done.saturating_add(limit));
            limit -= end - task.done;
            let ends_list = end == list.len();
            let works = &list[task.done..end];
            let result = self.apply_works(task.queue, works, task.resolution, unlinks);
            if task.numbered
                && let Resolution::Commit { at_ms, .. } = task.resolution
                && self.queues.contains_key(&task.queue)
            {
                self.transactions
                    .record_deduplication(task.queue, works, at_ms);
            }

            task.done = end;
            if ends_list {
                task.lists.pop_front();
                task.done = 0;
            }
            if !task.lists.is_empty() {
                self.backlog.push_front(task);
            }

            if let Err(error) = result {
                self.backlog.clear();
                return Err(error);
            }
        }
        Ok(limit)
    }

    /// Applies all pending operations if they affect one of these entries. Call it before a record
    /// that changes the entries.
    pub(super) fn catch_up_for_entries(
        &mut self,
        queue: QueueId,
        mut ranges: impl Iterator<Item = (Sequence, Sequence)>,
        unlinks: &mut Vec<LargeId>,
    ) -> Result<(), ApplyError> {
        if self.is_behind() && ranges.any(|(first, last)| self.is_pending_for(queue, first, last)) {
            self.catch_up(usize::MAX, unlinks)?;
        }
        Ok(())
    }

    /// Applies all pending operations if they contain producer numbers or duplicate ids, because
    /// the order of records decides which of these are kept or forgotten. Call it before a record
    /// about a producer, a duplicate id or a whole queue.
    #[cold]
    pub(super) fn catch_up_for_deduplication(
        &mut self,
        unlinks: &mut Vec<LargeId>,
    ) -> Result<(), ApplyError> {
        if self.backlog.iter().any(|task| task.numbered) {
            self.catch_up(usize::MAX, unlinks)?;
        }
        Ok(())
    }

    /// Returns whether pending operations may add or return an entry in this inclusive range.
    #[cold]
    fn is_pending_for(&self, id: QueueId, first: Sequence, last: Sequence) -> bool {
        let mut tasks = self.backlog.iter().filter(|task| task.queue == id);
        // The entries that a rollback returns are not in `held` yet if their `Hold` is also
        // pending.
        let is_hold_pending = tasks
            .clone()
            .any(|task| matches!(task.resolution, Resolution::Hold));
        let held =
            |queue: &QueueIndex| first <= last && queue.held.range(first..=last).next().is_some();

        tasks.any(|task| match task.resolution {
            Resolution::Commit { numbers, .. } => {
                let added = numbers.map(|numbers| {
                    let end = numbers.first.saturating_add(u64::from(numbers.count));
                    (numbers.first, end.saturating_sub(1))
                });
                added
                    .into_iter()
                    .chain(task.returned)
                    .any(|(from, to)| from <= last && first <= to)
            }
            Resolution::Rollback => {
                is_hold_pending || self.queues.get(&id).is_some_and(|queue| held(queue))
            }
            _ => false,
        })
    }

    /// Applies the outcome of a transaction to some of its operations in one queue.
    fn apply_works(
        &mut self,
        id: QueueId,
        works: &[StoredWork],
        resolution: Resolution,
        unlinks: &mut Vec<LargeId>,
    ) -> Result<(), ApplyError> {
        match resolution {
            Resolution::Commit { numbers, at_ms: _ } => {
                self.release_held(id, works);
                self.add_committed(id, works, numbers, unlinks)?;
                self.acknowledge(id, acknowledged_ranges(works), unlinks);

                // A removal with a redelivery returns its entry to the queue.
                for work in works {
                    if let Work::Remove {
                        sequence,
                        redelivery: Some(redelivery),
                        ..
                    } = work
                    {
                        self.redeliver(id, *sequence, Redelivery::clone(redelivery));
                    }
                }
            }

            Resolution::Rollback => {
                self.release_held(id, works);
                self.drop_works(works, unlinks);

                for work in works {
                    if let Work::Remove {
                        sequence,
                        deliveries,
                        attempts,
                        ..
                    } = *work
                    {
                        self.redeliver(
                            id,
                            sequence,
                            Redelivery {
                                deliveries,
                                attempts,
                                overlay: None,
                            },
                        );
                    }
                }
            }

            Resolution::Drop => self.drop_works(works, unlinks),
            Resolution::Hold => {
                if let Some(queue) = self.queues.get_mut(&id) {
                    queue.hold(works);
                }
            }
        }

        Ok(())
    }

    /// Stops holding the entries that these operations remove.
    fn release_held(&mut self, id: QueueId, works: &[StoredWork]) {
        if let Some(queue) = self.queues.get_mut(&id)
            && !queue.held.is_empty()
        {
            for sequence in removed(works) {
                queue.held.remove(&sequence);
            }
        }
    }
}

impl QueueIndex {
    /// Holds the entries that a prepared branch removes.
    pub(super) fn hold(&mut self, works: &[StoredWork]) {
        self.held.extend(removed(works));
    }
}

/// The entries that these operations remove or return.
fn removed(works: &[StoredWork]) -> impl Iterator<Item = Sequence> {
    works.iter().filter_map(|work| match work {
        Work::Remove { sequence, .. } => Some(*sequence),
        Work::Add { .. } | Work::Number { .. } | Work::DuplicateId(_) => None,
    })
}

/// The entries that a commit removes. Consecutive sequences form one range, because most are
/// acknowledged in order.
fn acknowledged_ranges(works: &[StoredWork]) -> impl Iterator<Item = (Sequence, Sequence)> {
    let sequences = works.iter().filter_map(|work| match work {
        Work::Remove {
            sequence,
            redelivery: None,
            ..
        } => Some(*sequence),
        Work::Remove { .. } | Work::Add { .. } | Work::Number { .. } | Work::DuplicateId(_) => None,
    });
    let mut sequences = sequences.peekable();
    std::iter::from_fn(move || {
        let first = sequences.next()?;
        let mut last = first;
        while let Some(next) = sequences.next_if(|next| last.checked_add(1) == Some(*next)) {
            last = next;
        }
        Some((first, last))
    })
}
