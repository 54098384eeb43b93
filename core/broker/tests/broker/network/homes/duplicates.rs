//! The home checks each duplicate id, whatever happens to the node that took its message.

use super::{declare, heal, identified, isolate};
use crate::forwarding::rule;
use crate::network::fairness::clusters;
use crate::network::{A, B, C, offer, send};
use crate::world::{Mesh, Msg};
use packhorse_broker::{Command, NetworkCommand};

fn numbers(mesh: &mut Mesh, node: usize) -> Vec<u64> {
    Vec::from_iter(mesh.consume(node, "q", 3_000).iter().map(|got| got.0))
}

/// Gives the queue its home on `A`. A message for `in` reaches it under an id that is not in the content.
fn prepare(mesh: &mut Mesh) {
    declare(mesh, &[("home", "a")]);
    mesh.execute(A, rule("in > q"));
    mesh.pass(100);
}

#[test]
fn a_rule_copies_a_message_once_whichever_node_takes_it() {
    clusters(|mesh| {
        prepare(mesh);
        for (number, node) in (0..).zip([B, C, A]) {
            send(mesh, node, "in", [identified(number, "x")]);
        }
        assert_eq!(numbers(mesh, C), [0]);
    });
}

#[test]
fn a_waiting_resend_is_recognized_after_two_crashes_of_its_node() {
    for address in ["q", "in"] {
        clusters(|mesh| {
            prepare(mesh);
            send(mesh, B, address, [identified(0, "earlier")]);
            send(mesh, A, address, [identified(1, "x")]);

            isolate(mesh, B);
            offer(mesh, B, address, [identified(2, "x"), identified(3, "y")]);
            for _ in 0..2 {
                mesh.crash(B);
                mesh.pass(1_000);
            }
            heal(mesh);
            assert_eq!(numbers(mesh, A), [0, 1, 3], "{address}");
        });
    }
}

#[test]
fn a_new_message_inherits_no_id_after_a_crash() {
    clusters(|mesh| {
        prepare(mesh);
        send(mesh, B, "q", [identified(0, "x")]);

        isolate(mesh, B);
        mesh.crash(B);
        offer(mesh, B, "q", [Msg::new(1)]);
        mesh.crash(B);
        heal(mesh);
        assert_eq!(numbers(mesh, A), [0, 1]);
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn a_message_that_both_ends_of_a_handover_take_is_stored_once() {
    for turns in 0..24 {
        clusters(|mesh| {
            prepare(mesh);
            send(mesh, A, "q", [identified(0, "first")]);
            let producers = [A, B, C].map(|node| {
                let c = mesh[node].client("producer");
                (node, c, mesh[node][c].sender("q"))
            });
            mesh.pass(100);

            mesh[A].command(0, Command::Network(NetworkCommand::ClusterDrain(true)));
            (0..turns).for_each(|_| _ = mesh.turn());
            for (node, c, link) in producers {
                mesh[node][c].send(link, identified(1, "x").bytes());
            }
            mesh.pass(1_000);
            assert_eq!(numbers(mesh, C), [0, 1], "{turns}");
        });
    }
}
