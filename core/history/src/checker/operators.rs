//! Tracks operator actions on queues: removals (purges and deletes) and moves. Each has a time
//! window in which it took effect and, if it was answered, a message count.
//!
//! They determine which queues a message can have reached and when, and which removals can explain
//! its absence. `explain` enforces the message counts.

use super::brokers::Brokers;
use super::messages::{Place, Receipt, Sent};
use super::queues::Queues;
use super::record::Record;
use super::transactions::Transaction;

/// The kind of an operator's action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OperationKind {
    /// All messages that no consumer held were removed.
    Purge,
    /// The queue was deleted with all its messages.
    Delete,
    /// Ready messages were moved to the queue with this index.
    Move(u32),
}

/// One operation.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Operation {
    pub(crate) id: u64,
    pub(crate) what: OperationKind,
    pub(crate) queue: u32,
    /// The earliest time at which the operation can have taken effect.
    pub(crate) at: u64,
    pub(crate) place: Place,
    /// The latest time at which the operation can have taken effect.
    pub(crate) until: u64,
    /// The number of affected messages, or `None` if there was no reply.
    pub(crate) messages: Option<u64>,
}

/// A queue that a message can have reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Reached {
    pub(crate) queue: u32,
    /// The earliest time at which the message can have arrived there.
    pub(crate) at: u64,
}

/// All operations.
#[derive(Debug, Default)]
pub(crate) struct Operations {
    pub(crate) all: Vec<Operation>,
}

impl Operations {
    /// Records a request or, if `event` has a message count, its reply. Fails if a request reuses a
    /// number, or if a reply has no matching unanswered request.
    pub(crate) fn record(&mut self, event: Operation) -> Result<(), String> {
        let Operation {
            id,
            what,
            queue,
            at,
            messages,
            ..
        } = event;

        match (self.all.iter_mut().find(|known| known.id == id), messages) {
            (None, None) => self.all.push(event),
            (Some(_), None) => {
                return Err(format!(
                    "operation {id} begins again; operation numbers must be unique"
                ));
            }

            (Some(known), Some(_)) if (known.what, known.queue) == (what, queue) => {
                if known.messages.is_some() {
                    return Err(format!("a second answer to operation {id}"));
                }
                known.until = at;
                known.messages = messages;
            }
            (_, Some(_)) => {
                return Err(format!(
                    "an answer to operation {id}, which has no matching request"
                ));
            }
        }

        Ok(())
    }

    /// Sets the latest time at which each unanswered operation can have taken effect: the next stop
    /// of its broker. Call it after all files are read.
    pub(crate) fn finish(&mut self, brokers: &Brokers, queues: &Queues) {
        for operation in self
            .all
            .iter_mut()
            .filter(|operation| operation.messages.is_none())
        {
            let queue = queues.get(operation.queue);
            // The history does not say which broker of a shared queue was asked.
            let end = match queue.spread {
                Some(_) => None,
                None => brokers.first_end(queue.broker, operation.at),
            };
            operation.until = end.unwrap_or(u64::MAX);
        }
    }

    /// Replaces the contents of `into` with the queues that a message can have reached, starting
    /// with its destination.
    pub(crate) fn reach(&self, sent: &Sent, slack: u64, into: &mut Vec<Reached>) {
        into.clear();
        into.push(Reached {
            queue: sent.queue,
            at: sent.at,
        });

        // Moves can form chains, so repeat until no queue is added or reached earlier.
        let mut changed = true;
        while changed {
            changed = false;
            for operation in &self.all {
                let OperationKind::Move(target) = operation.what else {
                    continue;
                };

                let from = into
                    .iter()
                    .find(|reached| reached.queue == operation.queue)
                    .map(|reached| reached.at);
                let Some(from) = from.filter(|from| *from <= operation.until.saturating_add(slack))
                else {
                    continue;
                };

                let at = from.max(operation.at);
                match into.iter_mut().find(|reached| reached.queue == target) {
                    Some(known) if known.at <= at => {}
                    Some(known) => {
                        known.at = at;
                        changed = true;
                    }
                    None => {
                        into.push(Reached { queue: target, at });
                        changed = true;
                    }
                }
            }
        }
    }

    /// Returns the moves that can have brought a message to `queue`, where it was seen at `at`.
    /// `reach` lists the queues that it can have reached.
    pub(crate) fn movers(&self, reach: &[Reached], queue: u32, at: u64, slack: u64) -> Vec<u32> {
        let is_candidate = |operation: &Operation| {
            operation.what == OperationKind::Move(queue)
                && operation.at <= at.saturating_add(slack)
                && was_there(reach, operation, slack)
        };
        self.indexes(is_candidate)
    }

    /// Returns the removals that can explain a message's absence.
    ///
    /// `receipts` are all its deliveries, and `dead` the queues that may hold it as a dead letter.
    /// `outcome_arrived` returns whether the broker certainly received a delivery's outcome,
    /// without having taken the message back first.
    pub(crate) fn removers(
        &self,
        reach: &[Reached],
        receipts: &[Receipt],
        dead: &[u32],
        outcome_arrived: impl Fn(&Receipt) -> bool,
        slack: u64,
    ) -> Vec<u32> {
        let seen_from = receipts
            .iter()
            .map(|receipt| receipt.from)
            .max()
            .unwrap_or(0);
        let is_candidate = |operation: &Operation| {
            // The message was certainly delivered after this operation.
            if operation.until.saturating_add(slack) < seen_from {
                return false;
            }

            let there = was_there(reach, operation, slack) || dead.contains(&operation.queue);
            match operation.what {
                OperationKind::Move(_) => false,
                OperationKind::Delete => there,
                OperationKind::Purge => {
                    // A purge spares a message that a consumer holds for its whole duration.
                    let held = |receipt: &Receipt| {
                        let settled = receipt.end_place.is_some();
                        receipt.queue == operation.queue
                            && receipt.at + slack < operation.at
                            && settled
                            && outcome_arrived(receipt)
                            && receipt.end_at > operation.until.saturating_add(slack)
                    };
                    there && !receipts.iter().any(held)
                }
            }
        };
        self.indexes(is_candidate)
    }

    fn indexes(&self, is_candidate: impl Fn(&Operation) -> bool) -> Vec<u32> {
        (0..self.all.len() as u32)
            .filter(|index| is_candidate(&self.all[*index as usize]))
            .collect()
    }

    /// Returns the earliest start of any operation that may have taken messages from `queue` at or
    /// after `from`.
    pub(crate) fn first_on(&self, queue: u32, from: u64) -> Option<u64> {
        let on_queue = self
            .all
            .iter()
            .filter(|operation| operation.queue == queue && operation.until >= from);
        on_queue.map(|operation| operation.at).min()
    }

    /// Returns whether messages whose destination was `sent_to` must leave `queue` in send order.
    /// That holds if no move brings them back and they cannot arrive by two routes.
    pub(crate) fn keeps_order(&self, queue: u32, sent_to: u32) -> bool {
        self.all.iter().all(|operation| match operation.what {
            OperationKind::Move(target) if target == queue => {
                sent_to != queue && operation.queue == sent_to
            }
            // After a move into `sent_to`, a message may pass through `queue` a second time.
            OperationKind::Move(target) => target != sent_to,
            _ => true,
        })
    }

    /// Returns whether an operator acted on `queue` or moved messages into it.
    pub(crate) fn touched(&self, queue: u32) -> bool {
        self.all.iter().any(|operation| {
            operation.queue == queue || operation.what == OperationKind::Move(queue)
        })
    }

    /// Returns the purges and deletes of `queue` that can have taken effect between two times. If
    /// forced, they also removed in-doubt work.
    pub(crate) fn emptied(
        &self,
        queue: u32,
        from: u64,
        until: u64,
    ) -> impl Iterator<Item = &Operation> {
        let on_queue = self.all.iter().filter(move |operation| {
            operation.queue == queue && !matches!(operation.what, OperationKind::Move(_))
        });
        on_queue.filter(move |operation| operation.at <= until && operation.until >= from)
    }

    /// Returns a lower bound for the number of messages purged from `queue` between two times.
    pub(crate) fn purged(&self, queue: u32, after: u64, until: u64) -> u64 {
        let on_queue = self
            .all
            .iter()
            .filter(|operation| operation.queue == queue && operation.what == OperationKind::Purge);
        on_queue
            .filter(|operation| operation.at >= after && operation.until <= until)
            .filter_map(|operation| operation.messages)
            .sum()
    }

    /// Returns whether `queue` may have been deleted before `at`.
    pub(crate) fn may_have_been_deleted(&self, queue: u32, at: u64) -> bool {
        self.all.iter().any(|operation| {
            operation.queue == queue
                && operation.what == OperationKind::Delete
                && operation.at <= at
        })
    }
}

impl Record {
    /// Returns whether a forced purge or delete of `queue` may have rolled back the branch's work
    /// there between `since` and `at`. One that came after the branch had completed does not count.
    pub(crate) fn may_have_purged_work(
        &self,
        transaction: &Transaction,
        queue: u32,
        since: u64,
        at: u64,
    ) -> bool {
        let slack = self.options.slack_ns;
        let mut emptied =
            self.operations
                .emptied(queue, since.saturating_sub(slack), at.saturating_add(slack));
        transaction.is_branch()
            && emptied
                .any(|operation| !transaction.is_completed_at(operation.at.saturating_sub(slack)))
    }
}

/// Returns whether the message can have been in the operation's queue before the operation ended.
fn was_there(reach: &[Reached], operation: &Operation, slack: u64) -> bool {
    let mut reach = reach.iter();
    reach.any(|reached| {
        reached.queue == operation.queue && reached.at <= operation.until.saturating_add(slack)
    })
}
