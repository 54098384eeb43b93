//! Broker time across outages of the database.

use crate::node::{Node, database};
use crate::sample::{A, batch, create};
use packhorse_postgres::Postgres;
use packhorse_store::Store;
use packhorse_store::contract::StoreUnderTest;
use std::time::Duration;

#[test]
#[ignore = "needs PostgreSQL"]
fn the_time_that_a_block_waits_for_the_database_counts_for_the_next_holder() {
    let server = Postgres::start().expect("needs PostgreSQL");
    let mut node = Node::open(&database(&server), "a", 1);
    let outage_ends_ms = node.shards[0].started_at_ms() + 1_000;
    server.stop();
    node.shards[0].submit(batch([create(A)]));
    #[expect(
        clippy::disallowed_methods,
        reason = "the passing of time is what is tested"
    )]
    std::thread::sleep(Duration::from_secs(1));
    server.launch();
    node.settle();
    server.until(&format!(
        "SELECT max(broker_ms) >= {outage_ends_ms} FROM packhorse.tip"
    ));
    assert!(node.crash(1, 0).shards[0].started_at_ms() >= outage_ends_ms);
}
