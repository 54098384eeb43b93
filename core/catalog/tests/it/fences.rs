//! Commands that reach the log after their clients have stopped waiting.

use crate::cluster::Cluster;
use packhorse_catalog::model::Behavior;
use packhorse_catalog::{Command, Decision, Disposal, Key, Kind, RequestId, Unavailable};

const A: usize = 0;
const B: usize = 1;
const C: usize = 2;
const UNKNOWN: Decision = Decision::Unavailable(Unavailable::OutcomeUnknown);

/// Returns a cluster with the queue `q` and its declaration.
fn cluster(size: usize, is_database: bool) -> Cluster {
    let behavior = Behavior {
        is_database,
        ..Behavior::default()
    };
    let mut cluster = Cluster::new(size, behavior, 0);
    let create = Command::new()
        .put(Kind::Queue, "q", "")
        .put(Kind::DeclaredQueue, "q", "");
    cluster.decide(A, create);
    cluster.pass(1_000);
    cluster
}

fn delete() -> Command {
    Command::new().delete(Kind::Queue, "q", Disposal::Discard)
}

fn exists(cluster: &Cluster) -> bool {
    cluster.nodes[A].catalog.get(Kind::Queue, "q").is_some()
}

fn stall_deletion(cluster: &mut Cluster, node: usize) -> RequestId {
    cluster.model.stalled.insert(node);
    let id = cluster.nodes[node].log.propose(delete(), cluster.now_ms);
    cluster.pass(200);
    id
}

/// Declares the existing queue again.
fn redeclare(cluster: &mut Cluster, number: usize) -> RequestId {
    let node = &mut cluster.nodes[number];
    let key = Key::new(Kind::DeclaredQueue, "q");
    node.log.await_record(&node.catalog, key, 0, cluster.now_ms)
}

#[track_caller]
fn assert_acknowledged(cluster: &mut Cluster, node: usize, id: RequestId) {
    let decision = cluster.await_decision(node, id);
    assert!(
        matches!(decision, Decision::Acknowledged { .. }),
        "{decision:?}"
    );
}

fn heal(cluster: &mut Cluster) {
    cluster.model.stalled.clear();
    cluster.model.cut_off.clear();
    cluster.pass(2_000);
}

#[test]
fn a_stalled_command_never_applies_after_its_timeout() {
    for is_database in [false, true] {
        let mut cluster = cluster(3, is_database);
        let digest = cluster.nodes[A].catalog.digest();
        let id = stall_deletion(&mut cluster, C);
        assert_eq!(cluster.await_decision(C, id), UNKNOWN);
        assert_eq!(cluster.nodes[A].catalog.digest(), digest);

        heal(&mut cluster);
        assert!(exists(&cluster));

        cluster.decide(C, delete());
        assert!(!exists(&cluster), "the node has lifted its fence");
    }
}

#[test]
fn a_fence_only_delays_a_command_whose_client_still_waits() {
    let mut cluster = cluster(3, false);
    let id = stall_deletion(&mut cluster, C);
    cluster.pass(4_000);

    heal(&mut cluster);
    assert_acknowledged(&mut cluster, C, id);
    assert!(!exists(&cluster));
}

#[test]
fn a_declaration_right_after_a_crash_outlasts_the_commands_of_that_node() {
    let mut cluster = cluster(3, false);
    stall_deletion(&mut cluster, C);
    cluster.model.cut_off.insert(C);
    cluster.crash(C);
    cluster.step();

    let start_ms = cluster.now_ms;
    let id = redeclare(&mut cluster, A);
    assert_acknowledged(&mut cluster, A, id);
    assert!(cluster.now_ms - start_ms < 200, "it waits for no lease");

    heal(&mut cluster);
    assert!(exists(&cluster));
}

#[test]
fn a_declaration_is_checked_again_if_the_late_command_precedes_the_fence() {
    let mut cluster = cluster(3, false);
    stall_deletion(&mut cluster, C);
    cluster.model.cut_off.insert(C);
    cluster.step();

    let id = redeclare(&mut cluster, A);
    cluster.model.stalled.clear();
    assert!(matches!(
        cluster.await_decision(A, id),
        Decision::Rejected(_)
    ));
}

#[test]
fn a_command_that_leaves_just_before_its_deadline_waits_until_it_needs_a_fence() {
    let mut cluster = cluster(3, false);
    cluster.pass(10_000);
    cluster.model.stalled.insert(C);
    let id = cluster.nodes[C]
        .log
        .propose(delete(), cluster.now_ms - 9_800);
    assert_eq!(cluster.await_decision(C, id), UNKNOWN);

    let id = redeclare(&mut cluster, A);
    assert_acknowledged(&mut cluster, A, id);
    heal(&mut cluster);
    assert!(exists(&cluster));
}

#[test]
fn a_deletion_is_not_sent_to_a_log_that_has_just_stopped_answering() {
    for size in [2, 3] {
        let mut cluster = cluster(size, false);
        cluster.model.behavior.loss_percent = 100;
        assert_eq!(
            cluster.decide(A, delete()).0,
            Decision::Unavailable(Unavailable::NotSent)
        );
    }
}

#[test]
fn without_a_majority_a_node_confirms_all_but_what_its_own_command_may_change() {
    let mut cluster = cluster(2, false);
    let id = stall_deletion(&mut cluster, A);
    cluster.model.cut_off.insert(B);
    assert_eq!(cluster.await_decision(A, id), UNKNOWN);

    let id = redeclare(&mut cluster, A);
    assert_eq!(cluster.await_decision(A, id), UNKNOWN);
    let node = &cluster.nodes[A];
    assert!(
        node.log
            .is_settled(&node.catalog, Kind::Queue, "inherited", cluster.now_ms)
    );
}

#[test]
fn a_healthy_cluster_declares_again_without_the_log() {
    for size in 1..=3 {
        let mut cluster = cluster(size, false);
        for _ in 0..300 {
            cluster.step();
            for node in &cluster.nodes {
                assert!(
                    node.log
                        .is_settled(&node.catalog, Kind::Queue, "q", cluster.now_ms)
                );
            }
        }
    }
}
