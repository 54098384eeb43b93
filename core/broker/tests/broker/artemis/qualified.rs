//! `TOPIC::NAME` for one subscription, and prefixes such as `jms.queue.`.

use super::client::adapter::leave;
use super::client::*;
use crate::any_node::xa::clusters;
use crate::permissions::users;
use crate::topics::{PLAIN, Sub};
use crate::world::{World, each};

const NAMED: Sub<'_> = Sub {
    topic: "t::s",
    ..PLAIN
};

/// Creates the subscriptions `s` and `other` of the topic `t`.
fn subscribe_twice(world: &mut World) -> Core {
    let mut core = Core::connect(world);
    for name in ["s", "other"] {
        core.create_queue(world, QueueSpec::subscription("t", name))
            .ok();
    }
    core
}

fn publish_kinds(world: &mut World, core: &mut Core) {
    for (number, kind) in [(1, "a"), (2, "b")] {
        core.send(world, &message("topic://t", number).with("kind", kind))
            .ok();
    }
}

fn use_legacy_prefixes(world: &mut World) {
    let mut options = packhorse_broker::Options::default();
    options.prefixes.anycast = vec!["jms.queue.".into()];
    options.prefixes.multicast = vec!["jms.topic.".into()];
    world.set_options(&options);
}

#[test]
fn an_amqp_consumer_reads_a_subscription_by_name_and_does_not_end_it() {
    each(|world| {
        let mut core = subscribe_twice(world);
        core.fill(world, "topic://t", [1]);

        let (c, link) = NAMED.listen(world, "app");
        assert_eq!(world[c].numbers(link), [1]);
        world[c].accept_all(link);
        let closed = true;
        world[c].detach(link, closed);
        world.run();

        core.fill(world, "topic://t", [2]);
        assert_eq!(world.take("t::s"), [(2, 0)]);
    });
}

#[test]
fn a_stomp_client_names_a_subscription_and_does_not_end_it() {
    each(|world| {
        let mut core = subscribe_twice(world);
        for destination in ["t::s", "/topic/t::s", "/queue/t::s"] {
            let stomp = world.stomp("");
            stomp.expect(world, &format!("SEND destination:{destination}|1"), "");
            let subscribe = format!("SUBSCRIBE id:0 destination:{destination}");
            stomp.expect(world, &subscribe, "1");
            stomp.expect(world, "UNSUBSCRIBE id:0", "");
        }

        core.fill(world, "topic://t", [2]);
        assert_eq!([peek(world, "s"), peek(world, "other")], ["2", "2"]);
    });
}

#[test]
fn a_topic_consumer_creates_the_subscription_that_it_names() {
    each(|world| {
        assert_eq!(NAMED.take(world, "app"), [0; 0]);
        Core::connect(world).fill(world, "topic://t", [1]);
        assert_eq!(peek(world, "t::s"), "1");
    });
}

#[test]
fn a_message_for_one_subscription_reaches_no_other_and_survives_a_crash() {
    each(|world| {
        let mut core = subscribe_twice(world);
        core.fill(world, "topic://t::s", [1]);
        core.fill(world, "t::s", [2]);
        world.fill("t::s", [3]);

        let mut transacted = Core::connect_in(world, Mode::Transacted);
        transacted.fill(world, "topic://t::s", [4]);
        transacted.commit(world).ok();
        world.crash(1);

        assert_eq!(NAMED.take(world, "app"), [1, 2, 3, 4]);
        assert_eq!(peek(world, "other"), "");
    });
}

#[test]
fn a_message_for_one_subscription_reaches_its_consumer_on_another_node() {
    clusters(2, |mesh| {
        let mut core = Core::connect(&mut mesh[0]);
        core.create_queue(&mut mesh[0], QueueSpec::subscription("t", "s"));
        mesh.pass(1_000);
        core.response(&mut mesh[0]).ok();

        core.fill(&mut mesh[0], "topic://t::s", [1]);
        assert_eq!(mesh.consume(1, "t::s", 1_000), [(1, 0)]);
    });
}

#[test]
fn a_message_for_a_missing_subscription_is_refused() {
    each(|world| {
        let mut core = subscribe_twice(world);
        core.send(world, &message("topic://t::missing", 1))
            .fails(NO_QUEUE, "no durable subscription");
        core.send(world, &message("topic://missing::s", 1))
            .fails(NO_QUEUE, "no subscription");
    });
}

#[test]
fn sending_to_a_subscription_needs_the_right_on_its_topic() {
    each(|world| {
        subscribe_twice(world).close(world);
        world.set_users(users(&[("sender", "t=send"), ("reader", "t=receive")]));

        Core::connect_as(world, "sender").fill(world, "topic://t::s", [1, 2]);
        let mut reader = Core::connect_as(world, "reader");
        reader
            .send(world, &message("topic://t::s", 3))
            .fails(DENIED, "send");

        reader.consume(world, "t::s");
        assert_eq!(reader.events(world), "1 2");
    });
}

#[test]
fn a_consumers_selector_leaves_the_other_messages_in_the_subscription() {
    each(|world| {
        let mut core = subscribe_twice(world);
        publish_kinds(world, &mut core);

        let selective = Sub {
            selector: Some("kind = 'a'"),
            ..NAMED
        };
        assert_eq!(selective.take(world, "app"), [1]);
        assert_eq!(peek(world, "s"), "2");

        let spec = ConsumerSpec {
            queue: "t::other",
            filter: Some("kind = 'b'"),
            ..ConsumerSpec::default()
        };
        core.create_consumer(world, spec).ok();
        core.credit(world, 0, UNLIMITED);
        assert_eq!(leave(world, core), "2");
        assert_eq!(peek(world, "other"), "1 2*");
    });
}

#[test]
fn a_prefix_is_removed_and_chooses_between_queue_and_topic() {
    each(|world| {
        use_legacy_prefixes(world);
        let mut core = Core::connect(world);
        core.create_queue(world, QueueSpec::anycast("jms.queue.q"))
            .ok();
        core.create_queue(world, QueueSpec::subscription("jms.topic.t", "s"))
            .ok();

        core.fill(world, "jms.queue.q", [1]);
        world.fill("q", [2]);
        world.fill("jms.queue.q", [3]);
        core.fill(world, "jms.topic.t", [4]);
        world.fill("jms.topic.t", [5]);

        assert_eq!(peek(world, "jms.queue.q"), "1 2 3");
        assert_eq!(peek(world, "t::s"), "4 5");
        assert!(!world.exists("jms.queue.q"));
    });
}

#[test]
fn a_client_with_prefixes_finds_its_own_spelling() {
    each(|world| {
        use_legacy_prefixes(world);
        world.declare("q");
        let mut core = subscribe_twice(world);
        let queues = core.query_address(world, "jms.queue.q").queues;
        assert_eq!(queues, ["jms.queue.q"]);

        // With another spelling, the JMS client would delete the subscription.
        assert!(core.query_address(world, "jms.topic.t").exists);
        assert_eq!(core.query_queue(world, "s").address, "jms.topic.t");
        core.query_address(world, "t");
        assert_eq!(core.query_queue(world, "s").address, "t");
    });
}

#[test]
fn a_queue_that_has_a_prefix_in_its_name_stays_reachable() {
    each(|world| {
        world.fill("jms.queue.q", [1]);
        use_legacy_prefixes(world);
        assert_eq!(peek(world, "jms.queue.q"), "1");
    });
}

fn use_artemis_addresses(world: &mut World) {
    let options = packhorse_broker::Options {
        artemis_addresses: true,
        ..packhorse_broker::Options::default()
    };
    world.set_options(&options);
}

#[test]
fn a_consumer_creates_both_parts_of_a_qualified_name() {
    each(|world| {
        use_artemis_addresses(world);
        world.declare("DLQ.q");
        for (source, target) in [
            ("/topic/t::s", "/topic/t"),
            ("/queue/a::q", "/queue/a"),
            ("b::r", "b"),
            ("/queue/c::c", "c"),
            ("/queue/DLQ::DLQ.q", "DLQ.q"),
        ] {
            let stomp = world.stomp("");
            stomp.expect(world, &format!("SUBSCRIBE id:0 destination:{source}"), "");
            stomp.expect(world, &format!("SEND destination:{target}|x"), "x");
        }

        let stomp = world.stomp("");
        for frame in [
            "SEND destination:/queue/a::new",
            "SUBSCRIBE id:0 destination:/queue/DLQ::new",
        ] {
            stomp.expect_refusal(world, frame, "has no queue");
        }
    });
}

#[test]
fn creating_a_qualified_queue_needs_the_rights_on_its_address() {
    each(|world| {
        use_artemis_addresses(world);
        world.set_users(users(&[("ann", "mine=all")]));
        let stomp = world.stomp("login:ann passcode:secret");
        stomp.expect(
            world,
            "SUBSCRIBE id:0 destination:/queue/orders::mine",
            "ERROR",
        );
        assert!(!world.exists("mine"));
    });
}

#[test]
fn a_client_does_not_create_the_other_kind_of_an_address() {
    each(|world| {
        use_artemis_addresses(world);
        world.declare("q");
        let mut core = subscribe_twice(world);
        let implied = QueueSpec {
            auto_created: true,
            ..QueueSpec::anycast("t")
        };
        core.create_queue(world, implied).fails(NO_QUEUE, "ANYCAST");
        core.send(world, &message("topic://q", 1))
            .fails(NO_QUEUE, "MULTICAST");

        let c = world.client("app");
        let link = world[c].sender("queue://t");
        world.run();
        assert!(world[c].links[link].why.contains("ANYCAST"));

        let stomp = world.stomp("");
        stomp.expect_refusal(world, "SUBSCRIBE id:0 destination:/queue/t", "ANYCAST");

        core.create_queue(world, QueueSpec::anycast("t")).ok();
    });
}

#[test]
fn a_subscription_can_have_the_name_of_its_topic() {
    each(|world| {
        let mut core = Core::connect(world);
        core.create_queue(world, QueueSpec::subscription("t", "t"))
            .ok();
        core.fill(world, "topic://t", [1]);
        assert_eq!(world.take("queue://t::t"), [(1, 0)]);
    });
}
