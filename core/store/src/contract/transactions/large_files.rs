//! Rules for the files of large messages in a branch.

use super::{
    Do, Part, ahead, as_recovered, from, large, numbered, part, readable, remove, totals, txn, xid,
};
use crate::contract::{A, B, Build, Make, StoreUnderTest, head, recover, with_queues};
use crate::{Op, PartTotals, RESERVE, Stored};
use alloc::vec;
use packhorse_model::Content;

/// The files of large messages that a prepared branch adds or removes stay until it is decided.
/// Then a commit deletes the removed files, and a rollback the added ones. A file that was written
/// ahead without a record is deleted at the next startup.
pub fn large_files_of_a_branch_stay_until_its_end<S: StoreUnderTest>(make: Make<'_, S>) {
    for commit in [true, false] {
        let mut store = with_queues(make, 1);
        let [old, new, ahead_of, dropped, local] = [1, 2, 3, 4, 5].map(|n| large(&mut store, n));
        let content = Stored::Large {
            id: old,
            length: 100_000,
        };
        let enqueue = Op::Enqueue {
            queue: A,
            sequence: 0,
            head: head(4),
            content,
            volatile: false,
        };
        let first = [Do::Large(0, ahead_of, 100_000)];
        let rest = [Do::Large(1, new, 100_000), remove(0)];
        Build::default().op(enqueue).submit(&mut store, 0);
        let build = Build::default().ahead(txn(1), A, 0, &first).ahead(
            txn(2),
            A,
            0,
            &[Do::Large(0, dropped, 100_000)],
        );
        build.submit(&mut store, 0);

        let all = [&first[..], &rest].concat();
        let whole = Part {
            ahead: ahead(&first),
            totals: totals(&all),
            ..part(&rest)
        };
        let build = Build::default().prepare_all(1, &[(A, whole)]);
        build
            .commit_all(3, &[(B, numbered(&[Do::Large(0, local, 100_000)], 7, 1))])
            .submit(&mut store, 0);
        store.settle();
        assert!(
            (1..6).all(|n| readable(&mut store, n)),
            "all of them are there"
        );

        for crash in 0..2 {
            store = store.crash(1, crash);
            let found = recover(&mut store, 1);
            assert_eq!(found.parts[&(txn(1), A)], as_recovered(&all));
            assert_eq!(
                found.branches[&xid(1)].parts,
                [(
                    A,
                    PartTotals {
                        adds: 2,
                        removes: 1,
                        bytes: 200_000
                    }
                )]
            );
            assert_eq!(
                found.entry(B, 7).content,
                Content::Large {
                    id: local,
                    length: 100_000
                }
            );
            assert_eq!(
                [1, 2, 3, 4, 5].map(|n| readable(&mut store, n)),
                [true, true, true, false, true]
            );
        }

        let next = 2 * RESERVE;
        let drawn = if commit {
            vec![(A, from(next, 2))]
        } else {
            vec![]
        };
        Build::default()
            .decide(xid(1), commit, &drawn, 2_000)
            .submit(&mut store, 0);
        store.settle();
        assert_eq!(
            [1, 2, 3].map(|n| readable(&mut store, n)),
            [!commit, commit, commit],
            "at once"
        );

        for start in 0..2 {
            store = if start == 0 {
                store.restart(1)
            } else {
                store.crash(1, 3)
            };
            let found = recover(&mut store, 1);
            let expected = if commit {
                vec![next, next + 1]
            } else {
                vec![0]
            };
            assert_eq!(found.sequences(A), expected);
            assert_eq!(
                [1, 2, 3, 4, 5].map(|n| readable(&mut store, n)),
                [!commit, commit, commit, false, true]
            );
        }
    }
}
