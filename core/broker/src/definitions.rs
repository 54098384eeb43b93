//! Gives this node the queues, topics and durable subscriptions of the catalog.
//!
//! The registry compares a record with what exists, takes one step towards it, and compares again when that is done.
//! A queue that another node has deleted goes only if it is unused here. Otherwise this node defines it again,
//! with its bindings.

mod conflicts;
mod steps;

pub(crate) use conflicts::{alarm, list_conflicts, resolve};

use packhorse_catalog::{Change, Kind, change_of, time_ms};
use packhorse_engine::context::Context;
use packhorse_engine::mail::{
    Body, DefinitionsMail, LanesMail, Members, QueueDefinition, REGISTRY, Service, ServiceEvent,
    SubscriptionKey, UseCheck,
};
use packhorse_engine::queues::QueueSet;
use packhorse_engine::topology::{Record, Topology};
use packhorse_lane::wire::{Definition, Wire};
use packhorse_model::{
    Address, BrokerId, QueueId, QueueKind, QueueName, Reason, ShardId, SortedMap,
};
use packhorse_queue::DiscardReason;
use packhorse_session::links::Links;

/// How long a deleted queue that is in use here stays deleted elsewhere, so that it can be deleted node by node. Also
/// how long an idle one waits for another node to object to its automatic deletion.
const GRACE_MS: u64 = 3_000;

/// Registry only.
#[derive(Debug, Default)]
pub(crate) struct Definitions {
    /// The records that wait for a step on a queue, with their versions. Each holds the catalog.
    steps: SortedMap<QueueId, Vec<(Kind, String, u64)>>,
    /// For a queue with a tombstone: its version, and when the grace period ends, in monotonic milliseconds.
    grace: SortedMap<QueueId, (u64, u64)>,
    /// Since when each node has been reachable, in milliseconds since 1970.
    reachable_since_ms: SortedMap<BrokerId, u64>,
}

pub(crate) struct Reconciler<'a> {
    pub(crate) state: &'a mut Definitions,
    pub(crate) cx: &'a mut Context,
    pub(crate) topology: &'a mut Topology,
    pub(crate) queues: &'a mut QueueSet,
    pub(crate) links: &'a Links,
}

impl Reconciler<'_> {
    pub(crate) fn on_event(&mut self, event: ServiceEvent) {
        match event {
            ServiceEvent::Started => self.import(),
            ServiceEvent::Defined(kind, name) if kind.is_routing() => {
                self.topology.share_route(self.cx, kind, &name)
            }
            ServiceEvent::Defined(kind, name) => self.reconcile(kind, &name, None),
            ServiceEvent::Timer(id) => {
                if let Some((kind, name)) = self.key_of(QueueId(id)) {
                    self.reconcile(kind, &name, None);
                }
            }
            ServiceEvent::MembersChanged(before) => self.on_members(&before),
            _ => {}
        }
    }

    pub(crate) fn on_mail(&mut self, mail: DefinitionsMail) {
        match mail {
            DefinitionsMail::Settled(id) => {
                self.state.grace.remove(&id);
                self.on_step_done(id, None);
            }
            DefinitionsMail::Done { id, is_used } => {
                self.topology.set_evicting(id, false);
                self.on_step_done(id, Some(is_used));
            }
            DefinitionsMail::Updated(id) => self.write_record(id, Change::Explicit),
            DefinitionsMail::Idle(id) => self.on_idle(id),
            DefinitionsMail::SetSettings(id, own, choosers) => {
                if self.queues.get(id).is_some() {
                    self.topology.change_settings(self.cx, id, own, choosers);
                    self.cx
                        .outbox
                        .send(REGISTRY, DefinitionsMail::Done { id, is_used: true }.into());
                }
            }
            DefinitionsMail::CheckUse { id, check, visited } => {
                steps::check_use(self.cx, self.queues, self.links, id, check, visited)
            }
            DefinitionsMail::Salvage { id, to } => steps::salvage(self.cx, self.queues, id, to),
        }
    }

    fn key_of(&self, id: QueueId) -> Option<(Kind, String)> {
        self.topology
            .record_key(self.cx, self.topology.directory().by_id(id)?)
    }

    fn write_record(&mut self, id: QueueId, change: Change) {
        if let Some(queue) = self.topology.directory().by_id(id) {
            self.topology.write_record(self.cx, queue, change);
        }
    }

    fn import(&mut self) {
        let directory = self.topology.directory();
        for queue in directory.queues().chain(directory.topics(None)) {
            if self
                .topology
                .record_key(self.cx, queue)
                .is_some_and(|(kind, name)| self.cx.catalog.get(kind, &name).is_none())
            {
                self.topology.write_record(self.cx, queue, Change::Imported);
            }
        }
    }

    fn on_members(&mut self, before: &Members) {
        let reaches = |members: &Members, node| {
            members
                .others
                .get(&node)
                .is_some_and(|member| member.path.is_some())
        };
        let since = &mut self.state.reachable_since_ms;
        since.retain(|node, _| reaches(&self.cx.members, *node));
        let new = self
            .cx
            .members
            .others
            .keys()
            .filter(|it| reaches(&self.cx.members, **it) && !reaches(before, **it));
        since.extend(new.map(|node| (*node, self.cx.wall_ms())));
    }

    /// Only the node that defined a queue last proposes its deletion. One that objects takes that role over.
    fn on_idle(&mut self, id: QueueId) {
        let Some((kind, name)) = self.key_of(id) else {
            return;
        };
        if let Some((author, Some(_))) = self
            .cx
            .catalog
            .get(kind, &name)
            .and_then(|definition| definition.values.first())
            && !self.cx.members.others.contains_key(author)
        {
            self.cx.define(kind, &name, None, Change::Implicit);
            self.reconcile(kind, &name, None);
        }
    }

    /// Compares the record again when the next step on the queue is done.
    fn wait_for(&mut self, id: QueueId, kind: Kind, definition: &Definition) {
        let waiting = self.state.steps.entry(id).or_default();
        if !waiting
            .iter()
            .any(|(of, name, _)| (*of, name) == (kind, &definition.name))
        {
            waiting.push((kind, definition.name.clone(), definition.version));
            self.cx.catalog.hold();
        }
    }

    fn on_step_done(&mut self, id: QueueId, is_used: Option<bool>) {
        for (kind, name, version) in self.state.steps.remove(&id).unwrap_or_default() {
            let is_current = self
                .cx
                .catalog
                .get(kind, &name)
                .is_some_and(|definition| definition.version == version);
            self.reconcile(kind, &name, is_used.filter(|_| is_current));
            self.cx.catalog.release();
        }
    }

    /// `is_used` is the result of the last step, if that was a check for this version of the record.
    fn reconcile(&mut self, kind: Kind, name: &str, is_used: Option<bool>) {
        let Some(definition) = self.cx.catalog.get(kind, name).cloned() else {
            return;
        };
        let Ok(wanted) = self
            .cx
            .catalog
            .value_of(&definition)
            .map(|value| Record::decode(value))
            .transpose()
        else {
            return self.cx.outbox.warn(format!(
                "the catalog's record of {} {name:?} is invalid",
                kind.name()
            ));
        };
        let address = QueueName::new(name).ok().map(if kind == Kind::Topic {
            Address::Topic
        } else {
            Address::Queue
        });
        let id = match kind {
            Kind::Subscription => self
                .topology
                .subscriptions()
                .by_key(&SubscriptionKey::from_record_name(name))
                .map(|(id, _)| id),
            _ => address
                .as_ref()
                .and_then(|address| self.topology.id_of(address)),
        };
        if kind == Kind::Queue && (id.is_none() || wanted.is_some()) {
            self.cx.catalog.drop_routes(self.cx.storage.batch(), name);
        }
        let Some(id) = id else {
            let created = wanted.and_then(|record| match kind {
                Kind::Subscription => self
                    .queues
                    .subscriptions(self.cx, self.topology)
                    .copy_subscription(&record),
                _ => Some(self.topology.copy_queue(self.cx, &address?, &record)),
            });
            return created
                .into_iter()
                .for_each(|id| self.wait_for(id, kind, &definition));
        };
        let queue = self
            .topology
            .directory()
            .by_id(id)
            .filter(|_| !self.state.steps.contains_key(&id));
        let Some(queue) = queue.cloned() else {
            return self.wait_for(id, kind, &definition);
        };
        let binding = self.topology.subscriptions().by_id(id).cloned();
        let is_imported = change_of(&definition) == Change::Imported;
        if let Some(binding) = binding.as_ref().filter(|_| definition.values.len() > 1) {
            // Other nodes may have to forward messages to it now.
            self.cx
                .outbox
                .post(Body::Lanes(LanesMail::TopicsChanged(binding.topic.clone())));
        }
        match (wanted, binding) {
            _ if self
                .topology
                .record_key(self.cx, &queue)
                .is_none_or(|(actual, _)| actual != kind) => {}
            _ if is_imported
                && definition
                    .values
                    .iter()
                    .any(|(node, _)| *node == self.cx.storage.broker_id()) => {}
            (Some(record), binding)
                if binding.as_ref().is_none_or(|it| record.has_filters_of(it)) =>
            {
                self.update(&queue, kind, &definition, record)
            }
            _ if is_imported => {}
            (None, Some(_)) if change_of(&definition) == Change::Implicit => {
                self.end_unused_subscription(&queue, &definition, is_used)
            }
            (wanted, Some(_)) => {
                self.end_subscription(&queue, &definition, wanted.is_some(), is_used)
            }
            (_, None) => self.delete(&queue, kind, &definition, is_used),
        }
    }

    fn update(
        &mut self,
        queue: &QueueDefinition,
        kind: Kind,
        definition: &Definition,
        record: Record,
    ) {
        self.state.grace.remove(&queue.id);
        let (wanted, actual) = (
            record.settings(),
            self.topology.record(self.cx, queue).settings(),
        );
        if let Some(mut binding) = record.binding
            && let Some(current) = self.topology.subscriptions().by_id(queue.id)
        {
            if self.queues.topics().consumers(queue.id) > 0 {
                binding.shared = current.shared;
            }
            self.topology
                .define_subscription(self.cx, queue.id, Some(binding.into()));
        }
        let becomes_declared = wanted.is_some() && actual.is_none();
        let ((own, choosers), (old, old_choosers)) =
            (wanted.unwrap_or_default(), actual.unwrap_or_default());
        let has_other_chooser = old_choosers
            .iter()
            .any(|(of, user)| choosers.get(of).is_some_and(|it| it != user));
        if becomes_declared || own != old || has_other_chooser {
            let step = DefinitionsMail::SetSettings(queue.id, own, choosers);
            self.cx
                .outbox
                .send(self.cx.outbox.owner(queue.id), step.into());
            self.wait_for(queue.id, kind, definition);
        }
    }

    fn check(&mut self, id: QueueId, kind: Kind, definition: &Definition, check: UseCheck) {
        self.cx.outbox.send(
            ShardId(0),
            DefinitionsMail::CheckUse {
                id,
                check,
                visited: 0,
            }
            .into(),
        );
        self.wait_for(id, kind, definition);
    }

    fn delete(
        &mut self,
        queue: &QueueDefinition,
        kind: Kind,
        definition: &Definition,
        is_used: Option<bool>,
    ) {
        let (id, is_automatic) = (queue.id, change_of(definition) == Change::Implicit);
        let is_over = self.cx.now.mono_ms() >= self.grace_end_ms(id, definition);
        match is_used {
            None => {
                self.topology.set_evicting(id, true);
                let check = if is_automatic {
                    UseCheck::Idle { deletes: is_over }
                } else {
                    UseCheck::DeleteUnused
                };
                self.check(id, kind, definition, check);
            }
            Some(true) if is_automatic => self.write_record(id, Change::Implicit),
            Some(true) if is_over => self.restore(queue),
            Some(_) => self.await_grace(id, definition),
        }
    }

    fn grace_end_ms(&self, id: QueueId, definition: &Definition) -> u64 {
        let grace = self
            .state
            .grace
            .get(&id)
            .filter(|(version, _)| *version == definition.version);
        grace.map_or(self.cx.now.mono_ms() + GRACE_MS, |(_, at_ms)| *at_ms)
    }

    fn await_grace(&mut self, id: QueueId, definition: &Definition) {
        let ends_ms = self.grace_end_ms(id, definition);
        self.state.grace.insert(id, (definition.version, ends_ms));
        self.cx.set_timer(Service::Definitions, id.0, Some(ends_ms));
    }

    /// An operator has deleted the subscription on another node, which is no reason to lose this node's messages.
    fn end_unused_subscription(
        &mut self,
        queue: &QueueDefinition,
        definition: &Definition,
        is_used: Option<bool>,
    ) {
        let id = queue.id;
        match is_used {
            None => self.check(
                id,
                Kind::Subscription,
                definition,
                UseCheck::ArrivedSince(0),
            ),
            Some(false) if self.queues.topics().consumers(id) == 0 => self
                .queues
                .subscriptions(self.cx, self.topology)
                .end_subscription(id, DiscardReason::Unsubscribed),
            Some(_) if self.cx.now.mono_ms() >= self.grace_end_ms(id, definition) => {
                self.restore(queue)
            }
            Some(_) => self.await_grace(id, definition),
        }
    }

    fn restore(&mut self, queue: &QueueDefinition) {
        self.cx.outbox.warn(format!(
            "{} \"{}\" was deleted on another node, but has messages or clients here, so it stays in the cluster",
            queue.id.kind(),
            queue.name
        ));
        self.write_record(queue.id, Change::Implicit);

        if queue.id.kind() == QueueKind::Queue {
            let wall_ms = self.cx.wall_ms();
            self.cx
                .catalog
                .restore_routes(self.cx.storage.batch(), wall_ms, queue.name.as_str());
        }
    }

    /// A subscription ends with its messages, unless this node has confirmed some while it could not know of that.
    fn end_subscription(
        &mut self,
        queue: &QueueDefinition,
        definition: &Definition,
        is_replaced: bool,
        has_newer: Option<bool>,
    ) {
        let (id, at_ms, author) = (queue.id, time_ms(definition), definition.values[0].0);
        let is_late = self
            .state
            .reachable_since_ms
            .get(&author)
            .is_none_or(|since_ms| at_ms < *since_ms);
        if !is_replaced && (has_newer == Some(true) || self.queues.topics().consumers(id) > 0) {
            return self.restore(queue);
        } else if is_late && has_newer.is_none() {
            return self.check(
                id,
                Kind::Subscription,
                definition,
                UseCheck::ArrivedSince(at_ms),
            );
        } else if has_newer == Some(true)
            && let Ok(name) = QueueName::new(&self.topology.dead_letter_target(
                self.cx,
                id,
                Reason::Rejected,
            ))
        {
            let address = Address::Queue(name);
            let to = self.topology.id_of(&address);
            let to = to.unwrap_or_else(|| {
                self.topology
                    .copy_queue(self.cx, &address, &Record::default())
            });
            if self.topology.directory().by_id(to).is_none() {
                return self.wait_for(to, Kind::Subscription, definition);
            }
            self.cx.outbox.warn(format!(
                "subscription \"{}\" was replaced while this node was cut off; its messages move to queue \"{}\"",
                queue.name,
                address.name()
            ));
            if self.cx.owns(id) {
                steps::salvage(self.cx, self.queues, id, to);
            } else {
                self.cx.send_when_durable(
                    self.cx.outbox.owner(id),
                    DefinitionsMail::Salvage { id, to }.into(),
                );
            }
        }
        let reason = if is_replaced {
            DiscardReason::SubscriptionReplaced
        } else {
            DiscardReason::Unsubscribed
        };
        self.queues
            .subscriptions(self.cx, self.topology)
            .end_subscription(id, reason);
        self.reconcile(Kind::Subscription, &definition.name, None);
    }
}
