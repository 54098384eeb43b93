//! The [`Context`]: the time, settings, storage and outbox that all modules of a shard share.

mod advisories;
mod catalog;
mod cluster;
mod homes;
mod in_transit;
mod notices;
mod pending_answers;
mod producers;
mod read_lease;
mod rights;
mod tracer;
mod unroutable;

pub use catalog::Continuations;
pub use in_transit::{InTransit, TransitRecord};
pub(crate) use notices::Notice;
pub use notices::Notices;
pub use pending_answers::{CREDIT_TAG, PendingAnswers};
pub use producers::ProducerConnection;
pub use read_lease::ShardReadLease;
pub use unroutable::{DeadEnd, UnroutableMessage};

use crate::config::Config;
use crate::delivery_marker::DeliveryMarker;
use crate::mail::{
    Acknowledgement, Body, Closure, LanesMail, LinkRef, Members, REGISTRY, SubscriptionKey,
};
use crate::options::NetworkOptions;
use crate::outbox::Outbox;
use crate::storage::{Due, Storage};
use packhorse_access::{Access, Principal, Role};
use packhorse_catalog::{Catalog, Participant};
use packhorse_model::{
    Host, Now, QueueId, QueueKind, QueueName, Seed, ShardId, SortedMap, SortedSet,
};
use std::hash::BuildHasher;
use std::sync::Arc;

/// The state and services that all modules of a shard share. Most functions take it as `cx`.
pub struct Context {
    /// The time of the current turn.
    pub now: Now,
    /// The broker's settings.
    pub config: Arc<Config>,
    /// The users and their permissions.
    pub access: Arc<Access>,
    /// The settings of bridges and the cluster.
    pub network: Arc<NetworkOptions>,
    /// The other nodes of the cluster.
    pub members: Arc<Members>,
    /// The definitions that the cluster shares.
    pub catalog: Catalog,
    /// Registry only: this node's part in its cluster's log.
    pub log: Participant,
    /// Registry only: what waits for the decisions of `log`.
    pub continuations: Continuations,
    /// Until when this node may rely on its catalog.
    pub read_lease: ShardReadLease,
    /// Registry only, during an upgrade: the users whose definition differs between nodes.
    pub disputed_users: SortedSet<String>,
    /// During an upgrade: the durable subscriptions whose filters differ between nodes.
    pub disputed_subscriptions: SortedSet<SubscriptionKey>,
    /// Why this node refuses clients, or `None` while it accepts them.
    pub closure: Option<Closure>,
    /// Whether this broker has ever had a session with another.
    pub has_peers: bool,
    /// Registry only: the running replays, restores and handovers, which a drain must wait for.
    pub running_jobs: u64,
    /// The queue of this shard that each running replay or restore fills, by the job's id.
    pub job_targets: SortedMap<u64, QueueId>,
    /// The messages of deleted queues that another node may have too.
    pub in_transit: InTransit,
    /// The queues whose home is another node.
    pub remote_homes: homes::RemoteHomes,
    /// The confirms of this shard's producers that wait for several queues.
    pub pending_answers: PendingAnswers,
    /// Identifies this run to other brokers. It is the same on all shards.
    pub incarnation: u64,
    /// The secret seed of [`Context::random`], and the number of values that it has generated.
    pub entropy: (Seed, u64),
    /// See [`crate::options::Options::javax_exceptions`].
    pub javax_exceptions: bool,
    /// See [`crate::options::Options::populates_user_id`].
    pub populates_user_id: bool,
    /// See [`crate::options::Options::stomp_rabbitmq_topics`].
    pub stomp_rabbitmq_topics: bool,
    /// See [`crate::options::Options::stomp_bare_topics`].
    pub stomp_bare_topics: bool,
    /// See [`crate::options::Options::amqp_rabbitmq_outcomes`].
    pub amqp_rabbitmq_outcomes: bool,
    /// See [`crate::options::Options::is_unoptimized`].
    pub is_unoptimized: bool,
    /// See [`crate::options::Options::artemis_addresses`].
    pub artemis_addresses: bool,
    /// See [`crate::options::Options::classic_cron`].
    pub classic_cron: bool,
    /// See [`crate::options::Options::prefixes`].
    pub prefixes: crate::options::AddressPrefixes,
    /// Spans that await export. `None` without tracing.
    pub spans: Option<tracer::Tracer>,
    /// See [`crate::options::Options::crashed_queue`].
    pub crashed_queue: Option<QueueId>,
    /// Tells the crash handler which queue is delivering.
    pub delivery_marker: DeliveryMarker,
    /// The counters of the rate-limited log.
    pub notices: Notices,
    /// Who has sent the messages whose heads have a producer's key.
    pub producers: producers::Producers,
    /// The latest messages that no queue took.
    pub unroutable: unroutable::Unroutable,
    /// The advisories that somebody subscribes to.
    pub advisories: crate::mail::Interest,
    /// The turn's batch, and what waits for the store.
    pub storage: Storage,
    /// The effects, mail and local events that wait to be delivered.
    pub outbox: Outbox,
}

impl Context {
    /// Returns this shard's id.
    pub fn shard(&self) -> ShardId {
        self.outbox.shard()
    }

    /// Returns whether this shard owns `queue`.
    pub fn owns(&self, queue: QueueId) -> bool {
        self.outbox.owner(queue) == self.shard()
    }

    /// Returns broker time in milliseconds, which continues across restarts.
    pub fn broker_ms(&self) -> u64 {
        self.storage.broker_ms(self.now)
    }

    /// Returns a number that cannot be predicted without the node's seed.
    pub fn random(&mut self) -> u64 {
        let (seed, generated) = &mut self.entropy;
        *generated += 1;
        seed.hash_one((self.incarnation, self.outbox.shard(), *generated))
    }

    /// Returns whether `name` is a temporary destination that `user` may use without a permission.
    ///
    /// Temporary names cannot be guessed, so knowing one is enough to send replies to it. This
    /// holds for every role except viewers.
    pub fn may_use_temporary(&self, user: &Principal, name: &QueueName) -> bool {
        name.is_temporary()
            && self
                .access
                .role(user)
                .is_some_and(|role| role != Role::Viewer)
    }

    /// Returns whether the broker must conceal from `user` whether the destination `name` exists.
    ///
    /// This applies to a user who has no right on the name. The exception is the default virtual
    /// host `/`, whose names are not concealed from users who have access to that host.
    pub fn hides(&self, user: &Principal, name: &str) -> bool {
        if !self.access.rights(user, name).is_empty() {
            return false;
        }

        let host = Host::of(name);
        let sees_all_names =
            host.is_default() && self.access.authorize_host(user, host.prefix()).is_ok();
        !sees_all_names
    }

    /// Returns whether the other nodes of the cluster must be told about `queue`. This holds for
    /// subscriptions and the queues of virtual topics, which receive messages published on any
    /// node.
    pub fn must_propagate(&self, queue: QueueId) -> bool {
        self.network.cluster.is_some()
            && (queue.has_virtual_topic() || queue.kind() == QueueKind::Subscription)
    }

    /// Like [`Context::when_durable`], but also waits until the connected nodes have stored the
    /// subscription.
    pub fn when_propagated(&mut self, queue: QueueId, link: Option<LinkRef>, due: Due) {
        self.outbox.send(
            REGISTRY,
            Body::Lanes(LanesMail::Propagate(Box::new(Acknowledgement {
                queue,
                link,
                due,
            }))),
        );
    }

    /// Sends mail once everything that this shard has written so far is durable.
    pub fn send_when_durable(&mut self, to: ShardId, body: Body) {
        self.when_durable(Due::mail(to, body));
    }

    /// Sends `due` once everything that this shard has written so far is durable.
    pub fn when_durable(&mut self, due: Due) {
        self.storage.when_durable(due, &mut self.outbox);
    }
}
