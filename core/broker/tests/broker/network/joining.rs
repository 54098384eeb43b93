//! A node confirms no topic message before it knows the subscriptions of its cluster.

mod founding;
mod majority;
mod names;

use super::{A, B, C};
use crate::coordinator::{controlled, declare, discharge};
use crate::topics::{DURABLE, NOTHING, PLAIN, TOPIC, topic};
use crate::world::{Mesh, Msg, address, mesh, meshes, number};
use packhorse_broker::{Cluster, Command, NetworkCommand, QueuePatch, Reply, Secret};
use packhorse_model::BrokerId;
use packhorse_store::OtherNode;

fn join(mesh: &mut Mesh, node: usize, seeds: &[usize]) {
    let mut cluster = Cluster::new("main", Secret::new("secret"));
    (cluster.seeds, cluster.advertise) = (
        seeds.iter().copied().map(address).collect(),
        Some(address(node)),
    );
    cluster.founding_delay_ms = 0;
    mesh.options[node].network.cluster = Some(cluster);
    mesh.configure(node);
}

fn is_ready(mesh: &mut Mesh, node: usize) -> bool {
    mesh.ask(node, NetworkCommand::CheckReady).is_ok()
}

/// Receives at node `a`, after there has been time to reconnect.
fn received(mesh: &mut Mesh) -> Vec<u64> {
    mesh.isolated.clear();
    mesh.muted.clear();
    mesh.pass(20_000);
    DURABLE.take_at(mesh, A, "a")
}

#[test]
fn a_node_that_has_never_joined_is_not_ready_and_confirms_no_topic_message() {
    meshes(2, |mesh| {
        join(mesh, A, &[]);
        DURABLE.take_at(mesh, A, "a");
        mesh.isolated.push(A);
        join(mesh, B, &[A]);
        for run in 0..2 {
            let (c, control) = controlled(&mut mesh[B], "publisher");
            let s = mesh[B][c].sender(TOPIC);
            mesh[B][c].send(s, number(90));
            mesh.pass(11_000);
            assert_eq!(mesh[B][c].confirmed(s), NOTHING);
            assert!(
                mesh[B][c].links[s].outcomes[0]
                    .1
                    .contains("amqp:precondition-failed")
            );
            assert!(!is_ready(mesh, B) && mesh[B].alarms().contains(&"not-joined"));

            let world = &mut mesh[B];
            let txn = declare(world, c, control);
            world[c].send_in(&txn, s, number(91), false);
            world.run();
            assert_ne!(discharge(world, c, control, &txn, false), "accepted");
            world.stomp("").expect_refusal(
                world,
                "SEND destination:/topic/t receipt:1|92;",
                "not joined",
            );
            // A producer that cannot be told has its message kept.
            world[c].send_as(s, number(run), true, 0);
            mesh.pass(10);
            mesh.crash(B);
        }
        assert_eq!(received(mesh), [0, 1]);
        assert!(is_ready(mesh, B) && !mesh[B].alarms().contains(&"not-joined"));
    });
}

#[test]
fn a_message_waits_for_a_slow_node_at_the_first_start_and_at_later_ones() {
    for is_restart in [false, true] {
        meshes(2, |mesh| {
            join(mesh, A, &[]);
            if is_restart {
                join(mesh, B, &[A]);
                mesh[B].stop();
                mesh.run();
            }
            DURABLE.take_at(mesh, A, "a");

            let memory = mesh.snapshot(B, B);
            mesh.muted.push(A);
            if is_restart {
                mesh.start_on(B, memory)
            } else {
                join(mesh, B, &[A])
            }

            let c = mesh[B].client("publisher");
            let s = mesh[B][c].sender(TOPIC);
            mesh[B][c].send(s, number(0));
            mesh[B][c].send_as(s, number(1), true, 0);
            mesh.pass(4_000);

            assert!(mesh[B][c].links[s].outcomes.is_empty() && !is_ready(mesh, B));
            assert_eq!(
                (received(mesh), mesh[B][c].confirmed(s).len()),
                (vec![0, 1], 1)
            );
        });
    }
}

#[test]
fn a_node_that_has_joined_is_ready_after_a_restart_while_its_seed_is_down() {
    meshes(2, |mesh| {
        mesh.spread();
        join(mesh, A, &[]);
        DURABLE.take_at(mesh, A, "a");
        join(mesh, B, &[A]);
        mesh.isolated.push(A);
        mesh.crash(B);
        assert!(is_ready(mesh, B));
        mesh.fill(B, TOPIC, 0..3);
        assert_eq!(received(mesh), [0, 1, 2]);
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn new_nodes_start_a_cluster_only_when_they_reach_all_their_seeds() {
    let ready = |mesh: &mut Mesh| {
        mesh.pass(20_000);
        [A, B, C].map(|node| is_ready(mesh, node))
    };
    for seeds in [[&[A, B, C][..]; 3], [&[], &[A], &[B]]] {
        meshes(3, |mesh| {
            mesh.isolated.push(A);
            [A, B, C]
                .into_iter()
                .for_each(|node| join(mesh, node, seeds[node]));
            assert_eq!(ready(mesh), [seeds[A].is_empty(), false, false]);
            mesh.isolated.clear();
            assert_eq!(ready(mesh), [true; 3]);
        });
    }
    meshes(3, |mesh| {
        [(A, B), (B, C), (C, A)]
            .into_iter()
            .for_each(|(node, seed)| join(mesh, node, &[seed]));
        assert_eq!(ready(mesh), [true; 3]);
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn a_new_node_keeps_messages_for_the_subscriptions_of_a_node_that_is_down() {
    const D: usize = 3;

    meshes(4, |mesh| {
        mesh.spread();
        join(mesh, A, &[]);
        join(mesh, B, &[A]);
        join(mesh, D, &[A]);
        DURABLE.take_at(mesh, A, "a");
        mesh.pass(10);
        mesh.isolated.push(A);
        mesh.cut(A);
        join(mesh, C, &[B]);
        mesh.pass(10);
        mesh.fill(C, TOPIC, 0..2);
        mesh.crash(C);
        mesh.pass(130_000);
        mesh.fill(C, TOPIC, 2..4);
        assert_eq!(received(mesh), [0, 1, 2, 3]);
    });
}

#[test]
fn the_queue_of_a_virtual_topic_gets_copies_from_other_nodes_without_a_consumer() {
    const QUEUE: &str = "Consumer.A.VirtualTopic.T";

    meshes(3, |mesh| {
        join(mesh, A, &[]);
        join(mesh, B, &[A]);

        let id = mesh[A].command(
            0,
            Command::QueuePut {
                name: QUEUE.into(),
                patch: QueuePatch::default(),
            },
        );
        mesh.pass(10);
        assert!(matches!(
            mesh[A].reply(id),
            Some(Reply::Created { new: true, .. })
        ));

        join(mesh, C, &[B]);
        mesh.pass(10);
        [B, C]
            .into_iter()
            .for_each(|node| mesh.fill(node, "topic://VirtualTopic.T", [node as u64]));
        assert_eq!(mesh.consume(A, QUEUE, 2_000).len(), 2);

        for node in [A, B, C] {
            mesh.execute(
                node,
                Command::QueueDelete {
                    name: QUEUE.into(),
                    force: true,
                    by: None,
                },
            );
            mesh.pass(10);
        }
        assert_eq!([A, B, C].map(|node| mesh[node].exists(QUEUE)), [false; 3]);
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn beyond_the_limit_on_gossip_topic_messages_are_refused() {
    let node = |number: u128, name: u8| OtherNode {
        broker: BrokerId((number << 64 | number).to_be_bytes()),
        subscriptions: vec![
            [
                &b"\x01\0\0\0\0\x01"[..],
                &[name],
                b"\x01\x01\0\0\0\x01t\0\0",
            ]
            .concat(),
        ],
        virtual_queues: Vec::new(),
    };
    mesh(
        0,
        1,
        |_, _| {},
        |mesh| {
            join(mesh, A, &[]);
            let mut network = mesh.options[A].network.clone();
            network.other_nodes = (1..4096)
                .map(|number| node(number, b'x'))
                .chain([node(4096, b'y')])
                .collect();
            mesh.ask(A, NetworkCommand::Configure(Box::new(network.clone())))
                .unwrap();
            mesh.fill(A, TOPIC, [0]);
            assert_eq!(topic(&mut mesh[A]).forwarding, 2);
            network.other_nodes.push(node(4097, b'z'));
            mesh.ask(A, NetworkCommand::Configure(Box::new(network.clone())))
                .unwrap();
            let c = mesh[A].client("late");
            let s = mesh[A][c].sender(TOPIC);
            mesh[A][c].send(s, crate::world::number(1));
            mesh.run();
            assert_eq!(
                (
                    mesh[A][c].confirmed(s).len(),
                    topic(&mut mesh[A]).forwarding
                ),
                (0, 2)
            );
            assert!(
                mesh[A]
                    .logs
                    .iter()
                    .any(|(_, line)| line.contains("4096 brokers"))
            );

            // So many nodes do not fit that not even all their ids are kept. Then they leave the
            // database.
            for (last, is_refused) in [(8200, true), (4097, true), (4096, false)] {
                network.other_nodes.truncate(4096);
                network
                    .other_nodes
                    .extend((4097..=last).map(|number| node(number, b'z')));
                mesh.ask(A, NetworkCommand::Configure(Box::new(network.clone())))
                    .unwrap();
                mesh[A][c].send(s, crate::world::number(2));
                mesh.run();
                assert_eq!(
                    mesh[A][c].confirmed(s).is_empty(),
                    is_refused,
                    "{last} nodes"
                );
            }
        },
    );
}

#[test]
fn after_a_take_over_the_outbox_waits_for_the_subscribers_of_a_live_node() {
    meshes(2, |mesh| {
        mesh.log().behavior.is_database = true;
        for (node, other) in [(A, B), (B, A)] {
            let network = &mut mesh.options[node].network;
            network.shares_database = true;
            network.other_nodes = vec![OtherNode {
                broker: BrokerId([other as u8 + 1; 16]),
                subscriptions: Vec::new(),
                virtual_queues: Vec::new(),
            }];
            join(mesh, node, &[A]);
        }
        let (c, link) = PLAIN.listen_at(mesh, B, "b");

        mesh.muted.push(B);
        mesh.crash(A);
        mesh[A]
            .outbox()
            .insert(TOPIC, Msg::new(0).durable(true).bytes());
        for is_muted in [true, false] {
            mesh.muted = Vec::from_iter(is_muted.then_some(B));
            for _ in 0..10 {
                mesh[A].outbox().offer();
                mesh.pass(100);
            }
            assert!(is_ready(mesh, A));
        }
        assert_eq!(mesh[B][c].numbers(link), [0]);
    });
}
