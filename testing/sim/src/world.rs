//! The event loop of a simulation. It runs brokers, clients and the streams between them in virtual time, one event at
//! a time, in an order that depends only on the seed.
//!
//! This file handles time and traffic. `world/faults.rs` injects faults, and `world/phases.rs` brings a run to its end.

mod bounds;
mod cluster;
mod faults;
mod history;
mod log;
mod operators;
mod peers;
mod phases;
mod power;
pub(crate) mod retention;
pub(crate) mod script;

use crate::books::{Books, SHARED_PREFIX};
use crate::client::{Around, Person, Role, Stage};
use crate::coverage::Coverage;
use crate::digest::Digest;
use crate::draw::Draw;
use crate::fault::Kind;
use crate::host::{Host, Setup};
use crate::judgment::{self, Judgment};
use crate::matching::Matching;
use crate::message::Press;
use crate::net::{Net, Remote, Stream, Way};
use crate::operator::{Action, ActionKind};
use crate::plan::{Fault, Plan, PlannedClient, Protocols, Settings, Topology, speaks_amqp091};
use crate::times::Timing;
use crate::verdict::{Breach, Occurred, Totals, Verdict};
use cluster::Director;
use faults::ActiveFault;
use operators::Operators;
use packhorse_broker::{Effect, Endpoint, Input, Lost, Reply, Security};
use packhorse_catalog::model::ModelLog;
use packhorse_history::{Event, Spread};
use packhorse_journal::sim::FaultHit;
use packhorse_model::{ConnectionId, ShardId};
use packhorse_workload::Protocol;
use phases::Phase;
use retention::Retention;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

/// Input bytes that a broker reads in one turn, over all its connections.
const TURN_BYTES: usize = 256 << 10;

/// The redeliveries after which activemq-client dead-letters a message.
const CLIENT_LIMIT: u32 = 6;

/// Interval between two periodic checks of the bounds and the phase.
const CHECK_INTERVAL_US: u64 = 25_000;
/// Interval between two periodic checks in a script, where they only verify bounds.
const SCRIPT_CHECK_INTERVAL_US: u64 = 250_000;

/// A scheduled event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Due {
    /// Data arrives on a stream. The flag is true for the direction to the client.
    Net(usize, bool),
    /// A broker's turn.
    Turn(usize),
    /// A host's store has an event.
    Disk(usize),
    /// A client's timer fires.
    Client(usize),
    /// The next planned fault is due.
    Fault,
    /// A broker is started.
    Start(usize),
    /// The active fault with this index ends, or takes its next step.
    EndFault(usize),
    /// The periodic check of the bounds and the phase.
    Check,
    /// The next operator action is due.
    Operator,
    /// The limits of a broker's queues are removed.
    Lift(usize),
    /// An operator begins a replay on a broker.
    Replay(usize),
    /// Does nothing but advance the clock to its time.
    Nothing,
}

/// The whole state of one simulation: hosts, clients, network, pending events, faults and histories.
pub(crate) struct World {
    now_us: u64,
    heap: BinaryHeap<Reverse<(u64, u64, Due)>>,
    order: u64,
    net: Net,
    log: ModelLog,
    hosts: Vec<Host>,
    topology: Option<Topology>,
    partitions: peers::Partitions,
    aim: peers::Aim,
    /// Only a cluster world has one.
    director: Option<Director>,
    /// Only a world whose queues retain their messages has it.
    retention: Option<Retention>,
    people: Vec<Person>,
    books: Books,
    /// Index of the history that records the events of brokers, faults and operators.
    book: usize,
    press: Press,
    digest: Digest,
    draw: Draw,
    seed: u64,
    phase: Phase,
    phase_since: u64,
    faults: Vec<Fault>,
    /// Extra faults, used if too few of `faults` hit.
    reserve: Vec<Fault>,
    /// The faults were selected explicitly, so all of `reserve` is injected regardless of the number of hits.
    faults_are_explicit: bool,
    /// The faults injected so far.
    injected: Vec<Occurred>,
    operators: Operators,
    /// Number of times that the next fault has been postponed.
    postponements: u32,
    active_faults: Vec<ActiveFault>,
    /// By stream, the names of the faults that stay active until both ends have dropped that stream.
    stream_faults: BTreeMap<usize, Vec<String>>,
    /// The host and kind of each fault that was armed on a disk, by id.
    planted: BTreeMap<u64, (usize, Kind)>,
    /// Ids of the `DiskBroken` faults whose disk has been replaced.
    replaced: BTreeSet<u64>,
    replies: Vec<(u64, Reply)>,
    asked: u64,
    struck: Vec<FaultHit>,
    wakes: Vec<ShardId>,
    effects: Vec<(ShardId, Effect)>,
    hits: [u64; Kind::COUNT],
    coverage: Coverage,
    wrong: Vec<String>,
    breaches: Vec<Breach>,
    /// Exit codes of the brokers that exited without being killed.
    exits: Vec<i32>,
    turns: u64,
    steps: u64,
    notes: Option<Vec<(u64, String)>>,
}

/// Runs the world of these settings to its end.
pub fn run(settings: &Settings) -> Verdict {
    World::new(settings).run()
}

/// Returns the connection properties that a listener for `protocol` passes to the broker.
fn listener(protocol: Protocol) -> Security {
    let mut security = Security::default();
    security.protocol = match protocol {
        Protocol::Amqp | Protocol::Amqp091 => packhorse_broker::Protocol::Amqp10,
        Protocol::OpenWire { .. } | Protocol::Core => packhorse_broker::Protocol::OpenWire,
        Protocol::Stomp => packhorse_broker::Protocol::Stomp,
    };
    security
}

/// Returns the input that announces a new stream to its broker.
fn connection_input(id: usize, stream: &Stream, people: &[Person]) -> Input<'static> {
    let connection = ConnectionId(id as u64);
    let peer = match stream.client() {
        Some(client) => format!("client:{client}"),
        None => format!("peer:{id}"),
    };
    let endpoint = Endpoint {
        peer,
        local: "sim:0".into(),
        loopback: true,
    };

    match stream.remote {
        Remote::Broker {
            token: Some(token), ..
        } => Input::Connected {
            token,
            connection,
            endpoint,
        },
        Remote::Client(client) => Input::Established {
            connection,
            endpoint,
            security: listener(people[client].protocol),
        },
        _ => Input::Accepted {
            connection,
            endpoint,
        },
    }
}

/// Returns empty histories that know what the planned brokers and operators may do to a message.
fn books_for(hosts: &[Setup], topology: Option<Topology>, actions: &[Action]) -> Books {
    let is_planned = |kind| actions.iter().any(|action| action.kind == kind);

    let mut books = Books::default();
    books.cluster.exists = hosts
        .iter()
        .any(|setup| setup.node.network.cluster.is_some());
    books.contents.limit = hosts.first().map_or(0, |setup| setup.delivery_limit);
    books.contents.kills_are_crashes = hosts.iter().any(|setup| setup.kills_are_crashes);

    // An operator's move to another queue opens a second route.
    let is_ordered = topology == Some(Topology::Pipeline) && !is_planned(ActionKind::Move);
    let spread = if is_ordered {
        Spread::OneRoute
    } else {
        Spread::AnyRoute
    };
    let shared = hosts[0]
        .queues
        .iter()
        .filter(|name| name.starts_with(SHARED_PREFIX));
    books.shared = shared.map(|name| (name.clone(), spread)).collect();

    // Some moves delete their source.
    books.contents.cluster_deletes = topology == Some(Topology::Cluster)
        && (is_planned(ActionKind::Delete) || is_planned(ActionKind::Move));

    // A message can be too large for a broker, or for the byte limit of a queue.
    let sizes_differ = hosts
        .iter()
        .any(|setup| setup.node.max_message_bytes != hosts[0].node.max_message_bytes);
    books.contents.peers_refuse =
        sizes_differ || (topology.is_some() && is_planned(ActionKind::Limit));

    books
}

impl World {
    fn new(settings: &Settings) -> World {
        let mut world = World::of(settings, Plan::draw(settings));
        if settings.seed > crate::CLUSTER_SEEDS {
            world.director = Some(Director::new(settings));
        } else {
            world.press.matching = Matching::of_seed(settings.seed);
            world.press.timing = Timing::of_seed(settings.seed);
        }
        retention::set_up(&mut world, settings);
        world.record_policy();
        world
    }

    fn of(settings: &Settings, plan: Plan) -> World {
        let Plan {
            hosts,
            topology,
            clients,
            topics,
            faults,
            reserve,
            actions,
        } = plan;

        let mut books = books_for(&hosts, topology, &actions);
        books.topics = topics;
        books.cluster.trace = settings.notes.then(Vec::new);
        let book = books.open("world".into());

        let hosts: Vec<Host> = hosts
            .into_iter()
            .enumerate()
            .map(|(number, setup)| Host::new(number, settings.seed, setup))
            .collect();
        let mut world = World {
            now_us: 0,
            heap: BinaryHeap::new(),
            order: 0,
            net: Net::new(settings.seed),
            log: log::model(settings.seed),
            hosts,
            topology,
            partitions: peers::Partitions::default(),
            aim: peers::Aim::default(),
            director: None,
            retention: None,
            people: Vec::new(),
            books,
            book,
            press: Press::default(),
            digest: Digest::new(),
            draw: Draw::new(settings.seed, 4),
            seed: settings.seed,
            phase: Phase::Work,
            phase_since: 0,
            faults,
            reserve,
            faults_are_explicit: settings.faults.is_some(),
            injected: Vec::new(),
            operators: Operators::new(actions),
            postponements: 0,
            active_faults: Vec::new(),
            stream_faults: BTreeMap::new(),
            planted: BTreeMap::new(),
            replaced: BTreeSet::new(),
            replies: Vec::new(),
            asked: 0,
            struck: Vec::new(),
            wakes: Vec::new(),
            effects: Vec::new(),
            hits: [0; Kind::COUNT],
            coverage: Coverage::begin(),
            wrong: Vec::new(),
            breaches: Vec::new(),
            exits: Vec::new(),
            turns: 0,
            steps: 0,
            notes: settings.notes.then(Vec::new),
        };

        world.history().queue_owners();
        for host in 0..world.hosts.len() {
            world.at(0, Due::Start(host));
        }
        world.join_planned_clients(clients);

        world.at(CHECK_INTERVAL_US, Due::Check);
        world.arm_fault();
        world.arm_operators();
        world
    }

    /// Adds the clients of the plan, and draws a protocol for each.
    fn join_planned_clients(&mut self, clients: Vec<PlannedClient>) {
        let has_bridges = self.hosts.len() > 1;
        let mut protocols = Protocols::of_seed(self.seed);

        for client in clients {
            let mut protocol = protocols.draw(&client.role);
            if speaks_amqp091(self.seed, &client.role, protocol, has_bridges) {
                protocol = Protocol::Amqp091;
            }

            if let Role::Subscribe(subscriber) = &client.role {
                self.books.topics.listeners[subscriber.index].protocol = protocol;
            }
            let person = self.join(client.host, client.role, client.connects_at);
            person.protocol = protocol;
        }
    }

    /// Tells the checker what may cause a dead letter in this world.
    fn record_policy(&mut self) {
        let contents = &self.books.contents;
        let has_limits = self
            .operators
            .actions
            .iter()
            .any(|action| action.kind == ActionKind::Limit);

        let mut reasons = Vec::new();
        if has_limits {
            reasons.push("overflow");
        }
        if contents.peers_refuse || contents.cluster_deletes {
            reasons.push("refused");
        }
        if contents.kills_are_crashes {
            reasons.push("broker-crash");
        }

        let policy = Event::Policy {
            delivery_limit: contents.limit,
            client_limit: CLIENT_LIMIT,
            reasons: &reasons.join(" "),
        };
        self.books.put(self.book, &policy);
    }

    /// Adds a client. It speaks AMQP, unless its subscription belongs to another protocol.
    fn join(&mut self, host: usize, role: Role, connects_at: u64) -> &mut Person {
        let number = self.people.len();
        let book = self.books.open(format!("client-{number}"));
        let mut person = Person::new(self.seed, number, book, host, role, connects_at);
        if let Role::Subscribe(subscriber) = &person.role {
            person.protocol = self.books.topics.listeners[subscriber.index].protocol;
        }
        self.people.push(person);
        self.schedule_client(number);
        &mut self.people[number]
    }

    fn at(&mut self, at_us: u64, due: Due) {
        self.order += 1;
        self.heap
            .push(Reverse((at_us.max(self.now_us), self.order, due)));
    }

    fn run(mut self) -> Verdict {
        while self.next_event() {}
        self.verdict()
    }

    /// Processes the next event. Returns false if the run is over.
    fn next_event(&mut self) -> bool {
        if self.phase == Phase::Done {
            return false;
        }
        let Some(Reverse((at, _, due))) = self.heap.pop() else {
            return false;
        };

        self.now_us = at;
        self.books.set_now(at);
        self.steps += 1;
        self.handle(due, at);
        true
    }

    /// Handles the event that was scheduled for `at`. A timer that has since been moved does nothing.
    fn handle(&mut self, due: Due, at: u64) {
        match due {
            Due::Net(stream, to_client) => {
                let way = if to_client {
                    Way::ToClient
                } else {
                    Way::ToBroker
                };
                self.arrive(stream, way);
            }
            Due::Turn(host) => {
                if let Some(process) = &self.hosts[host].process
                    && process.turn_at == Some(at)
                    && !process.paused
                {
                    self.turn(host);
                }
            }
            Due::Disk(host) => {
                if let Some(process) = &self.hosts[host].process
                    && process.disk_at == Some(at)
                {
                    self.advance(host);
                }
            }
            Due::Client(client) => {
                if self.people[client].alarm_at == Some(at) {
                    self.people[client].alarm_at = None;
                    self.step(client);
                }
            }
            Due::Fault => self.next_fault(),
            Due::Start(host) => self.start(host),
            Due::EndFault(active) => self.end_fault(active),
            Due::Operator => self.next_action(),
            Due::Lift(host) => self.lift(host),
            Due::Replay(host) => retention::begin_replay(self, host),
            Due::Nothing => {}
            Due::Check => {
                self.periodic_check();
                let interval_us = match (self.phase, &self.director) {
                    (Phase::Script, _) | (Phase::Closing, Some(_)) => SCRIPT_CHECK_INTERVAL_US,
                    (_, Some(_)) => cluster::STEP_US,
                    (_, None) => CHECK_INTERVAL_US,
                };
                self.at(self.now_us + interval_us, Due::Check);
            }
        }
    }

    /// Records a breach for each shard that fails its own audit.
    fn audit_shards(&mut self) {
        for host in &self.hosts {
            let Some(process) = &host.process else {
                continue;
            };
            for shard in 0..host.setup.shards {
                if let Err(why) = process.node.shard(ShardId(shard)).audit() {
                    self.breaches.push(Breach::new(
                        "audit",
                        format!("{} shard {shard}: {why}", host.name),
                    ));
                }
            }
        }
    }

    /// Records the breaches that the clients and the oracles have noticed during the run.
    fn collect_breaches(&mut self) {
        for what in std::mem::take(&mut self.books.contents.wrong) {
            self.breaches.push(Breach::new("I10", what));
        }
        for what in self.books.topics.oracle.violations() {
            self.breaches.push(Breach::new("topic", what));
        }
        for violation in self.books.cluster.oracle.violations() {
            self.breaches.push(cluster::breach(violation));
        }
        for what in std::mem::take(&mut self.wrong) {
            self.breaches.push(Breach::new("protocol", what));
        }
    }

    fn totals(&self) -> Totals {
        Totals {
            events: self.books.events,
            sent: self.books.sent,
            confirmed: self.books.confirmed,
            received: self.books.received,
            acknowledged: self.books.acknowledged,
            dead_letters: self.books.dead_letters,
            starts: self.hosts.iter().map(|host| u64::from(host.starts)).sum(),
            connections: self.net.count() as u64,
            turns: self.turns,
            steps: self.steps,
            virtual_us: self.now_us,
            compacted: self.hosts.iter().map(Host::compacted).sum(),
        }
    }

    fn verdict(mut self) -> Verdict {
        self.audit_shards();
        self.collect_breaches();
        self.digest.number(self.now_us);
        self.coverage.credit();
        let totals = self.totals();

        let Judgment { report, files } =
            judgment::judge(self.books, self.hosts.len(), &mut self.digest);
        match report {
            Ok(report) => {
                for violation in report.violations() {
                    let breach = Breach::new(violation.invariant.code(), violation.to_string());
                    self.breaches.push(breach);
                }
            }
            Err(error) => self.breaches.push(Breach::new("history", error)),
        }

        Verdict {
            digest: self.digest.value(),
            totals,
            breaches: self.breaches,
            hits: self.hits,
            coverage: self.coverage,
            faults: self.injected,
            files,
            notes: self.notes.unwrap_or_default(),
        }
    }

    fn note(&mut self, what: impl FnOnce(&World) -> String) {
        if self.notes.is_some() {
            let at = self.now_us;
            let text = what(self);
            self.notes.get_or_insert_default().push((at, text));
        }
    }

    // ---- streams ----

    fn arm_net(&mut self, at: Option<u64>, stream: usize, way: Way) {
        if let Some(at) = at {
            self.at(at, Due::Net(stream, way == Way::ToClient));
        }
    }

    fn arrive(&mut self, stream: usize, way: Way) {
        if let (Remote::Broker { twin, .. }, Way::ToClient) = (self.net.get(stream).remote, way) {
            return self.arrive(twin, Way::ToBroker);
        }

        let (next_arrival, has_arrived) = self.net.arrive(self.now_us, stream, way);
        self.arm_net(next_arrival, stream, way);
        if !has_arrived {
            return;
        }

        let Stream {
            remote,
            host,
            generation,
            left,
            ..
        } = *self.net.get(stream);
        match (way, remote) {
            (Way::ToBroker, _) => {
                if self.net.get(stream).forgotten || self.hosts[host].starts != generation {
                    self.net.read(stream, way);
                } else if let Some(process) = &mut self.hosts[host].process {
                    process.ready.push(stream);
                    self.want_turn(host, 4);
                }
            }
            (Way::ToClient, Remote::Client(client))
                if !left && self.people[client].stream == Some(stream) =>
            {
                self.step(client)
            }
            (Way::ToClient, _) => {
                self.net.read(stream, way);
            }
        }
    }

    // ---- brokers ----

    fn want_turn(&mut self, host: usize, in_us: u64) {
        let at = self.now_us + in_us;
        if let Some(process) = &mut self.hosts[host].process
            && process.turn_at.is_none_or(|known| known > at)
        {
            process.turn_at = Some(at);
            self.at(at, Due::Turn(host));
        }
    }

    /// Advances a host's store, and schedules the host's next disk event and turn.
    fn advance(&mut self, host: usize) {
        let mut wakes = std::mem::take(&mut self.wakes);
        if self.hosts[host].advance(self.now_us, &mut wakes) {
            self.want_turn(host, 2);
        }

        self.wakes = wakes;
        self.collect_disk_faults(host);
        let next = self.hosts[host].disk_next();
        if let Some(process) = &mut self.hosts[host].process
            && process.disk_at != next
        {
            process.disk_at = next;
            if let Some(at) = next {
                self.at(at, Due::Disk(host));
            }
        }

        if let Some(at) = self.hosts[host].turn_next() {
            self.want_turn(host, at.saturating_sub(self.now_us).max(1));
        }
    }

    /// Runs a broker's turn: passes it the pending input, and applies its effects.
    fn turn(&mut self, host: usize) {
        self.turns += 1;
        self.hosts[host].catch_up(self.now_us);
        let now = self.hosts[host].now(self.now_us);

        let mut effects = std::mem::take(&mut self.effects);
        let mut read_streams = Vec::new();
        let mut deferred_streams = Vec::new();
        {
            let Host {
                process, starts, ..
            } = &mut self.hosts[host];
            let Some(process) = process else { return };
            process.turn_at = None;
            let ready = std::mem::take(&mut process.ready);
            let mut inputs: Vec<(ShardId, Input<'_>)> = std::mem::take(&mut process.shell_inputs);

            let mut bytes = 0;
            for stream in ready {
                let socket = self.net.get(stream);
                if socket.forgotten
                    || socket.generation != *starts
                    || read_streams.contains(&stream)
                {
                    continue;
                }

                if bytes >= TURN_BYTES {
                    deferred_streams.push(stream);
                    continue;
                }

                let shard = ShardId(socket.shard);
                let connection = ConnectionId(stream as u64);
                if !socket.accepted {
                    inputs.push((shard, connection_input(stream, socket, &self.people)));
                }

                read_streams.push(stream);
                if socket.stopped {
                    continue;
                }

                let inbox = self.net.inbox(stream, Way::ToBroker);
                bytes += inbox.len();
                if !inbox.is_empty() {
                    self.digest.number(self.now_us << 20 | stream as u64);
                    self.digest.add(inbox);
                    inputs.push((
                        shard,
                        Input::Received {
                            connection,
                            bytes: inbox,
                        },
                    ));
                }

                if self.net.is_ended(stream, Way::ToBroker) {
                    inputs.push((
                        shard,
                        Input::Lost {
                            connection,
                            how: Lost::Eof,
                        },
                    ));
                }
            }

            for (shard, id, command) in std::mem::take(&mut process.commands) {
                inputs.push((shard, Input::Admin { id, command }));
                self.operators.asking.push(id);
            }

            process.node.turn(inputs, now, &mut effects);
            process.ready.extend(&deferred_streams);
        }

        for stream in read_streams {
            self.finish_reading(stream);
        }

        self.apply_effects(host, &mut effects);
        self.exchange_with_log(host);
        self.operators.asking.clear();
        effects.clear();
        self.effects = effects;

        if !deferred_streams.is_empty() {
            self.want_turn(host, 1);
        }
        self.advance(host);
    }

    /// Consumes the input of a stream that a turn has passed to the broker.
    fn finish_reading(&mut self, stream: usize) {
        let socket = self.net.get_mut(stream);
        socket.accepted = true;
        if socket.stopped {
            return;
        }

        if self.net.is_ended(stream, Way::ToBroker) {
            self.forget(stream);
            // The shell closes a connection when it reads the end of the stream.
            let at = self.net.end(self.now_us, stream, Way::ToClient);
            self.arm_net(at, stream, Way::ToClient);
        }
        if self.net.read(stream, Way::ToBroker) {
            self.wake_sender(stream);
        }
    }

    fn apply_effects(&mut self, host: usize, effects: &mut Vec<(ShardId, Effect)>) {
        if let Some(death) = self.hosts[host].seam.take_termination() {
            self.die(host, death);
            return;
        }

        for (_, effect) in effects.iter() {
            if let Effect::StoreFailed { what } = effect {
                // The process exits before any other effect of this turn is applied.
                self.exit_failed(host, what);
                return;
            }
        }

        if let Some(process) = &mut self.hosts[host].process {
            for moved in process.node.take_moves() {
                self.net.get_mut(moved.connection.0 as usize).shard = moved.to.0;
            }
        }

        for (shard, effect) in effects.drain(..) {
            self.apply_effect(host, shard, effect);
        }
    }

    fn apply_effect(&mut self, host: usize, shard: ShardId, effect: Effect) {
        match effect {
            Effect::Output { connection } => self.write(host, shard, connection.0 as usize),
            Effect::Close { connection } => {
                let stream = connection.0 as usize;
                self.net.get_mut(stream).closing = true;
                self.write(host, shard, stream);
            }
            Effect::Reading { connection, paused } => {
                let stream = connection.0 as usize;
                self.net.get_mut(stream).stopped = paused;
                if !paused && let Some(process) = &mut self.hosts[host].process {
                    process.ready.push(stream);
                    self.want_turn(host, 1);
                }
            }
            Effect::AdminReply { id, reply } => {
                if !self.operator_answered(id, &reply) {
                    self.replies.push((id, *reply));
                }
            }
            // Only nodes log in. Their shard has checked the proof, and waits for the throttle.
            Effect::CheckLogin(check) => {
                if let Some(process) = &mut self.hosts[host].process {
                    let answer = check.answer(packhorse_broker::Verdict::Right);
                    process.shell_inputs.push((shard, Input::Mail(answer)));
                }
                self.want_turn(host, 100);
            }
            Effect::ShutdownProgress => {}
            Effect::Stopped => self.stopped(host),
            Effect::Log {
                level,
                connection,
                text,
            } => self.note(|world| {
                let client = connection.and_then(|id| world.net.get(id.0 as usize).client());
                let client = client.map_or("-".into(), |client| client.to_string());
                format!(
                    "{} shard {} {level:?}, client {client}: {text}",
                    world.hosts[host].name, shard.0
                )
            }),
            Effect::Connect { token, address, .. } => self.dial(host, shard, token, &address),
            Effect::Forward(_) => unreachable!("simulated nodes share no database"),
            Effect::StoreFailed { .. } | Effect::Mail { .. } => {}
        }
    }

    /// Writes as much of a broker's output for a connection as the stream has space for.
    fn write(&mut self, host: usize, shard: ShardId, stream: usize) {
        if self.net.get(stream).forgotten
            || self.net.get(stream).generation != self.hosts[host].starts
        {
            return;
        }

        let closing = self.net.get(stream).closing;
        // On a close, write all remaining output even if the peer is not reading. A real socket would eventually time
        // out.
        let capacity = if closing {
            usize::MAX
        } else {
            self.net.free_bytes(stream, Way::ToClient)
        };

        let mut bytes = self.net.buffer();
        let Some(process) = &mut self.hosts[host].process else {
            return;
        };
        let node = process.node.shard_mut(shard);
        let connection = ConnectionId(stream as u64);

        let mut is_stream_full = false;
        for chunk in node.output(connection) {
            let count = chunk.len().min(capacity.saturating_sub(bytes.len()));
            bytes.extend_from_slice(&chunk[..count]);
            if count < chunk.len() {
                is_stream_full = true;
                break;
            }
        }
        if !bytes.is_empty() {
            node.written(connection, bytes.len());
        }

        self.digest.number(self.now_us << 20 | stream as u64);
        self.digest.add(&bytes);
        let at = self.net.send(self.now_us, stream, Way::ToClient, bytes);
        self.arm_net(at, stream, Way::ToClient);
        if is_stream_full {
            self.net.wait(stream, Way::ToClient);
        }

        if closing {
            let at = self.net.end(self.now_us, stream, Way::ToClient);
            self.arm_net(at, stream, Way::ToClient);
            self.forget(stream);
        }
        if let Some(at) = self.hosts[host].turn_next() {
            self.want_turn(host, at.saturating_sub(self.now_us).max(1));
        }
    }

    /// Records that the broker has dropped a stream.
    fn forget(&mut self, stream: usize) {
        self.net.get_mut(stream).forgotten = true;
        self.end_stream_faults(stream);
    }

    /// Ends the faults of a stream if both ends have dropped it.
    fn end_stream_faults(&mut self, stream: usize) {
        let socket = self.net.get(stream);
        if !(socket.forgotten && socket.left) {
            return;
        }
        let host = socket.host;
        for name in self.stream_faults.remove(&stream).unwrap_or_default() {
            self.record_fault(&name, host, false);
        }
    }

    // ---- clients ----

    /// Schedules a client's next step for the time that the client asks for.
    fn schedule_client(&mut self, client: usize) {
        let person = &mut self.people[client];
        let Some(at) = person.next_at(self.now_us) else {
            return;
        };
        let at = at.max(self.now_us + 1);
        if person.alarm_at.is_none_or(|known| known > at) {
            person.alarm_at = Some(at);
            self.at(at, Due::Client(client));
        }
    }

    fn wake_client(&mut self, client: usize) {
        let at = self.now_us + 1;
        if self.people[client].alarm_at.is_none_or(|known| known > at) {
            self.people[client].alarm_at = Some(at);
            self.at(at, Due::Client(client));
        }
    }

    /// Runs one step of a client: it reads, acts and writes.
    fn step(&mut self, client: usize) {
        if self.people[client].stage == Stage::Gone {
            return;
        }
        if !self.people[client].is_connected() {
            self.connect(client);
        }

        let World {
            now_us,
            net,
            people,
            books,
            press,
            wrong,
            ..
        } = self;

        let person = &mut people[client];
        let mut around = Around {
            now_us: *now_us,
            books,
            book: person.book,
            press,
            wrong,
        };

        // Why the connection ends, if it does.
        let mut end_reason = None;
        let mut wake_broker = false;
        if let Some(stream) = person.stream
            && person.asleep_until <= *now_us
        {
            let bytes = net.inbox(stream, Way::ToClient);
            if !bytes.is_empty() {
                if let Err(why) = person.receive(bytes, &mut around) {
                    end_reason = Some(why);
                }
                wake_broker = net.read(stream, Way::ToClient);
            }
            if end_reason.is_none() && net.is_ended(stream, Way::ToClient) {
                end_reason = Some("the stream has ended".into());
            }
        }

        if end_reason.is_none()
            && let Err(why) = person.act(&mut around)
        {
            end_reason = Some(why);
        }

        if let Some(stream) = person.stream {
            let mut bytes = net.buffer();
            person.take_output(&mut bytes, net.free_bytes(stream, Way::ToBroker));
            if person.has_output() {
                net.wait(stream, Way::ToBroker);
            }
            let at = net.send(*now_us, stream, Way::ToBroker, bytes);
            if end_reason.is_none() && person.wants_close() {
                end_reason = Some("closed".into());
            }
            self.arm_net(at, stream, Way::ToBroker);

            cluster::note_trace(self, client);
            if wake_broker {
                self.resume_writing(stream);
            }
            if let Some(why) = end_reason {
                self.note(|_| format!("client {client} ends its connection: {why}"));
                self.hang_up(client, stream);
            }
        }
        self.schedule_client(client);
    }

    /// Closes the client's end of a stream, on its own initiative or after the broker closed it.
    fn hang_up(&mut self, client: usize, stream: usize) {
        let at = self.net.end(self.now_us, stream, Way::ToBroker);
        self.arm_net(at, stream, Way::ToBroker);
        self.leave(client, stream);
    }

    /// Records that the client has dropped a stream, and notifies the client's state machine.
    fn leave(&mut self, client: usize, stream: usize) {
        self.net.get_mut(stream).left = true;
        self.net.read(stream, Way::ToClient);

        let World {
            now_us,
            people,
            books,
            press,
            wrong,
            ..
        } = self;

        let person = &mut people[client];
        let mut around = Around {
            now_us: *now_us,
            books,
            book: person.book,
            press,
            wrong,
        };

        person.lost(&mut around);
        self.end_stream_faults(stream);
    }

    fn connect(&mut self, client: usize) {
        let person = &mut self.people[client];
        let due = person.connects_at.is_some_and(|at| at <= self.now_us);
        if !due {
            return;
        }

        // The final consumers inspect particular nodes.
        let is_final_consumer = matches!(person.role, Role::Consume(_)) && !person.roams();
        let is_balanced = self.director.is_some() && !is_final_consumer;
        if is_balanced || person.roams() {
            person.host = self.draw.below(self.hosts.len());
        }

        let host = person.host;
        let is_held_back = matches!(person.role, Role::Consume(_))
            && self.hosts[host]
                .sole_consumer
                .is_some_and(|sole| sole != client);
        let is_refused = is_held_back || (is_balanced && !Director::admits(self, host, client));
        let process = self.hosts[host].process.as_ref();
        let is_listening = process.is_some_and(|process| process.stopping.is_none());

        let person = &mut self.people[client];
        if is_refused || !is_listening {
            // The connection is refused, so the client retries later.
            person.connects_at = Some(self.now_us + self.draw.range(5_000, 60_000));
            return;
        }

        let shard = (self.net.count() % usize::from(self.hosts[host].setup.shards)) as u16;
        let stream = self.net.open(client, host, shard, self.hosts[host].starts);
        person.connect(self.now_us, stream);
        for name in std::mem::take(&mut person.missing_queues) {
            self.create_queue(host, name, &mut Draw::new(self.seed, stream as u64));
        }

        if let Some(process) = &mut self.hosts[host].process {
            process.ready.push(stream);
        }
        self.want_turn(host, 30);
    }

    /// Counts the unconfirmed messages and unsettled deliveries at the clients of a broker and of the brokers linked to
    /// it.
    fn in_flight(&self, host: usize) -> u64 {
        self.people
            .iter()
            .filter(|person| person.host == host || self.is_linked())
            .map(Person::in_flight)
            .sum()
    }

    fn is_linked(&self) -> bool {
        !self.books.shared.is_empty()
    }
}
