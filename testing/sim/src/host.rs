//! A simulated machine with its disk, its wall clock and its broker process. The process runs the real `Node` on the
//! real journal. Only the services of `shell/` are simulated: sockets, files, threads and clocks.

use crate::books::host_name;
use crate::client::IDLE_MS;
use crate::damage::Flipped;
use crate::draw::Draw;
use crate::seam::{Seam, SeamStore};
use packhorse_broker::{Command, Config, Input, NetworkOptions, Node, TransactionConfig};
use packhorse_journal::sim::{CrashMode, Sim, SimDisk, When};
use packhorse_journal::{Checkpoints, DiskOp, FileName, JournalError, Options, Safeguards};
use packhorse_model::{AddressRule, ConnectionId, Now, QueueName, Seed, ShardId};
use packhorse_store::{Store, UncleanExit};
use std::rc::Rc;

/// The longest time for which a fault keeps a disk full.
pub(crate) const MAX_DISK_FULL_US: u64 = 1_200_000;

/// Wall time at the start of a run: 2026-01-01.
const WALL_MS: i64 = 1_767_225_600_000;

/// The settings of a broker that matter to its peers.
#[derive(Clone, Debug)]
pub struct NodeSetup {
    /// The broker's bridges and cluster membership.
    pub network: NetworkOptions,
    /// Size of the largest message that the broker accepts.
    pub max_message_bytes: u64,
    /// Whether links create missing queues.
    pub auto_create: bool,
    /// Settings by address pattern.
    pub addresses: Vec<AddressRule>,
    /// The memory budget of a script's broker. By default the seed chooses one of at most 1 MiB.
    pub memory_bytes: Option<u64>,
}

impl Default for NodeSetup {
    fn default() -> NodeSetup {
        NodeSetup {
            network: NetworkOptions::default(),
            max_message_bytes: 8 << 20,
            auto_create: true,
            addresses: Vec::new(),
            memory_bytes: None,
        }
    }
}

/// The configuration of a simulated broker.
#[derive(Clone, Debug)]
pub(crate) struct Setup {
    pub(crate) shards: u16,
    pub(crate) segment_bytes: u64,
    pub(crate) spare_segments: u32,
    pub(crate) checkpoint_bytes: u64,
    pub(crate) checkpoint_us: u64,
    pub(crate) memory_bytes: u64,
    pub(crate) output_bytes: usize,
    /// Maximum delivery attempts per message.
    pub(crate) delivery_limit: u32,
    /// Memory limit for message bodies in open transactions.
    pub(crate) transaction_bytes: u64,
    /// Whether mail between shards is delayed, as it is between threads. Otherwise it arrives immediately.
    pub(crate) slow_mail: bool,
    /// How many connections may move to the shard of one queue.
    pub(crate) moved_connections: u32,
    /// Kills and power cuts count against the messages in flight, as panics do.
    pub(crate) kills_are_crashes: bool,
    /// Overrides the default window of resident entries.
    pub(crate) window: Option<packhorse_broker::Window>,
    /// The broker cannot connect to other brokers, nor they to it, before this time.
    pub(crate) joins_at_us: u64,
    /// Names of the queues that the workload uses.
    pub(crate) queues: Vec<String>,
    pub(crate) node: NodeSetup,
}

impl Setup {
    pub(crate) fn draw(draw: &mut Draw, shards: u16) -> Setup {
        // The sizes are small so that even a short run fills segments, takes checkpoints and evicts bodies from memory.
        Setup {
            shards,
            segment_bytes: [128 << 10, 256 << 10, 512 << 10][draw.below(3)],
            spare_segments: draw.range(1, 2) as u32,
            checkpoint_bytes: draw.range(200, 900) << 10,
            checkpoint_us: draw.range(100_000, 500_000),
            memory_bytes: [64 << 10, 256 << 10, 1 << 20][draw.below(3)],
            output_bytes: [64 << 10, 256 << 10][draw.below(2)],
            delivery_limit: Config::default().delivery_limit,
            transaction_bytes: TransactionConfig::default().max_memory_bytes,
            slow_mail: false,
            moved_connections: 0,
            kills_are_crashes: false,
            window: None,
            joins_at_us: 0,
            queues: (0..draw.range(1, 4))
                .map(|number| format!("q{number}"))
                .collect(),
            node: NodeSetup::default(),
        }
    }

    fn config(&self) -> Config {
        Config {
            shards: self.shards,
            memory_bytes: self.memory_bytes,
            max_output_bytes: self.output_bytes,
            delivery_limit: self.delivery_limit,
            idle_timeout_ms: IDLE_MS,
            transactions: TransactionConfig {
                max_memory_bytes: self.transaction_bytes,
                ..TransactionConfig::default()
            },
            max_message_bytes: self.node.max_message_bytes,
            auto_create: self.node.auto_create,
            // Stands in for TCP keepalive, which ends the connection of a peer that vanishes between login and `open`.
            open_timeout_ms: 10_000,
            ..Config::default()
        }
    }

    fn options(&self, seed: u64) -> Options {
        let checkpoints = Checkpoints {
            every_bytes: self.checkpoint_bytes,
            every_us: self.checkpoint_us,
            slice_entries: 32,
            ..Checkpoints::default()
        };
        Options {
            segment_bytes: self.segment_bytes,
            spare_segments: self.spare_segments,
            checkpoints,
            // Low enough that the larger transactions take several slices to apply.
            slice_operations: 3,
            ..Options::new(self.shards, seed)
        }
    }
}

/// One run of the broker process, from its start to its exit.
pub(crate) struct Process {
    pub(crate) node: Node<SeamStore>,
    pub(crate) sim: Sim,
    boot_us: u64,
    /// Time of the next scheduled turn.
    pub(crate) turn_at: Option<u64>,
    /// Time of the next scheduled disk event.
    pub(crate) disk_at: Option<u64>,
    /// Streams with input for the next turn.
    pub(crate) ready: Vec<usize>,
    /// Admin commands for the next turn, each with its target shard and request id.
    pub(crate) commands: Vec<(ShardId, u64, Command)>,
    /// Failed connection attempts and login verdicts for the next turn.
    pub(crate) shell_inputs: Vec<(ShardId, Input<'static>)>,
    /// Streams that became writable while the process was suspended.
    pub(crate) unwritten: Vec<usize>,
    /// Number of shards that have stopped, or `None` if no shutdown was requested.
    pub(crate) stopping: Option<u16>,
    /// Whether the process is suspended.
    pub(crate) paused: bool,
}

/// Durations of the phases of a start, in milliseconds. The last phase ends at the scheduled start time.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Startup {
    /// Time from the launch of the process until it opens the store.
    pub(crate) launch_ms: u64,
    /// Time from opening the store until the shards run.
    pub(crate) recovery_ms: u64,
}

/// A machine that runs one broker. Its disk and wall clock outlive the broker's processes.
pub(crate) struct Host {
    pub(crate) name: String,
    pub(crate) setup: Setup,
    seed: u64,
    /// The disk, while no process is running. A running process owns it.
    pub(crate) disk: Option<SimDisk>,
    pub(crate) process: Option<Process>,
    /// Number of start attempts so far.
    pub(crate) starts: u32,
    /// Segments that compaction emptied in earlier processes.
    compacted: u64,
    wall_offset_ms: i64,
    /// Time of the next scheduled start.
    pub(crate) starts_at: Option<u64>,
    pub(crate) startup: Startup,
    /// During a series of restarts, the only consumer that may connect, so that a backlog builds up.
    pub(crate) sole_consumer: Option<usize>,
    /// Ids of the disk faults that have triggered since the last successful start.
    pub(crate) triggered_disk_faults: Vec<u64>,
    /// File ranges whose read has failed. The broker retries a read once; after a second failure the bodies in that
    /// range count as damaged.
    pub(crate) unread: std::collections::BTreeSet<(packhorse_journal::FileName, u64, u32)>,
    /// Bits that were flipped in confirmed blocks.
    pub(crate) flipped: Vec<Flipped>,
    /// The failpoint at which a script terminates the process.
    pub(crate) seam: Rc<Seam>,
}

impl Host {
    pub(crate) fn new(number: usize, seed: u64, setup: Setup) -> Host {
        let seed = seed ^ (number as u64) << 56;
        Host {
            name: host_name(number),
            setup,
            seed,
            disk: Some(SimDisk::new(seed)),
            process: None,
            starts: 0,
            compacted: 0,
            wall_offset_ms: 0,
            starts_at: Some(0),
            startup: Startup::default(),
            sole_consumer: None,
            triggered_disk_faults: Vec::new(),
            unread: Default::default(),
            flipped: Vec::new(),
            seam: Rc::default(),
        }
    }

    /// Returns the number of segments that compaction has emptied, across restarts.
    pub(crate) fn compacted(&self) -> u64 {
        self.compacted
            + self
                .process
                .as_ref()
                .map_or(0, |process| process.sim.compaction().segments)
    }

    fn wall_ms(&self, now_us: u64) -> i64 {
        WALL_MS + (now_us / 1000) as i64 + self.wall_offset_ms
    }

    /// Returns the time as the process sees it. Its monotonic clock starts at its launch.
    pub(crate) fn now(&self, now_us: u64) -> Now {
        let boot_us = self
            .process
            .as_ref()
            .map_or(now_us, |process| process.boot_us);
        Now {
            mono_us: now_us - boot_us,
            wall_ms: self.wall_ms(now_us),
        }
    }

    /// Moves the wall clock by `by_ms`.
    pub(crate) fn step_wall(&mut self, now_us: u64, by_ms: i64) {
        self.wall_offset_ms += by_ms;
        if let Some(process) = &self.process {
            process.sim.set_wall_ms(self.wall_ms(now_us));
        }
    }

    /// Starts the process and recovers from the disk's current contents.
    ///
    /// # Errors
    /// The journal cannot be opened. The host keeps the disk.
    pub(crate) fn start(&mut self, now_us: u64) -> Result<(), JournalError> {
        let mut disk = self.disk.take().expect("no process has the disk");
        self.starts += 1;
        self.starts_at = None;
        let Startup {
            launch_ms,
            recovery_ms,
        } = std::mem::take(&mut self.startup);
        let opened = Now {
            mono_us: 1000 * launch_ms,
            wall_ms: self.wall_ms(now_us - 1000 * recovery_ms),
        };
        let now = Now {
            mono_us: 1000 * (launch_ms + recovery_ms),
            wall_ms: self.wall_ms(now_us),
        };
        disk.set_now_us(opened.mono_us);

        let options = self.setup.options(self.seed ^ u64::from(self.starts) << 32);
        let exit = if self.setup.kills_are_crashes {
            UncleanExit::Crash
        } else {
            UncleanExit::Kill
        };
        let safeguards = Safeguards {
            paged: true,
            ..Safeguards::default()
        };

        let sim = match Sim::open_with(disk, &options, safeguards, opened, exit) {
            Ok((sim, _)) => sim,
            Err((error, disk)) => {
                self.disk = Some(*disk);
                return Err(error);
            }
        };

        let handles = (0..self.setup.shards)
            .map(|shard| SeamStore::new(sim.handle(ShardId(shard)), self.seam.clone()));
        let seed = Seed::fixed(self.seed ^ u64::from(self.starts));
        let options = packhorse_broker::Options {
            addresses: self.setup.node.addresses.clone(),
            expiry_queue: QueueName::new("DLQ").expect("the name is valid"),
            window: self.setup.window,
            moved_connections_per_queue: self.setup.moved_connections,
            network: self.setup.node.network.clone(),
            ..packhorse_broker::Options::default()
        };

        let config = Config {
            broker_name: self.name.clone(),
            ..self.setup.config()
        };
        let mut node = Node::new(config, seed, handles, now).with_options(options);
        if self.setup.slow_mail {
            let mut draw = Draw::new(self.seed ^ u64::from(self.starts), 9);
            node.delay_mail(move |waiting| match draw.range(0, 2) {
                0 => 0,
                1 => draw.range(1, waiting as u64) as usize,
                _ => waiting,
            });
        }

        self.process = Some(Process {
            node,
            sim,
            boot_us: now_us - now.mono_us,
            turn_at: None,
            disk_at: None,
            ready: Vec::new(),
            commands: Vec::new(),
            shell_inputs: Vec::new(),
            unwritten: Vec::new(),
            stopping: None,
            paused: false,
        });
        Ok(())
    }

    /// Terminates the process abruptly. `keep` computes the disk contents that survive.
    pub(crate) fn end(&mut self, keep: impl FnOnce(&SimDisk) -> SimDisk) {
        self.compacted = self.compacted();
        if let Some(process) = self.process.take() {
            // Drop the node's store handles first, so that only `life.sim` refers to the disk.
            drop(process.node);
            self.disk = Some(keep(&process.sim.disk()));
        }
    }

    /// Completes a graceful shutdown after all shards have stopped. Returns the time at which the store closed, which
    /// can be later than the world's current time.
    pub(crate) fn stop(&mut self) -> u64 {
        self.compacted = self.compacted();
        let Some(process) = self.process.take() else {
            return 0;
        };

        drop(process.node);
        // A full disk may have no space for the last block. The event that frees space cannot run during this call.
        let freed_us = process.sim.now().mono_us + MAX_DISK_FULL_US;
        process.sim.with_log(|log| log.close());

        while !process.sim.with_log(|log| log.settled()) {
            assert!(
                process.sim.step(&mut |_, _, _| {}),
                "what was submitted never becomes durable"
            );
            if process.sim.now().mono_us > freed_us {
                process.sim.with_disk(|disk| disk.set_free_bytes(None));
            }
        }

        self.disk = Some(process.sim.disk().crash(CrashMode::Kill, 0));
        process.boot_us + process.sim.now().mono_us
    }

    /// Runs `change` on the disk, whether or not a process is using it.
    pub(crate) fn with_disk<T>(&mut self, change: impl FnOnce(&mut SimDisk) -> T) -> T {
        if let Some(disk) = &mut self.disk {
            return change(disk);
        }
        let process = self
            .process
            .as_ref()
            .expect("a disk is with the process or with nobody");
        let mut answer = None;
        process.sim.with_disk(|disk| answer = Some(change(disk)));
        answer.expect("the disk was there")
    }

    /// Advances the store's clock to the present. Call it before a turn, so that disk operations start now and not at
    /// the time of the store's last event.
    pub(crate) fn catch_up(&self, now_us: u64) {
        if let Some(process) = self.process.as_ref().filter(|process| !process.paused) {
            process.sim.advance(now_us - process.boot_us);
        }
    }

    /// Advances the store to the present. Returns whether it has events for any shard.
    pub(crate) fn advance(&mut self, now_us: u64, scratch: &mut Vec<ShardId>) -> bool {
        let Some(process) = &self.process else {
            return false;
        };

        if process.paused {
            return false;
        }
        if self.seam.take_crash_on_write() {
            let a_block = |op: &DiskOp| {
                matches!(
                    op,
                    DiskOp::Write {
                        name: FileName::Segment(_),
                        sync: true,
                        ..
                    }
                )
            };
            process
                .sim
                .with_disk(|disk| disk.crash_on(a_block, 1, When::During));
        }

        process.sim.advance(now_us - process.boot_us);
        scratch.clear();
        process.sim.take_wakes(scratch);
        !scratch.is_empty()
    }

    /// Returns the time of the store's next event.
    pub(crate) fn disk_next(&self) -> Option<u64> {
        let process = self.process.as_ref().filter(|process| !process.paused)?;
        process.sim.next_event_us().map(|at| at + process.boot_us)
    }

    /// Returns the time of the shards' next timer.
    pub(crate) fn turn_next(&self) -> Option<u64> {
        let process = self.process.as_ref().filter(|process| !process.paused)?;
        process
            .node
            .next_deadline()
            .map(|at| at.saturating_add(process.boot_us))
    }

    /// Resumes a suspended process.
    pub(crate) fn wake_up(&mut self, now_us: u64) {
        if let Some(process) = &mut self.process {
            process.paused = false;
            process.turn_at = None;
            process.disk_at = None;
            process.sim.wake_up(now_us - process.boot_us);
        }
    }

    /// Returns the most body bytes that the broker may hold in memory. That is the budget, twice the unflushed bytes (a
    /// buffer is at least half used), and for each shard one turn's input and one read of bodies from disk.
    pub(crate) fn max_memory_bytes(&self) -> u64 {
        let Some(process) = &self.process else {
            return 0;
        };
        let unflushed = process.node.shard(ShardId(0)).store().unflushed_bytes();
        let shards = u64::from(self.setup.shards);
        self.setup.memory_bytes + 2 * unflushed + shards * ((512 << 10) + (320 << 10))
    }

    /// Returns the most output bytes that the broker may buffer for a peer that does not read.
    pub(crate) fn max_output_bytes(&self) -> u64 {
        self.setup.output_bytes as u64 + (1 << 20)
    }

    /// Returns the output bytes that the broker has buffered for a connection.
    pub(crate) fn output_bytes(&self, shard: ShardId, connection: u64) -> u64 {
        let Some(process) = &self.process else {
            return 0;
        };
        process
            .node
            .shard(shard)
            .output(ConnectionId(connection))
            .map(|chunk| chunk.len() as u64)
            .sum()
    }

    /// Returns the names of the workload's queues, followed by the dead-letter queue.
    pub(crate) fn queue_names(&self) -> Vec<String> {
        self.setup
            .queues
            .iter()
            .cloned()
            .chain(["DLQ".into()])
            .collect()
    }

    /// Restores the bits that were flipped in confirmed blocks. Returns false if none of them still exists.
    pub(crate) fn restore_flipped_bits(&mut self) -> bool {
        let flipped = std::mem::take(&mut self.flipped);
        self.with_disk(|disk| flipped.into_iter().filter(|flip| flip.undo(disk)).count() > 0)
    }

    /// Arms a power loss at a random disk operation of the next start.
    pub(crate) fn cut_power_in_next_start(&mut self, random: u64) {
        let when = [When::Before, When::During, When::After][(random % 3) as usize];
        self.with_disk(|disk| disk.crash_at(1 + random / 3 % 60, when));
    }

    pub(crate) fn is_up(&self) -> bool {
        self.process.is_some()
    }

    pub(crate) fn is_running(&self) -> bool {
        self.process.as_ref().is_some_and(|process| !process.paused)
    }
}
