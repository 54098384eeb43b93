//! Rules for parts that are rolled back by force, and for heuristic outcomes.

use super::prepared::with_in_doubt_branch;
use super::{
    as_recovered, delivery_states, force, from, lost, operator, part, remove, txn, with_bodies, xid,
};
use crate::contract::{A, B, Build, Make, StoreUnderTest, bodies, recover};
use crate::{HeuristicOutcome, Op, PartTotals, RESERVE};
use alloc::boxed::Box;
use alloc::vec;

/// An operator rolls back the part in one queue. Its entries return, the other part stays in doubt,
/// and the branch records the operator. The other part is decided later.
pub fn a_part_is_rolled_back_by_force<S: StoreUnderTest>(make: Make<'_, S>) {
    for commit in [true, false] {
        let (mut store, [_, b]) = with_in_doubt_branch(make);
        Build::default()
            .heuristic(&force(1, A))
            .submit(&mut store, 0);
        store.settle();

        for crash in 0..2 {
            assert_eq!(bodies(&mut store, 2, A, 4), with_bodies(&[0, 1, 2, 3]));
            assert_eq!(
                bodies(&mut store, 2, B, 4),
                with_bodies(&[1]),
                "the other part is in doubt"
            );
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
            let branch = &found.branches[&xid(1)];
            assert_eq!((&branch.lost, &branch.decided), (&vec![lost(A)], &None));
            assert_eq!(
                branch.parts,
                [(
                    B,
                    PartTotals {
                        adds: 1,
                        removes: 1,
                        bytes: 1
                    }
                )]
            );
            assert_eq!((found.parts.len(), &found.parts[&(txn(1), B)]), (1, &b));
            assert!(found.completed.is_empty());
        }

        let next = 2 * RESERVE;
        let drawn = if commit {
            vec![(B, from(next, 1))]
        } else {
            vec![]
        };
        let mixed = operator(1, HeuristicOutcome::Mixed, &drawn);
        Build::default().heuristic(&mixed).submit(&mut store, 0);
        store.settle();

        let expected = if commit { vec![1, next] } else { vec![0, 1] };
        for crash in 0..2 {
            store = store.crash(2, crash);
            let found = recover(&mut store, 2);
            let branch = &found.branches[&xid(1)];
            assert_eq!(
                (&branch.lost, &branch.decided),
                (&vec![lost(A)], &Some(Box::new(mixed.clone())))
            );
            assert!(branch.parts.is_empty() && found.parts.is_empty());
            assert_eq!(
                (found.sequences(A), found.sequences(B)),
                (vec![0, 1, 2, 3], expected.clone())
            );
        }
    }
}

/// A branch whose parts are all rolled back by force stays in doubt, without parts.
pub fn a_branch_without_parts_stays_in_doubt<S: StoreUnderTest>(make: Make<'_, S>) {
    let (mut store, _) = with_in_doubt_branch(make);
    Build::default()
        .heuristic(&force(1, A))
        .heuristic(&force(1, B))
        .submit(&mut store, 0);
    store.settle();

    let mut store = store.crash(2, 1);
    let found = recover(&mut store, 2);
    let branch = &found.branches[&xid(1)];
    assert_eq!(
        (&branch.parts, &branch.lost, &branch.decided),
        (&vec![], &vec![lost(A), lost(B)], &None)
    );
    assert_eq!(
        (found.sequences(A), found.sequences(B)),
        (vec![0, 1, 2, 3], vec![0, 1])
    );
}

/// An operator's decision has the same effect as a transaction manager's, but the branch and its
/// decision stay until they are forgotten. It is not listed among the remembered outcomes, which
/// expire.
pub fn a_heuristic_outcome_stays_until_it_is_forgotten<S: StoreUnderTest>(make: Make<'_, S>) {
    for outcome in [HeuristicOutcome::Committed, HeuristicOutcome::RolledBack] {
        let (mut store, _) = with_in_doubt_branch(make);
        let commit = outcome == HeuristicOutcome::Committed;
        let drawn = if commit {
            vec![(A, from(70, 2)), (B, from(80, 1))]
        } else {
            vec![]
        };
        let heuristic = operator(1, outcome, &drawn);
        Build::default().heuristic(&heuristic).submit(&mut store, 0);
        store.settle();

        let expected = if commit {
            (vec![0, 2, 70, 71], vec![1, 80])
        } else {
            (vec![0, 1, 2, 3], vec![0, 1])
        };
        for start in 0..3 {
            store = if start == 1 {
                store.restart(2)
            } else {
                store.crash(2, start)
            };
            let found = recover(&mut store, 2);
            let branch = &found.branches[&xid(1)];
            assert_eq!(
                (branch.txn, &*branch.client, branch.wall_ms, branch.at_ms),
                (txn(1), "ann", 996, 1_001)
            );
            assert_eq!(branch.decided, Some(Box::new(heuristic.clone())));
            assert!(branch.parts.is_empty() && branch.lost.is_empty() && found.parts.is_empty());
            assert_eq!((found.sequences(A), found.sequences(B)), expected);
            assert!(found.completed.is_empty());
        }
        if commit {
            assert_eq!(bodies(&mut store, 2, A, 9), [(71, b"high".to_vec())]);
        }

        Build::default()
            .op(Op::Forget { xid: xid(1) })
            .submit(&mut store, 0);
        store.settle();
        let mut store = store.crash(2, 4);
        let found = recover(&mut store, 2);
        assert!(found.branches.is_empty() && found.completed.is_empty());
        assert_eq!(
            (found.sequences(A), found.sequences(B)),
            expected,
            "what it did is done"
        );

        // The xid can be reused.
        let next = found.queues[&A].next;
        Build::default()
            .prepare_all(1, &[(A, part(&[remove(2)]))])
            .submit(&mut store, 0);
        Build::default()
            .enqueue(A, next, b"x")
            .submit(&mut store, A.owner(2).0);
        let mut store = store.restart(2);
        assert_eq!(
            recover(&mut store, 2).parts[&(txn(1), A)],
            as_recovered(&[remove(2)])
        );
    }
}
