//! Showing and changing address rules and the settings of queues.

use super::{Executor, Step, not_found};
use packhorse_access::Right;
use packhorse_catalog::{self as catalog, Kind};
use packhorse_engine::command::{
    Command, ProposedChange, Refusal, RefusalKind, Reply, SettingsCommand, SettingsReport,
};
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::mail::{CommandStep, DefinitionsMail, Principal, REGISTRY, ReportAs};
use packhorse_engine::topology::{Record, check_new_name};
use packhorse_lane::wire::Wire;
use packhorse_model::{
    Address, PolicyPatch, QueueId, QueueKind, QueueLimits, QueueName, Reason, SettingKind,
};
use packhorse_network::lanes::node_name;

impl Executor<'_> {
    pub(super) fn authorize_settings(
        &self,
        user: &Principal,
        command: &SettingsCommand,
    ) -> Result<(), Error> {
        let need = |right, name: &str| self.need(user, right, name);

        match command {
            SettingsCommand::Declare { name, own } => {
                need(Right::Create, name)?;
                // Choosing where a queue's messages end up is a way to read or remove them.
                if own.targets().next().is_some() || own.get("discard_expired") == Some("true") {
                    need(Right::Manage, name).or(need(Right::Receive, name))?;
                }
                own.targets()
                    .try_for_each(|target| self.need_letter_target(user, target))
            }

            SettingsCommand::Update { name, set, .. }
            | SettingsCommand::Preview {
                change: ProposedChange::UpdateQueue { name, set, .. },
                ..
            } => {
                need(Right::Manage, name)?;
                if set.get("auto_delete") == Some("true") {
                    need(Right::Delete, name)?;
                }
                set.targets()
                    .try_for_each(|target| self.need_letter_target(user, target))
            }

            // The topology checks the rights for policies.
            SettingsCommand::Preview { .. } => Ok(()),

            SettingsCommand::Show { name }
                if self.is_visible(user, self.address_name(name)?.as_str()) =>
            {
                Ok(())
            }
            SettingsCommand::Show { name } => {
                need(Right::Browse, self.address_name(name)?.as_str())
            }

            SettingsCommand::Rules | SettingsCommand::SetRules(_) => Err(Error::new(
                ErrorKind::Unauthorized,
                "this command needs the role admin",
            )),
        }
    }

    pub(super) fn run_settings(
        &mut self,
        id: u64,
        user: &Principal,
        command: SettingsCommand,
    ) -> Step {
        match command {
            SettingsCommand::Declare { name, own } => self.declare(id, user, &name, &own),
            SettingsCommand::Update { name, set, unset } => {
                self.update_settings(id, user, &name, &set, &unset)
            }
            SettingsCommand::Preview { change, after } => self.preview(user, &change, after),
            SettingsCommand::Show { name } => self.show_settings(&name),
            SettingsCommand::SetRules(rules) if rules != self.topology.rules() => {
                self.topology.set_rules(self.cx, rules.clone());
                Ok(Some(Reply::Rules(rules)))
            }
            SettingsCommand::Rules | SettingsCommand::SetRules(_) => {
                Ok(Some(Reply::Rules(self.topology.rules().into())))
            }
        }
    }

    fn address_name(&self, text: &str) -> Result<QueueName, Error> {
        let bare_is_topic = false;
        let (Address::Queue(name) | Address::Topic(name)) =
            self.topology.link_address(text, bare_is_topic)?;
        Ok(name)
    }

    fn show_settings(&self, text: &str) -> Step {
        let name = self.address_name(text)?;
        let config = &self.cx.config;
        let directory = self.topology.directory();
        let queue = match Address::parse(text) {
            _ if let Ok(id) = self.find(text) => directory.by_id(id),
            Ok(Address::Topic(_)) => directory.topic(name.as_str()),
            _ => None,
        };
        let address = queue.map_or(name.as_str(), |queue| queue.address());

        let mut policy = match queue.and_then(|queue| self.topology.policy(queue.id)) {
            Some(policy) => (**policy).clone(),
            None => self.topology.address_policy(config, address),
        };
        if let Some(queue) = queue {
            self.topology.correct_target(
                self.cx,
                queue.id,
                Reason::Rejected,
                &mut policy.queue.dead_letter,
            );
            self.topology
                .correct_target(self.cx, queue.id, Reason::Expired, &mut policy.expiry);
        }

        let own = queue.map(|queue| self.topology.own_settings_in_force(config, queue));
        let home = self
            .cx
            .catalog
            .value(Kind::Home, name.as_str())
            .and_then(|value| Wire::decode(value).ok());
        let home_node = home.map(|node| node_name(self.cx, node));
        let kind = queue.map_or(QueueKind::Queue, |queue| queue.id.kind());
        let rules = self
            .topology
            .rules_for(address, kind)
            .into_iter()
            .cloned()
            .collect();

        let ignored = if kind == QueueKind::Queue {
            let name = queue.map_or(&name, |queue| &queue.name);
            self.topology.ignored_settings(config, name, &policy)
        } else {
            Vec::new()
        };
        let report = SettingsReport {
            name: name.to_string(),
            policy,
            own,
            rules,
            home_node,
            applied: self.topology.applied_policies(queue, address),
            from_policies: self.topology.settings_from_policies(config, queue, address),
            ignored,
        };
        Ok(Some(Reply::Settings(Box::new(report))))
    }

    pub(super) fn change_limits(&mut self, id: u64, name: &str, limits: QueueLimits) -> Step {
        let mut set = PolicyPatch::default();
        for (setting, limit) in [
            ("max_messages", limits.max_messages),
            ("max_bytes", limits.max_bytes),
        ] {
            // The empty value means no limit.
            let value = limit.map(|limit| limit.to_string()).unwrap_or_default();
            set.set(setting, &value).map_err(invalid)?;
        }
        set.set("full", limits.on_full.as_str()).map_err(invalid)?;
        self.update_settings(id, &Principal::System, name, &set, &[])
    }

    /// Turns "not found" into a temporary error if this node may not know of the queue yet.
    pub(super) fn qualify_absence(&self, refusal: Refusal) -> Refusal {
        let error = self.cx.not_found(refusal.detail.clone());
        let may_exist_elsewhere = error.kind != ErrorKind::NotFound;
        if refusal.kind != RefusalKind::NotFound || !may_exist_elsewhere {
            return refusal;
        }

        Refusal {
            kind: RefusalKind::Unavailable,
            code: "node-unavailable",
            detail: error.text,
        }
    }

    fn update_settings(
        &mut self,
        id: u64,
        user: &Principal,
        name: &str,
        set: &PolicyPatch,
        unset: &[String],
    ) -> Step {
        let queue = self.find(name)?;
        if self.is_shared(queue) {
            let change = self.settings_change(queue, user, set, unset)?;
            let command = Command::Settings(SettingsCommand::Update {
                name: name.into(),
                set: set.clone(),
                unset: unset.into(),
            });
            let report = move |_| CommandStep::Report(queue, ReportAs::Changed);
            return self.propose_for(id, user, command, change, report);
        }

        // A queue whose deletion has begun is still in the directory, so check both.
        let definition = self
            .queues
            .get(queue)
            .and(self.topology.directory().by_id(queue));
        let before = self
            .topology
            .own_settings(&self.cx.config, definition.ok_or_else(|| not_found(name))?);

        let own = self.updated_settings(&before, set, unset)?;
        let authors = self.topology.authors(queue);
        let authors = self
            .topology
            .authors_after_update(queue, authors, user, set, unset);
        self.topology.change_settings(self.cx, queue, own, authors);
        if self.cx.has_catalog() {
            self.cx
                .outbox
                .send(REGISTRY, DefinitionsMail::Updated(queue).into());
        }
        self.continue_when_defined(CommandStep::Report(queue, ReportAs::Changed).of(id))
    }

    /// Returns the command for the cluster's log that updates a queue's settings. It starts from the
    /// queue's record, so that concurrent updates of different settings all take effect.
    fn settings_change(
        &self,
        queue: QueueId,
        user: &Principal,
        set: &PolicyPatch,
        unset: &[String],
    ) -> Result<catalog::Command, Refusal> {
        let key = self.topology.key_of(queue).ok_or_else(Error::deleted)?;
        let local = self
            .topology
            .directory()
            .by_id(queue)
            .ok_or_else(Error::deleted)?;
        let mut record =
            Record::find(self.cx, &key).unwrap_or_else(|| self.topology.record(self.cx, local));

        let (before, authors) = record.settings().unwrap_or_default();
        let own = self.updated_settings(&before, set, unset)?;
        let authors = self
            .topology
            .authors_after_update(queue, authors, user, set, unset);
        record.set_settings(&own, &authors);

        let mut change =
            catalog::Command::new().require(self.cx.catalog.unchanged(key.kind, &key.name));
        if let Some(stored) = self.topology.stored_generation(queue) {
            change = change.if_generation(key.kind, &key.name, stored.number);
        }
        Ok(change.put(key.kind, &key.name, record.encode()))
    }

    pub(super) fn updated_settings(
        &self,
        before: &PolicyPatch,
        set: &PolicyPatch,
        unset: &[String],
    ) -> Result<PolicyPatch, Refusal> {
        let kept = before
            .iter()
            .filter(|(setting, _)| !unset.iter().any(|name| name == setting.name));
        let mut own = PolicyPatch::default();
        for (setting, value) in kept.chain(self.resolve_targets(set, before)?.iter()) {
            own.set(setting.name, value).map_err(invalid)?;
        }
        Ok(own)
    }

    /// Returns `patch` with the addresses of its dead-letter and expiry queues resolved to queue
    /// names. A value that is the same in `current` is already a name, and is not resolved again.
    pub(super) fn resolve_targets(
        &self,
        patch: &PolicyPatch,
        current: &PolicyPatch,
    ) -> Result<PolicyPatch, Refusal> {
        let mut resolved = patch.clone();
        for (setting, text) in patch.iter() {
            if setting.kind == SettingKind::Queue
                && !text.is_empty()
                && current.get(setting.name) != Some(text)
            {
                let name = self.topology.queue_name(text)?;
                if self.topology.directory().by_name(name.as_str()).is_none()
                    && name.as_str() != packhorse_model::REROUTING_QUEUE
                {
                    check_new_name(&name)?;
                }
                resolved.set(setting.name, name.as_str()).map_err(invalid)?;
            }
        }
        Ok(resolved)
    }
}

pub(super) fn invalid(detail: String) -> Refusal {
    super::invalid("invalid-argument", detail)
}
