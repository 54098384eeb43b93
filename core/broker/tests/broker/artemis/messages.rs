//! What arrives of a message, over Core and over the other protocols.

use super::client::*;
use crate::amqp091::client::Rabbit;
use crate::world::{Msg, World, each};
use packhorse_artemis::{Value, kind, property};

/// Sends a message to `q`, and returns what a Core consumer gets after a restart.
fn round_trip(world: &mut World, sent: &CoreMessage) -> CoreMessage {
    Core::connect(world).send(world, sent).ok();
    world.restart();

    let mut core = Core::connect_in(world, Mode::PreAcknowledge);
    core.consume(world, "q");
    core.close(world);
    core.deliveries.remove(0).message
}

#[test]
fn headers_come_back_unchanged() {
    each(|world| {
        let expiration = world.now.wall_ms + 3_600_000;
        let sent = CoreMessage {
            uuid: Some(u128::MAX - 5),
            priority: 9,
            timestamp: 42,
            expiration,
            ..message("q", 1)
        };
        let received = round_trip(world, &sent);
        assert_eq!(
            CoreMessage {
                properties: sent.properties.clone(),
                ..received
            },
            sent
        );
    });
}

#[test]
fn properties_come_back_with_their_types() {
    let properties: [(&str, Property); 16] = [
        ("flag", Value::Boolean(true).into()),
        ("byte", Value::Byte(-1).into()),
        ("short", Value::Short(-300).into()),
        ("int", Value::Int(1).into()),
        ("long", Value::Long(1).into()),
        ("float", Value::Float(0.5).into()),
        ("double", Value::Double(0.1).into()),
        ("char", Value::Char(0xe9).into()),
        ("bytes", Value::Bytes(&[0, 255]).into()),
        ("nothing", Value::Null.into()),
        ("grüße", "😀".into()),
        (property::CORRELATION_ID, "ID:correlation".into()),
        (property::TYPE, "order".into()),
        (property::GROUP_ID, "g".into()),
        (property::GROUP_SEQUENCE, Value::Int(3).into()),
        (property::REPLY_TO, "topic://replies".into()),
    ];
    each(|world| {
        let mut sent = message("q", 1);
        for (name, value) in &properties {
            sent = sent.with(name, value.clone());
        }

        let received = round_trip(world, &sent);
        for (name, value) in &properties {
            assert_eq!(received.property(name), Some(value), "{name}");
        }
    });
}

#[test]
fn bodies_come_back_unchanged_even_if_they_do_not_fit_their_kind() {
    let bodies: [(u8, &[u8]); 9] = [
        (kind::PLAIN, b""),
        (kind::PLAIN, b"raw bytes of the Core API"),
        (kind::BYTES, b""),
        (kind::TEXT, &[0]),
        (kind::TEXT, &[1, 0, 0, 0, 2, 0x00, 0xd8]),
        (kind::OBJECT, &[0, 0, 0, 2, 0xac, 0xed]),
        (
            kind::MAP,
            &[1, 0, 0, 0, 1, 0, 0, 0, 2, b'k', 0, 6, 0, 0, 0, 7],
        ),
        (kind::STREAM, &[2, 1, 6, 0, 0, 0, 7]),
        (kind::MAP, b"truncated"),
    ];

    each(|world| {
        for (kind, body) in bodies {
            let received = round_trip(
                world,
                &CoreMessage {
                    kind,
                    body: body.into(),
                    ..message("q", 0)
                },
            );
            assert_eq!((received.kind, &received.body[..]), (kind, body));
        }
    });
}

#[test]
fn text_passes_between_core_and_stomp() {
    each(|world| {
        let stomp = world.stomp("");
        stomp.expect(
            world,
            "SUBSCRIBE id:0 destination:out; SEND destination:in color:red|grüße",
            "",
        );

        let mut core = Core::connect(world);
        core.consume(world, "in");
        assert_eq!(core.events(world), "grüße");
        assert_eq!(
            core.deliveries[0].message.property("color"),
            Some(&"red".into())
        );

        core.send(
            world,
            &message("out", 0).text("😀").with("size", Value::Int(7)),
        )
        .ok();
        assert_eq!(stomp.expect(world, "", "😀")[0].get("size"), "7");
    });
}

#[test]
fn bytes_and_priorities_pass_between_core_and_amqp() {
    each(|world| {
        let c = world.client("amqp");
        let sender = world[c].sender("in");
        let receiver = world[c].receiver("out", 1);
        world.run();
        world[c].send(
            sender,
            Msg::new(1).durable(true).priority(7).length(500).bytes(),
        );

        let mut core = Core::connect(world);
        core.consume(world, "in");
        let received = core.delivery(world, 1).message.clone();
        assert_eq!(
            (received.kind, received.durable, received.priority),
            (kind::BYTES, true, 7)
        );

        core.send(
            world,
            &CoreMessage {
                address: "out".into(),
                ..received
            },
        )
        .ok();
        let returned = &world[c].links[receiver].got[0];
        assert_eq!(
            (returned.number(), returned.header().priority),
            (1, Some(7))
        );
    });
}

#[test]
fn a_message_from_amqp_0_9_1_reaches_a_core_consumer() {
    each(|world| {
        let mut rabbit = Rabbit::enter(world, "guest", "/", "");
        rabbit.expect(world, "queue q; send - q hello", "");
        assert_eq!(peek(world, "q"), "hello");
    });
}

#[test]
fn a_producer_cannot_make_a_message_pass_for_the_end_of_a_forced_delivery() {
    each(|world| {
        world.stomp("").expect(
            world,
            &format!("SEND destination:q {}:1|text", property::FORCED_DELIVERY),
            "",
        );
        assert_eq!(peek(world, "q"), "text");
    });
}
