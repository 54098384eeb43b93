//! Rules for what a start recovers, and in which order.

use super::found::{Found, kind, recover};
use super::{A, B, Build, Make, StoreUnderTest, bodies, events, with_queues};
use crate::Ticket;
use alloc::vec::Vec;
use packhorse_model::ShardId;

/// A new store recovers nothing, and its run number is 1.
pub fn a_first_start_is_empty<S: StoreUnderTest>(make: Make<'_, S>) {
    let mut store = make(2);
    assert_eq!(recover(&mut store, 2), Found::default());
    for shard in 0..2 {
        assert_eq!(store.handle(ShardId(shard)).run(), 1);
        assert_eq!(store.handle(ShardId(shard)).next_ticket(), Ticket(1));
        assert_eq!(store.handle(ShardId(shard)).unflushed_bytes(), 0);
        assert!(
            events(&mut store, shard).is_empty(),
            "there is nothing to tell"
        );
    }
}

/// Each recovery call returns at most the requested number of items, and the last call reports the
/// end.
pub fn recovery_comes_in_pages_queues_first<S: StoreUnderTest>(make: Make<'_, S>) {
    let mut store = with_queues(make, 1);
    let mut build = Build::default();
    for n in 0..25 {
        build = build.enqueue(if n % 2 == 0 { A } else { B }, n, b"x");
    }
    build.submit(&mut store, 0);

    let mut store = store.restart(1);
    let mut all = Vec::new();
    for page in 0.. {
        assert!(page < 100, "recovery comes to an end");
        let before = all.len();
        let more = store.handle(ShardId(0)).recover(4, &mut all);
        assert!(
            all.len() - before <= 4,
            "a page has at most the size asked for"
        );
        if !more {
            break;
        }
    }

    let kinds: Vec<u8> = all.iter().map(|item| kind(item).0).collect();
    assert!(kinds.is_sorted(), "queues come first");
    let entries = all.iter().map(|item| match item {
        crate::Recovered::Page(page) => page.count(),
        other => u64::from(kind(other).0 == 1),
    });
    assert_eq!(entries.sum::<u64>(), 25);
    assert!(
        !store.handle(ShardId(0)).recover(4, &mut all),
        "nothing comes after the end"
    );
}

/// The number of shards may change at a restart. Entries are recovered by their queue's new owner.
pub fn shards_may_change_between_starts<S: StoreUnderTest>(make: Make<'_, S>) {
    let mut store = with_queues(make, 2);
    for (queue, body) in [(A, b"a"), (B, b"b")] {
        Build::default()
            .enqueue(queue, 1, body)
            .submit(&mut store, queue.owner(2).0);
    }
    store.settle();

    let mut before = None;
    for shards in [1, 3, 2, 1] {
        store = store.restart(shards);
        let found = recover(&mut store, shards);
        assert_eq!(found.entries.len(), 2);
        assert!(
            before.is_none_or(|before| before == found.entries),
            "the same entries, whoever owns them"
        );
        before = Some(found.entries);
        assert_eq!(bodies(&mut store, shards, A, 4), [(1, b"a".to_vec())]);
        assert_eq!(bodies(&mut store, shards, B, 4), [(1, b"b".to_vec())]);
    }
}

/// A second crash right after recovery does not change what is recovered.
pub fn a_second_crash_right_after_the_first_changes_nothing<S: StoreUnderTest>(make: Make<'_, S>) {
    for seed in 0..6 {
        let mut store = with_queues(make, 1);
        for n in 0..10 {
            Build::default().enqueue(A, n, b"x").submit(&mut store, 0);
        }

        let mut store = store.crash(1, seed);
        let first = recover(&mut store, 1);
        let mut store = store.crash(1, seed + 1);
        let second = recover(&mut store, 1);
        assert_eq!(first.entries, second.entries, "seed {seed}");

        let mut store = store.crash(1, seed + 2);
        Build::default()
            .enqueue(A, second.queues[&A].reserved, b"later")
            .submit(&mut store, 0);
        let mut store = store.restart(1);
        let third = recover(&mut store, 1);
        assert_eq!(
            third.entries.len(),
            second.entries.len() + 1,
            "what was cut off stays cut off (seed {seed})"
        );
    }
}
