//! The catalog log of journal nodes, while its voters are killed, paused, stopped and replaced.

use packhorse_crash::nodes::Node;
use packhorse_test_support::ReservedPort;
use rustix::process::Signal;
use serde_json::Value;
use std::fs;
use std::process::Command;
use std::time::Instant;
use tempfile::TempDir;

const NAMES: [&str; 3] = ["a", "b", "c"];

fn cluster(size: usize) -> (TempDir, Vec<Node>) {
    let dir = tempfile::tempdir().unwrap();
    let mut nodes = Vec::new();
    for name in &NAMES[..size] {
        nodes.push(Node::new(dir.path(), name).member(nodes.first()).started());
    }

    await_health(&nodes);
    create(&nodes[0], "first");
    (dir, nodes)
}

fn log(node: &Node) -> Value {
    node.get("cluster")["log"].take()
}

/// Waits until all nodes are ready, and agree that each of them votes and is current.
#[track_caller]
fn await_health(nodes: &[Node]) {
    for node in nodes {
        node.until("a healthy log", || {
            let log = log(node);
            let members = log["members"].as_array().into_iter().flatten();
            let voters =
                members.filter(|member| member["voter"] == true && member["current"] == true);
            voters.count() == nodes.len() && log["leader"].is_string() && is_ready(node)
        });
    }
}

fn is_ready(node: &Node) -> bool {
    node.broker().get("/readyz").0 == 200
}

fn leader(nodes: &[Node]) -> usize {
    let mut leader = None;
    nodes[0].until("a leader", || {
        let log = log(&nodes[0]);
        leader = NAMES.iter().position(|name| log["leader"] == *name);
        leader.is_some()
    });
    leader.unwrap()
}

/// Creates a queue, which must succeed at the first attempt.
fn create(node: &Node, queue: &str) {
    let started = Instant::now();
    node.cli(&format!("queue create {queue} --max-deliveries 7"));
    println!("creating {queue} took {:?}", started.elapsed());
}

#[track_caller]
fn assert_everywhere(nodes: &[Node], queue: &str) {
    await_health(nodes);
    for node in nodes {
        let local = node.get(&format!("queues/{queue}?cluster=false"));
        assert_eq!(
            local["settings"]["max_deliveries"],
            7,
            "{}",
            node.describe()
        );
    }
}

fn stop(node: &mut Node) {
    let started = Instant::now();
    node.broker().signal(Signal::TERM);
    assert_eq!(node.await_exit(), Some(0));
    println!("stopping took {:?}", started.elapsed());
}

fn copy_data(node: &Node) {
    let status = Command::new("cp")
        .args(["-r", "data", "saved"])
        .current_dir(&node.dir)
        .status();
    assert!(status.unwrap().success());
}

fn restore_data(node: &Node) {
    fs::remove_dir_all(node.dir.join("data")).unwrap();
    fs::rename(node.dir.join("saved"), node.dir.join("data")).unwrap();
}

#[test]
fn a_single_broker_has_no_log() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Node::new(dir.path(), "a").started();
    create(&broker, "q");
    assert!(!broker.dir.join("data/catalog").exists());
}

#[test]
fn the_log_survives_the_end_of_all_nodes() {
    for size in 1..=3 {
        let (_dir, mut nodes) = cluster(size);
        let id = log(&nodes[0])["id"].take();

        for (queue, end) in [("killed", Node::kill as fn(&mut Node)), ("stopped", stop)] {
            create(&nodes[size - 1], queue);
            nodes.iter_mut().for_each(end);
            nodes.iter_mut().for_each(Node::start);
            assert_everywhere(&nodes, queue);
        }
        assert_eq!(log(&nodes[0])["id"], id);
    }
}

#[test]
fn changes_go_on_after_the_leader_is_killed_or_stopped() {
    let (_dir, mut nodes) = cluster(3);
    for (queue, end) in [("killed", Node::kill as fn(&mut Node)), ("stopped", stop)] {
        let leader = leader(&nodes);
        end(&mut nodes[leader]);
        create(&nodes[(leader + 1) % 3], queue);

        nodes[leader].start();
        assert_everywhere(&nodes, queue);
    }
}

#[test]
fn changes_go_on_while_the_leader_is_paused() {
    let (_dir, nodes) = cluster(3);
    let leader = leader(&nodes);
    nodes[leader].broker().signal(Signal::STOP);
    create(&nodes[(leader + 1) % 3], "paused");

    nodes[leader].broker().signal(Signal::CONT);
    create(&nodes[leader], "resumed");
    assert_everywhere(&nodes, "paused");
}

#[test]
fn a_creation_that_waits_for_a_dead_node_does_not_undo_a_later_deletion() {
    let (_dir, mut nodes) = cluster(3);
    let leader = leader(&nodes);
    nodes.remove((leader + 1) % 3).kill();
    let exists = |node: &Node| node.get("queues/q?cluster=false")["name"] == "q";

    std::thread::scope(|scope| {
        scope.spawn(|| nodes[0].try_cli("queue create q --max-deliveries 7"));
        nodes[1].until("the queue", || exists(&nodes[1]));
        nodes[1].cli("queue delete q --force");
    });
    assert!(!nodes.iter().any(exists));
}

#[test]
fn either_of_two_nodes_makes_changes_while_the_other_is_stopped() {
    let (_dir, mut nodes) = cluster(2);
    for queue in ["without-leader", "without-follower"] {
        stop(&mut nodes[0]);
        create(&nodes[1], queue);

        nodes[0].start();
        assert_everywhere(&nodes, queue);
    }
}

#[test]
fn the_last_of_three_nodes_is_not_ready_until_a_second_returns() {
    let (_dir, mut nodes) = cluster(3);
    // A home that holds a message takes further ones without a majority.
    nodes[0].cli("send first x");
    nodes[1].kill();
    nodes[2].kill();
    nodes[0].until("the end of readiness", || !is_ready(&nodes[0]));
    assert_eq!(log(&nodes[0])["has_majority"], false);
    nodes[0].cli("send first x");
    let (status, problem) =
        nodes[0]
            .broker()
            .request("PUT", "/api/v1/queues/refused", r#"{"max_deliveries":7}"#);
    assert_eq!(status, 503, "{problem}");

    nodes[1].start();
    nodes[0].await_ready();
    create(&nodes[0], "later");
}

#[test]
fn a_wiped_node_votes_in_place_of_its_predecessor() {
    let (_dir, mut nodes) = cluster(3);
    nodes[2].kill();
    fs::remove_dir_all(nodes[2].dir.join("data")).unwrap();
    create(&nodes[0], "missed");
    nodes[2].start();
    assert_everywhere(&nodes, "missed");

    nodes[0].kill();
    create(&nodes[2], "later");
}

/// Continues a cluster without a majority, from whichever node has the latest catalog.
fn bootstrap(nodes: &[Node]) {
    let continues = |node: &Node| node.try_cli("cluster bootstrap").status.success();
    nodes[0].until("a bootstrap", || nodes.iter().any(continues));
}

#[test]
fn a_node_that_is_restored_from_a_backup_catches_up_and_votes_again() {
    for size in 2..=3 {
        let (_dir, mut nodes) = cluster(size);

        // A restored node rejoins by itself only at its former address.
        let port = ReservedPort::any();
        nodes[1]
            .flags
            .extend(["--listen".into(), port.address().to_string()]);
        stop(&mut nodes[1]);
        nodes[1].start();
        await_health(&nodes);

        nodes[1].cli("backup saved --node b");
        assert!(!nodes[1].dir.join("saved/catalog").exists());
        create(&nodes[1], "after-backup");

        nodes[1].kill();
        restore_data(&nodes[1]);
        nodes[1].start();
        if size == 2 {
            bootstrap(&nodes);
        }
        assert_everywhere(&nodes, "after-backup");
        create(&nodes[1], "later");
    }
}

#[test]
fn a_cluster_whose_directories_were_all_copied_goes_on() {
    for size in [1, 3] {
        let (_dir, mut nodes) = cluster(size);
        for node in &mut nodes {
            stop(node);
            copy_data(node);
            restore_data(node);
        }

        nodes.iter_mut().for_each(Node::start);
        if size > 1 {
            bootstrap(&nodes);
        }
        assert_everywhere(&nodes, "first");
        create(&nodes[0], "later");
    }
}

#[test]
fn the_last_node_goes_on_after_the_leader_was_removed() {
    let (_dir, mut nodes) = cluster(2);
    let leader = leader(&nodes);
    let mut removed = nodes.remove(leader);
    nodes[0].cli(&format!("cluster remove {} --timeout 1min", NAMES[leader]));

    removed.kill();
    create(&nodes[0], "later");
}
