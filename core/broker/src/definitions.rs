//! Makes this node's queues, topics and durable subscriptions match the catalog.
//!
//! The registry compares a record with the local queue. If they differ, it starts one *step*, such
//! as creating the queue or checking whether it is in use. When the step is done, it compares
//! again.
//!
//! A queue that another node has deleted is deleted here only if it is unused. Otherwise this node
//! defines it again, with its bindings.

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

/// How long this node waits before it acts on a queue's tombstone, in two cases.
///
/// A queue that is in use here is defined again only after this time, so that an operator can
/// delete it on one node after the other. An idle queue is deleted automatically only after this
/// time, so that a node that still uses it can object.
const GRACE_MS: u64 = 3_000;

/// A record that is compared again when a step is done. Each has called `Catalog::hold` once.
#[derive(Debug)]
struct WaitingRecord {
    kind: Kind,
    name: String,
    /// The record's version when it began to wait.
    version: u64,
}

/// A running wait of [`GRACE_MS`].
#[derive(Debug)]
struct GracePeriod {
    /// The version of the tombstone. Another tombstone starts a new period.
    version: u64,
    /// When the period ends, in monotonic milliseconds.
    ends_ms: u64,
}

/// The state of reconciliation. It is empty on all shards but the registry.
#[derive(Debug, Default)]
pub(crate) struct Definitions {
    /// The records that wait for the running step of each queue.
    steps: SortedMap<QueueId, Vec<WaitingRecord>>,
    /// The queues that have a tombstone in the catalog, but still exist here.
    grace: SortedMap<QueueId, GracePeriod>,
    /// Since when each node has been reachable, in milliseconds since 1970.
    reachable_since_ms: SortedMap<BrokerId, u64>,
}

/// Returns the address that the record of a queue or topic defines, if its name is valid.
fn address_of(kind: Kind, name: &str) -> Option<Address> {
    let name = QueueName::new(name).ok()?;
    match kind {
        Kind::Topic => Some(Address::Topic(name)),
        _ => Some(Address::Queue(name)),
    }
}

/// Borrows the parts of a shard that reconciliation reads and changes.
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

    /// Adds the local queues and topics that have no record to the catalog.
    fn import(&mut self) {
        let directory = self.topology.directory();
        for queue in directory.queues().chain(directory.topics(None)) {
            if let Some((kind, name)) = self.topology.record_key(self.cx, queue)
                && self.cx.catalog.get(kind, &name).is_none()
            {
                self.topology.write_record(self.cx, queue, Change::Imported);
            }
        }
    }

    /// Updates the times since which the other nodes have been reachable.
    fn on_members(&mut self, before: &Members) {
        let reaches = |members: &Members, node| {
            members
                .others
                .get(&node)
                .is_some_and(|member| member.path.is_some())
        };

        let since = &mut self.state.reachable_since_ms;
        since.retain(|node, _| reaches(&self.cx.members, *node));
        for &node in self.cx.members.others.keys() {
            if reaches(&self.cx.members, node) && !reaches(before, node) {
                since.insert(node, self.cx.wall_ms());
            }
        }
    }

    /// Proposes the automatic deletion of a queue that is idle here, by writing a tombstone.
    ///
    /// If another member wrote the queue's record, the proposal is left to that member. A node that
    /// still uses the queue objects by writing the record again, and so makes the next proposal.
    fn on_idle(&mut self, id: QueueId) {
        let Some((kind, name)) = self.key_of(id) else {
            return;
        };

        if let Some(definition) = self.cx.catalog.get(kind, &name)
            && let Some((author, value)) = definition.values.first()
            && value.is_some()
            && !self.cx.members.others.contains_key(author)
        {
            self.cx.define(kind, &name, None, Change::Implicit);
            self.reconcile(kind, &name, None);
        }
    }

    /// Compares the record again when the next step on the queue is done.
    fn wait_for(&mut self, id: QueueId, kind: Kind, definition: &Definition) {
        let waiting = self.state.steps.entry(id).or_default();
        let is_waiting = waiting
            .iter()
            .any(|record| record.kind == kind && record.name == definition.name);
        if !is_waiting {
            waiting.push(WaitingRecord {
                kind,
                name: definition.name.clone(),
                version: definition.version,
            });
            self.cx.catalog.hold();
        }
    }

    fn on_step_done(&mut self, id: QueueId, is_used: Option<bool>) {
        for record in self.state.steps.remove(&id).unwrap_or_default() {
            // If the record has changed during the step, the step's result no longer applies.
            let is_current = self
                .cx
                .catalog
                .get(record.kind, &record.name)
                .is_some_and(|definition| definition.version == record.version);
            let is_used = if is_current { is_used } else { None };

            self.reconcile(record.kind, &record.name, is_used);
            self.cx.catalog.release();
        }
    }

    /// Compares a record with the local queue, and starts the next step if they differ.
    ///
    /// `is_used` is the result of a [`UseCheck`], or `None` if none has run for this version of the
    /// record.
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

        let address = address_of(kind, name);
        let id = self.find_local(kind, name, address.as_ref());

        // Deleted bindings are kept only while this node may have to restore their queue.
        let is_tombstone = wanted.is_none();
        let may_be_restored = is_tombstone && id.is_some();
        if kind == Kind::Queue && !may_be_restored {
            self.cx.catalog.drop_routes(self.cx.storage.batch(), name);
        }

        // Create a missing queue, unless the record is a tombstone.
        let Some(id) = id else {
            let created = wanted.and_then(|record| match kind {
                Kind::Subscription => self
                    .queues
                    .subscriptions(self.cx, self.topology)
                    .copy_subscription(&record),
                _ => Some(self.topology.copy_queue(self.cx, &address?, &record)),
            });
            if let Some(id) = created {
                self.wait_for(id, kind, &definition);
            }
            return;
        };

        // A queue takes one step at a time. It enters the directory when its creation is done.
        if let Some(queue) = self.topology.directory().by_id(id)
            && !self.state.steps.contains_key(&id)
        {
            let queue = queue.clone();
            self.reconcile_existing(&queue, kind, &definition, wanted, is_used);
        } else {
            self.wait_for(id, kind, &definition);
        }
    }

    /// Returns the local queue of a record, even if its creation is not complete.
    fn find_local(&self, kind: Kind, name: &str, address: Option<&Address>) -> Option<QueueId> {
        if kind != Kind::Subscription {
            return self.topology.id_of(address?);
        }

        let key = SubscriptionKey::from_record_name(name);
        let (id, _) = self.topology.subscriptions().by_key(&key)?;
        Some(id)
    }

    /// Updates or deletes a local queue. `wanted` is the record's value, or `None` for a tombstone.
    fn reconcile_existing(
        &mut self,
        queue: &QueueDefinition,
        kind: Kind,
        definition: &Definition,
        wanted: Option<Record>,
        is_used: Option<bool>,
    ) {
        let binding = self.topology.subscriptions().by_id(queue.id).cloned();
        if let Some(binding) = &binding
            && definition.values.len() > 1
        {
            // Several nodes have imported this subscription. If their filters differ, they must
            // forward messages to each other.
            self.cx
                .outbox
                .post(Body::Lanes(LanesMail::TopicsChanged(binding.topic.clone())));
        }

        let describes_queue = self
            .topology
            .record_key(self.cx, queue)
            .is_some_and(|(actual, _)| actual == kind);
        if !describes_queue {
            return;
        }

        // A node keeps what it has imported itself, whatever the others have imported.
        let change = change_of(definition);
        let own_node = self.cx.storage.broker_id();
        if change == Change::Imported && definition.values.iter().any(|(node, _)| *node == own_node)
        {
            return;
        }

        let is_tombstone = wanted.is_none();
        if let Some(record) = wanted
            && binding
                .as_ref()
                .is_none_or(|binding| record.has_filters_of(binding))
        {
            return self.update(queue, kind, definition, record);
        }

        // The queue was deleted, or the subscription has other filters now. Both can discard
        // messages, which another node's import must never cause.
        if change == Change::Imported {
            return;
        }
        let is_subscription = binding.is_some();
        if !is_subscription {
            self.delete(queue, kind, definition, is_used);
        } else if is_tombstone && change == Change::Implicit {
            self.end_unused_subscription(queue, definition, is_used);
        } else {
            let is_replaced = !is_tombstone;
            self.end_subscription(queue, definition, is_replaced, is_used);
        }
    }

    /// Gives a local queue the settings of its record.
    fn update(
        &mut self,
        queue: &QueueDefinition,
        kind: Kind,
        definition: &Definition,
        record: Record,
    ) {
        self.state.grace.remove(&queue.id);
        let wanted = record.settings();
        let actual = self.topology.record(self.cx, queue).settings();

        if let Some(mut binding) = record.binding
            && let Some(current) = self.topology.subscriptions().by_id(queue.id)
        {
            // A subscription stays shared or unshared while it has consumers here.
            if self.queues.topics().consumers(queue.id) > 0 {
                binding.shared = current.shared;
            }
            self.topology
                .define_subscription(self.cx, queue.id, Some(binding.into()));
        }

        // A setting's chooser is the user who has set it.
        let becomes_declared = wanted.is_some() && actual.is_none();
        let (own, choosers) = wanted.unwrap_or_default();
        let (old, old_choosers) = actual.unwrap_or_default();
        let has_other_chooser = old_choosers
            .iter()
            .any(|(setting, old_user)| choosers.get(setting).is_some_and(|user| user != old_user));

        if becomes_declared || own != old || has_other_chooser {
            let step = DefinitionsMail::SetSettings(queue.id, own, choosers);
            self.cx
                .outbox
                .send(self.cx.outbox.owner(queue.id), step.into());
            self.wait_for(queue.id, kind, definition);
        }
    }

    /// Starts a check of whether a queue is in use. Its result comes back to `reconcile`.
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

    /// Applies the tombstone of a queue or topic. The check for use also deletes an unused queue,
    /// so a result in `is_used` means that the queue still exists.
    fn delete(
        &mut self,
        queue: &QueueDefinition,
        kind: Kind,
        definition: &Definition,
        is_used: Option<bool>,
    ) {
        let id = queue.id;
        let is_automatic = change_of(definition) == Change::Implicit;
        let is_grace_over = self.cx.now.mono_ms() >= self.grace_end_ms(id, definition);

        match is_used {
            None => {
                self.topology.set_evicting(id, true);
                let check = if is_automatic {
                    UseCheck::Idle {
                        deletes: is_grace_over,
                    }
                } else {
                    UseCheck::DeleteUnused
                };
                self.check(id, kind, definition, check);
            }
            // Object to the automatic deletion by defining the queue again.
            Some(true) if is_automatic => self.write_record(id, Change::Implicit),
            Some(true) if is_grace_over => self.restore(queue),
            Some(_) => self.await_grace(id, definition),
        }
    }

    /// Returns when the grace period of a tombstone ends, or would end if it began now.
    fn grace_end_ms(&self, id: QueueId, definition: &Definition) -> u64 {
        match self.state.grace.get(&id) {
            Some(grace) if grace.version == definition.version => grace.ends_ms,
            _ => self.cx.now.mono_ms() + GRACE_MS,
        }
    }

    fn await_grace(&mut self, id: QueueId, definition: &Definition) {
        let ends_ms = self.grace_end_ms(id, definition);
        let grace = GracePeriod {
            version: definition.version,
            ends_ms,
        };
        self.state.grace.insert(id, grace);
        self.cx.set_timer(Service::Definitions, id.0, Some(ends_ms));
    }

    /// Ends a subscription that an operator has deleted on another node, unless it has messages or
    /// consumers here. In that case it is defined again after the grace period.
    fn end_unused_subscription(
        &mut self,
        queue: &QueueDefinition,
        definition: &Definition,
        is_used: Option<bool>,
    ) {
        let id = queue.id;
        match is_used {
            // Every message has arrived since time 0, so this asks whether there is any.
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

    /// Defines a queue again that another node has deleted, together with its bindings.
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

    /// Ends a subscription that was unsubscribed or replaced on another node, and discards its
    /// messages.
    ///
    /// If this node was cut off at that time, it may have confirmed newer messages, which must not
    /// be lost. An unsubscribed subscription is then defined again, and a replaced one moves its
    /// messages to its dead-letter queue. `has_newer` says whether there are such messages, and is
    /// `None` until that has been checked.
    fn end_subscription(
        &mut self,
        queue: &QueueDefinition,
        definition: &Definition,
        is_replaced: bool,
        has_newer: Option<bool>,
    ) {
        let id = queue.id;
        let at_ms = time_ms(definition);
        let (author, _) = definition.values[0];
        let was_cut_off = self
            .state
            .reachable_since_ms
            .get(&author)
            .is_none_or(|since_ms| at_ms < *since_ms);

        if !is_replaced && (has_newer == Some(true) || self.queues.topics().consumers(id) > 0) {
            return self.restore(queue);
        }
        if was_cut_off && has_newer.is_none() {
            return self.check(
                id,
                Kind::Subscription,
                definition,
                UseCheck::ArrivedSince(at_ms),
            );
        }

        if has_newer == Some(true)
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
            let is_being_created = self.topology.directory().by_id(to).is_none();
            if is_being_created {
                return self.wait_for(to, Kind::Subscription, definition);
            }
            self.salvage(queue, to, &address);
        }

        let reason = if is_replaced {
            DiscardReason::SubscriptionReplaced
        } else {
            DiscardReason::Unsubscribed
        };
        self.queues
            .subscriptions(self.cx, self.topology)
            .end_subscription(id, reason);

        // Create the replacement, if there is one.
        self.reconcile(Kind::Subscription, &definition.name, None);
    }

    /// Has a replaced subscription's shard move its messages to the queue `to`, at `address`.
    fn salvage(&mut self, queue: &QueueDefinition, to: QueueId, address: &Address) {
        let id = queue.id;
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
}
