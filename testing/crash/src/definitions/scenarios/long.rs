//! Scenarios that wait out several timeouts, or make thousands of changes.

use super::access::{assert_all_answer, create_token};
use super::{A, B, C, Cluster, Site};
use crate::definitions::clients::PASSWORD;
use crate::nodes::{Node, SECRET};
use packhorse_test_support::{Signal, pause};
use std::time::Duration;

on_both_stores!(
    a_node_that_wakes_from_a_pause_deletes_no_successor,
    an_outdated_node_revives_no_token,
    the_others_go_on_after_the_oldest_node_has_crashed,
    a_first_node_with_an_empty_disk_loses_no_topic_message
);

fn a_node_that_wakes_from_a_pause_deletes_no_successor(cluster: &mut Cluster) {
    cluster.start();
    cluster.create_bound(A, "orders");
    cluster.publish(C, "orders");

    cluster.nodes[C].broker().signal(Signal::STOP);
    // The pause outlasts the node's claims, and its lease in a database.
    pause(Duration::from_secs(10));
    cluster.cli(A, "queue delete orders --force");
    cluster.create_bound(A, "orders");
    cluster.nodes[C].broker().signal(Signal::CONT);
    cluster.await_health();

    cluster.cli(C, "queue create awake");
    for node in [A, B, C] {
        cluster.publish(node, "orders");
    }
    cluster.await_depth("orders", 3);
}

/// A journal node returns from a backup. The node of a database has none, and was down instead.
fn an_outdated_node_revives_no_token(cluster: &mut Cluster) {
    cluster.require_login();
    cluster.start();
    cluster.cli(A, "queue create busy");
    let token = create_token(cluster, A, "admin");
    if cluster.database.is_some() {
        cluster.nodes[C].kill();
    } else {
        cluster.back_up(C);
    }

    cluster.cli(A, "token revoke admin t");
    let mut channel = cluster.channel(A);
    for _ in 0..1_100 {
        channel.bind("busy");
        channel.unbind("busy").unwrap();
    }
    for node in [A, B, C] {
        cluster.set_clock(node, "+11m");
    }

    if cluster.database.is_some() {
        cluster.nodes[C].start();
    } else {
        cluster.wipe(C);
        cluster.restore(C);
    }
    assert_ne!(cluster.ports[C].try_token(&token), Some(200));
    cluster.await_health();
    assert_all_answer(cluster, &token, 401);
}

fn the_others_go_on_after_the_oldest_node_has_crashed(cluster: &mut Cluster) {
    cluster.start();
    let mut owner = cluster.channel(A);
    owner.declare_exclusive("worker").unwrap();
    cluster.nodes[A].kill();

    cluster.cli(B, "queue create single --exclusive");
    cluster.cli(B, "send single text");
    assert_eq!(cluster.receive(C, "single"), "text");

    let mut successor = cluster.channel(B);
    assert!(successor.declare_exclusive("worker").is_some());
    short_lived_queues_leave_nothing_behind(cluster);
}

fn short_lived_queues_leave_nothing_behind(cluster: &Cluster) {
    const QUEUES: u64 = 3_000;

    let node = &cluster.nodes[B];
    let definitions = || node.get("cluster/catalog")["definitions"].as_u64().unwrap();
    let at_first = definitions();
    let resident_kib_after = |prefix: &str| {
        for number in 0..QUEUES {
            cluster
                .channel(B)
                .declare_exclusive(&format!("{prefix}-{number}"))
                .unwrap();
        }
        node.until("the end of the queues", || definitions() <= at_first);
        node.broker().resident_kib()
    };

    // The first run fills the log up to its compaction, and the allocator's caches.
    let before_kib = resident_kib_after("first");
    let after_kib = resident_kib_after("second");
    assert!(
        after_kib < before_kib + QUEUES,
        "from {before_kib} to {after_kib} KiB"
    );
}

fn a_first_node_with_an_empty_disk_loses_no_topic_message(cluster: &mut Cluster) {
    cluster.start();
    cluster.cli(B, "subscription create audit --topic news");
    cluster.wipe(A);
    cluster.nodes[A].start();

    cluster.nodes[A].until("a confirm", || {
        cluster.succeeds(A, "send topic://news text")
    });
    assert_eq!(
        cluster.receive(B, "topic://news --subscription audit"),
        "text"
    );
}

#[test]
#[ignore = "needs faketime"]
fn a_broker_with_conflicts_stays_out_and_lists_them() {
    let cluster = &mut Site::on_journals().cluster;
    cluster.start();
    cluster.cli(A, "subscription create audit --topic news --selector x=1");
    cluster.cli(A, "queue create orders --max-messages 4 --full drop-oldest");

    let mut alone = Node::new(&cluster.nodes[A].dir, "alone").started();
    alone.cli("subscription create audit --topic news");
    alone.cli("send topic://news text --count 50");
    alone.cli("send orders text --count 50");
    alone.kill();

    let seed = format!("--join={}", cluster.peer_relays[A].address);
    let secret = format!("--set=cluster.secret={SECRET}");
    let alone = alone.with(&["--cluster=test", &seed, &secret]).started();
    alone.until("the refusal", || {
        alone.broker().get("/readyz").1["code"] == "definition-conflict"
    });

    let conflicts = alone.cli("cluster catalog");
    assert!(
        conflicts.contains("audit") && conflicts.contains("orders"),
        "{conflicts}"
    );

    let resolve = "cluster resolve --from node-a";
    let refusal = String::from_utf8(alone.try_cli(resolve).stderr).unwrap();
    assert!(refusal.contains("max_messages = 4"), "{refusal}");

    alone.cli("receive orders --count 50 --timeout 1min");
    assert!(!alone.cli(resolve).contains("orders"));
    alone.cli("receive topic://news --subscription audit --count 50 --timeout 1min");
}

#[test]
#[ignore = "needs faketime"]
fn only_access_to_its_directory_lets_a_minority_go_on() {
    const ABANDON: &str = "cluster abandon-peer node-a --force";

    let cluster = &mut Site::on_journals().cluster;
    cluster.require_login();
    cluster.start();
    cluster.nodes[A].kill();
    cluster.nodes[B].kill();
    cluster.nodes[C].until("the lapse", || cluster.ports[C].readiness() == Some(false));

    let last = &mut cluster.nodes[C];
    let refusal = String::from_utf8(last.try_cli(ABANDON).stderr).unwrap();
    assert!(refusal.contains("--role admin --data DIR"), "{refusal}");
    assert!(last.cli("cluster status").contains("not current"));
    let status = String::from_utf8(last.try_cli("status").stdout).unwrap();
    assert!(status.contains("majority"), "{status}");

    std::fs::write(last.dir.join("password"), PASSWORD).unwrap();
    last.cli("user add rescue --role admin --password-file password --data data");
    let rescuer = Some(("rescue", PASSWORD));
    last.until("the new user", || last.get_as(rescuer, "users").0 == 200);
    assert!(!last.try_cli(ABANDON).status.success());

    last.login = rescuer;
    last.cli(ABANDON);
    last.await_ready();
    assert!(cluster.channel(C).declare_exclusive("worker").is_some());
}
