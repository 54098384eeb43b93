//! Gives what the store has recovered to the queues of this shard.

use super::driver::Driver;
use super::duplicates::IdBudget;
use super::memory::Memory;
use super::paging::Paging;
use super::temporary::Temporaries;
use crate::context::Context;
use packhorse_model::QueueId;
use packhorse_queue::suspects::CRASHES;
use packhorse_queue::{Backoff, Input};
use packhorse_store::{Meta, Recovered};

/// Restores the contents of queues at startup. A queue must be inserted before its contents.
pub struct QueueRestorer<'a> {
    pub(super) driver: &'a mut Driver,
    pub(super) memory: &'a mut Memory,
    pub(super) id_budget: &'a mut IdBudget,
    pub(super) temporaries: &'a mut Temporaries,
    pub(super) crashed_queue: Option<QueueId>,
}

impl QueueRestorer<'_> {
    /// Makes room for the queues among recovered items.
    pub fn reserve_for(&mut self, cx: &Context, items: &[Recovered]) {
        let own = items
            .iter()
            .filter(|item| matches!(item, Recovered::Queue { id, .. } if cx.owns(*id)));
        self.driver.slots.reserve(own.count());
    }

    /// Restores recovered content to its queue.
    pub fn recover(&mut self, cx: &mut Context, recovered: Recovered) {
        match recovered {
            Recovered::Entry(mut entry) => {
                // A crash while another queue was delivering must not mark this entry as poison.
                if self.crashed_queue.is_some_and(|id| id != entry.key.queue) {
                    entry.suspect = entry.suspect.map(|blame| blame.at_most(CRASHES - 1));
                }

                self.memory
                    .on_recovered(&mut self.driver.slots, entry.key.queue);
                self.driver
                    .apply_to(cx, entry.key.queue, Input::Recovered(entry))
            }

            Recovered::Page(page) => {
                self.memory.on_recovered(&mut self.driver.slots, page.queue);
                let max_joined = self
                    .driver
                    .paging
                    .as_ref()
                    .map_or(0, Paging::short_page_entries);
                self.driver.change(cx, page.queue, |queue, turn, _| {
                    queue
                        .indexed_mut()
                        .recover_joined_page(*page, max_joined, turn)
                });
            }

            Recovered::Producer(producer) => {
                self.driver
                    .apply_to(cx, producer.queue, Input::RecoveredProducer(producer))
            }

            Recovered::DuplicateId { queue, id, at_ms } => {
                self.id_budget.track(queue);
                if let Some(recovered) = self.driver.slots.get(queue) {
                    self.driver.id_holders.on_new_id(cx, recovered);
                }
                self.driver
                    .apply_to(cx, queue, Input::RecoveredId(id, at_ms));
            }

            Recovered::BranchOp(op) => self.driver.recover_branch_op(cx, op),
            Recovered::Origins { queue, run } => {
                if let Some(slot) = self.driver.slots.find(queue) {
                    self.driver.lend(cx, slot, |queue, _, _| {
                        queue.entries_mut().recover_origins(run)
                    });
                }
            }
            other => unreachable!("not the content of a queue: {other:?}"),
        }
    }

    /// Restores a user's reservation of a connection id from the store.
    pub fn recover_reserved_id(&mut self, meta: &Meta) {
        self.temporaries.recover_reserved_id(meta);
    }

    /// Restores a redelivery delay, if its queue is on this shard.
    pub fn recover_backoff(&mut self, cx: &mut Context, meta: &Meta) {
        if let Some(backoff) = Backoff::decode(meta) {
            self.driver
                .change(cx, backoff.entry.queue, |queue, turn, _| {
                    queue.indexed_mut().recover_backoff(backoff, turn)
                });
        }
    }

    /// Gives a stored commit time to its queue.
    pub fn recover_commit_time(&mut self, cx: &mut Context, meta: &Meta) {
        // The key begins with the id of the queue.
        if let Some(id) = meta.key.first_chunk().copied().map(u64::from_be_bytes) {
            self.driver.change(cx, QueueId(id), |queue, turn, _| {
                queue.indexed_mut().recover_commit_time(meta, turn)
            });
        }
    }
}
