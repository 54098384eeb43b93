//! The event loop of a simulation. It runs brokers, clients and the streams between them in virtual time, one event at
//! a time, in an order that depends only on the seed.
//!
//! This file handles time and traffic. `world/turn.rs` runs the brokers and `world/clients.rs` the clients.
//! `world/faults.rs` injects faults, and `world/phases.rs` brings a run to its end.

mod bounds;
mod clients;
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
mod turn;

use crate::books::{Books, SHARED_PREFIX};
use crate::client::{Person, Role};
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
use cluster::{Director, Removals};
use faults::ActiveFault;
use operators::Operators;
use packhorse_broker::{Effect, Reply};
use packhorse_catalog::model::ModelLog;
use packhorse_history::{Event, Spread};
use packhorse_journal::sim::FaultHit;
use packhorse_model::ShardId;
use packhorse_workload::Protocol;
use phases::Phase;
use retention::Retention;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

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
    /// Only a cluster world whose operator purges and deletes the queue has them.
    removals: Option<Removals>,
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
            world.removals = Removals::of(settings);
            world.books.contents.cluster_deletes = world.removals.is_some();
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
            removals: None,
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
        Removals::read_replies(self);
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
            removals: self
                .removals
                .as_ref()
                .map(|removals| removals.totals)
                .unwrap_or_default(),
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
