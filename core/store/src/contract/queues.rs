//! Rules for queues: their ids, sequence numbers, settings and deletion.

use super::found::{FoundQueue, recover};
use super::{A, B, Build, Make, StoreUnderTest, bodies, name, with_queues};
use crate::{Op, RESERVE};
use alloc::vec::Vec;
use packhorse_model::{OnFull, QueueId, QueueLimits, QueueSettings};

/// Each startup gives a queue sequence numbers above all earlier reservations. A reservation counts
/// once it is durable.
pub fn numbers_jump_at_each_start<S: StoreUnderTest>(make: Make<'_, S>) {
    let mut store = with_queues(make, 1);
    for start in 1..4u64 {
        store = if start % 2 == 0 {
            store.restart(1)
        } else {
            store.crash(1, start)
        };
        let found = recover(&mut store, 1);
        let FoundQueue { next, reserved, .. } = found.queues[&A];
        assert_eq!(
            (next, reserved),
            (start * RESERVE, (start + 1) * RESERVE),
            "start {start}"
        );
    }

    Build::default()
        .op(Op::Reserve {
            queue: A,
            up_to: 9 * RESERVE,
        })
        .submit(&mut store, 0);
    store.settle();
    let mut store = store.crash(1, 9);
    let found = recover(&mut store, 1);
    assert_eq!(
        (found.queues[&A].next, found.queues[&A].reserved),
        (9 * RESERVE, 10 * RESERVE)
    );
    assert_eq!(
        (found.queues[&B].next, found.queues[&B].reserved),
        (4 * RESERVE, 5 * RESERVE)
    );
}

/// The next queue id never decreases, even if the queue with the highest id is deleted.
pub fn queue_ids_are_not_used_again<S: StoreUnderTest>(make: Make<'_, S>) {
    let mut store = with_queues(make, 2);
    Build::default()
        .queue(QueueId(20), "c")
        .submit(&mut store, 0);
    Build::default()
        .op(Op::QueueDelete { id: QueueId(20) })
        .submit(&mut store, 0);

    let mut store = store.restart(2);
    let found = recover(&mut store, 2);
    assert_eq!(found.queues.keys().copied().collect::<Vec<_>>(), [A, B]);
    assert_eq!(found.next_queue, 21);

    let mut store = store.crash(2, 0);
    assert_eq!(
        recover(&mut store, 2).next_queue,
        21,
        "the next start knows it, too"
    );
}

/// Transient queues are created in any order, and do not raise the lowest free id.
pub fn transient_queues_use_no_ordinary_ids<S: StoreUnderTest>(make: Make<'_, S>) {
    let mut store = with_queues(make, 1);
    let first = QueueId::FIRST_TRANSIENT;
    let second = QueueId(QueueId::FIRST_TRANSIENT.0 + 1);
    Build::default()
        .queue(second, "t2")
        .queue(first, "t1")
        .queue(QueueId(20), "c")
        .submit(&mut store, 0);
    store.settle();

    let mut store = store.crash(1, 0);
    assert_eq!(recover(&mut store, 1).next_queue, 21);
    Build::default()
        .op(Op::QueueDelete { id: first })
        .op(Op::QueueDelete { id: second })
        .submit(&mut store, 0);
    let found = recover(&mut store.restart(1), 1);
    assert_eq!((found.queues.len(), found.next_queue), (3, 21));
}

/// A queue is recovered with its original name and its latest settings.
pub fn settings_change<S: StoreUnderTest>(make: Make<'_, S>) {
    let mut store = with_queues(make, 1);
    let limits = QueueLimits {
        max_messages: Some(3),
        max_bytes: Some(1 << 40),
        on_full: OnFull::Reject,
    };
    let dead_letter = Some(name("grüße/€"));
    let settings = QueueSettings {
        default_durable: false,
        delivery_limit: 3,
        dead_letter,
        limits,
    };
    Build::default()
        .op(Op::QueueChange {
            id: A,
            settings: settings.clone(),
        })
        .submit(&mut store, 0);

    let mut store = store.restart(1);
    let found = recover(&mut store, 1);
    assert_eq!(
        (&found.queues[&A].name, &found.queues[&A].settings),
        (&name("a"), &settings)
    );
    assert_eq!(found.queues[&B].settings, QueueSettings::default());
}

/// Deleting a queue deletes its entries. A new queue with the same name is unrelated to it.
pub fn a_deleted_queue_takes_its_entries<S: StoreUnderTest>(make: Make<'_, S>) {
    let mut store = with_queues(make, 1);
    Build::default()
        .enqueue(A, 0, b"x")
        .enqueue(B, 0, b"y")
        .submit(&mut store, 0);
    Build::default()
        .op(Op::QueueDelete { id: A })
        .submit(&mut store, 0);
    Build::default()
        .queue(QueueId(12), "a")
        .enqueue(QueueId(12), 5, b"z")
        .submit(&mut store, 0);
    store.settle();

    let mut store = store.crash(1, 0);
    let found = recover(&mut store, 1);
    assert_eq!(
        found.queues.keys().copied().collect::<Vec<_>>(),
        [B, QueueId(12)]
    );
    assert_eq!(
        found
            .entries
            .keys()
            .map(|key| (key.queue, key.sequence))
            .collect::<Vec<_>>(),
        [(B, 0), (QueueId(12), 5)]
    );
    assert_eq!(bodies(&mut store, 1, QueueId(12), 4), [(5, b"z".to_vec())]);
}
