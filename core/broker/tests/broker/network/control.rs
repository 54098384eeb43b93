//! The connections that carry the messages of the log.

use super::{A, B, cluster};
use crate::world::Mesh;

/// Returns whether a message gets from a's log to b, and one in the other direction.
fn exchange(mesh: &mut Mesh) -> bool {
    mesh.traffic.clear();
    mesh[A].send_to_log(B, "request");
    mesh[B].send_to_log(A, "response");
    mesh.run();

    let traffic = String::from_utf8_lossy(&mesh.traffic);
    traffic.contains("request") && traffic.contains("response")
}

/// Returns whether the logs communicate although the first `wires` connections carry nothing.
fn exchange_without(mesh: &mut Mesh, wires: usize) -> bool {
    mesh.frozen_wires = wires;
    let has_passed = exchange(mesh);
    mesh.frozen_wires = 0;
    has_passed
}

#[test]
fn the_log_passes_a_stalled_session_also_after_a_reconnect() {
    cluster(|mesh| {
        for _ in 0..2 {
            let sessions = mesh.wire_count();
            assert!(exchange(mesh));
            mesh.pass(200);
            assert!(exchange_without(mesh, sessions));

            mesh.cut(B);
            mesh.pass(3_000);
        }
    });
}

#[test]
fn the_session_carries_the_log_while_no_second_connection_can_be_opened() {
    cluster(|mesh| {
        mesh.separated.push([A, B]);
        for _ in 0..2 {
            assert!(exchange(mesh));
            mesh.pass(1_000);
        }

        let sessions = mesh.wire_count();
        mesh.separated.clear();
        mesh.pass(4_000);
        assert!(exchange_without(mesh, sessions));
    });
}
