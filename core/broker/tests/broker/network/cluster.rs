//! Membership, redistribution and drain.

use super::{A, B, C, fresh};
use crate::world::{Mesh, meshes};
use packhorse_broker::{BridgeDirection, LinkState, NetworkCommand};

const SECRET: &str = "correct horse battery";

fn clusters(test: impl Fn(&mut Mesh)) {
    meshes(3, |mesh| {
        [A, B, C]
            .into_iter()
            .for_each(|node| mesh.join(node, "main", SECRET));
        test(mesh);
    });
}

fn connected(mesh: &mut Mesh, node: usize) -> String {
    mesh.cluster(node)
        .peers
        .into_iter()
        .filter(|peer| peer.state == LinkState::Up)
        .filter_map(|peer| peer.node)
        .collect()
}

#[test]
fn nodes_find_each_other_through_one_seed_and_then_without_it() {
    clusters(|mesh| {
        mesh.pass(5_000);
        assert_eq!(
            [A, B, C].map(|node| connected(mesh, node)),
            ["bc", "ac", "ab"]
        );
        assert_eq!(
            [A, B, C].map(|node| (
                mesh[node].table_sizes()["connections"],
                mesh[node].alarms().len()
            )),
            [(2, 0); 3]
        );
        assert!(
            !mesh
                .traffic
                .windows(SECRET.len())
                .any(|bytes| bytes == SECRET.as_bytes())
        );

        mesh.isolated = vec![A];
        [B, C].into_iter().for_each(|node| mesh.crash(node));
        mesh.pass(1_000);
        assert_eq!(
            (connected(mesh, B), mesh[B].alarms()),
            ("c".into(), vec!["peer-down"])
        );
    });
}

#[test]
fn right_and_wrong_secrets_wait_for_the_login_throttle() {
    for (secret, moved) in [("guess", 0), (SECRET, 3)] {
        meshes(2, |mesh| {
            mesh.join(A, "main", SECRET);
            mesh.fill(A, "q", 0..3);
            mesh[A].held_logins = Some(Vec::new());
            mesh.join(B, "main", secret);
            assert_eq!(mesh.consume(B, "q", 100), []);
            assert!(!mesh[A].logged("wrong cluster secret"));
            for (shard, check) in mesh[A].held_logins.take().unwrap() {
                mesh[A].check_login(shard, check);
            }
            assert_eq!(mesh.consume(B, "q", 1_000), fresh(0..moved));
            assert_eq!(mesh[A].logged("wrong cluster secret"), moved == 0);
        });
    }
}

#[test]
fn a_wrong_secret_or_cluster_is_named_and_moves_nothing() {
    meshes(2, |mesh| {
        mesh.join(A, "main", SECRET);
        mesh.fill(A, "q", 0..3);
        for (name, secret, code) in [
            ("main", "guess", "wrong-secret"),
            ("other", SECRET, "wrong-cluster"),
        ] {
            mesh.join(B, name, secret);
            assert_eq!(mesh.consume(B, "q", 1_000), []);
            let seed = mesh.cluster(B).peers.remove(0);
            assert_eq!(
                (seed.state, seed.stall.unwrap().code),
                (LinkState::Refused, code)
            );
        }
        assert!(mesh[A].logged("wrong cluster secret"));
        mesh.join(B, "main", SECRET);
        assert_eq!(mesh.consume(B, "q", 0), fresh(0..3));
    });
}

#[test]
fn shares_of_a_spread_queue_follow_credit_and_local_consumers_come_first() {
    clusters(|mesh| {
        mesh.spread();
        let consumers = [(A, 10), (B, 600), (C, 7)].map(|(node, credit)| {
            let c = mesh[node].client("consumer");
            (node, c, mesh[node][c].receiver("q", credit))
        });
        mesh.pass(1_000);
        mesh.fill(A, "q", 0..10);
        mesh.pass(1_000);
        assert_eq!(mesh.depths("q"), [10, 0, 0]);
        mesh.fill(A, "q", 10..1_000);
        mesh.pass(10_000);
        assert_eq!(
            consumers.map(|(node, c, r)| mesh[node][c].numbers(r).len()),
            [10, 600, 7]
        );
        assert_eq!(mesh.depths("q"), [393, 600, 7]);
        assert_eq!(
            [A, B, C].map(|node| mesh.cluster(node).traffic.sent_total),
            [607, 0, 0]
        );
    });
}

#[test]
fn a_browser_or_a_consumer_without_credit_draws_nothing() {
    clusters(|mesh| {
        mesh.fill(A, "q", 0..5);
        let browser = mesh[B].client("browser");
        let idle = mesh[C].client("idle");
        let b = mesh[B][browser].browser("q", 1_000);
        mesh[C][idle].receiver("q", 0);
        mesh.pass(5_000);
        assert_eq!(mesh[B][browser].numbers(b), [0, 1, 2, 3, 4]);
        mesh[B][browser].close();
        assert_eq!(mesh.depths("q"), [5, 0, 0]);
    });
}

/// Attaches, polls once without letting time pass, and leaves.
fn poll(mesh: &mut Mesh, node: usize) -> Vec<u64> {
    let c = mesh[node].client("poller");
    let r = mesh[node][c].receiver("q", 1);
    mesh[node][c].drain(r);
    mesh.run();
    assert_eq!(mesh[node][c].links[r].drained, 1);
    mesh[node][c].accept_all(r);
    mesh[node][c].close();
    mesh[node][c].numbers(r)
}

#[test]
fn every_poll_finds_a_message_of_another_node() {
    clusters(|mesh| {
        mesh.fill(A, "q", 0..3);
        assert_eq!(
            [B, C, B, C].map(|node| poll(mesh, node)),
            [vec![0], vec![1], vec![2], vec![]]
        );
        mesh.fill(A, "q", 3..4);
        assert_eq!(poll(mesh, C), [3]);
    });
}

#[test]
fn a_silent_node_delays_only_the_first_poll() {
    clusters(|mesh| {
        mesh.muted = vec![A];
        let c = mesh[B].client("first");
        let r = mesh[B][c].receiver("q", 1);
        mesh[B][c].drain(r);
        mesh.pass(1_200);
        assert_eq!((mesh[B][c].links[r].drained, poll(mesh, B)), (1, vec![]));
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn bouncing_messages_slow_down_and_raise_an_alarm_but_still_move() {
    clusters(|mesh| {
        mesh.spread();
        mesh.fill(A, "q", 0..1);
        for node in [B, A].into_iter().cycle().take(30) {
            let c = mesh[node].client("flapping");
            mesh[node][c].receiver("q", 1);
            mesh.pass(1_500);
            mesh[node][c].close();
        }
        assert!(
            [A, B]
                .map(|node| mesh.cluster(node).traffic.sent_total)
                .iter()
                .sum::<u64>()
                <= 10
        );
        assert_eq!(mesh[A].alarms(), ["messages-bouncing"]);
        let other = if mesh.depths("q")[A] == 1 { B } else { A };
        assert_eq!(mesh.consume(other, "q", 61_000), super::after_close([0], 1));
    });
}

#[test]
fn a_drain_empties_the_node_in_order_and_closes_its_lanes() {
    clusters(|mesh| {
        mesh.spread();
        crate::address_settings::set_rules(
            &mut mesh[A],
            &[
                ("#", "home=none"),
                ("limited", "max_messages=4 full=reject"),
            ],
        );
        mesh.fill(A, "visiting", 0..5);
        let c = mesh[B].client("holder");
        mesh[B][c].receiver("visiting", 3);
        ["q", "limited"]
            .into_iter()
            .for_each(|queue| mesh.fill(B, queue, 0..50));

        mesh.ask(B, NetworkCommand::ClusterDrain(true)).unwrap();
        assert_eq!(
            (mesh.cluster(B).drained, mesh.cluster(B).messages),
            (false, 3)
        );

        mesh[B][c].close();
        assert!(mesh.cluster(B).drained);
        assert_eq!(mesh.depths("limited"), [4, 0, 46]);
        assert_eq!(mesh.consume(B, "q", 2_000), []);
        assert_eq!(mesh.consume(C, "visiting", 0), super::after_close(0..5, 3));

        mesh.ask(B, NetworkCommand::ClusterDrain(false)).unwrap();
        assert_eq!(mesh.consume(B, "q", 2_000), fresh(0..50));
    });
}

#[test]
fn an_idle_lane_of_a_removed_bridge_does_not_hold_up_a_drain() {
    meshes(3, |mesh| {
        [A, B]
            .into_iter()
            .for_each(|node| mesh.join(node, "main", SECRET));
        mesh.fill(C, "q", 0..3);
        mesh.bridge(B, C, |bridge| bridge.direction = BridgeDirection::Pull);
        mesh.crash(B);
        mesh.ask(B, NetworkCommand::BridgeRemove("c".into()))
            .unwrap();
        mesh.ask(B, NetworkCommand::ClusterDrain(true)).unwrap();
        assert_eq!(
            (mesh.cluster(B).drained, mesh.depths("q")),
            (true, vec![3, 0, 0])
        );
    });
}

#[test]
fn a_message_that_is_undeliverable_here_moves_on_and_blocks_no_other() {
    clusters(|mesh| {
        mesh.fill(A, "q", 0..2);
        let c = mesh[B].client("choosy");
        let r = mesh[B][c].receiver("q", 1);
        mesh.run();
        mesh[B][c].modify(r, 0, false, true, &[]);
        mesh[B][c].credit(r, 1);
        mesh.pass(100);
        assert_eq!(mesh[B][c].numbers(r), [0, 1]);
        mesh[B][c].credit(r, 1);
        assert_eq!(mesh.consume(A, "q", 2_000), [(0, 1)]);
    });
}

#[test]
fn a_drain_waits_for_a_configured_bridge_that_the_other_nodes_lack() {
    for adds_bridge in [false, true] {
        meshes(3, |mesh| {
            [A, B]
                .into_iter()
                .for_each(|node| mesh.join(node, "main", SECRET));
            mesh.isolated.push(C);

            let mut bridge =
                packhorse_broker::Bridge::new("c", packhorse_broker::HostPort::new("c", 5672));
            bridge.include = vec!["q".into()];
            mesh.options[B].network.bridges = vec![bridge];
            mesh.configure(B);

            ["q", "other"]
                .into_iter()
                .for_each(|queue| mesh.fill(B, queue, 0..5));
            mesh.ask(B, NetworkCommand::ClusterDrain(true)).unwrap();
            assert_eq!(
                [mesh.depths("q"), mesh.depths("other")],
                [[0, 5, 0], [5, 0, 0]]
            );
            assert!(
                mesh.cluster(B)
                    .drain_obstacle
                    .unwrap()
                    .contains("5 messages wait for bridge \"c\"")
            );

            if adds_bridge {
                mesh.bridge(A, C, |bridge| bridge.include = vec!["q".into()]);
                assert_eq!(mesh.depths("q"), [5, 0, 0]);
            }

            mesh.isolated.clear();
            mesh.pass(5_000);
            assert_eq!(
                (mesh.depths("q"), mesh.cluster(B).drained),
                (vec![0, 0, 5], true)
            );
        });
    }
}
