//! The shard threads, and what they report to the rest of the process.

use crate::allocator::release_all_free_memory;
use crate::backend::Backend;
use crate::catalog_log::LogRequests;
use crate::clock;
use crate::config::ServeConfig;
use crate::exit::ExitReason;
use crate::logging;
use crate::network::Network;
use crate::postgres::Holder;
use crate::registry::{BASE_ID, Registry};
use crate::replica::Membership;
use packhorse_auth::{Accounts, Checker};
use packhorse_broker::{
    Forward, Level, LoginCheck, NetworkReply, Options, Reply, Shard, SharedDefinitions,
};
use packhorse_catalog::log::LogRequest;
use packhorse_http::Gateway;
use packhorse_model::{ConnectionId, Now, Seed, ShardId};
use packhorse_net::{HandshakeLimits, Host, Limits, Mailbox, Post, Reactor, ShardPoll};
use packhorse_store::Store;
use std::io;
use std::os::fd::BorrowedFd;
use std::sync::mpsc::Sender;
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Time that a closing connection has to take its last bytes.
const LINGER: Duration = Duration::from_secs(1);
/// Interval between progress lines during a long start.
pub(crate) const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// What the lifecycle thread waits for.
pub(crate) enum Event {
    ShardRecovered,
    ShardStopped,
    /// A graceful shutdown is still storing non-persistent messages.
    ShutdownProgress,
    /// Shut down gracefully.
    Shutdown,
    /// Exit without a graceful shutdown.
    Exit(ExitReason),
}

/// The process as the reactors see it.
pub(crate) struct Process {
    pub(crate) origin: Instant,
    pub(crate) accounts: Arc<Accounts>,
    pub(crate) checker: Checker,
    pub(crate) gateway: Arc<Gateway>,
    pub(crate) network: Arc<Network>,
    pub(crate) registry: Arc<Registry>,
    pub(crate) events: Sender<Event>,
    pub(crate) holder: Option<Arc<Holder>>,
    pub(crate) membership: Option<Arc<Membership>>,
    pub(crate) catalog_log: LogRequests,
    pub(crate) handshake_limits: HandshakeLimits,
}

impl Process {
    fn send(&self, event: Event) {
        // The receiver is gone only when the process is exiting.
        let _ = self.events.send(event);
    }
}

impl Host for Process {
    fn now(&self) -> Now {
        clock::now(self.origin)
    }

    fn unsent_bytes(&self, socket: BorrowedFd<'_>) -> usize {
        packhorse_os::unsent_bytes(&socket).unwrap_or(0)
    }

    fn reply(&self, id: u64, reply: Reply) {
        if let Reply::Network(NetworkReply::Leaving) = reply {
            self.network.note_drain();
        }
        let is_for_runtime = id > BASE_ID;
        if is_for_runtime {
            self.registry.reply(id, reply)
        } else {
            self.gateway.reply(id, reply)
        }
    }

    fn log(&self, shard: ShardId, level: Level, connection: Option<ConnectionId>, text: &str) {
        let connection = connection.map(tracing::field::display);
        let shard = shard.0;
        // Escaping here as well keeps the message safe after a JSON reader has decoded it.
        let text = logging::one_line(text);
        match level {
            Level::Debug => tracing::debug!(shard, connection, "{text}"),
            Level::Info => tracing::info!(shard, connection, "{text}"),
            Level::Warn => tracing::warn!(shard, connection, "{text}"),
            Level::Error => tracing::error!(shard, connection, "{text}"),
        }
    }

    fn check_login(&self, check: LoginCheck, mailbox: &Arc<Mailbox>) {
        let mailbox = Arc::clone(mailbox);
        self.checker.check(check.attempt.clone(), move |verdict| {
            mailbox.post(Post::Mail(check.answer(verdict)))
        });
    }

    fn requires_login(&self) -> bool {
        !self.accounts.access().is_open()
    }

    fn node_connections(&self) -> usize {
        if self.network.is_clustered() {
            crate::descriptors::NODE_CONNECTIONS
        } else {
            0
        }
    }

    fn node_handshakes(&self) -> Option<HandshakeLimits> {
        self.network.is_clustered().then_some(self.handshake_limits)
    }

    fn may_serve(&self) -> bool {
        match (&self.holder, &self.membership) {
            (Some(holder), _) => holder.await_valid_lease(),
            (None, Some(membership)) => membership.may_serve(),
            (None, None) => true,
        }
    }

    fn forward(&self, forward: Forward, mailbox: &Arc<Mailbox>) {
        self.holder
            .as_ref()
            .expect("only a holder shares a database")
            .forward_for_shard(forward, mailbox);
    }

    fn request_from_log(&self, request: LogRequest) {
        (self.catalog_log)(request);
    }

    fn shutdown_progressed(&self) {
        self.send(Event::ShutdownProgress);
    }

    fn stopped(&self, _shard: ShardId) {
        self.send(Event::ShardStopped);
    }

    fn store_failed(&self, what: &str) {
        match (&self.holder, &self.membership) {
            // The lease reports its own end, once it has ruled out a rewind and released the node.
            (Some(holder), _) => holder
                .lease
                .fail(packhorse_sql::ErrorKind::Failed.error(what)),
            (None, Some(membership)) => self.send(Event::Exit(membership.fail_journal(what))),
            (None, None) => self.send(Event::Exit(ExitReason::store_failed(what))),
        }
    }
}

/// Starts one thread per shard, which recovers the shard and then runs its reactor.
pub(crate) fn spawn<B: Backend>(
    config: &ServeConfig,
    options: &Options,
    connections: usize,
    shard_polls: Vec<ShardPoll>,
    handles: Vec<B::Handle>,
    process: &Arc<Process>,
) -> io::Result<Vec<JoinHandle<()>>> {
    assert_eq!(
        handles.len(),
        shard_polls.len(),
        "the backend must return one handle per shard"
    );

    let broker = Arc::new(config.broker.clone());
    let (low, high) = uuid::Uuid::new_v4().as_u64_pair();
    let limits = Limits {
        connections,
        linger: LINGER,
    };

    let shared = Arc::new(OnceLock::new());
    let mut threads = Vec::new();
    for ((shard_poll, handle), index) in shard_polls.into_iter().zip(handles).zip(0..) {
        let broker = Arc::clone(&broker);
        let process = Arc::clone(process);
        let shared = Arc::clone(&shared);
        if let Some(descriptor) = B::descriptor(&handle) {
            shard_poll.watch(descriptor)?;
        }
        let options = options.clone();
        let busy_poll = config.busy_poll();

        let run = move || {
            let store = B::store(handle);
            #[cfg(feature = "failpoints")]
            let seen = crate::failpoints::Seen::default();
            #[cfg(feature = "failpoints")]
            let store = crate::failpoints::WatchedStore::new(store, seen.clone());
            let mut shard =
                Shard::new(broker, ShardId(index), Seed(low, high), store).with_options(options);

            recover(&mut shard, process.origin, shared);
            crate::delivering::register(shard.delivery_marker().clone());
            process.send(Event::ShardRecovered);

            #[cfg(feature = "failpoints")]
            let shard = crate::failpoints::WatchedMachine::new(shard, seen);
            let reactor = Reactor::new(shard_poll, shard, Arc::clone(&process), limits)
                .with_busy_poll(busy_poll);
            if let Err(error) = reactor.run() {
                process.send(Event::Exit(ExitReason::system("poll sockets", &error)));
            }
        };

        threads.push(
            std::thread::Builder::new()
                .name(format!("shard-{index}"))
                .spawn(run)?,
        );
    }
    Ok(threads)
}

/// Recovers a shard. Shard 0 puts the definitions that all share into `shared`, which this consumes,
/// so that the first snapshot does not stay in memory after later changes.
fn recover(
    shard: &mut Shard<impl Store>,
    origin: Instant,
    shared: Arc<OnceLock<SharedDefinitions>>,
) {
    read_store(shard, origin, &shared);
    if shard.id() == ShardId(0) {
        shared.get_or_init(|| shard.snapshot_shared());
    }
}

fn read_store(
    shard: &mut Shard<impl Store>,
    origin: Instant,
    shared: &OnceLock<SharedDefinitions>,
) {
    let mut logged = Instant::now();
    let mut queues = 0;
    release_all_free_memory();

    loop {
        let now = clock::now(origin);
        let progress = if shard.id() == ShardId(0) {
            shard.recover_step(now, None)
        } else {
            shard.recover_step(now, Some(&|| shared.wait().clone()))
        };

        // A table that grows into freed pages would keep its unused capacity resident.
        if progress.queues != queues || progress.done {
            queues = progress.queues;
            release_all_free_memory();
        }
        if progress.done {
            return;
        }

        if logged.elapsed() >= PROGRESS_INTERVAL {
            logged = Instant::now();
            let shard = shard.id().0;
            tracing::info!(
                shard,
                "recovering: {} messages in {} queues so far",
                progress.entries,
                progress.queues
            );
        }
    }
}
