//! Other hosts' names and other connections' replies stay hidden.

use crate::address_settings::set_rules;
use crate::amqp091::virtual_hosts::put_host;
use crate::artemis::client::*;
use crate::permissions::{connect, users};
use crate::topics::attach;
use crate::world::{World, each, each_with};
use packhorse_artemis::{Packet, Text};

const REPLIES: &str = "0a1b2c3d-0000-4000-8000-000000000001";

/// Creates a queue in `/` and in `shop`, and a subscription. `ann` has rights only in `/`, and
/// `bob` only in `shop`.
fn set_up_hosts(world: &mut World) {
    world.ask(put_host("shop", None));
    world.declare("orders");
    world.declare("vhost:shop.orders");
    Core::connect(world)
        .create_queue(world, QueueSpec::subscription("secret", "app.s"))
        .ok();
    world.set_users(users(&[
        ("ann", ""),
        ("bob", "vhost:shop.#=send,receive,create"),
        ("root", "admin"),
    ]));
}

/// Returns all that a user can learn about a name, with the name itself left out.
fn probe(world: &mut World, user: &str, name: &str) -> String {
    let mut core = Core::connect_as(world, user);
    let mut buffer = Vec::new();
    let address = Text::new(name, &mut buffer);

    let responses = [
        core.call(world, Packet::QueryQueue { name: address }),
        core.call(world, Packet::QueryAddress { address }),
        core.call(
            world,
            Packet::CreateAddress {
                address,
                routing: vec![0],
                responds: true,
                auto_created: true,
            },
        ),
        core.create_queue(world, QueueSpec::anycast(name)),
        core.create_consumer(
            world,
            ConsumerSpec {
                queue: name,
                ..ConsumerSpec::default()
            },
        ),
        core.delete_queue(world, name),
        core.send(world, &message(name, 1)),
    ];
    format!("{responses:#?}").replace(name, "NAME")
}

#[test]
fn a_queue_of_another_host_looks_like_one_that_does_not_exist() {
    each(|world| {
        set_up_hosts(world);
        assert_eq!(
            probe(world, "ann", "vhost:shop.orders"),
            probe(world, "ann", "vhost:shop.absent")
        );
        assert_eq!(probe(world, "bob", "orders"), probe(world, "bob", "absent"));

        for user in ["bob", "root"] {
            assert!(
                Core::connect_as(world, user)
                    .query_queue(world, "vhost:shop.orders")
                    .exists
            );
        }
    });
}

#[test]
fn a_topic_or_subscription_of_another_host_looks_like_one_that_does_not_exist() {
    each(|world| {
        set_up_hosts(world);
        assert_eq!(probe(world, "bob", "secret"), probe(world, "bob", "absent"));
        assert_eq!(probe(world, "bob", "app.s"), probe(world, "bob", "app.x"));
    });
}

#[test]
fn unsubscribing_over_other_protocols_does_not_name_a_topic_of_another_host() {
    each(|world| {
        set_up_hosts(world);
        let stomp = world.stomp("client-id:app login:bob passcode:secret");
        let error = stomp
            .exchange(world, "UNSUBSCRIBE id:0 durable-subscription-name:s")
            .remove(0);
        assert!(
            error.get("message").contains("there is no durable"),
            "{error:?}"
        );
        stomp.hang_up(world, "");

        let (c, _) = connect(world, "bob");
        let link = attach(world, c, "s", None);
        assert_eq!(
            world[c].links[link].ended.as_deref(),
            Some("amqp:not-found")
        );
    });
}

fn expiring(world: &World, to: &str, number: u64) -> CoreMessage {
    CoreMessage {
        expiration: world.now.wall_ms + 100,
        ..message(to, number)
    }
}

/// Lets reply 1 expire and reply 2 use up its attempts. Reply 3 must still arrive.
fn fail_replies(world: &mut World, core: &mut Core, to: &str, queue: &str) {
    let reply = expiring(world, to, 1);
    core.send(world, &reply).ok();
    world.pass(2_000);

    core.fill(world, to, [2]);
    core.consume(world, queue);
    core.call(
        world,
        Packet::Rollback {
            has_seen_next: true,
        },
    )
    .ok();
    core.fill(world, to, [3]);
    assert_eq!(core.events(world), "2 3");
}

#[test]
fn without_users_failed_replies_reach_the_ordinary_expiry_and_dead_letter_queues() {
    each_with(
        |config| config.delivery_limit = 1,
        |world| {
            let mut core = Core::connect(world);
            core.create_queue(world, QueueSpec::anycast(REPLIES).temporary())
                .ok();
            fail_replies(world, &mut core, REPLIES, REPLIES);

            world.restart();
            assert_eq!([peek(world, "Expiry"), peek(world, "DLQ")], ["1", "2"]);
        },
    );
}

#[test]
fn with_users_a_rule_for_all_addresses_does_not_expose_the_messages_of_a_temporary_topic() {
    each(|world| {
        set_rules(
            world,
            &[("#", "dead_letter=dead expiry=late max_deliveries=1")],
        );
        world.set_users(users(&[("ann", "")]));
        let mut core = Core::connect_as(world, "ann");
        core.create_queue(
            world,
            QueueSpec::anycast(REPLIES).temporary().filter("_AMQX=-1"),
        )
        .ok();
        core.create_queue(world, QueueSpec::subscription(REPLIES, "s").temporary())
            .ok();

        fail_replies(world, &mut core, &format!("topic://{REPLIES}"), "s");
        assert!(!world.exists("late") && !world.exists("dead"));
        for queue in ["amq.packhorse.private.DLQ", "amq.packhorse.private.Expiry"] {
            assert_eq!(world.queue(queue).counters.depth, 1);
        }
    });
}

#[test]
fn another_user_can_reply_to_a_temporary_queue_but_neither_find_nor_read_it() {
    each(|world| {
        world.set_users(users(&[("ann", ""), ("service", "")]));
        let mut requester = Core::connect_as(world, "ann");
        requester
            .create_queue(world, QueueSpec::anycast(REPLIES).temporary())
            .ok();
        requester.consume(world, REPLIES);
        requester
            .send(
                world,
                &message("requests", 1).with("JMSReplyTo", &*format!("temp-queue://{REPLIES}")),
            )
            .ok();

        let mut service = Core::connect_as(world, "service");
        assert!(!service.query_queue(world, REPLIES).exists);
        service.consume(world, "requests");
        let Some(Property::Text(reply_to)) = service
            .delivery(world, 1)
            .message
            .property("JMSReplyTo")
            .cloned()
        else {
            panic!("the request has no reply address");
        };
        let queue = reply_to.strip_prefix("temp-queue://").unwrap();
        service
            .create_consumer(
                world,
                ConsumerSpec {
                    queue,
                    ..ConsumerSpec::default()
                },
            )
            .fails(DENIED, "created");

        service.fill(world, queue, [2]);
        assert_eq!(requester.events(world), "2");
    });
}
