//! Which queues exist, and how that changes.
//!
//! The registry shard writes the record of a new queue, and the queue's own shard writes changes
//! and deletion. Other shards learn of a new queue once it is durable, and after the queue's shard,
//! so no request reaches a queue too early.

pub mod arguments;
mod creators;
mod dead_letter_routes;
mod directory;
mod exchange_changes;
mod exchanges;
mod first_use;
mod forwarding;
mod generations;
mod hazards;
mod import_check;
mod letter_queues;
mod literal_names;
mod names;
mod policies;
mod records;
mod route_changes;
mod routing;
pub mod shapes;
mod sharing;
mod subscriptions;
mod transient;
mod undo;
mod unroutable;
mod unrouted;
mod virtual_hosts;

pub use dead_letter_routes::{
    DeadLetterMark, DeadLetterRoute, StoredUser, new_declaration, with_declarer,
};
pub use exchange_changes::{ExchangeEditor, check_equivalent, located, missing};
pub use exchanges::{DelayedRoute, Search, exchange_address};
pub use forwarding::{AnycastQueue, Expansion, Forwarded, Rule};
pub use hazards::find_hazard;
pub use literal_names::Scope;
pub use names::{ServiceName, check_new_name, check_not_service};
pub use policies::{Revision, Revisions};
pub use records::Record;
pub use route_changes::{Outcomes, RouteChange, check_current, check_queue_type};
pub use routing::{Route, check_publishable, virtual_topic_of};
pub use unroutable::{DeadEnd, Unroutable, UnroutableMessage};
pub use virtual_hosts::{
    command_in_host, define_host, have_same_host_settings, merge_host_records,
    prerequisites_in_host,
};

use crate::command::Alarm;
use crate::config::Config;
use crate::context::Context;
use crate::error::{Error, ErrorKind};
use crate::mail::{
    Answer, Body, CommandStep, DefinitionsMail, LanesMail, LinkRef, LinksMail, OpenStep, Principal,
    QueueDefinition, QueuesMail, REGISTRY, Receipt, SessionRef, SettingAuthors, StoredGeneration,
    TopicsMail, TopologyMail,
};
use crate::options::{AddressPrefixes, Options};
use crate::storage::Due;
use creators::Creators;
use directory::Directory;
use packhorse_lane::wire::Advert;
use packhorse_model::{
    Address, EntryKey, FullName, Host, PolicyPatch, QueueId, QueueKind, QueueName, QueueSettings,
    Seed, Sequence, SortedMap, SortedSet,
};
use packhorse_store::{Meta, Op};
use policies::{Policies, stored_settings};
use records::key_of_address;
use std::sync::Arc;
use subscriptions::Subscriptions;

/// Sequence numbers that a new queue may use before it reserves more.
pub(crate) const FIRST_RESERVE: Sequence = 1 << 20;

/// Something that waits for a queue to be created.
#[derive(Debug)]
pub enum Waiter {
    /// A client's link.
    Link(LinkRef),
    /// The first backlogged message of a producer without an address.
    Relay(LinkRef),
    /// A client's request to create the destination.
    Receipt(Receipt),
    /// An entry that is to become a dead letter.
    DeadLetter(EntryKey),
    /// The operator's command with this id.
    Command(u64),
    /// A peer's advertisement of the queue.
    Advert(SessionRef, Box<Advert>),
    /// Nothing waits for the result.
    Nobody,
}

/// A shard's copy of the directory of destinations, and of the routes to them.
#[derive(Debug)]
pub struct Topology {
    directory: Directory,
    creators: Creators,
    policies: Policies,
    forwarding: forwarding::Rules,
    exchanges: exchanges::Exchanges,
    hosts: virtual_hosts::VirtualHosts,
    sharing: sharing::Sharing,
    /// The global parameter `cluster_name`.
    cluster_name: Option<String>,
    subscriptions: Subscriptions,
    max_queues: u32,
    has_artemis_addresses: bool,
    prefixes: AddressPrefixes,
    unroutable: Unroutable,
    /// Registry only: the id of the next queue.
    next_id: QueueId,
    /// How many transient queues this shard has created.
    transient_count: u64,
    /// Registry only: queues whose record is written but that are not in the directory yet.
    creating: SortedMap<Address, QueueId>,
    generations: SortedMap<QueueId, StoredGeneration>,
    /// The deleted queues that have given up their name, but still have contents.
    terminating: SortedSet<QueueId>,
    /// The prefix of each temporary destination's virtual host, unless that is `/`.
    temporary_hosts: SortedMap<QueueId, Arc<str>>,
    waiters: SortedMap<Address, WaitersByUser>,
}

/// The waiters for one address. They are grouped by user, because one user may be refused a queue
/// that another may create.
type WaitersByUser = SortedMap<Option<Arc<str>>, Vec<Waiter>>;

/// Returns the settings of a queue that is created on first use.
pub(crate) fn default_settings(config: &Config) -> QueueSettings {
    QueueSettings {
        delivery_limit: config.delivery_limit,
        ..QueueSettings::default()
    }
}

/// Fails if a queue cannot be declared because its name is that of a temporary destination.
fn check_not_temporary(name: &QueueName) -> Result<(), Error> {
    if name.is_temporary() {
        let text = format!("the name \"{name}\" is reserved for a temporary destination");
        return Err(Error::new(ErrorKind::Invalid, text));
    }
    Ok(())
}

impl Topology {
    /// Creates a topology without destinations.
    pub fn new(shards: u16, seed: Seed) -> Topology {
        Topology {
            directory: Directory::new(shards, seed),
            max_queues: Options::default().max_queues,
            has_artemis_addresses: false,
            prefixes: AddressPrefixes::default(),
            unroutable: Unroutable::default(),
            creators: Creators::default(),
            forwarding: Default::default(),
            hosts: Default::default(),
            sharing: sharing::Sharing {
                has_changes: true,
                follows_registry: false,
                subscriptions: SortedMap::new(),
            },
            cluster_name: None,
            exchanges: exchanges::Exchanges::new(seed),
            policies: Policies::new(&Options::default()),
            subscriptions: Subscriptions::default(),
            next_id: QueueId(1),
            transient_count: 0,
            creating: SortedMap::new(),
            generations: SortedMap::new(),
            terminating: SortedSet::new(),
            temporary_hosts: SortedMap::new(),
            waiters: SortedMap::new(),
        }
    }

    /// Returns [`Options::artemis_addresses`].
    pub fn has_artemis_addresses(&self) -> bool {
        self.has_artemis_addresses
    }

    /// Returns the prefixes that are removed from the addresses of clients.
    pub fn prefixes(&self) -> &AddressPrefixes {
        &self.prefixes
    }

    /// Returns this shard's latest messages that no queue took.
    pub fn unroutable(&self) -> &Unroutable {
        &self.unroutable
    }

    /// Borrows [`Topology::unroutable`], to add a message.
    pub fn unroutable_mut(&mut self) -> &mut Unroutable {
        &mut self.unroutable
    }

    /// Returns the directory of queues and topics.
    pub fn directory(&self) -> &Directory {
        &self.directory
    }

    /// Records that all queue ids below `next` were used before this start.
    pub fn recover_next_id(&mut self, next: QueueId) {
        self.next_id = self.next_id.max(next);
    }

    /// Restores the creator of a queue. Must follow the recovery of all queues, because it removes
    /// a creator whose queue was deleted just before a crash.
    pub fn recover_creator(&mut self, cx: &mut Context, meta: &Meta) {
        if let Some(id) = self.creators.recover(meta)
            && self.directory.by_id(id).is_none()
        {
            self.creators.remove(cx, id);
        }
    }

    /// Resolves the setting `queues.dead_letter`, which may be an address, to a queue name. Call
    /// this after recovery, because an existing queue with exactly that name takes precedence.
    pub fn resolve_default_dead_letter_queue(&self, cx: &mut Context) {
        if let Ok(name) = self.queue_name(&cx.config.dead_letter_queue) {
            Arc::make_mut(&mut cx.config).dead_letter_queue = name.to_string();
            self.update_dead_letter_role(cx, name.as_str());
        }
    }

    /// On the registry of a single broker: creates a missing queue with its own settings. Returns
    /// false if its creation had already begun.
    pub fn declare(
        &mut self,
        cx: &mut Context,
        user: &Principal,
        name: QueueName,
        own: PolicyPatch,
        waiter: Waiter,
    ) -> Result<bool, Error> {
        check_new_name(&name)?;
        let address = Address::Queue(name);
        let new = self.create(cx, user.user(), &address, Some(own))?;
        let waiters = self.waiters.entry(address).or_default();
        waiters
            .entry(user.user().cloned())
            .or_default()
            .push(waiter);
        Ok(new)
    }

    fn subscribes_to_virtual_topic(&self, cx: &Context, address: &Address) -> bool {
        // The name of a dead-letter queue may look like that of a virtual topic's queue, if it is
        // named after one. It must not subscribe to the topic.
        address.kind() == QueueKind::Queue
            && virtual_topic_of(address.name()).is_some()
            && !self.is_dead_letter_queue(&cx.config, address.name())
    }

    /// Begins to create the destination at `address`. Returns `false` if it exists or is already
    /// being created. `own` has the settings of a queue that is declared explicitly.
    fn create(
        &mut self,
        cx: &mut Context,
        user: Option<&Arc<str>>,
        address: &Address,
        own: Option<PolicyPatch>,
    ) -> Result<bool, Error> {
        // If the queue exists, its announcement is on the way to the shard that asked.
        if self.id_of(address).is_some() {
            return Ok(false);
        }

        let name = address.name();
        if own.is_some() {
            check_not_temporary(name)?;
        }
        if name.is_temporary() {
            // A temporary destination that is missing here can only be that of another broker.
            self.create_proxy(cx, name, user)?;
            return Ok(true);
        }

        self.check_creation(cx, user, address.kind(), name)?;
        self.begin_creation(
            cx,
            user,
            address,
            own.map(|own| (own, SettingAuthors::default())),
        );
        Ok(true)
    }

    /// Registry only: returns the queue behind an address, also while it is being created.
    pub fn id_of(&self, address: &Address) -> Option<QueueId> {
        self.directory
            .by_address(address)
            .map(|queue| queue.id)
            .or_else(|| self.creating.get(address).copied())
    }

    /// Registry only: creates a missing queue of the catalog. The node that defined it has checked
    /// the limits.
    pub fn copy_queue(&mut self, cx: &mut Context, address: &Address, record: &Record) -> QueueId {
        let creator = record.creator.as_deref().map(Arc::from);
        let id = self.begin_creation(cx, creator.as_ref(), address, record.settings());
        self.adopt(cx, id, &key_of_address(address));
        id
    }

    /// Writes the record of a new queue or topic, and tells its shard to create it once that is
    /// durable. Checks no limits.
    fn begin_creation(
        &mut self,
        cx: &mut Context,
        user: Option<&Arc<str>>,
        address: &Address,
        declared: Option<(PolicyPatch, SettingAuthors)>,
    ) -> QueueId {
        let name = address.name();
        let mut id = self.allocate_id(address.kind());
        if self.subscribes_to_virtual_topic(cx, address) {
            id = id.for_virtual_topic();
        }
        self.creating.insert(address.clone(), id);
        cx.storage.count_definition();

        let settings = match &declared {
            Some((own, _)) => stored_settings(&cx.config, own),
            None => stored_settings(&cx.config, &PolicyPatch::default()),
        };
        let queue = QueueDefinition {
            id,
            name: name.clone(),
            settings: settings.clone().into(),
        };

        cx.storage.batch().push(Op::QueueCreate {
            id,
            name: name.clone(),
            settings,
            reserved: FIRST_RESERVE,
        });
        if let Some((own, authors)) = declared {
            self.record_own_settings(cx, id, own, authors);
        }

        // A dead-letter queue that the broker creates counts toward the queue limit of the user who
        // configured it, although that limit never prevents its creation.
        if let Some(user) = user.or_else(|| self.author_of_target(name)).cloned() {
            self.creators.record(cx, id, user);
        }

        let creation = if id.has_virtual_topic() {
            Due::mail(REGISTRY, TopicsMail::CreateVirtual(queue).into())
        } else {
            Due::mail(cx.outbox.owner(id), Body::Queues(QueuesMail::Create(queue)))
        };
        cx.when_durable(creation);
        id
    }

    /// Checks that the limits allow another destination.
    pub fn check_creation(
        &self,
        cx: &Context,
        user: Option<&Arc<str>>,
        kind: QueueKind,
        name: &QueueName,
    ) -> Result<(), Error> {
        if let Some(user) = user {
            cx.access
                .check_queue_limit(user, self.creators.count(user))?;
        }

        // Failed messages need somewhere to go, so the other limits spare dead-letter queues.
        if kind == QueueKind::Queue && self.is_needed_for_letters(&cx.config, name) {
            return Ok(());
        }

        let count_in_host = || self.count_in_host(Host::of(name.as_str()).prefix());
        self.hosts.check_creation(cx, kind, name, count_in_host)?;

        if let Some(limit) = self.describe_limit() {
            let text = format!("cannot create {kind} \"{name}\": {limit}");
            return Err(Error::new(ErrorKind::Limit, text));
        }
        if !cx.storage.has_space_for_definition() {
            return Err(Error::disk_full());
        }
        Ok(())
    }

    /// Counts the stored queues of the virtual host with this prefix. On the registry, that
    /// includes those that are being created.
    pub fn count_in_host(&self, prefix: &str) -> usize {
        let creating = self
            .creating
            .keys()
            .filter(|address| FullName::parse(address.name().as_str()).is_in(prefix));
        self.directory.count_in_host(prefix) + creating.count()
    }

    fn allocate_id(&mut self, kind: QueueKind) -> QueueId {
        let id = self.next_id;
        self.next_id = QueueId(id.0 + 1);
        id.with_kind(kind)
    }

    /// Describes the limit on the number of queues, if it is reached.
    fn describe_limit(&self) -> Option<String> {
        let count = self.directory.len() + self.creating.len();
        let limit = self.max_queues;
        if count < limit as usize {
            return None;
        }
        Some(format!(
            "there are {count} queues and limits.max_queues is {limit}; delete queues or raise the limit"
        ))
    }

    /// Returns an alarm while the limit on queues is reached.
    pub fn alarm(&self) -> Option<Alarm> {
        self.describe_limit().map(|limit| Alarm {
            code: "queue-limit",
            text: format!("new queues are refused: {limit}"),
        })
    }

    /// Handles mail for the topology.
    pub fn on_mail(&mut self, cx: &mut Context, mail: TopologyMail) {
        match mail {
            TopologyMail::Route { kind, name } => {
                if kind == packhorse_catalog::Kind::DeclaredQueue {
                    self.on_redeclared(cx, &name);
                    self.follow_consumer_state(cx, &name);
                    self.reauthorize_queue(cx, &name);
                } else if kind == packhorse_catalog::Kind::Forward {
                    self.on_forwarding_changed(cx, &name);
                    self.reauthorize_queue(cx, &name);
                }
            }

            TopologyMail::Create {
                address,
                from,
                user,
                is_in_host,
            } => {
                if let Err(error) = self.create_on_first_use(cx, &user, &address, from, is_in_host)
                {
                    let refusal = Body::Topology(TopologyMail::Refused {
                        address,
                        user: user.user().cloned(),
                        error,
                    });
                    cx.outbox.send(from, refusal);
                }
            }

            TopologyMail::Refused {
                address,
                user,
                error,
            } => {
                let mut waiters = self.waiters.remove(&address).unwrap_or_default();
                Topology::notify(cx, waiters.remove(&user).unwrap_or_default(), Err(&error));
                if !waiters.is_empty() {
                    self.waiters.insert(address, waiters);
                }
            }

            TopologyMail::Shared(shared) => self.adopt_shared(&shared),
            TopologyMail::Creator { id, user } => self.creators.set(id, user),
            TopologyMail::TemporaryHost { id, prefix } => {
                self.temporary_hosts.insert(id, prefix);
            }
            TopologyMail::Created(queue) => self.insert(cx, &queue),
            TopologyMail::Subscription(id, binding) => self.define_subscription(cx, id, binding),
            TopologyMail::Deleted(id) => self.remove(cx, id),
            TopologyMail::Terminating(id) => self.on_terminating(cx, id),
            TopologyMail::Generation(id, generation) => self.set_generation(cx, id, generation),
            TopologyMail::OwnSettings { id, own, authors } => {
                self.set_own_settings(cx, id, own, authors)
            }
            TopologyMail::Changed { id, settings } => self.directory.change(id, settings),
        }
    }

    /// Replaces the own settings of a queue of this shard. They apply at once, before they are
    /// durable.
    pub fn change_settings(
        &mut self,
        cx: &mut Context,
        id: QueueId,
        own: PolicyPatch,
        authors: SettingAuthors,
    ) {
        if let Some(queue) = self.directory.by_id(id) {
            let values = own
                .iter()
                .map(|(setting, value)| format!("{}={value}", setting.name));
            let values = Vec::from_iter(values).join(", ");
            cx.outbox.info(format!(
                "queue \"{}\": its own settings are now [{values}]",
                queue.name
            ));
        }

        let settings = stored_settings(&cx.config, &own);
        cx.storage.batch().push(Op::QueueChange {
            id,
            settings: settings.clone(),
        });

        cx.outbox.send_to_others(|| {
            Body::Topology(TopologyMail::Changed {
                id,
                settings: settings.clone(),
            })
        });
        self.directory.change(id, settings);
        self.record_own_settings(cx, id, own, authors);
    }

    /// Tells all shards that a new queue of this shard is ready for use.
    pub(crate) fn announce(&mut self, cx: &mut Context, queue: &QueueDefinition) {
        if !queue.id.is_transient() {
            cx.outbox.info(format!(
                "{} \"{}\" created (id {})",
                queue.id.kind(),
                queue.name,
                queue.id
            ));
        }
        cx.outbox
            .send_to_others(|| Body::Topology(TopologyMail::Created(queue.clone())));
        self.insert(cx, queue);
    }

    /// Adds a new or recovered queue to this shard's directory.
    pub fn insert(&mut self, cx: &mut Context, queue: &QueueDefinition) {
        self.directory
            .insert(queue.id, queue.name.clone(), queue.settings.clone());
        self.refresh_policy(cx, queue.id);

        let address = match queue.id.kind() {
            QueueKind::Forwarder => return,
            QueueKind::Topic => Address::Topic(queue.name.clone()),
            _ => Address::Queue(queue.name.clone()),
        };
        if self.creating.remove(&address).is_some() {
            let exists = true;
            self.record_outside_cluster(cx, queue.id, exists);
        }
        Topology::notify_reconciler(cx, queue.id);
        cx.outbox
            .post(Body::Links(LinksMail::QueueCreated(queue.id)));

        let by_user = self.waiters.remove(&address).unwrap_or_default();
        for waiters in by_user.into_values() {
            Topology::notify(cx, waiters, Ok(queue));
        }
    }

    /// Removes a deleted queue from this shard's tables, and passes the deletion on.
    fn remove(&mut self, cx: &mut Context, id: QueueId) {
        let exists = false;
        self.record_outside_cluster(cx, id, exists);
        self.creators.remove(cx, id);
        self.remove_policy(cx, id);
        self.temporary_hosts.remove(&id);
        self.define_subscription(cx, id, None);
        let Some(queue) = self.directory.remove(id) else {
            return;
        };
        self.set_generation(cx, id, None);

        // The shard of a transient queue has told all other shards itself.
        if !id.is_transient() {
            Topology::pass_on(cx, id, TopologyMail::Deleted);
            if cx.owns(id) {
                cx.outbox.info(format!(
                    "{} \"{}\" deleted (id {id})",
                    id.kind(),
                    queue.name
                ));
            }
        }

        let was_terminating = self.terminating.remove(&id);
        if !was_terminating {
            self.on_name_freed(cx, id, queue.name);
        }
    }

    fn on_terminating(&mut self, cx: &mut Context, id: QueueId) {
        if let Some(name) = self.free_name(cx, id) {
            Topology::pass_on(cx, id, TopologyMail::Terminating);
            self.on_name_freed(cx, id, name);
        }
    }

    /// Takes the name from a terminating queue and returns it, unless that was done before.
    pub(crate) fn free_name(&mut self, cx: &mut Context, id: QueueId) -> Option<QueueName> {
        let name = self.directory.by_id(id)?.name.clone();
        if !self.terminating.insert(id) {
            return None;
        }

        self.directory.free_name(id, &name);
        self.define_subscription(cx, id, None);
        Some(name)
    }

    /// Passes the news of a deletion from the queue's shard to the registry, and from there to the
    /// other shards. So the registry has freed the name before any of them can ask for it again.
    fn pass_on(cx: &mut Context, id: QueueId, news: fn(QueueId) -> TopologyMail) {
        if cx.shard() == REGISTRY {
            cx.outbox.send_to_others(|| Body::Topology(news(id)));
        } else if cx.owns(id) {
            cx.outbox.send(REGISTRY, Body::Topology(news(id)));
        }
    }

    fn on_name_freed(&mut self, cx: &mut Context, id: QueueId, name: QueueName) {
        if cx.shard() == REGISTRY && id.kind() == QueueKind::Queue {
            self.on_queue_removed(cx, name.as_str());
        }
        Topology::notify_reconciler(cx, id);
        cx.outbox
            .post(Body::Links(LinksMail::QueueDeleted(id, name)));
    }

    /// Reports the creation or deletion of a queue to the service that keeps this node's queues in
    /// line with the cluster's catalog.
    fn notify_reconciler(cx: &mut Context, id: QueueId) {
        if cx.shard() == REGISTRY && cx.network.cluster.is_some() {
            cx.outbox.post(DefinitionsMail::Settled(id).into());
        }
    }

    /// Tells the named queue, and the anycast queues on that address, whether they are dead-letter
    /// queues now.
    fn update_dead_letter_role(&self, cx: &mut Context, name: &str) {
        self.send_dead_letter_role(cx, name);

        if !self.forwarding.is_empty()
            && let Ok(address) = QueueName::new(name)
        {
            for queue in self.forwarding.anycast_queues(&address) {
                self.send_dead_letter_role(cx, queue.name.as_str());
            }
        }
    }

    fn send_dead_letter_role(&self, cx: &mut Context, name: &str) {
        if let Some(target) = self.directory.by_name(name)
            && target.id.kind() == QueueKind::Queue
        {
            let is_dead_letter_queue = self.is_dead_letter_queue(&cx.config, &target.name);
            cx.outbox.post(Body::Queues(QueuesMail::DeadLetterRole {
                queue: target.id,
                is_dead_letter_queue,
            }));
        }
    }

    /// Tells each waiter that its queue has been created, or why it could not be.
    fn notify(cx: &mut Context, waiters: Vec<Waiter>, result: Result<&QueueDefinition, &Error>) {
        for waiter in waiters {
            match (waiter, result) {
                (Waiter::Link(link), Ok(_)) => cx.outbox.post(OpenStep::Resolve.of(link)),
                (Waiter::Link(link), Err(error)) => {
                    cx.outbox.answer(link, Answer::Ended(error.clone()))
                }

                (Waiter::DeadLetter(entry), Ok(_)) => {
                    cx.outbox.post(Body::Queues(QueuesMail::Route(entry)))
                }
                (Waiter::DeadLetter(entry), Err(_)) => {
                    cx.outbox.post(Body::Queues(QueuesMail::NotReserved(entry)))
                }

                (Waiter::Advert(session, advert), _) => cx
                    .outbox
                    .post(Body::Lanes(LanesMail::Resolved(session, advert))),
                (Waiter::Relay(link), _) => cx.outbox.post(Body::Links(
                    LinksMail::DestinationCreated(link, result.err().cloned().map(Box::new)),
                )),

                (Waiter::Receipt(receipt), Ok(queue)) if cx.must_propagate(queue.id) => {
                    cx.when_propagated(queue.id, None, Due::Settled(receipt))
                }
                (Waiter::Receipt(Receipt { link, tag }), Ok(_)) => {
                    cx.outbox.answer(link, Answer::Settled { tag })
                }
                (Waiter::Receipt(receipt), Err(error)) => cx
                    .outbox
                    .answer(receipt.link, receipt.refusal(error.clone())),

                (Waiter::Nobody, _) => {}
                (Waiter::Command(id), _) => {
                    let result = result.cloned().map_err(Error::clone);
                    cx.outbox.post(CommandStep::QueueCreated(result).of(id));
                }
            }
        }
    }

    /// Returns the name and size of each table, for finding leaks.
    pub fn table_sizes(&self) -> [(&'static str, usize); 1] {
        [("queue creations", self.creating.len() + self.waiters.len())]
    }
}
