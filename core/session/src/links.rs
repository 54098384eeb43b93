//! The protocol-neutral link layer: producers, consumers and transaction work, on top of the
//! broker's other owners.
//!
//! A connection has a [`Producer`] or `Consumer` per link and one [`TxnWork`]. They reach the
//! rest of the shard through [`Broker`]. Results that are not known at once come back as an
//! [`Event`].

mod access;
mod consumer;
mod credit;
mod destinations;
mod directory;
mod host_limits;
mod implicit_xa;
mod large;
mod node;
mod open;
mod options;
mod own_txns;
mod pacing;
mod peer;
mod placement;
mod presence;
mod producer;
mod protocol_options;
mod qualified;
mod recovery;
pub(crate) mod relay;
mod reports;
mod settle;
mod spool;
mod subscribe;
mod temporary;
mod transact;
mod transmission;
pub(crate) mod txn_access;
mod txn_dependencies;
mod txn_work;
mod unsettled;

pub use access::check_no_virtual_host;
pub(crate) use consumer::Consumer;
pub use consumer::{DeliveryId, Window};
pub(crate) use directory::TemporaryInfo;
pub use directory::{DirectoryEvent, Watch};
pub use node::{Existing, FoundNode, NodeQuery};
pub use open::{ConsumerSpec, Destination, LinkSpec, ProducerSpec};
pub use options::AddressOptions;
pub use packhorse_engine::context::ProducerConnection;
pub use packhorse_engine::mail::XaMode;
pub use packhorse_engine::topology::{
    ServiceName, arguments, check_new_name, check_not_service, exchange_address, located,
    virtual_topic_of,
};
pub use peer::PeerReport;
pub use placement::{MovedLinks, Reservation};
pub(crate) use producer::Files;
pub use producer::{LARGE_FROM_BYTES, Producer, Publish, Published, Resumed};
pub use qualified::is_wildcard_queue;
pub use recovery::ClientRecovery;
pub(crate) use settle::UNCONVERTIBLE;
pub use settle::{Settlement, Settling};
pub use spool::{Spool, SpoolReader};
pub use subscribe::TopicSpec;
pub use temporary::TemporaryService;
pub(crate) use transact::Ended;
pub use transact::{Asker, TxnMark, TxnRequest, TxnResponse};
pub use transmission::Transmission;
pub use txn_work::TxnWork;

use crate::cluster::{ClusterXa, browsing, client_ids, xa};
use access::Grant;
use directory::DirectoryWatch;
use open::Opening;
use pacing::Pauses;
use packhorse_access::Verdict;
use packhorse_engine::config::Config;
use packhorse_engine::context::Context;
use packhorse_engine::delivery_marker::DeliveryMarker;
use packhorse_engine::error::Error;
use packhorse_engine::io::{Effect, Level};
use packhorse_engine::mail::{
    AdvisoryDelivery, AgentMail, Answer, Body, ClientIdEvent, LinkRef, LinksMail, Members, Pause,
    PeerEvent, ProducerSignal, QueuesMail, REGISTRY, Request, TransactionsMail, TxnAnswer,
};
use packhorse_engine::options::{NetworkOptions, Options};
use packhorse_engine::outbox::PendingAnswers;
use packhorse_engine::queues::QueueSet;
use packhorse_engine::storage::{Due, Pressure};
use packhorse_engine::topology::Topology;
use packhorse_engine::topology::arguments::CONSUMER_TIMEOUT;
use packhorse_engine::transactions::Transactions;
use packhorse_model::{
    BrokerId, ClientSession, ConnectionId, QueueId, ShardId, SortedMap, SortedSet, is_system_queue,
};
use protocol_options::ProtocolOptions;
use temporary::Temporaries;

/// The value of `bare_is_topic` with which an address without a prefix names a queue.
pub(crate) const BARE_IS_QUEUE: bool = false;
/// The value of `bare_is_topic` with which an address without a prefix names a topic.
const BARE_IS_TOPIC: bool = true;

/// Something that the broker tells a front end.
#[derive(Debug)]
pub enum Event {
    /// The result of a password check.
    Login(Verdict),
    /// The users have changed, so the connection must call `Broker::check_login` again.
    AccessChanged,
    /// A producer has opened. If it numbers its messages, `floor` is the lowest number that the
    /// queue still remembers.
    ProducerOpened {
        /// The producer, which the front end stores.
        producer: Box<Producer>,
        /// The lowest message number that the queue remembers.
        floor: Option<u64>,
    },
    /// A consumer has opened.
    ConsumerOpened(Box<Consumer>),
    /// An answer for one link.
    Link(LinkRef, Answer),
    /// An answer from the transaction coordinator, to be passed to [`TxnWork::on_txn_answer`].
    Transaction(TxnAnswer),
    /// Another connection of the same client session has taken over, and this one must close.
    Superseded,
    /// News about the connection's claim to a client id.
    ClientId(ClientIdEvent),
    /// An instruction for a connection to another broker.
    Peer(PeerEvent),
    /// A destination has been created or deleted.
    Directory(DirectoryEvent),
    /// An advisory for the connection.
    Advisory(Box<AdvisoryDelivery>),
    /// The result of [`Broker::declare`].
    Declared(Box<Result<packhorse_engine::mail::QueueCounts, Error>>),
}

/// What a shard knows about links beyond the values that front ends store.
#[derive(Debug, Default)]
pub struct Links {
    options: ProtocolOptions,
    opening: SortedMap<LinkRef, Opening>,
    grants: SortedMap<LinkRef, Grant>,
    hosts: SortedMap<ConnectionId, host_limits::ConnectionHosts>,
    /// Open producers by queue, so that a change reaches only that queue's links.
    pub(crate) producers: SortedSet<(QueueId, LinkRef)>,
    /// Producers whose credit is withheld because of the store.
    starved: SortedSet<LinkRef>,
    pauses: Pauses,
    /// The broker's own producers that wait for disk space.
    awaiting_space: SortedSet<LinkRef>,
    placement: placement::Placement,
    pub(crate) presence: presence::Presence,
    own_txns: own_txns::OwnTxns,
    txn_dependencies: txn_dependencies::TxnDependencies,
    plan_buffers: producer::PlanBuffers,
    send_order: producer::SendOrder,
    /// Producers that lost their connection while complete messages waited for a file to be synced.
    orphans: SortedMap<LinkRef, Producer>,
    directory: DirectoryWatch,
    whole_reads: large::WholeReads,
    client_sessions: SortedSet<(ClientSession, ConnectionId)>,
    /// The client ids in use. Only the registry's shard has any.
    pub(crate) client_ids: client_ids::ClientIds,
    pub(crate) searches: xa::Searches,
    pub(crate) temporaries: Temporaries,
    pub(crate) browsers: browsing::Browsers,
    pub(crate) cursors: browsing::Cursors,
}

impl Links {
    /// Applies the options of the protocols.
    pub fn set_protocol_options(&mut self, options: &Options) {
        self.options = options.into();
    }

    pub(crate) fn protocol_options(&self) -> &ProtocolOptions {
        &self.options
    }

    /// Returns whether producers of closed connections still have messages to publish.
    pub fn has_orphans(&self) -> bool {
        !self.orphans.is_empty()
    }

    /// Makes producers reconsider their credit after the store's back-pressure has changed.
    pub fn on_pressure_changed(&mut self, cx: &mut Context) {
        let pressure = cx.storage.pressure();
        if !pressure.low_space {
            self.pauses.on_space_freed(cx);
            for link in std::mem::take(&mut self.awaiting_space) {
                cx.outbox
                    .answer(link, Answer::Producer(ProducerSignal::StoreChanged));
            }
        }

        let mut signal = |link| {
            cx.outbox
                .answer(link, Answer::Producer(ProducerSignal::StoreChanged))
        };
        if pressure.low_space {
            for (_, link) in self.producers.iter() {
                signal(*link);
            }
        } else if !pressure.withholds_credit {
            for link in std::mem::take(&mut self.starved) {
                signal(link);
            }
        }
    }

    /// Returns whether a producer of this shard is open on a queue.
    pub fn has_producer(&self, queue: QueueId) -> bool {
        self.producers
            .range(LinkRef::all_under(queue))
            .next()
            .is_some()
    }

    /// Continues the search for a producer on a queue, which visits the shards in order and stops
    /// at the first producer. If the last shard has none either, it tells the queue.
    fn pass_probe(&self, cx: &mut Context, queue: QueueId) {
        if self.has_producer(queue) {
            return;
        }

        let next = cx.shard().0 + 1;
        if next < cx.config.shards {
            cx.outbox
                .send(ShardId(next), Body::Links(LinksMail::Probe(queue)));
        } else {
            let mail = Body::Queues(QueuesMail::NoProducers(queue));
            cx.outbox.send(cx.outbox.owner(queue), mail);
        }
    }

    /// Returns this shard's connections of a client session, except `kept`.
    fn other_connections(&self, session: ClientSession, kept: ConnectionId) -> Vec<ConnectionId> {
        let all = (session, ConnectionId(0))..=(session, ConnectionId(u64::MAX));
        let connections = self.client_sessions.range(all).map(|(_, id)| *id);
        connections.filter(|id| *id != kept).collect()
    }

    fn tell_producers(&self, cx: &mut Context, queue: QueueId, answer: impl Fn() -> Answer) {
        for (_, link) in self.producers.range(LinkRef::all_under(queue)) {
            cx.outbox.answer(*link, answer());
        }
    }

    /// Returns the name and size of each table, for finding leaks.
    pub fn table_sizes(&self) -> [(&'static str, usize); 17] {
        [
            ("opening links", self.opening.len()),
            ("authorized links", self.grants.len()),
            ("hosts of connections", self.hosts.len()),
            ("producers", self.producers.len()),
            ("starved producers", self.starved.len()),
            ("paused connections", self.pauses.len()),
            ("backlogged messages", self.send_order.len()),
            ("orphaned producers", self.orphans.len()),
            (
                "directory watches",
                self.directory.len() + self.presence.len(),
            ),
            ("forwarded messages", self.own_txns.len()),
            ("large frames", self.whole_reads.len()),
            ("XA requests across nodes", self.searches.len()),
            ("client ids", self.client_ids.len()),
            ("temporary destinations", self.temporaries.len()),
            ("cluster browsers", self.browsers.len() + self.cursors.len()),
            ("client sessions", self.client_sessions.len()),
            ("placements of connections", self.placement.len()),
        ]
    }
}

/// The settings, the identity and the clocks of the broker in the current turn.
#[derive(Clone, Copy)]
pub struct Environment<'a> {
    /// This broker's id.
    pub id: BrokerId,
    /// Identifies this run to other brokers.
    pub incarnation: u64,
    /// The broker's settings.
    pub config: &'a Config,
    /// The settings of bridges and the cluster.
    pub network: &'a NetworkOptions,
    /// The other nodes of the cluster.
    pub members: &'a Members,
    /// The monotonic time.
    pub mono_ms: u64,
    /// The wall clock, in milliseconds since 1970.
    pub wall_ms: i64,
    /// The time of the broker's clock.
    pub broker_ms: u64,
    /// Users are defined.
    pub has_users: bool,
    /// See [`packhorse_engine::options::Options::javax_exceptions`].
    pub javax_exceptions: bool,
    /// See [`packhorse_engine::options::Options::populates_user_id`].
    pub populates_user_id: bool,
    /// See [`packhorse_engine::options::Options::stomp_rabbitmq_topics`].
    pub stomp_rabbitmq_topics: bool,
    /// See [`packhorse_engine::options::Options::stomp_bare_topics`].
    pub stomp_bare_topics: bool,
    /// See [`packhorse_engine::options::Options::is_unoptimized`].
    pub is_unoptimized: bool,
}

/// A connection's access to its shard during one call. It borrows the shard's owners and has no
/// state of its own.
///
/// What belongs to one link or one connection is a method of its owner, which takes the `Broker` as
/// an argument: `Consumer` has credit, deliveries and settlements, and [`TxnWork`] has
/// transactions. The methods here are of five kinds:
///
/// 1. **Views** that borrow a part of the shard: [`Broker::env`], [`Broker::addresses`] and
///    [`Broker::branches`].
/// 2. **Opening**: [`Broker::open_link`], which ends with an event or with [`Broker::cancel_open`].
/// 3. **Publishing**, for each message in this order: [`Broker::check_message`],
///    `Broker::write_large` and `Broker::finish_large` if it is large, [`Broker::publish`], and
///    [`Broker::renew_credit`]. After [`Broker::on_signal`], call [`Broker::publish_backlog`] until
///    it returns `None`.
/// 4. **Requests that need no link**, such as [`Broker::barrier`], [`Broker::watch_directory`] and
///    `Broker::claim_client_id`.
/// 5. **Inputs from the shard**: [`Broker::on_mail`] and [`Broker::set_access`].
///
/// A connection ends in this order: its links close, `TxnWork::close_connection` rolls its work
/// back, and `Broker::release_client_id` lets a successor in.
pub struct Broker<'a> {
    pub(crate) cx: &'a mut Context,
    pub(crate) topology: &'a mut Topology,
    pub(crate) queues: &'a mut QueueSet,
    pub(crate) transactions: &'a mut Transactions,
    pub(crate) links: &'a mut Links,
}

/// The part of the shard that transaction requests need. It checks who may act on a branch, and
/// runs the requests that depend on a branch's state, which only the registry knows.
pub struct Branches<'a> {
    pub(crate) cx: &'a mut Context,
    pub(crate) topology: &'a Topology,
    pub(crate) queues: &'a mut QueueSet,
    pub(crate) transactions: &'a mut Transactions,
}

/// The read-only view that interprets addresses and checks permissions on them.
#[derive(Clone, Copy)]
pub struct Addresses<'a> {
    cx: &'a Context,
    topology: &'a Topology,
    temporaries: &'a Temporaries,
}

impl<'a> Broker<'a> {
    /// Borrows a shard's owners.
    pub fn new(
        cx: &'a mut Context,
        topology: &'a mut Topology,
        queues: &'a mut QueueSet,
        transactions: &'a mut Transactions,
        links: &'a mut Links,
    ) -> Broker<'a> {
        Broker {
            cx,
            topology,
            queues,
            transactions,
            links,
        }
    }

    /// Borrows what requests about XA branches need.
    pub fn branches(&mut self) -> Branches<'_> {
        Branches {
            cx: self.cx,
            topology: self.topology,
            queues: self.queues,
            transactions: self.transactions,
        }
    }

    /// Borrows what resolving addresses needs.
    #[inline]
    pub fn addresses(&self) -> Addresses<'_> {
        Addresses {
            cx: self.cx,
            topology: self.topology,
            temporaries: &self.links.temporaries,
        }
    }

    /// Returns whether this node or `node` has lost its lease, and a third could carry the log's
    /// traffic between them.
    pub fn may_need_relay_to(&self, node: BrokerId) -> bool {
        let others = &self.cx.members.others;
        let has_lapse =
            !self.cx.is_current() || others.get(&node).is_some_and(|member| member.is_silent);
        has_lapse && others.len() > 1 && !self.cx.network.shares_database
    }

    /// Returns whether this node sends all clients away, as when it is removed from its cluster.
    pub fn is_closed_to_clients(&self) -> bool {
        self.cx.cluster.closure().is_some()
    }

    /// Returns whether a client's request may have failed through the broker's own fault, as on a
    /// full disk.
    pub fn is_refusing(&self) -> bool {
        self.cx.storage.is_refusing(self.cx.now)
    }

    /// Returns the broker's identity, settings and time.
    #[inline]
    pub fn env(&self) -> Environment<'_> {
        let cx = &*self.cx;
        let options = &self.links.options;
        Environment {
            id: cx.storage.broker_id(),
            incarnation: cx.incarnation(),
            config: &cx.config,
            network: &cx.network,
            members: &cx.members,
            mono_ms: cx.now.mono_ms(),
            wall_ms: cx.now.wall_ms,
            broker_ms: cx.broker_ms(),
            has_users: !cx.access.is_open(),
            javax_exceptions: options.javax_exceptions,
            populates_user_id: options.populates_user_id,
            stomp_rabbitmq_topics: options.stomp_rabbitmq_topics,
            stomp_bare_topics: options.stomp_bare_topics,
            is_unoptimized: options.is_unoptimized,
        }
    }

    /// Returns the global parameter `cluster_name`, or else the name of this broker.
    pub fn advertised_cluster_name(&self) -> &str {
        self.topology
            .cluster_name()
            .unwrap_or(self.cx.config.broker_name.as_str())
    }

    /// Returns the table that combines the answers of several queues to one message.
    #[inline]
    pub fn pending_answers(&mut self) -> &mut PendingAnswers {
        self.cx.outbox.pending_answers_mut()
    }

    /// Returns the broker's settings.
    pub fn config(&self) -> &Config {
        &self.cx.config
    }

    /// Returns the turn's monotonic time.
    pub fn mono_ms(&self) -> u64 {
        self.cx.now.mono_ms()
    }

    /// Returns the store's back-pressure. A connection that does not use credit gets no event when
    /// the pressure ends, so it must poll.
    pub(crate) fn pressure(&self) -> Pressure {
        self.cx.storage.pressure()
    }

    /// Returns an argument with which a queue was declared over AMQP 0-9-1.
    pub fn queue_argument(&self, queue: &str, name: &str) -> Option<&str> {
        self.topology
            .exchanges()
            .queues()
            .get(queue)?
            .effective(name)
    }

    /// Returns the `consumer-timeout` that a queue has from its arguments or policies.
    pub fn consumer_timeout_ms(&self, queue: QueueId) -> Option<u64> {
        let name = &self.topology.directory().by_id(queue)?.name;
        let declared = self.topology.queue_in_force(name.as_str())?;
        declared.effective(CONSUMER_TIMEOUT)?.parse().ok()
    }

    /// Returns whether an exchange has a binding to a queue.
    fn is_bound(&self, queue: QueueId) -> bool {
        let Some(packhorse_model::Address::Queue(name)) = self.topology.address_of(queue) else {
            return false;
        };
        let is_exchange = false;
        let mut bindings = self
            .topology
            .exchanges()
            .bindings_to(name.as_str(), is_exchange);
        bindings.next().is_some()
    }

    /// Returns whether a queue was declared as a classic or quorum queue of AMQP 0-9-1.
    pub fn has_queue_type(&self, queue: QueueId) -> bool {
        self.topology
            .policy(queue)
            .is_some_and(|policy| policy.queue_type.is_some())
    }

    #[inline]
    pub(crate) fn delivery_marker(&self) -> &DeliveryMarker {
        self.queues.delivery_marker()
    }

    /// Logs a line about a connection.
    pub fn log(&mut self, level: Level, connection: ConnectionId, text: String) {
        self.cx.outbox.log(level, Some(connection), text);
    }

    /// Asks the shell to write to, pause or close a socket.
    pub(crate) fn effect(&mut self, effect: Effect) {
        self.cx.outbox.effect(effect);
    }

    #[inline]
    pub(crate) fn request(&mut self, queue: QueueId, request: Request) {
        self.queues.request(self.cx, queue, request);
    }

    /// Handles mail for the link layer. `deliver` passes an event to a connection's front end.
    pub fn on_mail(
        &mut self,
        mail: LinksMail,
        mut deliver: impl FnMut(&mut Self, ConnectionId, Event),
    ) {
        match mail {
            LinksMail::Answer { to, answer } => self.cx.outbox.answer(to, answer),
            LinksMail::Transaction(answer) => self.cx.outbox.answer_txn(answer),
            LinksMail::Login {
                connection,
                verdict,
            } => deliver(self, connection, Event::Login(verdict)),

            LinksMail::Placement(mail) => self.on_placement_mail(mail, deliver),
            LinksMail::Forwarded { id, request } => self.branches().on_forwarded(id, &request),
            LinksMail::TxnDependency(txn, dependency) => self.on_dependency(txn, *dependency),
            LinksMail::Reauthorize(queue) => {
                self.topology.record_rights_of_declarers(self.cx);
                self.end_revoked_links(Some(&queue), deliver);
            }
            LinksMail::Restricted { user, input } => self.branches().on_restricted(&user, *input),
            LinksMail::Opening { link, step } => {
                if let Some(event) = self.continue_opening(link, step) {
                    deliver(self, link.connection, event);
                }
            }

            LinksMail::Backlog { link, signal } => self.resume_backlog(link, signal, deliver),
            LinksMail::DestinationCreated(link, error) => {
                self.resume_backlog(link, ProducerSignal::DestinationCreated(error), deliver)
            }
            LinksMail::Served(link, error) => {
                self.resume_backlog(link, ProducerSignal::Committed(error), deliver)
            }

            LinksMail::Declared(link, result) => {
                deliver(self, link.connection, Event::Declared(result))
            }
            LinksMail::Advisory(connection, delivery) => {
                deliver(self, connection, Event::Advisory(delivery))
            }

            LinksMail::ClientIds(client_id, mail) => {
                self.links.client_ids.on_mail(self.cx, client_id, mail)
            }
            LinksMail::Xa(mail) => ClusterXa::of(self).on_mail(*mail),
            LinksMail::ClientId { connection, event } => {
                deliver(self, connection, Event::ClientId(event))
            }
            LinksMail::Peer { connection, event } => deliver(self, connection, Event::Peer(event)),

            LinksMail::Pause(link, reason) => self.links.pauses.insert(self.cx, link, reason),
            LinksMail::Resume(link, reason) => self.links.pauses.remove(self.cx, link, reason),
            LinksMail::CatchUp(link) => {
                let resume = LinksMail::Resume(link, Pause::Shard(self.cx.shard()));
                self.cx.outbox.send(link.shard, Body::Links(resume));
            }

            LinksMail::ImplicitXa {
                user,
                input,
                replays,
            } => self.branches().on_implicit(&user, *input, replays),
            LinksMail::Barrier(receipt) => self.cx.when_durable(Due::Settled(receipt)),

            // Changes to the set of queues and to their settings.
            LinksMail::QueueCreated(queue) => {
                if let Some(created) = self.topology.directory().by_id(queue)
                    && is_system_queue(created.name.as_str())
                {
                    self.cx.outbox.post(AgentMail::Start.into());
                }
                self.announce(self.on_queue_created(queue), deliver)
            }
            LinksMail::TemporaryCreated(queue, alias) => {
                let event = self.on_temporary_created(queue, alias);
                self.announce(event, deliver);
            }
            LinksMail::QueueDeleted(queue, name) => {
                self.links.browsers.on_queue_deleted(self.cx, queue);
                let event = self.on_queue_deleted(queue, &name);
                self.announce(event, deliver);
                self.links.tell_producers(self.cx, queue, || {
                    Answer::Ended(Error::deleted_queue(queue))
                })
            }
            LinksMail::QueueChanged(queue) => self.links.tell_producers(self.cx, queue, || {
                Answer::Producer(ProducerSignal::SettingsChanged)
            }),

            // The probe asks whether the queue is unused and can be deleted. A binding counts as a
            // use, because it would be deleted with the queue.
            LinksMail::Probe(queue) if self.is_bound(queue) => {}
            LinksMail::Probe(queue) => self.links.pass_probe(self.cx, queue),

            LinksMail::CloseOthers { session, but } => {
                let kept = but.control.connection;
                for id in self.links.other_connections(session, kept) {
                    deliver(self, id, Event::Superseded);
                }
                self.cx.outbox.send(
                    REGISTRY,
                    Body::Transactions(TransactionsMail::OthersClosed { but }),
                );
            }
        }
    }
}
