//! Rules for dispatch marks, suspects and crash blame
//! (`docs/formats/journal.md`, "Marks and suspects").

use super::{A, B, Build, Make, StoreUnderTest, recover, relocate, with_queues};
use crate::{BLAME_MS, Op, PASSED, RESERVE};
use alloc::vec;
use alloc::vec::Vec;
use packhorse_model::{EntryKey, Sequence, ShardId};

/// Recovers the store and returns the sequence number, delivery count and blame of each entry in
/// queue A.
fn suspects<S: StoreUnderTest>(store: &mut S) -> Vec<(Sequence, u32, Option<u32>)> {
    let found = recover(store, 1);
    let (own, others): (Vec<_>, Vec<_>) = found
        .entries
        .values()
        .partition(|entry| entry.key.queue == A);
    assert!(
        others.iter().all(|entry| entry.suspect.is_none()),
        "nothing is marked in another queue"
    );
    own.into_iter()
        .map(|entry| {
            (
                entry.key.sequence,
                entry.deliveries,
                entry.suspect.map(|blame| blame.0),
            )
        })
        .collect()
}

/// A crash makes exactly the entries in a marked range suspects and raises their delivery count,
/// whether they were stored before or after the mark. This happens once: another crash, or a new
/// dispatch mark over the range, does not change them.
pub fn a_mark_makes_suspects_of_its_range_once<S: StoreUnderTest>(make: Make<'_, S>) {
    let mut store = with_queues(make, 1);
    Build::default()
        .enqueue(A, 255, b"x")
        .enqueue(A, 256, b"x")
        .submit(&mut store, 0);
    Build::default()
        .op(Op::DispatchMark {
            queue: A,
            first: 256,
            count: 256,
        })
        .submit(&mut store, 0);
    Build::default()
        .enqueue(A, 511, b"x")
        .enqueue(A, 512, b"x")
        .enqueue(B, 300, b"x")
        .submit(&mut store, 0);
    store.settle();

    let mut store = store.crash(1, 0);
    let expected = [
        (255, 0, None),
        (256, 1, Some(0)),
        (511, 1, Some(0)),
        (512, 0, None),
    ];
    assert_eq!(suspects(&mut store), expected);

    let mut store = store.crash(1, 1);
    assert_eq!(suspects(&mut store), expected);

    Build::default()
        .op(Op::DispatchMark {
            queue: A,
            first: 256,
            count: 512,
        })
        .submit(&mut store, 0);
    store.settle();
    let mut store = store.crash(1, 2);
    assert_eq!(
        suspects(&mut store),
        [
            (255, 0, None),
            (256, 1, Some(0)),
            (511, 1, Some(0)),
            (512, 1, Some(0))
        ]
    );
}

fn exact(first: Sequence, last: Sequence, at_ms: u64) -> Op {
    Op::ExactMark {
        queue: A,
        first,
        last,
        at_ms,
    }
}

/// Creates a store whose queue A has suspects 0 to 9 and the ordinary entry 300.
fn with_suspects<S: StoreUnderTest>(make: Make<'_, S>) -> S {
    let mut store = with_queues(make, 1);
    let mut build = Build::default()
        .op(Op::DispatchMark {
            queue: A,
            first: 0,
            count: 256,
        })
        .enqueue(A, 300, b"x");
    for n in 0..10 {
        build = build.enqueue(A, n, b"x");
    }
    build.submit(&mut store, 0);
    store.settle();

    let mut store = store.crash(1, 3);
    let found = suspects(&mut store);
    assert!(
        found[..10]
            .iter()
            .all(|(_, deliveries, crashes)| (*deliveries, *crashes) == (1, Some(0)))
    );
    assert_eq!(found[10], (300, 0, None));
    store
}

/// A crash soon after an exact mark is blamed on the suspects that the mark covers. A later crash
/// without such a mark resets their counts. An entry that is acknowledged, returned or moved is no
/// longer a suspect.
pub fn an_exact_mark_names_what_is_blamed<S: StoreUnderTest>(make: Make<'_, S>) {
    let mut store = with_suspects(make);
    let now_ms = store.handle(ShardId(0)).started_at_ms();
    let key = |sequence| EntryKey { queue: A, sequence };
    Build::default()
        .op(exact(0, 0, now_ms))
        .op(exact(2, 6, now_ms))
        .op(exact(300, 300, now_ms))
        .submit(&mut store, 0);
    Build::default().acknowledge(A, 3).submit(&mut store, 0);
    let back = Op::Redeliver {
        entry: key(4),
        deliveries: 1,
        attempts: 0,
        overlay: None,
    };
    let moved = EntryKey {
        queue: B,
        sequence: 7,
    };
    Build::default()
        .op(back)
        .op(relocate(key(5), moved))
        .submit(&mut store, 0);
    store.settle();

    let mut store = store.crash(1, 4);
    let untouched = [
        (7, 1, Some(0)),
        (8, 1, Some(0)),
        (9, 1, Some(0)),
        (300, 0, None),
    ];
    let first = [
        (0, 1, Some(1)),
        (1, 1, Some(0)),
        (2, 1, Some(1)),
        (4, 1, None),
        (6, 1, Some(1)),
    ];
    assert_eq!(suspects(&mut store), [&first[..], &untouched].concat());

    // Mark 0 again, and mark 1 twice as if it were dispatched twice. Leave 2 and 6 unmarked.
    let now_ms = store.handle(ShardId(0)).started_at_ms();
    Build::default()
        .op(exact(0, 1, now_ms))
        .submit(&mut store, 0);
    Build::default()
        .op(exact(1, 1, now_ms))
        .submit(&mut store, 0);
    store.settle();
    let mut store = store.crash(1, 5);
    let second = [
        (0, 1, Some(2)),
        (1, 1, Some(1)),
        (2, 1, Some(0)),
        (4, 1, None),
        (6, 1, Some(0)),
    ];
    assert_eq!(suspects(&mut store), [&second[..], &untouched].concat());

    // An immediate further crash resets all blame counts and changes nothing else.
    let mut store = store.crash(1, 6);
    let third =
        second.map(|(sequence, deliveries, crashes)| (sequence, deliveries, crashes.map(|_| 0)));
    assert_eq!(suspects(&mut store), [&third[..], &untouched].concat());
}

/// A suspect that has passed its isolation period is neither blamed nor cleared. Its blame count is
/// capped at one, and the crash is counted separately.
pub fn one_that_has_passed_keeps_its_count<S: StoreUnderTest>(make: Make<'_, S>) {
    let mut store = with_suspects(make);
    let passed = 1 << 16;
    let expected = [
        [1, 1, 1],
        [2, 2, 1 | passed],
        [3, 1 | passed, 1 | (passed << 1)],
        [0, 0, 1 | (3 * passed)],
    ];

    for (crash, counts) in expected.into_iter().enumerate() {
        let now_ms = store.handle(ShardId(0)).started_at_ms();
        let passes = |first| [exact(first, 2, now_ms), exact(first, 2, now_ms | PASSED)];
        let ops = match crash {
            0 => vec![exact(0, 2, now_ms)],
            1 => [vec![exact(0, 1, now_ms)], passes(2).into()].concat(),
            2 => [vec![exact(0, 0, now_ms)], passes(1).into()].concat(),
            _ => passes(2).into(),
        };
        ops.into_iter()
            .fold(Build::default(), Build::op)
            .submit(&mut store, 0);
        store.settle();
        store = store.crash(1, crash as u64);
        let found: Vec<u32> = suspects(&mut store)[..3]
            .iter()
            .map(|(.., blame)| blame.unwrap_or(99))
            .collect();
        assert_eq!(found, counts, "crash {crash}");
    }
}

/// A crash ten seconds or more after an exact mark is not blamed on the suspect, even if the store
/// was idle meanwhile.
pub fn an_exact_mark_of_some_age_blames_nobody<S: StoreUnderTest>(make: Make<'_, S>) {
    let mut store = with_suspects(make);
    let now_ms = store.handle(ShardId(0)).started_at_ms();
    Build::default()
        .op(exact(0, 0, now_ms))
        .submit(&mut store, 0);
    store.settle();
    if !store.pass(9_000) {
        return;
    }

    Build::default()
        .op(exact(1, 1, now_ms + 9_000))
        .submit(&mut store, 0);
    store.settle();
    store.pass(BLAME_MS - 9_000 + 100);
    let mut store = store.crash(1, 5);
    assert_eq!(
        suspects(&mut store)[..3],
        [(0, 1, Some(0)), (1, 1, Some(1)), (2, 1, Some(0))]
    );

    let now_ms = store.handle(ShardId(0)).started_at_ms();
    Build::default()
        .op(exact(1, 1, now_ms))
        .submit(&mut store, 0);
    store.settle();
    store.pass(3_600_000);
    let mut store = store.crash(1, 5);
    assert_eq!(
        suspects(&mut store)[..3],
        [(0, 1, Some(0)), (1, 1, Some(0)), (2, 1, Some(0))]
    );
}

/// A graceful shutdown clears all suspects. Entries under either kind of mark are still flagged as
/// redelivered.
pub fn a_stop_in_order_clears_all_suspects<S: StoreUnderTest>(make: Make<'_, S>) {
    let mut store = with_suspects(make);
    let now_ms = store.handle(ShardId(0)).started_at_ms();
    // `RESERVE` is the first sequence number of this run.
    let build = Build::default()
        .op(exact(0, 1, now_ms))
        .enqueue(A, RESERVE, b"x");
    build
        .op(Op::DispatchMark {
            queue: A,
            first: RESERVE,
            count: 256,
        })
        .submit(&mut store, 0);

    let mut store = store.restart(1);
    let found = suspects(&mut store);
    assert!(
        found.iter().all(|(.., crashes)| crashes.is_none()),
        "{found:?}"
    );
    let deliveries: Vec<u32> = found.iter().map(|(_, deliveries, _)| *deliveries).collect();
    assert_eq!(deliveries, [1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 0, 1]);

    // The shutdown cleared all marks, so another restart and a crash change nothing.
    let mut store = store.restart(1).crash(1, 2);
    assert_eq!(suspects(&mut store), found);
}

/// Clearing a queue's marks removes its earlier marks, and does not affect later marks or other
/// queues.
pub fn cleared_marks_flag_nothing<S: StoreUnderTest>(make: Make<'_, S>) {
    let mut store = with_queues(make, 1);
    let mark = |queue, first, count| Op::DispatchMark {
        queue,
        first,
        count,
    };
    let build = Build::default()
        .enqueue(A, 1, b"x")
        .enqueue(A, 2, b"x")
        .enqueue(B, 1, b"x");
    build
        .op(mark(A, 0, 256))
        .op(mark(B, 0, 256))
        .submit(&mut store, 0);
    store.settle();

    Build::default()
        .op(Op::ClearMarks { queue: A })
        .op(mark(A, 2, 1))
        .submit(&mut store, 0);
    let found = recover(&mut store.restart(1), 1);
    let counts: Vec<_> = found
        .entries
        .values()
        .map(|entry| (entry.key.queue, entry.key.sequence, entry.deliveries))
        .collect();
    assert_eq!(counts, [(A, 1, 0), (A, 2, 1), (B, 1, 1)]);
}

/// However many restarts find an entry marked, its delivery count exceeds its attempt count by only
/// one.
pub fn starts_add_one_delivery_in_all<S: StoreUnderTest>(make: Make<'_, S>) {
    let mut store = with_queues(make, 1);
    let failed = Op::Redeliver {
        entry: EntryKey {
            queue: A,
            sequence: 2,
        },
        deliveries: 3,
        attempts: 3,
        overlay: None,
    };
    Build::default()
        .enqueue(A, 1, b"x")
        .enqueue(A, 2, b"x")
        .op(failed)
        .submit(&mut store, 0);

    for _ in 0..3 {
        Build::default()
            .op(Op::DispatchMark {
                queue: A,
                first: 0,
                count: 256,
            })
            .submit(&mut store, 0);
        store = store.restart(1);
        assert_eq!(suspects(&mut store), [(1, 1, None), (2, 4, None)]);
    }
}
