//! Tests compaction and the release of disk space. Sizes are the defaults divided by 256.

use crate::small::{HEAD, QUEUE};
use packhorse_journal::sim::{CrashMode, Sim, SimDisk};
use packhorse_journal::{
    Checkpoints, Dir, DiskOp, FileName, JournalError, Options, Paging, Safeguards, Slot,
};
use packhorse_model::{Now, QueueId, QueueName, QueueSettings, ShardId};
use packhorse_store::{Batch, Event, Load, Op, RESERVE, Store, Stored, UncleanExit};

const SEGMENT: u64 = 256 << 10;
const VOLUME: u64 = 128 * SEGMENT;
const SECOND: u64 = 1_000_000;
/// The queue whose messages are consumed at once. The others keep theirs.
const TRAFFIC: QueueId = QueueId(4);

struct Rig {
    sim: Sim,
    paging: Paging,
    next_traffic: u64,
}

fn body(sequence: u64, length: usize) -> Vec<u8> {
    format!("<waiting {sequence:08}>")
        .into_bytes()
        .into_iter()
        .cycle()
        .take(length)
        .collect()
}

fn open(disk: SimDisk, paging: Paging) -> Result<Sim, JournalError> {
    let checkpoints = Checkpoints {
        every_bytes: 4 * SEGMENT,
        ..Checkpoints::default()
    };
    let options = Options {
        segment_bytes: SEGMENT,
        checkpoints,
        ..Options::new(1, 5)
    };
    let safeguards = Safeguards {
        paged: true,
        paging: Some(paging),
        ..Safeguards::default()
    };
    let opened = Sim::open_with(
        disk,
        &options,
        safeguards,
        Now::default(),
        UncleanExit::Kill,
    );
    opened.map(|(sim, _)| sim).map_err(|(error, _)| error)
}

impl Rig {
    fn new(paged: bool) -> Rig {
        let mut disk = SimDisk::new(1);
        disk.set_volume(VOLUME, 0);
        let paging = if paged {
            Paging::new(8, 0)
        } else {
            Paging::new(8, usize::MAX)
        };
        let rig = Rig {
            sim: open(disk, paging).unwrap(),
            paging,
            next_traffic: 0,
        };

        for id in (1..=TRAFFIC.0).map(QueueId) {
            let name = QueueName::new(&format!("q{}", id.0)).unwrap();
            let settings = QueueSettings::default();
            rig.submit(|batch| {
                batch.push(Op::QueueCreate {
                    id,
                    name,
                    settings,
                    reserved: RESERVE,
                })
            });
        }
        rig
    }

    fn reopen(&self, disk: SimDisk) -> Rig {
        Rig {
            sim: open(disk, self.paging).unwrap(),
            paging: self.paging,
            next_traffic: self.next_traffic,
        }
    }

    fn submit(&self, build: impl FnOnce(&mut Batch)) {
        let mut batch = Batch::default();
        build(&mut batch);
        batch.require_flush();
        self.sim.handle(ShardId(0)).submit(batch);
        self.sim.settle();
    }

    /// Enqueues one shared body in each of the first `queues` queues, and leaves it there.
    fn keep(&self, queues: u64, sequence: u64, length: usize) {
        self.submit(|batch| {
            let content = Stored::Body(batch.copy_body(&body(sequence, length)));
            for queue in (1..=queues).map(QueueId) {
                batch.push(Op::Enqueue {
                    queue,
                    sequence,
                    head: HEAD,
                    content,
                    volatile: false,
                });
            }
        });
    }

    /// Enqueues and acknowledges about one segment's worth of messages.
    fn traffic(&mut self) {
        for sequence in self.next_traffic..self.next_traffic + 8 {
            self.submit(|batch| {
                let content = Stored::Body(batch.copy_body(&[7; 30_000]));
                batch.push(Op::Enqueue {
                    queue: TRAFFIC,
                    sequence,
                    head: HEAD,
                    content,
                    volatile: false,
                });
                batch.acknowledge(TRAFFIC, sequence);
            });
        }
        self.next_traffic += 8;
    }

    /// Leaves one small message in each of 40 segments.
    fn scatter(&mut self) {
        for sequence in 0..40 {
            self.keep(1, sequence, 200);
            self.traffic();
        }
    }

    fn wait(&self, seconds: u64) {
        self.sim.advance(self.sim.now().mono_us + seconds * SECOND);
        assert_eq!(self.sim.failure(), None);
    }

    /// Returns the size of all files, minus the two extra spare segments that a small volume keeps.
    fn used(&self) -> u64 {
        self.sim.disk().bytes() - 2 * SEGMENT
    }

    fn request(&self, queue: QueueId) {
        self.sim.handle(ShardId(0)).load(Load {
            queue,
            level: 4,
            from: 0,
            count: u32::MAX,
            bytes: u32::MAX,
        });
    }

    /// Returns the bodies from the last request, with `None` for a damaged one.
    fn answer(&self) -> Vec<Option<Vec<u8>>> {
        self.sim.settle();
        let mut events = Vec::new();
        self.sim.handle(ShardId(0)).poll(&mut events);
        let Some(Event::Loaded(loaded)) = events
            .into_iter()
            .rfind(|event| matches!(event, Event::Loaded(_)))
        else {
            panic!("a load is answered")
        };
        let bytes =
            |(at, length): (u32, u32)| loaded.buffer[at as usize..(at + length) as usize].to_vec();
        loaded
            .bodies
            .iter()
            .map(|body| body.range.map(bytes))
            .collect()
    }

    fn load(&self, queue: QueueId) -> Vec<Option<Vec<u8>>> {
        self.request(queue);
        self.answer()
    }
}

fn bodies(count: u64, length: usize) -> Vec<Option<Vec<u8>>> {
    (0..count)
        .map(|sequence| Some(body(sequence, length)))
        .collect()
}

/// Returns every location in the segments that holds this message's 200-byte body.
fn occurrences(disk: &SimDisk, sequence: u64) -> Vec<(FileName, usize)> {
    let wanted = body(sequence, 200);
    let mut found = Vec::new();
    for name in disk.names().filter(|name| name.dir() == Dir::Journal) {
        let places = disk.content(name).unwrap().windows(200).enumerate();
        found.extend(
            places
                .filter(|(_, bytes)| bytes[0] == b'<' && *bytes == wanted)
                .map(|(at, _)| (name, at)),
        );
    }
    found
}

#[test]
fn a_few_waiting_messages_keep_little_space_when_traffic_goes_on_or_stops() {
    for (paged, goes_on) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut rig = Rig::new(paged);
        rig.scatter();

        let mut most = 0;
        if goes_on {
            for _ in 0..40 {
                rig.traffic();
            }
            for _ in 0..20 {
                rig.traffic();
                most = most.max(rig.used());
            }
        } else {
            rig.wait(120);
            most = rig.used();
        }

        assert!(
            most <= 12 * SEGMENT,
            "paged {paged}, traffic {goes_on}: {} segments",
            most / SEGMENT
        );
        assert!(
            rig.sim.compaction().segments >= 30,
            "{:?}",
            rig.sim.compaction()
        );
        assert_eq!(rig.load(QUEUE), bodies(40, 200));
        assert_eq!(
            rig.reopen(rig.sim.disk().crash(CrashMode::Lose, 0))
                .load(QUEUE),
            bodies(40, 200)
        );
    }
}

#[test]
fn a_new_or_drained_store_shrinks_to_three_segments_when_idle() {
    for extra_blocks in (0..64).step_by(9) {
        let mut rig = Rig::new(true);
        assert!(rig.used() < 4 * SEGMENT);

        rig.scatter();
        for n in 0..extra_blocks {
            rig.keep(1, 40 + n, 10);
        }

        rig.submit(|batch| {
            batch.push(Op::Acknowledge {
                queue: QUEUE,
                first: 0,
                last: RESERVE,
            })
        });
        rig.wait(40);
        assert!(
            rig.used() < 4 * SEGMENT,
            "{extra_blocks}: {:?}",
            rig.sim.disk().names().collect::<Vec<_>>()
        );

        let flushes = rig.sim.handle(ShardId(0)).status().flushes;
        rig.wait(600);
        assert_eq!(
            rig.sim.handle(ShardId(0)).status().flushes,
            flushes,
            "an idle store comes to rest"
        );
    }
}

#[test]
fn a_mostly_live_backlog_is_not_copied_while_it_grows_or_drains() {
    let rig = Rig::new(true);
    for sequence in 0..300 {
        rig.keep(1, sequence, 16_000);
    }

    rig.submit(|batch| {
        for sequence in (0..300).step_by(4) {
            batch.acknowledge(QUEUE, sequence);
        }
    });
    for last in (0..300).step_by(7) {
        rig.wait(5);
        rig.submit(|batch| {
            batch.push(Op::Acknowledge {
                queue: QUEUE,
                first: 0,
                last,
            })
        });
    }

    // Until a page is refreshed, the segment that the consumer has just left counts as sparse too.
    assert!(
        rig.sim.compaction().written_bytes < SEGMENT / 2,
        "{:?}",
        rig.sim.compaction()
    );
}

#[test]
#[ignore = "needs an optimized build"]
fn survivors_are_packed_and_each_body_is_copied_once_even_if_it_is_shared() {
    for (paged, queues) in [(false, 1), (true, 1), (false, 3), (true, 3)] {
        let rig = Rig::new(paged);
        for sequence in 0..1200 {
            rig.keep(queues, sequence, 7_500);
        }

        rig.submit(|batch| {
            for queue in (1..=queues).map(QueueId) {
                for sequence in (0..1200).filter(|n| n % 8 > 0) {
                    batch.acknowledge(queue, sequence);
                }
            }
        });
        rig.wait(120);

        let live = 150 * 7_500;
        let done = rig.sim.compaction();
        let case = format!(
            "paged {paged}, {queues} queues, {} bytes used: {done:?}",
            rig.used()
        );
        assert!(
            done.written_bytes > live * 3 / 4 && done.written_bytes < live * 5 / 4,
            "{case}"
        );
        assert!(rig.used() < live * 5 / 4 + 8 * SEGMENT, "{case}");

        let expected: Vec<_> = bodies(1200, 7_500).into_iter().step_by(8).collect();
        let rig = rig.reopen(rig.sim.disk().crash(CrashMode::Lose, 0));
        for queue in 1..=queues {
            assert_eq!(rig.load(QueueId(queue)), expected);
        }
    }
}

#[test]
fn a_damaged_body_stays_where_it_is_and_stays_damaged() {
    for paged in [false, true] {
        let mut rig = Rig::new(paged);
        rig.keep(1, 0, 200);
        rig.keep(1, 1, 200);
        let (name, at) = occurrences(&rig.sim.disk(), 1)[0];
        rig.sim
            .with_disk(|disk| disk.damage(name, at + 50, |bytes| bytes[0] ^= 1));

        for sequence in 2..20 {
            rig.traffic();
            rig.keep(1, sequence, 200);
        }
        rig.wait(120);

        let mut expected = bodies(20, 200);
        expected[1] = None;
        assert_eq!(
            rig.sim.compaction().read_errors,
            1,
            "it is not tried again and again"
        );
        assert_eq!(
            rig.reopen(rig.sim.disk().crash(CrashMode::Lose, 0))
                .load(QUEUE),
            expected
        );
        assert!(rig.sim.disk().content(name).is_some());

        rig.submit(|batch| batch.acknowledge(QUEUE, 1));
        rig.wait(120);
        assert!(
            rig.sim.disk().content(name).is_none(),
            "its neighbor was moved"
        );
    }
}

#[test]
fn either_checkpoint_alone_finds_every_body_at_any_moment() {
    let mut rig = Rig::new(true);
    for _ in 0..3 {
        rig.traffic();
    }
    rig.wait(120);

    for sequence in 0..24 {
        rig.keep(1, sequence, 200);
        rig.traffic();

        let disk = rig.sim.disk().crash(CrashMode::Lose, 0);
        let mut opened = 0;
        for slot in Slot::ALL {
            let mut disk = disk.clone();
            disk.plant(FileName::Checkpoint(slot), None);
            match open(disk, rig.paging) {
                Ok(sim) => assert_eq!(Rig { sim, ..rig }.load(QUEUE), bodies(sequence + 1, 200)),
                // The other checkpoint was being written.
                Err(JournalError::CheckpointLost { .. }) => continue,
                Err(error) => panic!("without {slot:?} after {sequence}: {error}"),
            }
            opened += 1;
        }
        assert!(opened > 0);
    }

    assert!(rig.sim.compaction().segments >= 12);
}

#[test]
fn loads_find_every_body_at_any_moment_of_compaction() {
    let rig = Rig::new(true);
    for sequence in 0..400 {
        rig.keep(1, sequence, 8_000);
    }
    let rig = rig.reopen(rig.sim.disk().crash(CrashMode::Kill, 0));
    rig.submit(|batch| {
        for sequence in (0..400).filter(|n| n % 4 > 0) {
            batch.acknowledge(QUEUE, sequence);
        }
    });

    let expected: Vec<_> = bodies(400, 8_000).into_iter().step_by(4).collect();
    let segments = || rig.sim.handle(ShardId(0)).status().segments;
    let before = segments();

    for _ in 0..1_000 {
        assert_eq!(rig.load(QUEUE), expected);
        if segments() < before - 4 {
            return;
        }
    }
    panic!(
        "{} of {before} segments are left: {:?}",
        segments(),
        rig.sim.compaction()
    );
}

#[test]
fn a_missing_or_truncated_cold_segment_fails_the_start_and_a_misnamed_one_does_not() {
    let mut rig = Rig::new(false);
    rig.scatter();
    rig.wait(120);
    let disk = rig.sim.disk().crash(CrashMode::Lose, 0);
    let (name, _) = occurrences(&disk, 0)[0];
    let content = disk.content(name).unwrap().to_vec();
    for left in [None, Some(content[..8192].to_vec())] {
        let mut disk = disk.clone();
        disk.plant(name, left);
        let error = open(disk, rig.paging).err().expect("messages are missing");
        assert!(
            matches!(&error, JournalError::Damaged { segment, .. } if *segment == name.to_string()),
            "{error}"
        );
    }
    let mut disk = disk;
    disk.plant(name, None);
    disk.plant(FileName::Pool(9_999), Some(content));
    assert_eq!(rig.reopen(disk).load(QUEUE), bodies(40, 200));
}

#[test]
fn on_a_full_disk_compaction_waits_and_needs_three_segments_to_go_on() {
    let rig = Rig::new(false);
    for sequence in 0..600 {
        rig.keep(1, sequence, 8_000);
    }
    rig.wait(120);

    let leave_free = |bytes| {
        rig.sim
            .with_disk(|disk| disk.set_volume(VOLUME, VOLUME - disk.bytes() - bytes))
    };
    leave_free(0);
    rig.wait(2);
    rig.submit(|batch| {
        for sequence in (0..600).filter(|n| n % 10 > 0) {
            batch.acknowledge(QUEUE, sequence);
        }
    });

    let before = rig.used();
    rig.wait(20);
    assert_eq!(rig.sim.compaction().written_bytes, 0);

    leave_free(3 * SEGMENT);
    rig.wait(5);
    assert!(
        rig.used() + 10 * SEGMENT < before,
        "{} of {before}",
        rig.used()
    );
    assert_eq!(
        rig.load(QUEUE),
        bodies(600, 8_000)
            .into_iter()
            .step_by(10)
            .collect::<Vec<_>>()
    );
}

#[test]
fn few_flushes_of_a_busy_log_overlap_a_compaction_write() {
    let rig = Rig::new(false);
    for sequence in 0..1200 {
        rig.keep(1, sequence, 8_000);
    }
    rig.submit(|batch| {
        for sequence in (0..1200).filter(|n| n % 4 > 0) {
            batch.acknowledge(QUEUE, sequence);
        }
    });

    let mut flushes = 0;
    let mut writes = 0;
    while rig.sim.compaction().segments < 20 {
        let mut batch = Batch::default();
        batch.acknowledge(TRAFFIC, 0);
        batch.require_flush();
        rig.sim.handle(ShardId(0)).submit(batch);

        while !rig.sim.quiet() {
            rig.sim
                .step(&mut |_, _, op: &DiskOp| writes += u32::from(op.is_cold_write()));
        }
        flushes += 1;
        assert!(flushes < 20_000, "compaction goes on under load");
    }

    // At this segment size a pause is limited to 8 ms.
    assert!(
        writes > 4 && flushes > 8 * writes,
        "{writes} writes, {flushes} flushes"
    );
}
