//! Quorum queues in a cluster.

use super::{A, B, C, Client, clusters, run};
use crate::network::{run_in_cluster, share_database};
use crate::world::meshes;

const ALARM: &str = "quorum-not-replicated";

#[test]
fn every_node_warns_that_a_quorum_queue_has_one_copy() {
    clusters(|mesh| {
        run(mesh, A, "queue plain; queue q x-queue-type=quorum", "");

        for node in [A, B, C] {
            for words in [
                "quorum queue 'q' in vhost '/'",
                "PostgreSQL",
                "setting home",
            ] {
                assert!(mesh[node].logged(words), "{words}");
            }
            assert!(!mesh[node].logged("quorum queue 'plain'"));
        }
    });
}

#[test]
fn every_node_has_an_alarm_while_a_quorum_queue_exists() {
    clusters(|mesh| {
        run(mesh, A, "queue plain", "");
        assert!(mesh[A].alarms().is_empty());

        run(mesh, A, "queue q x-queue-type=quorum", "");
        mesh.crash(C);
        mesh.pass(15_000);
        for node in [A, B, C] {
            assert_eq!(mesh[node].alarms(), [ALARM]);
        }

        run(mesh, B, "delete q", "");
        for node in [A, B, C] {
            assert!(mesh[node].alarms().is_empty());
        }
    });
}

#[test]
fn a_quorum_queue_raises_no_alarm_on_one_broker_or_with_a_database() {
    meshes(1, |mesh| {
        run(mesh, A, "queue q x-queue-type=quorum", "");
        assert!(mesh[A].alarms().is_empty());
    });
    meshes(3, |mesh| {
        share_database(mesh);
        run_in_cluster(mesh, |mesh| {
            run(mesh, A, "queue q x-queue-type=quorum", "");
            assert!(mesh[A].alarms().is_empty());
        });
    });
}

#[test]
fn a_queue_of_an_operator_becomes_a_quorum_queue_on_every_node() {
    clusters(|mesh| {
        mesh.execute(
            A,
            crate::address_settings::declaration("q", "max_messages=9"),
        );
        run(mesh, B, "queue q x-queue-type=quorum; count q", "0/0");
        Client::connect(mesh, C).expect(mesh, "confirms; send - q a mode=none", "ack:1");

        mesh.crash(C);
        mesh.pass(15_000);
        run(mesh, A, "queue q x-queue-type=quorum; count q", "1/0");
    });
}
