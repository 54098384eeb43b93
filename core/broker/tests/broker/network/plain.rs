//! Bridges over plain AMQP. The peer is a Packhorse broker that is treated like any other product.

use super::{A, B, fresh, limit, send};
use crate::amqp091::client::Rabbit;
use crate::world::{Mesh, Msg, address, mesh, meshes};
use packhorse_amqp10::codec::{self, MessageId};
use packhorse_amqp091::Properties;
use packhorse_broker::{Bridge, BridgeDirection, BridgeProtocol, Command, NetworkCommand};

fn bridge(mesh: &mut Mesh, direction: BridgeDirection) {
    mesh.bridge(A, B, |bridge| {
        (bridge.protocol, bridge.direction, bridge.window) = (BridgeProtocol::Amqp, direction, 20);
        bridge.include = vec!["q".into(), "other".into()];
    });
}

#[test]
fn a_resent_message_has_the_same_duplicate_id_and_uses_no_attempt() {
    meshes(2, |mesh| {
        bridge(mesh, BridgeDirection::Push);
        mesh[A].fill("q", 0..1);
        mesh.run();
        mesh.muted = vec![B];
        mesh[A].fill("q", 1..50);
        assert_eq!(
            (mesh.depths("q"), mesh.bridges(A)[0].traffic.moving),
            (vec![49, 21], 20)
        );
        mesh.cut(B);
        assert_eq!(mesh.consume(B, "q", 1_000), fresh(0..50));
        assert_eq!(
            (
                mesh[B].queue("q").counters.duplicates_total,
                mesh.bridges(A)[0].traffic.confirmed_total
            ),
            (20, 50)
        );
    });
}

#[test]
fn a_queue_that_rejects_clients_makes_a_bridge_wait() {
    for (direction, from, to) in [(BridgeDirection::Push, A, B), (BridgeDirection::Pull, B, A)] {
        meshes(2, |mesh| {
            limit(mesh, to, "q", 5);
            ["q", "other"]
                .into_iter()
                .for_each(|queue| mesh[from].fill(queue, 0..30));
            bridge(mesh, direction);
            mesh.pass(20_000);
            assert_eq!(
                [
                    mesh.depths("q")[to],
                    mesh.depths("q")[from],
                    mesh.depths("other")[to]
                ],
                [5, 25, 30]
            );
            assert_eq!(mesh.consume(to, "q", 6_000), fresh(0..30));
        });
    }
}

#[test]
fn a_refused_link_is_retried_while_the_others_work() {
    mesh(
        2,
        2,
        |node, config| config.auto_create = node == A,
        |mesh| {
            mesh[B].declare("other");
            ["q", "other"].into_iter().for_each(|queue| {
                send(mesh, A, queue, [Msg::new(0).length(1_100_000), Msg::new(1)])
            });

            bridge(mesh, BridgeDirection::Push);
            mesh.pass(3_000);
            assert_eq!(
                (mesh.stall(A), mesh.depths("other")),
                (Some("link-refused"), vec![0, 2])
            );

            mesh[B].declare("q");
            assert_eq!(mesh.consume(B, "q", 6_000), fresh(0..2));

            mesh[A].ask(Command::QueueDelete {
                name: "q".into(),
                force: true,
                by: None,
            });
            mesh.pass(6_000);
            assert_eq!((mesh.stall(A), mesh[A].exists("q")), (None, false));
        },
    );
}

#[test]
fn in_both_directions_messages_follow_the_local_consumers() {
    meshes(2, |mesh| {
        bridge(mesh, BridgeDirection::Both);
        mesh[A].fill("q", 0..5);
        assert_eq!(mesh.depths("q"), [0, 5]);
        let c = mesh[A].client("visitor");
        mesh[A][c].receiver("q", 10);
        assert_eq!(mesh.depths("q"), [5, 0]);
        mesh[A][c].close();
        assert_eq!(mesh.depths("q"), [0, 5]);
        assert_eq!(mesh.consume(A, "q", 0), fresh(0..5));
    });
}

#[test]
fn a_bridge_pulls_a_virtual_host_into_the_host_of_that_name() {
    meshes(2, |mesh| {
        for node in [A, B] {
            mesh[node].ask(crate::amqp091::virtual_hosts::put_host("shop", None));
        }
        mesh[B].fill("vhost:shop.q", 0..3);

        mesh.bridge(A, B, |bridge| {
            bridge.protocol = BridgeProtocol::Amqp;
            bridge.direction = BridgeDirection::Pull;
            bridge.hostname = Some("vhost:shop".into());
            bridge.include = vec!["vhost:shop.q".into()];
        });
        mesh.pass(1_000);
        assert_eq!(mesh.depths("vhost:shop.q"), [3, 0]);
    });
}

#[test]
fn a_bridge_creates_no_queue_in_the_default_host_for_that_of_a_virtual_host() {
    meshes(2, |mesh| {
        mesh[A].ask(crate::amqp091::virtual_hosts::put_host("shop", None));
        mesh[A].fill("vhost:shop.q", [0]);

        let mut bridge = Bridge::new("b", address(B));
        bridge.protocol = BridgeProtocol::Amqp;
        bridge.direction = BridgeDirection::Pull;
        bridge.hostname = Some("vhost:shop".into());
        bridge.include = vec!["q".into()];
        let put = || NetworkCommand::BridgePut(Box::new(bridge.clone()));
        assert_eq!(mesh.ask(A, put()).err(), Some("invalid-bridge"));

        mesh[A].declare("q");
        assert_eq!(mesh.ask(A, put()).err(), None);
    });
}

#[test]
fn a_bridge_creates_no_queue_for_a_qualified_name() {
    meshes(2, |mesh| {
        let options = packhorse_broker::Options {
            artemis_addresses: true,
            ..packhorse_broker::Options::default()
        };
        mesh[A].set_options(&options);

        mesh.bridge(A, B, |bridge| {
            bridge.protocol = BridgeProtocol::Amqp;
            bridge.direction = BridgeDirection::Pull;
            bridge.include = vec!["a::q".into(), "other".into()];
        });
        mesh.pass(1_000);
        assert_eq!(crate::addresses::names(&mut mesh[A]), ["other"]);
    });
}

#[test]
fn a_message_from_rabbitmq_has_the_ids_and_reply_to_that_were_sent() {
    // This is what RabbitMQ makes of the properties of AMQP 0-9-1.
    let converted = codec::Properties {
        message_id: Some(MessageId::Uuid([0xab; 16])),
        correlation_id: Some(MessageId::Uuid([0xab; 16])),
        reply_to: Some("/queues/a%20b"),
        ..codec::Properties::default()
    };
    let mut sections = Vec::new();
    converted.encode(&mut sections);

    meshes(2, |mesh| {
        let messages =
            [16, 1_500_000, 16].map(|length| Msg::new(1).sections(&sections).length(length));
        send(mesh, B, "q", messages);
        mesh.bridge(A, B, |bridge| {
            bridge.protocol = BridgeProtocol::Amqp;
            bridge.direction = BridgeDirection::Pull;
            bridge.address_prefix = Some("/queues/".into());
            bridge.include = vec!["q".into()];
        });
        mesh.pass(1_000);
        assert_eq!(mesh.depths("q"), [3, 0]);

        let world = &mut mesh[A];
        let mut rabbit = Rabbit::connect(world);
        for _ in 0..2 {
            rabbit.exchange(world, "get q");
            let got = Properties::decode(&mut &rabbit.properties[..]).unwrap();
            let fields = [got.message_id, got.correlation_id, got.reply_to];
            let id = "urn:uuid:abababab-abab-abab-abab-abababababab";
            assert_eq!(
                fields.map(|field| String::from_utf8_lossy(field.unwrap())),
                [id, id, "a b"]
            );
        }

        let client = world.client("c");
        let link = world[client].receiver("q", 1);
        world.run();
        assert_eq!(
            world[client].links[link].got[0].view().properties(),
            converted
        );
    });
}
