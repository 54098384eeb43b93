//! A store's contents with every kind of state. The fixture was written from this, so it must not
//! change.

use bytes::Bytes;
use packhorse_model::{
    BrokerId, ClientSession, ContentFormat, DeadLetter, DuplicateId, EntryKey, Head, HeadFlags,
    LaneId, LaneRole, LargeId, OnFull, Overlay, ProducerId, QueueId, QueueLimits, QueueName,
    QueueSettings, Reason, RetentionQueue, ShardId, Token, TxnId, Xid,
};
use packhorse_store::{
    Batch, Commit, Decide, Event, Handover, Heuristic, HeuristicOutcome, LaneOp, LargeOp, Load,
    LoadLarge, Memory, Meta, Numbers, Op, PartTotals, Prepare, RESERVE, Recovered, Redelivery,
    Retain, Run, Store, Stored, TxnOp, TxnPart,
};

pub(crate) const A: QueueId = QueueId(1);
pub(crate) const B: QueueId = QueueId(2);
const LARGE: LargeId = LargeId(1 << 40 | 1);
/// Far in the future, so that nothing expires while a fixture ages.
const AT_MS: u64 = 1 << 50;
const TEXT: &str = "'); DROP TABLE ref; -- \"\\\0€";

pub(crate) fn head(priority: u8) -> Head {
    Head {
        arrived_ms: 5,
        ttl_ms: 7,
        message_format: 0,
        priority,
        flags: HeadFlags(0xff),
        format: ContentFormat::Amqp10,
    }
}

pub(crate) fn create(id: QueueId) -> Op {
    let name = QueueName::new(&format!("{id} {}", TEXT.replace('\0', ""))).unwrap();
    let limits = QueueLimits {
        max_messages: Some(9),
        max_bytes: Some(1 << 60),
        on_full: OnFull::DropOldest,
    };
    let settings = QueueSettings {
        dead_letter: Some(name.clone()),
        limits,
        ..QueueSettings::default()
    };
    Op::QueueCreate {
        id,
        name,
        settings,
        reserved: RESERVE,
    }
}

pub(crate) fn batch(ops: impl IntoIterator<Item = Op>) -> Batch {
    let mut batch = Batch::default();
    ops.into_iter().for_each(|op| batch.push(op));
    batch
}

fn xid(number: u64) -> Xid {
    Xid::new(-7, &number.to_be_bytes(), b"\0q").unwrap()
}

fn txn(number: u64) -> TxnId {
    TxnId {
        run: 1,
        number,
        home: ShardId(0),
    }
}

fn overlay() -> Option<Box<Overlay>> {
    let address = QueueName::new("from").unwrap();
    let letter = DeadLetter {
        reason: Reason::Expired,
        detail: TEXT.into(),
        address,
        sequence: 3,
        deliveries: 2,
        leaving: false,
    };
    Some(Box::new(Overlay {
        annotations: TEXT.into(),
        dead_letter: Some(Box::new(letter)),
    }))
}

fn messages() -> Batch {
    let mut batch = batch([
        create(A),
        create(B),
        create(QueueId(9)),
        Op::QueueDelete { id: QueueId(9) },
    ]);

    for sequence in 0..8 {
        let content = Stored::Body(batch.copy_body(&vec![sequence as u8; sequence as usize]));
        batch.push(Op::Enqueue {
            queue: A,
            sequence,
            head: head(sequence as u8 % 3 * 4),
            content,
            volatile: sequence == 7,
        });
    }
    for (sequence, content) in [
        (8, Stored::Body(batch.copy_body(&[8; 300]))),
        (
            9,
            Stored::Large {
                id: LARGE,
                length: 5,
            },
        ),
    ] {
        for queue in [A, B] {
            batch.push(Op::Enqueue {
                queue,
                sequence,
                head: head(4),
                content,
                volatile: false,
            });
        }
    }

    batch.push(Op::Redeliver {
        entry: EntryKey {
            queue: A,
            sequence: 1,
        },
        deliveries: 3,
        attempts: 2,
        overlay: overlay(),
    });
    batch.push(Op::DispatchMark {
        queue: A,
        first: 0,
        count: 6,
    });

    let lane = LaneId {
        queue: A,
        role: LaneRole::Source,
        peer: BrokerId([7; 16]),
        peer_queue: QueueId(u64::MAX),
    };
    let handovers = vec![
        Run::single(0, 4, Handover::Moving),
        Run::single(1, 5, Handover::InDoubt),
    ];
    let open = |epoch| LaneOp::Open {
        epoch,
        label: TEXT.into(),
    };
    for op in [
        open(1),
        LaneOp::Leave {
            epoch: 1,
            floor: 2,
            handovers,
        },
        open(2),
    ] {
        batch.push(Op::lane(lane, op));
    }

    let origins = vec![Run::single(6, u64::MAX, Bytes::from("route"))];
    for op in [
        open(4),
        LaneOp::Arrive {
            epoch: 4,
            floor: 9,
            origins,
        },
        LaneOp::Close { up_to: 4 },
    ] {
        batch.push(Op::lane(
            LaneId {
                role: LaneRole::Target,
                ..lane
            },
            op,
        ));
    }

    batch
}

fn transactions() -> Batch {
    let producer = ProducerId([1; 16]);
    let at_ms = AT_MS;
    let mut batch = batch([None, Some(5), Some(u64::MAX)].map(|stored| Op::Producer {
        queue: A,
        producer,
        floor: 4,
        stored,
        at_ms,
    }));
    batch.push(Op::DuplicateId {
        queue: B,
        id: DuplicateId([2; 16]),
        at_ms,
    });
    batch.push(Op::Meta(Box::new(Meta {
        kind: 1,
        key: TEXT.into(),
        value: Some(TEXT.into()),
    })));

    let redelivery = Some(
        Redelivery {
            deliveries: 2,
            attempts: 1,
            overlay: overlay(),
        }
        .into(),
    );
    let ops = vec![
        TxnOp::Enqueue {
            index: 1,
            head: head(4),
            content: Stored::Body(batch.copy_body(b"prepared")),
        },
        TxnOp::Acknowledge {
            sequence: 2,
            deliveries: 1,
            attempts: 1,
            redelivery: None,
        },
        TxnOp::Acknowledge {
            sequence: 3,
            deliveries: 1,
            attempts: 0,
            redelivery,
        },
        TxnOp::Number {
            producer,
            number: 7,
            floor: 4,
        },
        TxnOp::DuplicateId(DuplicateId([3; 16])),
    ];
    let part = (
        A,
        TxnPart {
            ops,
            ..TxnPart::default()
        },
        PartTotals {
            adds: 2,
            removes: 2,
            bytes: 8,
        },
    );

    for (number, parts) in [(1, vec![part]), (2, Vec::new()), (3, Vec::new())] {
        let prepare = Prepare {
            txn: txn(number),
            xid: xid(number),
            client: TEXT.into(),
            parts,
            wall_ms: 99,
            at_ms,
        };
        batch.push(Op::Prepare(Box::new(prepare)));
    }

    for outcome in [
        HeuristicOutcome::PartRolledBack(B),
        HeuristicOutcome::RolledBack,
    ] {
        let xid = xid(2);
        let numbers = Vec::new();
        let who = "operator".into();
        let reason = TEXT.into();
        batch.push(Op::Heuristic(Box::new(Heuristic {
            xid,
            outcome,
            commit: false,
            numbers,
            who,
            reason,
            wall_ms: 100,
            at_ms,
        })));
    }
    batch.push(Op::Decide(Box::new(Decide {
        xid: xid(3),
        commit: false,
        numbers: Vec::new(),
        at_ms,
    })));

    for counter in [4, 5, 8] {
        let token = Some(Token {
            broker: BrokerId([0; 16]),
            session: ClientSession([4; 16]),
            counter,
        });
        batch.push(Op::Commit(Box::new(Commit {
            txn: txn(counter),
            parts: Vec::new(),
            token,
            xid: Some(xid(counter)),
            at_ms,
        })));
    }

    batch
}

/// Fills an empty store with one shard. `settle` waits until the store is idle.
pub(crate) fn write(store: &mut dyn Store, settle: impl Fn()) {
    write_without_retained(store, &settle);
    let retain = Retain {
        to: A.retention_queue(RetentionQueue::History),
        first: 0,
        count: 10,
        left_ms: 900,
        deliveries: 2,
        overlay: *overlay().unwrap(),
    };
    store.submit(batch([Op::Retain(Box::new(retain))]));
    settle();
}

/// Writes the sample as the fixtures have it from version 18 on. [`B`] has a restored message, and one
/// that can be restored.
pub(crate) fn write_with_moved(store: &mut dyn Store, settle: impl Fn()) {
    write(store, &settle);
    let undo = B.retention_queue(RetentionQueue::Undo);
    let retain = Retain {
        to: undo,
        first: 8,
        count: 2,
        left_ms: 950,
        deliveries: 1,
        overlay: *overlay().unwrap(),
    };
    let acknowledge = Op::Acknowledge {
        queue: B,
        first: 8,
        last: 9,
    };
    let restore = Op::Relocate {
        from: EntryKey {
            queue: undo,
            sequence: 8,
        },
        to: EntryKey {
            queue: B,
            sequence: 10,
        },
        head: head(4),
        deliveries: 1,
        attempts: 0,
        overlay: overlay().unwrap(),
    };
    store.submit(batch([Op::Retain(Box::new(retain)), acknowledge, restore]));
    settle();
}

/// Writes the sample as the fixtures have it up to version 13.
pub(crate) fn write_without_retained(store: &mut dyn Store, settle: impl Fn()) {
    for op in [
        LargeOp::Begin { id: LARGE },
        LargeOp::Chunk {
            id: LARGE,
            bytes: "large".into(),
        },
        LargeOp::End { id: LARGE },
    ] {
        store.large(op);
    }
    settle();
    store.submit(messages());
    store.submit(transactions());
    settle();
}

/// Checks that a store which was just opened has the sample. This commits the prepared branch.
pub(crate) fn check(store: &mut dyn Store, settle: impl Fn()) {
    check_against(store, settle, |model| write(model, || {}));
}

/// As [`check`], for the sample that `fill` writes.
pub(crate) fn check_against(store: &mut dyn Store, settle: impl Fn(), fill: fn(&mut dyn Store)) {
    let model = Memory::new(1, true);
    fill(&mut model.handle(ShardId(0)));
    assert_eq!(
        contents(store, settle),
        contents(&mut model.restart(1).handle(ShardId(0)), || {})
    );
}

fn contents(store: &mut dyn Store, settle: impl Fn()) -> (Vec<Recovered>, Vec<(u64, Bytes)>) {
    let mut recovered = Vec::new();
    let mut events = Vec::new();
    while store.recover(100, &mut recovered) {}
    for item in &mut recovered {
        // Each start advances these.
        if let Recovered::Queue { next, reserved, .. } = item {
            assert!(RESERVE <= *next && next < reserved);
            (*next, *reserved) = (0, 0);
        }
    }

    let numbers = vec![(
        A,
        Numbers {
            first: RESERVE,
            count: 2,
        },
    )];
    store.submit(batch([Op::Decide(Box::new(Decide {
        xid: xid(1),
        commit: true,
        numbers,
        at_ms: AT_MS,
    }))]));
    settle();

    store.load_large(LoadLarge {
        token: 0,
        id: LARGE,
        offset: 0,
        length: 100,
    });
    settle();
    for (queue, level) in [
        (A, 0),
        (A, 4),
        (A, 8),
        (B, 4),
        (A.retention_queue(RetentionQueue::History), 4),
    ] {
        store.load(Load {
            queue,
            level,
            from: 0,
            count: 100,
            bytes: 1 << 20,
        });
        settle();
    }

    store.poll(&mut events);
    let mut bodies = Vec::new();
    for event in events {
        match event {
            Event::LargeLoaded { bytes, .. } => bodies.push((0, bytes.unwrap())),
            Event::Loaded(loaded) => bodies.extend(loaded.bodies.iter().map(|body| {
                let (offset, length) = body.range.unwrap();
                (
                    body.sequence,
                    loaded
                        .buffer
                        .slice(offset as usize..(offset + length) as usize),
                )
            })),
            _ => {}
        }
    }
    (recovered, bodies)
}
