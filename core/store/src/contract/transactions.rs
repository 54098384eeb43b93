//! Rules for transactions: writes ahead, in-doubt branches, and their completion.

pub(super) mod deleted;
pub(super) mod dropped;
pub(super) mod heuristics;
pub(super) mod large_files;
pub(super) mod prepared;
pub(super) mod recovery;
mod work;

use super::{A, B, Build, Found, Make, StoreUnderTest, bodies, events, head, recover, with_queues};
use crate::{Ahead, Event, LargeOp, LoadLarge, Op, RESERVE, Redelivery};
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use packhorse_model::{EntryKey, LargeId, QueueId, Sequence, ShardId};
pub(super) use work::{
    Do, Part, add, ahead, as_recovered, force, from, lost, messages, numbered, operator, part,
    remove, totals, txn, unnamed, xid,
};

/// Enqueues a message for each sequence number, with that number as its body.
fn enqueue_all<S: StoreUnderTest>(
    store: &mut S,
    shards: u16,
    queue: QueueId,
    numbers: &[Sequence],
) {
    let build = numbers.iter().fold(Build::default(), |build, n| {
        build.enqueue(queue, *n, &n.to_be_bytes())
    });
    build.submit(store, queue.owner(shards).0);
    store.settle();
}

fn with_bodies(numbers: &[Sequence]) -> Vec<(Sequence, Vec<u8>)> {
    numbers
        .iter()
        .map(|n| (*n, n.to_be_bytes().to_vec()))
        .collect()
}

/// Enqueues and acknowledges enough data to make a store reuse its space.
fn churn<S: StoreUnderTest>(store: &mut S, shards: u16, first: Sequence) {
    for n in first..first + 40 {
        let build = Build::default().enqueue(B, n, &[n as u8; 9_000]);
        let build = if n > first {
            build.acknowledge(B, n - 1)
        } else {
            build
        };
        build.submit(store, B.owner(shards).0);
        store.settle();
    }
    Build::default()
        .acknowledge(B, first + 39)
        .submit(store, B.owner(shards).0);
    store.settle();
}

/// Returns each entry's sequence number, delivery count, attempt count, and whether it is a
/// suspect.
fn delivery_states(found: &Found, queue: QueueId) -> Vec<(Sequence, u32, u32, bool)> {
    let entries = found
        .entries
        .values()
        .filter(|entry| entry.key.queue == queue);
    entries
        .map(|entry| {
            (
                entry.key.sequence,
                entry.deliveries,
                entry.attempts,
                entry.suspect.is_some(),
            )
        })
        .collect()
}

/// A commit applies in queues on several shards: added messages get the part's sequence numbers,
/// and acknowledged entries are removed. An index without an operation leaves a gap.
pub fn a_commit_happens_in_all_queues<S: StoreUnderTest>(make: Make<'_, S>) {
    let mut store = with_queues(make, 2);
    enqueue_all(&mut store, 2, A, &[0, 1, 2]);
    enqueue_all(&mut store, 2, B, &[5, 6]);
    let a = numbered(&[add(0, b"one"), remove(1), add(3, &[7; 5_000])], 10, 4);
    let b = part(&[remove(6), remove(5)]);
    let build = Build::default()
        .enqueue(A, 3, b"beside")
        .commit_all(1, &[(A, a), (B, b)]);
    build.submit(&mut store, A.owner(2).0);
    store.settle();

    let a = [
        with_bodies(&[0, 2]),
        vec![
            (3, b"beside".to_vec()),
            (10, b"one".to_vec()),
            (13, vec![7; 5_000]),
        ],
    ]
    .concat();
    for crash in 0..3 {
        assert_eq!(bodies(&mut store, 2, A, 4), a);
        assert_eq!(bodies(&mut store, 2, B, 4), []);
        store = store.crash(2, crash);
        let found = recover(&mut store, 2);
        assert_eq!(found.sequences(A), [0, 2, 3, 10, 13]);
        assert_eq!(found.sequences(B), [0u64; 0]);
        let new = found.entry(A, 13);
        assert_eq!(
            (new.head, new.deliveries, new.attempts, new.suspect),
            (head(4), 0, 0, None)
        );
        assert!(found.branches.is_empty() && found.parts.is_empty() && found.completed.is_empty());
    }
}

/// A commit returns the entries that were released, modified or rejected, at their sequence numbers
/// and with the operation's counts and overlay. A rollback ignores those outcomes. This holds for
/// operations in the record, written ahead, or in a branch.
///
/// An entry that is leaving for the dead-letter queue cannot be dispatched. Until it is moved,
/// dispatch marks do not affect it, however often the process crashes.
pub fn a_commit_brings_back_what_was_returned<S: StoreUnderTest>(make: Make<'_, S>) {
    let back = |deliveries, attempts, overlay| {
        Arc::new(Redelivery {
            deliveries,
            attempts,
            overlay,
        })
    };
    let mut letter = super::dead_letter(3);
    letter.dead_letter.as_mut().expect("it is one").leaving = true;
    let work = [
        Do::Return(0, 5, 5, back(4, 4, None)),
        Do::Return(1, 6, 6, back(6, 6, Some(super::overlay("new")))),
        Do::Remove(2, 7, 7),
        Do::Return(3, 8, 8, back(7, 7, Some(letter.clone()))),
        // Without a new overlay, the old one stays.
        Do::Return(4, 9, 9, back(9, 9, None)),
    ];

    for (prepares, goes_ahead, commits) in [
        (false, false, true),
        (false, true, true),
        (true, false, true),
        (true, true, true),
        (true, true, false),
    ] {
        let mut store = with_queues(make, 2);
        enqueue_all(&mut store, 2, A, &[0, 1, 2, 3, 4, 5]);
        let old = Op::Redeliver {
            entry: EntryKey {
                queue: A,
                sequence: 4,
            },
            deliveries: 1,
            attempts: 1,
            overlay: Some(super::overlay("old")),
        };
        let mark = Op::DispatchMark {
            queue: A,
            first: 0,
            count: 256,
        };
        let build = Build::default().op(mark.clone()).op(old);
        let build = if goes_ahead {
            build.ahead(txn(1), A, 0, &work)
        } else {
            build
        };
        build.submit(&mut store, A.owner(2).0);
        store.settle();

        let whole = match goes_ahead {
            true => Part {
                ahead: ahead(&work),
                totals: totals(&work),
                ..Part::default()
            },
            false => part(&work),
        };
        if prepares {
            Build::default()
                .prepare_all(1, &[(A, whole)])
                .submit(&mut store, 0);
            store.settle();
            store = store.crash(2, 1);
            let found = recover(&mut store, 2);
            assert_eq!(found.parts[&(txn(1), A)], as_recovered(&work));
            let held = [0, 1, 2, 3].map(|sequence| (sequence, 0, 0, false));
            assert_eq!(
                delivery_states(&found, A)[..4],
                held,
                "nothing has happened yet"
            );
            Build::default()
                .decide(xid(1), commits, &[], 2_000)
                .submit(&mut store, 0);
        } else {
            Build::default()
                .commit_all(1, &[(A, whole)])
                .submit(&mut store, 0);
        }
        store.settle();

        if !commits {
            let found = recover(&mut store.crash(2, 2), 2);
            let expected = [(0, 5, 5), (1, 6, 6), (2, 7, 7), (3, 8, 8), (4, 9, 9)]
                .map(|(sequence, deliveries, attempts)| (sequence, deliveries, attempts, false));
            assert_eq!(delivery_states(&found, A)[..5], expected);
            assert!((0..4).all(|sequence| found.entry(A, sequence).overlay.is_none()));
            continue;
        }

        store = store.crash(2, 2);
        let found = recover(&mut store, 2);
        // If the commit was in the same run as the mark, the entries may have been delivered again,
        // except for the one that is leaving.
        let again = u32::from(!prepares);
        let expected = [
            (0, 4 + again, 4, !prepares),
            (1, 6 + again, 6, !prepares),
            (3, 7, 7, false),
        ];
        assert_eq!(
            delivery_states(&found, A)[..3],
            expected,
            "prepared {prepares}, ahead {goes_ahead}"
        );
        assert_eq!(delivery_states(&found, A)[3], (4, 9 + again, 9, !prepares));

        // Another run with a dispatch mark, in which the log reuses its space.
        Build::default().op(mark).submit(&mut store, A.owner(2).0);
        churn(&mut store, 2, 100 + 2 * RESERVE);
        store = store.crash(2, 3);
        let found = recover(&mut store, 2);
        assert_eq!(
            delivery_states(&found, A)[2],
            (3, 7, 7, false),
            "nobody can have got what leaves"
        );
        let overlays = [0, 1, 3, 4].map(|sequence| found.entry(A, sequence).overlay.clone());
        let kept = [
            None,
            Some(super::overlay("new")),
            Some(letter.clone()),
            Some(super::overlay("old")),
        ];
        assert_eq!(overlays, kept);
        assert!(found.branches.is_empty() && found.parts.is_empty());

        let to = EntryKey {
            queue: B,
            sequence: found.queues[&B].next,
        };
        let moved = super::relocate(
            EntryKey {
                queue: A,
                sequence: 3,
            },
            to,
        );
        Build::default().op(moved).submit(&mut store, A.owner(2).0);
        store.settle();

        let mut store = store.crash(2, 4);
        let found = recover(&mut store, 2);
        assert_eq!(found.sequences(A), [0, 1, 4, 5]);
        assert_eq!(
            found.entry(B, to.sequence).overlay,
            Some(super::dead_letter(3))
        );
    }
}

/// Operations written ahead, in several records and queues, take effect with their commit and
/// precede the operations in its record.
pub fn operations_ahead_belong_to_their_commit<S: StoreUnderTest>(make: Make<'_, S>) {
    let mut store = with_queues(make, 2);
    enqueue_all(&mut store, 2, A, &[0, 1, 2]);
    enqueue_all(&mut store, 2, B, &[0, 1]);
    let a = A.owner(2).0;
    let b = B.owner(2).0;
    let first = [add(0, &[1; 3_000]), remove(2)];
    let second = [add(1, b"1")];
    let b_work = [add(0, b""), remove(0)];
    Build::default()
        .ahead(txn(1), A, 0, &first)
        .submit(&mut store, a);
    Build::default()
        .ahead(txn(1), B, 0, &b_work)
        .submit(&mut store, b);

    // A second transaction, which never commits.
    Build::default()
        .ahead(txn(2), A, 0, &[add(0, b"other"), remove(0)])
        .submit(&mut store, a);
    Build::default()
        .ahead(txn(1), A, 1, &second)
        .submit(&mut store, a);
    store.settle();
    churn(&mut store, 2, 100);
    assert_eq!(
        bodies(&mut store, 2, A, 4),
        with_bodies(&[0, 1, 2]),
        "what goes ahead means nothing yet"
    );
    assert_eq!(bodies(&mut store, 2, B, 4), with_bodies(&[0, 1]));

    let a_part = Part {
        ahead: Ahead {
            records: 2,
            ops: 3,
            bytes: 3_001,
        },
        ..numbered(&[add(2, b"2"), remove(0)], 20, 3)
    };
    let b_part = Part {
        ahead: ahead(&b_work),
        ..numbered(&[], 300, 1)
    };
    Build::default()
        .commit_all(1, &[(A, a_part), (B, b_part)])
        .submit(&mut store, b);
    store.settle();

    let expected = [
        with_bodies(&[1]),
        vec![
            (20, vec![1; 3_000]),
            (21, b"1".to_vec()),
            (22, b"2".to_vec()),
        ],
    ]
    .concat();
    for crash in 0..3 {
        assert_eq!(bodies(&mut store, 2, A, 4), expected);
        assert_eq!(
            bodies(&mut store, 2, B, 4),
            [with_bodies(&[1]), vec![(300, vec![])]].concat()
        );
        store = store.crash(2, crash);
        let found = recover(&mut store, 2);
        assert_eq!(
            (found.sequences(A), found.sequences(B)),
            (vec![1, 20, 21, 22], vec![1, 300])
        );
        // The remaining entry's counts are unchanged.
        assert_eq!(delivery_states(&found, A)[0], (1, 0, 0, false));
    }
}

/// Recovery drops operations that were written ahead without a commit or prepare, even after a
/// graceful shutdown. They add nothing and hold nothing.
pub fn operations_ahead_of_nothing_are_dropped_at_a_start<S: StoreUnderTest>(make: Make<'_, S>) {
    for is_graceful in [false, true] {
        let mut store = with_queues(make, 1);
        enqueue_all(&mut store, 1, A, &[0, 1, 2]);
        let work = [add(0, &[9; 2_000]), remove(0), remove(1)];
        Build::default()
            .ahead(txn(1), A, 0, &work)
            .submit(&mut store, 0);
        // The transaction rolls back without a record, and another consumer acknowledges one of its
        // entries.
        Build::default().acknowledge(A, 1).submit(&mut store, 0);
        store.settle();
        assert_eq!(bodies(&mut store, 1, A, 4), with_bodies(&[0, 2]));

        store = if is_graceful {
            store.restart(1)
        } else {
            store.crash(1, 2)
        };
        let found = recover(&mut store, 1);
        assert_eq!(
            delivery_states(&found, A),
            [(0, 0, 0, false), (2, 0, 0, false)]
        );
        assert!(found.branches.is_empty() && found.parts.is_empty());

        // The store has forgotten the transaction, so its id can be reused. Otherwise this commit
        // would be invalid.
        let again = numbered(&[add(0, b"again")], RESERVE, 1);
        Build::default()
            .commit_all(1, &[(A, again)])
            .submit(&mut store, 0);
        store.settle();
        let mut store = store.crash(1, 3);
        assert_eq!(recover(&mut store, 1).sequences(A), [0, 2, RESERVE]);
    }
}

/// Writes and syncs a large-message file of 100,000 equal bytes.
fn large<S: StoreUnderTest>(store: &mut S, id: u64) -> LargeId {
    let id = LargeId(id);
    store.handle(ShardId(0)).large(LargeOp::Begin { id });
    store.handle(ShardId(0)).large(LargeOp::Chunk {
        id,
        bytes: Bytes::from(vec![id.0 as u8; 100_000]),
    });
    store.handle(ShardId(0)).large(LargeOp::End { id });
    store.settle();
    events(store, 0);
    id
}

/// Returns whether a large message's file exists, and checks its content.
fn readable<S: StoreUnderTest>(store: &mut S, id: u64) -> bool {
    let load = LoadLarge {
        token: 9,
        id: LargeId(id),
        offset: 99_990,
        length: 100,
    };
    store.handle(ShardId(0)).load_large(load);
    store.settle();
    let answer = events(store, 0).into_iter().find_map(|event| match event {
        Event::LargeLoaded { token: 9, bytes } => Some(bytes),
        _ => None,
    });
    let bytes = answer.expect("a load is answered");
    assert!(
        bytes
            .as_ref()
            .is_none_or(|bytes| *bytes == [id as u8; 10][..]),
        "a file has what was written"
    );
    bytes.is_some()
}
