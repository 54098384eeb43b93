//! Sending: when a response comes, and what arrives.

use super::client::*;
use crate::address_settings::declare;
use crate::world::each;
use packhorse_artemis::{NewSession, Packet, Text, Value, property};

#[test]
fn a_blocking_send_is_answered_when_its_message_is_durable() {
    each(|world| {
        world.declare("q");
        let mut core = Core::connect(world);
        core.fill(world, "q", [1]);

        world.hold_store();
        assert_eq!(core.send(world, &message("q", 2)), Response::Pending);
        world.free_store();
        core.response(world).ok();

        world.crash(1);
        assert_eq!(peek(world, "q"), "1 2");
    });
}

#[test]
fn a_message_in_chunks_arrives_whole() {
    each(|world| {
        let mut core = Core::connect(world);
        let sent = message("q", 1).length(1_500_000).with("color", "red");
        core.send_large(world, &sent, 100_000).ok();

        core.consume(world, "q");
        let received = &core.delivery(world, 1).message;
        assert!(received.body == sent.body);
        assert_eq!(received.property("color"), Some(&"red".into()));
    });
}

#[test]
fn only_durable_messages_survive_a_restart() {
    each(|world| {
        let mut core = Core::connect(world);
        core.send(world, &message("q", 1).non_durable()).ok();
        core.fill(world, "q", [2]);
        assert_eq!(peek(world, "q"), "1 2");

        world.restart();
        assert_eq!(peek(world, "q"), "2");
    });
}

#[test]
fn sends_without_a_response_keep_their_order_and_are_durable_when_the_session_has_closed() {
    each(|world| {
        let mut core = Core::connect(world);
        for number in 1..=4 {
            core.write_message(world, &message("q", number), false);
        }
        core.close(world);
        assert_eq!(core.response(world), Response::Pending);

        world.crash(1);
        assert_eq!(peek(world, "q"), "1 2 3 4");
    });
}

#[test]
fn a_response_never_overtakes_an_earlier_one_of_its_session() {
    each(|world| {
        let mut core = Core::connect(world);
        core.fill(world, "q", [1]);
        world.hold_store();
        core.write_message(world, &message("q", 2), true);
        assert_eq!(
            core.call(
                world,
                Packet::QueryQueue {
                    name: Text::new("q", &mut Vec::new())
                }
            ),
            Response::Pending
        );

        world.free_store();
        assert_eq!(core.response(world), Response::Done);
        assert!(matches!(core.response(world), Response::Queue(_)));
    });
}

#[test]
fn a_confirmation_window_covers_a_send_only_when_it_is_durable() {
    each(|world| {
        let mut core = Core::dial(world);
        let session = NewSession {
            confirmation_window: 0,
            ..core.new_session(Mode::AutoCommit)
        };
        core.create_session(world, session).ok();
        core.fill(world, "q", [1]);
        assert_eq!(core.confirmed, Some(0));

        world.hold_store();
        core.send(world, &message("q", 2));
        assert_eq!(core.confirmed, Some(0));
        world.free_store();
        core.read(world);
        assert_eq!(core.confirmed, Some(1));
    });
}

#[test]
fn a_full_queue_withholds_credit_until_it_has_space() {
    each(|world| {
        declare(world, "q", "max_messages=1 full=block");
        let mut core = Core::connect(world);
        core.request_credit(world, "q", 100);
        core.fill(world, "q", [1]);
        core.request_credit(world, "q", 50);
        assert_eq!(core.producer_credit, 100);

        world.take("q");
        core.read(world);
        assert_eq!(core.producer_credit, 150);
    });
}

#[test]
fn a_queue_that_rejects_fails_a_blocking_send() {
    each(|world| {
        declare(world, "q", "max_messages=1 full=reject");
        let mut core = Core::connect(world);
        core.fill(world, "q", [1]);
        assert_eq!(
            core.send(world, &message("q", 2)).code(),
            Some(ADDRESS_FULL)
        );
        assert_eq!(peek(world, "q"), "1");
    });
}

#[test]
fn a_scheduled_message_waits_until_it_is_due_also_across_a_restart() {
    each(|world| {
        let due = Value::Long(world.now.wall_ms + 5_000);
        Core::connect(world)
            .send(world, &message("q", 1).with(property::DELIVERY_TIME, due))
            .ok();
        world.restart();

        let mut core = Core::connect(world);
        core.consume(world, "q");
        world.pass(4_900);
        assert_eq!(core.events(world), "");
        world.pass(200);
        assert_eq!(core.events(world), "1");
    });
}

#[test]
fn a_message_with_a_higher_priority_overtakes_those_that_wait() {
    each(|world| {
        let mut core = Core::connect(world);
        core.fill(world, "q", [1]);
        core.send(
            world,
            &CoreMessage {
                priority: 9,
                ..message("q", 2)
            },
        )
        .ok();
        core.consume(world, "q");
        assert_eq!(core.events(world), "2 1");
    });
}
