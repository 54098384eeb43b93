//! Creating a queue, which is idempotent if the settings are the same.

use super::settings::invalid;
use super::{Executor, Step, conflict};
use packhorse_catalog::Kind;
use packhorse_engine::command::{Command, QueuePatch, Refusal, SettingsCommand};
use packhorse_engine::error::Error;
use packhorse_engine::mail::{Body, CommandStep, Principal, QueueDefinition, ReportAs};
use packhorse_engine::storage::Due;
use packhorse_engine::topology::{Waiter, command_in_host};
use packhorse_model::{OnFull, PolicyPatch, PolicySetting, QueueKind, QueueName};

/// A command that continues when a queue has been created.
#[derive(Debug)]
pub(super) enum AwaitingQueue {
    /// `new` is false if something else began the creation, possibly with other settings.
    Declare {
        new: bool,
        own: PolicyPatch,
    },
    Topic,
    Retry(Command),
}

impl Executor<'_> {
    pub(super) fn put_queue(
        &mut self,
        id: u64,
        user: &Principal,
        name: &str,
        patch: QueuePatch,
    ) -> Step {
        let limits = patch.limits.unwrap_or_default();
        // A request that sets a limit carries `block` by default. That is not the user's choice, so
        // it must not override the `full` setting of an address rule.
        let chosen = patch
            .limits
            .filter(|limits| limits.on_full != OnFull::Block || !limits.any());
        let dead_letter = match patch.dead_letter {
            // With its prefix, an address may be too long for a queue name, so resolve it first.
            Some(text) if QueueName::new(&text).is_err() => {
                Some(self.topology.queue_name(&text)?.to_string())
            }
            other => other,
        };

        let values = [
            (
                "default_durable",
                patch.default_durable.map(|durable| durable.to_string()),
            ),
            (
                "max_deliveries",
                patch.max_deliveries.map(|limit| limit.to_string()),
            ),
            ("dead_letter", dead_letter),
            (
                "max_messages",
                limits.max_messages.map(|limit| limit.to_string()),
            ),
            ("max_bytes", limits.max_bytes.map(|limit| limit.to_string())),
            ("full", chosen.map(|limits| limits.on_full.as_str().into())),
        ];

        let mut own = PolicyPatch::default();
        for (setting, value) in values {
            if let Some(value) = value {
                own.set(setting, &value).map_err(invalid)?;
            }
        }

        self.declare(id, user, name, &own)
    }

    pub(super) fn declare(
        &mut self,
        id: u64,
        user: &Principal,
        text: &str,
        requested: &PolicyPatch,
    ) -> Step {
        let name = self.topology.queue_name(text)?;
        let existing = self.topology.directory().by_name(name.as_str()).cloned();
        let current = existing
            .as_ref()
            .map(|queue| self.topology.own_settings(&self.cx.config, queue));
        let own = self.resolve_targets(requested, &current.unwrap_or_default())?;
        if let Some(queue) = existing {
            if self.admin.creators.remove(&id) {
                return self.report_queue(id, queue.id, ReportAs::Created { new: true });
            }
            let new = false;
            return self.report_declared(id, &queue, &own, new);
        }

        if self.is_in_cluster() {
            self.check_first_creation(id, QueueKind::Queue)?;
            let record = self.topology.new_queue_record(self.cx, user, &name, &own)?;
            let change = command_in_host(self.cx, name.as_str())
                .if_absent(Kind::Queue, name.as_str())
                .put(Kind::Queue, name.as_str(), record);
            let command = Command::Settings(SettingsCommand::Declare {
                name: text.into(),
                own: requested.clone(),
            });
            return self.propose_for(id, user, command, change, CommandStep::Created);
        }

        let new = self
            .topology
            .declare(self.cx, user, name, own.clone(), Waiter::Command(id))?;
        self.admin
            .awaiting_queue
            .insert(id, AwaitingQueue::Declare { new, own });
        Ok(None)
    }

    pub(super) fn on_queue_created(
        &mut self,
        id: u64,
        result: Result<QueueDefinition, Error>,
    ) -> Step {
        match (self.admin.awaiting_queue.remove(&id), result?) {
            (Some(AwaitingQueue::Declare { new, own }), queue) => {
                self.report_declared(id, &queue, &own, new)
            }
            (Some(AwaitingQueue::Topic), topic) => {
                let new = true;
                self.report_topic(&topic.name, new)
            }
            (Some(AwaitingQueue::Retry(command)), _) => self.execute(id, command),
            (None, _) => Ok(None),
        }
    }

    pub(super) fn continue_when_defined(&mut self, next: Body) -> Step {
        self.cx.when_defined(Due::mail(self.cx.shard(), next));
        Ok(None)
    }

    /// Replies to a declaration with the queue's report, or with a conflict if the queue has other
    /// settings than `own` asks for.
    fn report_declared(
        &mut self,
        id: u64,
        queue: &QueueDefinition,
        own: &PolicyPatch,
        new: bool,
    ) -> Step {
        self.check_same_settings(queue, own)?;

        // In a cluster, the reply may have to wait until the other nodes know the queue.
        let queue = queue.id;
        let report = ReportAs::Created { new };
        if self.is_unacknowledged(queue) {
            let next = Due::mail(self.cx.shard(), CommandStep::Report(queue, report).of(id));
            return self.continue_when_acknowledged(id, queue, new, next);
        }
        self.report_queue(id, queue, report)
    }

    /// Fails at the first setting in which `queue` differs from a new queue declared with `own`.
    fn check_same_settings(
        &self,
        queue: &QueueDefinition,
        own: &PolicyPatch,
    ) -> Result<(), Refusal> {
        let actual = self.topology.initial_policy(&self.cx.config, queue);
        let wanted =
            self.topology
                .policy_for_address(&self.cx.config, queue.name.as_str(), Some(own));

        if *actual != wanted
            && let Some(setting) = PolicySetting::ALL
                .iter()
                .find(|setting| setting.get(&actual) != setting.get(&wanted))
        {
            let [is, wanted] = [&*actual, &wanted]
                .map(|policy| setting.get(policy).unwrap_or_else(|| "none".into()));
            let name = &queue.name;
            let field = setting.name;
            let detail = format!(
                "queue \"{name}\" exists with other settings: {field} is {is}, requested {wanted}"
            );
            return Err(conflict("queue-exists", detail));
        }
        Ok(())
    }
}
