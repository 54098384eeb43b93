//! Tests how a busy log writes to fresh space, and when it expects to read its blocks back.

use crate::small::{self, HEAD, QUEUE};
use packhorse_journal::sim::{CrashMode, Sim, SimDisk};
use packhorse_journal::{DiskOp, FileName, Lane, Options};
use packhorse_model::{Now, Overlay, RetentionQueue, ShardId};
use packhorse_store::{Batch, Op, Retain, Store, Stored};

const SEGMENT: u64 = 1 << 20;
const BLOCK: usize = 4096;
const ZEROS: usize = 64 << 10;

fn options() -> Options {
    Options {
        segment_bytes: SEGMENT,
        ..Options::new(1, 31)
    }
}

/// A log that has been busy since its start, and has reached a segment that is not pre-written.
struct BusyLog {
    sim: Sim,
    sent: u64,
}

impl BusyLog {
    fn new() -> BusyLog {
        let mut disk = SimDisk::new(1);
        disk.set_volume(64 << 30, 0);
        let (sim, _) = Sim::open(disk, &options(), Now::default())
            .unwrap_or_else(|(error, _)| panic!("{error}"));

        let mut batch = Batch::default();
        small::make_queue(&mut batch);
        sim.handle(ShardId(0)).submit(batch);
        sim.settle();

        let mut log = BusyLog { sim, sent: 0 };
        let has_pre_written = (0..1000).any(|_| log.send(100) == BLOCK + ZEROS);
        assert!(has_pre_written);
        log
    }

    fn submit(&mut self, bytes: usize) {
        let mut batch = Batch::default();
        let content = Stored::Body(batch.copy_body(&vec![1; bytes]));
        batch.push(Op::Enqueue {
            queue: QUEUE,
            sequence: self.sent,
            head: HEAD,
            content,
            volatile: false,
        });

        self.sim.handle(ShardId(0)).submit(batch);
        self.sent += 1;
    }

    /// Makes a message durable, and returns the size of its write.
    fn send(&mut self, bytes: usize) -> usize {
        self.submit(bytes);

        let mut written = 0;
        while !self.sim.quiet() {
            self.sim.step(&mut |_, _, op| match op {
                DiskOp::Write {
                    name: FileName::Segment(_),
                    offset: 1..,
                    pieces,
                    ..
                } => written += pieces.concat().len(),
                DiskOp::Write {
                    name: FileName::PoolTemp(_),
                    ..
                } => panic!("a spare is filled beside a busy log"),
                _ => {}
            });
        }
        written
    }

    /// Starts the next block without ever completing it. Returns whether one was due.
    fn starts_block(&self) -> bool {
        let now = self.sim.now();
        self.sim
            .with_log(|log| log.next_io(Lane::Flush, now).is_some())
    }
}

#[test]
fn one_small_block_pre_writes_the_space_of_the_next_sixteen() {
    let mut log = BusyLog::new();
    for _ in 0..16 {
        assert_eq!(log.send(100), BLOCK);
    }
    assert_eq!(log.send(100), BLOCK + ZEROS);

    let disk = log.sim.disk().crash(CrashMode::Kill, 1);
    let (_, report) =
        Sim::open(disk, &options(), Now::default()).unwrap_or_else(|(error, _)| panic!("{error}"));
    assert_eq!((report.messages, report.torn), (log.sent, None));
}

#[test]
fn no_block_is_written_beside_the_zeros_for_its_place() {
    for (blocks_before, may_overlap) in [(15, true), (16, false)] {
        let mut log = BusyLog::new();
        for _ in 0..blocks_before {
            log.send(100);
        }
        log.submit(100);
        assert!(log.starts_block());

        log.submit(300_000);
        assert_eq!(log.starts_block(), may_overlap);
    }
}

#[test]
fn large_blocks_are_written_without_zeros() {
    let mut log = BusyLog::new();
    for _ in 0..4 {
        log.send(200_000);
    }

    for _ in 0..10 {
        assert!(log.send(200_000) < 200_000 + ZEROS);
    }
}

#[test]
fn reads_are_expected_only_while_consumers_lag() {
    let mut log = BusyLog::new();
    assert!(!log.sim.with_log(|log| log.expects_reads()));

    log.send(600_000);
    assert!(log.sim.with_log(|log| log.expects_reads()));

    let mut batch = Batch::default();
    batch.acknowledge(QUEUE, log.sent - 1);
    log.sim.handle(ShardId(0)).submit(batch);
    log.sim.settle();
    assert!(!log.sim.with_log(|log| log.expects_reads()));
}

#[test]
fn no_reads_are_expected_for_retained_messages() {
    let mut log = BusyLog::new();
    log.send(600_000);

    let mut batch = Batch::default();
    batch.push(Op::Retain(Box::new(Retain {
        to: QUEUE.retention_queue(RetentionQueue::History),
        first: log.sent - 1,
        count: 1,
        left_ms: 0,
        deliveries: 1,
        overlay: Overlay::default(),
    })));
    batch.acknowledge(QUEUE, log.sent - 1);
    log.sim.handle(ShardId(0)).submit(batch);
    log.sim.settle();
    assert!(!log.sim.with_log(|log| log.expects_reads()));

    log.send(600_000);
    assert!(log.sim.with_log(|log| log.expects_reads()));
}
