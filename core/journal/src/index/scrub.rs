//! Hands the index to the scrub in small steps.

use super::{Index, Place};
use crate::scrub::{Stage, Subject};
use packhorse_model::{QueueId, TxnId};

/// Entries, or queues and pages without work, that one step looks at.
const STEP: usize = 256;

impl Index {
    /// Advances a pass, skipping pages that are not before `durable_end`. Returns `None` at the end
    /// of the pass, and `Some(None)` if this step found nothing to check.
    pub(crate) fn scrub(
        &self,
        stage: &mut Stage,
        durable_end: Place,
    ) -> Option<Option<(QueueId, Subject)>> {
        for _ in 0..STEP {
            match *stage {
                Stage::First => *stage = self.scrub_queue_after(None),
                Stage::After(queue) => *stage = self.scrub_queue_after(Some(queue)),
                Stage::Entries {
                    queue: id,
                    from,
                    last,
                } => {
                    // The queue's pages come next, unless more entries are found to remain below.
                    *stage = Stage::Pages {
                        queue: id,
                        after: None,
                        last,
                    };
                    let Some(queue) = self.queues.get(&id) else {
                        continue;
                    };

                    let mut rest = queue
                        .entries_from(from, None)
                        .take_while(|entry| entry.sequence <= last);
                    let entries: Vec<_> = rest
                        .by_ref()
                        .take(STEP)
                        .map(|entry| (entry.sequence, entry.stored(queue.note(entry.sequence))))
                        .collect();
                    if let Some(next) = rest.next() {
                        *stage = Stage::Entries {
                            queue: id,
                            from: next.sequence,
                            last,
                        };
                    } else if entries.is_empty() {
                        continue;
                    }
                    return Some(Some((id, Subject::Entries(entries))));
                }
                Stage::Pages {
                    queue: id,
                    after,
                    last,
                } => {
                    // The next queue follows, unless this one has another page.
                    *stage = Stage::After(id);
                    let Some((key, page)) = self
                        .queues
                        .get(&id)
                        .and_then(|queue| queue.pages.iter_after(after).next())
                    else {
                        continue;
                    };

                    *stage = Stage::Pages {
                        queue: id,
                        after: Some(key),
                        last,
                    };
                    if page.members.first() <= last && durable_end.covers(page.extent.place) {
                        return Some(Some((id, Subject::Page(page.clone()))));
                    }
                }
                Stage::Branches(after) => {
                    let branches = self
                        .transactions
                        .branches
                        .iter_from(after.map(|(txn, _)| txn));
                    let mut parts = branches.flat_map(|(txn, branch)| {
                        branch.parts.iter().map(|(id, part)| ((*txn, *id), part))
                    });
                    // Branches come last, so the pass ends when they have no further part.
                    let (key, part) = parts.find(|(key, _)| after < Some(*key))?;
                    *stage = Stage::Branches(Some(key));
                    let (txn, queue) = key;
                    return Some(Some((queue, Subject::Branch(txn, part.lists.clone()))));
                }
            }
        }
        Some(None)
    }

    /// Returns the stage that begins the next queue, or the branches after the last queue.
    fn scrub_queue_after(&self, before: Option<QueueId>) -> Stage {
        if let Some(id) = self.queue_after(before)
            && let Some(queue) = self.queues.get(&id)
        {
            Stage::Entries {
                queue: id,
                from: 0,
                last: queue.highest,
            }
        } else {
            Stage::Branches(None)
        }
    }

    /// Returns whether a branch still has work in a queue.
    pub(crate) fn has_part(&self, txn: TxnId, queue: QueueId) -> bool {
        self.transactions
            .branches
            .get(&txn)
            .is_some_and(|branch| branch.parts.contains_key(&queue))
    }
}
