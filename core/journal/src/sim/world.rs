//! Runs the journal on the simulated disk, with shard handles like those of the real store. The
//! test advances the virtual time.
#![expect(
    clippy::disallowed_types,
    reason = "the handles of all shards and the test share one journal, on one thread"
)]

use crate::bytes_io::Rng;
use crate::compaction::Compaction;
use crate::error::JournalError;
use crate::io::{DiskOp, IoId, Lane};
use crate::log::Log;
use crate::options::Options;
use crate::record::Encoded;
use crate::recover::{OpenedJournal, Report, Safeguards, Startup, recover};
use crate::sim::{CrashMode, SimDisk};
use packhorse_model::{BrokerClock, BrokerId, Now, ShardId};
use packhorse_store::{
    Batch, Capacity, Event, LargeOp, Load, LoadEntries, LoadLarge, Recovered, Store, StoreStatus,
    Ticket, UncleanExit,
};
use std::cell::RefCell;
use std::rc::Rc;

/// The time between two slices of applying a large transaction, in µs.
const SLICE_US: u64 = 500;

struct World {
    log: Log,
    disk: SimDisk,
    now: Now,
    rng: Rng,
    shards: u16,
}

/// A journal on a simulated disk. Clones are cheap and refer to the same journal.
#[derive(Clone)]
pub struct Sim {
    world: Rc<RefCell<World>>,
}

/// One shard's handle.
pub struct SimStore {
    world: Rc<RefCell<World>>,
    shard: ShardId,
}

impl Sim {
    /// Opens the journal on `disk` at time `now`.
    ///
    /// # Errors
    /// As [`crate::recover()`]. The error also returns the disk in its resulting state.
    pub fn open(
        disk: SimDisk,
        options: &Options,
        now: Now,
    ) -> Result<(Sim, Report), (JournalError, Box<SimDisk>)> {
        Sim::open_after(disk, options, now, UncleanExit::Crash)
    }

    /// Like [`Sim::open`], with the cause of an unclean exit given.
    ///
    /// # Errors
    /// As [`Sim::open`].
    pub fn open_after(
        disk: SimDisk,
        options: &Options,
        now: Now,
        exit: UncleanExit,
    ) -> Result<(Sim, Report), (JournalError, Box<SimDisk>)> {
        Sim::open_with(disk, options, Safeguards::default(), now, exit)
    }

    /// Like [`Sim::open_after`], with explicit safeguards.
    ///
    /// # Errors
    /// As [`Sim::open`].
    pub fn open_with(
        mut disk: SimDisk,
        options: &Options,
        safeguards: Safeguards,
        now: Now,
        exit: UncleanExit,
    ) -> Result<(Sim, Report), (JournalError, Box<SimDisk>)> {
        let startup = Startup {
            safeguards,
            exit,
            predecessor: None,
        };
        match recover(&mut disk, options, now, startup) {
            Ok(OpenedJournal { log, report }) => {
                disk.set_now_us(now.mono_us);
                let world = World {
                    rng: Rng::new(options.seed ^ log.run()),
                    log,
                    disk,
                    now,
                    shards: options.shards,
                };
                let world = Rc::new(RefCell::new(world));
                Ok((Sim { world }, report))
            }
            Err(error) => Err((error, Box::new(disk))),
        }
    }

    /// The handle of a shard.
    pub fn handle(&self, shard: ShardId) -> SimStore {
        assert!(
            shard.0 < self.world.borrow().shards,
            "there is no shard {}",
            shard.0
        );
        SimStore {
            world: self.world.clone(),
            shard,
        }
    }

    /// Returns the virtual time.
    pub fn now(&self) -> Now {
        self.world.borrow().now
    }

    /// Returns the time of the next completion or deadline in µs, or `None` if the journal is idle
    /// until the next submit.
    pub fn next_event_us(&self) -> Option<u64> {
        self.world.borrow().next_event_us()
    }

    /// Advances the time to `now_us`, and processes every event that is due by then.
    pub fn advance(&self, now_us: u64) {
        let mut world = self.world.borrow_mut();
        world.start_due_ops(&mut |_, _, _| {});
        while let Some(at) = world.next_event_us().filter(|at| *at <= now_us) {
            world.step_to(at);
            world.start_due_ops(&mut |_, _, _| {});
        }
        world.step_to(now_us);
    }

    /// Simulates a process that was suspended until `now_us`, and then sees all disk completions at
    /// once.
    pub fn wake_up(&self, now_us: u64) {
        let mut world = self.world.borrow_mut();
        world.step_to(now_us);
        world.start_due_ops(&mut |_, _, _| {});
    }

    /// Sets the wall clock, in ms since 1970. It then advances with the monotonic clock.
    pub fn set_wall_ms(&self, wall_ms: i64) {
        self.world.borrow_mut().now.wall_ms = wall_ms;
    }

    /// Returns why the journal has failed, if it has.
    pub fn failure(&self) -> Option<String> {
        self.world
            .borrow()
            .log
            .failed()
            .map(|failure| failure.what.clone())
    }

    /// Advances the time to the next event, or returns false if there is none. `observe` sees each
    /// disk operation before it starts.
    pub fn step(&self, observe: &mut dyn FnMut(&SimDisk, IoId, &DiskOp)) -> bool {
        let mut world = self.world.borrow_mut();
        world.start_due_ops(observe);

        // A periodic cleanup of the segments does not count as an event, but the operations that it
        // starts do.
        while let Some(at) = world
            .next_event_us()
            .filter(|at| world.is_only_a_cleanup(*at))
        {
            world.step_to(at);
            world.start_due_ops(observe);
        }

        let Some(at) = world.next_event_us() else {
            return false;
        };
        world.step_to(at);
        true
    }

    /// Advances the time until all submitted batches are durable and all loads are answered.
    pub fn settle(&self) {
        while !self.world.borrow().log.quiet() {
            assert!(
                self.step(&mut |_, _, _| {}),
                "what was submitted never becomes durable"
            );
        }
    }

    /// Returns whether all submitted batches are durable and all loads are answered.
    pub fn quiet(&self) -> bool {
        self.world.borrow().log.quiet()
    }

    /// Shuts down gracefully and returns the resulting disk.
    pub fn stop(self) -> SimDisk {
        self.world.borrow_mut().log.close();
        while !self.world.borrow().log.settled() {
            assert!(
                self.step(&mut |_, _, _| {}),
                "what was submitted never becomes durable"
            );
        }
        self.disk().crash(CrashMode::Kill, 0)
    }

    /// Returns a copy of the disk, including its running operations.
    pub fn disk(&self) -> SimDisk {
        self.world.borrow().disk.clone()
    }

    /// Gives a test direct access to the log, as the background threads have.
    pub fn with_log<T>(&self, action: impl FnOnce(&mut Log) -> T) -> T {
        action(&mut self.world.borrow_mut().log)
    }

    /// Lets a test change the disk's faults, free space or speed.
    pub fn with_disk(&self, change: impl FnOnce(&mut SimDisk)) {
        change(&mut self.world.borrow_mut().disk);
    }

    /// Returns whether the index is still applying a large transaction. See [`Log::catch_up`].
    pub fn is_behind(&self) -> bool {
        self.world.borrow().log.is_behind()
    }

    /// What compaction has done since the start.
    pub fn compaction(&self) -> Compaction {
        self.world.borrow().log.compaction()
    }

    /// Shards with something to poll since the last call.
    pub fn take_wakes(&self, out: &mut Vec<ShardId>) {
        self.world.borrow_mut().log.take_wakes(out);
    }
}

impl World {
    /// Starts all disk operations that are due. Lanes are served in a seeded order, because none
    /// waits for another.
    fn start_due_ops(&mut self, observe: &mut dyn FnMut(&SimDisk, IoId, &DiskOp)) {
        self.log.catch_up();
        let mut lanes = [Lane::Flush, Lane::Side, Lane::Read];
        lanes.rotate_left((self.rng.next() % 3) as usize);

        // A flush that needs a new segment creates work for the side lane, so repeat until nothing
        // is due.
        let mut again = true;
        while again || self.log.side_due() || self.log.read_due() || self.log.flush_due(self.now) {
            again = false;
            for lane in lanes {
                if let Some((id, op)) = self.log.next_io(lane, self.now) {
                    observe(&self.disk, id, &op);
                    self.disk.start(id, op);
                    again = true;
                }
            }
        }
    }

    fn next_event_us(&self) -> Option<u64> {
        let deadlines =
            [Lane::Flush, Lane::Side, Lane::Read].map(|lane| self.log.next_deadline(lane));
        // Skip deadlines in the past: they wait for an operation to complete, or were just handled.
        let deadlines = deadlines
            .into_iter()
            .flatten()
            .filter(|at| *at > self.now.mono_us);
        let slice = if self.log.is_behind() {
            Some(self.now.mono_us + SLICE_US)
        } else {
            None
        };
        let deadlines = deadlines.chain(slice);
        deadlines.chain(self.disk.next_completion()).min()
    }

    /// Returns whether the event at `at_us` is the periodic cleanup of segments, with no disk
    /// completion or index work beside it.
    fn is_only_a_cleanup(&self, at_us: u64) -> bool {
        self.log.next_cleanup_us() == Some(at_us)
            && self.disk.next_completion() != Some(at_us)
            && !self.log.is_behind()
    }

    /// Advances both clocks, and completes the disk operations that are due. Like the real driver,
    /// it writes `HEAD` whenever more of the log has become durable.
    fn step_to(&mut self, at_us: u64) {
        let passed_ms = at_us / 1000 - self.now.mono_us / 1000;
        self.now = Now {
            mono_us: at_us,
            wall_ms: self.now.wall_ms + passed_ms as i64,
        };

        while let Some((id, result)) = self.disk.advance(at_us) {
            let before = self.log.head();
            self.log.on_io(id, result, self.now);
            if self.log.head() != before {
                self.disk.record_head(self.log.head());
            }
        }
    }
}

impl Store for SimStore {
    fn next_ticket(&self) -> Ticket {
        self.world.borrow().log.next_ticket(self.shard)
    }

    fn submit(&mut self, batch: Batch) -> Ticket {
        let mut world = self.world.borrow_mut();
        let now = world.now;
        world.log.submit(self.shard, Encoded::new(batch), now)
    }

    fn large(&mut self, op: LargeOp) {
        self.world.borrow_mut().log.large(self.shard, op);
    }

    fn load(&mut self, load: Load) {
        self.world.borrow_mut().log.load(self.shard, load);
    }

    fn is_paged(&self) -> bool {
        self.world.borrow().log.is_paged()
    }

    fn load_entries(&mut self, load: LoadEntries) {
        self.world.borrow_mut().log.load_entries(self.shard, load);
    }

    fn load_large(&mut self, load: LoadLarge) {
        self.world.borrow_mut().log.load_large(self.shard, load);
    }

    fn poll(&mut self, out: &mut Vec<Event>) {
        self.world.borrow_mut().log.poll(self.shard, out);
    }

    fn recover(&mut self, limit: usize, out: &mut Vec<Recovered>) -> bool {
        self.world.borrow_mut().log.recover(self.shard, limit, out)
    }

    fn broker(&self) -> BrokerId {
        BrokerId(self.world.borrow().log.store())
    }

    fn run(&self) -> u64 {
        self.world.borrow().log.run()
    }

    fn started_at_ms(&self) -> u64 {
        self.world.borrow().log.started_at_ms()
    }

    fn clock(&self) -> BrokerClock {
        self.world.borrow().log.clock()
    }

    fn unflushed_bytes(&self) -> u64 {
        self.world.borrow().log.unflushed_bytes()
    }

    fn capacity(&self) -> Capacity {
        self.world.borrow().log.capacity()
    }

    fn status(&self) -> StoreStatus {
        self.world.borrow().log.status()
    }
}
