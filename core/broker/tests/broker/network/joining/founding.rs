//! Nodes end up in one log, whichever of them starts first or has lost its disk.

use super::join;
use crate::address_settings::declaration;
use crate::amqp091::client::Rabbit;
use crate::network::life_cycle::readiness;
use crate::network::{A, B, C, send};
use crate::topics::{DURABLE, TOPIC};
use crate::world::{Mesh, Msg, meshes, number};
use packhorse_broker::{Cluster, NetworkCommand, Reply, Secret};
use packhorse_model::BrokerId;
use packhorse_store::Memory;

#[track_caller]
pub(super) fn create(mesh: &mut Mesh, node: usize, queue: &str) {
    let reply = mesh.execute(node, declaration(queue, "max_deliveries=3"));
    assert!(matches!(reply, Reply::Created { .. }), "{reply:?}");
}

/// Checks that the nodes are ready in one log with a majority, and have these queues.
#[track_caller]
pub(super) fn assert_united(mesh: &mut Mesh, nodes: &[usize], queues: &[&str]) {
    let id = mesh.cluster(nodes[0]).log.id;
    for &node in nodes {
        let log = mesh.cluster(node).log;
        assert_eq!(
            (readiness(mesh, node), log.id, log.has_majority),
            ("ready", id, true),
            "node {node}"
        );
        for queue in queues {
            assert!(mesh[node].exists(queue), "node {node} lacks {queue}");
        }
    }
}

/// Forms a cluster whose first node has no seeds.
pub(super) fn form(mesh: &mut Mesh, nodes: &[usize]) {
    join(mesh, nodes[0], &[]);
    for &node in &nodes[1..] {
        join(mesh, node, &nodes[..1]);
    }
    mesh.pass(1_000);
}

/// Starts a node on an empty disk, with the default wait for former peers.
fn wipe(mesh: &mut Mesh, node: usize) {
    let cluster = mesh.options[node].network.cluster.as_mut().unwrap();
    cluster.founding_delay_ms = Cluster::new("", Secret::new("")).founding_delay_ms;

    let memory = Memory::new(mesh[node].kind.shards, true);
    memory.set_broker(BrokerId([9; 16]));
    mesh.start_on(node, memory);
}

#[test]
fn the_first_node_waits_for_its_former_peers_when_it_returns_with_an_empty_disk() {
    for nodes in [&[A, B][..], &[A, B, C]] {
        meshes(nodes.len(), |mesh| {
            form(mesh, nodes);
            DURABLE.take_at(mesh, B, "a");
            mesh.isolated.push(A);
            mesh.cut(A);
            mesh.pass(20_000);

            mesh.isolated.clear();
            wipe(mesh, A);
            let c = mesh[A].client("publisher");
            let s = mesh[A][c].sender(TOPIC);
            mesh[A][c].send(s, number(0));
            mesh.pass(3_000);
            if nodes.len() == 2 {
                // Of two voters, one is lost.
                mesh.ask(B, NetworkCommand::AbandonPeer("a".into()))
                    .unwrap();
            }
            mesh.pass(7_000);

            assert_united(mesh, nodes, &[]);
            assert_eq!(mesh[A][c].confirmed(s).len(), 1);
            assert_eq!(DURABLE.take_at(mesh, B, "a"), [0]);
        });
    }
}

#[test]
fn the_first_node_founds_no_cluster_while_a_former_peer_logs_in() {
    meshes(3, |mesh| {
        form(mesh, &[A, B, C]);
        DURABLE.take_at(mesh, B, "a");
        mesh.isolated.push(A);
        mesh.cut(A);
        wipe(mesh, A);
        mesh[A].held_logins = Some(Vec::new());
        mesh.isolated.clear();

        let c = mesh[A].client("publisher");
        let s = mesh[A][c].sender(TOPIC);
        mesh[A][c].send(s, number(0));
        mesh.pass(3_000);
        assert!(mesh[A][c].confirmed(s).is_empty());

        for (shard, check) in mesh[A].held_logins.take().unwrap() {
            mesh[A].check_login(shard, check);
        }
        mesh.pass(10_000);

        assert_united(mesh, &[A, B, C], &[]);
        assert_eq!(DURABLE.take_at(mesh, B, "a"), [0]);
    });
}

#[test]
fn a_founder_routes_nothing_until_slow_former_peers_have_dialed_it() {
    meshes(3, |mesh| {
        form(mesh, &[A, B, C]);
        DURABLE.take_at(mesh, B, "a");
        Rabbit::connect(&mut mesh[B]).write(&mut mesh[B], "queue q; bind amq.direct q k");
        mesh.pass(500);
        mesh.isolated.push(A);
        wipe(mesh, A);
        mesh.pass(2_000);
        assert_eq!(readiness(mesh, A), "ready");

        let c = mesh[A].client("publisher");
        let s = mesh[A][c].sender(TOPIC);
        mesh[A][c].send(s, number(0));
        let mut rabbit = Rabbit::connect(&mut mesh[A]);
        rabbit.write(&mut mesh[A], "confirms; send amq.direct k x");
        mesh.pass(4_000);
        assert!(mesh[A][c].confirmed(s).is_empty());

        mesh.isolated.clear();
        mesh.pass(10_000);
        assert_eq!(rabbit.exchange(&mut mesh[A], ""), "ack:1");
        assert_eq!(mesh.depths("q").iter().sum::<u64>(), 1);
        assert_eq!(DURABLE.take_at(mesh, B, "a"), [0]);
    });
}

#[test]
fn a_founder_that_nobody_dials_routes_the_waiting_messages() {
    meshes(1, |mesh| {
        join(mesh, A, &[]);
        wipe(mesh, A);
        mesh.pass(2_000);
        DURABLE.take_at(mesh, A, "a");

        let c = mesh[A].client("publisher");
        let s = mesh[A][c].sender(TOPIC);
        mesh[A][c].send(s, number(0));
        mesh.pass(7_000);
        assert_eq!(mesh[A][c].confirmed(s).len(), 1);
        assert_eq!(DURABLE.take_at(mesh, A, "a"), [0]);
    });
}

/// Publishes to an exchange at node A, and returns the confirm.
fn publish(mesh: &mut Mesh) -> String {
    let mut rabbit = Rabbit::connect(&mut mesh[A]);
    rabbit.write(&mut mesh[A], "confirms; send amq.direct k x");
    mesh.pass(12_000);
    rabbit.exchange(&mut mesh[A], "")
}

/// Wipes the first node of a cluster whose nodes it all names, and keeps it from reaching them.
fn wipe_behind_partition(mesh: &mut Mesh) {
    form(mesh, &[A, B, C]);
    Rabbit::connect(&mut mesh[B]).write(&mut mesh[B], "queue q; bind amq.direct q k");
    join(mesh, A, &[A, B, C]);
    mesh.pass(500);

    mesh.isolated.push(A);
    wipe(mesh, A);
    mesh.pass(20_000);
}

#[test]
#[ignore = "needs an optimized build"]
fn a_wiped_first_node_founds_no_cluster_while_its_other_seeds_are_unreachable() {
    meshes(3, |mesh| {
        wipe_behind_partition(mesh);
        assert_eq!(readiness(mesh, A), "not-joined");
        assert!(mesh[A].alarms().contains(&"not-joined"));
        assert_eq!(publish(mesh), "nack:1");

        mesh.crash(A);
        assert_eq!(publish(mesh), "nack:1");

        mesh.isolated.clear();
        mesh.pass(10_000);
        assert_eq!(publish(mesh), "ack:1");
        assert_eq!(mesh.depths("q").iter().sum::<u64>(), 1);
        assert!(!mesh[A].alarms().contains(&"not-joined"));
    });
}

#[test]
fn a_first_node_routes_once_its_unreachable_seeds_are_removed_from_its_settings() {
    meshes(3, |mesh| {
        wipe_behind_partition(mesh);
        join(mesh, A, &[A]);

        assert_eq!(publish(mesh), "ack:1");
        assert!(!mesh[A].alarms().contains(&"not-joined"));
    });
}

#[test]
fn an_operator_founds_the_cluster_on_any_node_without_its_other_seeds() {
    for founder in [A, B] {
        meshes(3, |mesh| {
            mesh.isolated.push(C);
            for node in [A, B, C] {
                join(mesh, node, &[A, B, C]);
            }
            mesh.pass(20_000);
            assert_eq!([A, B].map(|node| readiness(mesh, node)), ["not-joined"; 2]);

            assert!(mesh.ask(founder, NetworkCommand::Bootstrap).is_ok());
            mesh.pass(1_000);
            create(mesh, B, "q");

            mesh.isolated.clear();
            mesh.pass(5_000);
            assert_united(mesh, &[A, B, C], &["q"]);
        });
    }
}

#[test]
fn a_node_that_has_never_joined_confirms_no_message_for_a_queue() {
    meshes(2, |mesh| {
        join(mesh, A, &[]);
        mesh.isolated.push(A);
        join(mesh, B, &[A]);

        let client = mesh[B].client("publisher");
        let sender = mesh[B][client].sender("q");
        mesh[B][client].send(sender, number(0));
        mesh.pass(11_000);
        assert!(mesh[B][client].confirmed(sender).is_empty());

        mesh.isolated.clear();
        mesh.pass(5_000);
        mesh[B][client].send(sender, number(1));
        mesh.pass(1_000);
        assert_eq!(mesh[B][client].confirmed(sender), [1]);
    });
}

#[test]
fn a_wiped_node_whose_first_seed_is_another_never_founds_a_cluster() {
    meshes(3, |mesh| {
        form(mesh, &[A, B, C]);
        join(mesh, A, &[B, C]);
        mesh.isolated.push(A);
        wipe(mesh, A);
        mesh.pass(40_000);
        assert_eq!(readiness(mesh, A), "not-joined");
    });
}

#[test]
fn a_first_node_that_has_founded_a_second_log_gives_it_up() {
    meshes(3, |mesh| {
        form(mesh, &[A, B, C]);
        create(mesh, B, "old");
        let log = mesh.cluster(B).log.id;

        mesh.isolated.push(A);
        wipe(mesh, A);
        create(mesh, A, "new");
        mesh.fill(A, "new", 0..3);

        mesh.isolated.clear();
        mesh.pass(5_000);
        assert_united(mesh, &[A, B, C], &["old", "new"]);
        assert_eq!(mesh.cluster(A).log.id, log);
        assert_eq!(mesh.consume(C, "new", 1_000).len(), 3);
    });
}

/// Forms a cluster with the queue "old", and makes its first node found another on an empty disk.
fn found_again(mesh: &mut Mesh) {
    form(mesh, &[A, B, C]);
    create(mesh, B, "old");
    mesh.isolated.push(A);
    wipe(mesh, A);
    mesh.pass(2_000);
}

#[test]
fn a_send_to_a_wiped_first_node_causes_no_conflict() {
    meshes(3, |mesh| {
        found_again(mesh);
        send(mesh, A, "old", (0..3).map(Msg::new));
        mesh.pass(500);

        mesh.isolated.clear();
        mesh.pass(5_000);
        assert_united(mesh, &[A, B, C], &["old"]);
        assert_eq!(mesh.consume(C, "old", 1_000).len(), 3);
    });
}

#[test]
fn a_wiped_first_node_that_stays_out_confirms_no_routed_message() {
    for call_after_ms in [0, 10_000] {
        meshes(3, |mesh| {
            found_again(mesh);
            mesh.execute(A, declaration("old", "max_deliveries=4"));
            mesh.pass(call_after_ms);
            mesh.isolated.clear();
            mesh.pass(3_000);
            assert_eq!(readiness(mesh, A), "definition-conflict");

            let c = mesh[A].client("publisher");
            let s = mesh[A][c].sender(TOPIC);
            mesh.pass(100);
            mesh[A][c].send(s, number(0));
            let mut rabbit = Rabbit::connect(&mut mesh[A]);
            rabbit.write(&mut mesh[A], "confirms; send amq.direct k x");
            mesh.pass(12_000);
            assert!(mesh[A][c].confirmed(s).is_empty());
            assert_eq!(rabbit.exchange(&mut mesh[A], ""), "nack:1");
        });
    }
}

#[test]
fn two_founders_unite_when_a_new_node_names_both() {
    meshes(3, |mesh| {
        for (node, queue) in [(A, "a"), (B, "b")] {
            join(mesh, node, &[]);
            create(mesh, node, queue);
        }
        join(mesh, C, &[A, B]);
        mesh.pass(5_000);
        assert_united(mesh, &[A, B, C], &["a", "b"]);
    });
}

#[test]
fn two_clusters_of_one_name_refuse_each_other() {
    const D: usize = 3;

    meshes(4, |mesh| {
        form(mesh, &[A, B]);
        form(mesh, &[C, D]);
        create(mesh, A, "q");

        join(mesh, D, &[C, A]);
        mesh.pass(15_000);
        let stall = mesh.cluster(D).peers.pop().unwrap().stall.unwrap();
        assert_eq!(stall.code, "other-log");
        assert_united(mesh, &[A, B], &["q"]);
        assert_united(mesh, &[C, D], &[]);
        assert!(!mesh[D].exists("q"));
    });
}
