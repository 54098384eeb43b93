//! Bridges and clusters of real broker processes.

mod balanced;
mod bridges;
mod cluster;
mod secured;
mod voters;

use packhorse_crash::Random;
use packhorse_crash::nodes::{Node, Plan, Topology, run};
use tempfile::TempDir;

const NONE: [&str; 0] = [];

/// Starts two unconnected brokers with different numbers of shards.
fn pair() -> (TempDir, Node, Node) {
    let dir = tempfile::tempdir().unwrap();
    let [a, b] = [("a", "2"), ("b", "3")].map(|(name, shards)| {
        Node::new(dir.path(), name)
            .with(&["--shards", shards])
            .started()
    });
    (dir, a, b)
}

/// Runs a small version of `cargo xtask crash --nodes`.
fn campaign(topology: Topology, nodes: usize) {
    let dir = tempfile::tempdir().unwrap();
    let (_, seed) = Random::from_environment(1);
    let figures = run(
        dir.path(),
        Plan {
            topology,
            nodes,
            kills: 5,
            messages: 15_000,
            seed,
        },
    );
    assert!(
        figures.is_clean() && figures.of("confirmed") >= 15_000,
        "{figures}"
    );
}

/// Fault scenario FS-09.
#[test]
fn bridged_brokers_are_killed_at_random_points() {
    campaign(Topology::Bridges, 2);
}

#[test]
fn a_cluster_survives_kills_and_network_faults() {
    campaign(Topology::Cluster, 3);
}
