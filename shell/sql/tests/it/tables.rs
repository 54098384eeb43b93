//! What the tables hold, and what it costs to maintain them.

use crate::node::{Node, database};
use crate::sample::{self, A, B, batch, create, head};
use packhorse_model::{DuplicateId, EntryKey, LargeId, ProducerId, QueueId};
use packhorse_postgres::Postgres;
use packhorse_sql::{Connection, Database, OpenOptions, block_on};
use packhorse_store::contract::StoreUnderTest;
use packhorse_store::{Batch, Event, LargeOp, Load, LoadLarge, Op, Recovered, Store, Stored};
use std::ops::Range;
use std::time::Duration;

/// Enqueues each number in all of `queues`, with one body.
pub(crate) fn fill(queues: &[QueueId], sequences: Range<u64>) -> Batch {
    let mut batch = Batch::default();
    for sequence in sequences {
        let content = Stored::Body(batch.copy_body(&[sequence as u8; 300]));
        queues.iter().for_each(|&queue| {
            batch.push(Op::Enqueue {
                queue,
                sequence,
                head: head(4),
                content,
                volatile: false,
            })
        });
    }
    batch
}

fn counts<const N: usize>(server: &Postgres, tables: [&str; N]) -> [u64; N] {
    tables.map(|table| {
        server.query(&format!("SELECT count(*) FROM packhorse.{table}"))[0]
            .parse()
            .unwrap()
    })
}

#[test]
#[ignore = "needs PostgreSQL"]
fn rows_show_moving_and_prepared_messages_and_damage_is_detected() {
    let server = Postgres::start().expect("needs PostgreSQL");
    let mut node = Node::open(&database(&server), "a", 1);
    sample::write_without_retained(&mut node.shards[0], || node.store.settle().unwrap());
    let special =
        "SELECT sequence, state, held FROM packhorse.ref WHERE state = 'S' OR held ORDER BY 1";
    assert_eq!(server.query(special), ["2|C|t", "3|C|t", "4|S|f"]);
    let marks = "SELECT mark FROM packhorse.prepared JOIN packhorse.work USING (node, txn) ORDER BY work.version";
    assert_eq!(
        server.query(marks),
        ["add", "remove", "remove", "number", "id"]
    );

    server.query("UPDATE packhorse.ref SET bytes = 'x' WHERE sequence = 1; UPDATE packhorse.chunk SET bytes = 'LARGE'");
    server.query("DELETE FROM packhorse.body WHERE length(bytes) = 300");
    node.shards[0].load(Load {
        queue: A,
        level: 4,
        from: 0,
        count: 9,
        bytes: 1000,
    });
    node.shards[0].load_large(LoadLarge {
        token: 1,
        id: LargeId(1 << 40 | 1),
        offset: 0,
        length: 5,
    });
    let [
        ..,
        Event::Loaded(loaded),
        Event::LargeLoaded { bytes: None, .. },
    ] = &node.events()[..]
    else {
        panic!("wrong events")
    };
    let readable: Vec<_> = loaded
        .bodies
        .iter()
        .map(|body| (body.sequence, body.range.is_some()))
        .collect();
    assert_eq!(readable, [(1, false), (4, true), (7, true), (8, false)]);

    server.query("DELETE FROM packhorse.queue");
    node.shards[0].submit(batch([Op::Reserve {
        queue: A,
        up_to: 1 << 30,
    }]));
    assert!(
        node.store
            .settle()
            .unwrap_err()
            .text
            .contains("packhorse.queue was changed by another program")
    );
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_shared_body_goes_with_its_last_message_and_deleted_queues_are_swept() {
    let server = Postgres::start().expect("needs PostgreSQL");
    let mut node = Node::open(&database(&server), "a", 1);
    node.commit(batch([create(A), create(B)]));
    node.commit(fill(&[A, B], 0..11_000));
    assert_eq!(counts(&server, ["ref", "body"]), [22_000, 11_000]);
    let id = LargeId(1);
    node.shards[0].large(LargeOp::Begin { id });
    node.shards[0].large(LargeOp::Chunk {
        id,
        bytes: vec![1; 10 << 20].into(),
    });
    node.commit(batch([Op::Acknowledge {
        queue: B,
        first: 0,
        last: 499,
    }]));
    assert_eq!(
        counts(&server, ["ref", "body", "chunk"]),
        [21_500, 11_001, 80]
    );
    assert!(
        node.shards[0].status().flushes >= 13,
        "a block takes at most 1 MiB of chunks"
    );

    node.commit(batch([Op::QueueDelete { id: A }]));
    let mut node = node.crash(1, 0);
    let mut recovered = Vec::new();
    while node.shards[0].recover(1000, &mut recovered) {}
    assert_eq!(
        recovered
            .iter()
            .filter(|item| matches!(item, Recovered::Entry(_)))
            .count(),
        10_500
    );
    server.until("SELECT count(*) = 0 FROM packhorse.garbage");
    assert_eq!(
        counts(&server, ["ref", "body", "chunk"]),
        [10_500, 10_500, 0]
    );
}

/// Returns the index entries and table rows that all sessions have read, once those of the store
/// have ended.
pub(crate) fn rows_read(server: &Postgres) -> u64 {
    server.until("SELECT count(*) = 0 FROM pg_stat_activity WHERE application_name ~ 'packhorse (writer|reader)'");
    let ours = "relname IN ('ref', 'body', 'producer', 'mark')";
    let sql = format!(
        "SELECT (SELECT sum(idx_tup_read) FROM pg_stat_user_indexes WHERE {ours})
            + (SELECT sum(seq_tup_read) FROM pg_stat_user_tables WHERE {ours})"
    );
    server.query(&sql)[0].parse().unwrap()
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_held_snapshot_raises_an_alarm_and_blocks_do_not_scan_its_dead_rows_on_postgres() {
    const BLOCKS: u64 = 200;
    let server = Postgres::start().expect("needs PostgreSQL");
    let mut options = OpenOptions::new(1);
    options.vacuum_alarm_after = Duration::from_secs(1);
    let mut node = Node::open_with(&database(&server), "a", options);
    // Statistics of empty tables invite the worst plans.
    server.query("VACUUM ANALYZE");
    let mut report = Connection::new(&Database::parse(&server.url()).unwrap(), "test");
    block_on(
        report.batch(
            "SET application_name = report; BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1",
        ),
    )
    .unwrap();

    node.commit(batch([create(A), create(B)]));
    for first in (0..BLOCKS).map(|block| block * 10) {
        let mut batch = fill(&[A, B], first..first + 10);
        [A, B].into_iter().for_each(|queue| {
            batch.push(Op::Acknowledge {
                queue,
                first: first.saturating_sub(10),
                last: first,
            })
        });
        batch.push(Op::DispatchMark {
            queue: A,
            first,
            count: 10,
        });
        batch.push(Op::Producer {
            queue: A,
            producer: ProducerId([1; 16]),
            floor: first,
            stored: None,
            at_ms: 0,
        });
        node.commit(batch);
        node.shards[0].load(Load {
            queue: A,
            level: 4,
            from: first,
            count: 10,
            bytes: 1 << 20,
        });
    }
    let alarms = node.store.alarms();
    let wait_for = |count| {
        assert!(
            (0..1200).any(|_| server.query("SELECT pg_sleep(0.05)").len() == 1
                && alarms.list().len() == count)
        )
    };
    wait_for(1);
    assert!(
        alarms.list()[0]
            .1
            .contains("(application 'report') has held back vacuum"),
        "{:?}",
        alarms.list()
    );
    drop(report);
    wait_for(0);
    drop(node);
    let per_block = rows_read(&server) / BLOCKS;
    assert!(per_block < 200, "each block has read {per_block} rows");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_block_in_steps_has_the_effect_of_a_single_statement() {
    const COUNT: u64 = 9000;
    let server = Postgres::start().expect("needs PostgreSQL");
    let mut options = OpenOptions::new(1);
    options.page_entries = Some(1024);
    let mut node = Node::open_with(&database(&server), "a", options.clone());
    let id = LargeId(1);
    let far = EntryKey {
        queue: A,
        sequence: 1 << 40,
    };
    for op in [
        LargeOp::Begin { id },
        LargeOp::Chunk {
            id,
            bytes: "large".into(),
        },
        LargeOp::End { id },
    ] {
        node.shards[0].large(op);
    }
    node.commit(batch([create(A), create(B)]));

    // The large body loses its only reference in one round, and gets it back in the next.
    let mut block = fill(&[A, B], 0..COUNT);
    let content = Stored::Large { id, length: 5 };
    block.push(Op::Enqueue {
        queue: A,
        sequence: far.sequence,
        head: head(4),
        content,
        volatile: false,
    });
    block.push(Op::Acknowledge {
        queue: A,
        first: 1,
        last: u64::MAX,
    });
    block.push(Op::Reinsert {
        entry: far,
        head: head(4),
        content,
    });
    block.push(Op::Acknowledge {
        queue: B,
        first: 0,
        last: 99,
    });
    for number in 0..u128::from(COUNT) {
        block.push(Op::DuplicateId {
            queue: B,
            id: DuplicateId(number.to_be_bytes()),
            at_ms: 1 << 50,
        });
    }
    block.push(Op::DispatchMark {
        queue: B,
        first: 0,
        count: COUNT as u32,
    });
    node.commit(block);
    let counts = "SELECT (SELECT count(*) FROM packhorse.ref), (SELECT count(*) FROM packhorse.body), \
                  (SELECT count(*) FROM packhorse.duplicate), (SELECT count(*) FROM packhorse.garbage)";
    assert_eq!(server.query(counts), ["8902|8902|9000|0"]);

    drop(node);
    let _recovered = Node::open_with(&database(&server), "a", options);
    assert_eq!(
        server.query("SELECT count(*) FROM packhorse.ref WHERE deliveries = 1"),
        ["8900"]
    );
    assert_eq!(server.query(counts), ["8902|8902|9000|0"]);
}
