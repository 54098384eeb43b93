//! The steps from start-up to shutdown. Any of them may block; `serve` supervises them from another
//! thread.
//!
//! Start-up: bind ports, serve HTTP, open the store, recover the shards, import definitions, accept
//! AMQP, announce readiness. Shutdown: withdraw readiness, stop the shards, stop HTTP, close the store.

use crate::allocator::{RELEASE_INTERVAL, release_all_free_memory, release_free_memory};
use crate::backend::{Backend, OpenContext, Opened, Services};
use crate::config::{ServeConfig, broker_options};
use crate::exit::ExitReason;
use crate::network::{Network, Reachable};
use crate::ready::{self, Ready, ReadyFile};
use crate::registry::Registry;
use crate::reload::{Reloadable, Reloader};
use crate::replica::{self, Membership, Recipient};
use crate::shards::{self, Event, Process};
use crate::{catalog_log, definitions, descriptors, listeners, postgres, signals, tls, users};
use packhorse_auth::Accounts;
use packhorse_broker::{NetworkCommand, Protocol};
use packhorse_http::{Gateway, HttpLimits, Node, Phase, Server};
use packhorse_net::{Bound, Handshaker, Mailbox, Post};
use packhorse_tls::SharedServerTls;
use sd_notify::NotifyState;
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Time that a shard has to answer an HTTP request.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a node that waits for its cluster looks for a request to exit.
const EXIT_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Interval between attempts to write the ready file to a full disk.
const READY_FILE_RETRY: Duration = Duration::from_millis(250);

/// A broker whose shards are running.
pub(crate) struct Running {
    http: Server,
    handshaker: Option<Handshaker>,
    node: Arc<Node>,
    mailboxes: Arc<[Arc<Mailbox>]>,
    shards: Vec<JoinHandle<()>>,
    events: Receiver<Event>,
    ready: Ready,
    /// With what takes the clients of the other members.
    replica_set: Option<(Arc<Membership>, Recipient)>,
}

impl Running {
    /// Starts the broker, up to accepting AMQP connections.
    pub(crate) fn start<B: Backend>(
        config: &ServeConfig,
        backend: &mut B,
        node: Arc<Node>,
        sender: Sender<Event>,
        events: Receiver<Event>,
        reloader: Reloader,
    ) -> Result<Running, ExitReason> {
        let started = Instant::now();
        if let Some(path) = &config.ready_file {
            ready::remove_if_dead(path);
        }

        // Bind all ports first, so that a port in use fails the start before a long recovery.
        let tls = tls::start(&config.effective)?;
        let amqp = listeners::bind_amqp(config)?;
        let (http, http_address) = listeners::open_http(config.http)?;
        let (https, https_address) = listeners::open_https(&config.effective)?.unzip();
        let layered = listeners::Layered::bind(&config.effective)?;
        let shard_polls = packhorse_net::shard_polls(config.broker.shards)
            .map_err(|error| ExitReason::system("create event loops", &error))?;
        let connections =
            descriptors::connection_limits(config, |limit| backend.descriptor_budget(limit));

        let mailboxes = shard_polls[0].mailboxes();
        let admission = shard_polls[0].admission();

        // Load the users, which may be in the database, before anything is served.
        backend.connect(config)?;
        let membership = backend.membership();
        let (accounts, checker) = users::start(
            &config.effective,
            membership.clone(),
            Arc::clone(&mailboxes),
        )?;
        node.set_users(Arc::clone(&accounts), checker.clone());
        if let Some(membership) = &membership {
            node.set_replica_set(Arc::clone(membership) as _);
        }

        let sockets = layered.sockets(&amqp);
        let mut bound =
            Vec::from_iter(sockets.iter().map(|(scheme, one)| (*scheme, one.address())));
        bound.push(("http", http_address));
        bound.extend(https_address.map(|address| ("https", address)));

        let addresses = bound.iter().map(|(_, address)| *address);
        users::check_exposure(&config.effective, &accounts, addresses)?;
        if let Some(membership) = &membership {
            replica::publish_addresses(membership, &config.effective, &bound);
        }
        node.set_listeners(bound);

        let reachable = Reachable {
            plain: amqp.iter().map(Bound::address).collect(),
            tls: layered.amqps(),
        };
        node.set_amqp_addresses(reachable.plain.clone(), reachable.tls.clone());
        let network = Arc::new(Network::new(&config.effective, reachable)?);
        let registry = Arc::new(Registry::new(Arc::clone(&mailboxes[0])));
        let sharing = users::share(&config.effective, &accounts, &registry, &network);

        // Serve HTTP, so that health checks and operators can follow the recovery.
        let gateway = gateway(config, Arc::clone(&mailboxes), Arc::clone(&network));
        let https = https.zip(tls.clone());
        let http = start_http(config, &node, &gateway, http, https, connections.http)?;
        #[cfg(feature = "failpoints")]
        {
            crate::failpoints::from_environment().map_err(ExitReason::Config)?;
            node.set_failpoints(crate::failpoints::registry());
            tracing::warn!("a build for tests: failpoints are at /api/v1/failpoints");
        }

        // Reloads begin before the store is open, because a standby can wait for that indefinitely.
        // New address rules then wait in the mailboxes, ahead of any client.
        let mut reloadable = reloadable_parts(&node, &mailboxes, &network, &accounts, tls.as_ref());
        if let Some(membership) = &membership {
            membership.set_reloader(&reloader);
            reloadable.push(Box::new(Arc::clone(membership)));
        }
        reloader
            .start(config.effective.clone(), reloadable, Arc::clone(&node))
            .map_err(|error| ExitReason::system("start the reload thread", &error))?;

        // Open the store. A standby waits here for its lease, and a follower until it leads.
        let services = Services {
            mailboxes,
            node,
            gateway,
            accounts,
            network,
            layered: layered.settings(),
            http: http_address,
            https: https_address,
            events: sender,
        };
        let mut ready = Ready {
            amqp: amqp.iter().map(Bound::address).collect(),
            layered: layered.addresses(),
            http: http_address,
            https: https_address,
            data: config.data.clone(),
            messages: 0,
            recovery_ms: 0,
        };
        let origin = Instant::now();
        let context = OpenContext {
            services,
            sockets,
            ready: ready.clone(),
            origin,
            events: &events,
            canceled: false.into(),
        };
        let Opened {
            broker,
            messages,
            has_queues,
            handles,
            holder,
            catalog_log,
            claimed_at,
            crashed_queue,
        } = backend.open(config, &context)?;

        // This process now owns the store, so an existing ready file is stale even if its pid is in
        // use.
        if let Some(path) = &config.ready_file {
            let _ = std::fs::remove_file(path);
        }
        if let Ok(Event::Exit(reason)) = events.try_recv() {
            return Err(reason);
        } else if context.canceled.get() {
            return Err(ExitReason::Stopped);
        }

        let catalog_log = catalog_log.unwrap_or_else(|| catalog_log::in_memory(&context.services));
        let Services {
            mailboxes,
            node,
            gateway,
            accounts,
            network,
            events: sender,
            ..
        } = context.services;
        let accepts_clients = holder.as_ref().is_none_or(|holder| !holder.is_adopter());
        if let Some(holder) = &holder {
            ready.data = holder.lease.database().to_string().into();
        }
        node.set_broker_id(uuid::Uuid::from_bytes(broker.0).to_string());

        // Start the shards, which recover their queues.
        let mut options = broker_options(&config.effective);
        options.network = network.subscribe(&mailboxes[0]);
        options.crashed_queue = crashed_queue;
        let process = Arc::new(Process {
            origin,
            accounts,
            checker,
            gateway,
            registry,
            network,
            holder,
            membership: membership.clone(),
            catalog_log,
            handshake_limits: listeners::handshake_limits(&config.effective, connections.amqp),
            events: sender,
        });
        let shards = shards::spawn::<B>(
            config,
            &options,
            connections.amqp,
            shard_polls,
            handles,
            &process,
        )
        .map_err(|error| ExitReason::system("start the shard threads", &error))?;
        await_recovery(&events, shards.len())?;

        if let Some(sharing) = sharing {
            users::follow(sharing, &process.accounts)?;
        } else if let Some(database) = postgres::database(&config.effective)? {
            users::follow_table(&database, &process.accounts, &process.registry)?;
        }

        if process.network.is_clustered() {
            await_verification(&process.registry, &events, messages > 0)?;
        }

        if let Some(file) = &config.effective.definitions {
            definitions::import(file, has_queues, &process, &events)?;
        }

        // Accept clients. An adopter drops its listeners instead.
        let (amqp, mut layered) = if accepts_clients {
            (amqp, layered)
        } else {
            Default::default()
        };
        ready.amqp = amqp.iter().map(Bound::address).collect();
        let amqp = layered.take_amqp(&config.effective, amqp)?;
        mailboxes[0].post(Post::Listen(listeners::open(amqp, Protocol::Amqp10)?));

        ready.layered = layered.addresses();
        ready.messages = messages;
        ready.recovery_ms = claimed_at.unwrap_or(started).elapsed().as_millis() as u64;

        let layers = layered.layers(&config.effective, tls.as_ref())?;
        let handshaker = layered.start(
            &config.effective,
            tls.as_ref(),
            admission,
            connections.amqp,
            process,
        )?;
        let recipient = handshaker.as_ref().map(|handshaker| Recipient {
            node: Arc::clone(&node),
            handshaker: handshaker.mailbox(),
            layers,
            http: http.relayed_clients(),
        });
        Ok(Running {
            replica_set: membership.zip(recipient),
            http,
            handshaker,
            node,
            mailboxes,
            shards,
            events,
            ready,
        })
    }

    /// Announces readiness, serves until a shutdown is requested, and shuts down gracefully.
    /// `on_progress` is called whenever the shutdown's timeout must begin again.
    pub(crate) fn run(
        mut self,
        config: &ServeConfig,
        backend: &mut impl Backend,
        on_progress: impl Fn(),
    ) -> Result<(), ExitReason> {
        self.serve(config)?;

        self.node.enter(Phase::Stopping);
        // After a hand-over the process goes on, and a service manager must not wait for its end.
        if self.replica_set.is_none() || signals::is_shutdown_requested() {
            ready::notify(&[NotifyState::Stopping]);
        }
        if let Some(handshaker) = self.handshaker.take() {
            handshaker.stop();
        }

        // The last quarter of the timeout is left for the store.
        let stopped = self.stop_shards(config.shutdown_timeout() * 3 / 4, on_progress)?;
        for mailbox in self.mailboxes.iter() {
            mailbox.post(Post::Exit);
        }
        if stopped {
            // A panic in a shard would have aborted the process.
            for thread in self.shards {
                let _ = thread.join();
            }
        }

        self.http.stop();
        backend
            .shutdown()
            .map_err(|failure| ExitReason::store_failed(&failure.what))
    }

    /// Announces readiness and waits for a shutdown request. Meanwhile it returns free memory to
    /// the system, and retries a ready file that could not be written.
    fn serve(&self, config: &ServeConfig) -> Result<(), ExitReason> {
        release_all_free_memory();
        self.node.enter(Phase::Ready);
        if let Some((membership, recipient)) = &self.replica_set {
            membership.begin_serving(recipient.clone());
        }

        let mut file = config
            .ready_file
            .as_deref()
            .map(|path| ReadyFile::create(path, &self.ready))
            .transpose()?;
        self.ready.announce();

        loop {
            let written = file.as_mut().is_none_or(ReadyFile::ensure_written);
            let timeout = if written {
                RELEASE_INTERVAL
            } else {
                READY_FILE_RETRY
            };
            if let Some(Event::Shutdown) = self.next_event(timeout)? {
                return Ok(());
            }
            release_free_memory();
        }
    }

    /// Asks all shards to stop. Returns false if they make no progress for `timeout`.
    fn stop_shards(&self, timeout: Duration, on_progress: impl Fn()) -> Result<bool, ExitReason> {
        for mailbox in self.mailboxes.iter() {
            mailbox.post(Post::Stop);
        }

        let mut progressed = Instant::now();
        let mut running = self.shards.len();
        while running > 0 {
            let Some(event) = self.next_event(timeout.saturating_sub(progressed.elapsed()))? else {
                tracing::warn!(
                    "{running} shards did not stop within {timeout:?}: closing their connections"
                );
                return Ok(false);
            };

            match event {
                Event::ShardStopped => running -= 1,
                Event::ShutdownProgress => {
                    progressed = Instant::now();
                    on_progress();
                }
                _ => {}
            }
        }
        Ok(true)
    }

    /// Waits for the next event. Returns `None` after `timeout`, and an error if the broker must
    /// exit.
    fn next_event(&self, timeout: Duration) -> Result<Option<Event>, ExitReason> {
        match self.events.recv_timeout(timeout) {
            Ok(Event::Exit(reason)) => {
                if let ExitReason::Storage(what) = &reason {
                    self.node.enter(Phase::Failed(what.clone()));
                }
                Err(reason)
            }
            event => Ok(event.ok()),
        }
    }
}

/// Serves the management API on these listeners, with at most `connections` at once.
fn start_http(
    config: &ServeConfig,
    node: &Arc<Node>,
    gateway: &Arc<Gateway>,
    http: TcpListener,
    https: Option<(TcpListener, SharedServerTls)>,
    connections: usize,
) -> Result<Server, ExitReason> {
    let monitoring = crate::monitoring::options(&config.effective)
        .map_err(|error| ExitReason::Config(error.0))?;
    node.set_monitoring(monitoring);

    let limits = HttpLimits {
        connections,
        ..HttpLimits::default()
    };
    Server::start(http, https, Arc::clone(gateway), Arc::clone(node), limits)
        .map_err(|error| ExitReason::system("start HTTP", &error))
}

/// Returns the parts of every broker that can change while it runs.
fn reloadable_parts(
    node: &Arc<Node>,
    mailboxes: &Arc<[Arc<Mailbox>]>,
    network: &Arc<Network>,
    accounts: &Arc<Accounts>,
    tls: Option<&SharedServerTls>,
) -> Vec<Box<dyn Reloadable>> {
    let rules = crate::addresses::Reload(Arc::clone(mailboxes));
    let mut reloadable: Vec<Box<dyn Reloadable>> = vec![
        Box::new(Arc::clone(network)),
        Box::new(Arc::clone(accounts)),
        Box::new(rules),
    ];
    if let Some(tls) = tls {
        node.set_tls(tls.clone());
        reloadable.push(Box::new(tls.clone()));
    }
    reloadable
}

/// Creates the gateway through which the management API sends commands to the shards.
fn gateway(
    config: &ServeConfig,
    mailboxes: Arc<[Arc<Mailbox>]>,
    network: Arc<Network>,
) -> Arc<Gateway> {
    // A node first waits for its catalog log, and then says why a change has failed.
    let mut timeout = COMMAND_TIMEOUT;
    if network.is_clustered() || postgres::is_configured(&config.effective) {
        timeout +=
            Duration::from_millis(packhorse_catalog::REQUEST_TIMEOUT_MS) * network.time_scale();
    }
    if network.is_clustered() {
        timeout += Duration::from_millis(packhorse_catalog::MAX_SLOWNESS_MS);
    }

    Arc::new(Gateway::new(
        config.broker.shards,
        timeout,
        move |shard, id, command| {
            network.observe(&command);
            mailboxes[usize::from(shard.0)].post(Post::Admin { id, command });
        },
    ))
}

/// Waits until each shard has reported its recovery. The only other event before readiness is a
/// request to exit.
fn await_recovery(events: &Receiver<Event>, shards: usize) -> Result<(), ExitReason> {
    for event in events.iter().take(shards) {
        if let Event::Exit(reason) = event {
            return Err(reason);
        }
    }
    Ok(())
}

/// Waits until the cluster's other nodes have had the chance to refuse this node as a copy.
fn await_verification(
    registry: &Registry,
    events: &Receiver<Event>,
    has_messages: bool,
) -> Result<(), ExitReason> {
    let verified = registry.ask(NetworkCommand::AwaitVerification { has_messages });
    while verified.recv_timeout(EXIT_CHECK_INTERVAL).is_err() {
        if let Ok(Event::Exit(reason)) = events.try_recv() {
            return Err(reason);
        }
    }
    Ok(())
}
