//! A node that has missed a change of the policies destroys no message by the former ones.

use super::{A, C, Client, clusters, heal, isolate, run};
use crate::policies::{deletion, put};
use crate::world::Mesh;

const TO_DEAD: &str = "p q dead-letter-exchange= dead-letter-routing-key=dead";

fn depth(mesh: &mut Mesh, queue: &str) -> u64 {
    mesh.depths(queue).iter().sum()
}

fn cut_off_c(mesh: &mut Mesh) {
    isolate(mesh, C);
    mesh.pass(12_000);
}

#[test]
fn expired_and_rejected_messages_take_the_route_that_the_cluster_has_by_then() {
    for (adds_route, expected) in [(true, 3), (false, 0)] {
        for restarts in [false, true] {
            clusters(|mesh| {
                let mut client = Client::connect(mesh, C);
                client.expect(mesh, "queue dead; queue q x-message-ttl=30000", "");
                client.expect(mesh, "send - q a b c; get q", "a");

                cut_off_c(mesh);
                if adds_route {
                    mesh.execute(A, put(TO_DEAD));
                }
                client.expect(mesh, "reject 1", "");
                if restarts {
                    mesh.crash(C);
                }
                mesh.pass(30_000);

                heal(mesh);
                assert_eq!(depth(mesh, "dead"), expected);
                for queue in ["q", "DLQ", "Expiry"] {
                    assert_eq!(depth(mesh, queue), 0, "{queue}");
                }
            });
        }
    }
}

#[test]
fn a_length_limit_drops_messages_only_if_it_still_exists() {
    for limit in ["max-length=1", "max-length-bytes=1"] {
        for (is_deleted, expected) in [(true, 3), (false, 1)] {
            clusters(|mesh| {
                let mut client = Client::connect(mesh, C);
                client.expect(mesh, "queue q", "");
                mesh.execute(A, put(&format!("p q {limit}")));

                cut_off_c(mesh);
                if is_deleted {
                    mesh.execute(A, deletion("p"));
                }
                client.expect(mesh, "send - q a b c", "");

                heal(mesh);
                assert_eq!(depth(mesh, "q"), expected, "{limit}");
            });
        }
    }
}

#[test]
fn a_deleted_delivery_limit_removes_no_message() {
    clusters(|mesh| {
        run(mesh, C, "queue q x-queue-type=quorum; send - q a", "");
        mesh.execute(A, put("p q delivery-limit=0"));
        let mut client = Client::connect(mesh, C);
        client.expect(mesh, "get q", "a");

        cut_off_c(mesh);
        mesh.execute(A, deletion("p"));
        client.hang_up(mesh);

        heal(mesh);
        assert_eq!(depth(mesh, "q"), 1);
    });
}
