//! Stored summaries of waiting messages.

use crate::node::{Node, database};
use crate::sample::{A, B, batch, create};
use crate::tables::{fill, rows_read};
use packhorse_postgres::Postgres;
use packhorse_store::{Event, LoadEntries, Op, Recovered, Store};

const MESSAGES: u64 = 5_000;

/// Opens the node, and returns the sequence numbers that it recovers.
fn start(server: &Postgres) -> (Node, Vec<u64>) {
    let mut node = Node::open_paged(&database(server), "a", 1, Some(100));
    let mut items = Vec::new();
    let mut sequences = Vec::new();
    while node.shards[0].recover(100, &mut items) {}
    for item in items {
        match item {
            Recovered::Entry(entry) => sequences.push(entry.key.sequence),
            Recovered::Page(page) => {
                assert_eq!(
                    page.levels[0].bytes,
                    page.sequences.iter().cloned().flatten().count() as u64 * 300
                );
                sequences.extend(page.sequences.into_iter().flatten());
            }
            _ => {}
        }
    }
    sequences.sort_unstable();
    (node, sequences)
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_start_reads_only_the_messages_without_a_valid_summary() {
    let server = Postgres::start().expect("needs PostgreSQL");
    let all_but =
        |gone: &[u64]| Vec::from_iter((0..MESSAGES).filter(|sequence| !gone.contains(sequence)));
    let acknowledge = |sequence| Op::Acknowledge {
        queue: A,
        first: sequence,
        last: sequence,
    };
    let (mut node, _) = start(&server);
    node.commit(batch([create(A), create(B)]));
    node.commit(fill(&[A], 0..MESSAGES));
    node.commit(fill(&[B], 0..100));
    server.until("SELECT count(*) = 51 FROM packhorse.page");
    node.commit(batch([
        acknowledge(250),
        Op::DispatchMark {
            queue: A,
            first: 950,
            count: 1,
        },
        Op::QueueDelete { id: B },
    ]));
    drop(node);

    let before = rows_read(&server);
    let (mut node, sequences) = start(&server);
    assert_eq!(sequences, all_but(&[250]));
    node.shards[0].load_entries(LoadEntries {
        queue: A,
        level: 4,
        first: 949,
        last: 951,
        count: 9,
    });
    let [Event::EntriesLoaded(loaded)] = &node.events()[..] else {
        panic!("wrong events")
    };
    assert_eq!(
        Vec::from_iter(loaded.entries.iter().map(|entry| entry.deliveries)),
        [0, 1, 0]
    );
    drop(node);
    assert!(rows_read(&server) - before < MESSAGES / 2);

    // Like an older broker, this run does not maintain the summaries.
    Node::open(&database(&server), "a", 1).commit(batch([acknowledge(4_000)]));
    assert_eq!(start(&server).1, all_but(&[250, 4_000]));
    assert_eq!(start(&server).1, all_but(&[250, 4_000]));
}
