//! The interface between the runtime and a durable store.

use crate::catalog_log::LogRequests;
use crate::config::ServeConfig;
use crate::exit::ExitReason;
use crate::network::Network;
use crate::postgres::Holder;
use crate::ready::Ready;
use crate::replica::Membership;
use crate::shards::Event;
use packhorse_auth::Accounts;
use packhorse_http::{Gateway, Node};
use packhorse_model::{BrokerId, ShardId};
use packhorse_net::{Bound, Mailbox};
use packhorse_store::{Failure, Store};
use std::cell::Cell;
use std::net::SocketAddr;
use std::os::fd::RawFd;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender};
use std::time::{Duration, Instant};

/// A store that the broker can serve from; see [`serve_from`](crate::serve_from).
///
/// `open`, `shutdown` and `drop` may block for any length of time: the runtime still honors signals
/// and its shutdown timeout. A backend that is dropped without `shutdown` must keep everything that
/// it reported durable.
pub trait Backend: Send + 'static {
    /// What a shard's thread needs in order to create its store.
    type Handle: Send + 'static;
    /// One shard's store. It never leaves the shard's thread.
    type Store: Store;

    /// Returns the most file descriptors that the backend will hold, given the limit of the
    /// process. Connections are refused before they can use these.
    fn descriptor_budget(&self, limit: u64) -> u64;

    /// Checks that the store can be used, before users are loaded and HTTP is served. It may block
    /// as well.
    ///
    /// # Errors
    /// Why the process must exit.
    fn connect(&mut self, _config: &ServeConfig) -> Result<(), ExitReason> {
        Ok(())
    }

    /// Returns this process's place in a replica set, once it is connected.
    fn membership(&self) -> Option<Arc<Membership>> {
        None
    }

    /// Opens and recovers the store. Meanwhile HTTP reports that the broker is not ready, and AMQP
    /// is not served.
    ///
    /// # Errors
    /// Why the process must exit.
    fn open(
        &mut self,
        config: &ServeConfig,
        context: &OpenContext<'_>,
    ) -> Result<Opened<Self::Handle>, ExitReason>;

    /// Returns a descriptor that becomes readable when the shard must poll its store.
    fn descriptor(_handle: &Self::Handle) -> Option<RawFd> {
        None
    }

    /// Creates a shard's store, on the shard's thread.
    fn store(handle: Self::Handle) -> Self::Store;

    /// Makes all submitted batches durable and closes the store.
    ///
    /// # Errors
    /// The store has failed.
    fn shutdown(&mut self) -> Result<(), Failure>;
}

/// The result of [`Backend::open`].
pub struct Opened<H> {
    pub(crate) broker: BrokerId,
    pub(crate) messages: u64,
    /// False only if the store is known to have no queue, not even one of retained messages.
    pub(crate) has_queues: bool,
    pub(crate) handles: Vec<H>,
    pub(crate) holder: Option<Arc<Holder>>,
    /// The catalog log that belongs to the store. Without one, a node keeps a Raft log in memory.
    pub(crate) catalog_log: Option<LogRequests>,
    /// When a standby stopped waiting and began to recover.
    pub(crate) claimed_at: Option<Instant>,
    /// The queue that the previous run was delivering from when it crashed.
    pub(crate) crashed_queue: Option<packhorse_model::QueueId>,
}

impl<H> Opened<H> {
    /// Takes the store's identity, the number of recovered messages, and one handle per shard in
    /// shard order.
    pub fn new(broker: BrokerId, messages: u64, handles: Vec<H>) -> Opened<H> {
        Opened {
            broker,
            messages,
            has_queues: true,
            handles,
            holder: None,
            catalog_log: None,
            claimed_at: None,
            crashed_queue: None,
        }
    }
}

/// The parts of the process that exist before the store is open.
#[derive(Clone)]
pub(crate) struct Services {
    pub(crate) mailboxes: Arc<[Arc<Mailbox>]>,
    pub(crate) node: Arc<Node>,
    pub(crate) gateway: Arc<Gateway>,
    pub(crate) accounts: Arc<Accounts>,
    pub(crate) network: Arc<Network>,
    /// The actual addresses of the optional listeners, by setting.
    pub(crate) layered: Vec<(&'static str, Vec<SocketAddr>)>,
    pub(crate) http: SocketAddr,
    pub(crate) https: Option<SocketAddr>,
    pub(crate) events: Sender<Event>,
}

/// The runtime's services for [`Backend::open`].
pub struct OpenContext<'a> {
    pub(crate) services: Services,
    /// The sockets for messaging clients, by scheme.
    pub(crate) sockets: Vec<(&'static str, &'a Bound)>,
    /// What a process announces that is ready without a store.
    pub(crate) ready: Ready,
    pub(crate) origin: Instant,
    pub(crate) events: &'a Receiver<Event>,
    pub(crate) canceled: Cell<bool>,
}

impl OpenContext<'_> {
    /// Returns the instant from which the shards count monotonic time; see [`Store::clock`].
    pub fn origin(&self) -> Instant {
        self.origin
    }

    /// Returns the function to call, from any thread, whenever [`Store::poll`] has something new
    /// for a shard.
    pub fn waker(&self) -> Arc<dyn Fn(ShardId) + Send + Sync> {
        let mailboxes = Arc::clone(&self.services.mailboxes);
        Arc::new(move |shard| mailboxes[usize::from(shard.0)].wake())
    }

    /// Waits up to `timeout` and returns whether a signal has canceled the start. A backend that
    /// retries pauses here.
    pub fn wait_canceled(&self, timeout: Duration) -> bool {
        // No shard runs yet, so every event is a request to stop.
        if !self.canceled.get() && self.events.recv_timeout(timeout).is_ok() {
            self.canceled.set(true);
        }
        self.canceled.get()
    }
}
