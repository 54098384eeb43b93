//! Commands that change an existing queue, on the shard that owns it: delete, purge and move.

use super::declare::AwaitingQueue;
use super::{Executor, Step, conflict, not_found, queue_missing, same_queue};
use packhorse_engine::command::{By, Command, Refusal, Reply};
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::mail::{
    AGENT_COMMANDS, Body, CommandStep, DefinitionsMail, Deleter, Deletion, Principal, REGISTRY,
    ROLLBACK_COMMANDS, Receipt,
};
use packhorse_engine::storage::Due;
use packhorse_engine::topology::Waiter;
use packhorse_model::{Address, QueueId, QueueKind, QueueName};
use packhorse_queue::{DiscardReason, PartItem, Queue};

impl Executor<'_> {
    pub(super) fn local_queue(&self, name: &str) -> Result<&Queue, Refusal> {
        self.queues
            .get(self.find(name)?)
            .ok_or_else(|| not_found(name))
    }

    /// Creates the missing target of a command, and then runs `retry`.
    pub(super) fn create_target(
        &mut self,
        id: u64,
        user: &Principal,
        target: QueueName,
        retry: Command,
    ) -> Step {
        let name = target.as_str();
        // Do not create a queue with a topic's name. Clients that use the name without a prefix
        // would then reach the queue instead of the topic.
        if self.topology.directory().topic(name).is_some() {
            let detail = format!(
                "\"{name}\" is a topic, and this command needs a queue; name another or create it first"
            );
            return Err(queue_missing(detail));
        }
        let policy = self.topology.address_policy(&self.cx.config, name);
        if !policy.auto_create {
            return Err(not_found(name));
        }

        self.admin
            .awaiting_queue
            .insert(id, AwaitingQueue::Retry(retry));
        self.topology
            .require_address(self.cx, user, Address::Queue(target), Waiter::Command(id));
        Ok(None)
    }

    /// Deletes a queue once its dead letters have left and no unflushed transaction record names
    /// it. Without `force`, the queue must have no messages and no consumers. With `force`, `by`
    /// allows rolling back the work of in-doubt branches.
    pub(super) fn delete(&mut self, id: u64, name: String, force: bool, by: Option<By>) -> Step {
        let queue = self.local_queue(&name)?.id();
        if self
            .queues
            .lifecycle()
            .must_postpone_deletion(self.cx, queue)
        {
            self.admin
                .deletions
                .insert(id, (queue, Command::QueueDelete { name, force, by }));
            return Ok(None);
        }

        let only_rolls_back = ROLLBACK_COMMANDS.contains(&id);
        if self.is_shared(queue) && !only_rolls_back {
            return self.delete_everywhere(queue, Deleter::Command(id), force, by);
        }

        let queue = self.local_queue(&name)?;
        let command = Command::QueueDelete {
            name,
            force,
            by: if force { by } else { None },
        };
        if queue.in_doubt() {
            return self.continue_on(REGISTRY, in_doubt(id, queue, command));
        }
        if only_rolls_back {
            return Ok(Some(Reply::Deleted { messages: 0 }));
        }

        let stats = queue.stats();
        let messages = stats.depth + stats.staged - queue.transactions().rolling_back();

        // The agent deletes queues for clients, whose `if-empty` ignores uncommitted messages. The
        // commits of those messages then fail, so nothing confirmed is lost.
        let is_empty = || {
            messages == 0 || (AGENT_COMMANDS.contains(&id) && messages <= count_uncommitted(queue))
        };
        if !force && (stats.consumers > 0 || !is_empty()) {
            let detail = format!(
                "queue \"{}\" holds {messages} messages and has {} consumers; delete with force to lose them",
                queue.name(),
                stats.consumers
            );
            return Err(conflict("queue-in-use", detail));
        }

        let queue = queue.id();
        if self.queues.has_record_in_flight(queue) {
            self.admin.deletions.insert(id, (queue, command));
            return Ok(None);
        }

        let remover = self.take_intent(id, queue);
        self.queues
            .lifecycle()
            .delete_as(self.cx, queue, deletion_reason(queue), &remover);
        if messages > 0 {
            self.cx.outbox.info(format!(
                "{}: deleting it discards {messages} messages",
                self.describe(queue)
            ));
        }
        self.continue_when_defined(CommandStep::Reply(Reply::Deleted { messages }).of(id))
    }

    /// Fails the moves and purges that the deletion of their queue has interrupted. `purges` has
    /// the command id of each purge, and the number of messages that it had removed.
    pub(super) fn on_queue_deleted(&mut self, queue: QueueId, purges: &[(u64, u64)]) {
        let emptying = &mut self.admin.emptying;
        for (interrupted, _) in emptying.extract_if(.., |_, source| *source == queue) {
            let detail = match self.queues.operator(self.cx).end_move(interrupted) {
                Some(progress) => format!(
                    "the queue was deleted after {} of its messages were moved",
                    progress.moved
                ),
                None => {
                    let purged = purges
                        .iter()
                        .find(|(id, _)| *id == interrupted)
                        .map_or(0, |(_, purged)| *purged);
                    format!("the queue was deleted after {purged} messages were purged")
                }
            };
            self.cx
                .outbox
                .reply(interrupted, Reply::Refused(queue_missing(detail)));
        }
    }

    /// Deletes a queue or topic with its messages for a client, unless anything is using it.
    pub(super) fn delete_unused(&mut self, id: QueueId, receipt: Receipt) {
        if self.queues.lifecycle().must_postpone_deletion(self.cx, id) {
            return self.admin.client_deletions.push((id, receipt));
        }

        if self.is_shared(id) {
            let deletion = Deletion {
                if_unused: true,
                ..Deletion::new(id, Deleter::Client(receipt))
            };
            return self
                .cx
                .outbox
                .send(REGISTRY, DefinitionsMail::Delete(Box::new(deletion)).into());
        }

        if let Some(queue) = self.queues.get(id) {
            let subject = format!("{} \"{}\"", id.kind(), queue.name());
            let messages = queue.stats().depth;
            let topics = self.queues.topics();
            let has_subscriptions = id.kind() == QueueKind::Topic
                && topics.exact_subscriptions(queue.name()).next().is_some();
            let is_in_use = topics.has_subscribers(id)
                || has_subscriptions
                || queue.transactions().undecided().next().is_some()
                || self.admin.emptying.values().any(|source| *source == id);

            if is_in_use {
                let text = format!(
                    "{subject} cannot be deleted while it has consumers, subscriptions or open work"
                );
                return self.cx.outbox.answer(
                    receipt.link,
                    receipt.refusal(Error::new(ErrorKind::Locked, text)),
                );
            }

            self.cx.outbox.info(format!(
                "{subject}: a client deletes it with {messages} messages"
            ));
            self.queues
                .lifecycle()
                .delete(self.cx, id, deletion_reason(id));
        }

        self.cx.when_defined(Due::Settled(receipt));
    }

    pub(super) fn purge(&mut self, id: u64, name: String, by: Option<By>) -> Step {
        let queue = self.local_queue(&name)?;
        if queue.in_doubt() {
            return self.continue_on(
                REGISTRY,
                in_doubt(id, queue, Command::QueuePurge { name, by }),
            );
        }

        let queue = queue.id();
        self.admin.emptying.insert(id, queue);
        let intent = self.admin.intents.get(&id);
        let below = intent
            .and_then(|intent| intent.limits.keeps_from)
            .unwrap_or(u64::MAX);
        let remover = self.take_intent(id, queue);
        self.queues.purge(self.cx, queue, id, &remover, below);
        Ok(None)
    }

    pub(super) fn on_purged(&mut self, id: u64, messages: u64) -> Step {
        let Some(queue) = self.admin.emptying.remove(&id) else {
            return Ok(None);
        };
        self.cx.outbox.info(format!(
            "{} purged: {messages} messages removed",
            self.describe(queue)
        ));
        self.continue_when_durable(CommandStep::Reply(Reply::Purged { messages }).of(id))
    }

    pub(super) fn move_messages(
        &mut self,
        id: u64,
        user: &Principal,
        from: String,
        to: String,
        limit: u64,
    ) -> Step {
        let source = self.local_queue(&from)?.id();
        let name = self.topology.queue_name(&to)?;

        match self.find(&to) {
            Ok(target) if target == source => return Err(same_queue(&from)),
            Ok(target) => {
                let strip_ttl = self.topology.is_dead_letter_queue(&self.cx.config, &name);
                self.admin.emptying.insert(id, source);
                let remover = self.take_intent(id, source);
                self.queues
                    .operator(self.cx)
                    .begin_move(id, source, target, limit, strip_ttl, &remover);
            }
            Err(_) => {
                return self.create_target(id, user, name, Command::QueueMove { from, to, limit });
            }
        }
        Ok(None)
    }

    pub(super) fn on_moved(&mut self, id: u64) -> Step {
        let progress = self.queues.operator(self.cx).end_move(id);
        let Some((source, progress)) = self.admin.emptying.remove(&id).zip(progress) else {
            return Ok(None);
        };
        if progress.is_selective {
            return self.on_entries_moved(id, &progress);
        }

        let messages = progress.moved;
        let target = self.describe(progress.to);
        if progress.refused && messages == 0 {
            return Err(match self.topology.directory().by_id(progress.to) {
                Some(_) => conflict(
                    "queue-full",
                    format!("{target} cannot accept messages: it is full or being deleted"),
                ),
                None => queue_missing("the destination queue was deleted".into()),
            });
        }

        self.cx.outbox.info(format!(
            "{}: {messages} messages moved to {target}",
            self.describe(source)
        ));
        self.continue_when_durable(CommandStep::Reply(Reply::Moved { messages }).of(id))
    }
}

/// Counts the messages that undecided transactions have sent to a queue.
fn count_uncommitted(queue: &Queue) -> u64 {
    let items = queue
        .transactions()
        .undecided()
        .flat_map(|txn| queue.part(txn, 0, usize::MAX));
    items
        .filter(|item| matches!(item, PartItem::Add { .. }))
        .count() as u64
}

fn deletion_reason(id: QueueId) -> DiscardReason {
    if id.kind() == QueueKind::Topic {
        DiscardReason::TopicDeleted
    } else {
        DiscardReason::QueueDeleted
    }
}

/// Returns the mail that has the registry deal with a queue's in-doubt branches before `command`
/// runs again.
fn in_doubt(id: u64, queue: &Queue, command: Command) -> Body {
    CommandStep::InDoubt(queue.id(), queue.prepared().collect(), command).of(id)
}
