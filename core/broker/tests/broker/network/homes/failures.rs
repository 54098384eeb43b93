//! Which homes move when their node stops or fails.

use super::{Consumer, EXCLUSIVE, declare, fill, fill_unconfirmed, heal, identified, isolate};
use crate::any_node::xa::{self, stop};
use crate::matching::tagged;
use crate::network::fairness::clusters;
use crate::network::{A, B, C, fresh, send};
use crate::world::{Mesh, Msg};
use packhorse_broker::{Command, NetworkCommand};

/// Longer than a node's lease and claims take to expire.
const LEASE_MS: u64 = 10_000;
/// Longer than an empty home takes to be leased.
const IDLE_MS: u64 = 6_000;

fn restart(mesh: &mut Mesh, node: usize) {
    mesh.crash(node);
    heal(mesh);
}

/// Sends a message, and returns a check for its confirm.
fn send_one(mesh: &mut Mesh, node: usize, message: &Msg) -> impl Fn(&Mesh) -> bool + use<> {
    let name = format!("producer-{}", mesh[node].now.mono_us);
    let c = mesh[node].client(&name);
    let link = mesh[node][c].sender("q");
    mesh[node][c].send(link, message.bytes());
    move |mesh| !mesh[node][c].confirmed(link).is_empty()
}

#[test]
fn an_empty_home_moves_at_a_graceful_shutdown() {
    for (nodes, home) in [(2, ""), (3, ""), (3, "a")] {
        xa::clusters(nodes, |mesh| {
            declare(mesh, &[("home", home)]);
            let first = Consumer::new(mesh, A, EXCLUSIVE, 9);
            let next = Consumer::new(mesh, B, EXCLUSIVE, 9);
            fill(mesh, B, [0]);
            first.accept_all(mesh);

            stop(mesh, A);
            fill(mesh, B, [1]);
            mesh.pass(1_100);
            assert_eq!(next.numbers(mesh), [1]);
            restart(mesh, A);
        });
    }
}

#[test]
fn the_next_consumer_gets_what_was_unsettled_on_a_node_that_shuts_down() {
    // A is the home, and C only borrows.
    for node in [A, C] {
        clusters(|mesh| {
            declare(mesh, &[("home", "a")]);
            fill(mesh, A, 0..6);
            let first = Consumer::new(mesh, node, EXCLUSIVE, 3);
            let next = Consumer::new(mesh, B, EXCLUSIVE, 9);
            assert_eq!(first.numbers(mesh), [0, 1, 2]);

            stop(mesh, node);
            mesh.pass(1_100);
            assert_eq!(next.numbers(mesh), Vec::from_iter(0..6), "node {node}");
            restart(mesh, node);
        });
    }
}

#[test]
fn duplicate_ids_leave_a_node_that_shuts_down() {
    clusters(|mesh| {
        declare(mesh, &[("home", "a")]);
        send(mesh, A, "q", [identified(0, "x")]);
        assert_eq!(mesh.consume(A, "q", 3_000), fresh([0]));

        stop(mesh, A);
        send(mesh, C, "q", [identified(1, "x"), identified(2, "y")]);
        assert_eq!(mesh.consume(C, "q", 1_500), fresh([2]));
        restart(mesh, A);
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn an_empty_home_moves_after_a_crash() {
    for (home, producer) in [("", B), ("a", C)] {
        clusters(|mesh| {
            declare(mesh, &[("home", home)]);
            let first = Consumer::new(mesh, A, EXCLUSIVE, 9);
            let next = Consumer::new(mesh, B, EXCLUSIVE, 9);
            fill(mesh, producer, [0]);
            first.accept_all(mesh);
            mesh.pass(IDLE_MS);

            isolate(mesh, A);
            mesh.crash(A);
            fill_unconfirmed(mesh, producer, [1, 2]);
            mesh.pass(LEASE_MS);
            assert_eq!(next.numbers(mesh), [1, 2]);

            heal(mesh);
            fill(mesh, A, [3]);
            mesh.pass(1_100);
            assert_eq!(next.numbers(mesh).last(), Some(&3));
        });
    }
}

#[test]
#[ignore = "needs an optimized build"]
fn no_message_overtakes_another_whenever_an_empty_home_falls_silent() {
    // The home falls silent before its lease, under it, or while the next message ends it.
    let moments = (0..24).step_by(3).map(|turns| (IDLE_MS, turns));
    for (idle_ms, turns) in moments.chain([(0, 0)]) {
        clusters(|mesh| {
            declare(mesh, &[("home", "a")]);
            let consumer = Consumer::new(mesh, C, EXCLUSIVE, 9);
            fill(mesh, B, [0]);
            consumer.accept_all(mesh);
            mesh.pass(idle_ms);

            let is_confirmed = send_one(mesh, B, &Msg::new(1));
            for _ in 0..turns {
                mesh.turn();
            }
            mesh.muted.push(A);
            mesh[A].hold_store();
            mesh.pass(LEASE_MS);
            let _ = send_one(mesh, B, &Msg::new(2));
            mesh.pass(2_000);

            mesh.muted.clear();
            mesh[A].free_store();
            heal(mesh);
            assert!(is_confirmed(mesh));
            assert_eq!(
                consumer.numbers(mesh),
                [0, 1, 2],
                "{idle_ms} ms, {turns} turns"
            );
        });
    }
}

#[test]
#[ignore = "needs an optimized build"]
fn two_nodes_that_shut_down_at_once_leave_the_home_to_a_third() {
    for turns in (0..24).step_by(3) {
        clusters(|mesh| {
            declare(mesh, &[("home", "a")]);
            let consumer = Consumer::new(mesh, B, EXCLUSIVE, 9);
            send(mesh, A, "q", [identified(0, "x")]);
            mesh.pass(300);
            assert_eq!(consumer.numbers(mesh), [0]);
            consumer.accept_all(mesh);

            mesh[A].stop();
            for _ in 0..turns {
                mesh.turn();
            }
            stop(mesh, B);
            isolate(mesh, A);

            // The log needs a second node, and B stays down.
            mesh.crash(A);
            mesh.isolated = vec![B];
            mesh.pass(5_000);
            fill(mesh, C, [1]);
            assert_eq!(mesh.consume(C, "q", 1_500), fresh([1]), "{turns} turns");
            restart(mesh, B);
        });
    }
}

#[test]
#[ignore = "needs an optimized build"]
fn a_home_with_a_confirmed_message_never_moves() {
    for (producer, is_graceful) in [(A, false), (B, false), (B, true)] {
        clusters(|mesh| {
            declare(mesh, &[("home", "a")]);
            mesh.pass(LEASE_MS);
            let is_confirmed = send_one(mesh, producer, &Msg::new(0));
            assert!((0..10_000).any(|_| {
                mesh.turn();
                is_confirmed(mesh)
            }));
            if is_graceful {
                stop(mesh, A);
            } else {
                isolate(mesh, A);
            }

            fill_unconfirmed(mesh, C, [1]);
            assert_eq!(mesh.consume(C, "q", 2 * LEASE_MS), []);
            restart(mesh, A);
            assert_eq!(mesh.consume(C, "q", 1_500), fresh([0, 1]));
        });
    }
}

#[test]
fn the_survivor_of_two_keeps_its_empty_home() {
    xa::clusters(2, |mesh| {
        assert_eq!(mesh.consume(A, EXCLUSIVE, LEASE_MS), []);
        isolate(mesh, B);
        mesh.pass(40_000);

        fill(mesh, A, [0]);
        assert_eq!(mesh.consume(A, "q", 500), fresh([0]));
        heal(mesh);
    });
}

#[test]
fn a_new_queue_gets_a_home_on_the_only_node() {
    xa::clusters(1, |mesh| {
        let consumer = Consumer::new(mesh, A, EXCLUSIVE, 9);
        mesh.pass(500);

        fill(mesh, A, [0]);
        assert_eq!(consumer.numbers(mesh), [0]);
    });
}

#[test]
fn a_queue_gets_a_home_while_the_oldest_node_is_down() {
    clusters(|mesh| {
        isolate(mesh, A);
        fill(mesh, B, 0..3);
        assert_eq!(mesh.consume(C, EXCLUSIVE, 3_000), fresh(0..3));
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn a_home_that_crashes_while_it_yields_does_not_serve_beside_its_successor() {
    for turns in (0..30).step_by(2) {
        clusters(|mesh| {
            declare(mesh, &[("home", "a")]);
            mesh[A].command(0, Command::Network(NetworkCommand::ClusterDrain(true)));
            for _ in 0..turns {
                mesh.turn();
            }
            mesh.isolated.push(A);
            mesh.crash(A);

            let served = [A, B].map(|node| {
                let _ = send_one(mesh, node, &Msg::new(0));
                mesh.consume(node, "q", 1_500).len()
            });
            assert_ne!(served, [1, 1], "{turns}");

            heal(mesh);
            let rest = mesh.consume(C, "q", 1_500).len();
            assert_eq!(served[A] + served[B] + rest, 2, "{turns}");
        });
    }
}

#[test]
#[ignore = "needs an optimized build"]
fn a_last_value_is_confirmed_only_when_the_home_has_it() {
    for is_silent in [false, true] {
        clusters(|mesh| {
            declare(mesh, &[("last_value_key", "x"), ("home", "a")]);
            send(mesh, A, "q", [tagged(0, 1)]);
            if is_silent {
                mesh.muted.push(A);
            } else {
                stop(mesh, A);
            }

            let is_confirmed = send_one(mesh, B, &tagged(1, 1));
            mesh.pass(2 * LEASE_MS);
            assert!(!is_confirmed(mesh));

            restart(mesh, A);
            assert!(is_confirmed(mesh));
            send(mesh, C, "q", [tagged(2, 1)]);
            assert_eq!(mesh.consume(B, "q", 1_500), fresh([2]));
        });
    }
}

#[test]
fn the_newer_value_stays_after_an_empty_home_has_stopped() {
    clusters(|mesh| {
        declare(mesh, &[("last_value_key", "x"), ("home", "a")]);
        stop(mesh, A);
        send(mesh, B, "q", (0..10).map(|key| tagged(key, key)));
        send(mesh, C, "q", (0..10).map(|key| tagged(10 + key, key)));

        restart(mesh, A);
        assert_eq!(mesh.consume(B, "q", 1_500), fresh(10..20));
    });
}
