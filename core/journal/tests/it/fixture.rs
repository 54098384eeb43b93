//! Checks small stored fixtures of each format version: all are still readable, and the same
//! history still produces the same bytes.

use bytes::Bytes;
use packhorse_journal::sim::{CrashMode, Sim, SimDisk};
use packhorse_journal::{Checkpoints, Dir, FileName, Options, Slot};
use packhorse_model::{
    BrokerId, ClientSession, Content, ContentFormat, DeadLetter, DuplicateId, EntryKey, Head,
    HeadFlags, LaneId, LaneRole, LargeId, Now, OnFull, Overlay, ProducerId, QueueId, QueueLimits,
    QueueName, QueueSettings, Reason, RetentionQueue, ShardId, Token, TxnId, Xid,
};
use packhorse_store::{
    Ahead, Batch, Blame, Commit, Decide, Event, Handover, Heuristic, HeuristicOutcome, LaneOp,
    LargeOp, Load, LoadLarge, LostPart, Meta, Numbers, Op, PartTotals, Prepare, RESERVE, Recovered,
    RecoveredBranch, RecoveredEntry, RecoveredEpoch, RecoveredLane, RecoveredOp, RecoveredProducer,
    RecoveredSession, RecoveredWork, Redelivery, Retain, Run, Store, Stored, TxOps, TxnOp, TxnPart,
};
use std::sync::Arc;

/// Pairs each name with the bytes of a file in a folder of the fixtures.
macro_rules! stored {
    ($folder:literal, $($name:expr => $file:literal,)+) => {
        [$(($name, include_bytes!(concat!("../fixtures/", $folder, "/", $file)))),+]
    };
}

macro_rules! files {
    ($folder:literal) => {
        stored!($folder,
            FileName::Store => "STORE",
            FileName::Segment(1) => "00000001.seg",
            FileName::Segment(3) => "00000003.seg",
            FileName::Segment(5) => "00000005.seg",
            FileName::Large(0x1_0000_0001) => "0000000100000001",
        )
    };
}

macro_rules! checkpoints {
    ($folder:literal) => {
        stored!($folder,
            FileName::Checkpoint(Slot::A) => "ckpt.A",
            FileName::Checkpoint(Slot::B) => "ckpt.B",
        )
    };
}

/// The files that the current version writes for [`history`].
const FILES: [(FileName, &[u8]); 5] = files!("v12");

/// The same, as version 11 wrote it.
const FILES_11: [(FileName, &[u8]); 5] = files!("v11");

const CHECKPOINTS: [(FileName, &[u8]); 2] = checkpoints!("v12");

/// The same, as version 11 wrote it.
const CHECKPOINTS_11: [(FileName, &[u8]); 2] = checkpoints!("v11");

/// The files that version 10 wrote for [`history`].
const FILES_10: [(FileName, &[u8]); 5] = files!("v10");

const CHECKPOINTS_10: [(FileName, &[u8]); 2] = checkpoints!("v10");

/// The files that version 9 wrote for the same history.
const FILES_9: [(FileName, &[u8]); 5] = files!("v9");

const CHECKPOINTS_9: [(FileName, &[u8]); 2] = checkpoints!("v9");

/// The files that version 8 wrote for the same history.
const FILES_8: [(FileName, &[u8]); 5] = files!("v8");

const CHECKPOINTS_8: [(FileName, &[u8]); 2] = checkpoints!("v8");

/// The files that version 7 wrote for the same history.
const FILES_7: [(FileName, &[u8]); 5] = files!("v7");

const CHECKPOINTS_7: [(FileName, &[u8]); 2] = checkpoints!("v7");

/// Checkpoints in the same format. In [`CHECKPOINTS_7`] every restart added a delivery to the
/// marked entry. In these only the first did.
const CHECKPOINTS_7_COUNTED_ONCE: [(FileName, &[u8]); 2] = checkpoints!("v7/counted-once");

/// The files that version 6 wrote for the same history, without pages.
const FILES_6: [(FileName, &[u8]); 5] = files!("v6");

const CHECKPOINTS_6: [(FileName, &[u8]); 2] = checkpoints!("v6");

/// The files that version 5 wrote for the same history, without lanes.
const FILES_5: [(FileName, &[u8]); 5] = files!("v5");

const CHECKPOINTS_5: [(FileName, &[u8]); 2] = checkpoints!("v5");

/// The files that version 4 wrote for the same history, without producers.
const FILES_4: [(FileName, &[u8]); 5] = files!("v4");

const CHECKPOINTS_4: [(FileName, &[u8]); 2] = checkpoints!("v4");

/// The files that version 3 wrote for the same history, without transactions.
const FILES_3: [(FileName, &[u8]); 5] = files!("v3");

const CHECKPOINTS_3: [(FileName, &[u8]); 2] = checkpoints!("v3");

/// The files that version 2 wrote for the same history, without queue limits.
const FILES_2: [(FileName, &[u8]); 5] = files!("v2");

const CHECKPOINTS_2: [(FileName, &[u8]); 2] = checkpoints!("v2");

/// The files that version 1 wrote for the same history, without exact marks, in two runs that shut
/// down gracefully.
const FILES_1: [(FileName, &[u8]); 5] = [
    (FileName::Store, include_bytes!("../fixtures/v1/STORE")),
    (
        FileName::Segment(1),
        include_bytes!("../fixtures/v1/00000001.seg"),
    ),
    (
        FileName::Segment(2),
        include_bytes!("../fixtures/v1/00000002.seg"),
    ),
    (
        FileName::Segment(4),
        include_bytes!("../fixtures/v1/00000004.seg"),
    ),
    (
        FileName::Large(0x1_0000_0001),
        include_bytes!("../fixtures/v1/0000000100000001"),
    ),
];

const CHECKPOINTS_1: [(FileName, &[u8]); 2] = checkpoints!("v1");

const A: QueueId = QueueId(1);
const B: QueueId = QueueId(2);
const LARGE: LargeId = LargeId(0x1_0000_0001);

/// Takes checkpoints only at shutdown, where they do not change the log.
const AT_STOP: Checkpoints = Checkpoints {
    every_bytes: u64::MAX,
    every_us: u64::MAX,
    at_stop: true,
    slice_entries: 100,
};

fn open(disk: SimDisk) -> Sim {
    // Write only the log, without checkpoints.
    open_with(disk, Checkpoints::never())
}

fn open_with(disk: SimDisk, checkpoints: Checkpoints) -> Sim {
    let options = Options {
        segment_bytes: 16 * 1024,
        spare_segments: 0,
        checkpoints,
        ..Options::new(1, 2026)
    };
    let (sim, _) = Sim::open(
        disk,
        &options,
        Now {
            mono_us: 0,
            wall_ms: 1_800_000_000_000,
        },
    )
    .unwrap_or_else(|(error, _)| panic!("{error}"));
    sim
}

fn head(priority: u8) -> Head {
    Head {
        arrived_ms: 12_345,
        ttl_ms: 60_000,
        message_format: 0,
        priority,
        flags: HeadFlags::PERSISTENT.with(HeadFlags::PRIORITY_SAID),
        format: ContentFormat::Amqp10,
    }
}

fn overlay() -> Box<Overlay> {
    let dead_letter = Some(Box::new(DeadLetter {
        reason: Reason::Rejected,
        detail: "no such customer".into(),
        address: QueueName::new("orders").unwrap(),
        sequence: 1,
        deliveries: 4,
        leaving: false,
    }));
    Box::new(Overlay {
        annotations: Bytes::from_static(b"\xc1\x01\x00"),
        dead_letter,
    })
}

fn settings(limits: QueueLimits) -> QueueSettings {
    let dead_letter = Some(QueueName::new("graveyard").unwrap());
    QueueSettings {
        delivery_limit: 4,
        dead_letter,
        limits,
        ..QueueSettings::default()
    }
}

/// The limits of one of the queues, since version 3.
const LIMITS: QueueLimits = QueueLimits {
    max_messages: Some(1 << 20),
    max_bytes: Some(1 << 40),
    on_full: OnFull::DropOldest,
};

const NONE: QueueLimits = QueueLimits {
    max_messages: None,
    max_bytes: None,
    on_full: OnFull::Block,
};

/// A queue for transactions, since version 4.
const C: QueueId = QueueId(4);
const SESSION: ClientSession = ClientSession([0xaa; 16]);
/// A producer that numbers its messages, since version 5.
const PRODUCER: ProducerId = ProducerId([0xcc; 16]);

fn txn(number: u64) -> TxnId {
    TxnId {
        run: 1,
        number,
        home: ShardId(0),
    }
}

fn xid(number: u64) -> Xid {
    Xid::new(7, &number.to_be_bytes(), b"branch").unwrap()
}

fn add(batch: &mut Batch, index: u32, body: &str) -> TxnOp {
    TxnOp::Enqueue {
        index,
        head: head(4),
        content: Stored::Body(batch.copy_body(body.as_bytes())),
    }
}

fn part(ops: Vec<TxnOp>) -> TxnPart {
    TxnPart {
        ops,
        ..TxnPart::default()
    }
}

/// The duplicate id of a message, since version 5.
fn duplicate(text: &str) -> DuplicateId {
    DuplicateId::of(text.as_bytes())
}

/// The producer's number for a message, since version 5.
fn number(number: u64) -> TxnOp {
    TxnOp::Number {
        producer: PRODUCER,
        number,
        floor: 6,
    }
}

/// The state of an entry that was released in a transaction, since version 5.
fn released() -> Option<Arc<Redelivery>> {
    Some(Arc::new(Redelivery {
        deliveries: 1,
        attempts: 0,
        overlay: None,
    }))
}

/// The overlay of an entry that a committed transaction rejected and that has not yet moved to the
/// dead-letter queue, since version 5.
fn leaving() -> Box<Overlay> {
    let mut overlay = overlay();
    for letter in overlay.dead_letter.iter_mut() {
        letter.leaving = true;
    }
    overlay
}

fn ahead(batch: &mut Batch, number: u64) {
    let ops = vec![add(batch, 0, "ahead 0"), add(batch, 1, "ahead 1")];
    batch.push(Op::TxOps(Box::new(TxOps {
        txn: txn(number),
        queue: C,
        record: 0,
        ops,
    })));
}

fn prepare(batch: &mut Batch, number: u64, parts: Vec<(QueueId, TxnPart)>) {
    let parts = parts.into_iter().map(|(queue, part)| {
        (
            queue,
            part,
            PartTotals {
                adds: 2,
                removes: 1,
                bytes: 70,
            },
        )
    });
    let txn = txn(number);
    let xid = xid(number);
    let client = "client".into();
    batch.push(Op::Prepare(Box::new(Prepare {
        txn,
        xid,
        client,
        parts: parts.collect(),
        wall_ms: 90,
        at_ms: 8,
    })));
}

fn heuristic(number: u64, outcome: HeuristicOutcome) -> Heuristic {
    let numbers = Vec::new();
    let who = "ann".into();
    let reason = "stuck".into();
    Heuristic {
        xid: xid(number),
        outcome,
        commit: false,
        numbers,
        who,
        reason,
        wall_ms: 91,
        at_ms: 9,
    }
}

/// Adds one transaction record of each kind.
fn transactions(batch: &mut Batch) {
    let id = C;
    let name = QueueName::new("transfers").unwrap();
    batch.push(Op::QueueCreate {
        id,
        name,
        settings: settings(NONE),
        reserved: RESERVE,
    });
    let content = Stored::Body(batch.copy_body(b"held"));
    batch.push(Op::Enqueue {
        queue: C,
        sequence: 0,
        head: head(9),
        content,
        volatile: false,
    });
    batch.push(Op::Producer {
        queue: C,
        producer: PRODUCER,
        floor: 6,
        stored: None,
        at_ms: 4,
    });

    ahead(batch, 1);
    let mut whole = part(vec![
        add(batch, 2, "committed"),
        number(7),
        TxnOp::DuplicateId(duplicate("committed")),
    ]);
    whole.ahead = Ahead {
        records: 1,
        ops: 2,
        bytes: 14,
    };
    whole.numbers = Some(Numbers { first: 1, count: 3 });
    let token = Some(Token {
        broker: BrokerId([0xbb; 16]),
        session: SESSION,
        counter: 41,
    });
    let parts = vec![(C, whole)];
    batch.push(Op::Commit(Box::new(Commit {
        txn: txn(1),
        parts,
        token,
        xid: None,
        at_ms: 5,
    })));

    // Four branches: one stays in doubt, one commits, an operator decides one, and an operator
    // rolls back a part of the last.
    let held = TxnOp::Acknowledge {
        sequence: 0,
        deliveries: 2,
        attempts: 1,
        redelivery: released(),
    };
    let ops = vec![
        add(batch, 0, "in doubt"),
        number(8),
        TxnOp::DuplicateId(duplicate("in doubt")),
        held,
    ];
    prepare(batch, 2, vec![(C, part(ops))]);

    for number in [3, 4] {
        let ops = vec![add(batch, 1, "decided")];
        prepare(batch, number, vec![(C, part(ops))]);
    }
    let numbers = vec![(C, Numbers { first: 4, count: 2 })];
    batch.push(Op::Decide(Box::new(Decide {
        xid: xid(3),
        commit: true,
        numbers,
        at_ms: 6,
    })));

    batch.push(Op::Heuristic(Box::new(heuristic(
        4,
        HeuristicOutcome::RolledBack,
    ))));

    let parts = vec![
        (A, part(vec![add(batch, 0, "lost")])),
        (C, part(vec![add(batch, 0, "not lost")])),
    ];
    prepare(batch, 5, parts);
    batch.push(Op::Heuristic(Box::new(heuristic(
        5,
        HeuristicOutcome::PartRolledBack(A),
    ))));

    let parts = Vec::new();
    let token = None;
    let at_ms = 7;
    batch.push(Op::Commit(Box::new(Commit {
        txn: txn(6),
        parts,
        token,
        xid: Some(xid(6)),
        at_ms,
    })));
    batch.push(Op::Forget { xid: xid(6) });

    ahead(batch, 8);
    batch.push(Op::TxDrop {
        txn: txn(8),
        queue: C,
    });

    let redelivery = Some(Arc::new(Redelivery {
        deliveries: 6,
        attempts: 5,
        overlay: Some(leaving()),
    }));
    let parts = vec![(
        B,
        part(vec![TxnOp::Acknowledge {
            sequence: 0,
            deliveries: 7,
            attempts: 6,
            redelivery,
        }]),
    )];
    batch.push(Op::Commit(Box::new(Commit {
        txn: txn(9),
        parts,
        token: None,
        xid: None,
        at_ms: 8,
    })));
}

/// The source end of a lane, since version 6.
const SOURCE: LaneId = LaneId {
    queue: A,
    role: LaneRole::Source,
    peer: BrokerId([0xdd; 16]),
    peer_queue: QueueId(77),
};
const TARGET: LaneId = LaneId {
    role: LaneRole::Target,
    ..SOURCE
};

fn value(key: &'static str, value: Option<&'static str>) -> Box<Meta> {
    Box::new(Meta {
        kind: 16,
        key: key.into(),
        value: value.map(Bytes::from),
    })
}

/// Adds one lane record of each kind. Entry 4 leaves and returns, entry 5 is moving, and entry 2 is
/// in doubt.
fn lanes(batch: &mut Batch) {
    let forgotten = LaneId { queue: B, ..SOURCE };
    for (lane, epoch) in [(SOURCE, 2), (TARGET, 1), (TARGET, 2), (forgotten, 1)] {
        batch.push(Op::lane(
            lane,
            LaneOp::Open {
                epoch,
                label: "label".into(),
            },
        ));
    }
    batch.push(Op::lane(forgotten, LaneOp::Forget));
    batch.push(Op::lane(TARGET, LaneOp::Close { up_to: 1 }));

    let handovers = vec![
        Run {
            first: 0,
            count: 2,
            value: 4,
            tag: Handover::Moving,
        },
        Run::single(2, 2, Handover::InDoubt),
    ];
    batch.push(Op::lane(
        SOURCE,
        LaneOp::Leave {
            epoch: 2,
            floor: 3,
            handovers,
        },
    ));
    batch.push(Op::lane(
        SOURCE,
        LaneOp::Release {
            epoch: 2,
            numbers: 0..1,
        },
    ));

    batch.acknowledge(A, 4);
    let content = Stored::Body(batch.copy_body(b"body 4"));
    batch.push(Op::Reinsert {
        entry: EntryKey {
            queue: A,
            sequence: 4,
        },
        head: head(9),
        content,
    });

    batch.push(Op::lane(
        TARGET,
        LaneOp::Arrive {
            epoch: 2,
            floor: 1,
            origins: vec![Run::single(4, 4, "route".into())],
        },
    ));

    for meta in [
        value("kept", Some("value")),
        value("deleted", Some("value")),
        value("deleted", None),
    ] {
        batch.push(Op::Meta(meta));
    }
}

/// Returns the state that recovery finds after [`lanes`].
fn recovered_lanes() -> [Recovered; 4] {
    let lane = |id, floor, handovers| {
        let open = vec![RecoveredEpoch {
            epoch: 2,
            floor,
            handovers,
        }];
        Recovered::Lane(Box::new(RecoveredLane {
            id,
            epoch: 2,
            label: "label".into(),
            open,
        }))
    };

    [
        Recovered::Origins {
            queue: A,
            run: Run::single(4, 4, "route".into()),
        },
        lane(
            SOURCE,
            3,
            vec![
                Run::single(1, 5, Handover::Moving),
                Run::single(2, 2, Handover::InDoubt),
            ],
        ),
        lane(TARGET, 1, Vec::new()),
        Recovered::Meta(value("kept", Some("value"))),
    ]
}

/// Writes one record of each current kind over three runs: on an empty disk, after a crash, and
/// after a graceful shutdown.
fn history(checkpoints: Checkpoints) -> SimDisk {
    let sim = open_with(SimDisk::new(1), checkpoints);
    let mut handle = sim.handle(ShardId(0));

    handle.large(LargeOp::Begin { id: LARGE });
    handle.large(LargeOp::Chunk {
        id: LARGE,
        bytes: Bytes::from(vec![7; 70_000]),
    });
    handle.large(LargeOp::End { id: LARGE });
    sim.settle();

    let mut batch = Batch::default();
    let id = A;
    let name = QueueName::new("orders").unwrap();
    batch.push(Op::QueueCreate {
        id,
        name,
        settings: settings(NONE),
        reserved: RESERVE,
    });
    let id = B;
    let name = QueueName::new("graveyard").unwrap();
    batch.push(Op::QueueCreate {
        id,
        name,
        settings: QueueSettings::default(),
        reserved: RESERVE,
    });

    for sequence in 0..5 {
        let content = Stored::Body(batch.copy_body(format!("body {sequence}").as_bytes()));
        let head = head(if sequence == 4 { 9 } else { 4 });
        batch.push(Op::Enqueue {
            queue: A,
            sequence,
            head,
            content,
            volatile: sequence == 3,
        });
    }
    let content = Stored::Large {
        id: LARGE,
        length: 70_000,
    };
    batch.push(Op::Enqueue {
        queue: A,
        sequence: 5,
        head: head(4),
        content,
        volatile: false,
    });
    batch.push(Op::DispatchMark {
        queue: A,
        first: 0,
        count: 3,
    });
    handle.submit(batch);
    sim.settle();

    let mut batch = Batch::default();
    batch.acknowledge(A, 0);
    let entry = EntryKey {
        queue: A,
        sequence: 2,
    };
    batch.push(Op::Redeliver {
        entry,
        deliveries: 3,
        attempts: 2,
        overlay: None,
    });

    let from = EntryKey {
        queue: A,
        sequence: 1,
    };
    let to = EntryKey {
        queue: B,
        sequence: 0,
    };
    batch.push(Op::Relocate {
        from,
        to,
        head: head(4),
        deliveries: 4,
        attempts: 4,
        overlay: overlay(),
    });

    batch.push(Op::QueueChange {
        id: B,
        settings: settings(LIMITS),
    });
    batch.push(Op::Reserve {
        queue: B,
        up_to: 3 * RESERVE,
    });

    let id = QueueId(3);
    let name = QueueName::new("short-lived").unwrap();
    batch.push(Op::QueueCreate {
        id,
        name,
        settings: QueueSettings::default(),
        reserved: RESERVE,
    });
    batch.push(Op::QueueDelete { id });

    transactions(&mut batch);

    let stored = [None, Some(4), Some(6), Some(3)];
    let producer = |stored| Op::Producer {
        queue: A,
        producer: PRODUCER,
        floor: 3,
        stored,
        at_ms: 10,
    };
    for stored in stored {
        batch.push(producer(stored));
    }
    batch.push(Op::DuplicateId {
        queue: A,
        id: duplicate("order 1"),
        at_ms: 11,
    });

    lanes(&mut batch);
    handle.submit(batch);
    sim.settle();

    let sim = open_with(sim.disk().crash(CrashMode::Kill, 0), checkpoints);
    let mut batch = Batch::default();
    // Entry 2 is the only one left in the marked range.
    batch.push(Op::ExactMark {
        queue: A,
        first: 2,
        last: 3,
        at_ms: 5,
    });
    // Leave operations written ahead at the shutdown and its checkpoint.
    ahead(&mut batch, 7);
    sim.handle(ShardId(0)).submit(batch);

    open_with(sim.stop(), checkpoints).stop()
}

#[test]
fn the_same_history_produces_the_same_bytes() {
    same_bytes(&history(Checkpoints::never()), &FILES);
}

#[test]
fn the_same_history_makes_the_same_checkpoints() {
    let disk = history(AT_STOP);
    same_bytes(&disk, &CHECKPOINTS);
    // Recovery from the checkpoints finds the same state, although it skips the log before them.
    check(open(disk), 4, (3, None), LIMITS, 7);
}

#[expect(
    clippy::disallowed_methods,
    reason = "new bytes are left beside the build for whoever makes a new version"
)]
fn same_bytes(disk: &SimDisk, files: &[(FileName, &[u8])]) {
    let mut changed = Vec::new();
    for (name, kept) in files.iter().copied() {
        let written = disk
            .content(name)
            .unwrap_or_else(|| panic!("{name} is not in {:?}", Vec::from_iter(disk.names())));
        // Fixtures store segments without their trailing zeros.
        let end = written.iter().rposition(|b| *b != 0).map_or(0, |at| at + 1);
        let written = if name.dir() == Dir::Journal {
            &written[..end]
        } else {
            written
        };

        if written != kept {
            let path = format!(
                "{}/{}",
                env!("CARGO_TARGET_TMPDIR"),
                name.to_string().replace('/', "-")
            );
            std::fs::write(&path, written).expect("the build's folder is writable");
            changed.push(path);
        }
    }

    assert!(
        changed.is_empty(),
        "not as the current version wrote it, which needs a new version; the new bytes are in {changed:?}"
    );
}

/// Returns a disk that holds these fixture files.
fn planted(files: &[(FileName, &[u8])]) -> SimDisk {
    let mut disk = SimDisk::new(1);
    for (name, kept) in files.iter().copied() {
        let mut content = kept.to_vec();
        if name.dir() == Dir::Journal {
            content.resize(16 * 1024, 0);
        }
        disk.plant(name, Some(content));
    }
    disk
}

/// The files that the current version writes for [`paged_history`].
const PAGED: [(FileName, &[u8]); 5] = [
    FILES[0],
    (
        FileName::Segment(1),
        include_bytes!("../fixtures/v12/paged/00000001.seg"),
    ),
    (
        FileName::Segment(2),
        include_bytes!("../fixtures/v12/paged/00000002.seg"),
    ),
    (
        FileName::Segment(4),
        include_bytes!("../fixtures/v12/paged/00000004.seg"),
    ),
    (
        FileName::Checkpoint(Slot::B),
        include_bytes!("../fixtures/v12/paged/ckpt.B"),
    ),
];

/// The same, as version 11 wrote it.
const PAGED_11: [(FileName, &[u8]); 5] = [
    FILES_11[0],
    (
        FileName::Segment(1),
        include_bytes!("../fixtures/v11/paged/00000001.seg"),
    ),
    (
        FileName::Segment(2),
        include_bytes!("../fixtures/v11/paged/00000002.seg"),
    ),
    (
        FileName::Segment(4),
        include_bytes!("../fixtures/v11/paged/00000004.seg"),
    ),
    (
        FileName::Checkpoint(Slot::B),
        include_bytes!("../fixtures/v11/paged/ckpt.B"),
    ),
];

/// The files that version 10 wrote for [`paged_history`].
const PAGED_10: [(FileName, &[u8]); 5] = [
    FILES_10[0],
    (
        FileName::Segment(1),
        include_bytes!("../fixtures/v10/paged/00000001.seg"),
    ),
    (
        FileName::Segment(2),
        include_bytes!("../fixtures/v10/paged/00000002.seg"),
    ),
    (
        FileName::Segment(4),
        include_bytes!("../fixtures/v10/paged/00000004.seg"),
    ),
    (
        FileName::Checkpoint(Slot::B),
        include_bytes!("../fixtures/v10/paged/ckpt.B"),
    ),
];

/// The files that version 9 wrote for [`paged_history`].
const PAGED_9: [(FileName, &[u8]); 5] = [
    FILES_9[0],
    (
        FileName::Segment(1),
        include_bytes!("../fixtures/v9/paged/00000001.seg"),
    ),
    (
        FileName::Segment(2),
        include_bytes!("../fixtures/v9/paged/00000002.seg"),
    ),
    (
        FileName::Segment(4),
        include_bytes!("../fixtures/v9/paged/00000004.seg"),
    ),
    (
        FileName::Checkpoint(Slot::B),
        include_bytes!("../fixtures/v9/paged/ckpt.B"),
    ),
];

/// The files that version 8 wrote for [`paged_history`].
const PAGED_8: [(FileName, &[u8]); 5] = [
    FILES_8[0],
    (
        FileName::Segment(1),
        include_bytes!("../fixtures/v8/paged/00000001.seg"),
    ),
    (
        FileName::Segment(2),
        include_bytes!("../fixtures/v8/paged/00000002.seg"),
    ),
    (
        FileName::Segment(4),
        include_bytes!("../fixtures/v8/paged/00000004.seg"),
    ),
    (
        FileName::Checkpoint(Slot::B),
        include_bytes!("../fixtures/v8/paged/ckpt.B"),
    ),
];

/// The files that version 7 wrote for [`paged_history`].
const PAGED_7: [(FileName, &[u8]); 5] = [
    FILES_7[0],
    (
        FileName::Segment(1),
        include_bytes!("../fixtures/v7/paged/00000001.seg"),
    ),
    (
        FileName::Segment(2),
        include_bytes!("../fixtures/v7/paged/00000002.seg"),
    ),
    (
        FileName::Segment(4),
        include_bytes!("../fixtures/v7/paged/00000004.seg"),
    ),
    (
        FileName::Checkpoint(Slot::B),
        include_bytes!("../fixtures/v7/paged/ckpt.B"),
    ),
];

/// Leaves pages with overlays, gaps, marks and returns.
fn paged_history() -> SimDisk {
    let redeliver = |sequence| Op::Redeliver {
        entry: EntryKey { queue: A, sequence },
        deliveries: 4,
        attempts: 4,
        overlay: Some(overlay()),
    };

    let mut batches = <[Batch; 3]>::default();
    let name = QueueName::new("orders").unwrap();
    batches[0].push(Op::QueueCreate {
        id: A,
        name,
        settings: settings(NONE),
        reserved: RESERVE,
    });
    for sequence in 0..20 {
        let content = Stored::Body(batches[0].copy_body(b"body"));
        batches[0].push(Op::Enqueue {
            queue: A,
            sequence,
            head: head(sequence as u8 / 3),
            content,
            volatile: false,
        });
    }
    for sequence in 0..2 {
        batches[0].push(redeliver(sequence));
    }

    batches[1].push(Op::DispatchMark {
        queue: A,
        first: 1,
        count: 6,
    });
    batches[2].acknowledge(A, 9);
    batches[2].push(redeliver(5));

    batches.chunks(2).fold(SimDisk::new(1), |disk, run| {
        let sim = open_with(disk, AT_STOP);
        for batch in run {
            sim.handle(ShardId(0)).submit(batch.clone());
            sim.settle();
        }
        sim.stop()
    })
}

#[test]
fn pages_are_written_and_read() {
    same_bytes(&paged_history(), &PAGED);
    check_pages(&PAGED);
    check_pages(&PAGED_11);
    check_pages(&PAGED_10);
    check_pages(&PAGED_9);
    check_pages(&PAGED_8);
    check_pages(&PAGED_7);
}

/// A store whose only message is retained from a deleted queue.
const RETAINED: [(FileName, &[u8]); 2] = [
    FILES[0],
    (
        FileName::Segment(1),
        include_bytes!("../fixtures/v12/retained/00000001.seg"),
    ),
];

/// The same, as version 11 wrote it.
const RETAINED_11: [(FileName, &[u8]); 2] = [
    FILES_11[0],
    (
        FileName::Segment(1),
        include_bytes!("../fixtures/v11/retained/00000001.seg"),
    ),
];

/// The same store, as version 10 wrote it.
const RETAINED_10: [(FileName, &[u8]); 2] = [
    FILES_10[0],
    (
        FileName::Segment(1),
        include_bytes!("../fixtures/v10/retained/00000001.seg"),
    ),
];

#[test]
fn retained_copies_are_written_and_read() {
    let to = A.retention_queue(RetentionQueue::Undo);
    let mut batch = Batch::default();
    batch.push(Op::QueueCreate {
        id: A,
        name: QueueName::new("orders").unwrap(),
        settings: settings(NONE),
        reserved: RESERVE,
    });
    let content = Stored::Body(batch.copy_body(b"body"));
    batch.push(Op::Enqueue {
        queue: A,
        sequence: 5,
        head: head(7),
        content,
        volatile: false,
    });
    batch.retain(Retain {
        to,
        first: 5,
        count: 1,
        left_ms: 900,
        deliveries: 2,
        overlay: *overlay(),
    });
    batch.push(Op::QueueDelete { id: A });

    let sim = open_with(SimDisk::new(1), Checkpoints::never());
    sim.handle(ShardId(0)).submit(batch);
    sim.settle();
    same_bytes(&sim.stop(), &RETAINED);

    check_retained(&RETAINED, to);
    check_retained(&RETAINED_11, to);
    check_retained(&RETAINED_10, to);
}

/// A store whose three messages were moved from one queue to another by one record.
const RELOCATED: [(FileName, &[u8]); 2] = [
    FILES[0],
    (
        FileName::Segment(1),
        include_bytes!("../fixtures/v12/relocated/00000001.seg"),
    ),
];

/// The same, as version 11 wrote it.
const RELOCATED_11: [(FileName, &[u8]); 2] = [
    FILES_11[0],
    (
        FileName::Segment(1),
        include_bytes!("../fixtures/v11/relocated/00000001.seg"),
    ),
];

#[test]
fn consecutive_relocations_are_written_and_read() {
    let mut batch = Batch::default();
    for (id, name) in [(A, "orders"), (B, "parked")] {
        batch.push(Op::QueueCreate {
            id,
            name: QueueName::new(name).unwrap(),
            settings: settings(NONE),
            reserved: RESERVE,
        });
    }
    for sequence in 0..3 {
        let content = Stored::Body(batch.copy_body(b"body"));
        batch.push(Op::Enqueue {
            queue: A,
            sequence,
            head: head(4),
            content,
            volatile: false,
        });
    }

    // The second relocation repeats the first, and the third differs in every field.
    let plain = (4, 0, Box::default());
    let moved = [plain.clone(), plain, (7, 2, overlay())];
    for (sequence, (priority, deliveries, overlay)) in (0..).zip(moved.clone()) {
        batch.push(Op::Relocate {
            from: EntryKey { queue: A, sequence },
            to: EntryKey { queue: B, sequence },
            head: head(priority),
            deliveries,
            attempts: 0,
            overlay,
        });
    }

    let sim = open_with(SimDisk::new(1), Checkpoints::never());
    sim.handle(ShardId(0)).submit(batch);
    sim.settle();
    same_bytes(&sim.stop(), &RELOCATED);

    for files in [RELOCATED_11, RELOCATED] {
        let mut recovered = Vec::new();
        open(planted(&files))
            .handle(ShardId(0))
            .recover(100, &mut recovered);
        let mut found = Vec::new();
        for item in recovered {
            if let Recovered::Entry(entry) = item {
                assert_eq!(entry.key.queue, B);
                let overlay = entry.overlay.expect("a relocated entry has an overlay");
                found.push((entry.head.priority, entry.deliveries, overlay));
            }
        }
        assert_eq!(found, moved);
    }
}

fn check_retained(files: &[(FileName, &[u8])], to: QueueId) {
    let mut found = Vec::new();
    open(planted(files))
        .handle(ShardId(0))
        .recover(100, &mut found);
    let Some(Recovered::Entry(copy)) = found.pop() else {
        panic!("no entry follows {found:?}");
    };
    assert_eq!(
        copy.key,
        EntryKey {
            queue: to,
            sequence: 5
        }
    );
    assert_eq!(
        (copy.head.arrived_ms, copy.deliveries, copy.overlay),
        (900, 2, Some(overlay()))
    );
}

fn check_pages(files: &[(FileName, &[u8])]) {
    let mut handle = open(planted(files)).handle(ShardId(0));
    let mut found = Vec::new();
    while handle.recover(100, &mut found) {}
    let found = found.into_iter().filter_map(|item| match item {
        Recovered::Entry(entry) => Some((
            entry.key.sequence,
            entry.head,
            entry.deliveries,
            entry.overlay,
        )),
        _ => None,
    });
    let expected = (0..20).filter(|n| *n != 9).map(|n| {
        let deliveries = [4, 5, 1, 1, 1, 4, 1].get(n as usize).copied().unwrap_or(0);
        (
            n,
            head(n as u8 / 3),
            deliveries,
            (deliveries > 1).then(overlay),
        )
    });
    assert_eq!(found.collect::<Vec<_>>(), expected.collect::<Vec<_>>());
}

#[test]
fn every_version_verifies_and_is_salvaged_unchanged() {
    let versions = [
        (FILES_1, CHECKPOINTS_1),
        (FILES_2, CHECKPOINTS_2),
        (FILES_3, CHECKPOINTS_3),
        (FILES_4, CHECKPOINTS_4),
        (FILES_5, CHECKPOINTS_5),
        (FILES_6, CHECKPOINTS_6),
        (FILES_7, CHECKPOINTS_7),
        (FILES_8, CHECKPOINTS_8),
        (FILES_9, CHECKPOINTS_9),
        (FILES_10, CHECKPOINTS_10),
        (FILES_11, CHECKPOINTS_11),
        (FILES, CHECKPOINTS),
    ];

    let stores = versions
        .iter()
        .flat_map(|(files, checkpoints)| [files.to_vec(), [&files[..], checkpoints].concat()]);
    for files in stores.chain([
        PAGED_7.to_vec(),
        PAGED_8.to_vec(),
        PAGED_9.to_vec(),
        PAGED_10.to_vec(),
        PAGED_11.to_vec(),
        RETAINED_10.to_vec(),
        RETAINED_11.to_vec(),
        RELOCATED_11.to_vec(),
        RETAINED.to_vec(),
        RELOCATED.to_vec(),
        PAGED.to_vec(),
    ]) {
        let (findings, saved) = crate::repair::salvage(planted(&files));
        assert!(
            !findings.is_damaged() && findings.messages + findings.retained > 0,
            "{findings:?}"
        );
        assert_eq!(
            crate::repair::entries(saved),
            crate::repair::entries(planted(&files))
        );
    }
}

#[test]
fn versions_11_and_12_are_read() {
    for (files, checkpoints) in [(FILES_11, CHECKPOINTS_11), (FILES, CHECKPOINTS)] {
        for files in [files.to_vec(), [&files[..], &checkpoints].concat()] {
            check(open(planted(&files)), 4, (3, None), LIMITS, 7);
        }
    }
}

#[test]
fn version_10_is_read() {
    check(open(planted(&FILES_10)), 4, (3, None), LIMITS, 7);
    check(
        open(planted(&[&FILES_10[..], &CHECKPOINTS_10].concat())),
        4,
        (3, None),
        LIMITS,
        7,
    );
}

#[test]
fn version_9_is_read() {
    check(open(planted(&FILES_9)), 4, (3, None), LIMITS, 7);
    check(
        open(planted(&[&FILES_9[..], &CHECKPOINTS_9].concat())),
        4,
        (3, None),
        LIMITS,
        7,
    );
}

#[test]
fn version_8_is_read() {
    check(open(planted(&FILES_8)), 4, (3, None), LIMITS, 7);
    check(
        open(planted(&[&FILES_8[..], &CHECKPOINTS_8].concat())),
        4,
        (3, None),
        LIMITS,
        7,
    );
}

#[test]
fn version_7_is_read() {
    let disk = planted(&FILES_7);
    check(open(disk.clone()), 4, (3, None), LIMITS, 7);
    check(
        open(planted(&[&FILES_7[..], &CHECKPOINTS_7].concat())),
        4,
        (5, None),
        LIMITS,
        7,
    );
    check(
        open(planted(
            &[&FILES_7[..], &CHECKPOINTS_7_COUNTED_ONCE].concat(),
        )),
        4,
        (3, None),
        LIMITS,
        7,
    );

    // The current version continues the store and takes checkpoints of it.
    let disk = open_with(disk, AT_STOP).stop();
    check(open_with(disk, AT_STOP), 5, (3, None), LIMITS, 7);
}

#[test]
fn version_6_is_read() {
    let disk = planted(&FILES_6);
    check(open(disk.clone()), 4, (3, None), LIMITS, 6);
    check(
        open(planted(&[&FILES_6[..], &CHECKPOINTS_6].concat())),
        4,
        (5, None),
        LIMITS,
        6,
    );
    // The current version continues the store and takes checkpoints of it.
    let disk = open_with(disk, AT_STOP).stop();
    check(open_with(disk, AT_STOP), 5, (3, None), LIMITS, 6);
}

#[test]
fn version_5_is_read() {
    let disk = planted(&FILES_5);
    check(open(disk.clone()), 4, (3, None), LIMITS, 5);
    check(
        open(planted(&[&FILES_5[..], &CHECKPOINTS_5].concat())),
        4,
        (5, None),
        LIMITS,
        5,
    );
    // The current version continues the store and takes checkpoints of it.
    let disk = open_with(disk, AT_STOP).stop();
    check(open_with(disk, AT_STOP), 5, (3, None), LIMITS, 5);
}

#[test]
fn version_4_is_read() {
    let disk = planted(&FILES_4);
    check(open(disk.clone()), 4, (3, None), LIMITS, 4);
    check(
        open(planted(&[&FILES_4[..], &CHECKPOINTS_4].concat())),
        4,
        (5, None),
        LIMITS,
        4,
    );
    // The current version continues the store and takes checkpoints of it.
    let disk = open_with(disk, AT_STOP).stop();
    check(open_with(disk, AT_STOP), 5, (3, None), LIMITS, 4);
}

#[test]
fn version_3_is_read() {
    let disk = planted(&FILES_3);
    check(open(disk.clone()), 4, (3, None), LIMITS, 3);
    check(
        open(planted(&[&FILES_3[..], &CHECKPOINTS_3].concat())),
        4,
        (5, None),
        LIMITS,
        3,
    );
    // The current version continues the store and takes checkpoints of it.
    let disk = open_with(disk, AT_STOP).stop();
    check(open_with(disk, AT_STOP), 5, (3, None), LIMITS, 3);
}

#[test]
fn version_2_is_read() {
    let disk = planted(&FILES_2);
    check(open(disk.clone()), 4, (3, None), NONE, 2);
    check(
        open(planted(&[&FILES_2[..], &CHECKPOINTS_2].concat())),
        4,
        (5, None),
        NONE,
        2,
    );
    // The current version continues the store and takes checkpoints of it.
    let disk = open_with(disk, AT_STOP).stop();
    check(open_with(disk, AT_STOP), 5, (3, None), NONE, 2);
}

#[test]
fn version_1_is_read() {
    let disk = planted(&FILES_1);
    // Marked entries become suspects, because version 1 did not record how a run ended.
    check(open(disk.clone()), 3, (3, Some(0)), NONE, 1);
    check(
        open(planted(&[&FILES_1[..], &CHECKPOINTS_1].concat())),
        3,
        (3, Some(0)),
        NONE,
        1,
    );
    // The current version continues the store and takes checkpoints of it.
    let disk = open_with(disk, AT_STOP).stop();
    assert!(disk.content(FileName::Checkpoint(Slot::A)).is_some());
    check(open_with(disk, AT_STOP), 4, (3, None), NONE, 1);
}

/// Asserts that run number `run` recovers the state that [`history`] leaves.
///
/// `marked` is the expected delivery count and blame of the marked entry, `limits` are those of the
/// second queue, and `version` is the format version that wrote the store.
fn check(sim: Sim, run: u64, marked: (u32, Option<u32>), limits: QueueLimits, version: u32) {
    let transactions = version >= 4;
    let mut handle = sim.handle(ShardId(0));
    assert_eq!(handle.run(), run);
    let mut found = Vec::new();
    while handle.recover(100, &mut found) {}

    let queue = |id, name: &str, limits, reserved| Recovered::Queue {
        id,
        name: QueueName::new(name).unwrap(),
        settings: settings(limits),
        next: reserved - RESERVE,
        reserved,
    };

    let entry = |queue, sequence, priority, length, suspect, numbers: (u32, u32), overlay| {
        let content = match length {
            Some(length) => Content::Body(packhorse_model::Resident {
                buffer: 0,
                offset: 0,
                length,
            }),
            None => Content::Large {
                id: LARGE,
                length: 70_000,
            },
        };
        let key = EntryKey { queue, sequence };
        let head = head(priority);
        let (deliveries, attempts) = numbers;
        Recovered::Entry(Box::new(RecoveredEntry {
            key,
            head,
            content,
            deliveries,
            attempts,
            suspect,
            overlay,
        }))
    };
    let transactional = |these: Vec<Recovered>| these.into_iter().filter(|_| transactions);

    let mut expected = vec![
        // Every startup, including this one, has reserved sequence numbers.
        queue(A, "orders", NONE, run * RESERVE),
        queue(B, "graveyard", limits, (run + 2) * RESERVE),
    ];
    expected.extend(transactional(vec![queue(
        C,
        "transfers",
        NONE,
        run * RESERVE,
    )]));
    expected.extend([
        Recovered::NextQueueId(QueueId(if transactions { 5 } else { 4 })),
        entry(A, 2, 4, Some(6), marked.1.map(Blame), (marked.0, 2), None),
        entry(A, 4, 9, Some(6), None, (0, 0), None),
        entry(A, 5, 4, None, None, (0, 0), None),
        match version {
            5.. => entry(B, 0, 4, Some(6), None, (6, 5), Some(leaving())),
            _ => entry(B, 0, 4, Some(6), None, (4, 4), Some(overlay())),
        },
    ]);

    let op = |txn, op| Recovered::BranchOp(Box::new(RecoveredOp { txn, queue: C, op }));
    let added = |txn, length| {
        let content = Content::Body(packhorse_model::Resident {
            buffer: 0,
            offset: 0,
            length,
        });
        op(
            txn,
            RecoveredWork::Enqueue {
                index: 0,
                head: head(4),
                content,
            },
        )
    };
    let branch = |number, adds, bytes, removes, decided| {
        let parts = vec![(
            C,
            PartTotals {
                adds,
                removes,
                bytes,
            },
        )];
        RecoveredBranch {
            txn: txn(number),
            xid: xid(number),
            client: "client".into(),
            wall_ms: 90,
            at_ms: 8,
            parts: if adds > 0 { parts } else { Vec::new() },
            lost: Vec::new(),
            volatile: 3 - (adds + removes).max(1),
            decided,
        }
    };
    let decided = Some(Box::new(heuristic(4, HeuristicOutcome::RolledBack)));
    let lost = vec![LostPart {
        queue: A,
        who: "ann".into(),
        reason: "stuck".into(),
        wall_ms: 91,
    }];
    let mixed = RecoveredBranch {
        lost,
        volatile: 4,
        ..branch(5, 1, 8, 0, None)
    };
    let session = RecoveredSession {
        session: SESSION,
        floor: 41,
        runs: vec![(41, 41)],
        used_ms: 5,
    };

    expected.extend(transactional(vec![
        entry(C, 0, 9, Some(4), None, (0, 0), None),
        entry(C, 1, 4, Some(7), None, (0, 0), None),
        entry(C, 2, 4, Some(7), None, (0, 0), None),
        entry(C, 3, 4, Some(9), None, (0, 0), None),
        entry(C, 5, 4, Some(7), None, (0, 0), None),
        added(txn(2), 8),
    ]));

    let redelivery = released().filter(|_| version >= 5);
    let staged = RecoveredWork::Number {
        producer: PRODUCER,
        number: 8,
        floor: 6,
    };
    let identified = RecoveredWork::DuplicateId(duplicate("in doubt"));
    expected.extend(
        [staged, identified]
            .into_iter()
            .filter(|_| version >= 5)
            .map(|work| op(txn(2), work)),
    );
    expected.extend(transactional(vec![
        op(
            txn(2),
            RecoveredWork::Acknowledge {
                sequence: 0,
                deliveries: 2,
                attempts: 1,
                redelivery,
            },
        ),
        added(txn(5), 8),
    ]));

    let producer = RecoveredProducer {
        queue: A,
        producer: PRODUCER,
        floor: 3,
        runs: vec![(3, 4), (6, 6)],
        used_ms: 10,
    };
    let other = RecoveredProducer {
        queue: C,
        producer: PRODUCER,
        floor: 6,
        runs: vec![(7, 7)],
        used_ms: 5,
    };
    let producers = [producer, other].into_iter().filter(|_| version >= 5);
    expected.extend(producers.map(|producer| Recovered::Producer(Box::new(producer))));

    let ids = [(A, "order 1", 11), (C, "committed", 5)]
        .into_iter()
        .filter(|_| version >= 5);
    expected.extend(ids.map(|(queue, text, at_ms)| Recovered::DuplicateId {
        queue,
        id: duplicate(text),
        at_ms,
    }));
    expected.extend(transactional(vec![
        Recovered::Branch(Box::new(branch(2, 1, 8, 1, None))),
        Recovered::Branch(Box::new(branch(4, 0, 0, 0, decided))),
        Recovered::Branch(Box::new(mixed)),
        Recovered::Completed {
            xid: xid(3),
            committed: true,
            at_ms: 6,
        },
        Recovered::Session(Box::new(session)),
    ]));
    expected.extend(recovered_lanes().into_iter().filter(|_| version >= 6));

    assert_eq!(found, expected);

    let added = if transactions {
        "ahead 0ahead 1committeddecided"
    } else {
        ""
    };
    let loads = [
        (A, 4, "body 2"),
        (A, 9, "body 4"),
        (B, 4, "body 1"),
        (C, 4, added),
        (C, 9, ""),
    ];
    for (queue, level, body) in loads {
        handle.load(Load {
            queue,
            level,
            from: 0,
            count: 10,
            bytes: 1000,
        });
        sim.settle();

        let mut events = Vec::new();
        handle.poll(&mut events);
        let Some(Event::Loaded(loaded)) = events.pop() else {
            panic!("a load is answered")
        };
        // The buffer may also contain the bytes between the bodies.
        let bodies = loaded.bodies.iter().map(|b| b.range.expect("it is whole"));
        let bodies =
            bodies.flat_map(|(at, length)| &loaded.buffer[at as usize..(at + length) as usize]);
        assert_eq!(bodies.copied().collect::<Vec<u8>>(), body.as_bytes());
    }

    handle.load_large(LoadLarge {
        token: 1,
        id: LARGE,
        offset: 0,
        length: 100_000,
    });
    sim.settle();
    let mut events = Vec::new();
    handle.poll(&mut events);
    assert_eq!(
        events,
        [Event::LargeLoaded {
            token: 1,
            bytes: Some(Bytes::from(vec![7; 70_000]))
        }]
    );
}
