//! Quorum queues in a cluster.

use super::{A, B, C, Client, clusters, run};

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
