//! Rules for entries: enqueuing, acknowledging, redelivering, relocating and loading them.

use super::found::recover;
use super::{
    A, B, Build, Make, StoreUnderTest, bodies, dead_letter, events, head, load, overlay, relocate,
    with_queues,
};
use crate::{Event, Load, Loaded, Op, RESERVE};
use alloc::boxed::Box;
use alloc::format;
use alloc::vec;
use alloc::vec::Vec;
use packhorse_model::{Content, ContentFormat, EntryKey, Head, HeadFlags, Sequence, ShardId};

/// An entry is recovered with the head, content and length that were stored.
pub fn entries_come_back_as_they_were<S: StoreUnderTest>(make: Make<'_, S>) {
    let mut store = with_queues(make, 1);
    let heads: Vec<Head> = (0..12u8)
        .map(|n| Head {
            arrived_ms: u64::from(n) << 40,
            ttl_ms: u32::from(n) * 1_000_000,
            message_format: u32::MAX - u32::from(n),
            priority: n * 23,
            flags: HeadFlags(HeadFlags::PERSISTENT.0 | (n % 8)),
            format: if n % 3 == 1 {
                ContentFormat::OpenWire
            } else {
                ContentFormat::Amqp10
            },
        })
        .collect();
    let body = |n: usize| -> Vec<u8> { (0..n * n * 100).map(|i| (i * 7 + n) as u8).collect() };
    let mut build = Build::default();
    for (n, head) in heads.iter().enumerate() {
        build = build.enqueue_at(A, n as u64, *head, &body(n), false);
    }
    build.submit(&mut store, 0);

    let mut store = store.restart(1);
    let found = recover(&mut store, 1);
    for (n, head) in heads.iter().enumerate() {
        let entry = found.entry(A, n as u64);
        assert_eq!(
            (entry.head, entry.content.length()),
            (*head, body(n).len() as u64)
        );
        assert!(
            matches!(entry.content, Content::Body(resident) if resident.buffer == 0),
            "a recovered body is not in memory"
        );
        assert_eq!(
            (
                entry.deliveries,
                entry.attempts,
                entry.suspect,
                &entry.overlay
            ),
            (0, 0, None, &None)
        );
    }

    for level in 0..10 {
        for (sequence, bytes) in bodies(&mut store, 1, A, level) {
            assert_eq!(
                heads[sequence as usize].level(),
                level,
                "a load is of one level"
            );
            assert_eq!(bytes, body(sequence as usize));
        }
    }
}

/// Acknowledgements remove exactly the entries in their ranges, in any order.
pub fn acknowledged_is_gone<S: StoreUnderTest>(make: Make<'_, S>) {
    let mut store = with_queues(make, 1);
    let mut build = Build::default();
    for n in 0..40 {
        build = build.enqueue(A, n, b"x").enqueue(B, n, b"y");
    }
    build.submit(&mut store, 0);

    // Acknowledge single entries out of order, a range with unused numbers, and an entry in the
    // batch that enqueues it.
    Build::default()
        .acknowledge(A, 7)
        .acknowledge(A, 3)
        .acknowledge(A, 4)
        .submit(&mut store, 0);
    Build::default()
        .op(Op::Acknowledge {
            queue: A,
            first: 30,
            last: 1000,
        })
        .submit(&mut store, 0);
    Build::default()
        .enqueue(A, 2000, b"z")
        .acknowledge(A, 2000)
        .enqueue(A, 2001, b"z")
        .submit(&mut store, 0);
    store.settle();

    let expected: Vec<Sequence> = (0..30)
        .filter(|n| ![3, 4, 7].contains(n))
        .chain([2001])
        .collect();
    let loaded: Vec<Sequence> = bodies(&mut store, 1, A, 4)
        .into_iter()
        .map(|(sequence, _)| sequence)
        .collect();
    assert!(
        expected.iter().all(|sequence| loaded.contains(sequence)),
        "what lives can be loaded"
    );

    let mut store = store.crash(1, 3);
    let found = recover(&mut store, 1);
    assert_eq!(found.sequences(A), expected);
    assert_eq!(
        found.sequences(B).len(),
        40,
        "another queue keeps its entries"
    );
}

/// The latest delivery and attempt counts apply, and an overlay stays until another replaces it.
pub fn redeliver_keeps_numbers_and_overlay<S: StoreUnderTest>(make: Make<'_, S>) {
    let mut store = with_queues(make, 1);
    let redeliver = |sequence, deliveries, attempts, overlay| Op::Redeliver {
        entry: EntryKey { queue: A, sequence },
        deliveries,
        attempts,
        overlay,
    };
    let mut build = Build::default();
    for n in 0..4 {
        build = build.enqueue(A, n, b"x");
    }
    build
        .op(redeliver(1, 1, 1, Some(overlay("old"))))
        .submit(&mut store, 0);
    Build::default()
        .op(redeliver(1, 2, 1, None))
        .submit(&mut store, 0);
    Build::default()
        .op(redeliver(2, 70_000, 3, Some(overlay("first"))))
        .submit(&mut store, 0);
    Build::default()
        .op(redeliver(2, 70_001, 4, Some(overlay("second"))))
        .submit(&mut store, 0);
    Build::default()
        .op(redeliver(3, 1, 1, None))
        .acknowledge(A, 3)
        .submit(&mut store, 0);

    let mut store = store.restart(1);
    let found = recover(&mut store, 1);
    let facts = |sequence| {
        let entry = found.entry(A, sequence);
        (
            entry.deliveries,
            entry.attempts,
            entry
                .overlay
                .as_ref()
                .map(|overlay| overlay.annotations.to_vec()),
        )
    };
    assert_eq!(facts(0), (0, 0, None));
    assert_eq!(facts(1), (2, 1, Some(b"old".to_vec())));
    assert_eq!(facts(2), (70_001, 4, Some(b"second".to_vec())));
    assert_eq!(found.sequences(A), [0, 1, 2]);

    let mut store = store.crash(1, 0);
    assert_eq!(
        recover(&mut store, 1).entries,
        found.entries,
        "the next start finds the same"
    );
}

/// One record moves an entry with its body to a queue on another shard.
pub fn relocate_moves_by_reference_across_shards<S: StoreUnderTest>(make: Make<'_, S>) {
    let mut store = with_queues(make, 2);
    let from = EntryKey {
        queue: A,
        sequence: 1,
    };
    let to = EntryKey {
        queue: B,
        sequence: 77,
    };
    let build = Build::default()
        .enqueue(A, 0, b"zero")
        .enqueue(A, 1, &[b'1'; 5000])
        .enqueue(A, 2, b"two");
    build.submit(&mut store, A.owner(2).0);
    store.settle();

    Build::default()
        .op(relocate(from, to))
        .submit(&mut store, A.owner(2).0);
    store.settle();
    assert_eq!(
        bodies(&mut store, 2, B, 9),
        [(77, vec![b'1'; 5000])],
        "the new owner can load it in the same run"
    );

    let mut store = store.crash(2, 5);
    let found = recover(&mut store, 2);
    assert_eq!(found.sequences(A), [0, 2]);
    let there = found.entry(B, 77);
    assert_eq!(
        (there.head, there.deliveries, there.attempts, there.suspect),
        (head(9), 2, 1, None)
    );
    assert_eq!(there.overlay, Some(dead_letter(1)));
    assert_eq!(bodies(&mut store, 2, B, 9), [(77, vec![b'1'; 5000])]);

    // Acknowledging the entry in the target queue removes it permanently.
    Build::default()
        .acknowledge(B, 77)
        .submit(&mut store, B.owner(2).0);
    let mut store = store.restart(2);
    assert_eq!(recover(&mut store, 2).sequences(B), [0u64; 0]);
}

/// After any crash, a relocated entry is in exactly one of the two queues.
pub fn a_relocated_entry_is_in_one_place_at_any_crash<S: StoreUnderTest>(make: Make<'_, S>) {
    for seed in 0..12 {
        let mut store = with_queues(make, 2);
        let shard = A.owner(2).0;
        let mut build = Build::default();
        for n in 0..8 {
            build = build.enqueue(A, n, format!("{n}").as_bytes());
        }
        build.submit(&mut store, shard);
        store.settle();

        for n in 0..8 {
            let from = EntryKey {
                queue: A,
                sequence: n,
            };
            let to = EntryKey {
                queue: B,
                sequence: 100 + n,
            };
            Build::default()
                .op(relocate(from, to))
                .submit(&mut store, shard);
        }

        let mut store = store.crash(2, seed);
        let found = recover(&mut store, 2);
        let moved = found.sequences(B).len() as u64;
        assert_eq!(found.sequences(B), (100..100 + moved).collect::<Vec<_>>());
        assert_eq!(
            found.sequences(A),
            (moved..8).collect::<Vec<_>>(),
            "in one place (seed {seed})"
        );
        for (sequence, body) in bodies(&mut store, 2, B, 9) {
            assert_eq!(body, format!("{}", sequence - 100).as_bytes());
        }
    }
}

/// A load returns the live entries of one level in ascending order without gaps. It respects its
/// limits but returns at least one entry.
pub fn loads_are_ascending_complete_and_of_one_level<S: StoreUnderTest>(make: Make<'_, S>) {
    let mut store = with_queues(make, 1);
    for n in 0..30u64 {
        let level = if n % 3 == 0 { 9 } else { 0 };
        let body = vec![n as u8; 100];
        Build::default()
            .enqueue_at(A, n, head(level), &body, false)
            .submit(&mut store, 0);
    }
    store.settle();

    let ask = |from, count, bytes| Load {
        queue: A,
        level: 9,
        from,
        count,
        bytes,
    };
    let sequences = |loaded: Box<Loaded>| {
        loaded
            .bodies
            .iter()
            .map(|body| body.sequence)
            .collect::<Vec<_>>()
    };
    assert_eq!(
        sequences(load(&mut store, 1, ask(0, 100, 1 << 20))),
        (0..30).step_by(3).collect::<Vec<_>>()
    );
    assert_eq!(
        sequences(load(&mut store, 1, ask(4, 2, 1 << 20))),
        [6, 9],
        "at most count, from the first at or above"
    );
    assert_eq!(
        sequences(load(&mut store, 1, ask(0, 100, 350))),
        [0, 3, 6],
        "at most bytes"
    );
    assert_eq!(
        sequences(load(&mut store, 1, ask(0, 100, 1))),
        [0],
        "at least one"
    );
    assert_eq!(
        sequences(load(&mut store, 1, ask(28, 100, 1 << 20))),
        [0u64; 0],
        "nothing is above"
    );

    // After a restart, a load returns both recovered and new entries.
    let mut store = store.restart(1);
    recover(&mut store, 1);
    Build::default()
        .enqueue_at(A, RESERVE + 5, head(9), b"new", false)
        .submit(&mut store, 0);
    store.settle();
    let all = sequences(load(&mut store, 1, ask(20, 100, 1 << 20)));
    assert_eq!(all, [21, 24, 27, RESERVE + 5]);

    // Concurrent loads are all answered. They may omit an entry that was just acknowledged.
    Build::default().acknowledge(A, 21).submit(&mut store, 0);
    store.handle(ShardId(0)).load(ask(0, 2, 1 << 20));
    store.handle(ShardId(0)).load(Load {
        level: 0,
        ..ask(0, 2, 1 << 20)
    });
    store.settle();
    let answers = events(&mut store, 0)
        .into_iter()
        .filter(|event| matches!(event, Event::Loaded(_)))
        .count();
    assert_eq!(answers, 2);
}

/// A volatile entry can be loaded in the run that stored it, but is never recovered.
pub fn volatile_is_skipped<S: StoreUnderTest>(make: Make<'_, S>) {
    let mut store = with_queues(make, 1);
    let passing = Head {
        flags: HeadFlags::default(),
        ..head(4)
    };
    let build = Build::default()
        .enqueue_at(A, 0, passing, b"passes", true)
        .enqueue(A, 1, b"stays");
    build
        .enqueue_at(A, 2, passing, b"moves", true)
        .submit(&mut store, 0);
    store.settle();
    let all = bodies(&mut store, 1, A, 4);
    assert_eq!(
        all,
        [
            (0, b"passes".to_vec()),
            (1, b"stays".to_vec()),
            (2, b"moves".to_vec())
        ]
    );

    let from = EntryKey {
        queue: A,
        sequence: 2,
    };
    let to = EntryKey {
        queue: B,
        sequence: 0,
    };
    Build::default()
        .op(relocate(from, to))
        .submit(&mut store, 0);
    store.settle();
    assert_eq!(bodies(&mut store, 1, B, 9), [(0, b"moves".to_vec())]);

    let mut store = store.restart(1);
    let found = recover(&mut store, 1);
    assert_eq!(found.sequences(A), [1]);
    assert_eq!(
        found.sequences(B),
        [0u64; 0],
        "it stays volatile where it moved"
    );
}
