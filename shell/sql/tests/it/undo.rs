//! The space that a removal needs if it can be undone.

use crate::node::{Node, database};
use crate::sample::{A, batch, create, head};
use packhorse_model::{Companion, Overlay};
use packhorse_postgres::Postgres;
use packhorse_store::{Batch, Op, Retain, Store, Stored};

const BACKLOG_BYTES: u64 = 32 << 20;
const SLICE: u16 = 256;

const DATA_BYTES: &str = "SELECT pg_database_size(current_database())";
const LOG_BYTES: &str = "SELECT pg_current_wal_insert_lsn() - '0/0'";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Removal {
    Purge,
    QueueDeletion,
}

/// By how many bytes the tables and the write-ahead log have grown.
#[derive(Debug)]
struct Growth {
    data: u64,
    log: u64,
}

fn enqueue(node: &mut Node, count: u64, body: &[u8]) {
    node.commit(batch([create(A)]));
    for sequence in 0..count {
        let mut batch = Batch::default();
        let content = Stored::Body(batch.copy_body(body));
        batch.push(Op::Enqueue {
            queue: A,
            sequence,
            head: head(4),
            content,
            volatile: false,
        });
        node.shards[0].submit(batch);
    }

    // The first companion allocates the reserve.
    node.commit(batch([Retain::create(A.companion(Companion::Undo))]));
}

fn remove(node: &mut Node, count: u64, removal: Removal) {
    for first in (0..count).step_by(SLICE.into()) {
        let mut batch = Batch::default();
        batch.retain(Retain {
            to: A.companion(Companion::Undo),
            first,
            count: SLICE,
            left_ms: 9,
            deliveries: 0,
            overlay: Overlay::default(),
        });
        if removal == Removal::Purge {
            batch.push(Op::Acknowledge {
                queue: A,
                first,
                last: first + u64::from(SLICE) - 1,
            });
        }
        node.shards[0].submit(batch);
    }

    node.commit(batch([Op::QueueDelete { id: A }]));
}

/// Removes a backlog, and checks that all of it is kept.
fn measure(removal: Removal, body_bytes: u64) -> Growth {
    let server = Postgres::start_with(&["autovacuum=off", "checkpoint_timeout=1h"])
        .expect("needs PostgreSQL");
    let number = |sql: &str| server.query(sql)[0].parse::<u64>().unwrap();
    let mut node = Node::open(&database(&server), "a", 1);
    let count = BACKLOG_BYTES / body_bytes;
    enqueue(&mut node, count, &vec![7; body_bytes as usize]);

    let data_before = number(DATA_BYTES);
    let log_before = number(LOG_BYTES);
    remove(&mut node, count, removal);
    let growth = Growth {
        data: number(DATA_BYTES).saturating_sub(data_before),
        log: number(LOG_BYTES) - log_before,
    };

    let kept_bytes = number(&format!(
        "SELECT sum(length(coalesce(ref.bytes, body.bytes)))
         FROM packhorse.ref LEFT JOIN packhorse.body ON body.id = ref.body WHERE queue = {}",
        A.companion(Companion::Undo).0
    ));
    assert_eq!(kept_bytes, BACKLOG_BYTES);
    growth
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_removal_does_not_write_long_bodies_again() {
    for (removal, body_bytes) in [(Removal::Purge, 4096), (Removal::QueueDeletion, 65_536)] {
        let growth = measure(removal, body_bytes);
        assert!(
            growth.data + growth.log < BACKLOG_BYTES / 3,
            "{removal:?}: {growth:?}"
        );
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_removal_of_short_messages_writes_less_than_their_size() {
    for removal in [Removal::Purge, Removal::QueueDeletion] {
        let growth = measure(removal, 1024);
        assert!(
            growth.data < BACKLOG_BYTES * 2 / 3,
            "{removal:?}: {growth:?}"
        );
        assert!(growth.log < BACKLOG_BYTES, "{removal:?}: {growth:?}");
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn rows_that_move_with_their_content_reuse_space() {
    const COUNT: u64 = 32_768;
    let server = Postgres::start_with(&["autovacuum=off"]).expect("needs PostgreSQL");
    let table_bytes = || {
        let rows = server.query("SELECT pg_relation_size('packhorse.ref')");
        rows[0].parse::<u64>().unwrap()
    };
    let mut node = Node::open(&database(&server), "a", 1);
    enqueue(&mut node, COUNT, &[7; 250]);

    let before = table_bytes();
    remove(&mut node, COUNT, Removal::Purge);
    let after = table_bytes();
    assert!(after < before * 7 / 4, "from {before} to {after} bytes");
}
