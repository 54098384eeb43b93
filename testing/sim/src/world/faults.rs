//! Injects and ends faults. A fault is injected while work is in flight, and is postponed until there is some.

use super::peers::{AIM_EVERY_US, Aim};
use super::power::End;
use super::{Due, World};
use crate::client::{Consumer, In, Manner, Person, Queue, Role, Stage, Transactor, Use, Work};
use crate::damage;
use crate::draw::Draw;
use crate::fault::Kind;
use crate::net::Way;
use crate::plan::{Fault, HITS, Topology};
use crate::verdict::Occurred;
use packhorse_history::{Event, MessageId};
use packhorse_journal::sim::{CrashMode, Effect, FaultHit, InjectedFault, Verb};
use packhorse_workload::Protocol;

/// `Due::EndFault(STOPPED + host)` refers to no fault: it completes the graceful shutdown of that host.
pub(super) const STOPPED: usize = 1 << 40;

/// Delay before a fault that found nothing in flight is retried, and the maximum number of retries.
const POSTPONE_US: u64 = 4_000;
const MAX_POSTPONEMENTS: u32 = 100;
/// Minimum number of retries, even if the broker's clients have finished their work.
const MIN_POSTPONEMENTS: u32 = 25;

/// Faults taken from the reserve per extra round, and the extra messages that each producing link sends in it.
const EXTRA_FAULTS: usize = 8;
const EXTRA_MESSAGES: u64 = 40;

/// Extra transactions that each transactional client runs per extra round.
const EXTRA_TRANSACTIONS: u64 = 4;

/// Mean time between the shutdowns in a series of restarts. It is long enough for clients to reconnect after most of
/// them.
const RESTART_EVERY_US: u64 = 130_000;

/// Interval between two steps of a drifting clock.
const SKEW_EVERY_US: u64 = 20_000;

const SECOND_MS: i64 = 1_000;
const HOUR_MS: i64 = 3_600_000;
const DECADE_MS: i64 = 315_576_000_000;

/// The action that is due when an active fault's timer fires.
#[derive(Clone, Debug)]
pub(super) enum FaultEnd {
    /// Only marks the fault as over.
    None,
    /// Resumes the suspended process.
    Continue,
    /// Frees space on the disk.
    Space,
    /// Restores the disk's normal speed.
    NormalSpeed,
    /// Moves the wall clock by `by_ms`, and repeats that `left` more times.
    Skew { by_ms: i64, left: u32 },
    /// Restarts the broker `left` more times.
    Restart { left: u64 },
    /// Allows all consumers to connect again.
    Readmit,
    /// Replaces the broken disk.
    Replace,
    /// Disarms the disk fault with this id if it has not triggered.
    Disarm(u64),
}

/// A fault that is active for a period of time.
#[derive(Clone, Debug)]
pub(super) struct ActiveFault {
    pub(super) host: usize,
    kind: Kind,
    name: String,
    recovery: FaultEnd,
    pub(super) over: bool,
    /// The fault has been counted as a hit.
    counted: bool,
}

/// Returns 1 or -1.
fn random_sign(draw: &mut Draw) -> i64 {
    if draw.chance(50) { 1 } else { -1 }
}

impl World {
    pub(super) fn arm_fault(&mut self) {
        if let Some(fault) = self.faults.last() {
            self.at(fault.at_us, Due::Fault);
        }
    }

    pub(super) fn hit(&mut self, kind: Kind) {
        self.hits[kind as usize] += 1;
    }

    pub(super) fn record_fault(&mut self, name: &str, host: usize, start: bool) {
        let target = &self.hosts[host].name;
        let event = Event::Fault {
            kind: name,
            target,
            start,
        };
        self.books.put(self.book, &event);

        let kind = Kind::ALL
            .into_iter()
            .find(|kind| name.split('#').next() == Some(kind.name()));
        if let Some(kind) = kind {
            self.coverage.change(kind, start);
        }

        if start && let Some(removals) = &mut self.removals {
            removals.on_fault();
        }
    }

    pub(super) fn next_fault(&mut self) {
        let Some(fault) = self.faults.last().copied() else {
            return;
        };

        // Waiting for a transfer is costly in a cluster world, which has few.
        let aims = self.topology.is_some() && (self.director.is_none() || fault.number == 0);
        let aimed = if aims {
            self.aim.poll(fault, &self.hosts)
        } else {
            Some(fault)
        };
        let Some(fault) = aimed else {
            return self.at(self.now_us + AIM_EVERY_US, Due::Fault);
        };

        let ready = self.hosts[fault.host].is_running() && self.in_flight(fault.host) > 0;
        let injected = ready && self.inject(fault);
        if injected {
            let host = self.hosts[fault.host].name.clone();
            self.injected.push(Occurred {
                number: fault.number,
                at_us: self.now_us,
                kind: fault.kind,
                host,
            });
        }

        let gives_up = || {
            self.postponements >= MAX_POSTPONEMENTS
                || (self.postponements >= MIN_POSTPONEMENTS && self.is_workload_done(fault.host))
        };
        if injected || gives_up() {
            self.faults.pop();
            self.postponements = 0;
            self.aim = Aim::default();
            self.arm_fault();
        } else {
            self.postponements += 1;
            self.at(self.now_us + POSTPONE_US, Due::Fault);
        }
    }

    /// Returns whether a broker is running and all its clients have finished their work.
    fn is_workload_done(&self, host: usize) -> bool {
        let mut people = self.people.iter().filter(|person| person.host == host);
        self.hosts[host].is_running() && self.in_flight(host) == 0 && people.all(Person::is_done)
    }

    /// If too few faults have hit, starts an extra round with more work and with faults from the reserve. Returns false
    /// if there were enough hits or the reserve is empty.
    pub(super) fn start_extra_round(&mut self) -> bool {
        let enough = !self.faults_are_explicit && self.hits.iter().sum::<u64>() >= HITS;
        if enough || self.reserve.is_empty() {
            return false;
        }

        let keep = self.reserve.len().saturating_sub(EXTRA_FAULTS);
        let mut extra = self.reserve.split_off(keep);
        let first_at_us = extra.last().map_or(0, |fault| fault.at_us);
        for fault in &mut extra {
            fault.at_us = self.now_us + 1_000 + fault.at_us - first_at_us;
        }
        self.faults = extra;
        self.arm_fault();

        for client in 0..self.people.len() {
            match &mut self.people[client].role {
                Role::Produce(producer) => producer.more(EXTRA_MESSAGES),
                Role::Transact(transactor) => transactor.more(EXTRA_TRANSACTIONS),
                Role::Manage(manager) => manager.more(EXTRA_TRANSACTIONS),
                _ => continue,
            }
            self.wake_client(client);
        }
        true
    }

    /// Records the start of a fault in the history, and schedules `recovery` for `us` microseconds later.
    fn activate(&mut self, fault: Fault, us: u64, recovery: FaultEnd) {
        let name = format!("{}#{}", fault.kind.name(), fault.number);
        self.record_fault(&name, fault.host, true);
        self.active_faults.push(ActiveFault {
            host: fault.host,
            kind: fault.kind,
            name,
            recovery,
            over: false,
            counted: false,
        });
        self.at(
            self.now_us + us,
            Due::EndFault(self.active_faults.len() - 1),
        );
    }

    /// Counts an instantaneous fault as a hit. It stays active for 60 ms, so that its consequences are attributed to
    /// it.
    fn instant(&mut self, fault: Fault) {
        self.hit(fault.kind);
        self.activate(fault, 60_000, FaultEnd::None);
    }

    /// Returns a broker's client streams that are open at both ends. If some have work in flight, returns only those.
    fn streams(&self, host: usize) -> Vec<usize> {
        let generation = self.hosts[host].starts;
        let is_open = |stream: &usize| {
            let socket = self.net.get(*stream);
            socket.client().is_some()
                && socket.host == host
                && socket.generation == generation
                && socket.accepted
                && !socket.forgotten
                && !socket.left
                && !socket.closing
        };

        let is_busy = |stream: &usize| {
            self.net
                .get(*stream)
                .client()
                .is_some_and(|client| self.people[client].in_flight() > 0)
        };

        let open: Vec<usize> = (0..self.net.count()).filter(is_open).collect();
        let busy: Vec<usize> = open.iter().copied().filter(is_busy).collect();
        if busy.is_empty() { open } else { busy }
    }

    /// Injects a fault. Returns false if it has nothing to hit at the moment.
    fn inject(&mut self, fault: Fault) -> bool {
        let Fault {
            kind, host, seed, ..
        } = fault;
        let mut draw = Draw::new(seed, 1);

        match kind {
            Kind::Delay
            | Kind::Cut
            | Kind::HalfOpenClient
            | Kind::HalfOpenBroker
            | Kind::OneByte
            | Kind::HoleToBroker
            | Kind::HoleToClient
            | Kind::OldAlive => self.inject_network_fault(fault, &mut draw),
            Kind::ClockSecond => self.step_clock(fault, SECOND_MS * random_sign(&mut draw)),
            Kind::ClockHour => self.step_clock(fault, HOUR_MS * random_sign(&mut draw)),
            Kind::ClockDecade => self.step_clock(fault, DECADE_MS * random_sign(&mut draw)),
            Kind::ClockSkew => self.skew_clock(fault, &mut draw),
            Kind::ClockBackAtRestart => {
                let ended = self.end(host, End::Process(CrashMode::Kill), |_| {});
                let back_ms = draw.range(1_000, 7_200_000) as i64;
                self.hosts[host].step_wall(self.now_us, -back_ms);
                self.instant(fault);
                ended
            }
            Kind::Kill => self.end_by(fault, End::Process(CrashMode::Kill)),
            Kind::PowerLost => self.end_by(fault, End::Power(CrashMode::Lose)),
            Kind::PowerTorn512 => self.end_by(fault, End::Power(CrashMode::Torn(512))),
            Kind::PowerTorn4096 => self.end_by(fault, End::Power(CrashMode::Torn(4096))),
            Kind::PowerReordered => self.end_by(fault, End::Power(CrashMode::Torn(usize::MAX))),
            Kind::PowerInRecovery => {
                let ended = self.end_by(fault, End::Power(CrashMode::Torn(512)));
                self.hosts[host].cut_power_in_next_start(draw.number());
                ended
            }
            Kind::Stop => self.stop_gracefully(fault),
            Kind::Restarts => self.begin_restarts(fault, &mut draw),
            Kind::SlowStart => {
                let ended = self.end_by(fault, End::Process(CrashMode::Kill));
                self.start_in(host, draw.range(200_000, 1_000_000));
                ended
            }
            Kind::Pause => self.pause_broker(fault, &mut draw),
            Kind::ReadError => self.plant(fault, Verb::Read, Effect::Error, 1),
            Kind::WriteError => self.plant(fault, Verb::Write, Effect::Error, 1),
            Kind::SyncError => self.plant(fault, Verb::Sync, Effect::Error, 1),
            Kind::RenameError => self.plant(fault, Verb::Rename, Effect::Error, 1),
            Kind::CreateError => self.plant(fault, Verb::Create, Effect::Error, 1),
            Kind::DiskBroken => self.plant(fault, Verb::Any, Effect::Error, u64::MAX),
            Kind::DiskStalled => {
                let us = draw.range(100_000, 2_500_000);
                let verb = [Verb::Write, Verb::Sync, Verb::Read, Verb::Any][draw.below(4)];
                self.plant(fault, verb, Effect::Slow(us), 1)
            }
            Kind::DiskFull => {
                self.books.contents.disk_may_be_full = true;
                self.hosts[host].with_disk(|disk| disk.set_free_bytes(Some(0)));
                let us = draw.range(150_000, crate::host::MAX_DISK_FULL_US);
                self.activate(fault, us, FaultEnd::Space);
                true
            }
            Kind::DiskFullAtStart => {
                self.books.contents.disk_may_be_full = true;
                self.end(host, End::Process(CrashMode::Kill), |disk| {
                    disk.set_free_bytes(Some(0))
                });
                self.hit(kind);
                self.activate(fault, draw.range(100_000, 500_000), FaultEnd::Space);
                true
            }
            Kind::DiskSlow => {
                self.hit(kind);
                let factor = draw.range(3, 40);
                self.hosts[host].with_disk(|disk| disk.set_slow(factor));
                self.activate(fault, draw.range(100_000, 800_000), FaultEnd::NormalSpeed);
                true
            }
            Kind::FlipTail | Kind::FlipBody | Kind::FlipHeader => self.flip(fault, &mut draw),
        }
    }

    /// Makes the wall clock drift in several small steps.
    fn skew_clock(&mut self, fault: Fault, draw: &mut Draw) -> bool {
        self.hit(fault.kind);

        let by_ms = draw.range(1, 40) as i64 * random_sign(draw);
        let left = draw.range(5, 25) as u32;
        self.activate(fault, SKEW_EVERY_US, FaultEnd::Skew { by_ms, left });
        true
    }

    /// Asks a broker to shut down. Returns false if it is already doing so.
    fn stop_gracefully(&mut self, fault: Fault) -> bool {
        if let Some(process) = &self.hosts[fault.host].process
            && process.stopping.is_some()
        {
            return false;
        }

        self.instant(fault);
        self.ask_to_stop(fault.host);
        true
    }

    /// Begins a series of graceful restarts while a backlog waits. Returns false if a series is under way.
    fn begin_restarts(&mut self, fault: Fault, draw: &mut Draw) -> bool {
        let host = fault.host;
        if self.hosts[host].sole_consumer.is_some() {
            return false;
        }
        self.hit(fault.kind);

        // Only a slow consumer is admitted, so that the backlog lasts.
        self.hosts[host].sole_consumer = Some(self.people.len());
        self.add_slow_consumer(host, Draw::new(fault.seed, 3));

        let left = draw.range(8, 12);
        self.activate(fault, 1, FaultEnd::Restart { left });
        true
    }

    fn pause_broker(&mut self, fault: Fault, draw: &mut Draw) -> bool {
        self.hit(fault.kind);

        let us = if draw.chance(15) {
            draw.range(3_000_000, 5_000_000)
        } else {
            draw.range(20_000, 900_000)
        };
        if let Some(process) = &mut self.hosts[fault.host].process {
            process.paused = true;
        }
        self.activate(fault, us, FaultEnd::Continue);
        true
    }

    /// Returns a consuming link for each queue of a broker.
    fn links_to_all_queues(&self, host: usize, credit: u32, hold_us: u64) -> Vec<In> {
        // A pipeline keeps its order only if the last broker has all consumers.
        let consumes = self.topology != Some(Topology::Pipeline) || host + 1 == self.hosts.len();
        let manner = Manner {
            careful: false,
            presettled: false,
            credit,
            hold: 2,
            hold_us,
            accepts: 100,
        };
        let queues = self.hosts[host].setup.queues.iter().filter(|_| consumes);
        queues
            .map(|name| In::new(Queue::new(host, name), Use::Consume, manner))
            .collect()
    }

    /// Adds a consumer that takes only a few messages between two restarts.
    fn add_slow_consumer(&mut self, host: usize, draw: Draw) {
        let mut consumer = Consumer::new(
            self.links_to_all_queues(host, 2, 50_000),
            Use::Consume,
            draw,
            u64::MAX >> 2,
        );
        consumer.calm = true;
        self.join(host, Role::Consume(consumer), self.now_us);
    }

    /// Adds a transacted OpenWire consumer, whose client library dead-letters messages with too many redeliveries.
    fn add_strict_consumer(&mut self, host: usize) {
        let work = Work::new(Vec::new(), self.links_to_all_queues(host, 20, 5_000));
        let transactor = Transactor::new(work, host, Draw::new(self.draw.number(), 4), 6, 3_000);
        self.join(host, Role::Transact(Box::new(transactor)), self.now_us)
            .protocol = Protocol::OpenWire { failover: false };
    }

    fn end_by(&mut self, fault: Fault, end: End) -> bool {
        let ended = self.end(fault.host, end, |_| {});
        if ended {
            self.instant(fault);
        }
        ended
    }

    fn step_clock(&mut self, fault: Fault, by_ms: i64) -> bool {
        self.hosts[fault.host].step_wall(self.now_us, by_ms);
        self.instant(fault);
        true
    }

    /// Draws the stream for a network fault. Returns `None` if there is none, or if its client is not working on it.
    fn draw_stream(&self, host: usize, draw: &mut Draw) -> Option<usize> {
        let streams = if self.is_linked() && draw.chance(80) {
            let peers = self.net.peer_streams(host);
            peers.into_iter().map(|(stream, _)| stream).collect()
        } else {
            self.streams(host)
        };
        if streams.is_empty() {
            return None;
        }

        let stream = streams[draw.below(streams.len())];
        if let Some(client) = self.net.get(stream).client() {
            let person = &self.people[client];
            if person.stream != Some(stream) || person.stage != Stage::Working {
                return None;
            }
        }
        Some(stream)
    }

    /// Injects a network fault on a random stream of the broker. Returns false if there is no suitable stream.
    fn inject_network_fault(&mut self, fault: Fault, draw: &mut Draw) -> bool {
        let Some(stream) = self.draw_stream(fault.host, draw) else {
            return false;
        };
        let client = self.net.get(stream).client();
        let now = self.now_us;
        self.hit(fault.kind);

        match (fault.kind, client) {
            (Kind::Delay, _) => {
                let us = draw.range(100_000, 600_000);
                self.net.slow(stream, now + us, draw.range(5_000, 150_000));
                self.activate(fault, us + 200_000, FaultEnd::None);
            }
            (Kind::Cut, _) => {
                self.cut(stream);
                self.activate(fault, 30_000, FaultEnd::None);
            }
            (Kind::OneByte, _) => {
                self.net.single(stream, draw.range(200, 1_500) as usize);
                self.activate(fault, 50_000, FaultEnd::None);
            }
            (Kind::HoleToBroker | Kind::HoleToClient, _) => {
                let us = if draw.chance(25) {
                    draw.range(3_000_000, 7_000_000)
                } else {
                    draw.range(20_000, 800_000)
                };
                let way = if fault.kind == Kind::HoleToBroker {
                    Way::ToBroker
                } else {
                    Way::ToClient
                };
                self.net.hole(stream, way, now + us);
                self.activate(fault, us + 50_000, FaultEnd::None);
            }
            (_, None) => self.half_open_peer_stream(fault, stream, draw),
            (Kind::HalfOpenClient, Some(client)) => {
                self.net.vanish(stream, Way::ToClient, draw.chance(50));
                self.activate_until_dropped(fault, stream);
                self.leave(client, stream);
                self.schedule_client(client);
            }
            (Kind::OldAlive, Some(client)) => {
                self.net
                    .hole(stream, Way::ToBroker, now + draw.range(20_000, 1_500_000));
                let at = self.net.end(now, stream, Way::ToBroker);
                self.arm_net(at, stream, Way::ToBroker);
                self.net.vanish(stream, Way::ToClient, false);
                self.activate_until_dropped(fault, stream);
                self.leave(client, stream);
                self.schedule_client(client);
            }
            _ => self.half_open_at_broker(fault, stream),
        }
        true
    }

    /// Lets a broker go on sending to its peer for a moment, then lose the connection. The peer learns of it much later.
    fn half_open_peer_stream(&mut self, fault: Fault, stream: usize, draw: &mut Draw) {
        let now = self.now_us;
        let late_us = if fault.kind == Kind::HalfOpenBroker {
            12_000_000
        } else {
            draw.range(100_000, 600_000)
        };
        self.net.hole(stream, Way::ToClient, now + late_us);
        self.net
            .hole(stream, Way::ToBroker, now + draw.range(0, 10_000));

        let at = self.net.end(now, stream, Way::ToBroker);
        self.arm_net(at, stream, Way::ToBroker);
        self.activate(fault, late_us.min(600_000), FaultEnd::None);
    }

    /// Lets the broker see the end of a stream, without notifying the client.
    fn half_open_at_broker(&mut self, fault: Fault, stream: usize) {
        self.activate_until_dropped(fault, stream);

        let [to_broker, _] = self.net.cut(self.now_us, stream);
        self.arm_net(to_broker, stream, Way::ToBroker);
        self.net.vanish(stream, Way::ToBroker, true);
        self.net.signal_end(stream, Way::ToBroker);

        if let Some(process) = &mut self.hosts[fault.host].process {
            process.ready.push(stream);
        }
        self.want_turn(fault.host, 1);
    }

    /// Starts a fault that stays active until both ends have dropped the stream.
    fn activate_until_dropped(&mut self, fault: Fault, stream: usize) {
        let name = format!("{}#{}", fault.kind.name(), fault.number);
        self.record_fault(&name, fault.host, true);
        self.stream_faults.entry(stream).or_default().push(name);
    }

    /// Arms a disk fault, which triggers on the next `times` operations that match `verb`.
    fn plant(&mut self, fault: Fault, verb: Verb, effect: Effect, times: u64) -> bool {
        let id = u64::from(fault.number);
        self.planted.insert(id, (fault.host, fault.kind));
        self.hosts[fault.host].with_disk(|disk| {
            disk.inject_fault(InjectedFault {
                id,
                verb,
                effect,
                times,
            })
        });

        let mut draw = Draw::new(fault.seed, 2);
        let (us, recovery) = match fault.kind {
            Kind::DiskBroken => (draw.range(50_000, 400_000), FaultEnd::Replace),
            Kind::DiskStalled => (2_700_000, FaultEnd::Disarm(id)),
            _ => (1_500_000, FaultEnd::Disarm(id)),
        };
        self.activate(fault, us, recovery);
        true
    }

    /// Collects the faults that have triggered on a host's disk, and records their hits and the messages they damaged.
    pub(super) fn collect_disk_faults(&mut self, host: usize) {
        let mut struck = std::mem::take(&mut self.struck);
        self.hosts[host].with_disk(|disk| disk.take_fault_hits(&mut struck));

        for trouble in struck.drain(..) {
            let in_flight = self.in_flight(host) > 0;
            if trouble.id == FaultHit::NO_SPACE {
                if in_flight {
                    self.count_full_disk_hit(host);
                }
                continue;
            }

            let Some((_, kind)) = self.planted.get(&trouble.id).copied() else {
                continue;
            };
            // A broken disk counts as one hit, however many operations fail.
            if in_flight && !self.hosts[host].triggered_disk_faults.contains(&trouble.id) {
                self.hit(kind);
            }
            if kind != Kind::DiskStalled {
                self.hosts[host].triggered_disk_faults.push(trouble.id);
            }

            if let Some((name, offset, length)) = trouble.unread
                && !self.hosts[host].unread.insert((name, offset, length))
            {
                let mut bodies = Vec::new();
                self.hosts[host]
                    .with_disk(|disk| damage::bodies_in(disk, name, offset, length, &mut bodies));
                self.history().damaged(&bodies);
            }
        }
        self.struck = struck;
    }

    /// Counts a full disk as one hit, however many operations fail.
    fn count_full_disk_hit(&mut self, host: usize) {
        let is_uncounted = |active: &&mut ActiveFault| {
            active.host == host && active.kind == Kind::DiskFull && !active.over && !active.counted
        };
        if let Some(active) = self.active_faults.iter_mut().find(is_uncounted) {
            active.counted = true;
            self.hit(Kind::DiskFull);
        }
    }

    /// Returns whether a disk fault justifies exit code 70 or a refused start.
    pub(super) fn has_disk_fault(&self, host: usize) -> bool {
        let full = self.active_faults.iter().any(|active| {
            active.host == host
                && !active.over
                && matches!(active.kind, Kind::DiskFull | Kind::DiskFullAtStart)
        });
        full || !self.hosts[host].triggered_disk_faults.is_empty()
    }

    /// Clears a host's triggered disk faults after a successful start, except for a broken disk that is not yet
    /// replaced.
    pub(super) fn clear_disk_faults(&mut self, host: usize) {
        let mut triggered_disk_faults = std::mem::take(&mut self.hosts[host].triggered_disk_faults);
        triggered_disk_faults.retain(|id| {
            let broken = self
                .planted
                .get(id)
                .is_some_and(|(_, kind)| *kind == Kind::DiskBroken);
            broken && !self.replaced.contains(id)
        });
        self.hosts[host].triggered_disk_faults = triggered_disk_faults;
    }

    fn flip(&mut self, fault: Fault, draw: &mut Draw) -> bool {
        let host = fault.host;
        let Some(process) = &self.hosts[host].process else {
            return false;
        };

        let durable = {
            use packhorse_store::Store;
            process
                .node
                .shard(packhorse_model::ShardId(0))
                .store()
                .status()
                .durable_block
        };

        // `FlipTail` needs a block that has not been reported as durable.
        let blocks = damage::blocks(&process.sim.disk());
        if fault.kind == Kind::FlipTail && blocks.last().is_none_or(|last| last.number <= durable) {
            return false;
        }

        let mut damaged: Option<Vec<MessageId>> = None;
        let mut in_header = None;
        let ended = self.end(host, End::Process(CrashMode::Kill), |disk| {
            match fault.kind {
                Kind::FlipTail => damaged = damage::flip_tail(disk, durable, draw.chance(30), draw),
                Kind::FlipBody => {
                    damaged = damage::flip_body(disk, draw).map(|message| vec![message])
                }
                _ => in_header = damage::flip_header(disk, durable, draw),
            }
        });

        if let Some(flipped) = &in_header {
            self.note(|_| format!("a bit flips in a header: {flipped:?}"));
        }
        let hit = damaged.is_some();
        self.history().damaged(&damaged.unwrap_or_default());

        match fault.kind {
            // This counts as a hit only when a start is refused.
            Kind::FlipHeader => {
                self.hosts[host].flipped.extend(in_header);
                self.activate(fault, 60_000, FaultEnd::None);
            }
            _ if hit => self.instant(fault),
            _ => {}
        }
        ended
    }

    /// Resumes a suspended process.
    pub(super) fn wake(&mut self, host: usize) {
        self.hosts[host].wake_up(self.now_us);
        let unwritten = self.hosts[host]
            .process
            .as_mut()
            .map(|process| std::mem::take(&mut process.unwritten));
        for stream in unwritten.into_iter().flatten() {
            let shard = packhorse_model::ShardId(self.net.get(stream).shard);
            self.write(host, shard, stream);
        }
        self.want_turn(host, 1);
        self.advance(host);
    }

    /// Handles the timer of an active fault: ends the fault, or takes its next step.
    pub(super) fn end_fault(&mut self, active: usize) {
        if active >= STOPPED {
            return self.all_stopped(active - STOPPED);
        }

        let ActiveFault {
            host,
            name,
            recovery,
            ..
        } = &self.active_faults[active];
        let host = *host;
        let name = name.clone();

        match recovery.clone() {
            FaultEnd::None => {}
            FaultEnd::Continue => self.wake(host),
            FaultEnd::Space => {
                self.hosts[host].with_disk(|disk| disk.set_free_bytes(None));
                self.advance(host);
            }
            FaultEnd::NormalSpeed => self.hosts[host].with_disk(|disk| disk.set_slow(1)),
            FaultEnd::Skew { by_ms, left } => {
                self.hosts[host].step_wall(self.now_us, by_ms);
                if left > 0 {
                    self.active_faults[active].recovery = FaultEnd::Skew {
                        by_ms,
                        left: left - 1,
                    };
                    self.at(self.now_us + SKEW_EVERY_US, Due::EndFault(active));
                    return;
                }
            }
            FaultEnd::Readmit => self.hosts[host].sole_consumer = None,
            FaultEnd::Restart { left: 0 } => {
                let uses_other_protocols = self
                    .people
                    .iter()
                    .any(|person| person.protocol != Protocol::Amqp);
                if uses_other_protocols {
                    self.add_strict_consumer(host);
                }
                self.active_faults[active].recovery = FaultEnd::Readmit;
                return self.at(self.now_us + RESTART_EVERY_US, Due::EndFault(active));
            }
            FaultEnd::Restart { left } => {
                if let Some(process) = &self.hosts[host].process
                    && !process.paused
                    && process.stopping.is_none()
                {
                    self.active_faults[active].recovery = FaultEnd::Restart { left: left - 1 };
                    self.ask_to_stop(host);
                }
                let us = self
                    .draw
                    .range(RESTART_EVERY_US / 2, RESTART_EVERY_US * 3 / 2);
                return self.at(self.now_us + us, Due::EndFault(active));
            }
            FaultEnd::Replace => {
                self.hosts[host].with_disk(|disk| disk.repair());
                // The fault justifies an exit until the next successful start, because the process may not have seen
                // the error yet.
                for (&id, &(planted_on, kind)) in &self.planted {
                    if planted_on == host && kind == Kind::DiskBroken {
                        self.replaced.insert(id);
                    }
                }
            }
            // The fault may have triggered late, behind another stall. It ends when the operation that it delays
            // completes.
            FaultEnd::Disarm(id) => {
                let until = self.hosts[host].with_disk(|disk| disk.spare(id));
                if let Some(until) = until
                    && until > self.now_us
                {
                    self.at(until, Due::EndFault(active));
                    return;
                }
            }
        }

        self.active_faults[active].over = true;
        self.record_fault(&name, host, false);
    }
}
