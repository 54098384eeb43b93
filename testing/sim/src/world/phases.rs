//! The phases that end a run. After the last fault, the clients leave and the brokers become idle. Then the queues are
//! counted, surveyed, drained and counted again. Each phase must finish within a timeout.

use super::{Director, World, retention};
use crate::books::{SHARED_PREFIX, queue_name};
use crate::client::{Consumer, In, Manner, Queue, Role, Stage, Subscriber, Use};
use crate::draw::Draw;
use crate::times::{LONGEST_MS, Timing};
use crate::verdict::Breach;
use packhorse_broker::{
    Command, Input, LaneFilter, NetworkCommand, QueueReport, Reply, ShardReport,
};
use packhorse_history::{Counters, Event};
use packhorse_model::ShardId;

/// Virtual time within which each phase must finish.
const TIMEOUT_US: u64 = 60_000_000;

/// The stage that a run has reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// A script controls the clients and faults.
    Script,
    /// Clients run their workload while faults are injected.
    Work,
    /// All clients disconnect.
    Leaving,
    /// New clients record which messages each queue holds, without consuming them.
    Survey,
    /// New clients consume all remaining messages.
    Draining,
    /// The draining clients disconnect.
    Closing,
    /// The run is over.
    Done,
}

/// Takes the nodes out of their cluster, or back in. The survey must see each node's own messages, and in a cluster a
/// browser or an exclusive consumer would wait for the other nodes.
fn set_standalone(world: &mut World, is_standalone: bool) {
    for host in 0..world.hosts.len() {
        let mut network = Box::new(world.hosts[host].setup.node.network.clone());
        if network.cluster.is_some() {
            network.cluster.take_if(|_| is_standalone);
            world.ask(
                host,
                0,
                Command::Network(NetworkCommand::Configure(network)),
            );
        }
    }
}

impl World {
    pub(super) fn enter(&mut self, phase: Phase) {
        self.phase = phase;
        self.phase_since = self.now_us;
    }

    /// The periodic check: verifies the bounds, and enters the next phase if the current one is finished.
    pub(super) fn periodic_check(&mut self) {
        // A cluster world has too few messages to come near these bounds.
        if self.director.is_none() {
            self.measure();
        }
        self.check_ceilings();
        if self.phase == Phase::Script {
            return;
        }

        let timeout_us = TIMEOUT_US + crate::judgment::bounce_hold_us(&self.books);
        if self.now_us > self.phase_since + timeout_us {
            self.fail_liveness(timeout_us);
            return;
        }

        let phase = self.phase;
        match phase {
            Phase::Work if Director::step(self) => {}
            Phase::Work => self.check_work(),
            Phase::Leaving if !self.may_expire() && self.comes_to_rest() => {
                self.begin_survey();
            }
            Phase::Survey if self.is_quiet() => {
                self.begin_draining();
            }
            Phase::Draining if self.is_drained() => {
                self.dismiss();
                self.enter(Phase::Closing);
            }
            Phase::Closing if self.retention.is_some() && self.comes_to_rest() => {
                retention::finish(self)
            }
            Phase::Closing
                if self.retention.is_none()
                    && self.comes_to_rest()
                    && !self.awaits_lane_timers() =>
            {
                self.count(true);
                self.history().drained();
                self.record_idle_gauges();
                self.enter(Phase::Done);
            }
            _ => {}
        }
    }

    /// Ends a run whose phase has timed out.
    fn fail_liveness(&mut self, timeout_us: u64) {
        let left = self.describe_state();
        let what = format!(
            "phase {:?} did not come to its end within {} s: {left}",
            self.phase,
            timeout_us / 1_000_000
        );
        self.breaches.push(Breach::new("liveness", what));

        // With all clients gone for this long, nothing can be in flight, even if the broker's counters disagree.
        if self.people.iter().all(|person| person.stage == Stage::Gone) {
            self.count(true);
        }
        self.enter(Phase::Done);
    }

    /// Ends the work phase once all faults are over and the clients and operators are done.
    fn check_work(&mut self) {
        retention::aim_replay(self);
        retention::change(self);

        let healed = self.faults.is_empty() && self.active_faults.iter().all(|active| active.over);
        let up = self
            .hosts
            .iter()
            .all(|host| host.is_running() && host.setup.joins_at_us <= self.now_us);
        if !healed || !up {
            return;
        }

        if self.operators.actions.is_empty() && !self.operators.are_done() {
            for host in 0..self.hosts.len() {
                self.lift(host);
            }
        }

        let done = self.operators.are_done() && self.people.iter().all(|person| person.is_done());
        if !done {
            return;
        }

        if self.start_extra_round() {
            self.enter(Phase::Work);
        } else {
            self.dismiss();
            retention::await_replays(self);
            self.enter(Phase::Leaving);
        }
    }

    fn begin_survey(&mut self) {
        self.count(true);
        retention::begin_audit(self);

        self.books.put(self.book, &Event::Survey { start: true });
        set_standalone(self, true);
        self.add_final_consumers(Use::Survey);
        self.enter(Phase::Survey);
    }

    fn begin_draining(&mut self) {
        self.books.put(self.book, &Event::Survey { start: false });
        retention::complete_audit(self);
        self.count(true);

        self.partitions.isolated = false;
        set_standalone(self, false);

        self.add_final_consumers(Use::Consume);
        self.resume_subscriptions();
        Director::add_final_visitor(self);
        self.enter(Phase::Draining);
    }

    /// Tells all working clients to disconnect.
    pub(super) fn dismiss(&mut self) {
        for client in 0..self.people.len() {
            let person = &mut self.people[client];
            if person.stage == Stage::Working {
                person.dismiss();
                self.wake_client(client);
            }
        }
    }

    /// Adds one well-behaved client per queue, which only surveys or drains it.
    fn add_final_consumers(&mut self, purpose: Use) {
        for host in 0..self.hosts.len() {
            let mut queues = self.hosts[host].setup.queues.clone();
            // Linked brokers must bring everything that is left to the last one.
            if self.topology.is_some() && purpose == Use::Consume && host + 1 < self.hosts.len() {
                queues.clear();
            }
            queues.push("DLQ".into());

            let manner = Manner {
                careful: true,
                presettled: false,
                credit: 200,
                hold: 10,
                hold_us: 2_000,
                accepts: 100,
            };

            for name in queues {
                let of_dead_letters = name == "DLQ" && purpose == Use::Consume;
                let purpose = if of_dead_letters {
                    Use::DeadLetters
                } else {
                    purpose
                };

                let ins = vec![In::new(Queue::new(host, &name), purpose, manner)];
                let random = Draw::new(self.seed, 5_000 + self.people.len() as u64);
                let mut consumer = Consumer::new(ins, purpose, random, u64::MAX >> 2);
                consumer.calm = true;
                let at = self.now_us + 1_000;
                self.join(host, Role::Consume(consumer), at);
            }
        }
    }

    fn resume_subscriptions(&mut self) {
        let durable = self
            .books
            .topics
            .listeners
            .iter()
            .enumerate()
            .filter(|(_, listener)| listener.is_durable);

        for (index, host) in durable
            .map(|(index, listener)| (index, listener.host))
            .collect::<Vec<_>>()
        {
            self.join(
                host,
                Role::Subscribe(Subscriber::new(index, 200)),
                self.now_us + 1_000,
            );
        }
    }

    /// Runs a command on one shard. Returns the reply if it arrives within the same turn.
    pub(super) fn ask(&mut self, host: usize, shard: u16, command: Command) -> Option<Reply> {
        self.asked += 1;
        let id = self.asked;
        self.hosts[host].catch_up(self.now_us);
        let now = self.hosts[host].now(self.now_us);
        let mut effects = Vec::new();
        let process = self.hosts[host]
            .process
            .as_mut()
            .filter(|process| !process.paused)?;

        process.node.turn(
            [(ShardId(shard), Input::Admin { id, command })],
            now,
            &mut effects,
        );
        self.apply_effects(host, &mut effects);
        self.exchange_with_log(host);
        self.advance(host);

        let position = self
            .replies
            .iter()
            .position(|(request, _)| *request == id)?;
        let (_, reply) = self.replies.swap_remove(position);
        Some(reply)
    }

    pub(super) fn reports(&mut self, host: usize) -> Vec<ShardReport> {
        let shards = self.hosts[host].setup.shards;
        let mut reports = Vec::new();
        for shard in 0..shards {
            if let Some(Reply::Shard(report)) = self.ask(host, shard, Command::Status) {
                reports.push(*report);
            }
        }
        reports
    }

    pub(super) fn queue(&mut self, host: usize, name: &str) -> Option<QueueReport> {
        match self.ask(
            host,
            0,
            Command::QueueGet {
                name: name.to_owned(),
            },
        ) {
            Some(Reply::Queue(report)) => Some(*report),
            _ => None,
        }
    }

    /// Asks each shard, because only the owner answers at once when mail is slow.
    fn queue_from_owner(&mut self, host: usize, name: &str) -> Option<Box<QueueReport>> {
        (0..self.hosts[host].setup.shards).find_map(|shard| {
            match self.ask(
                host,
                shard,
                Command::QueueGet {
                    name: name.to_owned(),
                },
            ) {
                Some(Reply::Queue(report)) => Some(report),
                _ => None,
            }
        })
    }

    /// Returns whether messages can still expire. One that expired during the survey would be found in two queues.
    fn may_expire(&self) -> bool {
        self.press.timing == Timing::Drawn && self.now_us < self.phase_since + 2_000 * LONGEST_MS
    }

    fn comes_to_rest(&mut self) -> bool {
        (!self.is_linked() || self.isolate()) && self.is_quiet()
    }

    /// Returns whether all clients are gone and no broker has work in progress.
    fn is_quiet(&mut self) -> bool {
        let are_clients_gone = self.people.iter().all(|person| person.stage == Stage::Gone);
        are_clients_gone && (0..self.hosts.len()).all(|host| self.is_broker_idle(host))
    }

    fn is_broker_idle(&mut self, host: usize) -> bool {
        let is_idle = |report: &ShardReport| {
            let totals = &report.totals;
            // A message that waits for space in the dead-letter queue would be invisible to the survey.
            let in_progress = totals.staged
                + totals.scheduled
                + totals.acquired
                + totals.moving
                + totals.removing;
            report.connections == 0 && in_progress == 0
        };

        let reports = self.reports(host);
        let process = self.hosts[host].process.as_ref();
        process.is_some_and(|process| process.sim.quiet()) && reports.iter().all(is_idle)
    }

    fn is_drained(&mut self) -> bool {
        (0..self.hosts.len()).all(|host| {
            self.reports(host).iter().all(|report| {
                let totals = &report.totals;
                totals.depth == totals.damaged && totals.staged == 0
            })
        })
    }

    /// Records the counters of all queues in the history.
    fn count(&mut self, quiet: bool) {
        for (queue, _) in self.books.shared.clone() {
            self.count_shared_queue(&queue, quiet);
        }

        for host in 0..self.hosts.len() {
            for name in self.hosts[host].queue_names() {
                if !name.starts_with(SHARED_PREFIX) {
                    self.count_local_queue(host, &name, quiet);
                }
            }
        }
    }

    /// Records the total depth of the queues that have this name on linked brokers.
    fn count_shared_queue(&mut self, queue: &str, quiet: bool) {
        let reports = (0..self.hosts.len()).filter_map(|host| self.queue_from_owner(host, queue));
        // A moving message may be at both ends, so it makes the depth unknown.
        let depth = reports
            .map(|report| (report.counters.moving == 0).then_some(report.counters.depth as i64))
            .sum();

        let counters = Counters {
            quiet,
            depth,
            ..Counters::default()
        };
        self.books
            .put(self.book, &Event::Counters { queue, counters });
    }

    fn count_local_queue(&mut self, host: usize, name: &str, quiet: bool) {
        let at = self.books.stamp();
        let Some(report) = self.queue(host, name) else {
            return;
        };

        let signed = |number: u64| i64::try_from(number).ok();
        let counters = Counters {
            quiet,
            depth: signed(report.counters.depth),
            ready: signed(report.counters.ready),
            acquired: signed(report.counters.acquired),
            enqueued: signed(report.counters.enqueued_total),
            acknowledged: signed(report.counters.acknowledged_total),
            // Expired messages go to the same queue here, so the checker would take them for dead letters.
            dead_lettered: signed(report.counters.dead_lettered_total)
                .filter(|_| report.counters.expired_total == 0),
        };

        // No client sends to the dead-letter queue, so the checker cannot predict its counters.
        if name != "DLQ" {
            let queue = &queue_name(host, name);
            self.books
                .put_at(at, self.book, &Event::Counters { queue, counters });
        }
    }

    /// Records the memory, connection and output gauges, each with the bound that the settings imply.
    fn measure(&mut self) {
        for host in 0..self.hosts.len() {
            if self.hosts[host].is_running() {
                self.measure_memory(host);
                self.measure_connections(host);
            }
        }
    }

    fn measure_memory(&mut self, host: usize) {
        let memory: u64 = self
            .reports(host)
            .iter()
            .map(|report| report.memory_bytes)
            .sum();
        let limit = self.hosts[host].max_memory_bytes();
        self.history().gauge("memory", host, memory, limit);
    }

    fn measure_connections(&mut self, host: usize) {
        let clients = self
            .people
            .iter()
            .filter(|person| person.host == host || person.roams())
            .count();
        let peers = if self.is_linked() {
            self.hosts.len()
        } else {
            0
        };
        let connections = (clients + peers) as u64;

        let generation = self.hosts[host].starts;
        let mut open = 0;
        let mut longest = 0;
        for stream in 0..self.net.count() {
            let socket = self.net.get(stream);
            if socket.host == host
                && socket.generation == generation
                && socket.accepted
                && !socket.forgotten
            {
                open += 1;
                let output = self.hosts[host].output_bytes(ShardId(socket.shard), stream as u64);
                longest = longest.max(output);
            }
        }

        // A client may have three connections: its new one, an old one, and one whose loss the broker has not
        // noticed.
        self.history()
            .gauge("handles", host, open, connections * 3 + 8);
        let limit = self.hosts[host].max_output_bytes();
        self.history().gauge("output", host, longest, limit);
    }

    /// Records the resources that the brokers still hold after all clients have left and all messages are consumed.
    fn record_idle_gauges(&mut self) {
        for host in 0..self.hosts.len() {
            let mut handles = 0;
            let mut memory = 0;
            let mut damaged = 0;
            for report in self.reports(host) {
                handles += report.connections + report.sessions + report.links;
                memory += report.memory_bytes;
                damaged += report.totals.damaged;
            }

            self.history().gauge("handles at rest", host, handles, 0);
            self.check_idle_tables(host);
            let limit = self.hosts[host].setup.memory_bytes;
            self.history().gauge("memory at rest", host, memory, limit);

            let large = self.hosts[host].with_disk(|disk| {
                disk.names()
                    .filter(|name| matches!(name, packhorse_journal::FileName::Large(_)))
                    .count() as u64
            });
            // A message that was set aside as damaged keeps the remains of its file.
            self.history()
                .gauge("large files at rest", host, large, damaged);
        }
    }

    /// Describes the brokers, clients and faults of a stuck run in one line.
    pub(super) fn describe_state(&mut self) -> String {
        let mut parts = Vec::new();
        if let Some(director) = &self.director {
            parts.push(format!("{director:?}"));
        }

        for host in 0..self.hosts.len() {
            parts.push(self.describe_broker(host));
            if self.is_linked() {
                let list = NetworkCommand::LaneList(LaneFilter::default());
                if let Some(lanes) = self.ask(host, 0, Command::Network(list)) {
                    parts.push(format!("{lanes:?}"));
                }
            }
        }

        let mut present = 0;
        for (number, person) in self.people.iter().enumerate() {
            if person.stage != Stage::Gone {
                present += 1;
                parts.push(format!("client {number} {}", person.state()));
            }
        }

        let busy = self
            .people
            .iter()
            .filter(|person| !person.is_done())
            .count();
        let active_faults = self
            .active_faults
            .iter()
            .filter(|active| !active.over)
            .count();

        parts.push(format!(
            "{present} clients are there, {busy} of them are not done, {} faults are to come, {active_faults} last",
            self.faults.len()
        ));
        parts.join(" | ")
    }

    fn describe_broker(&mut self, host: usize) -> String {
        let state = if self.hosts[host].is_running() {
            "runs"
        } else {
            "is down"
        };

        let mut shards = Vec::new();
        for report in self.reports(host) {
            let totals = &report.totals;
            shards.push(format!(
                "connections {} depth {} ready {} acquired {} \
                 staged {} scheduled {} damaged {} consumers {}",
                report.connections,
                totals.depth,
                totals.ready,
                totals.acquired,
                totals.staged,
                totals.scheduled,
                totals.damaged,
                totals.consumers
            ));
        }

        format!("{} {state}: {}", self.hosts[host].name, shards.join("; "))
    }
}
