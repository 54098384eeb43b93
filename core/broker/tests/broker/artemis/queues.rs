//! Creating, describing and deleting queues and addresses.

mod subscriptions;

use super::client::*;
use crate::world::{each, each_with};
use packhorse_artemis::{MULTICAST, Packet, Text};

#[test]
fn a_created_queue_is_durable_when_the_request_is_answered() {
    each(|world| {
        let mut core = Core::connect(world);
        world.hold_store();
        assert_eq!(
            core.create_queue(world, QueueSpec::anycast("q")),
            Response::Pending
        );
        world.free_store();
        core.response(world).ok();

        world.crash(1);
        assert!(world.exists("q"));
    });
}

#[test]
fn creating_a_queue_again_fails_and_keeps_its_messages() {
    each(|world| {
        let mut core = Core::connect(world);
        for (spec, to) in [
            (QueueSpec::anycast("q"), "q"),
            (QueueSpec::subscription("t", "s"), "topic://t"),
        ] {
            core.create_queue(world, spec).ok();
            core.fill(world, to, [1]);
            core.create_queue(world, spec).fails(QUEUE_EXISTS, "exists");
            assert_eq!(peek(world, spec.name), "1");
        }
    });
}

#[test]
fn a_query_describes_a_queue_and_counts_the_connections_consumers() {
    each(|world| {
        world.declare("q");
        let mut core = Core::connect(world);
        core.consume(world, "q");

        let expected = QueueDescription {
            exists: true,
            address: "q".into(),
            name: "q".into(),
            is_anycast: true,
            durable: true,
            auto_create: true,
            consumers: 1,
            ..QueueDescription::default()
        };
        assert_eq!(core.query_queue(world, "q"), expected);
        assert_eq!(core.query_address(world, "q").queues, ["q"]);
    });
}

#[test]
fn a_query_describes_a_subscription_as_a_multicast_queue_of_its_topic() {
    each(|world| {
        Core::connect(world)
            .create_queue(world, QueueSpec::subscription("t", "my\\.app.s"))
            .ok();
        let mut core = Core::connect(world);

        for name in ["my\\.app.s", "t::my\\.app.s"] {
            let found = core.query_queue(world, name);
            assert_eq!(
                (&*found.address, &*found.name, found.is_anycast),
                ("t", "my\\.app.s", false)
            );
        }
        assert!(!core.query_queue(world, "s").exists);
    });
}

#[test]
fn a_query_creates_nothing() {
    each(|world| {
        let mut core = Core::connect(world);
        let queue = core.query_queue(world, "q");
        let address = core.query_address(world, "q");
        assert!(!queue.exists && !address.exists);
        assert!(queue.auto_create && address.auto_create);
        assert!(!world.exists("q"));
    });
}

#[test]
fn without_creation_on_first_use_a_missing_queue_stays_missing() {
    each_with(
        |config| config.auto_create = false,
        |world| {
            let mut core = Core::connect(world);
            assert!(!core.query_address(world, "q").auto_create);
            core.send(world, &message("q", 1))
                .fails(NO_QUEUE, "no queue");
            core.create_queue(world, QueueSpec::anycast("q"))
                .fails(NO_QUEUE, "no queue");
            assert!(!world.exists("q"));
        },
    );
}

#[test]
fn a_multicast_address_is_a_topic() {
    each(|world| {
        let mut core = Core::connect(world);
        let mut buffer = Vec::new();
        let address = Text::new("t", &mut buffer);
        core.call(
            world,
            Packet::CreateAddress {
                address,
                routing: vec![MULTICAST],
                responds: true,
                auto_created: true,
            },
        )
        .ok();

        assert!(core.query_address(world, "t").exists);
        assert_eq!(crate::topics::topic(world).subscriptions, 0);
        assert!(!world.exists("queue://t"));
    });
}

#[test]
fn the_routing_type_of_a_message_chooses_between_a_queue_and_a_topic_of_one_name() {
    each(|world| {
        let mut core = Core::connect(world);
        core.create_queue(world, QueueSpec::anycast("both")).ok();
        core.create_queue(world, QueueSpec::subscription("both", "s"))
            .ok();
        core.fill(world, "both", [1]);
        core.fill(world, "topic://both", [2]);
        assert_eq!([peek(world, "both"), peek(world, "s")], ["1", "2"]);
    });
}

#[test]
fn a_message_without_a_routing_type_goes_to_what_exists() {
    each(|world| {
        let mut core = Core::connect(world);
        core.create_queue(world, QueueSpec::subscription("t", "s"))
            .ok();
        for (address, number) in [("t", 1), ("new", 2)] {
            core.send(
                world,
                &CoreMessage {
                    properties: Vec::new(),
                    ..message(address, number)
                },
            )
            .ok();
        }
        assert_eq!([peek(world, "s"), peek(world, "new")], ["1", "2"]);
    });
}

#[test]
fn a_qualified_name_reaches_its_queue() {
    each(|world| {
        world.declare("q");
        let mut core = Core::connect(world);
        core.consume(world, "q::q");
        core.fill(world, "q::q", [1]);
        assert_eq!(core.events(world), "1");
    });
}

#[test]
fn a_subscription_is_not_found_under_another_topic() {
    each(|world| {
        let mut core = Core::connect(world);
        core.create_queue(world, QueueSpec::subscription("t", "s"))
            .ok();
        core.delete_queue(world, "other::s")
            .fails(ILLEGAL_STATE, "another topic");
        assert!(core.query_queue(world, "s").exists);
    });
}

#[test]
fn a_queue_and_a_subscription_cannot_share_a_name() {
    each(|world| {
        world.fill("name", [1]);
        let mut core = Core::connect(world);
        core.create_shared_queue(world, QueueSpec::subscription("t", "name"))
            .fails(ILLEGAL_STATE, "cannot both");
        assert_eq!(peek(world, "name"), "1");
    });
}

#[test]
fn the_core_api_deletes_a_queue_unless_it_has_a_consumer() {
    each(|world| {
        world.fill("q", [1]);
        let [mut consumer, mut core] = [Core::connect(world), Core::connect(world)];
        consumer.consume(world, "q");
        core.delete_queue(world, "q")
            .fails(ILLEGAL_STATE, "consumers");

        consumer.close(world);
        core.delete_queue(world, "q").ok();
        core.delete_queue(world, "q").fails(NO_QUEUE, "no queue");
    });
}

#[test]
fn a_jms_client_that_takes_a_queue_for_its_subscription_cannot_delete_it() {
    each(|world| {
        world.fill("app.s", [1]);
        let mut core = Core::connect(world);
        core.announce_jms(world);
        core.delete_queue(world, "app.s")
            .fails(NO_QUEUE, "neither a subscription");
        assert_eq!(peek(world, "app.s"), "1");
    });
}
