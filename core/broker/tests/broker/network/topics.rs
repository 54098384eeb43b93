//! Topics across bridges and in a cluster.

use super::{A, B, C};
use crate::topics::{
    DURABLE, GLOBAL, NOTHING, PLAIN, Sub, TOPIC, URGENT, publish, topic, unsubscribe,
};
use crate::world::{Mesh, Msg, mesh, meshes, number};
use packhorse_broker::{BridgeDirection, BridgeMode, NetworkCommand};

/// Longer than a reconnect takes, and than unused forwarders are kept.
const LONG_MS: u64 = 200_000;

fn connect(mesh: &mut Mesh, from: usize, to: usize, max_hops: u8) {
    mesh.bridge(from, to, |bridge| {
        (bridge.mode, bridge.direction, bridge.max_hops) =
            (BridgeMode::Dynamic, BridgeDirection::Both, max_hops);
    });
}

fn send(mesh: &mut Mesh, node: usize, numbers: std::ops::Range<u64>) {
    mesh.pass(10);
    mesh.fill(node, TOPIC, numbers);
    mesh.pass(10);
}

fn cluster(mesh: &mut Mesh) {
    [A, B, C]
        .into_iter()
        .for_each(|node| mesh.join(node, "main", "a secret of the cluster"));
    mesh.pass(5_000);
}

#[test]
fn a_ring_delivers_once_and_routes_around_a_stopped_bridge() {
    meshes(3, |mesh| {
        [(A, B), (B, C), (C, A)]
            .into_iter()
            .for_each(|(from, to)| connect(mesh, from, to, 3));
        let links = [A, B, C].map(|node| PLAIN.listen(&mut mesh[node], "a"));

        send(mesh, A, 0..20);
        mesh.ask(
            A,
            NetworkCommand::BridgeEnable {
                name: "b".into(),
                enabled: false,
            },
        )
        .unwrap();
        send(mesh, A, 20..40);
        send(mesh, B, 40..60);

        for (node, (c, link)) in links.into_iter().enumerate() {
            assert_eq!(
                mesh[node][c].numbers(link),
                Vec::from_iter(0..60),
                "node {node}"
            );
            mesh[node][c].close();
        }

        mesh.ask(
            A,
            NetworkCommand::BridgeEnable {
                name: "b".into(),
                enabled: true,
            },
        )
        .unwrap();
        mesh.pass(LONG_MS);
        assert_eq!([A, B, C].map(|node| mesh.lanes(node).len()), [0; 3]);
    });
}

#[test]
fn only_what_is_wanted_and_in_reach_crosses_a_bridge() {
    mesh(
        1,
        3,
        |_, _| {},
        |mesh| {
            [(A, B), (B, C)]
                .into_iter()
                .for_each(|(from, to)| connect(mesh, from, to, 1));
            let selective = Sub {
                topic: "*",
                selector: URGENT,
                ..DURABLE
            };
            assert!(
                ["a", "b"]
                    .iter()
                    .all(|client| selective.take(&mut mesh[B], client).is_empty())
            );
            DURABLE.take(&mut mesh[C], "c");
            mesh.pass(10);

            publish(
                &mut mesh[A],
                [
                    Msg::new(0).priority(9).length(1_100_000),
                    Msg::new(1),
                    Msg::new(2).priority(9),
                ],
            );
            mesh.pass(10);

            assert_eq!(
                ["a", "b"].map(|client| selective.take(&mut mesh[B], client)),
                [[0, 2]; 2]
            );
            assert_eq!(
                (
                    mesh.bridges(A)[0].traffic.sent_total,
                    DURABLE.take(&mut mesh[C], "c")
                ),
                (2, vec![])
            );
        },
    );
}

#[test]
fn messages_wait_for_a_durable_subscription_behind_a_broker_that_is_down() {
    meshes(3, |mesh| {
        [(A, B), (B, C)]
            .into_iter()
            .for_each(|(from, to)| mesh.bridge(from, to, |bridge| bridge.max_hops = 2));
        DURABLE.take(&mut mesh[C], "a");
        mesh.pass(10);
        mesh.isolated.push(B);
        [A, B, C].into_iter().for_each(|node| mesh.crash(node));
        send(mesh, A, 0..5);
        mesh.crash(A);
        mesh.pass(LONG_MS);
        assert_eq!(topic(&mut mesh[A]).forwarding, 5);
        mesh.isolated.clear();
        mesh.pass(60_000);
        assert_eq!(DURABLE.take(&mut mesh[C], "a"), [0, 1, 2, 3, 4]);
    });
}

#[test]
fn a_removed_bridge_keeps_nothing_at_either_end() {
    meshes(2, |mesh| {
        connect(mesh, A, B, 1);
        assert!(
            [A, B]
                .iter()
                .all(|node| DURABLE.take(&mut mesh[*node], "a").is_empty())
        );
        mesh.pass(10);
        mesh.ask(A, NetworkCommand::BridgeRemove("b".into()))
            .unwrap();
        for node in [A, B] {
            send(mesh, node, 0..1);
            assert_eq!(topic(&mut mesh[node]).forwarding, 0);
        }
        mesh.pass(LONG_MS);
    });
}

#[test]
fn a_shared_subscription_gets_each_message_once_in_a_cluster() {
    for sub in [
        GLOBAL,
        Sub {
            durable: false,
            ..GLOBAL
        },
    ] {
        meshes(3, |mesh| {
            cluster(mesh);
            let (plain, all) = PLAIN.listen_at(mesh, B, "plain");
            let sharers = [B, C].map(|node| (node, sub.listen_at(mesh, node, "sharer")));
            (0..3).for_each(|node| send(mesh, node as usize, node * 10..node * 10 + 10));
            let mut shared = sharers
                .map(|(node, (c, link))| mesh[node][c].numbers(link))
                .concat();
            shared.sort_unstable();
            assert_eq!(
                [shared, mesh[B][plain].numbers(all)],
                [(); 2].map(|()| Vec::from_iter(0..30))
            );
        });
    }
}

#[test]
fn a_durable_subscription_follows_its_client_to_another_node() {
    meshes(3, |mesh| {
        cluster(mesh);
        DURABLE.take_at(mesh, B, "a");
        send(mesh, A, 0..5);
        let (c, link) = DURABLE.listen_at(mesh, C, "a");
        mesh.pass(1_000);
        send(mesh, B, 5..10);
        assert_eq!(mesh[C][c].numbers(link), Vec::from_iter(0..10));
        mesh[C][c].detach(link, false);
        mesh.run();
        assert_eq!(super::unsubscribe_at(mesh, C, c, "s"), "");
        send(mesh, A, 10..11);
        assert_eq!(
            (
                topic(&mut mesh[B]).subscriptions,
                topic(&mut mesh[A]).unrouted_total
            ),
            (0, 1)
        );
        assert_eq!(DURABLE.take_at(mesh, B, "a"), NOTHING);
    });
}

#[test]
fn a_draining_node_hands_over_its_durable_subscriptions() {
    meshes(3, |mesh| {
        cluster(mesh);
        DURABLE.take_at(mesh, B, "a");
        send(mesh, A, 0..5);
        mesh.ask(B, NetworkCommand::ClusterDrain(true)).unwrap();
        mesh.pass(5_000);
        assert_eq!(mesh.depths("t::a/s")[B], 0);
        mesh.isolated.push(B);
        mesh.cut(B);
        send(mesh, A, 5..10);
        // Joining a subscription waits until the log has fenced the lost node.
        mesh.pass(3_000);
        let (c, link) = DURABLE.listen_at(mesh, C, "a");
        mesh.pass(3_000);
        assert_eq!(mesh[C][c].numbers(link), Vec::from_iter(0..10));
    });
}

#[test]
fn a_bridge_carries_only_its_topics_and_waits_for_a_full_subscription() {
    meshes(2, |mesh| {
        crate::address_settings::set_rules(&mut mesh[B], &[("t", "max_messages=3")]);
        mesh.bridge(A, B, |bridge| bridge.exclude = vec!["private".into()]);
        let all = Sub {
            topic: "#",
            ..DURABLE
        };
        all.take(&mut mesh[B], "a");
        send(mesh, A, 0..8);
        mesh.fill(A, "topic://private", [99]);
        assert_eq!(topic(&mut mesh[A]).forwarding, 5);
        for expected in [0..3, 3..6, 6..8] {
            assert_eq!(all.take(&mut mesh[B], "a"), Vec::from_iter(expected));
            mesh.pass(10);
        }
    });
}

#[test]
fn the_queue_of_a_virtual_topic_gets_one_copy_from_every_node() {
    const QUEUE: &str = "Consumer.A.VirtualTopic.T";
    meshes(3, |mesh| {
        cluster(mesh);
        assert_eq!(mesh.consume(B, QUEUE, 100), []);
        for node in [A, B, C] {
            mesh.fill(node, "topic://VirtualTopic.T", [node as u64]);
        }
        let mut got = mesh.consume(B, QUEUE, 2_000);
        got.sort_unstable();
        assert_eq!(got, [(0, 0), (1, 0), (2, 0)]);
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn a_definition_that_changes_on_another_node_replaces_the_old_one() {
    let old = Sub {
        selector: URGENT,
        ..DURABLE
    };
    let new = Sub {
        selector: Some("JMSPriority < 5"),
        ..DURABLE
    };

    for is_reachable in [true, false] {
        meshes(3, |mesh| {
            cluster(mesh);
            old.take_at(mesh, B, "a");
            publish(&mut mesh[B], [Msg::new(0).priority(9)]);

            if !is_reachable {
                mesh.isolated.push(B);
                mesh.cut(B);
            }
            mesh.pass(3_000);

            let (c, link) = new.listen_at(mesh, A, "a");
            mesh.pass(1_000);
            assert_eq!(mesh[A][c].numbers(link), NOTHING);
            mesh[A][c].close();

            mesh.isolated.clear();
            mesh.pass(60_000);
            super::send(mesh, B, TOPIC, [Msg::new(1).priority(9), Msg::new(2)]);
            mesh.pass(1_000);

            let (c, link) = new.listen_at(mesh, A, "a");
            mesh.pass(1_000);
            assert_eq!(
                (mesh[A][c].numbers(link), topic(&mut mesh[B]).subscriptions),
                (vec![2], 1)
            );
        });
    }
}

#[test]
fn a_consumer_on_another_node_keeps_a_shared_subscription_and_its_messages() {
    for sub in [
        GLOBAL,
        Sub {
            durable: false,
            ..GLOBAL
        },
    ] {
        meshes(3, |mesh| {
            cluster(mesh);
            let near = mesh[A].client("near");
            let far = mesh[B].client("far");
            let local = sub.attach(&mut mesh[A], near, 0);
            let remote = sub.attach(&mut mesh[B], far, 0);
            send(mesh, A, 0..3);

            mesh[A][near].detach(local, true);
            mesh.pass(10);

            let other = Sub {
                selector: URGENT,
                ..sub
            }
            .attach(&mut mesh[A], near, 0);
            assert_eq!(
                mesh[A][near].links[other].ended.as_deref(),
                Some("amqp:resource-locked")
            );
            if sub.durable {
                assert_eq!(
                    unsubscribe(&mut mesh[A], near, sub.name),
                    "amqp:resource-locked"
                );
            }

            mesh[B][far].credit(remote, 10);
            mesh.pass(1_000);
            assert_eq!(mesh[B][far].numbers(remote), [0, 1, 2]);

            mesh[B][far].accept_all(remote);
            mesh[B][far].detach(remote, true);
            mesh.pass(1_000);
            assert_eq!(
                [A, B].map(|node| topic(&mut mesh[node]).subscriptions),
                [0, 0]
            );
        });
    }
}

#[test]
fn no_local_leaves_out_what_the_client_publishes_on_another_node() {
    meshes(3, |mesh| {
        cluster(mesh);
        let sub = Sub {
            no_local: true,
            ..DURABLE
        };
        sub.take_at(mesh, B, "publisher");
        mesh.pass(10);
        publish(&mut mesh[A], [Msg::new(0)]);
        send(mesh, A, 1..2);
        assert_eq!(sub.take_at(mesh, B, "publisher"), [1]);
    });
}

#[test]
fn a_node_that_is_cut_off_confirms_no_message_that_a_new_subscription_misses() {
    for is_brief in [true, false] {
        meshes(3, |mesh| {
            cluster(mesh);
            let c = mesh[C].client("publisher");
            let s = mesh[C][c].sender(TOPIC);
            mesh.run();
            mesh.isolated.push(C);
            mesh.cut(C);
            mesh.pass(3_000);
            DURABLE.take_at(mesh, A, "a");

            // The first message is settled, so its producer could not be told of a refusal.
            mesh[C][c].send_as(s, number(0), true, 0);
            for message in 1..10 {
                mesh[C][c].send(s, number(message));
            }
            mesh.pass(if is_brief { 1_000 } else { 15_000 });
            assert_eq!(mesh[C][c].confirmed(s), NOTHING);

            mesh.isolated.clear();
            mesh.pass(5_000);
            let confirmed = if is_brief { 9 } else { 0 };
            assert_eq!(mesh[C][c].links[s].outcomes.len(), 9);
            assert_eq!(mesh[C][c].confirmed(s).len() as u64, confirmed);
            assert_eq!(DURABLE.take_at(mesh, A, "a"), Vec::from_iter(0..=confirmed));
        });
    }
}

#[test]
fn a_node_that_wakes_from_a_pause_routes_nothing_by_its_old_subscriptions() {
    meshes(3, |mesh| {
        cluster(mesh);
        let c = mesh[C].client("publisher");
        let s = mesh[C][c].sender(TOPIC);
        mesh.run();

        mesh.without_log.push(C);
        mesh[C][c].send(s, number(0));
        mesh[C].now.mono_us += 3_000_000;
        mesh.run();
        assert_eq!(mesh[C][c].confirmed(s), NOTHING);

        mesh.without_log.clear();
        mesh.pass(2_000);
        assert_eq!(mesh[C][c].confirmed(s).len(), 1);
    });
}

#[test]
fn messages_wait_for_the_first_connection_of_a_bridge_without_delaying_local_subscribers() {
    for mode in [BridgeMode::Static, BridgeMode::Dynamic] {
        meshes(2, |mesh| {
            DURABLE.take(&mut mesh[A], "near");
            DURABLE.take(&mut mesh[B], "far");
            mesh.isolated.push(B);
            mesh.bridge(A, B, |bridge| bridge.mode = mode);

            send(mesh, A, 0..3);
            assert_eq!(DURABLE.take(&mut mesh[A], "near"), [0, 1, 2]);
            mesh.crash(A);
            mesh.pass(LONG_MS);
            send(mesh, A, 3..5);

            mesh.isolated.clear();
            mesh.pass(5_000);
            send(mesh, A, 5..7);
            assert_eq!(DURABLE.take(&mut mesh[B], "far"), Vec::from_iter(0..7));
        });
    }
}

#[test]
fn messages_that_wait_for_a_new_bridge_arrive_if_another_node_connects_first() {
    meshes(3, |mesh| {
        for node in [A, B] {
            mesh.join(node, "main", "a secret of the cluster");
        }
        mesh.pass(5_000);
        DURABLE.take(&mut mesh[C], "far");
        mesh.isolated.push(C);
        mesh.separate([A, C]);
        mesh.bridge(A, C, |bridge| bridge.mode = BridgeMode::Static);
        send(mesh, A, 0..3);

        mesh.isolated.clear();
        mesh.pass(5_000);
        send(mesh, A, 3..5);

        mesh.separated.clear();
        mesh.pass(15_000);
        send(mesh, A, 5..7);
        assert_eq!(DURABLE.take(&mut mesh[C], "far"), Vec::from_iter(0..7));
    });
}

#[test]
fn messages_of_every_node_wait_for_a_new_dynamic_bridge() {
    for is_peer_clustered in [false, true] {
        meshes(3, |mesh| {
            for node in [A, B] {
                mesh.join(node, "main", "a secret of the cluster");
            }
            mesh.isolated.push(C);
            if is_peer_clustered {
                mesh.options[C].network.cluster = mesh.options[A].network.cluster.clone();
                let cluster = mesh.options[C].network.cluster.as_mut().unwrap();
                cluster.name = "far".into();
                cluster.seeds.clear();
                cluster.advertise = None;
                mesh.configure(C);
            }
            mesh.pass(15_000);
            DURABLE.take(&mut mesh[C], "far");

            connect(mesh, A, C, 1);
            send(mesh, B, 0..3);
            mesh.crash(B);
            mesh.pass(70_000);
            send(mesh, B, 3..5);

            mesh.isolated.clear();
            mesh.pass(10_000);
            send(mesh, B, 5..7);
            let received = DURABLE.take(&mut mesh[C], "far");
            assert_eq!(received, Vec::from_iter(0..7), "{is_peer_clustered}");
        });
    }
}

#[test]
fn a_new_bridge_does_not_repeat_what_another_route_has_delivered() {
    meshes(3, |mesh| {
        DURABLE.take(&mut mesh[C], "a");
        mesh.separate([A, C]);
        for (from, to) in [(A, B), (B, C), (A, C)] {
            connect(mesh, from, to, 3);
        }
        send(mesh, A, 0..3);

        mesh.separated.clear();
        mesh.pass(5_000);
        assert_eq!(DURABLE.take(&mut mesh[C], "a"), [0, 1, 2]);
    });
}
