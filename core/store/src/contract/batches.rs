//! Rules for batches: their tickets, their order, and what a crash leaves of them.

use super::found::recover;
use super::{A, B, Build, Make, StoreUnderTest, bodies, events, with_queues};
use crate::memory::mix;
use crate::{Event, Ticket};
use alloc::format;
use alloc::vec::Vec;
use packhorse_model::ShardId;

/// Each shard numbers its own tickets, and the durable ticket rises monotonically to the last one.
pub fn tickets_count_by_one_and_durable_is_a_prefix<S: StoreUnderTest>(make: Make<'_, S>) {
    let mut store = with_queues(make, 2);
    for shard in 0..2u16 {
        let first = store.handle(ShardId(shard)).next_ticket();
        assert_eq!(first, Ticket(2 - u64::from(shard)));
        let mut durable = Ticket(first.0 - 1);
        for n in 0..20u64 {
            let queue = if A.owner(2) == ShardId(shard) { A } else { B };
            assert_eq!(
                store.handle(ShardId(shard)).next_ticket(),
                Ticket(first.0 + n)
            );
            let ticket = Build::default()
                .enqueue(queue, n, b"x")
                .submit(&mut store, shard);
            assert_eq!(ticket, Ticket(first.0 + n));
            for event in events(&mut store, shard) {
                let Event::Durable { up_to } = event else {
                    panic!("nothing else was asked for: {event:?}")
                };
                assert!(
                    durable < up_to && up_to <= ticket,
                    "durable ascends, and never runs ahead"
                );
                durable = up_to;
            }
        }

        store.settle();
        for event in events(&mut store, shard) {
            let Event::Durable { up_to } = event else {
                panic!("nothing else was asked for: {event:?}")
            };
            assert!(durable < up_to, "durable ascends");
            durable = up_to;
        }
        assert_eq!(
            durable,
            Ticket(first.0 + 19),
            "everything submitted becomes durable"
        );
        assert_eq!(store.handle(ShardId(shard)).unflushed_bytes(), 0);
    }
}

/// Batches that were reported durable survive a crash.
pub fn what_is_settled_survives_a_crash<S: StoreUnderTest>(make: Make<'_, S>) {
    let mut store = with_queues(make, 1);
    for n in 0..50 {
        Build::default()
            .enqueue(A, n, format!("body {n}").as_bytes())
            .submit(&mut store, 0);
    }
    store.settle();

    let mut store = store.crash(1, 1);
    let found = recover(&mut store, 1);
    assert_eq!(found.sequences(A), (0..50).collect::<Vec<_>>());
    assert_eq!(store.handle(ShardId(0)).run(), 2);
    assert_eq!(
        store.handle(ShardId(0)).next_ticket(),
        Ticket(1),
        "tickets begin anew in each run"
    );
    for (sequence, body) in bodies(&mut store, 1, A, 4) {
        assert_eq!(body, format!("body {sequence}").as_bytes());
    }
}

/// A crash keeps a prefix of each shard's batches, each of them whole.
pub fn a_batch_is_all_or_nothing_and_in_order<S: StoreUnderTest>(make: Make<'_, S>) {
    for seed in 0..12 {
        let mut store = with_queues(make, 2);
        let batches = 2 + mix(seed) % 9;
        for n in 0..batches {
            // Make the first half durable, and leave the rest in flight.
            if n == batches / 2 {
                store.settle();
            }
            for (shard, queue) in [(A.owner(2).0, A), (B.owner(2).0, B)] {
                let build = Build::default().enqueue(queue, 3 * n, b"1").enqueue(
                    queue,
                    3 * n + 1,
                    &[b'2'; 700],
                );
                build
                    .enqueue(queue, 3 * n + 2, b"")
                    .submit(&mut store, shard);
            }
        }

        let mut store = store.crash(2, seed);
        let found = recover(&mut store, 2);
        for queue in [A, B] {
            let kept = found.sequences(queue);
            assert_eq!(
                kept.len() % 3,
                0,
                "no part of a batch (seed {seed}): {kept:?}"
            );
            assert_eq!(
                kept,
                (0..kept.len() as u64).collect::<Vec<_>>(),
                "no hole (seed {seed})"
            );
            assert!(
                kept.len() as u64 >= 3 * (batches / 2),
                "what was durable is there (seed {seed}): {kept:?}"
            );
        }
    }
}
