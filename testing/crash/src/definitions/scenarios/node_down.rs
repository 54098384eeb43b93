//! One node of three has shut down gracefully, as in a rolling restart.

use super::protocols::Jms;
use super::{A, B, C, Cluster};
use packhorse_amqp091::Method;
use std::thread::{self, JoinHandle};

on_both_stores!(the_others_go_on);

fn the_others_go_on(cluster: &mut Cluster) {
    cluster.start();
    give_node_c_its_queues(cluster);
    let mut owner = cluster.channel(C);
    owner.declare_exclusive("worker").unwrap();
    let mut subscriber = cluster.channel(A);
    subscriber.subscribe("events");

    cluster.shut_down(C);
    let values = send_an_old_and_a_new_value(cluster);

    let grant = cluster.channel(A).declare_exclusive("worker");
    assert!(grant.is_some(), "the exclusive queue must be free");
    cluster.publish(A, "without-subscriber");
    assert!(Jms::connect(&cluster.nodes[B], "ID:app-1-1-0:1").can_recover());
    an_empty_home_has_moved(cluster);
    a_purge_without_the_home_fails(cluster);

    subscriber.close();
    cluster.nodes[B].until("the auto-deletion", || !cluster.is_bound(B, "events"));

    cluster.cli(A, "queue delete replaced --force");
    cluster.cli(B, "queue create replaced --max-deliveries 7");

    cluster.nodes[C].start();
    cluster.await_health();
    a_deleted_queue_leaves_nothing_to_its_successor(cluster);
    cluster.await_depth("purged", 1);
    values.join().unwrap();
    assert_eq!(cluster.receive(B, "latest"), "new");
}

fn give_node_c_its_queues(cluster: &Cluster) {
    cluster.cli(C, "queue create single --exclusive --home node-c");
    cluster.cli(C, "send single first");
    assert_eq!(cluster.receive(C, "single"), "first");
    cluster.cli(C, "queue update single --home auto");
    assert_eq!(
        cluster.nodes[C].get("addresses/single")["home_node"],
        "node-c"
    );

    cluster.cli(C, "queue create latest --last-value-key key --home node-c");
    cluster
        .stomp(C)
        .send("/queue/latest", "key:k\n", "first")
        .unwrap();

    for queue in ["replaced", "purged"] {
        cluster.create_bound(C, queue);
        cluster.publish(C, queue);
    }
}

/// The sends wait for the home.
fn send_an_old_and_a_new_value(cluster: &Cluster) -> JoinHandle<()> {
    let sends = [(cluster.stomp(A), "old"), (cluster.stomp(B), "new")];
    thread::spawn(move || {
        for (mut stomp, value) in sends {
            stomp
                .send("/queue/latest", "key:k\n", value)
                .expect("the value is confirmed");
        }
    })
}

fn an_empty_home_has_moved(cluster: &Cluster) {
    cluster.cli(A, "send single second");
    assert_eq!(cluster.receive(B, "single"), "second");
}

fn a_purge_without_the_home_fails(cluster: &Cluster) {
    let purge = Method::QueuePurge {
        queue: "purged",
        no_wait: false,
    };
    let reply = cluster
        .channel(A)
        .call(purge, |reply| matches!(reply, Method::QueuePurgeOk { .. }));
    assert!(reply.is_none(), "the purge cannot reach node C's message");
}

fn a_deleted_queue_leaves_nothing_to_its_successor(cluster: &Cluster) {
    let queue = cluster.nodes[C].get("queues/replaced?cluster=false");
    assert_eq!(queue["settings"]["max_deliveries"], 7);
    assert_eq!([cluster.depth("replaced"), cluster.depth("DLQ")], [0, 0]);
}
