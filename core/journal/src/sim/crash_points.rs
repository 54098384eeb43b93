//! Crash-point testing: runs workloads on the simulated disk, and cuts the power before, during and
//! after each disk operation. After each crash:
//!
//! - The recovered state must equal the model of a prefix of the batches that includes all those
//!   reported durable.
//! - Every body must read back correctly.
//! - The workload must be able to continue, and survive another crash.
//! - A crash during recovery itself must change nothing.

pub(super) mod backups;
pub(super) mod stores;

use crate::bytes_io::Rng;
use crate::error::JournalError;
use crate::io::{DiskOp, FileName, IoId};
use crate::options::Options;
use crate::recover::{Report, Safeguards};
use crate::sim::model::{Model, Payload};
use crate::sim::workloads::end_branches;
use crate::sim::{CrashMode, Sim, SimDisk, SimStore, When, Workload};
use bytes::Bytes;
use packhorse_model::{Now, ShardId, TxnId};
use packhorse_store::{
    Batch, Event, LargeOp, Load, LoadLarge, Recovered, Store, Ticket, UncleanExit,
};
use std::collections::BTreeMap;

/// The number of turns in each preliminary run; see [`Workload::earlier`].
const EARLIER_TURNS: u64 = 8;

/// The results of crash-testing a workload.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// Disk operations of the workload.
    pub disk_ops: u64,
    /// Checkpoints written.
    pub checkpoints: u64,
    /// Segments recycled.
    pub recycled: u64,
    /// Segments that compaction emptied.
    pub compacted: u64,
    /// Recoveries after a crash, each compared with the model.
    pub recoveries: u64,
    /// Crash cases that passed all checks.
    pub passed: u64,
    /// A description of each failure, with the command that reproduces it.
    pub failures: Vec<String>,
}

impl Tally {
    /// Counts a disk operation. A checkpoint is recognized by the write of its header, and a
    /// recycled segment by its rename.
    fn count_op(&mut self, op: &DiskOp) {
        self.disk_ops += 1;
        match op {
            DiskOp::Write {
                name: FileName::Checkpoint(_),
                offset: 0,
                ..
            } => self.checkpoints += 1,
            DiskOp::Rename {
                from: FileName::Segment(_),
                ..
            } => self.recycled += 1,
            _ => {}
        }
    }
}

/// Selects the disk operations at which to crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Points {
    /// Every operation.
    All,
    /// Every `n`-th operation.
    Each(u64),
    /// Only this operation, to reproduce a failure.
    One(u64),
}

impl Points {
    fn has(self, n: u64) -> bool {
        match self {
            Points::All => true,
            Points::Each(every) => n.is_multiple_of(every),
            Points::One(one) => n == one,
        }
    }
}

/// Runs a workload, and tests a crash at each of the selected disk operations.
pub fn crash_everywhere(workload: &Workload, seed: u64, points: Points) -> Tally {
    crash_everywhere_on(SimDisk::new(seed), workload, seed, points)
}

/// Like [`crash_everywhere`], on a given empty disk.
pub fn crash_everywhere_on(
    mut disk: SimDisk,
    workload: &Workload,
    seed: u64,
    points: Points,
) -> Tally {
    let mut tally = Tally::default();
    disk.set_slow(workload.slow);
    let mut player = match WorkloadDriver::open(disk, workload, seed, Model::default()) {
        Ok(player) => player,
        Err(error) => {
            tally.failures.push(format!(
                "{} seed {seed}: the first start: {error}",
                workload.name
            ));
            return tally;
        }
    };

    // Give the store a history of short runs, each of which is killed.
    for earlier_run in 0..workload.earlier {
        for turn in 0..EARLIER_TURNS {
            (workload.turn)(&mut player, turn);
        }
        player.sim.settle();
        let mut state = player.state().clone();
        state.start();
        player = match WorkloadDriver::open(
            player.sim.disk().crash(CrashMode::Kill, 0),
            workload,
            seed + earlier_run,
            state,
        ) {
            Ok(player) => player,
            Err(error) => {
                tally.failures.push(format!(
                    "{} seed {seed}: start {earlier_run}: {error}",
                    workload.name
                ));
                return tally;
            }
        };
    }

    // Run a few steps after each turn, and run until quiet after the last. Each crash hits a copy
    // of the disk, so the workload itself continues.
    for turn in 0..workload.turns {
        (workload.turn)(&mut player, turn);
        let steps = player.below(6) + 1;
        let last = turn + 1 == workload.turns;
        for _ in 0..if last { 10_000 } else { steps } {
            let sim = player.sim.clone();
            let running = {
                let states = &player.states;
                let confirmed = player.confirmed;
                sim.step(&mut |disk, id, op| {
                    tally.count_op(op);
                    if points.has(tally.disk_ops) {
                        let point = Point {
                            workload,
                            seed,
                            n: tally.disk_ops,
                            states,
                            confirmed,
                        };
                        point.crash(disk, id, op, &mut tally);
                    }
                })
            };
            player.poll_events();
            if !running || (last && sim.quiet()) {
                break;
            }
        }
    }

    tally.compacted = player.sim.compaction().segments;
    // `states` holds the initial state, and one more for each batch.
    if player.confirmed + 1 != player.states.len() {
        tally.failures.push(format!(
            "{} seed {seed}: not all batches became durable",
            workload.name
        ));
    }
    if let Err(error) = player.read_back() {
        tally.failures.push(format!(
            "{} seed {seed}: at the end: {error}",
            workload.name
        ));
    }
    tally
}

/// One crash point, with the states that recovery may find after it.
struct Point<'a> {
    workload: &'a Workload,
    seed: u64,
    n: u64,
    /// The model after each prefix of the batches, starting with the empty one.
    states: &'a [Model],
    /// The number of batches reported durable.
    confirmed: usize,
}

impl Point<'_> {
    /// Crashes copies of the disk before, during and after `op`, and checks the recovery of each.
    fn crash(&self, disk: &SimDisk, id: IoId, op: &DiskOp, tally: &mut Tally) {
        let mut rng = Rng::new(self.seed ^ self.n.wrapping_mul(0x1234_5678_9abc_def1));
        let variants = [When::Before, When::During, When::After].map(|when| {
            let modes = match when {
                When::Before => [CrashMode::Lose, CrashMode::Torn(512), CrashMode::Torn(4096)],
                When::During => [
                    CrashMode::Torn(512),
                    CrashMode::Torn(512),
                    CrashMode::Torn(4096),
                ],
                When::After => [CrashMode::Kill, CrashMode::Lose, CrashMode::Torn(512)],
            };
            (when, modes[(rng.next() % 3) as usize])
        });

        for (when, mode) in variants {
            let mut disk = disk.clone();
            if when != When::Before {
                disk.start(id, op.clone());
            }
            if when == When::After {
                disk.finish(id);
            }

            let crashed = disk.crash(mode, rng.next());
            let mut case = Case {
                point: self,
                rng: Rng::new(rng.next()),
                tally,
            };
            match case.check(crashed) {
                Ok(()) => tally.passed += 1,
                Err(error) => tally.failures.push(format!(
                    "{error}\n  at {} {} ({when:?}, {mode:?}); again: cargo run -p packhorse-journal \
                     --features sim --example crash_points -- --workload {} --seed {} --op {}",
                    op.verb(),
                    op.subject(),
                    self.workload.name,
                    self.seed,
                    self.n,
                )),
            }
        }
    }
}

/// The checks of one crashed disk.
struct Case<'a> {
    point: &'a Point<'a>,
    rng: Rng,
    tally: &'a mut Tally,
}

impl Case<'_> {
    /// Cuts the power at each disk operation of a recovery, and checks the recovery after it.
    fn crash_during_recovery(&mut self, crashed: &SimDisk) -> Result<(), String> {
        let workload = self.point.workload;
        for n in 1.. {
            let mut disk = crashed.clone();
            let when = [When::Before, When::During, When::After][(self.rng.next() % 3) as usize];
            disk.crash_at(n, when);
            let seed = self.rng.next();
            let Err((_, disk)) = open(disk, workload, seed) else {
                break;
            };
            if !disk.crashed() {
                return Err(format!(
                    "the start that was to be cut off at its operation {n} failed before"
                ));
            }

            let mode = [CrashMode::Lose, CrashMode::Torn(512), CrashMode::Torn(4096)]
                [(self.rng.next() % 3) as usize];
            let again = disk.crash(mode, self.rng.next());
            let states = self.point.states;
            let confirmed = self.point.confirmed;
            // The interrupted recovery may already have made its Start record durable.
            self.recover_among(again, states, confirmed, 2)
                .map_err(|e| format!("after a second crash at operation {n} of the start: {e}"))?;
        }
        Ok(())
    }

    /// Checks that a crashed disk recovers every confirmed batch, and that the store stays usable.
    fn check(&mut self, crashed: SimDisk) -> Result<(), String> {
        let workload = self.point.workload;
        // In one case in ten, also cut the power at each disk operation of the recovery.
        if self.rng.next().is_multiple_of(10) {
            self.crash_during_recovery(&crashed)?;
        }

        let mut player = self.recover_among(crashed, self.point.states, self.point.confirmed, 1)?;
        player.read_back()?;

        // In one case in eight, continue the workload and cut the power again.
        if self.rng.next().is_multiple_of(8) {
            let turns = 2 + self.rng.next() % 4;
            for turn in 0..turns {
                (workload.turn)(&mut player, workload.turns + turn);
                for _ in 0..self.rng.next() % 12 {
                    player.sim.step(&mut |_, _, _| {});
                }
                player.poll_events();
            }

            let crashed = player
                .sim
                .disk()
                .crash(CrashMode::Torn(512), self.rng.next());
            let states = std::mem::take(&mut player.states);
            let confirmed = player.confirmed;
            drop(player);
            let mut again = self
                .recover_among(crashed, &states, confirmed, 1)
                .map_err(|error| format!("after more work: {error}"))?;
            again
                .read_back()
                .map_err(|error| format!("after more work: {error}"))?;
            player = again;
        }

        // Decide the in-doubt branches, and check that their committed and returned messages can be
        // read.
        end_branches(&mut player);
        player
            .read_back()
            .map_err(|error| format!("after the branches in doubt were decided: {error}"))
    }

    /// Recovers the store, and checks that it equals the model after some prefix of the batches
    /// that includes the `confirmed` ones. `states[n]` is the model after `n` batches.
    ///
    /// Each state is tried with one to `starts` restarts applied, because an interrupted recovery
    /// may have counted as one.
    fn recover_among(
        &mut self,
        crashed: SimDisk,
        states: &[Model],
        confirmed: usize,
        starts: usize,
    ) -> Result<WorkloadDriver, String> {
        self.tally.recoveries += 1;
        let seed = self.rng.next();
        let workload = self.point.workload;

        let (sim, _) = open(crashed, workload, seed)
            .map_err(|(error, _)| format!("the start failed: {error}"))?;
        let facts: Vec<Vec<Recovered>> = (0..workload.shards)
            .map(|shard| {
                let mut out = Vec::new();
                while sim.handle(ShardId(shard)).recover(64, &mut out) {}
                out
            })
            .collect();

        let mut nearest = String::new();
        for (kept, state) in states.iter().enumerate().rev() {
            let mut state = state.clone();
            for _ in 0..starts {
                state.start();
                match state.differs(&facts) {
                    None if kept < confirmed => {
                        return Err(format!(
                            "only {kept} batches are there, {confirmed} were told durable"
                        ));
                    }
                    None => return Ok(WorkloadDriver::new(sim, workload, seed, state)),
                    Some(difference) if kept >= confirmed => {
                        nearest = format!("with {kept} batches {difference}")
                    }
                    Some(_) => {}
                }
            }
        }

        Err(format!(
            "no prefix from {confirmed} to {} batches is what is there: {nearest}",
            states.len() - 1
        ))
    }
}

fn open(
    disk: SimDisk,
    workload: &Workload,
    seed: u64,
) -> Result<(Sim, Report), (JournalError, Box<SimDisk>)> {
    let Workload {
        shards,
        segment_bytes,
        checkpoints,
        ..
    } = *workload;

    // Use tiny slices, so that the index applies each transaction in several.
    let options = Options {
        segment_bytes,
        spare_segments: 1,
        checkpoints,
        slice_operations: 2,
        ..Options::new(shards, seed)
    };
    let safeguards = Safeguards {
        compaction_allowance: Some(segment_bytes),
        ..Safeguards::default()
    };
    let now = Now {
        mono_us: 5_000_000,
        wall_ms: 1_700_000_000_000,
    };

    Sim::open_with(disk, &options, safeguards, now, UncleanExit::Crash)
}

/// Drives a workload: submits its batches, keeps the model of each prefix, and collects the store's
/// events.
pub struct WorkloadDriver {
    sim: Sim,
    handles: Vec<SimStore>,
    pub(super) rng: Rng,
    states: Vec<Model>,
    confirmed: usize,
    /// The shard and ticket of each batch, in submission order.
    tickets: Vec<(u16, Ticket)>,
    durable: Vec<Ticket>,
    next: BTreeMap<u64, u64>,
    next_large: u64,
    next_txn: u64,
    synced: Vec<(u64, u64)>,
    large: BTreeMap<u64, Vec<u8>>,
    loads: u64,
    answers: Vec<Event>,
}

impl WorkloadDriver {
    fn open(
        disk: SimDisk,
        workload: &Workload,
        seed: u64,
        state: Model,
    ) -> Result<WorkloadDriver, String> {
        let (sim, _) = open(disk, workload, seed).map_err(|(error, _)| error.to_string())?;
        Ok(WorkloadDriver::new(sim, workload, seed, state))
    }

    fn new(sim: Sim, workload: &Workload, seed: u64, state: Model) -> WorkloadDriver {
        WorkloadDriver {
            handles: (0..workload.shards)
                .map(|shard| sim.handle(ShardId(shard)))
                .collect(),
            next_large: sim.handle(ShardId(0)).run() << 32,
            next_txn: 0,
            sim,
            rng: Rng::new(seed),
            states: vec![state],
            confirmed: 0,
            tickets: Vec::new(),
            durable: vec![Ticket(0); usize::from(workload.shards)],
            next: BTreeMap::new(),
            synced: Vec::new(),
            large: BTreeMap::new(),
            loads: 0,
            answers: Vec::new(),
        }
    }

    /// Returns a random number below `n`.
    pub fn below(&mut self, n: u64) -> u64 {
        self.rng.next() % n
    }

    /// Returns the model with all submitted batches applied.
    pub(super) fn state(&self) -> &Model {
        self.states.last().expect("the first state is always there")
    }

    /// Allocates a new sequence number in `queue`.
    pub(super) fn draw_sequence(&mut self, queue: packhorse_model::QueueId) -> u64 {
        let first = self.state().next(queue).unwrap_or(0);
        let next = self.next.entry(queue.0).or_insert(first);
        *next += 1;
        *next - 1
    }

    /// Allocates a new transaction id.
    pub(super) fn draw_txn(&mut self) -> TxnId {
        self.next_txn += 1;
        let coordinator = ShardId((self.rng.next() % self.handles.len() as u64) as u16);
        TxnId {
            run: self.handles[0].run(),
            number: self.next_txn,
            home: coordinator,
        }
    }

    /// Submits a batch on a shard, unless it is empty.
    pub(super) fn submit(&mut self, shard: u16, batch: Batch) {
        if batch.is_empty() {
            return;
        }

        let (ops, pieces) = batch.clone().into_parts();
        let mut state = self.state().clone();
        state.apply(&ops, &pieces);
        self.states.push(state);

        let ticket = self.handles[usize::from(shard)].submit(batch);
        self.tickets.push((shard, ticket));
    }

    /// Writes a large message's file. A batch may refer to it once [`WorkloadDriver::take_synced`]
    /// has returned it.
    pub(super) fn large(&mut self, shard: u16, length: u64, abort: bool) {
        self.next_large += 1;
        let id = packhorse_model::LargeId(self.next_large);
        let handle = &mut self.handles[usize::from(shard)];
        handle.large(LargeOp::Begin { id });
        let content = large_content(id.0, length);
        for chunk in content.chunks(30_000) {
            handle.large(LargeOp::Chunk {
                id,
                bytes: Bytes::copy_from_slice(chunk),
            });
        }
        handle.large(if abort {
            LargeOp::Abort { id }
        } else {
            LargeOp::End { id }
        });
        self.large.insert(id.0, content);
    }

    /// Takes the id and length of the large messages that are durable and not yet referenced.
    pub(super) fn take_synced(&mut self) -> Vec<(u64, u64)> {
        std::mem::take(&mut self.synced)
    }

    /// Requests bodies, so that reads are in flight.
    pub(super) fn load(&mut self, shard: u16, load: Load) {
        self.loads += 1;
        self.handles[usize::from(shard)].load(load);
    }

    /// Polls and processes the store's events.
    fn poll_events(&mut self) {
        for shard in 0..self.handles.len() {
            let mut events = Vec::new();
            self.handles[shard].poll(&mut events);
            for event in events {
                match event {
                    Event::Durable { up_to } => self.durable[shard] = up_to,
                    Event::LargeSynced { id, length } => self.synced.push((id.0, length)),
                    Event::Loaded(_) | Event::EntriesLoaded(_) | Event::LargeLoaded { .. } => {
                        self.answers.push(event)
                    }
                    Event::LargeWritten { .. }
                    | Event::Space { .. }
                    | Event::LowSpace { .. }
                    | Event::Shortfall(_)
                    | Event::Displaced(_)
                    | Event::Outbox(_) => {}
                    Event::Failed(failure) => panic!("no fault was injected: {}", failure.what),
                }
            }
        }

        // Batches become durable in submission order, across all shards.
        while let Some((shard, ticket)) = self.tickets.get(self.confirmed)
            && *ticket <= self.durable[usize::from(*shard)]
        {
            self.confirmed += 1;
        }
    }

    /// Reads every body back and compares it with the model.
    fn read_back(&mut self) -> Result<(), String> {
        self.sim.settle();
        self.poll_events();
        self.answers.clear();

        let state = self.state().clone();
        self.read_back_bodies(&state)?;
        self.read_back_large_messages(&state)
    }

    /// Loads each queue at the priority levels that workloads use, and compares it with the model.
    fn read_back_bodies(&mut self, state: &Model) -> Result<(), String> {
        for queue in state.queues() {
            for level in [0, 4, 9] {
                let load = Load {
                    queue,
                    level,
                    from: 0,
                    count: 10_000,
                    bytes: u32::MAX,
                };
                self.handles[0].load(load);
                self.sim.settle();
                self.poll_events();
                let Some(Event::Loaded(loaded)) = self.answers.pop() else {
                    return Err("a load was not answered".into());
                };

                let expected =
                    state
                        .entries
                        .iter()
                        .filter_map(|(key, entry)| match &entry.content {
                            Payload::Bytes(bytes)
                                if key.queue == queue
                                    && entry.head.level() == level
                                    && !entry.held =>
                            {
                                Some((key.sequence, &bytes[..]))
                            }
                            _ => None,
                        });
                let expected: Vec<(u64, &[u8])> = expected.collect();
                if loaded.bodies.len() != expected.len() {
                    let found = loaded.bodies.len();
                    let wanted = expected.len();
                    return Err(format!(
                        "queue {queue} level {level}: {found} bodies came and not {wanted}"
                    ));
                }
                for (body, (sequence, bytes)) in loaded.bodies.iter().zip(expected) {
                    let found = body
                        .range
                        .map(|(at, n)| &loaded.buffer[at as usize..(at + n) as usize]);
                    if body.sequence != sequence || found != Some(bytes) {
                        return Err(format!(
                            "queue {queue}: the body of {sequence} is wrong: {body:?}"
                        ));
                    }
                }
            }
        }
        Ok(())
    }

    /// Compares each large message with the model. Asking for one extra byte reveals excess
    /// content.
    fn read_back_large_messages(&mut self, state: &Model) -> Result<(), String> {
        for entry in state.entries.values() {
            let Payload::Large(id, length) = entry.content else {
                continue;
            };
            let load = LoadLarge {
                token: id,
                id: packhorse_model::LargeId(id),
                offset: 0,
                length: length as u32 + 1,
            };
            self.handles[0].load_large(load);
            self.sim.settle();
            self.poll_events();
            let Some(Event::LargeLoaded { bytes, .. }) = self.answers.pop() else {
                return Err("a load was not answered".into());
            };
            if bytes.as_deref() != Some(&large_content(id, length)[..]) {
                return Err(format!("large message {id:x} is wrong"));
            }
        }
        Ok(())
    }
}

fn large_content(id: u64, length: u64) -> Vec<u8> {
    (0..length).map(|i| (i / 3 + id) as u8).collect()
}
