//! Subscriptions that an operator has defined, as clients of each protocol meet them.

use crate::artemis::client::adapter::{deploy, leave, subscribe};
use crate::artemis::client::*;
use crate::permissions::{connect, run_as, state, users};
use crate::topics::{DURABLE, Sub, unsubscribe};
use crate::world::{World, each, meshes};
use packhorse_broker::{Command, Reply, SubscriptionDefinition, TopicCommand, TopicReply};
use packhorse_model::ShardId;
use packhorse_store::{Batch, MetaKind, Op, Store};

const FILTER: &str = "region='eu'";
const SUBSCRIPTION: QueueSpec<'_> = QueueSpec::subscription("t", "app.s");

fn definition() -> Command {
    let definition = SubscriptionDefinition {
        topic: "t".into(),
        client_id: Some("app".into()),
        name: Some("s".into()),
        selector: Some(FILTER.into()),
        ..SubscriptionDefinition::default()
    };
    Command::Topics(TopicCommand::SubscriptionPut(definition))
}

/// Publishes `number`, which matches the filter, and one message that does not.
fn publish(world: &mut World, number: u64) {
    let mut core = Core::connect(world);
    core.send(world, &message("topic://t", number).with("region", "eu"))
        .ok();
    core.send(world, &message("topic://t", 99).with("region", "us"))
        .ok();
    core.close(world);
}

/// Defines the subscription `s` of the client `app` to the topic `t`, with message 1 as its
/// backlog.
pub(crate) fn define(world: &mut World) {
    let reply = world.ask(definition());
    assert!(matches!(reply, Reply::Topics(_)), "{reply:?}");
    publish(world, 1);
}

/// Returns the selector and the number of messages of that subscription.
fn report(world: &mut World) -> Option<(Option<String>, u64)> {
    match world.ask(Command::Topics(TopicCommand::SubscriptionGet(
        "app/s".into(),
    ))) {
        Reply::Topics(TopicReply::Subscription(report, _)) => Some((
            report.definition.selector,
            world.queue(&report.queue).counters.depth,
        )),
        _ => None,
    }
}

#[track_caller]
pub(crate) fn assert_intact(world: &mut World) {
    assert_eq!(report(world), Some((Some(FILTER.into()), 1)));
}

#[track_caller]
pub(crate) fn assert_removed(world: &mut World) {
    assert_eq!(report(world), None);
}

/// Adds `reader`, who may only receive, and `owner`, who may also delete.
pub(crate) fn add_users(world: &mut World) {
    world.set_users(users(&[
        ("reader", "t=receive"),
        ("owner", "t=receive,delete"),
    ]));
}

#[test]
fn a_core_subscriber_with_another_selector_keeps_the_filter_and_the_backlog() {
    each(|world| {
        define(world);
        for spec in [SUBSCRIPTION, SUBSCRIPTION.filter("region='us'")] {
            let subscriber = subscribe(world, spec);
            // After a restart, the message is flagged as redelivered.
            assert_eq!(leave(world, subscriber).trim_end_matches('*'), "1");
            assert_intact(world);
            world.restart();
        }
    });
}

#[test]
fn a_resource_adapter_with_another_selector_keeps_the_filter_and_the_backlog() {
    each(|world| {
        define(world);
        let bean = deploy(world, SUBSCRIPTION);
        publish(world, 2);
        assert_eq!(leave(world, bean), "1 2");
    });
}

#[test]
fn an_amqp_subscriber_with_other_filters_keeps_the_filter_and_the_backlog() {
    each(|world| {
        define(world);
        for sub in [
            DURABLE,
            Sub {
                selector: Some("region='us'"),
                no_local: true,
                ..DURABLE
            },
        ] {
            let (c, link) = sub.listen(world, "app");
            assert_eq!(world[c].numbers(link), [1]);
            world[c].close();
            world.run();
            assert_intact(world);
        }
    });
}

#[test]
fn a_stomp_subscriber_without_a_selector_keeps_the_filter_and_the_backlog() {
    each(|world| {
        define(world);
        let client = world.stomp("client-id:app");
        let received = client.exchange(
            world,
            "SUBSCRIBE id:0 destination:/topic/t activemq.subscriptionName:s ack:client",
        );
        assert_eq!(received.len(), 1);
        assert_intact(world);
    });
}

#[test]
fn a_subscriber_of_another_topic_is_refused() {
    each(|world| {
        define(world);
        let c = world.client("app");
        let link = Sub {
            topic: "other",
            ..DURABLE
        }
        .attach(world, c, 0);
        assert_eq!(state(world, c, link), "amqp:resource-locked");

        let other = QueueSpec::subscription("other", "app.s");
        Core::connect(world)
            .create_shared_queue(world, other)
            .fails(SUBSCRIPTION_DIFFERS, "topic \"t\"");
        assert_intact(world);
    });
}

#[test]
fn unsubscribing_over_core_needs_the_delete_right() {
    each(|world| {
        define(world);
        add_users(world);
        Core::connect_as(world, "reader")
            .delete_queue(world, "app.s")
            .fails(DENIED, "delete permission");
        assert_intact(world);

        Core::connect_as(world, "owner")
            .delete_queue(world, "app.s")
            .ok();
        assert_removed(world);
    });
}

#[test]
fn unsubscribing_over_amqp_needs_the_delete_right() {
    each(|world| {
        define(world);
        add_users(world);
        let (reader, _) = connect(world, "reader");
        assert_eq!(unsubscribe(world, reader, "s"), "amqp:unauthorized-access");
        assert_intact(world);

        // Closing an ordinary link unsubscribes too.
        let link = Sub {
            selector: Some(FILTER),
            ..DURABLE
        }
        .attach(world, reader, 0);
        world[reader].detach(link, true);
        assert_eq!(state(world, reader, link), "amqp:unauthorized-access");
        assert_intact(world);

        let (owner, _) = connect(world, "owner");
        assert_eq!(unsubscribe(world, owner, "s"), "");
        assert_removed(world);
    });
}

#[test]
fn unsubscribing_over_stomp_needs_the_delete_right() {
    each(|world| {
        define(world);
        add_users(world);
        let frame = "UNSUBSCRIBE id:0 durable-subscription-name:s receipt:r";
        let reader = world.stomp("client-id:app login:reader passcode:secret");
        assert!(
            reader.exchange(world, frame)[0]
                .get("message")
                .contains("delete permission")
        );
        reader.hang_up(world, "");
        assert_intact(world);

        world
            .stomp("client-id:app login:owner passcode:secret")
            .expect(world, frame, "RECEIPT r");
        assert_removed(world);
    });
}

#[test]
fn an_operator_takes_over_a_clients_subscription_by_defining_it() {
    each(|world| {
        let subscriber = subscribe(world, SUBSCRIPTION.filter(FILTER));
        leave(world, subscriber);
        assert!(!Core::connect(world).query_queue(world, "app.s").configured);

        define(world);
        world.crash(1);
        assert!(Core::connect(world).query_queue(world, "app.s").configured);
    });
}

#[test]
fn a_stored_subscription_without_an_origin_is_an_operators_if_an_administrator_created_it() {
    const STORED: &[u8] =
        b"\x01\x01\0\0\0\x03app\0\0\0\x01s\x01\0\0\0\0\x01t\x01\0\0\0\x0bregion='eu'\0";
    let accounts = || users(&[("root", "admin"), ("ann", ""), ("bob", "")]);

    for (creator, is_configured) in [("root", true), ("ann", false)] {
        each(|world| {
            world.set_users(accounts());
            assert_eq!(run_as(world, creator, definition()), "done");
            let id = world.queue("t::app/s").id;

            let mut batch = Batch::default();
            batch.push(Op::meta(
                MetaKind::Subscription,
                id.0.to_be_bytes().to_vec().into(),
                Some(STORED.into()),
            ));
            world.memory.handle(ShardId(0)).submit(batch);
            world.restart();
            publish(world, 1);
            assert_intact(world);

            world.set_users(accounts());
            assert!(
                !Core::connect_as(world, creator)
                    .query_queue(world, "app.s")
                    .configured
            );
            assert_eq!(
                Core::connect_as(world, "bob")
                    .query_queue(world, "app.s")
                    .configured,
                is_configured
            );
        });
    }
}

#[test]
fn every_node_of_a_cluster_knows_that_an_operator_defined_it() {
    meshes(2, |mesh| {
        (0..2).for_each(|node| mesh.join(node, "main", "correct horse battery"));
        mesh.pass(5_000);
        mesh.execute(0, definition());
        mesh.pass(1_000);

        let other = &mut mesh[1];
        assert!(Core::connect(other).query_queue(other, "app.s").configured);
    });
}

#[test]
fn a_node_with_a_consumer_learns_that_an_operator_has_taken_the_subscription_over() {
    meshes(2, |mesh| {
        (0..2).for_each(|node| mesh.join(node, "main", "correct horse battery"));
        mesh.pass(5_000);
        let c = mesh[1].client("app");
        mesh.run();
        let link = Sub {
            selector: Some(FILTER),
            ..DURABLE
        }
        .attach(&mut mesh[1], c, 0);
        mesh.pass(1_000);
        assert!(mesh[1][c].links[link].attached);

        mesh.execute(0, definition());
        mesh.pass(1_000);
        let other = &mut mesh[1];
        assert!(Core::connect(other).query_queue(other, "app.s").configured);
    });
}

#[test]
fn an_imported_division_keeps_its_fraction_and_its_original_text() {
    each(|world| {
        let definition = SubscriptionDefinition {
            topic: "t".into(),
            client_id: Some("app".into()),
            name: Some("s".into()),
            selector: Some("7* 1.0 /2>3".into()),
            core_filter: Some("7/2>3".into()),
            ..SubscriptionDefinition::default()
        };
        world.ask(Command::Topics(TopicCommand::SubscriptionPut(definition)));

        let mut bean = deploy(world, SUBSCRIPTION.filter("7/2>3"));
        let shown = bean.query_queue(world, "app.s").filter;
        assert_eq!(shown.as_deref(), Some("7/2>3"));
        publish(world, 1);
        assert_eq!(leave(world, bean), "1 99");
    });
}
