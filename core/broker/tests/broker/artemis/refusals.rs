//! Bad input, limits, and what is not implemented.

use super::client::*;
use crate::world::{World, each, each_with};
use packhorse_artemis::{
    ANYCAST, BodyEnd, CONTROL_CHANNEL, NewQueue, Packet, QueueAttributes, Text, Value, property,
};

fn create_with(world: &mut World, attributes: QueueAttributes<'_>, max_consumers: i32) -> Response {
    let mut buffer = Vec::new();
    let name = Text::new("q", &mut buffer);
    let packet = Packet::CreateQueue {
        queue: NewQueue {
            address: name,
            name,
            filter: None,
            durable: true,
        },
        temporary: false,
        responds: true,
        auto_created: false,
        routing: ANYCAST,
        max_consumers,
        purges: false,
        attributes,
    };
    Core::connect(world).call(world, packet)
}

#[test]
fn a_queue_attribute_is_refused_by_name() {
    each(|world| {
        let plain = QueueAttributes::default;
        create_with(
            world,
            QueueAttributes {
                ring_size: Some(5),
                ..plain()
            },
            -1,
        )
        .fails(UNSUPPORTED, "ring-size");
        create_with(
            world,
            QueueAttributes {
                exclusive: Some(true),
                ..plain()
            },
            -1,
        )
        .fails(UNSUPPORTED, "exclusive");
        create_with(world, plain(), 1).fails(UNSUPPORTED, "max-consumers");
        assert!(!world.exists("q"));

        create_with(
            world,
            QueueAttributes {
                exclusive: Some(false),
                ring_size: Some(-1),
                ..plain()
            },
            -1,
        )
        .ok();
    });
}

#[test]
fn the_management_addresses_are_refused_with_the_alternative() {
    each(|world| {
        let mut core = Core::connect(world);
        core.send(world, &message("activemq.management", 1))
            .fails(UNSUPPORTED, "HTTP API");
        core.create_queue(
            world,
            QueueSpec::subscription("activemq.notifications", "s"),
        )
        .fails(UNSUPPORTED, "HTTP API");
    });
}

#[test]
fn an_unknown_packet_is_refused_and_the_session_goes_on() {
    each(|world| {
        let mut core = Core::connect(world);
        core.call(world, Packet::Unknown(111))
            .fails(UNSUPPORTED, "111");
        core.fill(world, "q", [1]);

        core.channel = CONTROL_CHANNEL;
        core.call(
            world,
            Packet::SubscribeTopology {
                is_server: true,
                version: 132,
            },
        )
        .fails(UNSUPPORTED, "clusters");
    });
}

#[test]
fn a_malformed_packet_closes_only_its_connection() {
    each(|world| {
        world.fill("q", [1]);
        let [mut broken, mut other] = [Core::connect(world), Core::connect(world)];
        broken.consume(world, "q");
        other.consume(world, "q");

        // An acknowledgement that ends after its channel.
        world.pipes[broken.pipe]
            .to_broker
            .extend([0, 0, 0, 9, 41, 0, 0, 0, 0, 0, 0, 0, 10]);
        assert!(broken.is_closed(world) && world.logged("invalid Core data"));
        assert_eq!(other.events(world), "1*");
    });
}

#[test]
fn a_long_packet_before_the_login_closes_the_connection_at_once() {
    each(|world| {
        let mut core = Core::dial(world);
        world.pipes[core.pipe]
            .to_broker
            .extend(1_000_000u32.to_be_bytes());
        assert!(core.is_closed(world) && world.logged("got 1000000"));
    });
}

#[test]
fn an_oversized_message_is_refused_with_the_limit_and_the_session_goes_on() {
    each_with(
        |config| config.max_message_bytes = 10_000,
        |world| {
            let mut core = Core::connect(world);
            core.send(world, &message("q", 1).length(10_001))
                .fails(GENERIC, "limits.max_message_bytes");
            core.fill(world, "q", [2]);
            assert_eq!(peek(world, "q"), "2");
        },
    );
}

#[test]
fn a_reserved_property_of_the_wrong_type_is_refused_by_name() {
    each(|world| {
        let mut core = Core::connect(world);
        let cases = [
            (property::GROUP_ID, Property::from(Value::Int(1))),
            (property::DELIVERY_TIME, "soon".into()),
        ];
        for (name, value) in cases {
            core.send(world, &message("q", 1).with(name, value))
                .fails(GENERIC, name);
        }
    });
}

#[test]
fn an_invalid_name_is_refused() {
    each(|world| {
        let mut core = Core::connect(world);
        for name in ["", "line\nbreak", &"x".repeat(256)] {
            assert!(
                core.send(world, &message(name, 1)).code().is_some(),
                "{name:?}"
            );
            assert!(
                core.create_queue(world, QueueSpec::anycast(name))
                    .code()
                    .is_some(),
                "{name:?}"
            );
        }
        core.create_queue(world, QueueSpec::subscription("t", &"x".repeat(1025)))
            .fails(GENERIC, "1024 bytes");
    });
}

#[test]
fn a_consumer_needs_an_existing_queue_and_an_unused_id() {
    each(|world| {
        let mut core = Core::connect(world);
        let spec = ConsumerSpec {
            queue: "q",
            ..ConsumerSpec::default()
        };
        core.create_consumer(world, spec)
            .fails(NO_QUEUE, "no queue");

        world.declare("q");
        core.create_consumer(world, spec).ok();
        core.create_consumer(world, spec)
            .fails(ILLEGAL_STATE, "already has");
    });
}

#[test]
fn packets_for_an_unknown_consumer_change_nothing() {
    each(|world| {
        world.fill("q", [1]);
        let mut core = Core::connect(world);
        core.consume(world, "q");
        let id = core.delivery(world, 1).id;

        core.credit(world, 7, 100);
        core.tell(world, Packet::Expired { consumer: 7, id });
        core.close_consumer(world, 7).ok();
        assert_eq!(
            core.call(
                world,
                Packet::Acknowledge {
                    consumer: 7,
                    id,
                    responds: true
                }
            )
            .code(),
            Some(ILLEGAL_STATE)
        );
        assert_eq!(world.queue("q").counters.acquired, 1);
    });
}

#[test]
fn a_connection_has_a_limited_number_of_consumers() {
    each_with(
        |config| config.max_links = 2,
        |world| {
            world.declare("q");
            let mut core = Core::connect(world);
            let first = core.consume(world, "q");
            core.consume(world, "q");

            let third = ConsumerSpec {
                queue: "q",
                ..ConsumerSpec::default()
            };
            core.create_consumer(world, third)
                .fails(GENERIC, "limits.max_links");
            core.close_consumer(world, first).ok();
            core.create_consumer(world, third).ok();
        },
    );
}

#[test]
fn an_oversized_send_without_a_response_closes_the_connection() {
    for is_in_chunks in [false, true] {
        each_with(
            |config| config.max_message_bytes = 10_000,
            |world| {
                let mut core = Core::connect(world);
                core.write_message(world, &message("q", 1), false);

                let oversized = message("q", 2).length(50_000);
                if is_in_chunks {
                    core.begin_large(world, &oversized);
                    let last = Packet::SendChunk {
                        bytes: &oversized.body,
                        end: BodyEnd(Some(oversized.body.len() as i64)),
                        responds: false,
                        correlation: 0,
                    };
                    core.tell(world, last);
                } else {
                    core.write_message(world, &oversized, false);
                }

                assert!(core.is_closed(world));
                assert!(world.logged("limits.max_message_bytes"));
                assert_eq!(peek(world, "q"), "1");
            },
        );
    }
}

#[test]
fn an_oversized_send_in_a_transaction_fails_only_the_commit() {
    each_with(
        |config| config.max_message_bytes = 10_000,
        |world| {
            let mut core = Core::connect_in(world, Mode::Transacted);
            core.write_message(world, &message("q", 1).length(50_000), false);

            assert!(core.commit(world).code().is_some());
            assert!(!core.is_closed(world));
        },
    );
}
