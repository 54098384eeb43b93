//! Tests a disk that stays full: acknowledgements, shutdowns and restarts keep working, and freed
//! space ends the shortage.

use crate::small::{self, HEAD, QUEUE, SEGMENT};
use bytes::Bytes;
use packhorse_journal::sim::{CrashMode, Points, Sim, SimDisk, crash_everywhere_on, workloads};
use packhorse_journal::{Checkpoints, Dir, FileName, Options};
use packhorse_model::{
    BrokerId, DuplicateId, LaneId, LaneRole, LargeId, Now, Overlay, RetentionQueue, ShardId,
};
use packhorse_store::{Batch, Event, Handover, LaneOp, LargeOp, Op, Retain, Run, Store, Stored};
use std::ops::Range;

const VOLUME: u64 = 32 * SEGMENT;

/// A store with one queue on a small volume.
struct Rig {
    sim: Sim,
    live: Range<u64>,
    low: bool,
    full: bool,
    /// The bytes of the latest [`Event::Shortfall`].
    shortfall: u64,
}

impl Rig {
    fn new(seed: u64) -> Rig {
        let mut disk = SimDisk::new(seed);
        disk.set_volume(VOLUME, 0);
        let mut rig = Rig::open(disk, 0..0);
        rig.commit(small::make_queue);
        rig.wait(1);
        rig
    }

    fn open(disk: SimDisk, live: Range<u64>) -> Rig {
        let options = Options {
            checkpoints: Checkpoints::default(),
            ..small::options()
        };
        let (sim, report) = Sim::open(disk, &options, Now::default())
            .unwrap_or_else(|(error, _)| panic!("{error}"));
        assert_eq!(report.messages, live.end - live.start);
        let mut rig = Rig {
            sim,
            live,
            low: false,
            full: false,
            shortfall: 0,
        };
        rig.poll();
        rig
    }

    fn restart(&mut self, crash: Option<CrashMode>) {
        let disk = crash.map_or_else(
            || self.sim.clone().stop(),
            |mode| self.sim.disk().crash(mode, self.live.end),
        );
        *self = Rig::open(disk, self.live.clone());
    }

    fn poll(&mut self) {
        let mut events = Vec::new();
        self.sim.handle(ShardId(0)).poll(&mut events);
        for event in events {
            match event {
                Event::LowSpace { low } => assert_ne!(std::mem::replace(&mut self.low, low), low),
                Event::Space { full } => self.full = full,
                Event::Shortfall(shortfall) => self.shortfall = shortfall.bytes,
                Event::Failed(failure) => panic!("{}", failure.what),
                _ => {}
            }
        }
    }

    fn wait(&mut self, seconds: u64) {
        self.sim
            .advance(self.sim.now().mono_us + seconds * 1_000_000);
        self.poll();
    }

    /// Makes a batch durable in a block of its own.
    fn commit(&mut self, fill: impl FnOnce(&mut Batch)) {
        let mut batch = Batch::default();
        fill(&mut batch);
        batch.require_flush();
        self.sim.handle(ShardId(0)).submit(batch);
        let done = (0..2_000).any(|_| {
            self.sim.step(&mut |_, _, _| {}) && self.sim.handle(ShardId(0)).unflushed_bytes() == 0
        });
        assert!(
            done,
            "the log is stuck with {:?}",
            self.sim.disk().names().collect::<Vec<_>>()
        );
        self.poll();
    }

    fn send(&mut self, bytes: u64) {
        let sequence = self.live.end;
        self.live.end += 1;
        self.commit(|batch| {
            let content = Stored::Body(batch.copy_body(&vec![1; bytes as usize]));
            batch.push(Op::Enqueue {
                queue: QUEUE,
                sequence,
                head: HEAD,
                content,
                volatile: false,
            });
        });
    }

    /// Writes blocks that free nothing.
    fn churn(&mut self, blocks: u64) {
        for _ in 0..blocks {
            self.commit(|batch| batch.acknowledge(QUEUE, 1 << 40));
        }
    }

    fn drain(&mut self) {
        while let Some(sequence) = self.live.next() {
            self.commit(|batch| batch.acknowledge(QUEUE, sequence));
        }
    }

    fn set_foreign_bytes(&self, bytes: u64) {
        self.sim.with_disk(|disk| disk.set_volume(VOLUME, bytes));
    }

    /// Lets another process take all the space that is currently free.
    fn fill_disk(&self) {
        self.set_foreign_bytes(VOLUME - self.sim.disk().bytes());
    }
}

const ENDS: [Option<CrashMode>; 4] = [
    None,
    Some(CrashMode::Kill),
    Some(CrashMode::Lose),
    Some(CrashMode::Torn(512)),
];

#[test]
fn a_store_that_fills_its_disk_warns_in_time_drains_and_resumes() {
    let mut rig = Rig::new(1);
    for cycle in 0..10 {
        let bytes = [3_000, 12_000, 40_000][cycle % 3];
        while rig.sim.handle(ShardId(0)).capacity().body_bytes >= bytes {
            rig.send(bytes);
        }
        assert!(
            rig.low && (rig.live.end - rig.live.start) * bytes > VOLUME / 3,
            "cycle {cycle}: {:?}",
            rig.live
        );
        rig.churn(60);
        rig.restart(ENDS[cycle % 4]);
        rig.drain();
        rig.wait(2);
        assert!(!rig.low && !rig.full, "cycle {cycle}");
    }
}

#[test]
fn the_reserve_outlasts_a_process_that_takes_every_free_byte() {
    for seed in 0..12 {
        let mut rig = Rig::new(seed);
        for _ in 0..seed * 3 {
            rig.send(3_000);
        }
        rig.wait(1);
        rig.set_foreign_bytes(u64::MAX);
        // Messages that were already in flight still arrive.
        for _ in 0..7 {
            rig.send(3_000);
        }
        for end in ENDS.repeat(3) {
            rig.churn(20 + seed);
            rig.restart(end);
            assert!(rig.low, "the first poll reports it");
        }
        rig.drain();
        rig.set_foreign_bytes(0);
        rig.wait(2);
        assert!(!rig.low && !rig.full, "seed {seed}");
    }
}

#[test]
fn an_outgoing_lane_drains_a_full_disk() {
    let mut rig = Rig::new(1);
    for _ in 0..100 {
        rig.send(3_000);
    }
    rig.set_foreign_bytes(u64::MAX);

    let lane = LaneId {
        queue: QUEUE,
        role: LaneRole::Source,
        peer: BrokerId([1; 16]),
        peer_queue: QUEUE,
    };
    rig.commit(|batch| {
        batch.push(Op::lane(
            lane,
            LaneOp::Open {
                epoch: 1,
                label: Bytes::new(),
            },
        ))
    });

    while let Some(n) = rig.live.next() {
        let handovers = vec![Run::single(n, n, Handover::Moving)];
        rig.commit(|batch| {
            batch.push(Op::lane(
                lane,
                LaneOp::Leave {
                    epoch: 1,
                    floor: n + 1,
                    handovers,
                },
            ))
        });
        rig.commit(|batch| {
            batch.push(Op::lane(
                lane,
                LaneOp::Release {
                    epoch: 1,
                    numbers: n..n + 1,
                },
            ));
            batch.acknowledge(QUEUE, n);
        });
    }

    rig.restart(Some(CrashMode::Lose));
    assert!(rig.low);
}

#[test]
fn a_crash_loop_on_a_full_disk_still_starts_and_drains() {
    let mut rig = Rig::new(1);
    for _ in 0..30 {
        rig.send(3_000);
    }
    rig.fill_disk();
    for _ in 0..12 {
        rig.restart(Some(CrashMode::Kill));
    }
    rig.drain();
    rig.restart(None);
}

#[test]
fn the_reserve_makes_room_for_an_oversized_batch() {
    let mut rig = Rig::new(1);
    rig.fill_disk();
    rig.send(SEGMENT * 3 / 2);
    rig.churn(60);
    rig.restart(None);
    rig.drain();
}

#[test]
fn the_reserve_makes_room_for_growing_checkpoints() {
    let mut rig = Rig::new(1);
    rig.commit(|batch| {
        for n in 0..600u128 {
            batch.push(Op::DuplicateId {
                queue: QUEUE,
                id: DuplicateId(n.to_le_bytes()),
                at_ms: 0,
            });
        }
    });
    rig.send(100);
    rig.fill_disk();
    rig.churn(200);
    rig.restart(None);
}

#[test]
fn unfinished_large_messages_give_their_space_back() {
    let mut rig = Rig::new(1);
    let id = LargeId(1);

    for aborted in [true, false] {
        let mut store = rig.sim.handle(ShardId(0));
        store.large(LargeOp::Begin { id });
        for _ in 0..VOLUME / 20_000 {
            store.large(LargeOp::Chunk {
                id,
                bytes: Bytes::from(vec![1; 20_000]),
            });
            rig.wait(1);
        }
        assert!(rig.low && !rig.full, "the log itself has room");
        rig.churn(60);

        if aborted {
            store.large(LargeOp::Abort { id });
        } else {
            rig.restart(Some(CrashMode::Kill));
        }
        rig.wait(2);
        assert!(!rig.low && !rig.full, "aborted: {aborted}");
        assert!(
            rig.sim
                .disk()
                .names()
                .all(|name| !matches!(name.dir(), Dir::Large | Dir::Attic))
        );
    }
}

#[test]
fn the_end_of_a_backlog_wakes_the_shards_that_it_throttled() {
    let mut disk = SimDisk::new(1);
    disk.set_volume(VOLUME, 0);
    let opened = Sim::open(
        disk,
        &Options {
            shards: 2,
            ..small::options()
        },
        Now::default(),
    );
    let (sim, _) = opened.unwrap_or_else(|(error, _)| panic!("{error}"));

    let mut store = sim.handle(ShardId(0));
    let mut batch = Batch::default();
    let mut woken = Vec::new();
    small::make_queue(&mut batch);
    let content =
        Stored::Body(batch.copy_body(&vec![1; store.capacity().unflushed_bytes as usize / 2]));
    batch.push(Op::Enqueue {
        queue: QUEUE,
        sequence: 0,
        head: HEAD,
        content,
        volatile: false,
    });

    store.submit(batch);
    sim.settle();
    sim.take_wakes(&mut woken);
    assert_eq!(woken, [ShardId(0), ShardId(1)]);
}

#[test]
fn reserve_files_can_be_deleted_under_a_running_store() {
    let mut rig = Rig::new(1);
    let is_reserve =
        |name: &FileName| name.dir() == Dir::Pool || matches!(name, FileName::SpareCheckpoint(_));
    for name in rig.sim.disk().names().filter(is_reserve) {
        rig.sim.with_disk(|disk| disk.plant(name, None));
    }
    for _ in 0..30 {
        rig.send(3_000);
    }
    rig.restart(None);
    assert!(
        rig.sim
            .disk()
            .names()
            .any(|name| matches!(name, FileName::Checkpoint(_)))
    );
}

#[test]
fn a_store_without_a_head_file_has_all_but_its_last_segment_trimmed() {
    let mut disk = (0..4).fold(SimDisk::new(1), |disk, _| {
        Rig::open(disk, 0..0).sim.disk().crash(CrashMode::Kill, 0)
    });
    disk.plant(FileName::Head, None);
    disk.set_volume(VOLUME, 0);
    let disk = Rig::open(disk, 0..0).sim.disk();
    let is_trimmed = |id| disk.content(FileName::Segment(id)).unwrap().len() < SEGMENT as usize;
    assert_eq!([1, 2, 3, 4].map(is_trimmed), [true, true, true, false]);
}

#[test]
#[ignore = "needs an optimized build"]
fn crashes_on_a_tight_volume_leave_a_durable_prefix() {
    for workload in workloads()
        .iter()
        .filter(|w| ["small-confirms", "segments-used-again"].contains(&w.name))
    {
        for segments in [16, 100] {
            let mut disk = SimDisk::new(segments);
            disk.set_volume(
                100 * workload.segment_bytes,
                (100 - segments) * workload.segment_bytes,
            );
            let tally = crash_everywhere_on(disk, workload, segments, Points::Each(7));
            assert!(
                tally.failures.is_empty() && tally.passed > 10,
                "{}: {tally:?}",
                workload.name
            );
        }
    }
}

#[test]
fn trimming_each_shortfall_keeps_producers_going() {
    const BYTES: u64 = 3_000;
    let to = QUEUE.retention_queue(RetentionQueue::History);
    let mut rig = Rig::new(1);
    let mut retained = 0..0;

    for first in 0..3 * VOLUME / BYTES {
        rig.send(BYTES);
        retained.end += 1;
        let surplus = std::mem::take(&mut rig.shortfall).div_ceil(BYTES);
        rig.commit(|batch| {
            batch.retain(Retain {
                to,
                first,
                count: 1,
                left_ms: first,
                deliveries: 1,
                overlay: Overlay::default(),
            });
            batch.acknowledge(QUEUE, first);
            for sequence in retained.by_ref().take(surplus as usize) {
                batch.acknowledge(to, sequence);
            }
        });
        rig.sim.advance(rig.sim.now().mono_us + 1_000);
        assert!(!rig.low && !rig.full, "with {retained:?} retained");
    }
    assert!(
        (retained.end - retained.start) * BYTES > VOLUME / 8,
        "only {retained:?} are retained"
    );
}
