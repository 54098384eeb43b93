//! Rules for the files that hold large messages.

use super::found::recover;
use super::{A, Build, Make, StoreUnderTest, bodies, events, head, with_queues};
use crate::{Event, LargeOp, LoadLarge, Op, Stored};
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use packhorse_model::{Content, LargeId, ShardId};

/// A large message's file is reported as written and then as synced, and stays readable after a
/// crash. It is deleted as soon as its entry is removed, without waiting for a restart.
pub fn large_files_are_whole_once_synced<S: StoreUnderTest>(make: Make<'_, S>) {
    let mut store = with_queues(make, 1);
    let id = LargeId(5);
    let chunk = |n: u8| Bytes::from(vec![n; 100_000]);
    store.handle(ShardId(0)).large(LargeOp::Begin { id });
    for n in 0..20 {
        store.handle(ShardId(0)).large(LargeOp::Chunk {
            id,
            bytes: chunk(n),
        });
    }
    store.handle(ShardId(0)).large(LargeOp::End { id });
    store.settle();

    let mut written = 0;
    let mut synced = None;
    for event in events(&mut store, 0) {
        match event {
            Event::LargeWritten {
                id: of,
                written: now,
            } => {
                assert!(
                    of == id && written < now && synced.is_none(),
                    "written ascends, and then it is synced"
                );
                written = now;
            }
            Event::LargeSynced { id: of, length } => {
                assert_eq!(of, id);
                synced = Some(length);
            }
            other => panic!("nothing else was asked for: {other:?}"),
        }
    }
    assert_eq!((written, synced), (2_000_000, Some(2_000_000)));

    let content = Stored::Large {
        id,
        length: 2_000_000,
    };
    Build::default()
        .op(Op::Enqueue {
            queue: A,
            sequence: 0,
            head: head(4),
            content,
            volatile: false,
        })
        .submit(&mut store, 0);
    store.settle();
    assert!(
        bodies(&mut store, 1, A, 4).is_empty(),
        "a large message has no body to load"
    );

    for start in 0..2 {
        if start > 0 {
            store = store.crash(1, start);
            let found = recover(&mut store, 1);
            assert_eq!(
                found.entry(A, 0).content,
                Content::Large {
                    id,
                    length: 2_000_000
                }
            );
        }
        for (token, offset, length, expected) in [
            (7, 0, 10, vec![0u8; 10]),
            (8, 99_995, 10, [[0u8; 5], [1u8; 5]].concat()),
            (9, 1_999_990, 100, vec![19; 10]),
        ] {
            store.handle(ShardId(0)).load_large(LoadLarge {
                token,
                id,
                offset,
                length,
            });
            store.settle();
            let answer = events(&mut store, 0)
                .into_iter()
                .find_map(|event| match event {
                    Event::LargeLoaded { token: of, bytes } if of == token => Some(bytes),
                    _ => None,
                });
            assert_eq!(
                answer
                    .expect("a load is answered")
                    .expect("the file is readable"),
                expected
            );
        }
    }

    Build::default().acknowledge(A, 0).submit(&mut store, 0);
    store.settle();
    store.handle(ShardId(0)).load_large(LoadLarge {
        token: 1,
        id,
        offset: 0,
        length: 1,
    });
    store.settle();
    assert!(
        events(&mut store, 0).contains(&Event::LargeLoaded {
            token: 1,
            bytes: None
        }),
        "it goes with its entry"
    );
}

/// An aborted file is removed and does not affect other files.
pub fn an_aborted_large_file_leaves_nothing<S: StoreUnderTest>(make: Make<'_, S>) {
    let mut store = with_queues(make, 1);
    store
        .handle(ShardId(0))
        .large(LargeOp::Begin { id: LargeId(1) });
    store.handle(ShardId(0)).large(LargeOp::Chunk {
        id: LargeId(1),
        bytes: Bytes::from_static(b"half"),
    });
    store
        .handle(ShardId(0))
        .large(LargeOp::Abort { id: LargeId(1) });
    store
        .handle(ShardId(0))
        .large(LargeOp::Begin { id: LargeId(2) });
    store
        .handle(ShardId(0))
        .large(LargeOp::End { id: LargeId(2) });
    store.settle();

    let synced: Vec<_> = events(&mut store, 0)
        .into_iter()
        .filter_map(|event| match event {
            Event::LargeSynced { id, length } => Some((id, length)),
            _ => None,
        })
        .collect();
    assert_eq!(
        synced,
        [(LargeId(2), 0)],
        "an empty file is a file, an aborted one is not"
    );

    let mut store = store.restart(1);
    recover(&mut store, 1);
    store.handle(ShardId(0)).load_large(LoadLarge {
        token: 1,
        id: LargeId(1),
        offset: 0,
        length: 4,
    });
    store.settle();
    assert!(events(&mut store, 0).contains(&Event::LargeLoaded {
        token: 1,
        bytes: None
    }));
}
