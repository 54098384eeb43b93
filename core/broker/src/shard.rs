//! A shard: its connections, its handle on the store, and the order of a turn.
//!
//! A turn is any number of inputs ([`Shard::handle`]) followed by [`Shard::end_turn`].

mod clients;
mod connections;
mod owners;
mod placement;
mod recovery;
mod store_events;
#[cfg(test)]
mod tests;
mod xa_clients;

pub use placement::ConnectionMove;

use crate::admin::reports;
use crate::frontend::AnyFrontend;
use connections::Connections;
use owners::Owners;
use packhorse_catalog::log::LogRequest;
use packhorse_engine::command::{ClientCommand, Command, Counters, Reply, ShardReport};
use packhorse_engine::config::Config;
use packhorse_engine::delivery_marker::DeliveryMarker;
use packhorse_engine::io::{Effect, Endpoint, Input, Lost, Protocol, Security};
use packhorse_engine::mail::{Body, CommandStep, ConnectionsMail, FrontendMail, REGISTRY};
use packhorse_engine::options::Options;
use packhorse_engine::queues::{Preservation, PreservationStep};
use packhorse_engine::shared::SharedDefinitions;
use packhorse_model::{ConnectionId, Now, Seed, ShardId};
use packhorse_network::lanes::Host;
use packhorse_session::cluster::ClusterXa;
use packhorse_session::frontend::Closing;
use packhorse_store::{Recovered, Store};
use std::sync::Arc;
use store_events::StoreEvents;
use xa_clients::XaClients;

/// Maximum dispatch rounds per turn, so that busy queues do not starve input.
const ROUNDS: usize = 64;
/// How long a graceful shutdown waits for the confirms that clients are owed. A store that is down
/// or full gives none.
const CONFIRM_TIMEOUT_US: u64 = 3_000_000;
/// How long a graceful shutdown waits for peers to answer the close.
const CLOSE_TIMEOUT_US: u64 = 2_000_000;
/// Replaces [`CLOSE_TIMEOUT_US`] in a cluster, where a node hands over messages and leaves the log
/// before it closes lanes.
const CLUSTER_CLOSE_TIMEOUT_US: u64 = 8_500_000;
/// Items recovered per step.
const RECOVER_PAGE: usize = 4096;

/// The progress of recovery.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecoveryProgress {
    /// The number of queues recovered so far, including those of other shards.
    pub queues: u64,
    /// The number of entries that this shard has recovered so far.
    pub entries: u64,
    /// Recovery is complete, and the shard may take inputs.
    pub done: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Running,
    /// Shutting down: accepts no connections, and waits for XA branches to finish.
    Finishing,
    /// Shutting down: waits until clients have the confirms of what is being stored, or until this
    /// monotonic time. They would otherwise send it again.
    Confirming {
        until_us: u64,
    },
    /// Shutting down: waits for peers to close, until this monotonic time.
    Closing {
        until_us: u64,
    },
    /// Shutting down: waits for consumers on other shards to return their deliveries, until this
    /// monotonic time.
    Returning {
        until_us: u64,
    },
    /// Shutting down: stores the non-persistent messages that no other node has taken.
    Preserving {
        is_waiting: bool,
    },
    /// Shutting down: waits for the store.
    Flushing,
    Stopped,
}

/// One thread's share of the broker. It does no I/O and reads no clock.
pub struct Shard<S> {
    store: S,
    store_events: StoreEvents,
    owners: Owners,
    connections: Connections,
    /// The connections whose sockets the shell has yet to pass on.
    moves: Vec<ConnectionMove>,
    recovery: RecoveryProgress,
    phase: Phase,
    xa_clients: XaClients,
}

/// Returns whether non-persistent messages have arrived since [`Phase::Preserving`].
fn find_late_arrivals(owners: &mut Owners) -> bool {
    let Owners {
        cx,
        topology,
        queues,
        preservation,
        ..
    } = owners;
    preservation.find_arrivals(cx, topology, queues)
}

/// Stores as much as is possible without waiting for the store.
fn preserve_at_once(owners: &mut Owners) {
    let mut step = PreservationStep::Continue;
    while step == PreservationStep::Continue {
        step = owners
            .preservation
            .advance(&mut owners.cx, &mut owners.queues);
    }
}

/// Continues [`Phase::Preserving`], and returns the phase that follows.
#[cold]
fn preserve(owners: &mut Owners) -> Phase {
    let Owners {
        cx,
        queues,
        preservation,
        ..
    } = owners;

    match preservation.advance(cx, queues) {
        PreservationStep::Continue => Phase::Preserving { is_waiting: false },
        PreservationStep::Wait => Phase::Preserving { is_waiting: true },
        PreservationStep::Done => {
            queues.finish_shutdown(cx);
            Phase::Flushing
        }
    }
}

impl<S: Store> Shard<S> {
    /// Creates a shard. Call [`Shard::recover_step`] until it is done before anything else.
    pub fn new(config: Arc<Config>, id: ShardId, seed: Seed, store: S) -> Shard<S> {
        Shard {
            owners: Owners::new(config, id, seed, &store),
            store,
            store_events: StoreEvents::default(),
            connections: Connections::new(id, seed),
            moves: Vec::new(),
            recovery: RecoveryProgress::default(),
            phase: Phase::Running,
            xa_clients: XaClients::default(),
        }
    }

    /// Replaces the default options. All shards of a node must get the same.
    #[must_use]
    pub fn with_options(mut self, options: Options) -> Shard<S> {
        self.owners
            .topology
            .set_options(&mut self.owners.cx, &options);
        self.owners.queues.set_options(&options);
        self.owners.links.set_protocol_options(&options);
        if self.owners.cx.config.shards > 1 {
            self.owners
                .links
                .limit_moves(options.moved_connections_per_queue);
        }
        self.owners
            .queues
            .configure_paging(&self.owners.cx, options.window);
        if self.id() == REGISTRY && *self.owners.cx.network != options.network {
            self.owners.peers.wake();
        }

        let cx = &mut self.owners.cx;
        cx.network = Arc::new(options.network);
        self.owners.cluster.on_configured(cx);
        self
    }

    /// Returns the shard's number.
    pub fn id(&self) -> ShardId {
        self.owners.cx.shard()
    }

    /// Returns the marker that a crash handler on this shard's thread reads.
    pub fn delivery_marker(&self) -> &DeliveryMarker {
        self.owners.queues.delivery_marker()
    }

    /// Returns the store handle, for statistics.
    pub fn store(&self) -> &S {
        &self.store
    }

    /// Gives up the store handle, for a graceful shutdown.
    pub fn into_store(self) -> S {
        self.store
    }

    /// Recovers the next page of the store's content.
    ///
    /// Without `shared`, the shard builds its own copy of the definitions, as shard 0 must. For the
    /// other shards, `shared` returns shard 0's [`Shard::snapshot_shared`]. It is called in only one
    /// step, after the messages were read, so that all shards can read theirs in parallel.
    pub fn recover_step(
        &mut self,
        now: Now,
        shared: Option<&dyn Fn() -> SharedDefinitions>,
    ) -> RecoveryProgress {
        let mut page = Vec::new();
        self.recovery.done = !self.store.recover(RECOVER_PAGE, &mut page);

        if let Some(shared) = shared {
            assert_ne!(self.id(), REGISTRY, "shard 0 recovers all definitions");
            let has_definitions = page.iter().any(|item| matches!(item, Recovered::Meta(_)));
            if (has_definitions || self.recovery.done) && !self.owners.topology.follows_registry() {
                self.owners.topology.adopt_shared(&shared());
            }
        }

        self.owners.cx.now = now;
        self.recovery
            .restore(&mut self.owners, &mut self.connections, page);
        self.recovery
    }

    /// Returns the definitions that shard 0 has recovered. All other shards must then pass them
    /// to [`Shard::recover_step`].
    pub fn snapshot_shared(&mut self) -> SharedDefinitions {
        self.owners.topology.snapshot_shared()
    }

    /// Handles one input.
    pub fn handle(&mut self, input: Input<'_>, now: Now, out: &mut Vec<Effect>) {
        let Shard {
            owners,
            connections,
            ..
        } = self;
        owners.set_time(connections, now);

        match input {
            Input::Received { connection, bytes } => {
                connections.receive(&mut owners.broker(), connection, bytes)
            }
            Input::Accepted { connection, .. } | Input::Established { connection, .. }
                if self.phase != Phase::Running =>
            {
                out.push(Effect::Close { connection })
            }
            Input::Established {
                connection,
                security,
                ..
            } if security.is_for_nodes && security.protocol != Protocol::Amqp10 => {
                out.push(Effect::Close { connection })
            }
            Input::Accepted {
                connection,
                endpoint,
            } => self.accept(connection, endpoint, Security::default()),
            Input::Established {
                connection,
                endpoint,
                security,
            } => self.accept(connection, endpoint, security),
            Input::Connected {
                token,
                connection,
                endpoint,
            } => match owners.peers.plan(token) {
                Some(plan) => connections.insert(connection, |origin, secret| {
                    AnyFrontend::dialed(&owners.broker(), origin, endpoint, token, plan, secret)
                }),
                None => out.push(Effect::Close { connection }),
            },
            Input::ConnectFailed { token, error } => {
                owners
                    .peers
                    .on_connect_failed(&mut owners.cx, token, &error)
            }
            Input::Lost { connection, how } => {
                let text = match &how {
                    Lost::Eof => "the peer closed its socket",
                    Lost::Error(text) => text,
                    Lost::Suspended => {
                        "the broker is suspended, or has lost the member that relays the client"
                    }
                    Lost::RelayStopping => "this member of the replica set is stopping",
                };
                if let Some(frontend) = connections.by_id(connection) {
                    if how == Lost::RelayStopping {
                        frontend.note_stopping_relay();
                    }
                    if matches!(how, Lost::Suspended | Lost::RelayStopping) {
                        frontend.keep_messages(&mut owners.broker(), text);
                    }
                    frontend.close(&mut owners.broker(), Closing::Lost(text));
                }
            }
            Input::Admin { id, command } => self.run_command(id, command),
            Input::Mail(mail) => match mail.0 {
                Body::Connections(mail) => self.on_connections_mail(mail),
                // Another shard has claimed a link name. Send the reply before this shard can claim
                // that name itself, or the two claims would look concurrent.
                body @ Body::Frontend(FrontendMail::Steal { .. }) => {
                    owners.deliver(connections, body);
                    owners.deliver_all(connections);
                }
                body => owners.deliver(connections, body),
            },
            Input::Stop => self.on_stop(now),
        }

        self.owners.deliver_events(&mut self.connections);
        self.owners.take_effects(out);
    }

    /// Answers a command that needs the shard's connections, and passes any other on to `admin`.
    fn run_command(&mut self, id: u64, command: Command) {
        let Shard {
            owners,
            connections,
            ..
        } = self;
        match command {
            Command::Status => {
                let report = Reply::Shard(Box::new(self.report()));
                self.owners.cx.outbox.reply(id, report);
            }
            Command::Blocked => {
                let blocked = owners.broker().blocked();
                owners.cx.outbox.reply(id, Reply::Blocked(blocked));
            }
            Command::Clients(command) => {
                // The connection's new shard may have run the command before the connection arrived.
                if let ClientCommand::Close(_, client, _) = &command
                    && let Some(to) = owners.links.moved_to(ConnectionId(client.connection))
                {
                    let mail = ConnectionsMail::Command(id, Box::new(command));
                    return owners.cx.outbox.send(to, Body::Connections(mail));
                }

                let reports = clients::execute(connections, &mut owners.broker(), command);
                owners.cx.outbox.reply(id, Reply::Clients(reports));
            }
            command => owners.deliver(connections, CommandStep::Run(command).of(id)),
        }
    }

    fn accept(&mut self, connection: ConnectionId, endpoint: Endpoint, security: Security) {
        self.owners.links.allow_move(connection);
        let broker = self.owners.broker();
        self.connections.insert(connection, |origin, secret| {
            AnyFrontend::accept(&broker, origin, endpoint, security, secret)
        });
    }

    /// Returns whether the peer of a connection has logged in.
    pub fn is_authenticated(&self, connection: ConnectionId) -> bool {
        self.connections
            .get(connection)
            .is_some_and(AnyFrontend::is_authenticated)
    }

    /// Ends a turn: runs timers, handles the store's events, dispatches queues, submits one batch
    /// and completes the output.
    pub fn end_turn(&mut self, now: Now, out: &mut Vec<Effect>) {
        let Shard {
            store,
            store_events,
            owners,
            connections,
            ..
        } = self;
        owners.set_time(connections, now);

        // Timers and the store's events can make entries ready.
        connections.tick(&mut owners.broker());
        owners.transactions.tick(&mut owners.cx, &mut owners.queues);
        owners.peers.tick(&mut owners.cx);
        owners.queues.tick(&mut owners.cx);
        store_events.poll(store, owners, connections);
        owners
            .admin
            .resume_deletions(&mut owners.cx, &owners.queues);

        // Links renew their credit between rounds of dispatch.
        for _ in 0..ROUNDS {
            owners.deliver_all(connections);
            if owners.cx.is_unsure_of_claims() {
                break;
            }
            owners.queues.dispatch(&mut owners.cx, &owners.topology);
            owners.deliver_events(connections);
            if !owners.queues.has_ready() {
                break;
            }
        }
        owners.deliver_all(connections);

        // Lanes run after dispatch, so other brokers get only the messages that local consumers
        // have not taken.
        let Owners {
            cx,
            topology,
            queues,
            lanes,
            cluster,
            peers,
            ..
        } = owners;
        cluster.tick(cx, peers);
        lanes.update_topics(&mut Host {
            cx,
            topology,
            queues,
        });
        lanes.end_turn(cx, topology, queues);
        if !cx.is_unsure_of_claims() {
            queues.consumers(cx).answer_drains();
        }
        owners.deliver_all(connections);

        owners
            .cx
            .storage
            .set_other_memory(connections.memory_bytes() + owners.queues.memory_bytes());
        match self.phase {
            Phase::Preserving { .. } => self.phase = preserve(owners),
            Phase::Flushing if find_late_arrivals(owners) => self.phase = preserve(owners),
            // The store flushes what it has got before the process exits.
            Phase::Stopped if find_late_arrivals(owners) => preserve_at_once(owners),
            _ => {}
        }
        // Every delivery has reached its link by now, so no link still needs a body from the cache.
        owners.queues.evict_bodies(&mut owners.cx);
        owners.queues.send_to_shards(&mut owners.cx);

        owners.cx.storage.submit(store);
        connections.store_outbox.submit(store);
        connections.end_turn(&mut owners.broker());
        if owners.links.has_due_moves() {
            self.send_connections();
        }
        self.owners.deliver_events(&mut self.connections);

        if self.phase == Phase::Finishing {
            self.finish_branches(now);
        }
        self.finish_confirms(now);
        self.continue_shutdown();
        self.owners.take_effects(out);
    }

    /// Takes the requests for the cluster's log. Only shard 0 has any, and it must be asked after
    /// each turn. The log answers by [`Mail::log`](crate::Mail::log).
    pub fn take_log_requests(&mut self) -> Vec<LogRequest> {
        self.owners.cluster.take_log_requests(&mut self.owners.cx)
    }

    fn on_stop(&mut self, now: Now) {
        if self.phase != Phase::Running {
            return self.begin_shutdown(now);
        }

        let Owners { cx, queues, .. } = &mut self.owners;
        queues.excuse_rollbacks();
        queues.publisher().stop_withholding(cx);

        if ClusterXa::of(&mut self.owners.broker()).has_unfinished_shards() {
            self.phase = Phase::Finishing;
            self.xa_clients = XaClients::collect(&self.connections, now.mono_ms());
        } else {
            let until_us = now.mono_us + CONFIRM_TIMEOUT_US;
            self.phase = Phase::Confirming { until_us };
            self.finish_confirms(now);
        }
    }

    /// Closes the XA clients that have finished, and moves on when those of all shards have.
    fn finish_branches(&mut self, now: Now) {
        if self
            .xa_clients
            .close_finished(&mut self.owners.broker(), &mut self.connections)
        {
            let until_us = now.mono_us + CONFIRM_TIMEOUT_US;
            self.phase = Phase::Confirming { until_us };
        }
        self.owners.deliver_events(&mut self.connections);
    }

    /// Ends [`Phase::Confirming`] once no connection owes confirms.
    fn finish_confirms(&mut self, now: Now) {
        if let Phase::Confirming { until_us } = self.phase
            && (now.mono_us >= until_us || !self.connections.drain_all())
        {
            self.begin_shutdown(now);
            self.owners.deliver_events(&mut self.connections);
        }
    }

    /// Stops the services and asks every connection to close.
    fn begin_shutdown(&mut self, now: Now) {
        let Shard {
            owners,
            connections,
            ..
        } = self;
        if matches!(
            self.phase,
            Phase::Running | Phase::Finishing | Phase::Confirming { .. }
        ) {
            let timeout_us = if owners.cx.network.cluster.is_some() {
                CLUSTER_CLOSE_TIMEOUT_US
            } else {
                CLOSE_TIMEOUT_US
            };
            self.phase = Phase::Closing {
                until_us: now.mono_us + timeout_us,
            };
            ClusterXa::of(&mut owners.broker()).stop();
            owners.peers.stop();
            owners.queues.excuse_rollbacks();
            connections.store_outbox.stop();
            connections.agent.stop(&mut owners.broker());
            owners.admin.stop(&mut owners.cx, &mut owners.queues);
        }

        connections.for_each(|_, frontend| frontend.close(&mut owners.broker(), Closing::Shutdown));
        owners.cx.set_clients_closed();
    }

    /// Moves a graceful shutdown on to each phase whose predecessor is complete.
    fn continue_shutdown(&mut self) {
        let Owners {
            cx,
            queues,
            transactions,
            links,
            lanes,
            topology,
            preservation,
            ..
        } = &mut self.owners;
        if let Phase::Closing { until_us } = self.phase
            && (!(self.connections.any_open() || cx.log.is_open()) || cx.now.mono_us >= until_us)
        {
            self.phase = Phase::Returning { until_us };
            self.connections
                .for_each(|id, _| transactions.on_connection_closed(cx, queues, id));
            Preservation::stop_timers(cx, queues);
        }

        // Messages may still arrive from other shards and from the backlogs of lost producers.
        if matches!(
            self.phase,
            Phase::Returning { .. } | Phase::Preserving { .. } | Phase::Flushing | Phase::Stopped
        ) {
            queues.publisher().store_waiting(cx);
        }

        // Wait for dead letters too. A returned delivery may become one, and if it is not
        // persistent, it is stored only when it reaches its dead-letter queue.
        let has_dead_letters = || {
            queues
                .iter()
                .any(|queue| queue.has_dead_letters_below(u64::MAX))
        };
        let is_busy = || queues.has_consumers() || has_dead_letters() || lanes.awaits_hand_over(cx);
        if let Phase::Returning { until_us } = self.phase
            && !queues.has_ready()
            && (cx.now.mono_us >= until_us || !is_busy())
        {
            self.phase = Phase::Preserving { is_waiting: false };
            // Returned messages may have started timers in further queues.
            Preservation::stop_timers(cx, queues);
            *preservation = Preservation::begin(cx, topology, queues);
        }

        if matches!(self.phase, Phase::Preserving { .. } | Phase::Flushing) {
            preservation.report_progress(cx);
        }

        // A queue with pending work may still write to the store, for example for entries that a
        // rollback has returned.
        if self.phase == Phase::Flushing
            && !queues.has_ready()
            && cx.storage.is_all_durable()
            && !queues.rounds().has_routed()
            && !links.has_orphans()
        {
            self.phase = Phase::Stopped;
            cx.log.close();
            cx.flush_notices();
            cx.outbox.effect(Effect::Stopped);
        }
    }

    /// Returns the monotonic time in microseconds at which a turn is due even without input. 0
    /// means at once.
    pub fn next_deadline(&self) -> Option<u64> {
        if self.owners.has_work() || self.connections.has_work() {
            return Some(0);
        }

        let shutdown = match self.phase {
            Phase::Preserving { is_waiting: false } => Some(0),
            Phase::Preserving { .. } | Phase::Flushing => self.owners.preservation.next_report_us(),
            Phase::Finishing => Some(self.xa_clients.next_check_us()),
            Phase::Confirming { until_us }
            | Phase::Closing { until_us }
            | Phase::Returning { until_us } => Some(until_us),
            _ => None,
        };
        let Owners {
            queues,
            transactions,
            lanes,
            peers,
            ..
        } = &self.owners;
        [
            shutdown,
            self.connections.next_deadline(),
            queues.next_deadline(),
            self.owners.cx.notices_deadline(),
            self.owners.cx.read_lease().next_deadline(),
            transactions.coordinator().next_deadline(),
            lanes.next_deadline(),
            peers.next_deadline(),
            self.owners.cluster.next_deadline(&self.owners.cx),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    /// Returns the bytes to write to a connection, in order. An unknown connection has none.
    pub fn output(&self, connection: ConnectionId) -> impl Iterator<Item = &[u8]> {
        self.connections.output(connection)
    }

    /// Reports that the first `count` bytes of the output were written.
    pub fn written(&mut self, connection: ConnectionId, count: usize) {
        self.connections
            .written(&mut self.owners.broker(), connection, count);
    }

    /// Reports that a failed socket has not sent the last `count` bytes that were written to it.
    /// Call it before [`Input::Lost`], so that the messages in them use no delivery attempt.
    pub fn discarded(&mut self, connection: ConnectionId, count: usize) {
        if let Some(frontend) = self.connections.by_id(connection) {
            frontend.discarded(count);
        }
    }

    /// Returns how many waiting entries this shard's queues have in memory.
    pub fn resident_entries(&self) -> u64 {
        self.owners
            .queues
            .iter()
            .map(|queue| queue.indexed().resident())
            .sum()
    }

    /// Returns the sums over this shard's queues.
    pub fn totals(&self) -> Counters {
        reports::totals(&self.owners.queues)
    }

    fn report(&mut self) -> ShardReport {
        let mut report = self.owners.executor().shard_report();
        report.store = self.store.status();
        report.blocked = self.owners.broker().blocked();
        report.totals.blocked_producers = report
            .blocked
            .iter()
            .map(|blocked| blocked.links.len() as u64)
            .sum();

        let owners = &self.owners;
        let cx = &owners.cx;
        let alarms = &mut report.alarms;
        // The store's alarm goes first.
        alarms.splice(..0, self.store_events.alarm(cx));
        alarms.extend(owners.queues.overflow_alarms());
        alarms.extend(owners.names.alarms(cx.now.mono_ms()));
        alarms.extend(owners.peers.alarms(cx));
        alarms.extend(owners.lanes.alarms(cx, &owners.queues));
        alarms.extend(owners.cluster.alarms(cx, &owners.topology));

        for connection in self.connections.reports() {
            report.connections += 1;
            report.sessions += connection.sessions as u64;
            report.links += connection.links as u64;
        }
        report
    }

    /// Checks the invariants of every queue, for tests and simulations.
    pub fn audit(&self) -> Result<(), String> {
        self.owners.queues.iter().try_for_each(|queue| {
            queue
                .audit()
                .map_err(|why| format!("queue {}: {why}", queue.name()))
        })
    }

    /// Returns the sizes of internal tables, for leak checks.
    ///
    /// All are 0 on an idle shard of a node without connections, transactions and full queues.
    pub fn table_sizes(&self) -> Vec<(&'static str, usize)> {
        let Owners {
            cx,
            topology,
            queues,
            transactions,
            lanes,
            peers,
            cluster,
            links,
            admin,
            names,
            ..
        } = &self.owners;
        [
            &self.connections.table_sizes()[..],
            &self.connections.store_outbox.table_sizes(),
            &self.connections.agent.table_sizes(),
            &names.table_sizes(),
            &admin.table_sizes(),
            &links.table_sizes(),
            &peers.table_sizes(),
            &cluster.table_sizes(cx),
            &lanes.table_sizes(),
            &transactions.table_sizes(),
            &queues.table_sizes(),
            &topology.table_sizes(),
            &cx.storage.table_sizes(),
            &[("delayed confirms", cx.outbox.pending_answers().table_size())],
        ]
        .concat()
    }
}
