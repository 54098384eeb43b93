//! The [`Context`]: the time, settings, storage and outbox that all modules of a shard share.

mod advisories;
mod catalog;
mod cluster;
mod cluster_state;
mod notices;
mod producers;
mod read_lease;
mod rights;

pub use cluster_state::ClusterState;
pub(crate) use notices::Notice;
pub use producers::{ProducerConnection, Producers};
pub use read_lease::ShardReadLease;

use crate::config::Config;
use crate::mail::{Acknowledgement, Body, Interest, LanesMail, LinkRef, Members, REGISTRY};
use crate::options::NetworkOptions;
use crate::outbox::Outbox;
use crate::storage::{Due, Storage};
use catalog::Continuations;
use notices::Notices;
use packhorse_access::{Access, Principal};
use packhorse_catalog::{Catalog, Holder, Mode, Participant};
use packhorse_model::{Host, Now, QueueId, QueueKind, QueueName, Seed, ShardId};
use packhorse_store::Store;
use packhorse_store::Ticket;
use std::hash::BuildHasher;
use std::sync::Arc;

/// What every turn needs: the time, settings, storage and mail. Most functions take it as `cx`.
///
/// State that only some modules use belongs to one of them, and not here.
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
    /// This node's state in its cluster.
    pub cluster: ClusterState,
    /// The definitions that the cluster shares.
    pub catalog: Catalog,
    /// Registry only: this node's part in its cluster's log.
    pub log: Participant,
    /// The turn's batch, and what waits for the store.
    pub storage: Storage,
    /// The effects, mail and local events that wait to be delivered.
    pub outbox: Outbox,

    /// Registry only: what waits for the decisions of `log`.
    continuations: Continuations,
    /// Until when this node may rely on its catalog.
    read_lease: ShardReadLease,
    incarnation: u64,
    /// The secret seed of [`Context::random`].
    seed: Seed,
    /// The number of values that [`Context::random`] has generated.
    generated: u64,
    /// The counters of the rate-limited log.
    notices: Notices,
    producers: Producers,
    advisories: Interest,
}

impl Context {
    /// Creates the context of the shard `id`, with default options and without users.
    pub fn new(config: Arc<Config>, id: ShardId, seed: Seed, store: &impl Store) -> Context {
        let holder = Holder {
            node: store.broker(),
            run: seed.hash_one((store.broker(), store.run())).max(1),
        };
        Context {
            now: Now::default(),
            access: Arc::default(),
            network: Arc::default(),
            members: Arc::default(),
            cluster: ClusterState::default(),
            catalog: Catalog::new(store.broker()),
            log: Participant::new(holder, &config.broker_name),
            storage: Storage::new(&config, id, store),
            outbox: Outbox::new(id, config.shards),
            continuations: Continuations::default(),
            read_lease: ShardReadLease::new(Mode::Single),
            incarnation: holder.run,
            seed,
            generated: 0,
            notices: Notices::default(),
            producers: Producers::default(),
            advisories: Interest::default(),
            config,
        }
    }

    /// Returns the number that identifies this run to other brokers. It is the same on all shards.
    pub fn incarnation(&self) -> u64 {
        self.incarnation
    }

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
        self.generated += 1;
        self.seed
            .hash_one((self.incarnation, self.outbox.shard(), self.generated))
    }

    /// Returns a hash of a message id or correlation id that no client can predict.
    pub fn hash_id(&self, id: &[u8]) -> u64 {
        self.seed.hash_one(id)
    }

    /// Returns whether `name` is a temporary destination that `user` may use without a permission.
    ///
    /// Temporary names cannot be guessed, so knowing one is enough to send replies to it. This
    /// holds for whoever [may use them at all](Access::may_use_temporaries).
    pub fn may_use_temporary(&self, user: &Principal, name: &QueueName) -> bool {
        name.is_temporary() && self.access.may_use_temporaries(user)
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

    /// Sends `due` at once if the batch with this ticket is durable, and else as [`Self::when_durable`].
    pub fn send_once_stored(&mut self, ticket: Ticket, due: Due) {
        if ticket <= self.storage.durable() {
            due.send(&mut self.outbox);
        } else {
            self.when_durable(due);
        }
    }

    /// Sends `due` once everything that this shard has written so far is durable.
    pub fn when_durable(&mut self, due: Due) {
        self.storage.when_durable(due, &mut self.outbox);
    }
}
