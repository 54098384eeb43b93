//! Injects a disk error at every operation. Either the store fails, notifies every shard once and
//! confirms nothing more, or the error affects only that operation.

use bytes::Bytes;
use packhorse_journal::sim::{
    CrashMode, Effect, InjectedFault, Sim, SimDisk, SimFault, SimStore, Verb,
};
use packhorse_journal::{DiskOp, FileName, IoErrorKind, JournalError, Options};
use packhorse_model::{
    ContentFormat, Head, HeadFlags, LargeId, Now, QueueId, QueueName, QueueSettings, ShardId,
};
use packhorse_store::{
    Batch, Event, LargeOp, Load, LoadLarge, Op, RESERVE, Recovered, Store, Stored, Ticket,
};

const QUEUE: QueueId = QueueId(1);
const BATCHES: u64 = 30;

fn open(disk: SimDisk) -> Result<Sim, (JournalError, Box<SimDisk>)> {
    let options = Options {
        segment_bytes: 16 * 1024,
        spare_segments: 1,
        ..Options::new(2, 4)
    };
    Sim::open(
        disk,
        &options,
        Now {
            mono_us: 0,
            wall_ms: 1,
        },
    )
    .map(|(sim, _)| sim)
}

/// The events that the two shards received.
#[derive(Default)]
struct Observed {
    durable: Ticket,
    failed: [Vec<String>; 2],
    synced: Vec<LargeId>,
    loaded: usize,
    unreadable: usize,
    /// Each shard's `Event::Space` values, in order.
    full: [Vec<bool>; 2],
}

impl Observed {
    fn poll_events(&mut self, handles: &mut [SimStore]) {
        for shard in [0, 1] {
            let mut events = Vec::new();
            handles[shard].poll(&mut events);

            for event in events {
                match event {
                    Event::Durable { up_to } => {
                        assert!(
                            self.failed[shard].is_empty(),
                            "nothing becomes durable after a failure"
                        );
                        if shard == 0 {
                            self.durable = up_to;
                        }
                    }
                    Event::Failed(failure) => self.failed[shard].push(failure.what),
                    Event::LargeSynced { id, .. } => self.synced.push(id),
                    Event::Loaded(loaded) => {
                        self.loaded += 1;
                        self.unreadable +=
                            loaded.bodies.iter().filter(|b| b.range.is_none()).count();
                    }
                    Event::Space { full } => self.full[shard].push(full),
                    Event::LargeWritten { .. }
                    | Event::LargeLoaded { .. }
                    | Event::LowSpace { .. }
                    | Event::Shortfall(_)
                    | Event::Displaced(_)
                    | Event::EntriesLoaded(_)
                    | Event::Outbox(_) => {}
                }
            }
        }
    }
}

fn enqueue(batch: &mut Batch, sequence: u64) {
    if sequence == 0 {
        let name = QueueName::new("orders").unwrap();
        batch.push(Op::QueueCreate {
            id: QUEUE,
            name,
            settings: QueueSettings::default(),
            reserved: RESERVE,
        });
    }

    let head = Head {
        arrived_ms: 0,
        ttl_ms: 0,
        message_format: 0,
        priority: 4,
        flags: HeadFlags::PERSISTENT,
        format: ContentFormat::Amqp10,
    };
    let content = Stored::Body(batch.copy_body(&[sequence as u8; 1500]));
    batch.push(Op::Enqueue {
        queue: QUEUE,
        sequence,
        head,
        content,
        volatile: false,
    });
}

/// Runs a workload over several segments: one entry per batch, a large message and loads. `ops`
/// collects the disk operations.
fn play(sim: &Sim, ops: &mut Vec<DiskOp>) -> Observed {
    let mut handles = [sim.handle(ShardId(0)), sim.handle(ShardId(1))];
    let mut observed = Observed::default();

    for sequence in 0..BATCHES {
        let mut batch = Batch::default();
        enqueue(&mut batch, sequence);
        handles[0].submit(batch);

        if sequence == 3 {
            let id = LargeId(1);
            handles[1].large(LargeOp::Begin { id });
            handles[1].large(LargeOp::Chunk {
                id,
                bytes: Bytes::from(vec![1; 100_000]),
            });
            handles[1].large(LargeOp::End { id });
        }
        if sequence % 5 == 4 {
            handles[0].load(Load {
                queue: QUEUE,
                level: 4,
                from: 0,
                count: 100,
                bytes: 100_000,
            });
        }

        for _ in 0..4 {
            sim.step(&mut |_, _, op| ops.push(op.clone()));
            observed.poll_events(&mut handles);
        }
    }

    for _ in 0..2000 {
        if sim.quiet() || !sim.step(&mut |_, _, op| ops.push(op.clone())) {
            break;
        }
        observed.poll_events(&mut handles);
    }
    // Let background work finish too.
    sim.advance(sim.now().mono_us + 100_000);

    observed.poll_events(&mut handles);
    observed
}

/// Returns the entries that recovery finds.
fn found(disk: SimDisk) -> Vec<u64> {
    let sim = open(disk).unwrap_or_else(|(error, _)| panic!("{error}"));
    let mut out = Vec::new();
    while sim.handle(ShardId(0)).recover(100, &mut out) {}
    while sim.handle(ShardId(1)).recover(100, &mut out) {}
    out.iter()
        .filter_map(|r| match r {
            Recovered::Entry(entry) => Some(entry.key.sequence),
            _ => None,
        })
        .collect()
}

/// Returns a freshly started disk, and the operations that `play` performs on it without faults.
fn prepared() -> (SimDisk, Vec<DiskOp>) {
    let sim = open(SimDisk::new(6)).unwrap_or_else(|(error, _)| panic!("{error}"));
    let disk = sim.disk().crash(CrashMode::Kill, 0);
    let sim = open(disk.clone()).unwrap_or_else(|(error, _)| panic!("{error}"));
    let mut ops = Vec::new();
    let observed = play(&sim, &mut ops);
    assert_eq!(
        (observed.durable, observed.synced.len(), observed.loaded),
        (Ticket(BATCHES), 1, 6)
    );
    (disk, ops)
}

#[test]
fn a_failed_operation_fails_the_store_and_confirms_nothing() {
    let (disk, ops) = prepared();
    assert!(ops.len() > 60);
    let mut kinds = std::collections::BTreeSet::new();

    for (n, op) in ops.iter().enumerate() {
        let sim = open(disk.clone()).unwrap_or_else(|(error, _)| panic!("{error}"));
        sim.with_disk(|disk| {
            disk.inject(SimFault {
                op: disk.ops() + n as u64 + 1,
                kind: IoErrorKind::Other,
            })
        });
        let observed = play(&sim, &mut Vec::new());
        kinds.insert(op.verb());

        if let DiskOp::Read { .. } = op {
            assert!(
                observed.failed[0].is_empty(),
                "a read that fails once is asked for once more"
            );
            assert_eq!(
                (observed.unreadable, observed.durable),
                (0, Ticket(BATCHES))
            );
            continue;
        }
        for failed in &observed.failed {
            let sentence = format!(
                "the disk failed to {} {}: injected error",
                op.verb(),
                op.subject()
            );
            assert_eq!(failed, &[sentence], "operation {n}");
        }

        let mut handle = sim.handle(ShardId(0));
        handle.submit(Batch::default());
        assert!(sim.quiet(), "it is over");

        for mode in [CrashMode::Lose, CrashMode::Torn(512), CrashMode::Kill] {
            let there = found(sim.disk().crash(mode, n as u64));
            assert!(
                there.len() as u64 >= observed.durable.0,
                "operation {n} {mode:?}: {there:?} of {:?}",
                observed.durable
            );
            assert_eq!(
                there,
                (0..there.len() as u64).collect::<Vec<_>>(),
                "operation {n} {mode:?}"
            );
        }
    }

    assert_eq!(
        kinds.into_iter().collect::<Vec<_>>(),
        ["create", "read", "rename", "sync", "write"]
    );
}

#[test]
fn a_read_that_fails_twice_affects_only_the_requested_data() {
    let sim = open(SimDisk::new(6)).unwrap_or_else(|(error, _)| panic!("{error}"));
    let mut handle = sim.handle(ShardId(0));
    for sequence in 0..3 {
        let mut batch = Batch::default();
        enqueue(&mut batch, sequence);
        handle.submit(batch);
    }

    let id = LargeId(1);
    handle.large(LargeOp::Begin { id });
    handle.large(LargeOp::Chunk {
        id,
        bytes: Bytes::from(vec![1; 100_000]),
    });
    handle.large(LargeOp::End { id });
    sim.settle();

    let mut read = |times: u64| -> Vec<usize> {
        if times > 0 {
            let injection = InjectedFault {
                id: 7,
                verb: Verb::Read,
                effect: Effect::Error,
                times,
            };
            sim.with_disk(|disk| disk.inject_fault(injection));
        }

        let mut events = Vec::new();
        handle.poll(&mut events);
        events.clear();

        handle.load(Load {
            queue: QUEUE,
            level: 4,
            from: 0,
            count: 100,
            bytes: 100_000,
        });
        sim.settle();
        handle.load_large(LoadLarge {
            token: 1,
            id,
            offset: 0,
            length: 100_000,
        });
        sim.settle();
        handle.poll(&mut events);

        let body = |e: &Event| match e {
            Event::Loaded(loaded) => {
                Some(loaded.bodies.iter().filter(|b| b.range.is_some()).count())
            }
            Event::LargeLoaded { bytes, .. } => Some(bytes.as_ref().map_or(0, Bytes::len)),
            _ => None,
        };
        events.iter().filter_map(body).collect()
    };

    assert_eq!(read(0), [3, 100_000]);
    assert_eq!(read(1), [3, 100_000], "once is no answer");
    assert_eq!(read(2), [0, 100_000]);
    assert_eq!(
        read(3),
        [0, 100_000],
        "the one for the large one is the first of its own"
    );
    assert_eq!(read(4), [0, 0]);
    assert_eq!(read(0), [3, 100_000], "it was the disk, not what is on it");
}

#[test]
fn a_full_disk_is_waited_for() {
    let (disk, ops) = prepared();
    let mut tried = 0;
    let mut said = 0;

    for (n, op) in ops.iter().enumerate() {
        let large =
            matches!(op, DiskOp::Write { name, .. } if name.to_string().starts_with("large/"));
        if !large && !matches!(op, DiskOp::Create { length: 1.., .. }) {
            continue;
        }
        tried += 1;

        let sim = open(disk.clone()).unwrap_or_else(|(error, _)| panic!("{error}"));
        sim.with_disk(|disk| {
            disk.inject(SimFault {
                op: disk.ops() + n as u64 + 1,
                kind: IoErrorKind::NoSpace,
            })
        });
        let observed = play(&sim, &mut Vec::new());

        assert!(
            observed.failed[0].is_empty(),
            "operation {n}: {:?}",
            observed.failed
        );
        assert_eq!(
            (observed.durable, observed.synced.len()),
            (Ticket(BATCHES), 1),
            "operation {n}"
        );

        // Every shard is notified once when the disk is full and once when it has space. A failed
        // spare segment needs no notification.
        assert_eq!(observed.full[0], observed.full[1], "operation {n}");
        assert!(
            observed.full[0].is_empty() || observed.full[0] == [true, false],
            "operation {n}: {:?}",
            observed.full[0]
        );
        assert!(!large || !observed.full[0].is_empty(), "operation {n}");
        said += usize::from(!observed.full[0].is_empty());
        assert_eq!(found(sim.stop()), (0..BATCHES).collect::<Vec<_>>());
    }

    assert!(tried >= 6 && said >= 2, "{tried} tried, {said} told");
}

#[test]
fn a_disk_that_stays_full_delays_and_loses_nothing() {
    let sim = open(SimDisk::new(6)).unwrap_or_else(|(error, _)| panic!("{error}"));
    sim.with_disk(|disk| disk.set_free_bytes(Some(0)));
    let observed = play(&sim, &mut Vec::new());
    assert!(
        observed.durable < Ticket(BATCHES) && observed.durable > Ticket(0),
        "{:?}",
        observed.durable
    );
    assert!(observed.failed[0].is_empty());
    assert_eq!(
        observed.full,
        [[true], [true]],
        "said once, not at each attempt"
    );
    assert!(sim.handle(ShardId(0)).unflushed_bytes() > 0);
    sim.with_disk(|disk| disk.set_free_bytes(None));
    sim.settle();
    let mut after = Observed::default();
    after.poll_events(&mut [sim.handle(ShardId(0)), sim.handle(ShardId(1))]);
    assert_eq!(after.full, [[false], [false]]);
    assert_eq!(found(sim.stop()), (0..BATCHES).collect::<Vec<_>>());
}

#[test]
fn a_failed_start_reports_the_cause_and_changes_nothing() {
    let sim = open(SimDisk::new(6)).unwrap_or_else(|(error, _)| panic!("{error}"));
    play(&sim, &mut Vec::new());
    let disk = sim.disk().crash(CrashMode::Lose, 0);

    for n in 1.. {
        let mut failing = disk.clone();
        failing.inject(SimFault {
            op: failing.ops() + n,
            kind: IoErrorKind::Other,
        });

        match open(failing) {
            Ok(_) => {
                assert!(n > 15, "a start has more than {n} operations");
                return;
            }
            Err((error, after)) => {
                assert_eq!(error.exit_code(), 70, "{error}");
                assert!(
                    error.to_string().starts_with("the disk failed to "),
                    "{error}"
                );
                assert_eq!(
                    found(after.crash(CrashMode::Torn(512), n)),
                    (0..BATCHES).collect::<Vec<_>>()
                );
            }
        }
    }
}

#[test]
fn a_stalled_flush_is_overtaken_and_confirms_stay_in_order() {
    let sim = open(SimDisk::new(6)).unwrap_or_else(|(error, _)| panic!("{error}"));
    let mut handle = sim.handle(ShardId(0));
    let submit = |handle: &mut SimStore, sequence| {
        let mut batch = Batch::default();
        enqueue(&mut batch, sequence);
        handle.submit(batch);
    };

    submit(&mut handle, 0);
    sim.settle();

    sim.with_disk(|disk| disk.set_slow(1000));
    submit(&mut handle, 1);
    sim.advance(sim.now().mono_us);
    sim.with_disk(|disk| disk.set_slow(1));
    submit(&mut handle, 2);

    let before = handle.status().flushes;
    while handle.status().flushes == before {
        assert!(sim.step(&mut |_, _, _| {}));
    }
    let mut events = Vec::new();
    handle.poll(&mut events);
    assert_eq!(
        events,
        [Event::Durable { up_to: Ticket(1) }],
        "the second flush is done, the first is not"
    );

    sim.settle();
    events.clear();
    handle.poll(&mut events);
    assert_eq!(events, [Event::Durable { up_to: Ticket(3) }]);
}

#[test]
fn a_start_after_a_failed_flush_does_not_rely_on_cached_data() {
    let (disk, ops) = prepared();
    for (n, op) in ops.iter().enumerate() {
        if !matches!(op, DiskOp::Write { sync: true, .. } | DiskOp::Sync { .. }) {
            continue;
        }

        let sim = open(disk.clone()).unwrap_or_else(|(error, _)| panic!("{error}"));
        sim.with_disk(|disk| {
            disk.inject(SimFault {
                op: disk.ops() + n as u64 + 1,
                kind: IoErrorKind::Other,
            })
        });
        let observed = play(&sim, &mut Vec::new());
        assert_eq!(observed.failed[0].len(), 1, "operation {n}");

        // The process exits, restarts with the same page cache, and then the power fails.
        let second = open(sim.disk().crash(CrashMode::Kill, 0))
            .unwrap_or_else(|(error, _)| panic!("{error}"));
        let there = found(second.disk().crash(CrashMode::Lose, 0));
        assert!(
            there.len() as u64 >= observed.durable.0,
            "operation {n}: {there:?} of {:?}",
            observed.durable
        );
        assert_eq!(
            there,
            (0..there.len() as u64).collect::<Vec<_>>(),
            "operation {n}"
        );
    }
}

#[test]
#[should_panic(expected = "before it is synced")]
fn enqueueing_a_large_message_before_it_is_durable_panics() {
    let sim = open(SimDisk::new(6)).unwrap_or_else(|(error, _)| panic!("{error}"));
    let mut handle = sim.handle(ShardId(0));
    let id = LargeId(1);
    handle.large(LargeOp::Begin { id });
    handle.large(LargeOp::End { id });

    let mut batch = Batch::default();
    enqueue(&mut batch, 0);
    let head = Head {
        arrived_ms: 0,
        ttl_ms: 0,
        message_format: 0,
        priority: 4,
        flags: HeadFlags::PERSISTENT,
        format: ContentFormat::Amqp10,
    };
    let content = Stored::Large { id, length: 0 };
    batch.push(Op::Enqueue {
        queue: QUEUE,
        sequence: 1,
        head,
        content,
        volatile: false,
    });

    handle.submit(batch);
}

#[test]
fn a_stream_of_large_messages_does_not_starve_deletions() {
    let sim = open(SimDisk::new(6)).unwrap_or_else(|(error, _)| panic!("{error}"));
    let mut handle = sim.handle(ShardId(0));
    let id = LargeId(1);
    handle.large(LargeOp::Begin { id });
    handle.large(LargeOp::End { id });
    sim.settle();

    let mut batch = Batch::default();
    enqueue(&mut batch, 0);
    if let Some(Op::Enqueue { content, .. }) = batch.ops_mut().last_mut() {
        *content = Stored::Large { id, length: 0 };
    }
    handle.submit(batch);
    sim.settle();

    let mut batch = Batch::default();
    batch.acknowledge(QUEUE, 0);
    batch.require_flush();
    handle.submit(batch);
    for id in (2..1000).map(LargeId) {
        handle.large(LargeOp::Begin { id });
    }

    let mut is_deleted = false;
    for _ in 0..900 {
        sim.step(&mut |_, _, op| {
            is_deleted |= matches!(
                op,
                DiskOp::Unlink {
                    name: FileName::Large(1)
                }
            );
        });
    }
    assert!(is_deleted);
}
