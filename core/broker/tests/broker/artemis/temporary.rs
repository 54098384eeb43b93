//! Temporary queues and topics.

use super::client::*;
use crate::world::{World, each, number};
use packhorse_artemis::{Packet, property};

const NAME: &str = "0a1b2c3d-0000-4000-8000-000000000001";
const QUEUE: QueueSpec<'_> = QueueSpec {
    durable: false,
    temporary: true,
    ..QueueSpec::anycast(NAME)
};

fn owner(world: &mut World) -> Core {
    let mut core = Core::connect(world);
    core.announce_jms(world);
    core.create_queue(world, QUEUE).ok();
    core
}

#[test]
fn a_temporary_queue_writes_nothing_even_for_durable_messages() {
    each(|world| {
        world.run();
        let batches = world.memory.submitted();
        let mut core = owner(world);
        core.consume(world, NAME);
        Core::connect(world).fill(world, NAME, [1]);

        assert_eq!(core.events(world), "1");
        assert_eq!(world.memory.submitted(), batches);
    });
}

#[test]
fn a_temporary_queue_outlives_the_session_and_the_consumers_of_its_connection() {
    each(|world| {
        let mut core = owner(world);
        core.consume(world, NAME);
        core.call(world, Packet::Close).ok();
        Core::connect(world).fill(world, NAME, [1]);

        core.open_session(world, Mode::AutoCommit);
        core.consume(world, NAME);
        assert_eq!(core.events(world), "1");
    });
}

#[test]
fn a_late_reply_is_refused_and_creates_no_queue() {
    each(|world| {
        owner(world).cut(world);
        let mut service = Core::connect(world);
        service.announce_jms(world);
        assert_eq!(
            service.send(world, &message(NAME, 1)).code(),
            Some(NO_QUEUE)
        );

        // A JMS producer creates a destination that its query has not found.
        assert!(!service.query_queue(world, NAME).exists);
        service
            .create_queue(world, QUEUE)
            .fails(NO_QUEUE, "has ended");
        assert!(!world.exists(NAME));
    });
}

#[test]
fn another_connection_can_neither_consume_from_nor_delete_nor_take_over_a_temporary_queue() {
    each(|world| {
        let mut core = owner(world);
        core.fill(world, NAME, [1]);

        let mut other = Core::connect(world);
        other
            .create_consumer(
                world,
                ConsumerSpec {
                    queue: NAME,
                    ..ConsumerSpec::default()
                },
            )
            .fails(DENIED, "created");
        other.delete_queue(world, NAME).fails(NO_QUEUE, "temporary");
        other
            .create_queue(world, QUEUE)
            .fails(QUEUE_EXISTS, "exists");

        core.consume(world, NAME);
        assert_eq!(core.events(world), "1");
    });
}

#[test]
fn its_connection_deletes_a_temporary_queue_once_it_has_no_consumer() {
    each(|world| {
        let mut core = owner(world);
        let consumer = core.consume(world, NAME);
        core.delete_queue(world, NAME)
            .fails(ILLEGAL_STATE, "consumers");

        core.close_consumer(world, consumer).ok();
        core.delete_queue(world, NAME).ok();
        assert_eq!(core.send(world, &message(NAME, 1)).code(), Some(NO_QUEUE));
    });
}

#[test]
fn a_temporary_topic_reaches_each_subscription_of_its_connection() {
    each(|world| {
        let mut core = Core::connect(world);
        core.create_queue(world, QUEUE.filter("_AMQX=-1")).ok();
        for name in ["first", "second"] {
            core.create_queue(world, QueueSpec::subscription(NAME, name).temporary())
                .ok();
            core.consume(world, name);
        }

        Core::connect(world).fill(world, &format!("topic://{NAME}"), [1]);
        assert_eq!(core.events(world), "1 1");
        core.create_queue(world, QueueSpec::subscription(NAME, "durable"))
            .fails(GENERIC, "temporary topic");
    });
}

#[test]
fn a_service_of_the_same_user_sees_the_reply_address_that_the_requester_chose() {
    each(|world| {
        let reply_to = format!("temp-queue://{NAME}");
        owner(world)
            .send(
                world,
                &message("requests", 1).with(property::REPLY_TO, &*reply_to),
            )
            .ok();

        let mut service = Core::connect(world);
        service.consume(world, "requests");
        assert_eq!(
            service
                .delivery(world, 1)
                .message
                .property(property::REPLY_TO),
            Some(&Property::Text(reply_to))
        );
    });
}

#[test]
fn an_amqp_service_replies_to_a_core_requester() {
    each(|world| {
        let mut core = owner(world);
        core.consume(world, NAME);
        core.send(
            world,
            &message("requests", 1).with(property::REPLY_TO, &*format!("temp-queue://{NAME}")),
        )
        .ok();

        let service = world.client("service");
        let requests = world[service].receiver("requests", 1);
        world.run();
        let reply_to = world[service].links[requests].got[0]
            .view()
            .properties()
            .reply_to
            .unwrap()
            .to_owned();
        let replies = world[service].sender(&reply_to);
        world.run();
        world[service].send(replies, number(2));

        assert_eq!(core.events(world), "2");
    });
}

#[test]
fn a_restart_ends_a_temporary_queue() {
    each(|world| {
        owner(world).fill(world, NAME, [1]);
        world.restart();

        let mut core = owner(world);
        core.consume(world, NAME);
        assert_eq!(core.events(world), "");
    });
}
