//! Rules for lanes and keyed values.

use super::found::{Found, recover};
use super::{A, B, Build, Make, StoreUnderTest, bodies, events, head, with_queues};
use crate::{
    Event, Handover, LaneOp, LargeOp, LoadLarge, Meta, Op, RecoveredEpoch, RecoveredLane, Run,
    Stored,
};
use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use packhorse_model::{
    BrokerId, Content, EntryKey, LaneId, LaneRole, LargeId, QueueId, Sequence, ShardId,
};

const OUT: LaneId = LaneId {
    queue: A,
    role: LaneRole::Source,
    peer: BrokerId([7; 16]),
    peer_queue: QueueId(3),
};
const IN: LaneId = LaneId {
    role: LaneRole::Target,
    ..OUT
};
const LABEL: Bytes = Bytes::from_static(b"label");
const ROUTE: Bytes = Bytes::from_static(b"route");

impl Build {
    fn open(self, lane: LaneId, epoch: u64) -> Build {
        self.op(Op::lane(
            lane,
            LaneOp::Open {
                epoch,
                label: LABEL,
            },
        ))
    }

    /// In epoch 1, number `n` arrives as entry `n`, which was entry `100 + n` of its first queue.
    fn arrive(self, n: u64) -> Build {
        let origins = vec![Run::single(n, 100 + n, ROUTE)];
        self.enqueue(A, n, b"arrived").op(Op::lane(
            IN,
            LaneOp::Arrive {
                epoch: 1,
                floor: n + 1,
                origins,
            },
        ))
    }

    fn leave(self, floor: u64, run: Run<Handover>) -> Build {
        self.op(Op::lane(
            OUT,
            LaneOp::Leave {
                epoch: 1,
                floor,
                handovers: vec![run],
            },
        ))
    }

    fn reinsert(mut self, sequence: Sequence, body: &[u8]) -> Build {
        let content = Stored::Body(self.0.copy_body(body));
        self.op(Op::Reinsert {
            entry: EntryKey { queue: A, sequence },
            head: head(4),
            content,
        })
    }
}

/// Makes a batch durable, then checks the recovered state after a crash and after a graceful
/// restart, each with a different number of shards.
fn check_after_restarts<S: StoreUnderTest>(
    mut store: S,
    build: Build,
    check: impl Fn(&Found),
) -> S {
    build.submit(&mut store, 0);
    store.settle();
    let mut store = store.crash(3, 0);
    check(&recover(&mut store, 3));
    let mut store = store.restart(1);
    check(&recover(&mut store, 1));
    store
}

fn floors(found: &Found, lane: LaneId) -> Vec<(u64, u64)> {
    found.lanes[&lane]
        .open
        .iter()
        .map(|open| (open.epoch, open.floor))
        .collect()
}

/// A floor stays until its epoch is closed, and the current epoch until the lane is forgotten.
pub fn floors_outlive_messages_and_queues<S: StoreUnderTest>(make: Make<'_, S>) {
    let arrivals = (0..3).fold(Build::default().open(IN, 1), Build::arrive);
    let skip = Op::lane(
        IN,
        LaneOp::Arrive {
            epoch: 2,
            floor: 9,
            origins: Vec::new(),
        },
    );
    let consumed = arrivals.open(IN, 2).op(skip).op(Op::Acknowledge {
        queue: A,
        first: 0,
        last: 2,
    });

    let both_open = |found: &Found| {
        assert!(found.entries.is_empty() && found.origins.is_empty());
        assert_eq!(floors(found, IN), [(1, 3), (2, 9)]);
    };
    let store = check_after_restarts(with_queues(make, 1), consumed, both_open);
    let store = check_after_restarts(
        store,
        Build::default().op(Op::QueueDelete { id: A }),
        both_open,
    );

    let close = |up_to| Build::default().op(Op::lane(IN, LaneOp::Close { up_to }));
    let store = check_after_restarts(store, close(1).open(IN, 3), |found| {
        assert_eq!(floors(found, IN), [(2, 9), (3, 0)])
    });
    let closed = RecoveredLane {
        id: IN,
        epoch: 3,
        label: LABEL,
        open: Vec::new(),
    };
    let store = check_after_restarts(store, close(3), |found| {
        assert_eq!(found.lanes[&IN], closed)
    });

    check_after_restarts(
        store,
        Build::default().op(Op::lane(IN, LaneOp::Forget)),
        |found| assert!(found.lanes.is_empty()),
    );
}

/// After any crash, the floor covers exactly the messages that are stored.
pub fn an_arrival_and_its_floor_are_atomic<S: StoreUnderTest>(make: Make<'_, S>) {
    for seed in 0..8 {
        let mut store = with_queues(make, 1);
        Build::default().open(IN, 1).arrive(0).submit(&mut store, 0);
        store.settle();
        for n in 1..6 {
            Build::default().arrive(n).submit(&mut store, 0);
        }

        let found = recover(&mut store.crash(1, seed), 1);
        let count = found.entries.len() as u64;
        assert_eq!(floors(&found, IN), [(1, count)]);
        assert_eq!(
            found.origins,
            [(
                A,
                Run {
                    first: 0,
                    count,
                    value: 100,
                    tag: ROUTE
                }
            )]
        );
    }
}

/// An origin ends when its entry is acknowledged or moves to another queue.
pub fn an_origin_lasts_as_long_as_its_entry<S: StoreUnderTest>(make: Make<'_, S>) {
    let from = EntryKey {
        queue: A,
        sequence: 3,
    };
    let to = EntryKey {
        queue: B,
        sequence: 3,
    };
    let relocate = Op::Relocate {
        from,
        to,
        head: head(4),
        deliveries: 0,
        attempts: 0,
        overlay: Box::default(),
    };

    let build = (0..6).fold(Build::default().open(IN, 1), Build::arrive);
    let build = build
        .acknowledge(A, 0)
        .reinsert(0, b"again")
        .op(relocate)
        .op(Op::lane(IN, LaneOp::Forget));
    check_after_restarts(with_queues(make, 1), build, |found| {
        assert_eq!(
            found.origins,
            [1, 4].map(|first| (
                A,
                Run {
                    first,
                    count: 2,
                    value: 100 + first,
                    tag: ROUTE
                }
            ))
        );
    });
}

/// Handovers stay until they are released or their queue is deleted. Dispatch marks do not flag
/// moving entries.
pub fn handovers_last_until_they_are_released<S: StoreUnderTest>(make: Make<'_, S>) {
    let moving = |first, count| Run {
        first,
        count,
        value: 10 + first,
        tag: Handover::Moving,
    };
    let in_doubt = Run::single(5, 15, Handover::InDoubt);

    let build = (10..16).fold(Build::default().open(OUT, 1), |build, n| {
        build.enqueue(A, n, b"leaves")
    });
    let build = build
        .op(Op::DispatchMark {
            queue: A,
            first: 0,
            count: 256,
        })
        .leave(1, moving(0, 1))
        .leave(8, moving(1, 5));
    let build = build
        .op(Op::lane(
            OUT,
            LaneOp::Release {
                epoch: 1,
                numbers: 2..4,
            },
        ))
        .acknowledge(A, 12);

    let store = check_after_restarts(
        with_queues(make, 1),
        build.leave(0, in_doubt.clone()),
        |found| {
            let handovers = vec![moving(0, 2), moving(4, 1), in_doubt.clone()];
            assert_eq!(
                found.lanes[&OUT].open,
                [RecoveredEpoch {
                    epoch: 1,
                    floor: 8,
                    handovers
                }]
            );
            let deliveries: Vec<_> = found
                .entries
                .values()
                .map(|entry| (entry.key.sequence, entry.deliveries))
                .collect();
            assert_eq!(deliveries, [(10, 0), (11, 0), (13, 1), (14, 0), (15, 1)]);
        },
    );

    check_after_restarts(
        store,
        Build::default().op(Op::QueueDelete { id: A }),
        |found| {
            assert_eq!(
                found.lanes[&OUT].open,
                [RecoveredEpoch {
                    epoch: 1,
                    floor: 8,
                    handovers: Vec::new()
                }]
            );
        },
    );
}

/// A reinserted entry has its new content, whether that is a body or a file, and no trace of its
/// predecessor.
pub fn a_message_comes_home_to_its_sequence_number<S: StoreUnderTest>(make: Make<'_, S>) {
    let mut store = with_queues(make, 1);
    let id = LargeId(1 << 32 | 1);
    let bytes = Bytes::from_static(b"large");
    for op in [
        LargeOp::Begin { id },
        LargeOp::Chunk {
            id,
            bytes: bytes.clone(),
        },
        LargeOp::End { id },
    ] {
        store.handle(ShardId(0)).large(op);
    }

    let key = |sequence| EntryKey { queue: A, sequence };
    let build = (0..4).fold(Build::default(), |build, n| build.enqueue(A, n, b"old"));
    build
        .op(Op::Redeliver {
            entry: key(1),
            deliveries: 3,
            attempts: 3,
            overlay: None,
        })
        .submit(&mut store, 0);
    store.settle();

    let large = Op::Reinsert {
        entry: key(2),
        head: head(4),
        content: Stored::Large { id, length: 5 },
    };
    Build::default()
        .acknowledge(A, 1)
        .acknowledge(A, 2)
        .reinsert(1, b"home")
        .op(large)
        .submit(&mut store, 0);
    store.settle();

    let expected = [
        (0, b"old".to_vec()),
        (1, b"home".to_vec()),
        (3, b"old".to_vec()),
    ];
    assert_eq!(bodies(&mut store, 1, A, 4), expected);
    let mut store = check_after_restarts(store, Build::default().open(IN, 1), |found| {
        assert_eq!(
            (found.entry(A, 1).deliveries, found.entry(A, 2).content),
            (0, Content::Large { id, length: 5 })
        );
    });
    assert_eq!(bodies(&mut store, 1, A, 4), expected);

    store.handle(ShardId(0)).load_large(LoadLarge {
        token: 1,
        id,
        offset: 0,
        length: 100,
    });
    store.settle();
    assert!(events(&mut store, 0).contains(&Event::LargeLoaded {
        token: 1,
        bytes: Some(bytes)
    }));
}

/// Every shard recovers the last value of each key, ordered by kind and key.
pub fn keyed_values_are_set_and_deleted<S: StoreUnderTest>(make: Make<'_, S>) {
    let meta = |kind, key: &'static str, value: Option<&'static str>| Meta {
        kind,
        key: key.into(),
        value: value.map(Bytes::from),
    };
    let kept = [
        meta(1, "", Some("")),
        meta(1, "a", Some("new")),
        meta(2, "a", Some("other kind")),
    ];
    let replaced = [
        meta(1, "a", Some("old")),
        meta(1, "b", Some("deleted")),
        meta(1, "b", None),
        meta(9, "never set", None),
    ];

    let changes = replaced.iter().chain(kept.iter().rev());
    let build = changes.fold(Build::default(), |build, meta| {
        build.op(Op::Meta(Box::new(meta.clone())))
    });
    check_after_restarts(with_queues(make, 1), build, |found| {
        assert_eq!(found.meta, kept)
    });
}
