//! Rules for the parts of a transaction whose queue is deleted.

use super::prepared::with_in_doubt_branch;
use super::{
    Part, add, ahead, enqueue_all, force, from, lost, numbered, operator, part, remove, totals,
    txn, with_bodies, xid,
};
use crate::contract::{A, B, Build, Make, StoreUnderTest, bodies, recover, with_queues};
use crate::{Ahead, HeuristicOutcome, Op, PartTotals, RESERVE};
use alloc::vec;
use alloc::vec::Vec;

/// Deleting a queue deletes its part of a branch, whether or not the part was first rolled back by
/// force. The branch and its other parts stay in doubt.
pub fn a_deleted_queue_takes_its_part_of_a_branch<S: StoreUnderTest>(make: Make<'_, S>) {
    for forced in [true, false] {
        let (mut store, [_, b]) = with_in_doubt_branch(make);
        if forced {
            Build::default()
                .heuristic(&force(1, A))
                .submit(&mut store, 0);
            store.settle();
        }
        Build::default()
            .op(Op::QueueDelete { id: A })
            .submit(&mut store, A.owner(2).0);
        store.settle();

        for crash in 0..2 {
            store = store.crash(2, crash);
            let found = recover(&mut store, 2);
            assert_eq!(
                found
                    .entries
                    .keys()
                    .map(|key| (key.queue, key.sequence))
                    .collect::<Vec<_>>(),
                [(B, 0), (B, 1)]
            );
            let branch = &found.branches[&xid(1)];
            assert_eq!(branch.lost, if forced { vec![lost(A)] } else { vec![] });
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
        }

        let next = 2 * RESERVE;
        let mixed = operator(
            1,
            HeuristicOutcome::Mixed,
            &[(A, from(next, 2)), (B, from(next, 1))],
        );
        Build::default().heuristic(&mixed).submit(&mut store, 0);
        store.settle();
        assert_eq!(
            bodies(&mut store, 2, B, 4),
            [with_bodies(&[1]), vec![(next, b"b".to_vec())]].concat()
        );
        let mut store = store.crash(2, 3);
        assert_eq!(recover(&mut store, 2).sequences(B), [1, next]);
    }
}

/// A record with a part in a deleted queue is valid, and its other parts take effect.
pub fn a_part_in_a_deleted_queue_is_nothing<S: StoreUnderTest>(make: Make<'_, S>) {
    let mut store = with_queues(make, 2);
    enqueue_all(&mut store, 2, A, &[0, 1]);
    enqueue_all(&mut store, 2, B, &[0, 1]);
    let work = [add(0, &[8; 1_000]), remove(0)];
    let build = Build::default()
        .ahead(txn(1), A, 0, &work)
        .ahead(txn(2), A, 0, &work);
    build
        .op(Op::QueueDelete { id: A })
        .ahead(txn(1), A, 1, &work)
        .submit(&mut store, A.owner(2).0);
    store.settle();

    let two = Ahead {
        records: 2,
        ops: 4,
        bytes: 2_000,
    };
    let a = Part {
        ahead: two,
        totals: totals(&work),
        ..numbered(&work, 10, 3)
    };
    Build::default()
        .commit_all(1, &[(A, a), (B, numbered(&work, 10, 1))])
        .submit(&mut store, 0);

    let a = Part {
        ahead: ahead(&work),
        totals: totals(&work),
        ..Part::default()
    };
    let b = part(&[remove(1)]);
    Build::default()
        .prepare_all(2, &[(A, a), (B, b)])
        .submit(&mut store, 0);
    store.settle();

    let mut store = store.crash(2, 1);
    let found = recover(&mut store, 2);
    assert_eq!(
        found
            .entries
            .keys()
            .map(|key| (key.queue, key.sequence))
            .collect::<Vec<_>>(),
        [(B, 1), (B, 10)]
    );
    let branch = &found.branches[&xid(2)];
    assert_eq!(
        (&branch.parts, branch.volatile),
        (
            &vec![(
                B,
                PartTotals {
                    adds: 0,
                    removes: 1,
                    bytes: 0
                }
            )],
            0
        )
    );
}
