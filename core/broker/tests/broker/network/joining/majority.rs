//! A cluster that has lost its majority for good continues under one new log, if an operator says so.

use super::founding::{assert_united, create, form};
use crate::network::life_cycle::readiness;
use crate::network::{A, B, C, send};
use crate::world::{Mesh, Msg, meshes};
use packhorse_broker::{Command, NetworkCommand};
use packhorse_store::Memory;

const ALL: [usize; 3] = [A, B, C];

fn isolate(mesh: &mut Mesh, nodes: &[usize]) {
    mesh.isolated = nodes.to_vec();
    for &node in nodes {
        mesh.cut(node);
    }
    mesh.pass(3_000);
}

fn abandon(mesh: &mut Mesh, at: usize, peer: &str) -> Result<(), &'static str> {
    mesh.ask(at, NetworkCommand::AbandonPeer(peer.into()))
        .map(drop)
}

fn force(mesh: &mut Mesh, at: usize, peer: &str) -> Result<(), &'static str> {
    mesh.ask(at, NetworkCommand::ForceAbandonPeer(peer.into()))
        .map(drop)
}

fn bootstrap(mesh: &mut Mesh, at: usize) -> Result<(), &'static str> {
    mesh.ask(at, NetworkCommand::Bootstrap).map(drop)
}

/// Forms a cluster whose nodes rejoin by themselves after a restore.
fn form_with_sites(mesh: &mut Mesh, nodes: &[usize]) {
    for options in &mut mesh.options {
        options.network.restore.site = Some("here".into());
    }
    form(mesh, nodes);
}

fn restore(mesh: &mut Mesh, node: usize, backup: Memory) {
    mesh.options[node].network.restore.backup = Some("backup".into());
    mesh.start_on(node, backup);
}

#[test]
fn the_survivor_of_two_goes_on_alone_and_the_other_can_return() {
    meshes(2, |mesh| {
        form(mesh, &[A, B]);
        isolate(mesh, &[A]);
        assert_eq!(abandon(mesh, B, "a"), Ok(()));
        create(mesh, B, "q");

        isolate(mesh, &[]);
        assert_united(mesh, &[A, B], &["q"]);
    });
}

#[test]
fn a_minority_goes_on_only_by_force() {
    meshes(3, |mesh| {
        form(mesh, &ALL);
        create(mesh, B, "before");
        isolate(mesh, &[B, C]);
        mesh.pass(30_000);
        assert_eq!(abandon(mesh, A, "b"), Err("no-majority"));
        assert_eq!(readiness(mesh, A), "not-current");

        assert_eq!(force(mesh, A, "b"), Ok(()));
        assert_eq!(abandon(mesh, A, "c"), Ok(()));
        create(mesh, A, "after");

        isolate(mesh, &[C]);
        isolate(mesh, &[]);
        assert_united(mesh, &ALL, &["before", "after"]);
    });
}

#[test]
fn force_takes_the_reachable_nodes_along_and_needs_the_latest_catalog() {
    meshes(5, |mesh| {
        form(mesh, &[A, B, C, 3, 4]);
        isolate(mesh, &[A]);
        create(mesh, B, "q");
        isolate(mesh, &[C, 3, 4]);

        assert_eq!(force(mesh, A, "c"), Err("node-behind"));
        assert_eq!(force(mesh, B, "c"), Ok(()));
        mesh.pass(1_000);
        assert_united(mesh, &[A, B], &["q"]);
    });
}

#[test]
fn a_forced_log_does_not_overwrite_a_majority_that_was_only_cut_off() {
    meshes(3, |mesh| {
        form(mesh, &ALL);
        isolate(mesh, &[A]);
        assert_eq!(force(mesh, A, "b"), Ok(()));
        create(mesh, B, "q");

        isolate(mesh, &[]);
        assert_united(mesh, &[B, C], &["q"]);
        assert!(mesh[B].logged("continued by force") && !mesh[A].exists("q"));
    });
}

#[test]
fn an_operator_continues_restored_nodes_from_the_latest_backup() {
    meshes(3, |mesh| {
        form_with_sites(mesh, &ALL);
        let [a, c] = [A, C].map(|node| mesh.snapshot(node, node));
        create(mesh, B, "q");
        let b = mesh.snapshot(B, B);

        isolate(mesh, &ALL);
        for (node, backup) in [(A, a), (B, b), (C, c)] {
            restore(mesh, node, backup);
        }
        isolate(mesh, &[B]);
        mesh.pass(20_000);
        assert_eq!(ALL.map(|node| readiness(mesh, node)), ["not-current"; 3]);
        assert_eq!(bootstrap(mesh, A), Err("node-unreachable"));

        isolate(mesh, &[]);
        mesh.pass(20_000);
        assert_eq!(ALL.map(|node| readiness(mesh, node)), ["not-current"; 3]);

        assert_eq!(bootstrap(mesh, A), Err("node-behind"));
        assert_eq!(bootstrap(mesh, B), Ok(()));
        mesh.pass(1_000);
        assert_united(mesh, &ALL, &["q"]);
    });
}

#[test]
fn a_restored_node_brings_back_no_deleted_queue() {
    for nodes in [&[A, B][..], &ALL] {
        meshes(nodes.len(), |mesh| {
            form_with_sites(mesh, nodes);
            create(mesh, A, "old");
            let backup = mesh.snapshot(A, A);
            mesh.execute(
                B,
                Command::QueueDelete {
                    name: "old".into(),
                    force: true,
                    by: None,
                },
            );
            create(mesh, B, "new");

            restore(mesh, A, backup);
            mesh.pass(10_000);
            // One of two nodes is no majority.
            assert_eq!(bootstrap(mesh, B), Ok(()));
            mesh.pass(1_000);
            assert_united(mesh, nodes, &["new"]);
            assert!(nodes.iter().all(|node| !mesh[*node].exists("old")));
        });
    }
}

#[test]
fn restored_nodes_dead_letter_the_messages_of_a_queue_that_was_deleted_since() {
    meshes(3, |mesh| {
        mesh.spread();
        mesh.log().behavior.kept_entries = 1_000;
        form_with_sites(mesh, &ALL);
        create(mesh, A, "q");
        for node in ALL {
            send(mesh, node, "q", (0..5).map(Msg::new));
        }
        let backups = ALL.map(|node| mesh.snapshot(node, node));

        let delete = Command::QueueDelete {
            name: "q".into(),
            force: true,
            by: None,
        };
        mesh.execute(B, delete);
        create(mesh, B, "q");

        for (node, backup) in ALL.into_iter().zip(backups) {
            restore(mesh, node, backup);
            mesh.pass(10_000);
        }
        assert_eq!(mesh.depths("q"), [0, 0, 0]);
        assert_eq!(mesh.depths("DLQ"), [5, 5, 5]);
    });
}

#[test]
fn a_node_whose_disk_was_rolled_back_gives_up_its_vote_when_a_peer_notices() {
    meshes(3, |mesh| {
        form(mesh, &ALL);
        let snapshot = mesh.snapshot(B, B);
        isolate(mesh, &[C]);
        mesh.crash(B);
        create(mesh, A, "q");
        mesh.start_on(B, snapshot);

        // C has missed the later run of B, and accepts it.
        isolate(mesh, &[A]);
        assert!(!mesh.cluster(C).log.has_majority);

        isolate(mesh, &[B]);
        assert_eq!(abandon(mesh, A, "b"), Ok(()));
        isolate(mesh, &[]);
        assert_united(mesh, &ALL, &["q"]);
    });
}

#[test]
fn the_only_node_of_a_cluster_is_ready_after_a_restore() {
    meshes(1, |mesh| {
        form_with_sites(mesh, &[A]);
        create(mesh, A, "q");
        let backup = mesh.snapshot(A, A);
        restore(mesh, A, backup);
        assert_united(mesh, &[A], &["q"]);
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn a_refounding_that_is_interrupted_at_any_turn_leaves_one_log() {
    for turns in 0..12 {
        meshes(3, |mesh| {
            form(mesh, &ALL);
            create(mesh, A, "q");
            mesh.without_log = ALL.to_vec();
            mesh.pass(5_000);

            mesh[A].command(0, Command::Network(NetworkCommand::Bootstrap));
            for _ in 0..turns {
                mesh.turn();
            }
            mesh.without_log.clear();
            isolate(mesh, &[A]);
            let [a, b] = [A, B].map(|node| mesh.cluster(node).log.has_majority);
            assert!(!(a && b), "two logs work after {turns} turns");

            isolate(mesh, &[]);
            mesh.pass(10_000);
            let continues = |node: &usize| bootstrap(mesh, *node).is_ok();
            assert!(ALL.iter().any(continues), "after {turns} turns");
            mesh.pass(1_000);
            assert_united(mesh, &ALL, &["q"]);
        });
    }
}

#[test]
fn a_slow_election_founds_no_new_log() {
    meshes(3, |mesh| {
        form(mesh, &ALL);
        let log = mesh.cluster(A).log.id;

        mesh.without_log = ALL.to_vec();
        mesh.pass(30_000);
        assert!(mesh[A].alarms().contains(&"no-majority"));

        mesh.without_log.clear();
        isolate(mesh, &[A]);
        assert_united(mesh, &[B, C], &[]);
        assert_eq!(mesh.cluster(B).log.id, log);
    });
}
