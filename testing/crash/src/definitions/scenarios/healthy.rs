//! Clients on different nodes of a healthy cluster.

use super::protocols::{Jms, core_failover_ports};
use super::{A, B, C, Cluster};
use crate::nodes::Node;
use std::thread;

on_both_stores!(nodes_act_as_one_broker);

fn nodes_act_as_one_broker(cluster: &mut Cluster) {
    cluster.start();
    a_queue_and_its_bindings_go_together(cluster);
    an_auto_delete_queue_moves_between_nodes(cluster);
    an_exclusive_queue_has_one_owner(cluster);
    a_branch_with_work_on_two_nodes_is_all_or_nothing(cluster);
    a_core_client_learns_the_other_nodes(cluster);
    topic_messages_wait_for_a_new_bridge(cluster);
}

fn a_queue_and_its_bindings_go_together(cluster: &Cluster) {
    cluster.create_bound(A, "orders");
    cluster.publish(B, "orders");

    assert!(!cluster.succeeds(A, "queue delete orders"));
    for node in [A, B, C] {
        cluster.publish(node, "orders");
    }
    cluster.await_depth("orders", 4);

    cluster.cli(A, "queue delete orders --force");
    assert_eq!(
        [A, B, C].map(|node| cluster.is_bound(node, "orders")),
        [false; 3]
    );
    cluster.await_depth("orders", 0);
}

fn an_auto_delete_queue_moves_between_nodes(cluster: &Cluster) {
    let mut subscriber = cluster.channel(A);
    for round in 0..12 {
        subscriber.subscribe("events");
        cluster.publish((round + 2) % 3, "events");
        subscriber.await_delivery();

        let next = cluster.channel((round + 1) % 3);
        std::mem::replace(&mut subscriber, next).close();
    }
}

fn an_exclusive_queue_has_one_owner(cluster: &Cluster) {
    for name in ["lock-1", "lock-2", "lock-3"] {
        let mut channels = [A, B, C].map(|node| cluster.channel(node));
        let grants = thread::scope(|scope| {
            channels
                .each_mut()
                .map(|channel| scope.spawn(move || channel.declare_exclusive(name)))
                .map(|declaration| declaration.join().unwrap())
        });
        assert_eq!(grants.iter().flatten().count(), 1, "{grants:?}");
    }
}

fn a_branch_with_work_on_two_nodes_is_all_or_nothing(cluster: &Cluster) {
    let mut first = Jms::connect(&cluster.nodes[A], "ID:app-1-1-0:1");
    let mut second = Jms::connect(&cluster.nodes[B], "ID:app-1-1-0:2");
    first.work("pooled");
    second.work("pooled");

    let messages = if first.commit("pooled") { 2 } else { 0 };
    cluster.await_depth("pooled", messages);
}

fn a_core_client_learns_the_other_nodes(cluster: &Cluster) {
    let others = [A, B].map(|node| cluster.peer_relays[node].address.port());
    assert_eq!(core_failover_ports(&cluster.nodes[C], 2), others.into());
}

fn topic_messages_wait_for_a_new_bridge(cluster: &Cluster) {
    let mut far = Node::new(&cluster.nodes[A].dir, "far");
    far.start_isolated();
    far.cli("subscription create far --topic prices");

    cluster.nodes[A].bridge_to(&far, "--include prices");
    cluster.cli(A, "send topic://prices early");
    far.heal();

    let received = far.cli("receive topic://prices --subscription far --count 1 --timeout 1min");
    assert_eq!(received, "early\n");
}
