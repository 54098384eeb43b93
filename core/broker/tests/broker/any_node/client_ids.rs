//! Exclusive client ids across nodes.

use super::xa::{clusters, heal, isolate, stop};
use super::{A, B, C};
use crate::permissions::users;
use crate::sole_connection::{dial_as, frames};
use crate::world::{Mesh, P};
use packhorse_broker::Security;

const OPENED: &str = "open, begin";
const IN_USE: &str = "open, close amqp:invalid-field";
const RETRY: &str = "open, close amqp:connection:forced";
const EVICTED: &str = "close amqp:resource-locked";
const ALARM: &str = "client-ids-unavailable";
const GENERATED: &str = "ID:0b7e3c52-7d0a-4c57-9f0e-3f1d2a6b8c11:1";

fn dial(mesh: &mut Mesh, node: usize, id: &str) -> (usize, P) {
    (node, dial_as(&mut mesh[node], id, "ann", 0))
}

fn after(mesh: &mut Mesh, ms: u64, (node, p): (usize, P)) -> String {
    mesh.pass(ms);
    frames(&mut mesh[node], p).join(", ")
}

#[track_caller]
fn expect(mesh: &mut Mesh, node: usize, id: &str, ms: u64, expected: &str) -> (usize, P) {
    let connection = dial(mesh, node, id);
    assert_eq!(after(mesh, ms, connection), expected);
    connection
}

#[test]
fn an_id_is_refused_on_other_nodes_until_its_holder_closes() {
    for id in ["app", GENERATED] {
        clusters(3, |mesh| {
            let (_, holder) = expect(mesh, A, id, 0, OPENED);
            mesh.crash(B);
            expect(mesh, B, id, 2_000, IN_USE);
            let shared = mesh[B].peer();
            mesh[B][shared].hello(id);
            assert_eq!(after(mesh, 1_000, (B, shared)), IN_USE);
            let successor = expect(mesh, C, id, 0, "");
            mesh[A][holder].close();
            assert_eq!(after(mesh, 100, successor), OPENED);
        });
    }
}

#[test]
fn shared_holders_keep_out_a_stomp_client() {
    clusters(3, |mesh| {
        let holders = [A, B].map(|node| (node, mesh[node].client("app")));
        let stomp = mesh[C].stomp_socket(true, Security::default());
        stomp.write(&mut mesh[C], "CONNECT client-id:app accept-version:1.2");
        mesh.pass(1_000);
        stomp.expect_error(&mut mesh[C], "", "in use");
        assert!(
            holders
                .iter()
                .all(|&(node, c)| mesh[node][c].closed.is_none())
        );
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn one_of_simultaneous_claims_wins() {
    for turns in 0..6 {
        clusters(3, |mesh| {
            let rivals = [C, A, B].map(|node| {
                (0..turns).for_each(|_| _ = mesh.turn());
                dial(mesh, node, "app")
            });
            let mut results = rivals.map(|rival| after(mesh, 1_000, rival));
            results.sort();
            assert_eq!(results, [OPENED, IN_USE, IN_USE]);
        });
    }
}

#[test]
fn only_the_same_user_closes_an_old_holder() {
    clusters(2, |mesh| {
        [A, B]
            .into_iter()
            .for_each(|node| mesh[node].set_users(users(&[("ann", ""), ("eve", "")])));
        let [old, ..] = [(A, "ann", OPENED), (B, "eve", IN_USE), (B, "ann", OPENED)].map(
            |(node, user, expected)| {
                let connection = (node, dial_as(&mut mesh[node], "app", user, 1));
                assert_eq!(after(mesh, 1_000, connection), expected);
                connection
            },
        );
        assert_eq!(after(mesh, 0, old), EVICTED);
    });
}

#[test]
fn after_a_kill_only_the_chosen_ids_of_that_node_wait_for_the_lease() {
    clusters(3, |mesh| {
        let [bystander, ..] = [(B, "other"), (A, "app"), (A, GENERATED)]
            .map(|(node, id)| expect(mesh, node, id, 0, OPENED));
        mesh.isolated.push(A);
        mesh.crash(A);
        expect(mesh, B, GENERATED, 0, OPENED);
        expect(mesh, B, "new", 2_600, OPENED);
        let moved = expect(mesh, B, "app", 4_000, "");
        assert_eq!(after(mesh, 1_100, moved), OPENED);
        heal(mesh);
        assert_eq!(
            [moved, bystander].map(|connection| after(mesh, 0, connection)),
            ["", ""]
        );
    });
}

#[test]
fn a_minority_closes_its_holder_before_the_majority_grants_the_id() {
    clusters(3, |mesh| {
        let [old, generated] = ["app", GENERATED].map(|id| expect(mesh, A, id, 0, OPENED));
        isolate(mesh, A);
        let new = expect(mesh, B, "app", 7_000, "");
        assert_eq!(after(mesh, 0, old), "close amqp:connection:forced");
        expect(mesh, A, "app", 12_100, RETRY);
        expect(mesh, A, "ID:host-40123-1700000000000-0:1", 0, OPENED);
        assert_eq!(after(mesh, 0, new), OPENED);
        assert!(mesh[A].alarms().contains(&ALARM));
        heal(mesh);
        assert_eq!(
            [new, generated].map(|connection| after(mesh, 0, connection)),
            ["", ""]
        );
        assert!(!mesh[A].alarms().contains(&ALARM));
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn a_node_that_has_not_noticed_a_partition_closes_its_holder_in_time() {
    for restarted in [&[][..], &[B], &[B, C]] {
        clusters(3, |mesh| {
            let old = expect(mesh, A, "app", 20_000, OPENED);
            mesh.isolated.push(A);
            mesh.cut_unnoticed(A);
            restarted.iter().for_each(|node| mesh.crash(*node));
            let new = expect(mesh, B, "app", 7_000, "");
            assert_eq!(after(mesh, 0, old), "close amqp:connection:forced");
            assert_eq!(after(mesh, 7_000, new), OPENED);
        });
    }
}

#[test]
fn neither_half_of_a_cluster_grants_a_chosen_id() {
    for is_silent in [false, true] {
        clusters(2, |mesh| {
            let holder = expect(mesh, A, "app", 0, OPENED);
            if is_silent {
                (mesh.muted, mesh.isolated) = (vec![A, B], vec![A]);
            } else {
                isolate(mesh, A);
            }
            mesh.pass(20_000);
            for (node, id) in [(B, "app"), (B, "new"), (A, "new")] {
                expect(mesh, node, id, 13_000, RETRY);
                assert!(mesh[node].alarms().contains(&ALARM));
            }
            let rivals = [B, A].map(|node| expect(mesh, node, GENERATED, 100, OPENED));
            [A, B].into_iter().for_each(|node| mesh.cut(node));
            heal(mesh);
            assert_eq!(after(mesh, 0, holder), "");
            let mut results = rivals.map(|rival| after(mesh, 0, rival));
            results.sort();
            assert_eq!(results, ["", EVICTED]);
        });
    }
}

#[test]
fn a_graceful_shutdown_frees_its_ids_at_once() {
    for nodes in [2, 3] {
        clusters(nodes, |mesh| {
            expect(mesh, A, "app", 0, OPENED);
            stop(mesh, A);
            expect(mesh, B, "app", 0, OPENED);
            mesh.crash(A);
            heal(mesh);
        });
    }
}

#[test]
#[ignore = "needs an optimized build"]
fn a_client_that_has_failed_over_keeps_its_generated_id_when_the_nodes_meet() {
    for (nodes, apart_ms, policy) in [(2, 20_000, 0), (3, 100, 0), (3, 20_000, 0), (3, 20_000, 1)] {
        clusters(nodes, |mesh| {
            let old = (A, dial_as(&mut mesh[A], GENERATED, "ann", policy));
            assert_eq!(after(mesh, 0, old), OPENED);
            isolate(mesh, A);
            let new = (B, dial_as(&mut mesh[B], GENERATED, "ann", policy));
            assert_eq!(after(mesh, apart_ms, new), OPENED);

            heal(mesh);
            assert_eq!(
                [old, new].map(|connection| after(mesh, 0, connection)),
                [EVICTED, ""]
            );
        });
    }
}

#[test]
fn a_short_outage_of_the_log_only_delays_a_client() {
    clusters(3, |mesh| {
        let holder = expect(mesh, A, "app", 0, OPENED);
        mesh.without_log = vec![A, B, C];
        let waiting = expect(mesh, B, "new", 4_000, "");
        let (_, impatient) = expect(mesh, C, "other", 0, "");
        mesh[C].fin(impatient);

        mesh.without_log.clear();
        assert_eq!(after(mesh, 2_000, waiting), OPENED);
        assert_eq!(after(mesh, 10_000, holder), "");
        expect(mesh, A, "other", 0, OPENED);
    });
}

#[test]
fn a_paused_holder_is_served_only_if_no_other_client_has_taken_its_id() {
    for is_taken in [false, true] {
        clusters(3, |mesh| {
            let holder = mesh[A].stomp_socket(true, Security::default());
            holder.write(&mut mesh[A], "CONNECT client-id:app accept-version:1.2");
            mesh.pass(1_000);
            holder.expect(&mut mesh[A], "", "CONNECTED");

            mesh.pause(A);
            if is_taken {
                expect(mesh, B, "app", 11_000, OPENED);
            }
            mesh.pass(15_000);

            holder.write(&mut mesh[A], "SEND destination:q receipt:r");
            mesh.resume();
            mesh.pass(10_000);

            let answer = if is_taken { "ERROR" } else { "RECEIPT r" };
            holder.expect(&mut mesh[A], "", answer);
            assert_eq!(mesh.depths("q")[A], u64::from(!is_taken));
        });
    }
}
