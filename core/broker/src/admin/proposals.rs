//! Hands the changes that commands make to queues, topics and subscriptions to the cluster's log.

use super::{Executor, Step};
use packhorse_catalog::{self as catalog, Decision};
use packhorse_engine::command::{By, Command, Refusal, Reply, conflict, missing};
use packhorse_engine::error::Error;
use packhorse_engine::gather::Nodes;
use packhorse_engine::mail::{
    CommandStep, DefinitionsMail, Deleter, Deletion, Principal, REGISTRY,
};
use packhorse_engine::storage::Due;
use packhorse_model::{BrokerId, QueueId, QueueKind};
use packhorse_network::lanes::node_name;

impl Executor<'_> {
    pub(super) fn is_in_cluster(&self) -> bool {
        self.cx.network.cluster.is_some()
    }

    /// Returns whether only the cluster's log may change a queue's definition.
    pub(super) fn is_shared(&self, queue: QueueId) -> bool {
        self.is_in_cluster() && !queue.is_transient()
    }

    /// Registry only: proposes the `change` that `command` asks for. If another change comes first,
    /// the command runs again. Otherwise it continues with the step that `then` returns.
    pub(super) fn propose_for(
        &mut self,
        id: u64,
        user: &Principal,
        command: Command,
        change: catalog::Command,
        then: impl FnOnce(Command) -> CommandStep + Send + Sync + 'static,
    ) -> Step {
        let command = Command::As {
            user: user.clone(),
            command: Box::new(command),
        };
        self.cx.propose_then(change, move |cx, decision| {
            let step = match decision {
                Decision::Acknowledged { .. } => then(command),
                Decision::Rejected(_) => CommandStep::Run(command),
                Decision::Unavailable(why) => {
                    CommandStep::Reply(Reply::Refused(Error::from(why).into()))
                }
            };
            cx.outbox.post(step.of(id));
        });
        Ok(None)
    }

    /// Fails if the command has already created what it now finds missing. Creating that again
    /// would undo the deletion that has followed.
    pub(super) fn check_first_creation(&mut self, id: u64, kind: QueueKind) -> Result<(), Refusal> {
        if self.admin.creators.remove(&id) {
            let is_new = true;
            return Err(deleted_meanwhile(kind, is_new));
        }
        Ok(())
    }

    /// Registry only: returns whether a current node may not know a queue's definition yet.
    pub(super) fn is_unacknowledged(&self, queue: QueueId) -> bool {
        if !self.is_shared(queue) {
            return false;
        }

        let key = self.topology.key_of(queue);
        self.topology.generation(queue).is_none()
            || key.is_some_and(|key| !self.cx.is_acknowledged(key.kind, &key.name))
    }

    /// Registry only: sends `next` once every current node knows a queue, or fails the command. A
    /// provisional queue needs no log, so it never fails. `is_new` says that the command has created
    /// the queue.
    pub(super) fn continue_when_acknowledged(
        &mut self,
        id: u64,
        queue: QueueId,
        is_new: bool,
        next: Due,
    ) -> Step {
        let (Some(key), Some(generation)) =
            (self.topology.key_of(queue), self.topology.generation(queue))
        else {
            self.cx.when_defined(next);
            return Ok(None);
        };

        let name = key.name.clone();
        self.cx
            .when_acknowledged(key.kind, &name, move |cx, decision| {
                let record = cx.catalog.get(key.kind, &key.name);
                let has_ended = record.is_none_or(|record| record.generation != generation);
                let refusal = match decision {
                    Decision::Unavailable(why) => Error::from(why).into(),
                    Decision::Rejected(_) if has_ended => deleted_meanwhile(queue.kind(), is_new),
                    _ => return next.send(&mut cx.outbox),
                };
                cx.outbox
                    .post(CommandStep::Reply(Reply::Refused(refusal)).of(id));
            });
        Ok(None)
    }

    /// Deletes a queue on all nodes. Without `force`, none may have messages or consumers.
    pub(super) fn delete_everywhere(
        &mut self,
        queue: QueueId,
        deleter: Deleter,
        force: bool,
        by: Option<By>,
    ) -> Step {
        let intent = match deleter {
            Deleter::Command(id) | Deleter::TopicCommand(id) => self.admin.intents.remove(&id),
            Deleter::Client(_) | Deleter::AutoDelete => None,
        };
        let intent = intent.unwrap_or_default();

        // A message that is published while its topic is deleted counts as published afterwards.
        let mut forced_node = None;
        if force
            && queue.kind() != QueueKind::Topic
            && let Some(name) = &intent.limits.node
        {
            forced_node = Some(self.node_named(name)?);
        }

        let is_conditional = !force || forced_node.is_some();
        let deletion = Deletion {
            intent,
            if_unused: is_conditional,
            if_empty: is_conditional,
            forced_node,
            by: if force { by } else { None },
            ..Deletion::new(queue, deleter)
        };
        self.continue_on(REGISTRY, DefinitionsMail::Delete(Box::new(deletion)).into())
    }

    fn node_named(&self, name: &str) -> Result<BrokerId, Refusal> {
        let mut nodes = Nodes::All.list(self.cx).into_iter();
        let found = nodes.find(|node| node_name(self.cx, *node) == name);
        found.ok_or_else(|| missing("node-not-found", format!("there is no node \"{name}\"")))
    }
}

fn deleted_meanwhile(kind: QueueKind, is_new: bool) -> Refusal {
    let past = if is_new { "was created" } else { "existed" };
    let detail = format!(
        "the {kind} {past}, and another request has deleted it meanwhile; create it again if it is still needed"
    );
    conflict("deleted-meanwhile", detail)
}
