//! A script's access to one machine: the state of its process, its clock, its failpoints and its disk.

use crate::damage;
use crate::draw::Draw;
use crate::host::Host;
use crate::seam::{Death, Kind, Point};
use packhorse_journal::DiskOp;
use packhorse_journal::sim::{CrashMode, SimDisk, When};
use packhorse_model::ShardId;
use packhorse_store::Store;

/// The machine of one broker, returned by [`Script::machine`](super::Script::machine). Its methods neither advance
/// time nor affect clients or other brokers.
pub struct Machine<'a> {
    host: &'a mut Host,
    random: &'a mut Draw,
    now_us: u64,
}

impl<'a> Machine<'a> {
    pub(super) fn new(host: &'a mut Host, random: &'a mut Draw, now_us: u64) -> Machine<'a> {
        Machine {
            host,
            random,
            now_us,
        }
    }

    /// Returns whether the broker is up and not suspended.
    pub fn is_running(&self) -> bool {
        self.host.is_running()
    }

    /// Returns the number of start attempts so far.
    pub fn starts(&self) -> u32 {
        self.host.starts
    }

    /// Returns the size of one of the broker's internal tables, summed over its shards.
    ///
    /// # Panics
    /// If the broker is down or has no such table.
    pub fn table_size(&self, name: &str) -> usize {
        let process = self.host.process.as_ref().expect("the broker runs");
        let tables = (0..self.host.setup.shards)
            .flat_map(|shard| process.node.shard(ShardId(shard)).table_sizes());
        let sizes = tables
            .filter(|(table, _)| *table == name)
            .map(|(_, size)| size);
        sizes
            .reduce(|sum, size| sum + size)
            .expect("the table exists")
    }

    /// Returns the number of the last block that the store has reported as durable.
    pub fn durable_block(&self) -> u64 {
        let process = self.host.process.as_ref().expect("the broker runs");
        process
            .node
            .shard(ShardId(0))
            .store()
            .status()
            .durable_block
    }

    /// Returns the number of segments that compaction has emptied, across restarts.
    pub fn compacted(&self) -> u64 {
        self.host.compacted()
    }

    /// Moves the wall clock of the broker.
    pub fn step_clock(&mut self, by_ms: i64) {
        self.host.step_wall(self.now_us, by_ms);
    }

    /// Arms a failpoint: the process is terminated the `passes`-th time that a batch of `kind` reaches `point`. Passes
    /// count from 1, and across restarts.
    pub fn arm(&mut self, kind: Kind, point: Point, passes: u64, death: Death) {
        self.host.seam.arm(kind, point, passes, death);
    }

    /// Returns whether an armed termination is still pending.
    pub fn is_armed(&self) -> bool {
        self.host.seam.is_armed()
    }

    /// Terminates the process at the `n`-th disk operation from now on that matches `fits`.
    pub fn arm_disk(&mut self, fits: fn(&DiskOp) -> bool, n: u64, when: When, death: Death) {
        self.host.seam.on_disk_crash(death);
        self.host.with_disk(|disk| disk.crash_on(fits, n, when));
    }

    /// Cancels the armed failpoint and disk crash point.
    pub fn disarm(&mut self) {
        self.host.seam.disarm();
        self.host.with_disk(|disk| disk.crash_never());
    }

    /// Gives the disk a size, of which another process uses `foreign_bytes`. The broker monitors free space only if the
    /// disk had a size when it started.
    pub fn set_volume(&mut self, total_bytes: u64, foreign_bytes: u64) {
        self.host
            .with_disk(|disk| disk.set_volume(total_bytes, foreign_bytes));
    }

    /// Terminates the next start at its `n`-th disk operation. The process must be down.
    pub fn kill_start(&mut self, n: u64, when: When, death: Death) {
        self.host.seam.on_disk_crash(death);
        self.host.with_disk(|disk| disk.crash_at(n, when));
    }

    /// Corrupts a sector of a block above `durable`, the last block reported as durable. Returns false if there is no
    /// such block. The process must be down.
    pub fn flip_tail(&mut self, durable: u64) -> bool {
        self.host.with_disk(damage::forget_flushes);
        self.host
            .with_disk(|disk| damage::flip_tail(disk, durable, false, self.random))
            .is_some()
    }

    /// Zeroes the end of the last block, like a torn write. Returns false if that block is not above `durable`. The
    /// process must be down.
    pub fn tear_tail(&mut self, durable: u64) -> bool {
        self.host.with_disk(damage::forget_flushes);
        self.host
            .with_disk(|disk| damage::tear_tail(disk, durable, self.random))
    }

    /// Returns a copy of the broker's data directory.
    pub fn copy_disk(&mut self) -> SimDisk {
        self.host.with_disk(|disk| disk.crash(CrashMode::Kill, 0))
    }
}
