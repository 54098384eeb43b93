//! Rules for the entries of a fan-out, which share their content.

use super::found::recover;
use super::{Build, Make, StoreUnderTest, bodies, events, head};
use crate::{Event, LargeOp, LoadLarge, Op, Stored};
use bytes::Bytes;
use packhorse_model::{LargeId, QueueId, QueueKind, ShardId};

/// A body or file that several entries name lasts until the last of them is gone.
pub fn shared_content_lasts_as_long_as_any_entry<S: StoreUnderTest>(make: Make<'_, S>) {
    let mut store = super::with_queues(make, 1);
    let queues = [21, 22, 23].map(|serial| QueueId(serial).with_kind(QueueKind::Subscription));
    let id = LargeId(5);
    let file = Bytes::from_static(b"file");
    for step in [
        LargeOp::Begin { id },
        LargeOp::Chunk {
            id,
            bytes: file.clone(),
        },
        LargeOp::End { id },
    ] {
        store.handle(ShardId(0)).large(step);
    }
    store.settle();

    let mut build = queues.iter().fold(Build::default(), |build, queue| {
        build.queue(*queue, "same name")
    });
    for (sequence, content) in [
        (0, Stored::Body(build.0.copy_body(b"body"))),
        (1, Stored::Large { id, length: 4 }),
    ] {
        // The first copy is for a queue that is gone.
        for queue in [QueueId(20)].into_iter().chain(queues) {
            build.0.push(Op::Enqueue {
                queue,
                sequence,
                head: head(4),
                content,
                volatile: false,
            });
        }
    }
    build.submit(&mut store, 0);
    Build::default()
        .op(Op::QueueDelete { id: queues[0] })
        .submit(&mut store, 0);
    store.settle();

    let mut store = store.crash(2, 0);
    assert_eq!(
        recover(&mut store, 2).next_queue,
        24,
        "the kind is no part of the serial number"
    );

    for (queue, bytes) in [(queues[1], Some(file)), (queues[2], None)] {
        assert_eq!(bodies(&mut store, 2, queue, 4), [(0, b"body".to_vec())]);
        Build::default()
            .acknowledge(queue, 0)
            .acknowledge(queue, 1)
            .submit(&mut store, 0);
        store.settle();
        store.handle(ShardId(0)).load_large(LoadLarge {
            token: 1,
            id,
            offset: 0,
            length: 4,
        });
        store.settle();
        assert!(events(&mut store, 0).contains(&Event::LargeLoaded { token: 1, bytes }));
    }
}
