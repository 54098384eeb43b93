//! Rules for what a start recovers of volatile work, large parts and interrupted transactions.

use super::{
    Do, Part, add, ahead, as_recovered, churn, enqueue_all, from, numbered, part, remove, totals,
    txn, with_bodies, xid,
};
use crate::contract::{A, B, Build, Make, StoreUnderTest, bodies, head, recover, with_queues};
use crate::{Ahead, PartTotals, RESERVE};
use alloc::vec;
use alloc::vec::Vec;
use packhorse_model::Head;

/// Non-persistent messages count in a part's totals and use up indexes, but are lost at a restart.
/// So are removals of volatile entries. The rest of the branch is unchanged.
pub fn volatile_work_is_counted_and_lost<S: StoreUnderTest>(make: Make<'_, S>) {
    let mut store = with_queues(make, 1);
    let passing = Head {
        flags: packhorse_model::HeadFlags::default(),
        ..head(4)
    };
    let build = Build::default()
        .enqueue(A, 0, b"stays")
        .enqueue_at(A, 1, passing, b"passes", true);
    build
        .enqueue_at(B, 0, passing, b"passes", true)
        .submit(&mut store, 0);
    store.settle();

    let a = Part {
        totals: PartTotals {
            adds: 3,
            removes: 2,
            bytes: 99,
        },
        ..part(&[remove(1), add(2, b"third"), remove(0)])
    };
    let b = Part {
        totals: PartTotals {
            adds: 1,
            removes: 1,
            bytes: 9,
        },
        ..part(&[remove(0)])
    };
    let only = Part {
        totals: PartTotals {
            adds: 4,
            removes: 0,
            bytes: 9,
        },
        ..Part::default()
    };
    Build::default()
        .prepare_all(1, &[(A, a), (B, b)])
        .prepare_all(2, &[(B, only)])
        .submit(&mut store, 0);
    store.settle();
    assert_eq!(
        (bodies(&mut store, 1, A, 4), bodies(&mut store, 1, B, 4)),
        (vec![], vec![])
    );

    for crash in 0..3 {
        store = store.crash(1, crash);
        let found = recover(&mut store, 1);
        let branch = &found.branches[&xid(1)];
        assert_eq!(
            (&branch.parts, branch.volatile),
            (
                &vec![(
                    A,
                    PartTotals {
                        adds: 1,
                        removes: 1,
                        bytes: 5
                    }
                )],
                5
            )
        );
        assert_eq!(
            found.parts[&(txn(1), A)],
            as_recovered(&[add(2, b"third"), remove(0)])
        );
        assert_eq!(
            found.parts.len(),
            1,
            "of a part of which nothing is left nothing is told"
        );
        assert_eq!(
            (
                &found.branches[&xid(2)].parts,
                found.branches[&xid(2)].volatile
            ),
            (&vec![], 4)
        );
        assert_eq!((found.sequences(A), found.sequences(B)), (vec![0], vec![]));
    }

    let next = 3 * RESERVE;
    let drawn = [(A, from(next, 3)), (B, from(next, 1))];
    Build::default()
        .decide(xid(1), true, &drawn, 2_000)
        .decide(xid(2), false, &[], 2_000)
        .submit(&mut store, 0);
    store.settle();

    let mut store = store.crash(1, 4);
    let found = recover(&mut store, 1);
    assert_eq!(
        (found.sequences(A), found.sequences(B)),
        (vec![next + 2], vec![])
    );
    assert_eq!(bodies(&mut store, 1, A, 4), [(next + 2, b"third".to_vec())]);
}

/// A large part that was mostly written ahead is recovered in order and applied completely.
pub fn a_large_part_is_whole_and_in_order<S: StoreUnderTest>(make: Make<'_, S>) {
    let mut store = with_queues(make, 1);
    enqueue_all(&mut store, 1, A, &(0..500).collect::<Vec<_>>());
    let work: Vec<Do> = (0..500u32)
        .flat_map(|n| {
            [
                remove(u64::from(n) * 7 % 500),
                Do::Add(n, (n % 10) as u8, vec![n as u8; (n % 300) as usize]),
            ]
        })
        .collect();
    for (record, work) in work[..900].chunks(300).enumerate() {
        Build::default()
            .ahead(txn(1), A, record as u32, work)
            .submit(&mut store, 0);
        store.settle();
        churn(&mut store, 1, 10_000 + 100 * record as u64);
    }

    let ahead = Ahead {
        records: 3,
        ops: 900,
        bytes: ahead(&work[..900]).bytes,
    };
    let whole = Part {
        ahead,
        totals: totals(&work),
        ..part(&work[900..])
    };
    Build::default()
        .prepare_all(1, &[(A, whole)])
        .submit(&mut store, 0);
    store.settle();

    for crash in 0..2 {
        churn(&mut store, 1, 20_000 + crash * RESERVE);
        store = store.crash(1, crash);
        let found = recover(&mut store, 1);
        assert!(
            found.parts[&(txn(1), A)] == as_recovered(&work),
            "all of it, in its order"
        );
    }

    let first = 2 * RESERVE;
    Build::default()
        .decide(xid(1), true, &[(A, from(first, 500))], 2_000)
        .submit(&mut store, 0);
    store.settle();

    for crash in 0..2 {
        for level in 0..10u32 {
            let expected = (0..500).filter(|n| n % 10 == level);
            let expected =
                expected.map(|n| (first + u64::from(n), vec![n as u8; (n % 300) as usize]));
            assert_eq!(
                bodies(&mut store, 1, A, level as u8),
                expected.collect::<Vec<_>>()
            );
        }
        store = store.crash(1, crash);
        assert_eq!(
            recover(&mut store, 1).sequences(A),
            (first..first + 500).collect::<Vec<_>>()
        );
    }
}

/// A transaction is atomic wherever a crash falls between its records. A prepared branch is either
/// decided or still in doubt.
pub fn a_crash_between_any_two_records_leaves_one_state<S: StoreUnderTest>(make: Make<'_, S>) {
    let mut met = [[false; 4]; 2];
    for seed in 0..24u64 {
        let prepares = seed % 2 == 0;
        let commits = seed % 4 < 2;
        let mut store = with_queues(make, 2);
        enqueue_all(&mut store, 2, A, &[0, 1]);
        enqueue_all(&mut store, 2, B, &[0, 1]);
        let work = [add(0, &[3; 2_000]), remove(1)];
        let a = Part {
            ahead: ahead(&work),
            totals: totals(&work),
            ..numbered(&[], 10, 1)
        };
        let b = numbered(&work, 10, 1);
        let shard = A.owner(2).0;
        Build::default()
            .ahead(txn(1), A, 0, &work)
            .submit(&mut store, shard);

        let drawn = if commits {
            vec![(A, from(10, 1)), (B, from(10, 1))]
        } else {
            vec![]
        };
        if prepares {
            let unnumbered = |part: &Part| Part {
                numbers: None,
                ..part.clone()
            };
            let parts = [(A, unnumbered(&a)), (B, unnumbered(&b))];
            Build::default()
                .prepare_all(1, &parts)
                .submit(&mut store, shard);
            Build::default()
                .decide(xid(1), commits, &drawn, 2_000)
                .submit(&mut store, shard);
        } else {
            Build::default()
                .commit_all(1, &[(A, a), (B, b)])
                .submit(&mut store, shard);
        }

        let mut store = store.crash(2, seed);
        let found = recover(&mut store, 2);
        assert_eq!(
            found.sequences(A),
            found.sequences(B),
            "in both or in none (seed {seed})"
        );
        let doubt = !found.branches.is_empty();
        let state = match (found.sequences(A).as_slice(), doubt, found.completed.len()) {
            ([0, 1], false, 0) => 0,
            ([0, 1], true, 0) => 1,
            ([0, 10], false, n) if n == usize::from(prepares) => 2,
            ([0, 1], false, 1) if !commits => 3,
            other => panic!("half a transaction (seed {seed}): {other:?}"),
        };
        assert_eq!(found.parts.len(), if doubt { 2 } else { 0 });
        met[usize::from(prepares)][state] = true;

        let mut store = store.crash(2, seed + 1);
        let again = recover(&mut store, 2);
        let same = again.entries == found.entries
            && again.parts == found.parts
            && again.branches == found.branches;
        assert!(
            same && again.completed == found.completed,
            "the next start finds the same (seed {seed})"
        );

        if doubt {
            let drawn = [(A, from(2 * RESERVE, 1)), (B, from(2 * RESERVE, 1))];
            Build::default()
                .decide(xid(1), true, &drawn, 2_000)
                .submit(&mut store, 0);
            store.settle();
            assert_eq!(
                bodies(&mut store, 2, B, 4),
                [with_bodies(&[0]), vec![(2 * RESERVE, vec![3; 2_000])]].concat()
            );
        }
    }

    // A store may flush or lose all of these batches together, so not every state has to occur.
    assert!(met.iter().all(|states| states.contains(&true)));
}
