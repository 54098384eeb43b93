//! A command that has done only a part of its work says so, and exits with 1.

use super::{bodies, consume, exits, json, run, start};
use crate::cluster_view::{has, spread_cluster};
use crate::common::Broker;
use packhorse_client::{AckMode, ConnectOptions, ConsumerOptions};

/// Takes the first message of `q` without acknowledging it. Dropping the result returns it.
async fn hold_first(broker: &Broker) -> impl Sized {
    let options = ConnectOptions::new(format!("amqp://{}", broker.amqp())).unwrap();
    let connection = options.connect().await.unwrap();
    let session = connection.session_with(AckMode::Individual).await.unwrap();
    let one_at_a_time = ConsumerOptions::new().prefetch(0);
    let consumer = session.consumer_with("q", one_at_a_time).await.unwrap();
    let held = consumer.receive().await.unwrap();
    (held, consumer, session, connection)
}

#[tokio::test]
async fn a_skipped_or_absent_message_fails_the_command() {
    let (_dir, broker) = start();
    run(&broker, "send q x --count 6");
    let _held = hold_first(&broker).await;

    has(
        &run(&broker, "queue move q other --limit 1"),
        "1 message moved",
    );
    let printed = exits(1, &broker, "queue move q other --sequence 3,99");
    has(&printed, "1 message moved");
    has(&printed, "1 message is not in the queue");

    for line in ["queue move q other", "message delete q --all --json"] {
        has(&exits(1, &broker, line), "1 message skipped");
    }
    has(
        &exits(1, &broker, "queue retry other"),
        "5 messages skipped: some messages are not dead letters",
    );
    has(&run(&broker, "queue purge q"), "1 message is held");
}

#[tokio::test]
async fn one_nodes_skipped_message_or_absence_fails_the_command_and_the_rest_is_counted() {
    let (_dir, [a, b, c]) = spread_cluster();
    run(&b, "queue create q --retain 1h");
    run(&b, "send q needle");
    consume(&b, "q", 1);
    run(&a, "send q x --count 3");
    let _held = hold_first(&a).await;

    let printed = exits(1, &b, "queue move q other --cluster");
    has(&printed, "node a: incomplete, 2 messages, 1 skipped");
    has(&printed, "2 messages in total");

    c.kill();
    let printed = exits(1, &b, "queue replay q --search needle --to found");
    has(&printed, "1 message replayed");
    has(&printed, "node c");
    assert_eq!(bodies(&b, "found"), "needle");

    let printed = exits(1, &b, "queue export q --retained");
    has(&printed, "incomplete, with 3 messages");
    has(&exits(1, &b, "queue erase q --all --dry-run"), "at least 3");
    has(
        &exits(1, &b, "queue purge other --cluster"),
        "carried out on no node",
    );
}

#[test]
fn a_restore_that_lacks_messages_on_one_node_counts_those_of_all() {
    let (_dir, [a, b]) = spread_cluster();
    run(&b, "queue create q");
    run(&b, "queue create small --max-messages 2");
    run(&a, "send q kept --count 2");
    run(&a, "send q erased --count 2");
    run(&b, "send q kept");
    run(&b, "queue purge q --cluster");

    // The restore waits for capacity on node a, while the rest of its messages are erased.
    std::thread::scope(|scope| {
        let restore = scope.spawn(|| exits(1, &b, "queue restore q --to small"));
        packhorse_test_support::until("the target to fill", || {
            json(&b, "queue show small")["depth"] == 3
        });
        run(&b, "queue erase q --search erased");
        run(&b, "queue update small --unset max-messages");

        let printed = restore.join().unwrap();
        has(&printed, "node a: failed, 2 messages");
        has(&printed, "3 messages in total");
        has(&printed, "incomplete, with 2 of 4 messages");
    });
}
