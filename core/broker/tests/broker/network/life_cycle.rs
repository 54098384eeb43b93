//! Readiness, the removal of nodes, and the bridges that nodes share.

use super::{A, B, C, fresh, send};
use crate::address_settings::declaration;
use crate::world::{Mesh, Msg, address, meshes};
use packhorse_broker::{BridgeDirection, LinkState, NetworkCommand, NetworkReply, Reply};
use packhorse_catalog::{Kind, State};
use packhorse_model::BrokerId;

fn join(mesh: &mut Mesh, nodes: &[usize]) {
    nodes
        .iter()
        .for_each(|node| mesh.join(*node, "main", "secret"));
    mesh.pass(1_000);
}

pub(super) fn readiness(mesh: &mut Mesh, node: usize) -> &'static str {
    mesh.ask(node, NetworkCommand::CheckReady)
        .err()
        .unwrap_or("ready")
}

/// Returns the obstacle.
fn remove(mesh: &mut Mesh, at: usize, node: &str) -> Result<Option<String>, &'static str> {
    mesh.ask(at, NetworkCommand::RemoveNode(node.into()))?;
    mesh.pass(2_000);
    match mesh.ask(at, NetworkCommand::RemoveNode(node.into()))? {
        NetworkReply::Removal { obstacle } => Ok(obstacle),
        other => panic!("{other:?}"),
    }
}

#[test]
fn only_the_node_that_drains_or_has_the_wrong_secret_is_not_ready() {
    meshes(2, |mesh| {
        join(mesh, &[A, B]);
        mesh.ask(B, NetworkCommand::ClusterDrain(true)).unwrap();
        assert_eq!(
            [A, B].map(|node| readiness(mesh, node)),
            ["ready", "draining"]
        );
        mesh.join(B, "main", "mistyped");
        [A, B].into_iter().for_each(|node| mesh.crash(node));
        mesh.pass(1_000);
        assert_eq!(
            [A, B].map(|node| readiness(mesh, node)),
            ["ready", "wrong-secret"]
        );
    });
}

#[test]
fn a_copy_stays_closed_until_the_other_nodes_accept_it() {
    meshes(3, |mesh| {
        join(mesh, &[A, B]);
        mesh.start_on(C, mesh.snapshot(B, C));
        join(mesh, &[C]);
        assert_eq!(
            [A, B, C].map(|node| readiness(mesh, node)),
            ["ready", "ready", "copied-directory"]
        );
        mesh.isolated = vec![B, C];
        [B, C].into_iter().for_each(|node| mesh.crash(node));
        assert_eq!(readiness(mesh, C), "copied-directory");
        mesh.ask(A, NetworkCommand::AbandonPeer("b".into()))
            .unwrap();
        mesh.isolated = vec![B];
        mesh.pass(15_000);
        assert_eq!(readiness(mesh, C), "ready");
    });
}

#[test]
fn a_leaving_node_that_disconnects_counts_as_lost_only_after_a_while() {
    meshes(3, |mesh| {
        join(mesh, &[A, B, C]);
        let request = || NetworkCommand::RemoveNode("b".into());
        mesh.ask(A, request()).unwrap();

        mesh.isolated = vec![B];
        mesh.cut(B);
        mesh.pass(1_000);
        assert!(matches!(
            mesh.ask(A, request()),
            Ok(NetworkReply::Removal { obstacle: Some(_) })
        ));

        mesh.pass(3_000);
        assert_eq!(remove(mesh, A, "b"), Err("node-unreachable"));
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn a_removed_node_is_forgotten_also_by_one_that_was_down_and_does_not_return() {
    for at in [A, B] {
        meshes(5, |mesh| {
            join(mesh, &[A, B, C, 3, 4]);
            mesh.fill(B, "q", 0..5);
            let backup = mesh.snapshot(B, B);

            mesh.isolated = vec![C];
            mesh.cut(C);
            mesh.pass(3_000);
            assert_eq!(
                ["c", "x", "b"].map(|node| remove(mesh, at, node)),
                [Err("node-unreachable"), Err("node-not-found"), Ok(None)]
            );
            assert_eq!(
                (readiness(mesh, B), remove(mesh, A, "a")),
                ("node-removed", Err("node-needed"))
            );

            mesh.isolated = vec![B];
            mesh.pass(5_000);
            mesh.isolated.clear();
            mesh.start_on(B, backup);

            let depths = mesh.depths("q");
            assert_eq!(
                (mesh.consume(C, "q", 5_000), readiness(mesh, B)),
                (fresh(0..5), "node-removed"),
                "the drain has left {depths:?}"
            );
            assert_eq!(
                [A, C].map(|node| (mesh.cluster(node).peers.len(), mesh[node].alarms().len())),
                [(3, 0); 2]
            );
        });
    }
}

#[test]
fn a_removal_is_complete_only_when_another_node_knows_of_it() {
    meshes(2, |mesh| {
        join(mesh, &[A, B]);
        mesh.ask(B, NetworkCommand::RemoveNode("b".into())).unwrap();
        mesh.muted = vec![B];
        mesh.pass(2_000);
        mesh.isolated = vec![B];
        mesh.cut(B);
        mesh.muted.clear();
        assert!(
            remove(mesh, B, "b")
                .unwrap()
                .unwrap()
                .contains("must keep running")
        );
        mesh.isolated.clear();
        mesh.pass(15_000);
        assert_eq!(
            (remove(mesh, B, "b"), mesh.cluster(A).peers.len()),
            (Ok(None), 0)
        );
    });
}

/// Begins the removal of one of two nodes, and returns as soon as the log's state meets `is_reached`.
/// The nodes hear of that state later.
fn remove_until(mesh: &mut Mesh, node: usize, is_reached: impl Fn(&State, BrokerId) -> bool) {
    join(mesh, &[A, B]);
    mesh.ask(node, NetworkCommand::RemoveNode(address(node).host))
        .unwrap();

    let id = BrokerId([node as u8 + 1; 16]);
    for _ in 0..100_000 {
        if is_reached(mesh.log().state(node).unwrap(), id) {
            return;
        }

        // `Mesh::pass` would run on to the end of the removal.
        if !mesh.turn() {
            for node in [A, B] {
                mesh[node].now.mono_us += 1_000;
                mesh[node].now.wall_ms += 1;
            }
        }
    }
    panic!("the removal does not get that far");
}

/// Cuts a leaving node off when the log has its stop, and before it hands over its vote.
fn interrupt_hand_over(mesh: &mut Mesh, node: usize) {
    remove_until(mesh, node, |state, id| state.node(id).unwrap().is_stopped);
    mesh.without_log = vec![node];
    mesh.isolated = vec![node];
    mesh.cut(node);
    mesh.pass(10_000);
    mesh.without_log.clear();
}

fn assert_removal_waits(mesh: &mut Mesh, leaving: usize) {
    for at in [A, B] {
        let obstacle = remove(mesh, at, &address(leaving).host).unwrap();
        assert!(
            obstacle.is_some_and(|text| text.contains("must keep running")),
            "node {at} must report that the removal waits"
        );
    }
}

/// Checks that the removal completes, and that the other node then changes definitions alone.
fn assert_removal_completes(mesh: &mut Mesh, leaving: usize, staying: usize) {
    mesh.pass(15_000);
    assert_eq!(remove(mesh, leaving, &address(leaving).host), Ok(None));

    mesh.isolated = vec![leaving];
    mesh.cut(leaving);
    assert_eq!(remove(mesh, staying, &address(leaving).host), Ok(None));
    let reply = mesh.execute(staying, declaration("q", "max_deliveries=3"));
    assert!(matches!(reply, Reply::Created { .. }), "{reply:?}");
}

#[test]
fn the_removal_of_one_of_two_voters_waits_through_a_partition() {
    for (leaving, staying) in [(A, B), (B, A)] {
        meshes(2, |mesh| {
            interrupt_hand_over(mesh, leaving);
            assert_removal_waits(mesh, leaving);

            mesh.isolated.clear();
            assert_removal_completes(mesh, leaving, staying);
        });
    }
}

#[test]
fn the_removal_of_one_of_two_voters_waits_while_the_log_loses_every_proposal() {
    meshes(2, |mesh| {
        remove_until(mesh, B, |state, _| {
            state.list(Kind::Node, "removed:").next().is_some()
        });
        mesh.log().behavior.loss_percent = 100;
        mesh.pass(10_000);
        assert_removal_waits(mesh, B);

        mesh.log().behavior.loss_percent = 0;
        assert_removal_completes(mesh, B, A);
    });
}

#[test]
fn the_removal_of_one_of_two_voters_allows_a_shutdown_and_continues_after_it() {
    meshes(2, |mesh| {
        interrupt_hand_over(mesh, B);
        stop(mesh, B, 0);
        mesh.crash(B);
        assert_removal_waits(mesh, B);

        mesh.isolated.clear();
        assert_removal_completes(mesh, B, A);
    });
}

#[test]
fn the_removal_of_one_of_two_voters_waits_for_the_other_to_return_from_a_shutdown() {
    meshes(2, |mesh| {
        remove_until(mesh, B, |state, _| {
            state.list(Kind::Node, "removed:").next().is_some()
        });
        mesh.log().stalled.insert(B);
        stop(mesh, A, 3_000);
        mesh.log().stalled.clear();
        mesh.pass(10_000);
        assert!(remove(mesh, B, "b").unwrap().is_some());

        mesh.crash(A);
        assert_removal_completes(mesh, B, A);
    });
}

#[test]
fn a_removal_names_its_obstacle_and_can_be_canceled() {
    meshes(2, |mesh| {
        mesh.spread();
        join(mesh, &[A, B]);
        super::limit(mesh, A, "q", 3);
        [A, B]
            .into_iter()
            .for_each(|node| mesh.fill(node, "q", 0..3));
        let obstacle = remove(mesh, A, "b").unwrap().unwrap();
        assert!(
            obstacle.starts_with("3 messages") && obstacle.contains("node \"a\""),
            "{obstacle}"
        );
        assert_eq!(readiness(mesh, B), "node-leaving");
        mesh.ask(B, NetworkCommand::ClusterDrain(false)).unwrap();
        mesh.pass(1_000);
        assert_eq!(readiness(mesh, B), "ready");
    });
}

#[test]
fn a_static_bridge_delivers_the_messages_of_all_nodes_also_after_its_own_has_left() {
    for is_older_than_cluster in [false, true] {
        meshes(3, |mesh| {
            mesh.isolated = vec![C];
            join(mesh, if is_older_than_cluster { &[] } else { &[A, B] });
            mesh.bridge(B, C, |_| {});
            join(mesh, &[A, B]);
            assert_eq!(
                mesh.bridges(A)[0].node.as_deref(),
                is_older_than_cluster.then_some("b")
            );
            mesh.fill(A, "q", 0..2);
            mesh.fill(B, "q", 2..7);
            assert_eq!(remove(mesh, A, "b"), Ok(None));
            mesh.isolated.clear();
            assert_eq!(mesh.consume(C, "q", 5_000), fresh(0..7));
        });
    }
}

#[test]
fn a_bridge_is_managed_on_any_node_and_moves_with_a_drain() {
    meshes(3, |mesh| {
        join(mesh, &[A, B]);
        mesh.bridge(B, C, |bridge| bridge.direction = BridgeDirection::Pull);

        for (enabled, state) in [(false, LinkState::Disabled), (true, LinkState::Up)] {
            mesh.ask(
                A,
                NetworkCommand::BridgeEnable {
                    name: "c".into(),
                    enabled,
                },
            )
            .unwrap();
            assert_eq!([A, B].map(|node| mesh.bridges(node)[0].state), [state; 2]);
        }

        mesh.ask(B, NetworkCommand::ClusterDrain(true)).unwrap();
        mesh.crash(B);
        mesh.fill(C, "q", 0..3);
        mesh.pass(1_000);
        assert_eq!(
            (mesh.depths("q"), mesh.bridges(B).remove(0).node),
            (vec![3, 0, 0], Some("a".into()))
        );

        mesh.ask(B, NetworkCommand::BridgeRemove("c".into()))
            .unwrap();
        assert_eq!([A, B].map(|node| mesh.bridges(node).len()), [0; 2]);
    });
}

#[test]
fn bridges_of_one_name_from_before_the_catalog_keep_running_on_their_nodes() {
    meshes(3, |mesh| {
        for (node, queue) in [(A, "x"), (B, "y")] {
            mesh.bridge(node, C, |bridge| bridge.include = vec![queue.into()]);
        }
        join(mesh, &[A, B]);
        mesh.fill(A, "x", 0..1);
        mesh.fill(B, "y", 0..1);
        assert_eq!([mesh.depths("x"), mesh.depths("y")], [[0, 0, 1]; 2]);
    });
}

#[test]
fn a_bridge_cannot_be_changed_without_a_majority() {
    meshes(3, |mesh| {
        join(mesh, &[A, B]);
        mesh.bridge(A, C, |_| {});
        mesh.separate([A, B]);

        let stop = NetworkCommand::BridgeEnable {
            name: "c".into(),
            enabled: false,
        };
        assert!(mesh.ask(A, stop).is_err());
        assert!(
            mesh.ask(A, NetworkCommand::BridgeRemove("c".into()))
                .is_err()
        );

        mesh.separated.clear();
        mesh.pass(2_000);
        assert_eq!(mesh.bridges(A)[0].state, LinkState::Up);
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn a_stalled_removal_of_a_bridge_times_out_and_undoes_no_later_change() {
    for is_added_again in [false, true] {
        meshes(4, |mesh| {
            const REMOTE: usize = 3;
            join(mesh, &[A, B, C]);
            mesh.bridge(A, REMOTE, |_| {});
            let name = crate::world::address(REMOTE).host;

            mesh.log().stalled.insert(A);
            assert!(mesh.ask(A, NetworkCommand::BridgeRemove(name)).is_err());
            if is_added_again {
                mesh.bridge(B, REMOTE, |_| {});
            }

            mesh.log().stalled.clear();
            mesh.pass(5_000);
            let states = Vec::from_iter(mesh.bridges(A).into_iter().map(|bridge| bridge.state));
            assert_eq!(
                states,
                Vec::from_iter(is_added_again.then_some(LinkState::Up))
            );
        });
    }
}

fn stop(mesh: &mut Mesh, node: usize, within_ms: u64) {
    mesh[node].stop();
    mesh.pass(within_ms);
    assert_eq!(
        mesh[node].stopped.len(),
        usize::from(mesh[node].kind.shards)
    );
}

#[test]
fn after_a_graceful_shutdown_the_others_change_definitions_without_waiting() {
    for nodes in [&[A, B][..], &[A, B, C]] {
        meshes(nodes.len(), |mesh| {
            join(mesh, nodes);
            stop(mesh, A, 0);

            let before = mesh[B].now.mono_us;
            let reply = mesh.execute(B, declaration("q", "max_deliveries=3"));
            assert!(matches!(reply, Reply::Created { .. }), "{reply:?}");
            assert_eq!(mesh[B].now.mono_us, before);

            mesh.crash(A);
            assert_eq!(readiness(mesh, A), "ready");
            assert!(mesh[A].exists("q"));
        });
    }
}

#[test]
fn a_node_without_a_majority_shuts_down_at_once() {
    meshes(3, |mesh| {
        join(mesh, &[A, B, C]);
        mesh.isolated = vec![A];
        mesh.cut(A);
        stop(mesh, A, 0);
        mesh.crash(A);
    });
}

#[test]
fn a_shutdown_ends_although_the_log_loses_every_proposal() {
    meshes(3, |mesh| {
        join(mesh, &[A, B, C]);
        mesh.log().behavior.loss_percent = 100;
        stop(mesh, A, 3_000);
        mesh.log().behavior.loss_percent = 0;
        mesh.crash(A);
        mesh.pass(3_000);
    });
}

#[test]
fn a_drain_waits_at_a_full_queue_that_drops_its_oldest() {
    meshes(2, |mesh| {
        mesh.spread();
        join(mesh, &[A, B]);
        mesh.execute(A, declaration("q", "max_messages=4 full=drop-oldest"));
        mesh.fill(A, "q", 0..3);
        mesh.fill(B, "q", 3..6);

        mesh.ask(B, NetworkCommand::ClusterDrain(true)).unwrap();
        mesh.pass(2_000);
        assert_eq!(mesh.depths("q"), [4, 2]);
        assert_eq!(mesh.consume(A, "q", 10_000), fresh(0..6));
        assert!(mesh.cluster(B).drained);
    });
}

#[test]
fn messages_that_a_consumer_fetches_from_another_node_push_none_out() {
    for limit in ["max_messages=10", "max_messages=10 limit_ready_only=true"] {
        for credit in [1, 100] {
            meshes(2, |mesh| {
                mesh.spread();
                join(mesh, &[A, B]);
                mesh.execute(A, declaration("q", &format!("{limit} full=drop-oldest")));
                mesh.fill(B, "q", 0..8);
                mesh.fill(A, "q", 8..16);

                let c = mesh[A].client("slow");
                let link = mesh[A][c].receiver("q", credit);
                mesh.pass(2_000);
                assert_eq!(
                    mesh.depths("q").iter().sum::<u64>(),
                    16,
                    "{limit}, {credit}"
                );

                mesh[A][c].accept_all(link);
                let rest = mesh.consume(A, "q", 3_000).len();
                assert_eq!(
                    mesh[A][c].numbers(link).len() + rest,
                    16,
                    "{limit}, {credit}"
                );
            });
        }
    }
}

#[test]
fn fetched_messages_that_are_larger_than_the_local_ones_push_none_out() {
    for limit in ["max_bytes=40000", "max_bytes=40000 limit_ready_only=true"] {
        for credit in [1, 20, 100] {
            meshes(2, |mesh| {
                mesh.spread();
                join(mesh, &[A, B]);
                mesh.execute(A, declaration("q", &format!("{limit} full=drop-oldest")));
                send(
                    mesh,
                    B,
                    "q",
                    (0..3).map(|number| Msg::new(number).length(12_000)),
                );
                send(
                    mesh,
                    A,
                    "q",
                    (3..33).map(|number| Msg::new(number).length(500)),
                );

                let c = mesh[A].client("slow");
                let link = mesh[A][c].receiver("q", credit);
                mesh.pass(2_000);
                assert_eq!(mesh.depths("DLQ"), [0, 0], "{limit}, {credit}");

                mesh[A][c].accept_all(link);
                let rest = mesh.consume(A, "q", 3_000).len();
                mesh[A][c].accept_all(link);
                mesh.pass(3_000);
                assert_eq!(
                    mesh[A][c].numbers(link).len() + rest,
                    33,
                    "{limit}, {credit}"
                );
            });
        }
    }
}
