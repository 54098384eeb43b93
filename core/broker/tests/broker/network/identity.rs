//! Peers that are unreachable, lost, copied or restored.

use super::{A, B, C, fresh};
use crate::permissions::users;
use crate::world::{Mesh, address, mesh, meshes};
use packhorse_broker::{Bridge, BridgeProtocol, Command, NetworkCommand, NetworkReply, Secret};
use packhorse_model::BrokerId;
use packhorse_sasl::scram::Verifier;
use packhorse_store::Memory;

fn abandon(mesh: &mut Mesh, node: usize, peer: &str) -> Result<NetworkReply, &'static str> {
    mesh.ask(node, NetworkCommand::AbandonPeer(peer.into()))
}

/// Bridges A to B, and forwards message 0.
fn bridged(nodes: usize, test: impl Fn(&mut Mesh)) {
    meshes(nodes, |mesh| {
        mesh.bridge(A, B, |_| {});
        mesh[A].fill("q", 0..1);
        assert_eq!(mesh.consume(B, "q", 0), fresh([0]));
        test(mesh);
    });
}

#[test]
fn a_bridge_to_itself_or_to_nowhere_says_so_and_keeps_the_messages() {
    for (to, protocol, code) in [
        (A, BridgeProtocol::Auto, "self-connection"),
        (A, BridgeProtocol::Amqp, "self-connection"),
        (C, BridgeProtocol::Auto, "unreachable"),
    ] {
        meshes(1, |mesh| {
            mesh[A].fill("q", 0..3);
            mesh.bridge(A, to, |bridge| bridge.protocol = protocol);
            mesh.pass(30_000);
            assert_eq!(
                (mesh.stall(A), mesh[A].alarms()[0]),
                (Some(code), "bridge-down")
            );
            assert_eq!(mesh[A].take("q"), fresh(0..3));
        });
    }
}

#[test]
fn a_copy_is_refused_while_the_original_runs_and_while_it_is_away() {
    bridged(3, |mesh| {
        mesh.start_on(C, mesh.snapshot(A, C));
        mesh[C].fill("q", 100..103);
        assert_eq!(
            (mesh.stall(C), mesh[B].alarms()),
            (Some("duplicate-broker"), vec!["peer-refused"])
        );
        mesh[A].fill("q", 1..3);
        assert_eq!(mesh.consume(B, "q", 0), fresh(1..3));
        mesh.isolated = vec![A];
        [B, C].into_iter().for_each(|node| mesh.crash(node));
        assert_eq!(mesh.consume(B, "q", 15_000), []);
        assert_eq!(
            (mesh.stall(C), mesh.depths("q")),
            (Some("forked-or-restored"), vec![0, 0, 3])
        );
        abandon(mesh, B, "a").unwrap();
        assert_eq!(mesh.consume(B, "q", 15_000), fresh(100..103));
    });
}

#[test]
fn a_snapshot_from_the_same_run_is_caught_by_its_lanes() {
    for (restored, code) in [(A, "source-older"), (B, "target-older")] {
        bridged(2, |mesh| {
            let snapshot = mesh.snapshot(restored, restored);
            mesh.cut(A);
            mesh[A].fill("q", 1..3);
            assert_eq!(mesh.consume(B, "q", 1_000), fresh(1..3));
            mesh.start_on(restored, snapshot);
            mesh[A].fill("q", 3..5);
            mesh.pass(1_000);
            assert_eq!((mesh.stall(A), mesh.depths("q")), (Some(code), vec![2, 0]));
            abandon(mesh, A, "b").unwrap();
            assert_eq!(mesh.consume(B, "q", 1_000), fresh(3..5));
        });
    }
}

#[test]
fn an_abandoned_peer_starts_over_when_it_returns() {
    bridged(2, |mesh| {
        assert_eq!(
            [abandon(mesh, A, "b"), abandon(mesh, A, "x")],
            [Err("peer-connected"), Err("peer-not-found")]
        );

        (mesh.muted, mesh.isolated) = (vec![A, B], vec![B]);
        mesh[A].fill("q", 1..3);
        mesh.pass(6_000);
        assert_eq!(mesh.stall(A), Some("no-progress"));

        mesh.crash(A);
        assert_eq!(
            (mesh.bridges(A)[0].traffic.moving, mesh[A].alarms()),
            (2, vec!["bridge-down", "messages-in-doubt"])
        );

        assert_eq!(
            abandon(mesh, A, "b"),
            Ok(NetworkReply::Abandoned {
                lanes: 1,
                messages: 2
            })
        );
        (mesh.muted, mesh.isolated) = (vec![], vec![]);
        assert_eq!(mesh.consume(B, "q", 5_000), [(1, 1), (2, 1)]);
    });
}

#[test]
fn reclaimed_messages_that_the_peer_has_are_removed_when_it_returns() {
    bridged(2, |mesh| {
        mesh.options[A].network.lanes.reclaim_after_ms = 5_000;
        mesh.configure(A);
        (mesh.muted, mesh.isolated) = (vec![B], vec![B]);
        mesh[A].fill("q", 1..3);
        mesh.pass(14_000);
        assert_eq!(mesh[A].queue("q").counters.moving, 2);
        mesh.pass(2_000);
        assert_eq!(mesh[A].queue("q").counters.ready, 2);
        (mesh.muted, mesh.isolated) = (vec![], vec![]);
        mesh.crash(A);
        assert_eq!(
            (mesh.consume(B, "q", 5_000), mesh.depths("q")),
            (fresh(1..3), vec![0, 0])
        );
    });
}

#[test]
fn a_backup_from_an_earlier_run_is_refused() {
    bridged(2, |mesh| {
        let backup = mesh.snapshot(A, A);
        mesh.crash(A);
        mesh.start_on(A, backup);
        assert_eq!(mesh.stall(A), Some("forked-or-restored"));
    });
}

#[test]
fn after_a_restore_a_returning_message_does_not_replace_one_that_looks_the_same() {
    meshes(3, |mesh| {
        mesh[A].fill("q", 0..1);
        assert_eq!(mesh[A].take("q"), fresh([0]));
        let [first, second] = [(); 2].map(|()| mesh.snapshot(A, A));

        mesh.start_on(A, first);
        mesh.bridge(A, B, |_| {});
        mesh[A].fill("q", 1..2);
        assert_eq!(mesh.depths("q"), [0, 1, 0]);

        // No time has passed, so message 2 gets the position, size and age of message 1.
        mesh.start_on(A, second);
        mesh[A].fill("q", 2..3);
        abandon(mesh, B, "a").unwrap();

        let mut bridge = Bridge::new("c", address(C));
        bridge.include = vec!["q".into()];
        mesh[A].command(
            0,
            Command::Network(NetworkCommand::BridgePut(Box::new(bridge))),
        );
        assert!((0..1_000).any(|_| (mesh.turn(), mesh[A].queue("q").counters.moving == 1).1));
        mesh.separate([A, C]);

        let c = mesh[A].client("consumer");
        let r = mesh[A][c].receiver("q", 9);
        mesh.bridge(B, A, |_| {});
        mesh.pass(3_000);

        abandon(mesh, A, "c").unwrap();
        mesh.pass(10_000);
        assert_eq!(mesh[A][c].numbers(r), [1, 2]);
    });
}

#[test]
fn a_replaced_peer_is_no_stall_and_is_abandoned_by_its_id() {
    bridged(2, |mesh| {
        mesh.start_on(B, Memory::new(mesh[B].kind.shards, true));
        super::limit(mesh, B, "q", 1);
        mesh[A].fill("q", 1..4);
        mesh.pass(1_000);
        assert_eq!(
            (mesh.stall(A), mesh.bridges(A)[0].traffic.backlog),
            (Some("target-full"), 2)
        );
        mesh.cut(B);
        assert_eq!(abandon(mesh, A, "b"), Err("peer-ambiguous"));
        assert_eq!(
            abandon(mesh, A, &"02".repeat(16)),
            Ok(NetworkReply::Abandoned {
                lanes: 1,
                messages: 0
            })
        );
    });
}

#[test]
fn only_the_known_broker_can_change_its_login() {
    let mut accounts = users(&[("ann", ""), ("bob", "")]);
    let verifier = Verifier::new("secret", [1; 16]);
    for name in ["ann", "bob"] {
        accounts
            .get_mut(name)
            .unwrap()
            .password
            .as_mut()
            .unwrap()
            .scram = verifier.clone();
    }

    mesh(
        2,
        3,
        |_, _| {},
        |mesh| {
            mesh[B].set_users(accounts.clone());
            let same_id = Memory::new(mesh[C].kind.shards, true);
            same_id.set_broker(BrokerId([1; 16]));
            mesh.start_on(C, same_id);

            for (node, user, stall) in [
                (A, "ann", None),
                (C, "bob", Some("login-refused")),
                (A, "bob", None),
            ] {
                mesh.bridge(node, B, |bridge| {
                    (bridge.user, bridge.password) =
                        (Some(user.into()), Some(Secret::new("secret")))
                });
                assert_eq!(
                    (mesh.stall(node), mesh.bridges(node)[0].connects_total),
                    (stall, stall.is_none().into())
                );
            }
        },
    );
}
