//! Scripted worlds, in which a test controls the clients and injects faults at exact points. They use the same hosts,
//! streams, disks, histories and checker as random worlds. Latencies, fragmentation, disk timing and broker settings
//! still come from the seed, so a script must pass for every seed.
//!
//! This module provides the operations that scripts use. It must not depend on any one scenario.

mod branches;
mod coordinator;
mod machine;
mod network;
mod requests;
mod topics;

use super::power::End;
use super::{Due, Phase, World};
use crate::client::{Got, Order, Queue, Role, Scripted, Stage, Use};
use crate::damage;
use crate::draw::Draw;
use crate::fault;
use crate::host::{Host, Setup};
use crate::matching::{Matching, Terms};
use crate::message::Shape;
use crate::net::Way;
use crate::plan::{Plan, PlannedClient, Settings};
use crate::seam::Death;
use crate::times::{Times, Timing};
use crate::verdict::Verdict;
pub use branches::{Branch, Control};
pub use coordinator::{Coordinator, Heard};
pub use machine::Machine;
pub use network::Held;
use packhorse_broker::{Command, QueuePatch, QueueReport, Reply, ShardReport};
use packhorse_client_core::{Commits, Decision, Verdict as Outcome};
use packhorse_history::Event;
use packhorse_journal::sim::{CrashMode, Effect, InjectedFault, Verb};
use packhorse_model::ShardId;

/// Termination by `kill -9`.
const KILLED: End = End::Process(CrashMode::Kill);

/// Virtual time after which a script's wait fails.
const TIMEOUT_US: u64 = 60_000_000;

/// How long the world must stay idle before it counts as being at rest.
const REST_US: u64 = 3_000;

/// A handle to a scripted client, which has one connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Who(usize);

/// A producing link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sender {
    who: Who,
    out: usize,
}

/// A consuming link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Receiver {
    who: Who,
    input: usize,
}

/// A world that a test drives step by step. Commands to clients are queued, and take effect while the script waits.
pub struct Script {
    world: World,
    /// The selected broker, to which operations apply.
    host: usize,
    shards: u16,
    random: Draw,
    dead_letters: Queue,
    /// The replies that the script's transaction managers have received.
    log: coordinator::Log,
    /// Number of operator operations recorded in the history so far.
    operations: u64,
}

impl Script {
    /// Starts one broker on an empty disk. `queues` are the queues that the final check covers.
    pub fn new(seed: u64, shards: u16, queues: &[&str]) -> Script {
        Script::with_checkpoints(seed, shards, queues, None)
    }

    /// Like [`Script::new`], with the checkpoint interval set to `every_us` if it is given.
    pub fn with_checkpoints(
        seed: u64,
        shards: u16,
        queues: &[&str],
        every_us: Option<u64>,
    ) -> Script {
        let mut setup = Setup::draw(&mut Draw::new(seed, 2), shards);
        setup.checkpoint_us = every_us.unwrap_or(setup.checkpoint_us);
        Script::start_brokers(seed, shards, queues, vec![setup])
    }

    fn start_brokers(seed: u64, shards: u16, queues: &[&str], mut hosts: Vec<Setup>) -> Script {
        for setup in hosts.iter_mut() {
            setup.queues = queues.iter().map(|name| (*name).to_owned()).collect()
        }

        let settings = Settings {
            shards: Some(shards),
            notes: true,
            ..Settings::new(seed)
        };
        let plan = Plan {
            hosts,
            topology: None,
            topics: Default::default(),
            clients: Vec::<PlannedClient>::new(),
            faults: Vec::new(),
            reserve: Vec::new(),
            actions: Vec::new(),
        };

        let mut world = World::of(&settings, plan);
        world.phase = Phase::Script;
        let random = Draw::new(seed, 6);
        let dead_letters = Queue::new(0, "DLQ");
        let log = coordinator::Log::default();
        let mut script = Script {
            world,
            host: 0,
            shards,
            random,
            dead_letters,
            log,
            operations: 0,
        };
        script.until("all brokers run", |script| {
            script.world.hosts.iter().all(Host::is_running)
        });
        script
    }

    /// From now on, kills and power cuts count against the messages in flight, as panics do.
    pub fn count_kills_as_crashes(&mut self) {
        self.world.hosts[self.host].setup.kills_are_crashes = true;
        self.world.books.contents.kills_are_crashes = true;
    }

    // ---- time ----

    /// Processes the next event.
    pub fn step(&mut self) {
        if !self.world.next_event() {
            self.fail("nothing happens any more");
        }
        for index in 0..self.world.hosts.len() {
            let host = &mut self.world.hosts[index];
            if host.is_up() && host.with_disk(|disk| disk.crashed()) {
                let death = host
                    .seam
                    .take_disk_termination()
                    .expect("the power goes because somebody said how");
                self.world.die(index, death);
            }
        }
    }

    /// Runs the world until `condition` returns true. `what` describes the condition in the panic message.
    ///
    /// # Panics
    /// If the condition does not hold within a minute of virtual time.
    pub fn until(&mut self, what: &str, mut condition: impl FnMut(&mut Script) -> bool) {
        let since = self.world.now_us;
        while !condition(self) {
            if self.world.now_us > since + TIMEOUT_US {
                self.fail(what);
            }
            self.step();
        }
    }

    /// Runs the world for `us` microseconds.
    pub fn wait(&mut self, us: u64) {
        let until = self.world.now_us + us;
        self.world.at(until, Due::Nothing);
        while self.world.now_us < until {
            self.step();
        }
    }

    /// Runs the world until it is at rest: no client command, byte, batch or reply is pending.
    pub fn rest(&mut self) {
        let mut since: Option<(u64, u64)> = None;
        self.until("nothing is under way", |script| {
            let Some(staged) = script.staged_if_idle() else {
                since = None;
                return false;
            };
            let now = script.world.now_us;
            // Messages that stay staged belong to an open transaction, so only a change in their count is activity.
            if since.is_none_or(|(_, before)| before != staged) {
                script.world.at(now + REST_US, Due::Nothing);
                since = Some((now, staged));
            }
            since.is_some_and(|(since, _)| now >= since + REST_US)
        });
    }

    /// Returns the number of staged messages if the world appears idle, and `None` otherwise.
    fn staged_if_idle(&mut self) -> Option<u64> {
        if !self.are_clients_answered() || !self.is_network_idle() {
            return None;
        }

        let mut staged = 0;
        for host in &self.world.hosts {
            let process = host.process.as_ref()?;
            if process.paused || !process.ready.is_empty() || !process.sim.quiet() {
                return None;
            }

            for shard in 0..self.shards {
                staged += process.node.shard(ShardId(shard)).totals().staged;
            }
        }
        Some(staged)
    }

    /// Returns whether every client is gone, or has sent all its requests and got their answers.
    fn are_clients_answered(&self) -> bool {
        self.world
            .people
            .iter()
            .all(|person| match (&person.role, person.stage) {
                (_, Stage::Gone) => true,
                (Role::Script(scripted), _) => {
                    person.is_connected() && !person.has_output() && scripted.is_answered()
                }
                _ => false,
            })
    }

    /// Returns whether no bytes are on their way to an end that still reads.
    fn is_network_idle(&self) -> bool {
        let net = &self.world.net;
        (0..net.count()).all(|stream| {
            let socket = net.get(stream);
            let is_broker_served = socket.forgotten || net.is_idle(stream, Way::ToBroker);
            let is_client_served = socket.left || net.is_idle(stream, Way::ToClient);
            is_broker_served && is_client_served
        })
    }

    fn fail(&mut self, what: &str) -> ! {
        let left = self.world.describe_state();
        let notes = self.world.notes.iter().flatten().rev().take(12);
        let notes: Vec<String> = notes.map(|(at, note)| format!("{at} {note}")).collect();
        let seed = self.world.seed;
        let shards = self.shards;
        panic!(
            "seed {seed}, {shards} shards, {} µs: {what}: {left}\nlast notes: {notes:#?}",
            self.world.now_us
        )
    }

    // ---- clients ----

    /// Adds a client, which connects to the selected broker.
    pub fn client(&mut self) -> Who {
        self.scripted_client(None)
    }

    fn scripted_client(&mut self, commits: Option<Commits>) -> Who {
        let random = Draw::new(self.world.seed, 1_000 + self.world.people.len() as u64);
        self.enter(Role::Script(Scripted::new(random, commits)))
    }

    /// Attaches a producing link.
    pub fn producer(&mut self, who: Who, queue: &str) -> Sender {
        let out = self.orders(who, |order| matches!(order, Order::Produce(_)))
            + self.scripted(who).outcomes.len();
        self.order(who, Order::Produce(Queue::new(self.host, queue)));
        Sender { who, out }
    }

    /// Attaches a consuming link with initial credit. It asks the broker to confirm each settlement.
    pub fn consumer(&mut self, who: Who, queue: &str, credit: u32) -> Receiver {
        self.attach(who, queue, credit, None)
    }

    /// Colors even messages `red` and odd ones `green`, and may put all in one group. Call it before the first link.
    pub fn color_messages(&mut self, is_grouped: bool) {
        self.world.press.matching = Matching::Alternating { is_grouped };
    }

    /// Attaches a consumer whose selector matches one of the [colors](Script::color_messages).
    pub fn selecting_consumer(
        &mut self,
        who: Who,
        queue: &str,
        credit: u32,
        color: &str,
    ) -> Receiver {
        self.attach(who, queue, credit, Some(Terms::only(color)))
    }

    fn attach(&mut self, who: Who, queue: &str, credit: u32, terms: Option<Terms>) -> Receiver {
        let input = self.orders(who, |order| matches!(order, Order::Consume { .. }))
            + self.scripted(who).got.len();
        let purpose = if queue == self.dead_letters.name {
            Use::DeadLetters
        } else {
            Use::Consume
        };
        let order = Order::Consume {
            queue: Queue::new(self.host, queue),
            purpose,
            credit,
            careful: true,
            terms,
        };
        self.order(who, order);
        Receiver { who, input }
    }

    /// Sends `count` messages of the default shape.
    pub fn send(&mut self, sender: Sender, count: u64) {
        for _ in 0..count {
            self.send_shaped(sender, Shape::default());
        }
    }

    /// Gives all further messages this time to live and delivery delay; 0 means none.
    pub fn set_times(&mut self, ttl_ms: u32, delay_ms: u32) {
        self.world.press.timing = Timing::Fixed(Times { ttl_ms, delay_ms });
    }

    /// Sends a message of this shape.
    pub fn send_shaped(&mut self, sender: Sender, shape: Shape) {
        let order = Order::Send {
            out: sender.out,
            shape,
            tx: None,
        };
        self.order(sender.who, order);
    }

    /// Sets the credit of a link, so that `credit` more messages may arrive.
    pub fn grant(&mut self, receiver: Receiver, credit: u32) {
        let order = Order::Grant {
            input: receiver.input,
            credit,
        };
        self.order(receiver.who, order);
    }

    /// Settles a delivery with the given outcome.
    pub fn decide(&mut self, receiver: Receiver, delivery: u32, verdict: Outcome<'static>) {
        let order = Order::Decide {
            input: receiver.input,
            delivery,
            verdict,
            tx: None,
        };
        self.order(receiver.who, order);
    }

    /// Accepts or releases a delivery id, even one that the client does not hold.
    pub fn claim(&mut self, who: Who, delivery: u32, accept: bool) {
        let order = Order::Claim {
            delivery,
            accept,
            tx: None,
        };
        self.order(who, order);
    }

    /// Detaches a link gracefully.
    pub fn detach(&mut self, receiver: Receiver) {
        let order = Order::Detach {
            input: receiver.input,
        };
        self.order(receiver.who, order);
    }

    /// Ends a client's session gracefully.
    pub fn end_session(&mut self, who: Who) {
        self.order(who, Order::EndSession);
    }

    /// Closes a client's connection gracefully.
    pub fn close(&mut self, who: Who) {
        self.order(who, Order::Close);
    }

    /// Kills a client's process. The bytes that it has sent still arrive, followed by the end of the stream.
    pub fn kill_client(&mut self, who: Who) {
        if let Some(stream) = self.world.people[who.0].stream {
            self.world.hang_up(who.0, stream);
        }
    }

    /// Cuts a client's connection. The bytes in transit are lost, and both ends see it close.
    pub fn cut(&mut self, who: Who) {
        if let Some(stream) = self.world.people[who.0].stream {
            self.world.cut(stream);
        }
    }

    /// Makes a client vanish without closing its connection. The bytes that it has sent still arrive, and the broker
    /// keeps the connection until the idle timeout.
    pub fn vanish(&mut self, who: Who) {
        if let Some(stream) = self.world.people[who.0].stream {
            self.world.net.vanish(stream, Way::ToClient, false);
            self.world.leave(who.0, stream);
        }
    }

    /// Delivers the next `bytes` bytes in each direction of a client's connection one at a time.
    pub fn single(&mut self, who: Who, bytes: usize) {
        if let Some(stream) = self.world.people[who.0].stream {
            self.world.net.single(stream, bytes);
        }
    }

    fn scripted(&self, who: Who) -> &Scripted {
        match &self.world.people[who.0].role {
            Role::Script(scripted) => scripted,
            _ => unreachable!("a client of a script"),
        }
    }

    fn orders(&self, who: Who, of: impl Fn(&Order) -> bool) -> usize {
        self.scripted(who)
            .orders
            .iter()
            .filter(|order| of(order))
            .count()
    }

    fn order(&mut self, who: Who, order: Order) {
        if let Role::Script(scripted) = &mut self.world.people[who.0].role {
            scripted.orders.push_back(order);
        }
        self.world.wake_client(who.0);
    }

    // ---- client observations ----

    /// Returns all deliveries that a link has received, in order.
    pub fn got(&self, receiver: Receiver) -> &[Got] {
        self.scripted(receiver.who)
            .got
            .get(receiver.input)
            .map_or(&[], Vec::as_slice)
    }

    /// Waits until a link has `count` deliveries from index `from` on, and returns all from that index.
    pub fn receive(&mut self, receiver: Receiver, from: usize, count: usize) -> Vec<Got> {
        self.until("deliveries come", |script| {
            script.got(receiver).len() >= from + count
        });
        self.got(receiver)[from..].to_vec()
    }

    /// Returns the messages of a link that the broker has accepted.
    pub fn confirmed(&self, sender: Sender) -> Vec<u64> {
        self.answered_with(sender, Decision::Accepted)
    }

    /// Returns the messages of a link that the broker has rejected.
    pub fn rejected(&self, sender: Sender) -> Vec<u64> {
        self.answered_with(sender, Decision::Rejected)
    }

    fn answered_with(&self, sender: Sender, decision: Decision) -> Vec<u64> {
        let outcomes = self
            .scripted(sender.who)
            .outcomes
            .get(sender.out)
            .into_iter()
            .flatten();
        outcomes
            .filter(|(_, outcome)| **outcome == decision)
            .map(|(number, _)| *number)
            .collect()
    }

    /// Returns whether the broker has answered the attach of a link. [`Script::detach`] has no effect before that.
    pub fn is_attached(&self, receiver: Receiver) -> bool {
        self.scripted(receiver.who).is_attached(receiver.input)
    }

    /// Returns whether a client has not yet left.
    pub fn is_there(&self, who: Who) -> bool {
        self.world.people[who.0].stage != Stage::Gone
    }

    // ---- the broker ----

    /// Returns the machine of the selected broker.
    pub fn machine(&mut self) -> Machine<'_> {
        Machine::new(
            &mut self.world.hosts[self.host],
            &mut self.random,
            self.world.now_us,
        )
    }

    /// Returns the exit codes of the broker processes that exited without being killed.
    pub fn exits(&self) -> Vec<i32> {
        self.world.exits.clone()
    }

    /// Returns the broker's report on a queue.
    pub fn queue(&mut self, name: &str) -> Option<QueueReport> {
        self.world.queue(self.host, name)
    }

    /// Returns the status report of each shard.
    pub fn reports(&mut self) -> Vec<ShardReport> {
        self.world.reports(self.host)
    }

    /// Creates a queue with a delivery limit.
    pub fn create(&mut self, name: &str, max_deliveries: u32) {
        let patch = QueuePatch {
            max_deliveries: Some(max_deliveries),
            ..QueuePatch::default()
        };
        let command = Command::QueuePut {
            name: name.to_owned(),
            patch,
        };
        let reply = self.operate(command);
        assert!(matches!(reply, Some(Reply::Created { .. })), "{reply:?}");
    }

    /// Returns the brokers' log lines, and the reasons for refused starts and closed connections.
    pub fn notes(&self) -> impl Iterator<Item = &str> {
        self.world
            .notes
            .iter()
            .flatten()
            .map(|(_, note)| note.as_str())
    }

    // ---- faults ----

    /// Applies `effect` to the next disk operation of kind `verb`. The process may exit because of it without a breach.
    pub fn trouble(&mut self, verb: Verb, effect: Effect) {
        let id = self.world.planted.len() as u64;
        self.world
            .planted
            .insert(id, (self.host, fault::Kind::SyncError));
        self.world.hosts[self.host].with_disk(|disk| {
            disk.inject_fault(InjectedFault {
                id,
                verb,
                effect,
                times: 1,
            })
        });
    }

    /// Terminates the process now, and schedules its restart.
    pub fn kill(&mut self, death: Death) {
        self.world.die(self.host, death);
    }

    /// Makes the next start begin now and take this long to open the store, and to recover. The process must be down.
    pub fn start_slowly(&mut self, launch_ms: u64, recovery_ms: u64) {
        self.world
            .start_in(self.host, 1000 * (launch_ms + recovery_ms));
        self.world.hosts[self.host].startup = crate::host::Startup {
            launch_ms,
            recovery_ms,
        };
    }

    /// Kills the process and flips a bit in a stored message body. Returns the message's producer and sequence number.
    pub fn flip_body(&mut self) -> Option<(u32, u64)> {
        let random = &mut self.random;
        let mut flipped = None;
        self.world.end(self.host, KILLED, |disk| {
            flipped = damage::flip_body(disk, random)
        });
        let message = flipped?;
        self.world
            .books
            .put(self.world.book, &Event::Damaged { message });
        Some((message.producer, message.sequence))
    }

    /// Kills the process and flips a bit in the header or metadata of a block that a later block proves durable. Once a
    /// start has been refused for it, the simulated operator restores the file. Returns false if there is no such
    /// block.
    pub fn flip_header(&mut self) -> bool {
        let random = &mut self.random;
        let mut flipped = None;
        self.world.end(self.host, KILLED, |disk| {
            let proven = damage::proven(&damage::blocks(disk));
            flipped = damage::flip_header(disk, proven, random);
        });
        self.world.hosts[self.host].flipped.extend(flipped);
        flipped.is_some()
    }

    /// Suspends the process. Its input accumulates.
    pub fn freeze(&mut self) {
        if let Some(process) = &mut self.world.hosts[self.host].process {
            process.paused = true;
        }
    }

    /// Resumes the process. It reads all accumulated input in one turn, with the connections in random order.
    pub fn thaw(&mut self) {
        let soon = self.world.now_us + 10;
        self.world.at(soon, Due::Nothing);
        self.until("what was said arrives", |script| {
            let World {
                people,
                net,
                now_us,
                ..
            } = &script.world;
            let flushed = people.iter().all(|person| !person.has_output());
            *now_us >= soon
                && flushed
                && (0..net.count()).all(|stream| net.is_idle(stream, Way::ToBroker))
        });
        if let Some(process) = &mut self.world.hosts[self.host].process {
            for at in (1..process.ready.len()).rev() {
                process.ready.swap(at, self.random.below(at + 1));
            }
        }
        self.world.wake(self.host);
    }

    /// Returns a number from `low` to `high` inclusive, derived from the seed.
    pub fn draw(&mut self, low: u64, high: u64) -> u64 {
        self.random.range(low, high)
    }

    /// Shuffles a list in an order derived from the seed.
    pub fn shuffle<T>(&mut self, list: &mut [T]) {
        for at in (1..list.len()).rev() {
            list.swap(at, self.random.below(at + 1));
        }
    }

    // ---- finishing ----

    /// Consumes and accepts all messages of a queue with a new client. Returns the deliveries in order.
    pub fn drain(&mut self, queue: &str) -> Vec<Got> {
        self.rest();
        let Some(report) = self.queue(queue) else {
            return Vec::new();
        };

        let count = (report.counters.depth - report.counters.damaged) as usize;
        let who = self.client();
        let receiver = self.consumer(who, queue, 100);
        let mut accepted = 0;
        let mut credited = 100;

        while accepted < count {
            let came = self.receive(receiver, accepted, 1);
            for got in came {
                accepted += 1;
                self.decide(receiver, got.delivery, Outcome::Accept);
            }
            if credited < accepted + 50 {
                credited = accepted + 100;
                self.grant(receiver, 100);
            }
        }

        self.rest();
        let got = self.got(receiver).to_vec();
        self.close(who);
        self.until("a client leaves", |script| !script.is_there(who));
        got
    }

    /// Disconnects all clients, then surveys, drains, counts and checks the queues as in a random world.
    ///
    /// # Panics
    /// If a guarantee was violated.
    pub fn finish(mut self) -> Verdict {
        self.until("all brokers run", |script| {
            script.world.hosts.iter().all(Host::is_running)
        });
        self.world.dismiss();
        self.world.enter(Phase::Leaving);

        let seed = self.world.seed;
        let shards = self.shards;
        let verdict = self.world.run();
        let breaches: Vec<String> = verdict.breaches.iter().map(ToString::to_string).collect();
        assert!(
            breaches.is_empty(),
            "seed {seed}, {shards} shards: {breaches:#?}"
        );
        verdict
    }
}
