//! Tells a queue who removes its messages, and whether it must keep them for an undo.
//!
//! A command may wait and run again several times, so its intent is kept by its id, on its shard.

use super::{Executor, Step, conflict, invalid};
use crate::replay::new_id;
use packhorse_access::Right;
use packhorse_engine::command::{
    Command, MessageCommand, Refusal, RefusalKind, Removal, RemovalLimits, RoutingCommand,
    TopicCommand,
};
use packhorse_engine::mail::{
    CommandStep, Principal, QueueDefinition, RemovalIntent, ReplayMail, UndoRecord,
};
use packhorse_engine::retained::{Keep, Remover};
use packhorse_lane::wire::Wire;
use packhorse_model::{QueueId, QueueKind};

/// Maximum size of an undo record, which must fit into one command and one call.
const MAX_UNDO_RECORD_BYTES: usize = 2 << 20;

impl Executor<'_> {
    /// Registry only: runs the purge or the deletion in a [`Command::ByOperator`].
    pub(super) fn run_by_operator(
        &mut self,
        id: u64,
        user: Principal,
        command: Command,
        is_permanent: bool,
        limits: RemovalLimits,
    ) -> Step {
        if !is_discard(&command) {
            return Err(invalid(
                "invalid-command",
                "only a purge or a deletion can be undoable or permanent".into(),
            ));
        }
        self.authorize(&user, &command)?;

        let mut intent = RemovalIntent::of_operator(user.clone(), new_id(self.cx), is_permanent);
        intent.limits = limits;
        if is_permanent && let Some(queue) = self.deleted_by(&user, &command) {
            intent.keep = self.authorize_permanent_deletion(&user, queue)?;
        }
        self.run_with_intent(id, user, command, intent)
    }

    /// Returns the queue, subscription or topic that a command deletes.
    fn deleted_by(&self, user: &Principal, command: &Command) -> Option<QueueId> {
        match command {
            Command::QueueDelete { name, .. }
            | Command::Routing(RoutingCommand::QueueDelete { name, .. }) => self.find(name).ok(),
            Command::Topics(TopicCommand::Delete { name, .. }) => {
                self.topic_id(&self.topic_name(name).ok()?)
            }
            Command::Topics(TopicCommand::SubscriptionDelete { name, .. }) => {
                let (queue, _) = self.named_subscription(user, name).ok()?;
                Some(queue)
            }
            _ => None,
        }
    }

    /// Returns what a permanent deletion keeps. Only a user who may erase takes the history with it.
    fn authorize_permanent_deletion(&self, user: &Principal, id: QueueId) -> Result<Keep, Refusal> {
        let Some(queue) = self.topology.directory().by_id(id) else {
            return Ok(Keep::ByPolicy);
        };
        let need = |right| self.need_on(user, right, self.topology.scope_of(queue));
        let Err(error) = need(Right::Manage) else {
            return Ok(Keep::Never);
        };

        // A user who may not even delete must learn nothing of the settings.
        if !self.has_retention(queue) || need(Right::Delete).is_err() {
            return Ok(Keep::ByPolicy);
        }

        Err(Refusal {
            kind: RefusalKind::Forbidden,
            code: "erases-retained",
            detail: format!(
                "a permanent deletion would erase retained messages, which needs the right manage: {}",
                error.text
            ),
        })
    }

    /// Returns whether a queue has retention. A topic has it if a subscription that ends with it has.
    fn has_retention(&self, queue: &QueueDefinition) -> bool {
        let retains = |id| {
            let policy = self.topology.policy(id);
            policy.is_some_and(|policy| policy.retain_ms > 0)
        };
        if queue.id.kind() != QueueKind::Topic {
            return retains(queue.id);
        }

        let subscriptions = self.topology.subscriptions();
        retains(queue.id) || subscriptions.exactly_on(&queue.name).any(retains)
    }

    /// Registry only: sends a command to its shard, directly behind its intent.
    pub(super) fn run_with_intent(
        &mut self,
        id: u64,
        user: Principal,
        command: Command,
        mut intent: RemovalIntent,
    ) -> Step {
        let shard = self.shard_of(&command).map_err(|refusal| match command {
            Command::QueueDelete { .. } => self.qualify_absence(refusal),
            _ => refusal,
        })?;

        if let Command::QueueDelete { name, .. } = &command {
            let queue = self.find(name)?;
            if let Some(undo) = self.topology.undo_record(self.cx, queue, &intent) {
                check_size(&undo)?;
                intent.undo = Some((queue, Box::new(undo)));
            }
        }

        let command = Box::new(command);
        self.cx
            .outbox
            .send(shard, ReplayMail::Intent(id, Some(intent)).into());
        self.continue_on(
            shard,
            CommandStep::Run(Command::As { user, command }).of(id),
        )
    }

    /// Remembers the user of a command that removes messages, unless it has an intent.
    pub(super) fn note_remover(&mut self, id: u64, user: &Principal, command: &Command) {
        let is_move = matches!(
            command,
            Command::QueueMove { .. }
                | Command::Messages {
                    command: MessageCommand::Remove { .. },
                    ..
                }
        );
        if is_move || is_discard(command) {
            self.admin.intents.entry(id).or_insert(RemovalIntent {
                user: user.clone(),
                ..RemovalIntent::default()
            });
        }
    }

    /// Returns who makes the purge, move or deletion of command `id` in a local queue. Stores the
    /// undo record of a deletion, which must therefore follow directly.
    pub(super) fn take_intent(&mut self, id: u64, queue: QueueId) -> Remover {
        let intent = self.admin.intents.remove(&id).unwrap_or_default();
        let remover = intent.remover();
        if let Some((deleted, undo)) = intent.undo
            && deleted == queue
        {
            self.admin
                .deleted
                .record(self.cx, self.queues, queue, *undo);
        }
        remover
    }

    /// On the registry of a single broker: must directly precede the end of a subscription.
    pub(super) fn apply_intent_to_subscription(&mut self, id: u64, queue: QueueId) {
        if let Some(intent) = self.admin.intents.get(&id)
            && let Some(undo) = self.topology.undo_record(self.cx, queue, intent)
        {
            self.admin.deleted.record(self.cx, self.queues, queue, undo);
        }
    }
}

fn is_discard(command: &Command) -> bool {
    matches!(
        command,
        Command::QueuePurge { .. }
            | Command::QueueDelete { .. }
            | Command::Topics(
                TopicCommand::Delete { .. } | TopicCommand::SubscriptionDelete { .. }
            )
            | Command::Routing(RoutingCommand::QueuePurge(_) | RoutingCommand::QueueDelete { .. })
            | Command::Messages {
                command: MessageCommand::Remove {
                    removal: Removal::Delete,
                    ..
                },
                ..
            }
    )
}

fn check_size(undo: &UndoRecord) -> Result<(), Refusal> {
    let bytes = undo.encode().len();
    if bytes <= MAX_UNDO_RECORD_BYTES {
        return Ok(());
    }

    let detail = format!(
        "the bindings of queue \"{}\" take {bytes} bytes, and at most {MAX_UNDO_RECORD_BYTES} can be kept for a restore; remove some, or delete it permanently",
        undo.name
    );
    Err(conflict("too-many-bindings", detail))
}
