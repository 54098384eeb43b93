//! Topic messages for another broker outlast the removal of their way there.

use super::{A, B, C};
use crate::topics::{DURABLE, NOTHING, TOPIC, topic};
use crate::world::{Mesh, address, mesh, meshes, number};
use packhorse_broker::{
    Bridge, BridgeMode, Cluster, Command, NetworkCommand, NetworkReply, Secret,
};

/// Longer than a reconnect takes, and than unused forwarders are kept.
const LONG_MS: u64 = 130_000;

/// Runs a test in one kind of world, because minutes of heartbeats are slow.
fn once(nodes: usize, test: impl Fn(&mut Mesh)) {
    mesh(1, nodes, |_, _| {}, test);
}

fn bridge(name: &str) -> Bridge {
    let mut bridge = Bridge::new(name, address(B));
    bridge.include = vec!["#".into()];
    bridge
}

fn reload(mesh: &mut Mesh, bridges: &[&str]) {
    mesh.options[A].network.bridges = bridges.iter().copied().map(bridge).collect();
    mesh.ask(
        A,
        NetworkCommand::Configure(Box::new(mesh.options[A].network.clone())),
    )
    .unwrap();
}

/// Leaves three messages on `a` for a subscription on a node that is down.
fn backlog_for(mesh: &mut Mesh, subscriber: usize) {
    DURABLE.take_at(mesh, subscriber, "a");
    mesh.pass(10);
    mesh.isolated.push(B);
    mesh.cut(B);
    mesh.fill(A, TOPIC, 0..3);
}

fn assert_stranded(mesh: &mut Mesh, messages: u64) {
    mesh.pass(LONG_MS);
    assert_eq!(topic(&mut mesh[A]).forwarding, messages);
    assert_eq!(
        mesh[A].alarms().contains(&"messages-stranded"),
        messages > 0
    );
}

fn received(mesh: &mut Mesh, node: usize) -> Vec<u64> {
    mesh.isolated.clear();
    mesh.pass(15_000);
    DURABLE.take_at(mesh, node, "a")
}

#[test]
fn removing_a_bridge_with_waiting_topic_messages_needs_force_and_reports_their_number() {
    meshes(2, |mesh| {
        mesh.bridge(A, B, |_| {});
        backlog_for(mesh, B);
        assert_eq!(
            mesh.ask(A, NetworkCommand::BridgeRemove("b".into())),
            Err("bridge-in-use")
        );
        assert_eq!(
            (mesh.bridges(A).len(), topic(&mut mesh[A]).forwarding),
            (1, 3)
        );
        assert_eq!(
            mesh.ask(A, NetworkCommand::BridgeForceRemove("b".into())),
            Ok(NetworkReply::Discarded(3))
        );
        mesh.crash(A);
        assert_stranded(mesh, 0);
        assert!(mesh.bridges(A).is_empty());
    });
}

#[test]
fn a_renamed_bridge_delivers_what_waited_before_and_after_a_reload_or_restart() {
    for restarts in [false, true] {
        once(2, |mesh| {
            reload(mesh, &["old"]);
            backlog_for(mesh, B);
            if restarts {
                mesh.options[A].network.bridges = vec![bridge("new")];
                mesh.crash(A);
            } else {
                reload(mesh, &["new"]);
            }
            mesh.fill(A, TOPIC, [3]);
            assert_stranded(mesh, 4);
            assert_eq!(received(mesh, B), [0, 1, 2, 3]);
            assert!(mesh[A].alarms().is_empty());
        });
    }
}

#[test]
fn messages_stay_when_a_reload_removes_their_bridge_until_it_returns_or_they_are_discarded() {
    for discards in [false, true] {
        once(2, |mesh| {
            reload(mesh, &["b"]);
            backlog_for(mesh, B);
            reload(mesh, &[]);
            mesh.pass(10);
            mesh.crash(A);
            assert_stranded(mesh, 3);
            if discards {
                assert_eq!(
                    mesh.ask(A, NetworkCommand::DiscardStranded),
                    Ok(NetworkReply::Discarded(3))
                );
                assert_stranded(mesh, 0);
            }
            reload(mesh, &["b"]);
            assert_eq!(received(mesh, B).len(), if discards { 0 } else { 3 });
        });
    }
}

#[test]
fn messages_stay_when_their_bridge_is_narrowed_or_their_node_is_abandoned() {
    once(2, |mesh| {
        mesh.bridge(A, B, |_| {});
        backlog_for(mesh, B);
        mesh.bridge(A, B, |bridge| bridge.include = vec!["other".into()]);
        assert_eq!(received(mesh, B), NOTHING);
        assert_stranded(mesh, 3);
        mesh.bridge(A, B, |_| {});
        assert_eq!(received(mesh, B), [0, 1, 2]);
    });
    once(2, |mesh| {
        mesh.bridge(A, B, |_| {});
        backlog_for(mesh, B);
        mesh.ask(A, NetworkCommand::AbandonPeer("b".into()))
            .unwrap();
        assert_stranded(mesh, 3);
        assert_eq!(received(mesh, B), [0, 1, 2]);
    });
}

#[test]
fn messages_stay_when_a_broker_on_their_way_removes_its_bridge() {
    once(3, |mesh| {
        [(A, B), (B, C)]
            .into_iter()
            .for_each(|(from, to)| mesh.bridge(from, to, |_| {}));
        backlog_for(mesh, C);
        mesh.ask(B, NetworkCommand::BridgeRemove("c".into()))
            .unwrap();
        mesh.isolated.clear();
        mesh.pass(LONG_MS);
        assert!(mesh[B].alarms().contains(&"messages-stranded"));
        mesh.bridge(B, C, |_| {});
        assert_eq!(received(mesh, C), [0, 1, 2]);
    });
}

#[test]
fn a_renamed_cluster_delivers_what_waited_in_order() {
    for publishes_early in [false, true] {
        meshes(2, |mesh| {
            mesh.spread();
            [A, B]
                .into_iter()
                .for_each(|node| mesh.join(node, "shop", "secret"));
            backlog_for(mesh, B);
            for node in [A, B] {
                mesh.options[node].network.cluster.as_mut().unwrap().name = "postgres".into();
                mesh.crash(node);
            }
            if !publishes_early {
                mesh.isolated.clear();
                mesh.pass(5_000);
            }
            mesh.fill(A, TOPIC, [3]);
            assert_eq!(received(mesh, B), [0, 1, 2, 3]);
        });
    }
}

#[test]
fn a_topic_that_can_have_no_forwarder_refuses_messages() {
    once(2, |mesh| {
        // Each durable subscription of a cluster needs a forwarder of its own.
        let mut cluster = Cluster::new("main", Secret::new("secret"));
        cluster.founding_delay_ms = 0;
        mesh.options[B].network.cluster = Some(cluster);
        mesh.configure(B);
        mesh.bridge(A, B, |bridge| bridge.mode = BridgeMode::Dynamic);
        mesh.options[A].max_queues = 1;
        mesh.configure(A);
        ["a", "b"]
            .into_iter()
            .for_each(|client| drop(DURABLE.take_at(mesh, B, client)));
        mesh.pass(10);
        mesh[A].errors_expected = true;
        let c = mesh[A].client("publisher");
        let s = mesh[A][c].sender(TOPIC);
        mesh[A][c].send(s, number(0));
        mesh.pass(10);
        assert!(
            mesh[A][c].links[s].outcomes[0]
                .1
                .contains("amqp:resource-limit-exceeded")
        );

        let delete = packhorse_broker::TopicCommand::SubscriptionDelete {
            name: "b/s".into(),
            force: true,
        };
        mesh[B].ask(Command::Topics(delete));
        mesh.pass(LONG_MS);
        mesh.fill(A, TOPIC, [1]);
        assert_eq!(received(mesh, B), [1]);
    });
}
