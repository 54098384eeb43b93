//! Makes this node's queues, topics and durable subscriptions match the catalog.
//!
//! The registry compares a record with the local queue. If they differ, it starts one *step*, such
//! as creating or evicting the queue. When the step is done, it compares again.
//!
//! | Local queue | Record | Step |
//! |---|---|---|
//! | none | exists | create the queue |
//! | provisional | none | register the queue |
//! | provisional, or of the record's generation | exists | adopt the generation and the settings |
//! | of a generation that has ended | any | evict the queue |

mod deletions;
mod final_counts;
mod holdings;
mod hosts;
mod refusals;
mod usage;

use deletions::{DeletionDriver, Deletions};
use hosts::KnownHosts;
use packhorse_catalog::{DeclaredQueue, Disposal, Key, Kind, LogPhase, Mode};
use packhorse_engine::context::Context;
use packhorse_engine::mail::{
    DefinitionsMail, Eviction, QueueDefinition, REGISTRY, ReplayMail, ServiceEvent,
    StoredGeneration, SubscriptionKey, TargetMail, UndoRecord,
};
use packhorse_engine::queues::QueueSet;
use packhorse_engine::topology::{Record, Topology, command_in_host};
use packhorse_lane::wire::Wire;
use packhorse_model::{Address, Host, QueueId, QueueName, ShardId, SortedMap, SortedSet};
use packhorse_queue::DiscardReason;
use packhorse_session::links::Links;
use packhorse_store::Meta;
use usage::Inquiries;

/// A record that is compared again when a step is done. Each has called `Catalog::hold` once.
#[derive(Debug)]
struct WaitingRecord {
    key: Key,
    /// The record's revision when it began to wait.
    revision: Option<u64>,
}

/// The state of reconciliation. It is empty on all shards but the registry.
#[derive(Debug, Default)]
pub(crate) struct Definitions {
    has_started: bool,
    /// The records that wait for the running step of each queue.
    steps: SortedMap<QueueId, Vec<WaitingRecord>>,
    /// The provisional queues that wait for this node to be current.
    unregistered: SortedSet<Key>,
    /// The provisional queues whose registration has been handed to the log.
    registering: SortedSet<Key>,
    hosts: KnownHosts,
    deletions: Deletions,
    inquiries: Inquiries,
}

impl Definitions {
    pub(crate) fn recover_host(&mut self, cx: &Context, meta: &Meta) {
        if cx.shard() == REGISTRY {
            self.hosts.recover(meta);
        }
    }
}

/// Returns the address that the record of a queue or topic defines, if its name is valid.
fn address_of(key: &Key) -> Option<Address> {
    let name = QueueName::new(&key.name).ok()?;
    match key.kind {
        Kind::Topic => Some(Address::Topic(name)),
        _ => Some(Address::Queue(name)),
    }
}

/// Returns the local queue that has a record's name, even if its creation is not complete.
pub(crate) fn find_local(topology: &Topology, key: &Key) -> Option<QueueId> {
    if key.kind != Kind::Subscription {
        return topology.id_of(&address_of(key)?);
    }

    let key = SubscriptionKey::from_record_name(&key.name);
    let (id, _) = topology.subscriptions().by_key(&key)?;
    Some(id)
}

/// Returns whether the log can be expected to take a command now.
fn can_propose(cx: &Context) -> bool {
    cx.is_current() && matches!(cx.mode(), Mode::Log | Mode::Alone)
}

/// Sends mail to a queue's shard, unless any shard has a producer of the queue.
fn send_unless_produced(cx: &mut Context, queue: QueueId, mail: DefinitionsMail) {
    let then = Box::new(mail);
    cx.outbox.send(
        ShardId(0),
        DefinitionsMail::FindProducer { queue, then }.into(),
    );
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
        self.topology.follow_read_lease(self.cx);
        if self.state.has_started {
            self.state.hosts.follow_log(self.cx);
        }

        match event {
            ServiceEvent::Started => self.start(),
            ServiceEvent::Defined(Kind::VirtualHost, name) => self.on_host_defined(&name),
            ServiceEvent::Defined(Kind::Pause, name) => self.on_pause_defined(&name),
            ServiceEvent::Defined(kind, name) if kind.is_routing() => {
                self.topology.share_route(self.cx, kind, &name)
            }
            ServiceEvent::Defined(kind, name) => self.reconcile(&Key { kind, name }),
            ServiceEvent::ReadLeaseChanged | ServiceEvent::LogChanged if can_propose(self.cx) => {
                while let Some(key) = self.state.unregistered.pop_first() {
                    self.reconcile(&key);
                }
            }

            ServiceEvent::Request(caller, payload) => {
                self.state
                    .inquiries
                    .on_request(self.cx, self.topology, caller, &payload)
            }
            ServiceEvent::Response {
                token,
                from,
                result,
            } => self.deletions().on_response(token, from, &result),
            ServiceEvent::Decided { token, result } => self.deletions().on_decided(token, result),
            ServiceEvent::Timer(token) if Topology::is_policy_timer(token) => {
                self.topology.on_policy_timer(self.cx, token)
            }
            ServiceEvent::Timer(token) => self.deletions().on_timer(token),
            _ => {}
        }
    }

    pub(crate) fn on_mail(&mut self, mail: DefinitionsMail) {
        match mail {
            DefinitionsMail::Settled(id) => self.on_settled(id),
            DefinitionsMail::Registered(key) => {
                self.state.registering.remove(&key);
                self.reconcile(&key);
            }
            DefinitionsMail::Updated(id) => {
                let exists = true;
                self.topology.record_outside_cluster(self.cx, id, exists);
            }

            DefinitionsMail::SetSettings(id, own, authors) => {
                if self.queues.get(id).is_some() {
                    self.topology.change_settings(self.cx, id, own, authors);
                    self.cx
                        .send_when_durable(REGISTRY, DefinitionsMail::SettingsSet(id).into());
                }
            }
            DefinitionsMail::SettingsSet(id) => self.on_settings_set(id),
            DefinitionsMail::MakeExclusive(id) => self.queues.make_exclusive(self.cx, id),
            DefinitionsMail::SetPaused(id, paused) => {
                let mut operator = self.queues.operator(self.cx);
                operator.set_paused_by_catalog(id, paused);
            }
            DefinitionsMail::PauseSet => self.cx.catalog.release(),

            DefinitionsMail::Evict(eviction) => {
                self.queues.evictor(self.cx, self.topology).evict(eviction)
            }
            DefinitionsMail::Evicted(id, count) => self.state.inquiries.on_evicted(id, count),
            DefinitionsMail::Kept(id) => self.on_kept(id),
            DefinitionsMail::FindProducer { queue, then } => self.find_producer(queue, then),

            DefinitionsMail::Idle(id) => self.deletions().on_idle(id),
            DefinitionsMail::Delete(deletion) => self.deletions().begin(*deletion),
            DefinitionsMail::Inquire(caller, id, inquiry) => {
                usage::answer(self.cx, self.queues, caller, id, &inquiry)
            }
            DefinitionsMail::ListHoldings(listed) => {
                holdings::list(self.cx, self.topology, self.queues, listed)
            }
            DefinitionsMail::RolledBack(command) => {
                self.state.inquiries.on_rolled_back(self.cx, command)
            }

            DefinitionsMail::PoliciesChanged => self.topology.schedule_sweep(self.cx),
            DefinitionsMail::PoliciesInForce(count) => {
                self.topology.on_policies_in_force(self.cx, count)
            }
            DefinitionsMail::WhenPoliciesInForce(reply) => {
                self.topology.await_policies(self.cx, reply)
            }
        }
    }

    fn deletions(&mut self) -> DeletionDriver<'_> {
        DeletionDriver {
            deletions: &mut self.state.deletions,
            cx: self.cx,
            topology: self.topology,
            queues: self.queues,
        }
    }

    /// Has every local queue compared with the catalog. A catalog that has never been in a log first
    /// gets the local definitions, from which the broker founds a cluster or applies to one.
    fn start(&mut self) {
        self.state.has_started = true;
        let is_new = self.cx.catalog.state().log_id() == 0
            && self.cx.mode() != Mode::Upgrading
            && self.cx.log.phase() != LogPhase::Running;

        let directory = self.topology.directory();
        for queue in directory.queues().chain(directory.topics(None)) {
            let Some(key) = self.topology.key_of(queue.id) else {
                continue;
            };
            if is_new && self.topology.stored_generation(queue.id).is_none() {
                let value = self.topology.first_record(self.cx, queue);
                self.cx.seed(key.kind, &key.name, value);
            }
            self.cx.catalog.reapply(key.kind, &key.name);
        }

        self.state.hosts.resume(self.cx);
    }

    fn on_host_defined(&mut self, host: &str) {
        if self.state.hosts.has_ended(self.cx, host) {
            self.topology.make_terminating_private(self.cx, host);

            let queues = self.topology.directory().queues();
            let in_host = queues.filter(|queue| Host::of(queue.name.as_str()).name() == host);
            for id in Vec::from_iter(in_host.map(|queue| queue.id)) {
                if let Some(key) = self.topology.key_of(id) {
                    self.end_with_host(id, &key);
                    self.reconcile(&key);
                }
            }
        }

        self.state.hosts.update(self.cx, host);
        self.topology.share_route(self.cx, Kind::VirtualHost, host);
    }

    /// Puts a pause or its end in force, before this node acknowledges the change.
    fn on_pause_defined(&mut self, name: &str) {
        let Some(key) = Key::paused_by(name) else {
            return;
        };

        // An outdated queue must not resume before its eviction, and a new one follows the catalog
        // when it is updated.
        if let Some(id) = find_local(self.topology, &key)
            && self.topology.generation(id).is_some()
            && !self.topology.is_outdated(self.cx, id)
        {
            self.follow_pause(id, &key);

            self.cx.catalog.hold();
            let done = TargetMail::Forward(REGISTRY, Box::new(DefinitionsMail::PauseSet.into()));
            self.cx.outbox.send(self.cx.outbox.owner(id), done.into());
        }
    }

    fn follow_pause(&mut self, id: QueueId, key: &Key) {
        let pause = key.pause();
        let is_paused = self.cx.catalog.get(pause.kind, &pause.name).is_some();
        let mail = DefinitionsMail::SetPaused(id, is_paused);
        self.cx.outbox.send(self.cx.outbox.owner(id), mail.into());
    }

    /// Makes a queue outdated and its messages private, if its virtual host was deleted. The log's
    /// cascade does not reach a provisional queue.
    fn end_with_host(&mut self, id: QueueId, key: &Key) {
        let host = Host::of(&key.name);
        if key.kind != Kind::Queue
            || host.is_default()
            || !self.state.hosts.has_ended(self.cx, &host.name())
        {
            return;
        }

        let stored = self.topology.stored_generation(id);
        let is_of_successor = stored.is_some() && !self.topology.is_outdated(self.cx, id);
        if !is_of_successor {
            let ended = StoredGeneration {
                number: stored.map_or(0, |stored| stored.number),
                is_exclusive: true,
                is_own: stored.is_some_and(|stored| stored.is_own),
            };
            self.topology.set_generation(self.cx, id, Some(ended));
        }
    }

    fn revision_of(&self, key: &Key) -> Option<u64> {
        Some(self.cx.catalog.get(key.kind, &key.name)?.revision)
    }

    /// Compares the record again when the next step on the queue is done.
    fn wait_for(&mut self, id: QueueId, key: &Key) {
        let revision = self.revision_of(key);
        let waiting = self.state.steps.entry(id).or_default();
        if !waiting.iter().any(|record| record.key == *key) {
            waiting.push(WaitingRecord {
                key: key.clone(),
                revision,
            });
            self.cx.catalog.hold();
        }
    }

    fn on_settled(&mut self, id: QueueId) {
        self.state.inquiries.on_settled(id);
        if let Some(waiting) = self.state.steps.remove(&id) {
            for record in waiting {
                self.reconcile(&record.key);
                self.cx.catalog.release();
            }
        } else if let Some(key) = self.topology.key_of(id) {
            // The queue was created on first use.
            self.reconcile(&key);
        }
    }

    fn on_settings_set(&mut self, id: QueueId) {
        for record in self.state.steps.remove(&id).unwrap_or_default() {
            if self.revision_of(&record.key) != record.revision {
                self.reconcile(&record.key);
            }
            self.cx.catalog.release();
        }
    }

    fn on_kept(&mut self, id: QueueId) {
        if let Some(queue) = self.topology.directory().by_id(id) {
            self.cx.outbox.info(format!(
                "{} \"{}\" is not in the cluster's catalog, but is in use here, so it is registered again",
                id.kind(),
                queue.name
            ));
        }

        self.topology.set_generation(self.cx, id, None);
        self.share_declaration(id);
        self.on_settled(id);
    }

    /// Replaces the declaration that the shards have kept for a queue while it was outdated.
    fn share_declaration(&mut self, id: QueueId) {
        if let Some(Key {
            kind: Kind::Queue,
            name,
        }) = self.topology.key_of(id)
        {
            self.topology
                .share_route(self.cx, Kind::DeclaredQueue, &name);
        }
    }

    /// Compares a record with the local queue, and starts the next step if they differ.
    fn reconcile(&mut self, key: &Key) {
        if !self.state.has_started || self.cx.network.cluster.is_none() {
            return;
        }
        let value = self.cx.catalog.value(key.kind, &key.name);
        let Ok(wanted) = value.map(|value| Record::decode(value)).transpose() else {
            let text = format!(
                "the catalog's record of {} {:?} is invalid",
                key.kind.name(),
                key.name
            );
            return self.cx.outbox.warn(text);
        };

        let Some(id) = find_local(self.topology, key) else {
            if let Some(id) = wanted.and_then(|record| self.create(key, &record)) {
                self.wait_for(id, key);
            }
            return;
        };

        // A queue takes one step at a time. It enters the directory when its creation is done.
        match self.topology.directory().by_id(id).cloned() {
            Some(queue) if !self.state.steps.contains_key(&id) => {
                self.reconcile_existing(&queue, key, wanted)
            }
            _ => self.wait_for(id, key),
        }
    }

    fn create(&mut self, key: &Key, record: &Record) -> Option<QueueId> {
        if key.kind == Kind::Subscription {
            return self
                .queues
                .subscriptions(self.cx, self.topology)
                .copy_subscription(record);
        }
        Some(self.topology.copy_queue(self.cx, &address_of(key)?, record))
    }

    fn reconcile_existing(&mut self, queue: &QueueDefinition, key: &Key, wanted: Option<Record>) {
        let id = queue.id;
        // The name of a queue may be taken by that of a subscription.
        if self.topology.key_of(id).as_ref() != Some(key) {
            return;
        }

        self.end_with_host(id, key);

        // A node that is catching up may see a record that has been deleted since. Adopting it
        // would end a provisional queue that this deletion never meant.
        let catalog = &self.cx.catalog;
        let is_from_log = catalog.state().log_id() != 0 && !catalog.has_local_changes();
        let is_catching_up = is_from_log && !self.cx.is_current();
        if is_catching_up
            && key.kind != Kind::Subscription
            && self.topology.stored_generation(id).is_none()
        {
            self.state.unregistered.insert(key.clone());
            return;
        }

        let binding = self.topology.subscriptions().by_id(id);
        let has_other_filters = wanted
            .as_ref()
            .zip(binding)
            .is_some_and(|(record, binding)| !record.has_filters_of(binding));

        match (self.disposal_of(id, key), wanted) {
            (None, None) => self.register(id, key),
            (None | Some(Disposal::Keep), Some(_)) if has_other_filters => {
                self.evict(id, key, Disposal::DeadLetter)
            }
            (None, Some(record)) => self.update(queue, key, record),
            (Some(Disposal::Keep), Some(record)) => {
                self.update(queue, key, record);
                self.share_declaration(id);
            }
            (Some(disposal), _) => self.evict(id, key, disposal),
        }
    }

    /// Returns what becomes of a local queue's messages, if its generation has ended.
    fn disposal_of(&self, id: QueueId, key: &Key) -> Option<Disposal> {
        let stored = self.topology.stored_generation(id)?;
        if !self.topology.is_outdated(self.cx, id) {
            return None;
        }
        if stored.is_own {
            return Some(self.disposal_of_own(key));
        }

        match self.cx.catalog.disposal(key.kind, &key.name, stored.number) {
            // The messages of an exclusive queue must not pass to the next user of its name.
            Disposal::Keep if stored.is_exclusive && !self.keeps_owner(&key.name) => {
                Some(Disposal::DeadLetter)
            }
            disposal => Some(disposal),
        }
    }

    /// Returns what becomes of the messages of an outdated server-named queue.
    fn disposal_of_own(&self, key: &Key) -> Disposal {
        if let Some(disposal) = self.cx.catalog.own_removal(key) {
            return disposal;
        }

        let declared = self.topology.exchanges().queues().get(key.name.as_str());
        let owner = declared.and_then(|queue| queue.owner);
        let is_of_this_run = owner.is_some_and(|(_, (run, _))| run == self.cx.incarnation());
        if is_of_this_run {
            Disposal::Discard
        } else {
            Disposal::DeadLetter
        }
    }

    /// Returns whether the catalog gives an outdated queue's name to the local connection that
    /// already owns the queue. That happens when this broker brings the queue into a cluster.
    fn keeps_owner(&self, name: &str) -> bool {
        // The topology keeps the declaration of an outdated queue, but only until a restart.
        let old = self.topology.exchanges().queues().get(name);
        let Some(owner) = old.and_then(|queue| queue.owner) else {
            return false;
        };
        let (node, (run, _)) = owner;
        if node != self.cx.storage.broker_id() || run != self.cx.incarnation() {
            return false;
        }

        let value = self.cx.catalog.value(Kind::DeclaredQueue, name);
        let new = value.and_then(|value| DeclaredQueue::decode(value).ok());
        new.is_some_and(|queue| queue.owner == Some(owner))
    }

    /// Enters a provisional queue in the catalog, unless another node is first.
    fn register(&mut self, id: QueueId, key: &Key) {
        if !can_propose(self.cx) {
            self.state.unregistered.insert(key.clone());
            return;
        }

        if let Some((kind, name, value)) = self.topology.registration(self.cx, id)
            && self.state.registering.insert(key.clone())
        {
            let command = command_in_host(self.cx, &name).put_if_absent(kind, &name, value);
            self.cx.register_then(command, move |cx, _| {
                cx.outbox
                    .post(DefinitionsMail::Registered(Key { kind, name }).into());
            });
        }
    }

    /// Gives a local queue the generation and the settings of its record.
    fn update(&mut self, queue: &QueueDefinition, key: &Key, record: Record) {
        self.topology.adopt_creator(self.cx, queue.id, &record);
        self.topology.adopt(self.cx, queue.id, key);
        self.follow_pause(queue.id, key);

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

        let becomes_declared = wanted.is_some() && actual.is_none();
        let wanted = wanted.unwrap_or_default();
        if becomes_declared || wanted != actual.unwrap_or_default() {
            let (own, authors) = wanted;
            let step = DefinitionsMail::SetSettings(queue.id, own, authors);
            self.cx
                .outbox
                .send(self.cx.outbox.owner(queue.id), step.into());
            self.wait_for(queue.id, key);
        }
    }

    fn evict(&mut self, queue: QueueId, key: &Key, mut disposal: Disposal) {
        let stored = self.topology.stored_generation(queue);
        let name = UndoRecord::record_name(key, stored.map_or(0, |stored| stored.number));
        let undo = self.cx.catalog.value(Kind::Undo, &name);
        let undo = undo.and_then(|value| UndoRecord::decode(value).ok());

        // A client that has deleted the queue without this node could not see its messages. An
        // operator may have asked for their permanent removal, or may still undo the deletion.
        let is_covered = undo
            .as_ref()
            .is_some_and(|undo| undo.is_permanent || self.cx.wall_ms() < undo.until_ms());
        let is_shared_queue = key.kind == Kind::Queue
            && stored.is_some_and(|stored| !stored.is_own && !stored.is_exclusive);
        let is_missed = !self.cx.is_current() && is_shared_queue && !is_covered;
        if disposal == Disposal::Discard && is_missed {
            disposal = Disposal::DeadLetter;
        }

        if disposal != Disposal::Keep
            && let Some(undo) = undo
        {
            self.cx.outbox.send(
                self.cx.outbox.owner(queue),
                ReplayMail::Undo(queue, undo).into(),
            );
        }

        if disposal != Disposal::Keep
            && let Some(stored) = stored
        {
            self.state.inquiries.on_evicting(queue, key, stored.number);
        }

        let step = DefinitionsMail::Evict(Eviction {
            queue,
            disposal,
            reason: self.discard_reason(queue, key),
            is_own: stored.is_some_and(|stored| stored.is_own),
        });

        if disposal == Disposal::Keep {
            send_unless_produced(self.cx, queue, step);
        } else {
            self.cx
                .outbox
                .send(self.cx.outbox.owner(queue), step.into());
        }
        self.wait_for(queue, key);
    }

    fn discard_reason(&self, id: QueueId, key: &Key) -> DiscardReason {
        let catalog = &self.cx.catalog;
        let has_lost_topic = self
            .topology
            .subscriptions()
            .by_id(id)
            .is_some_and(|binding| {
                !binding.topic.has_wildcards()
                    && catalog.get(Kind::Topic, binding.topic.as_str()).is_none()
            });

        match key.kind {
            Kind::Queue => DiscardReason::QueueDeleted,
            Kind::Subscription if self.revision_of(key).is_some() => {
                DiscardReason::SubscriptionReplaced
            }
            Kind::Subscription if !has_lost_topic => DiscardReason::Unsubscribed,
            _ => DiscardReason::TopicDeleted,
        }
    }

    /// Takes this shard's step of [`send_unless_produced`].
    fn find_producer(&mut self, queue: QueueId, then: Box<DefinitionsMail>) {
        if self.links.has_producer(queue) {
            return match *then {
                DefinitionsMail::Inquire(caller, ..) => usage::report_producer(self.cx, caller),
                _ => self
                    .cx
                    .outbox
                    .send(REGISTRY, DefinitionsMail::Kept(queue).into()),
            };
        }

        let next = self.cx.shard().0 + 1;
        if next < self.cx.config.shards {
            self.cx.outbox.send(
                ShardId(next),
                DefinitionsMail::FindProducer { queue, then }.into(),
            );
        } else {
            self.cx
                .outbox
                .send(self.cx.outbox.owner(queue), (*then).into());
        }
    }
}
