//! Messages that are inserted while the previous block commits.

use crate::node::{Node, database};
use crate::sample::{A, batch, create};
use crate::tables::fill;
use packhorse_postgres::Postgres;
use packhorse_store::Store;

/// Submits batches while slow blocks commit, until one of them has called `action` on a waiting
/// transaction.
fn stores_each_message_once(action: &str) {
    let server = Postgres::start().expect("needs PostgreSQL");
    let mut node = Node::open(&database(&server), "a", 1);
    node.commit(batch([create(A)]));

    server.query(&format!(
        "CREATE SEQUENCE seen;
        CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER AS $$ BEGIN
            PERFORM pg_sleep(0.2);
            PERFORM nextval('public.seen'), {action}(pid) FROM pg_stat_activity
            WHERE state = 'idle in transaction' AND backend_xid IS NOT NULL AND application_name LIKE 'packhorse writer%';
            RETURN NULL;
        END $$;
        CREATE TRIGGER slow AFTER UPDATE ON packhorse.tip EXECUTE FUNCTION slow()"
    ));

    let mut count = 0;
    while server.query("SELECT is_called FROM seen") != ["t"] {
        assert!(count < 200_000, "no block has overlapped another");
        node.events();
        for _ in 0..3 {
            node.shards[0].submit(fill(&[A], count..count + 200));
            count += 200;
            server.query("SELECT pg_sleep(0.02)");
        }
    }

    node.events();
    assert_eq!(
        server.query("SELECT count(*) FROM packhorse.ref"),
        [count.to_string()]
    );
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_block_continues_the_transaction_that_has_its_first_messages() {
    stores_each_message_once("abs");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_block_is_sent_whole_if_that_transaction_was_lost() {
    stores_each_message_once("pg_terminate_backend");
}
