//! Leases that last without entries in the log.

use crate::cluster::Cluster;
use packhorse_catalog::contract::node_id;
use packhorse_catalog::{Command, Decision, Disposal, Kind, Lease};

const A: usize = 0;
const B: usize = 1;
const C: usize = 2;

fn create(name: &str) -> Command {
    Command::new().put(Kind::Queue, name, "")
}

/// Returns the entries that ten idle seconds add to the log. The given nodes must stay current.
fn idle_entries(cluster: &mut Cluster, current: &[usize]) -> u64 {
    let position = |cluster: &Cluster| cluster.nodes[A].catalog.state().position();
    cluster.pass(2_000);
    let before = position(cluster);

    for _ in 0..500 {
        cluster.step();
        assert!(current.iter().all(|node| cluster.is_current(*node)));
    }
    position(cluster) - before
}

#[test]
fn idle_nodes_add_nothing_to_the_log() {
    let mut cluster = Cluster::healthy(3);
    cluster.decide(A, create("q"));
    let delete = Command::new().delete(Kind::Queue, "q", Disposal::Discard);
    cluster.decide(B, delete);

    assert_eq!(idle_entries(&mut cluster, &[A, B, C]), 0);
    let state = cluster.nodes[A].catalog.state();
    assert_eq!(state.unapplied_deletions(node_id(C)), 0);
}

#[test]
fn the_survivors_add_nothing_once_a_lost_node_has_no_lease() {
    let mut cluster = Cluster::healthy(3);
    cluster.pass(2_000);
    cluster.model.cut_off.insert(C);

    assert!(idle_entries(&mut cluster, &[A, B]) > 0);
    assert_eq!(idle_entries(&mut cluster, &[A, B]), 0);
}

#[test]
fn nodes_that_cannot_ask_each_other_stay_current_by_proposals() {
    let mut cluster = Cluster::healthy(3);
    cluster.pass(2_000);
    cluster.broken_link = Some((B, C));

    assert!(idle_entries(&mut cluster, &[A, B, C]) >= 40);
}

#[test]
fn all_nodes_propose_while_one_has_an_older_release_even_if_it_is_down() {
    let mut cluster = Cluster::healthy(2);
    cluster.add_node();
    cluster.nodes[C].is_old = true;
    cluster.pass(1_000);
    assert!(idle_entries(&mut cluster, &[A, B, C]) >= 60);

    cluster.model.cut_off.insert(C);
    cluster.pass(10_000);
    assert!(idle_entries(&mut cluster, &[A, B]) >= 40);
}

#[test]
fn a_node_that_regains_its_lease_waits_for_the_extensions_that_it_has_missed() {
    let mut cluster = Cluster::healthy(3);
    cluster.model.behavior.kept_entries = 1_000;
    cluster.pass(2_000);

    // Node c reads the log, but loses its lease, and hears nothing from b.
    cluster.model.stalled.insert(C);
    let id = cluster.nodes[C].log.register(create("late"));
    cluster.broken_link = Some((B, C));
    cluster.pass(20_000);
    let state = cluster.nodes[A].catalog.state();
    assert_eq!(state.lease(node_id(C)), Lease::None);

    cluster.nodes[B].is_paused = true;
    cluster.model.stalled.clear();
    let decision = cluster.await_decision(C, id);

    assert!(matches!(decision, Decision::Acknowledged { .. }));
    assert!(!cluster.is_current(B));
}

#[test]
fn a_lease_that_slow_proposals_have_lengthened_shrinks_after_a_fast_one() {
    let mut cluster = Cluster::healthy(3);
    let lease = |cluster: &Cluster| cluster.nodes[A].catalog.state().lease(node_id(A));

    cluster.model.behavior.max_delay_ms = 1_500;
    for number in 0..10 {
        cluster.decide(A, create(&number.to_string()));
    }
    assert_ne!(lease(&cluster), Lease::DEFAULT);

    cluster.model.behavior.max_delay_ms = 0;
    cluster.pass(5_000);
    cluster.decide(A, create("fast"));
    cluster.pass(40_000);
    assert_eq!(lease(&cluster), Lease::DEFAULT);
}
