//! Rules for prepared branches: what they hold while in doubt, and what a decision does.

use super::{
    Do, Part, add, ahead, as_recovered, churn, delivery_states, enqueue_all, from, part, remove,
    totals, txn, with_bodies, xid,
};
use crate::contract::{
    A, B, Build, Make, StoreUnderTest, bodies, load, overlay, recover, relocate, with_queues,
};
use crate::{Op, PartTotals, RESERVE, RecoveredWork};
use alloc::vec;
use alloc::vec::Vec;
use packhorse_model::{EntryKey, ShardId};

/// Creates a store with an in-doubt branch in both queues, partly written ahead. Also returns the
/// operations that recovery should report for each part.
pub(super) fn with_in_doubt_branch<S: StoreUnderTest>(
    make: Make<'_, S>,
) -> (S, [Vec<RecoveredWork>; 2]) {
    let mut store = with_queues(make, 2);
    enqueue_all(&mut store, 2, A, &[0, 1, 2, 3]);
    enqueue_all(&mut store, 2, B, &[0, 1]);
    let first = [add(0, &[5; 4_000]), Do::Remove(1, 4, 2)];
    let rest = [Do::Remove(3, 1, 0), Do::Add(1, 9, b"high".to_vec())];
    let b = [add(0, b"b"), remove(0)];
    Build::default()
        .ahead(txn(1), A, 0, &first)
        .submit(&mut store, A.owner(2).0);
    store.settle();

    let all = [&first[..], &rest].concat();
    let a_part = Part {
        ahead: ahead(&first),
        totals: totals(&all),
        ..part(&rest)
    };
    Build::default()
        .prepare_all(1, &[(A, a_part), (B, part(&b))])
        .submit(&mut store, 0);
    store.settle();
    (store, [as_recovered(&all), as_recovered(&b)])
}

/// A prepared branch survives any number of crashes and restarts, with its operations in order. The
/// messages that it adds are invisible. The entries that it removes are recovered, and can be
/// loaded only one at a time.
pub fn a_prepared_branch_survives<S: StoreUnderTest>(make: Make<'_, S>) {
    let (mut store, [a, b]) = with_in_doubt_branch(make);
    for start in 0..5u64 {
        assert_eq!(
            bodies(&mut store, 2, A, 4),
            with_bodies(&[0, 2]),
            "start {start}"
        );
        assert_eq!(bodies(&mut store, 2, A, 9), [], "start {start}");
        assert_eq!(
            bodies(&mut store, 2, B, 4),
            with_bodies(&[1]),
            "start {start}"
        );

        let held = crate::Load {
            queue: A,
            level: 4,
            from: 1,
            count: 1,
            bytes: 1,
        };
        let loaded = load(&mut store, 2, held);
        assert_eq!(loaded.bodies[0].sequence, 1, "start {start}");
        assert!(loaded.bodies[0].range.is_some(), "start {start}");

        churn(&mut store, 2, 100 + start * RESERVE);
        store = if start == 3 {
            store.restart(2)
        } else {
            store.crash(2, start)
        };
        let found = recover(&mut store, 2);
        assert_eq!(
            (found.sequences(A), found.sequences(B)),
            (vec![0, 1, 2, 3], vec![0, 1])
        );
        let branch = &found.branches[&xid(1)];
        assert_eq!(
            (branch.txn, &*branch.client, branch.wall_ms, branch.at_ms),
            (txn(1), "ann", 996, 1_001)
        );
        let doubt = [
            (
                A,
                PartTotals {
                    adds: 2,
                    removes: 2,
                    bytes: 4_004,
                },
            ),
            (
                B,
                PartTotals {
                    adds: 1,
                    removes: 1,
                    bytes: 1,
                },
            ),
        ];
        assert_eq!(branch.parts, doubt);
        assert_eq!(
            (&branch.lost, branch.volatile, &branch.decided),
            (&vec![], 0, &None)
        );
        assert_eq!(
            (&found.parts[&(txn(1), A)], &found.parts[&(txn(1), B)]),
            (&a, &b)
        );
        assert_eq!((found.branches.len(), found.completed.len()), (1, 0));
    }
}

/// The number of shards may change while a branch is in doubt. Each part is recovered by its
/// queue's new owner.
pub fn a_prepared_branch_follows_its_queues_to_other_shards<S: StoreUnderTest>(make: Make<'_, S>) {
    let (mut store, [a, b]) = with_in_doubt_branch(make);
    for shards in [1, 3, 2] {
        store = store.restart(shards);
        let found = recover(&mut store, shards);
        assert_eq!(
            (&found.parts[&(txn(1), A)], &found.parts[&(txn(1), B)]),
            (&a, &b)
        );
        assert_eq!(found.branches.len(), 1);
    }
}

/// Committing a prepared branch assigns sequence numbers to its messages, makes their bodies
/// loadable and removes its acknowledged entries. Only the outcome is remembered.
pub fn a_decision_commits_what_was_prepared<S: StoreUnderTest>(make: Make<'_, S>) {
    for starts in 0..3u64 {
        let (mut store, _) = with_in_doubt_branch(make);
        for n in 0..starts {
            churn(&mut store, 2, 100 + n * RESERVE);
            store = store.crash(2, n);
            recover(&mut store, 2);
        }

        let next = 50 + starts * RESERVE;
        let drawn = [(A, from(next, 2)), (B, from(next + 5, 1))];
        Build::default()
            .decide(xid(1), true, &drawn, 3_000)
            .submit(&mut store, 0);
        store.settle();

        for crash in 0..3 {
            assert_eq!(
                bodies(&mut store, 2, A, 4),
                [with_bodies(&[0, 2]), vec![(next, vec![5; 4_000])]].concat()
            );
            assert_eq!(bodies(&mut store, 2, A, 9), [(next + 1, b"high".to_vec())]);
            assert_eq!(
                bodies(&mut store, 2, B, 4),
                [with_bodies(&[1]), vec![(next + 5, b"b".to_vec())]].concat()
            );
            store = store.crash(2, crash);
            let found = recover(&mut store, 2);
            assert_eq!(found.sequences(A), [0, 2, next, next + 1]);
            assert_eq!(found.sequences(B), [1, next + 5]);
            assert_eq!(found.completed, [(xid(1), true, 3_000)]);
            assert!(found.branches.is_empty() && found.parts.is_empty());
        }

        // The committed messages behave like ordinary entries.
        let to = EntryKey {
            queue: B,
            sequence: next + 9,
        };
        let moved = relocate(
            EntryKey {
                queue: A,
                sequence: next,
            },
            to,
        );
        Build::default()
            .acknowledge(A, next + 1)
            .op(moved)
            .submit(&mut store, A.owner(2).0);
        store.settle();
        assert_eq!(bodies(&mut store, 2, B, 9), [(next + 9, vec![5; 4_000])]);
        let mut store = store.crash(2, 4);
        assert_eq!(recover(&mut store, 2).sequences(A), [0, 2]);
    }
}

/// Rolling back a prepared branch discards its messages and returns its acknowledged entries at
/// their sequence numbers, with the operation's delivery and attempt counts.
pub fn what_was_removed_comes_back_under_its_number<S: StoreUnderTest>(make: Make<'_, S>) {
    for starts in 0..3u64 {
        let (mut store, _) = with_in_doubt_branch(make);
        for n in 0..starts {
            store = store.crash(2, n);
            let found = recover(&mut store, 2);
            assert!(
                delivery_states(&found, A)
                    .iter()
                    .all(|entry| *entry == (entry.0, 0, 0, false)),
                "not before"
            );
        }

        Build::default()
            .decide(xid(1), false, &[], 3_000)
            .submit(&mut store, 0);
        store.settle();

        for crash in 0..3 {
            assert_eq!(bodies(&mut store, 2, A, 4), with_bodies(&[0, 1, 2, 3]));
            assert_eq!(bodies(&mut store, 2, A, 9), []);
            assert_eq!(bodies(&mut store, 2, B, 4), with_bodies(&[0, 1]));
            store = store.crash(2, crash);
            let found = recover(&mut store, 2);
            assert_eq!(
                delivery_states(&found, A),
                [
                    (0, 0, 0, false),
                    (1, 4, 2, false),
                    (2, 0, 0, false),
                    (3, 1, 0, false)
                ]
            );
            assert_eq!(
                delivery_states(&found, B),
                [(0, 1, 1, false), (1, 0, 0, false)]
            );
            assert_eq!(found.completed, [(xid(1), false, 3_000)]);
            assert!(found.branches.is_empty() && found.parts.is_empty());
        }

        // The returned entries behave like ordinary entries.
        let back = Op::Redeliver {
            entry: EntryKey {
                queue: A,
                sequence: 1,
            },
            deliveries: 5,
            attempts: 3,
            overlay: None,
        };
        Build::default()
            .acknowledge(A, 3)
            .op(back)
            .submit(&mut store, A.owner(2).0);
        store.settle();

        let mut store = store.crash(2, 4);
        let found = recover(&mut store, 2);
        assert_eq!(
            delivery_states(&found, A),
            [(0, 0, 0, false), (1, 5, 3, false), (2, 0, 0, false)]
        );
    }
}

/// Dispatch marks and exact marks, before or after the prepare, do not affect an entry that an
/// in-doubt branch holds. Its counts come only from the store and the operation, and it is not a
/// suspect. Once it is returned, marks apply to it again.
pub fn marks_do_not_touch_what_is_held<S: StoreUnderTest>(make: Make<'_, S>) {
    let mut store = with_queues(make, 1);
    enqueue_all(&mut store, 1, A, &[0, 1, 2, 3]);
    let mark = Op::DispatchMark {
        queue: A,
        first: 0,
        count: 256,
    };
    Build::default().op(mark.clone()).submit(&mut store, 0);
    let build = Build::default().prepare_all(1, &[(A, part(&[Do::Remove(0, 1, 1)]))]);
    build
        .prepare_all(2, &[(A, part(&[Do::Remove(1, 1, 1)]))])
        .op(mark.clone())
        .submit(&mut store, 0);
    Build::default()
        .decide(xid(2), false, &[], 2_000)
        .submit(&mut store, 0);
    store.settle();

    let mut store = store.crash(1, 1);
    let found = recover(&mut store, 1);
    // Entry 1 was returned in the run of the mark, so it may have been delivered again.
    assert_eq!(
        delivery_states(&found, A),
        [
            (0, 0, 0, false),
            (1, 2, 1, true),
            (2, 1, 0, true),
            (3, 1, 0, true)
        ]
    );

    // Branches acknowledge suspects that are under exact marks.
    let now_ms = store.handle(ShardId(0)).started_at_ms();
    let exact = Op::ExactMark {
        queue: A,
        first: 0,
        last: 3,
        at_ms: now_ms,
    };
    let build = Build::default()
        .op(exact.clone())
        .prepare_all(3, &[(A, part(&[Do::Remove(2, 2, 1)]))]);
    build
        .prepare_all(4, &[(A, part(&[Do::Remove(3, 2, 1)]))])
        .op(exact.clone())
        .submit(&mut store, 0);
    store.settle();

    let mut store = store.crash(1, 2);
    let found = recover(&mut store, 1);
    assert_eq!(
        delivery_states(&found, A),
        [
            (0, 0, 0, false),
            (1, 2, 1, true),
            (2, 1, 0, false),
            (3, 1, 0, false)
        ]
    );
    assert_eq!(
        found.entry(A, 1).suspect.map(|blame| blame.crashes()),
        Some(1)
    );

    // Entries returned in a run without a mark have exactly the operation's counts, and are not
    // suspects.
    let build =
        Build::default()
            .decide(xid(1), false, &[], 3_000)
            .decide(xid(3), false, &[], 3_000);
    build.submit(&mut store, 0);
    store.settle();
    let mut store = store.crash(1, 3);
    let found = recover(&mut store, 1);
    assert_eq!(
        delivery_states(&found, A),
        [
            (0, 1, 1, false),
            (1, 2, 1, true),
            (2, 2, 1, false),
            (3, 1, 0, false)
        ]
    );

    // In a run with a mark, a returned entry is flagged even if the mark came first.
    Build::default()
        .op(mark)
        .decide(xid(4), false, &[], 4_000)
        .submit(&mut store, 0);
    let mut store = store.restart(1);
    let found = recover(&mut store, 1);
    assert_eq!(
        delivery_states(&found, A),
        [
            (0, 2, 1, false),
            (1, 2, 1, false),
            (2, 2, 1, false),
            (3, 2, 1, false)
        ]
    );
}

/// An entry keeps its overlay while it is held and after it is returned.
pub fn what_is_held_keeps_its_overlay<S: StoreUnderTest>(make: Make<'_, S>) {
    let mut store = with_queues(make, 1);
    enqueue_all(&mut store, 1, A, &[0]);
    let overlay = Some(overlay("mine"));
    let entry = EntryKey {
        queue: A,
        sequence: 0,
    };
    let back = Op::Redeliver {
        entry,
        deliveries: 2,
        attempts: 1,
        overlay: overlay.clone(),
    };
    Build::default()
        .op(back)
        .prepare_all(1, &[(A, part(&[Do::Remove(0, 3, 2)]))])
        .submit(&mut store, 0);
    store.settle();

    let mut store = store.crash(1, 1);
    let found = recover(&mut store, 1);
    assert_eq!(
        (&found.entry(A, 0).overlay, delivery_states(&found, A)),
        (&overlay, vec![(0, 2, 1, false)])
    );

    Build::default()
        .decide(xid(1), false, &[], 2_000)
        .submit(&mut store, 0);
    let mut store = store.restart(1);
    let found = recover(&mut store, 1);
    assert_eq!(
        (&found.entry(A, 0).overlay, delivery_states(&found, A)),
        (&overlay, vec![(0, 3, 2, false)])
    );
}

/// In-doubt branches are independent: each has its own operations, and deciding one does not affect
/// the others.
pub fn branches_are_apart<S: StoreUnderTest>(make: Make<'_, S>) {
    let mut store = with_queues(make, 1);
    enqueue_all(&mut store, 1, A, &[0, 1, 2, 3, 4, 5, 6, 7]);
    let work = |n: u64| [add(0, &[n as u8; 700]), remove(2 * n), remove(2 * n + 1)];
    for n in 0..4 {
        Build::default()
            .prepare_all(n, &[(A, part(&work(n)))])
            .submit(&mut store, 0);
    }
    store.settle();

    let mut store = store.crash(1, 1);
    recover(&mut store, 1);
    let build = Build::default().decide(xid(2), true, &[(A, from(RESERVE, 1))], 2_000);
    build
        .decide(xid(1), false, &[], 2_001)
        .submit(&mut store, 0);
    store.settle();

    for crash in 0..2 {
        assert_eq!(
            bodies(&mut store, 1, A, 4),
            [with_bodies(&[2, 3]), vec![(RESERVE, vec![2; 700])]].concat()
        );
        store = store.crash(1, crash);
        let found = recover(&mut store, 1);
        assert_eq!(found.sequences(A), [0, 1, 2, 3, 6, 7, RESERVE]);
        assert_eq!(
            found.branches.keys().collect::<Vec<_>>(),
            [&xid(0), &xid(3)]
        );
        for n in [0, 3] {
            assert_eq!(found.parts[&(txn(n), A)], as_recovered(&work(n)));
        }
        assert_eq!(
            found.completed,
            [(xid(2), true, 2_000), (xid(1), false, 2_001)]
        );
    }
}
