//! Checks small stored fixtures of each format version: all are still readable, and the same
//! history still produces the same bytes.

mod pages;
mod relocations;
mod versions;

use bytes::Bytes;
use packhorse_journal::sim::{CrashMode, Sim, SimDisk};
use packhorse_journal::{Checkpoints, Dir, FileName, Options, Slot};
use packhorse_model::{
    BrokerId, ClientSession, ContentFormat, DeadLetter, DuplicateId, EntryKey, Head, HeadFlags,
    LaneId, LaneRole, LargeId, Now, OnFull, Overlay, ProducerId, QueueId, QueueLimits, QueueName,
    QueueSettings, Reason, ShardId, Token, TxnId, Xid,
};
use packhorse_store::{
    Ahead, Batch, Commit, Decide, Handover, Heuristic, HeuristicOutcome, LaneOp, LargeOp, Meta,
    Numbers, Op, PartTotals, Prepare, RESERVE, Recovered, RecoveredEpoch, RecoveredLane,
    Redelivery, Run, Store, Stored, TxOps, TxnOp, TxnPart,
};
use std::sync::Arc;
use versions::check;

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
