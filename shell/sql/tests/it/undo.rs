//! The space that a removal needs if it can be undone, and that of the restore.

use crate::node::{Node, database};
use crate::sample::{A, B, batch, create, head};
use crate::tables::fill;
use packhorse_model::{EntryKey, Overlay, QueueId, RetentionQueue};
use packhorse_postgres::Postgres;
use packhorse_store::{Batch, Event, Op, Retain, Stored};
use std::ops::Range;

const COUNT: u64 = 8192;
const SLICE: u64 = 1024;

/// The size of the tables, plus all that was written to the write-ahead log.
const WRITTEN_BYTES: &str =
    "SELECT pg_database_size(current_database()) + (pg_current_wal_insert_lsn() - '0/0')";

fn number(server: &Postgres, sql: &str) -> u64 {
    server.query(sql)[0].parse().unwrap()
}

fn undo_of(queue: QueueId) -> QueueId {
    queue.retention_queue(RetentionQueue::Undo)
}

fn slices() -> impl Iterator<Item = Range<u64>> {
    (0..COUNT / SLICE).map(|slice| slice * SLICE..(slice + 1) * SLICE)
}

/// Gives each message another overlay, as dead letters have.
fn purge(queue: QueueId, sequences: Range<u64>) -> Batch {
    let mut batch = Batch::default();
    for sequence in sequences {
        batch.retain(Retain {
            to: undo_of(queue),
            first: sequence,
            count: 1,
            left_ms: 9,
            deliveries: 0,
            overlay: Overlay {
                annotations: sequence.to_string().into(),
                dead_letter: None,
            },
        });
        batch.acknowledge(queue, sequence);
    }
    batch
}

fn restore(queue: QueueId, sequences: Range<u64>) -> Batch {
    batch(sequences.map(|sequence| Op::Relocate {
        from: EntryKey {
            queue: undo_of(queue),
            sequence,
        },
        to: EntryKey {
            queue,
            sequence: COUNT + sequence,
        },
        head: head(4),
        deliveries: 0,
        attempts: 0,
        overlay: Box::default(),
    }))
}

fn count_messages(server: &Postgres, queue: QueueId) -> u64 {
    let sql = format!("SELECT count(*) FROM packhorse.messages(1, {})", queue.0);
    number(server, &sql)
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_purge_and_its_restore_write_a_few_bytes_for_each_message() {
    let server = Postgres::start_with(&["autovacuum=off"]).expect("needs PostgreSQL");
    let mut node = Node::open(&database(&server), "a", 1);
    node.commit(batch([create(A), Retain::create(undo_of(A))]));

    let mut backlog = Batch::default();
    for sequence in 0..COUNT {
        let content = Stored::Body(backlog.copy_body(&[7; 1000]));
        backlog.push(Op::Enqueue {
            queue: A,
            sequence,
            head: head([4, 4, 9][sequence as usize % 3]),
            content,
            volatile: false,
        });
    }
    node.commit(backlog);

    // After a checkpoint, any change to a row would write its whole page to the log.
    server.query("CHECKPOINT");
    let before = number(&server, WRITTEN_BYTES);
    for slice in slices() {
        node.commit(purge(A, slice));
    }
    assert_eq!(count_messages(&server, A), 0);
    for slice in slices() {
        node.commit(restore(A, slice));
    }

    let per_message = (number(&server, WRITTEN_BYTES) - before) / COUNT;
    println!("{per_message} bytes for each message");
    assert!(per_message < 200, "{per_message} bytes for each message");
    assert_eq!(count_messages(&server, A), COUNT);
    assert_eq!(count_messages(&server, undo_of(A)), 0);
}

/// Fails blocks as a full disk does, while `$CONDITION` holds.
const FULL_DISK: &str = "
    CREATE FUNCTION public.full_disk() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        IF $CONDITION THEN
            RAISE 'no space left on device' USING ERRCODE = '53100';
        END IF;
        RETURN NEW;
    END $$;
    CREATE TRIGGER full_disk BEFORE UPDATE ON packhorse.tip FOR EACH ROW EXECUTE FUNCTION public.full_disk()";

#[test]
#[ignore = "needs PostgreSQL"]
fn a_full_disk_spares_the_messages_of_a_running_restore() {
    let server = Postgres::start().expect("needs PostgreSQL");
    let mut node = Node::open(&database(&server), "a", 1);
    node.commit(batch([create(A), create(B)]));
    node.commit(fill(&[A, B], 0..100));
    node.commit(purge(A, 0..100));
    node.commit(purge(B, 0..100));

    let other = undo_of(B).0;
    let has_messages = format!("EXISTS (SELECT FROM packhorse.moved WHERE queue = {other})");
    server.query(&FULL_DISK.replace("$CONDITION", &has_messages));
    let events = node.commit(restore(A, 0..10));

    let displaced = events.iter().filter_map(|event| match event {
        Event::Displaced(displaced) => Some((displaced.retention_queue, displaced.messages)),
        _ => None,
    });
    assert_eq!(Vec::from_iter(displaced), [(undo_of(B), 100)]);
    assert_eq!(count_messages(&server, A), 10);
    assert_eq!(count_messages(&server, undo_of(A)), 90);

    // The two queues have shared their bodies.
    assert_eq!(number(&server, "SELECT count(*) FROM packhorse.body"), 100);
}
