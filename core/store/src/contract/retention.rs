//! Rules for the copies that a queue retains.

use super::paging::load_entries;
use super::transactions::{part, remove, xid};
use super::{
    A, B, Build, Make, StoreUnderTest, bodies, events, head, overlay, recover, relocate,
    with_queues,
};
use crate::{Event, LargeOp, LoadEntries, LoadLarge, Op, RecoveredEntry, Retain, Stored};
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;
use packhorse_model::{
    EntryKey, Head, HeadFlags, LargeId, QueueId, RetentionQueue, Sequence, ShardId,
};

const LEFT_MS: u64 = 9_000_000_000;

fn history() -> QueueId {
    A.retention_queue(RetentionQueue::History)
}

fn retain(first: Sequence, count: u16) -> Op {
    Op::Retain(Box::new(Retain {
        to: history(),
        first,
        count,
        left_ms: LEFT_MS,
        deliveries: 3,
        overlay: *overlay("outcome"),
    }))
}

fn entries<S: StoreUnderTest>(store: &mut S, queue: QueueId) -> Vec<RecoveredEntry> {
    load_entries(
        store,
        0,
        LoadEntries {
            queue,
            level: Retain::LEVEL,
            first: 0,
            last: Retain::RESERVED,
            count: 100,
        },
    )
}

/// Copies of all priorities load in their original order, and only a volatile one ends with the run.
pub fn a_retained_copy_keeps_its_head_and_outlives_its_queue<S: StoreUnderTest>(make: Make<'_, S>) {
    let stated = HeadFlags::PERSISTENT.with(HeadFlags::PRIORITY_SAID);
    let delayed = stated.with(HeadFlags::DELAYED);
    let heads = [
        (4, LEFT_MS, stated),
        (9, LEFT_MS - 7, stated),
        (0, 1_000, stated),
        (200, LEFT_MS + 5, delayed),
        (3, 2 * LEFT_MS, delayed),
    ]
    .map(|(priority, arrived_ms, flags)| Head {
        arrived_ms,
        flags,
        ..head(priority)
    });

    let mut store = with_queues(make, 1);
    let mut build = Build::default().op(Retain::create(history()));
    for (sequence, head) in (0..).zip(heads) {
        build = build.enqueue_at(A, sequence, head, &[sequence as u8; 300], false);
    }
    build
        .enqueue_at(A, 5, head(4), b"volatile", true)
        .submit(&mut store, 0);
    Build::default()
        .op(retain(1, 2))
        .op(retain(0, 7))
        .op(Op::QueueDelete { id: A })
        .submit(&mut store, 0);
    store.settle();
    assert_eq!(entries(&mut store, history()).len(), 6);

    let mut store = store.crash(1, 0);
    assert_eq!(
        recover(&mut store, 1).next_queue,
        B.0 + 1,
        "a retention queue uses up no id"
    );
    let expected =
        Vec::from_iter((0..5).map(|sequence| (sequence, [sequence as u8; 300].to_vec())));
    assert_eq!(bodies(&mut store, 1, history(), Retain::LEVEL), expected);
    for (copy, head) in entries(&mut store, history()).into_iter().zip(heads) {
        assert_eq!(copy.head, Retain::stored_head(head, LEFT_MS));
        assert_eq!(Retain::original_head(copy.head), Head { ttl_ms: 0, ..head });
        assert_eq!(
            (copy.deliveries, copy.overlay),
            (3, Some(overlay("outcome")))
        );
    }
}

/// After any crash, a message is either in its queue or retained.
pub fn every_removal_is_atomic_with_its_copy<S: StoreUnderTest>(make: Make<'_, S>) {
    for seed in 0..4 {
        let mut store = with_queues(make, 1);
        (0..4)
            .fold(Build::default(), |build, sequence| {
                build.enqueue(A, sequence, b"body")
            })
            .prepare_all(1, &[(A, part(&[remove(0)]))])
            .submit(&mut store, 0);
        store.settle();

        let copy = |sequence| Build::default().op(retain(sequence, 1));
        let key = |queue| EntryKey { queue, sequence: 2 };
        copy(0).decide(xid(1), true, &[], 0).submit(&mut store, 0);
        store.settle();
        copy(1).acknowledge(A, 1).submit(&mut store, 0);
        copy(2).op(relocate(key(A), key(B))).submit(&mut store, 0);
        copy(3)
            .commit_all(2, &[(A, part(&[remove(3)]))])
            .submit(&mut store, 0);
        if seed == 0 {
            store.settle();
        }

        let mut store = store.crash(1, seed);
        recover(&mut store, 1);
        let retained = bodies(&mut store, 1, history(), Retain::LEVEL);
        assert!(seed > 0 || retained.len() == 4, "{retained:?}");
        let all = [retained, bodies(&mut store, 1, A, 4)].concat();
        assert_eq!(
            all,
            [0, 1, 2, 3].map(|sequence| (sequence, b"body".to_vec())),
            "seed {seed}"
        );
    }
}

/// A copy keeps its body when it gets another outcome, in its retention queue or in another one.
pub fn a_retained_copy_moves_to_another_retention_queue<S: StoreUnderTest>(make: Make<'_, S>) {
    let mut store = with_queues(make, 1);
    let undo = A.retention_queue(RetentionQueue::Undo);
    Build::default()
        .enqueue(A, 0, b"zero")
        .enqueue(A, 1, b"one")
        .op(retain(0, 2))
        .op(Op::QueueDelete { id: A })
        .submit(&mut store, 0);
    store.settle();

    let key = |queue, sequence| EntryKey { queue, sequence };
    Build::default()
        .op(Op::Redeliver {
            entry: key(history(), 0),
            deliveries: 3,
            attempts: 0,
            overlay: Some(overlay("corrected")),
        })
        .op(Retain::create(undo))
        .op(Op::Relocate {
            from: key(history(), 1),
            to: key(undo, 1),
            head: Retain::stored_head(head(4), LEFT_MS),
            deliveries: 3,
            attempts: 0,
            overlay: overlay("corrected"),
        })
        .submit(&mut store, 0);
    store.settle();

    let mut store = store.crash(1, 0);
    recover(&mut store, 1);
    for (queue, sequence, body) in [(history(), 0, "zero"), (undo, 1, "one")] {
        assert_eq!(
            bodies(&mut store, 1, queue, Retain::LEVEL),
            [(sequence, body.as_bytes().to_vec())]
        );
        assert_eq!(
            entries(&mut store, queue)[0].overlay,
            Some(overlay("corrected"))
        );
    }
}

/// The file of a large message lasts until its copy is removed.
pub fn a_retained_copy_keeps_its_file<S: StoreUnderTest>(make: Make<'_, S>) {
    let mut store = with_queues(make, 1);
    let id = LargeId(5);
    let file = Bytes::from_static(b"file");
    for step in [
        LargeOp::Begin { id },
        LargeOp::Chunk {
            id,
            bytes: file.clone(),
        },
        LargeOp::End { id },
    ] {
        store.handle(ShardId(0)).large(step);
    }
    store.settle();
    let content = Stored::Large { id, length: 4 };
    Build::default()
        .op(Op::Enqueue {
            queue: A,
            sequence: 0,
            head: head(4),
            content,
            volatile: false,
        })
        .op(retain(0, 1))
        .submit(&mut store, 0);

    for (queue, bytes) in [(A, Some(file)), (history(), None)] {
        Build::default().acknowledge(queue, 0).submit(&mut store, 0);
        store.settle();
        store.handle(ShardId(0)).load_large(LoadLarge {
            token: 1,
            id,
            offset: 0,
            length: 4,
        });
        store.settle();
        assert!(
            events(&mut store, 0).contains(&Event::LargeLoaded { token: 1, bytes }),
            "after the removal from {queue}"
        );

        store = store.restart(1);
        recover(&mut store, 1);
    }
}
