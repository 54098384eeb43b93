//! A durable subscription is acknowledged once the connected nodes have stored it.

use super::{A, B, C};
use crate::topics::{DURABLE, TOPIC};
use crate::world::{Mesh, meshes};
use packhorse_broker::{Command, QueuePatch, SubscriptionDefinition, TopicCommand};

const VIRTUAL_QUEUE: &str = "Consumer.A.VirtualTopic.T";

fn cluster(mesh: &mut Mesh, nodes: &[usize]) {
    nodes
        .iter()
        .for_each(|node| mesh.join(*node, "main", "secret"));
    mesh.pass(5_000);
}

/// Asks for a durable subscription, and returns a check for its acknowledgement.
fn subscribe(mesh: &mut Mesh, node: usize) -> impl Fn(&Mesh) -> bool + use<> {
    let c = mesh[node].client("a");
    let link = DURABLE.attach(&mut mesh[node], c, 0);
    move |mesh| mesh[node][c].links[link].attached
}

/// Checks that a request at `a` is answered only when `b` has stored it, so that a crash of `b`
/// does not undo it.
fn assert_waits_for_b(
    mesh: &mut Mesh,
    topic: &str,
    mut is_answered: impl FnMut(&mut Mesh) -> bool,
) {
    mesh[B].hold_store();
    mesh.pass(1_000);
    assert!(!is_answered(mesh));
    for _ in 0..10 {
        mesh[B].flush();
        mesh.run();
        if is_answered(mesh) {
            mesh.isolated.push(B);
            mesh.crash(B);
            mesh[B].free_store();
            mesh.pass(10);
            mesh.fill(B, topic, [7]);
            mesh.isolated.clear();
            mesh.pass(5_000);
            return;
        }
    }
    panic!("the request is not answered");
}

#[test]
fn amqp_stomp_and_the_management_api_wait_for_the_other_node() {
    for way in ["amqp", "stomp", "api"] {
        meshes(2, |mesh| {
            mesh.spread();
            cluster(mesh, &[A, B]);

            if way == "amqp" {
                let is_attached = subscribe(mesh, A);
                assert_waits_for_b(mesh, TOPIC, |mesh| is_attached(mesh));
            } else if way == "stomp" {
                let c = mesh[A].stomp_socket(true, packhorse_broker::Security::default());
                c.write(&mut mesh[A], "CONNECT client-id:a accept-version:1.2");
                mesh.run();
                c.expect(&mut mesh[A], "", "CONNECTED");

                c.write(
                    &mut mesh[A],
                    "SUBSCRIBE id:0 ack:client destination:/topic/t activemq.subscriptionName:s receipt:1",
                );
                assert_waits_for_b(mesh, TOPIC, |mesh| !c.exchange(&mut mesh[A], "").is_empty());
            } else {
                let definition = SubscriptionDefinition {
                    topic: "t".into(),
                    name: Some("s".into()),
                    client_id: Some("a".into()),
                    ..SubscriptionDefinition::default()
                };
                let id = mesh[A].command(
                    0,
                    Command::Topics(TopicCommand::SubscriptionPut(definition)),
                );
                assert_waits_for_b(mesh, TOPIC, |mesh| mesh[A].reply(id).is_some());
            }

            assert_eq!(mesh.depths("t::a/s").iter().sum::<u64>(), 1, "{way}");
        });
    }
}

#[test]
fn the_queue_of_a_virtual_topic_exists_on_the_other_node_when_it_is_acknowledged() {
    for is_declared in [false, true] {
        meshes(2, |mesh| {
            mesh.spread();
            cluster(mesh, &[A, B]);

            if is_declared {
                let id = mesh[A].command(
                    0,
                    Command::QueuePut {
                        name: VIRTUAL_QUEUE.into(),
                        patch: QueuePatch::default(),
                    },
                );
                assert_waits_for_b(mesh, "topic://VirtualTopic.T", |mesh| {
                    mesh[A].reply(id).is_some()
                });
            } else {
                let c = mesh[A].client("a");
                let link = mesh[A][c].receiver(VIRTUAL_QUEUE, 0);
                assert_waits_for_b(mesh, "topic://VirtualTopic.T", |mesh| {
                    mesh[A][c].links[link].attached
                });
            }

            assert_eq!(mesh.depths(VIRTUAL_QUEUE).iter().sum::<u64>(), 1);
        });
    }
}

#[test]
fn a_node_that_is_connected_only_to_a_third_one_is_awaited_too() {
    meshes(3, |mesh| {
        mesh.spread();
        mesh.separated.push([B, C]);
        cluster(mesh, &[A, B, C]);
        mesh[C].hold_store();
        let is_attached = subscribe(mesh, B);
        mesh.pass(1_000);
        assert!(!is_attached(mesh));
        mesh[C].free_store();
        mesh.run();
        assert!(is_attached(mesh));
        mesh.fill(C, TOPIC, [7]);
        mesh.separated.clear();
        mesh.pass(5_000);
        assert_eq!(mesh.depths("t::a/s"), [0, 0, 1]);
    });
}

#[test]
fn a_node_that_has_just_started_waits_for_the_nodes_that_it_knows() {
    meshes(2, |mesh| {
        cluster(mesh, &[A, B]);
        let memory = mesh.snapshot(A, A);
        mesh.muted.push(B);
        mesh.start_on(A, memory);
        let is_attached = subscribe(mesh, A);
        mesh.pass(1_000);
        assert!(!is_attached(mesh));
        mesh.muted.clear();
        mesh.run();
        assert!(is_attached(mesh));
    });
}

#[test]
fn a_node_that_disconnects_or_stalls_does_not_hold_the_acknowledgement() {
    for disconnects in [true, false] {
        meshes(3, |mesh| {
            cluster(mesh, &[A, B, C]);
            mesh[B].hold_store();
            let is_attached = subscribe(mesh, A);
            mesh.pass(1_000);
            assert!(!is_attached(mesh));

            if disconnects {
                mesh.isolated.push(B);
                mesh.cut(B);
            }
            mesh.pass(5_000);
            assert!(is_attached(mesh));

            mesh.pass(15_000);
            assert_eq!(super::life_cycle::readiness(mesh, B), "not-current");

            mesh[B].free_store();
            mesh.run();
        });
    }
}

#[test]
fn nothing_waits_for_a_known_subscription() {
    meshes(2, |mesh| {
        cluster(mesh, &[A, B]);
        DURABLE.take_at(mesh, A, "a");
        DURABLE.take(&mut mesh[A], "a");
    });
}

#[test]
fn a_client_that_gives_up_waiting_can_subscribe_again() {
    meshes(2, |mesh| {
        cluster(mesh, &[A, B]);
        let c = mesh[A].client("a");
        DURABLE.attach(&mut mesh[A], c, 0);
        mesh[A][c].close();
        mesh[A].run();
        let is_attached = subscribe(mesh, A);
        assert!(!is_attached(mesh));
        mesh.run();
        assert!(is_attached(mesh));
    });
}
