//! Removals that stall on their way to the log, while a client declares the same things again.

use super::{A, B, C, Client, cluster, heal, isolate, run};
use crate::world::{Mesh, meshes};

const DECLARE: &str = "exchange e direct; queue q; bind e q k";
const REMOVALS: [&str; 3] = ["unbind e q k", "delete q", "delete-exchange e"];

fn stall(mesh: &mut Mesh, removal: &str) -> Client {
    run(mesh, A, DECLARE, "");
    mesh.log().stalled.insert(C);
    let mut client = Client::connect(mesh, C);
    client.expect(mesh, removal, "");
    client
}

#[test]
#[ignore = "needs an optimized build"]
fn a_removal_that_has_timed_out_undoes_no_later_declaration() {
    for removal in REMOVALS {
        cluster(|mesh| {
            let mut client = stall(mesh, removal);
            mesh.pass(10_000);
            assert_eq!(client.read(mesh), "320", "{removal}");

            run(
                mesh,
                A,
                &format!("{DECLARE}; confirms; send e k x"),
                "ack:1",
            );
            mesh.log().stalled.clear();
            heal(mesh);
            run(mesh, B, "send e k y +mandatory; count q", "2/0");
        });
    }
}

#[test]
#[ignore = "needs an optimized build"]
fn the_removal_of_a_lost_node_undoes_no_immediate_declaration() {
    for removal in REMOVALS {
        cluster(|mesh| {
            stall(mesh, removal);
            isolate(mesh, C);
            run(
                mesh,
                A,
                &format!("{DECLARE}; confirms; send e k x"),
                "ack:1",
            );

            mesh.log().stalled.clear();
            mesh.pass(11_000);
            run(mesh, B, "send e k y +mandatory; count q", "2/0");
        });
    }
}

#[test]
fn a_deletion_that_commits_as_the_majority_is_lost_discards_no_later_message() {
    for size in [2, 3] {
        meshes(size, |mesh| {
            for node in 0..size {
                mesh.join(node, "main", "secret");
            }
            mesh.pass(1_000);
            run(mesh, A, "queue q; confirms; send - q before", "ack:1");
            mesh.log().stalled.insert(B);
            run(mesh, B, "delete q", "");

            // The deletion commits, and no node gets to hear of it.
            mesh.log().stalled.clear();
            mesh.log().poll(B, 0);
            mesh.without_log = Vec::from_iter(1..size);
            mesh.crash(B);
            run(mesh, A, "queue q; confirms; send - q after", "ack:1");

            heal(mesh);
            assert!(!mesh[A].exists("q"), "{size} nodes");
            assert_eq!(mesh.depths("DLQ")[A], 1, "{size} nodes");
        });
    }
}
