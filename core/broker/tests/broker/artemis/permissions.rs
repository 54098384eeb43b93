//! Which right each request needs, and what happens when one is revoked.

mod privacy;

use super::client::*;
use crate::permissions::users;
use crate::world::{World, each};
use packhorse_artemis::property;

/// Connects a user with these rights on everything. The queue `q` has a message.
fn connect_with(world: &mut World, rights: &str) -> Core {
    world.set_users(users(&[("root", "admin"), ("ann", &format!("#={rights}"))]));
    let mut root = Core::connect_as(world, "root");
    root.fill(world, "q", [1]);
    root.fill(world, "unused", [1]);
    root.fill(world, "topic://t", [1]);
    Core::connect_as(world, "ann")
}

#[test]
fn each_request_needs_exactly_its_right() {
    for right in ["send", "receive", "browse", "create", "delete"] {
        each(|world| {
            let mut core = connect_with(world, right);
            let consumer = ConsumerSpec {
                queue: "q",
                ..ConsumerSpec::default()
            };

            let results = [
                ("send", core.send(world, &message("q", 2))),
                ("receive", core.create_consumer(world, consumer)),
                (
                    "browse",
                    core.create_consumer(
                        world,
                        ConsumerSpec {
                            id: 1,
                            browses: true,
                            ..consumer
                        },
                    ),
                ),
                (
                    "create",
                    core.create_queue(world, QueueSpec::anycast("new")),
                ),
                (
                    "receive",
                    core.create_queue(world, QueueSpec::subscription("t", "s")),
                ),
                ("delete", core.delete_queue(world, "unused")),
            ];

            for (needed, response) in results {
                assert_eq!(
                    response.code(),
                    (needed != right).then_some(DENIED),
                    "{right} for {needed}: {response:?}"
                );
            }
        });
    }
}

#[test]
fn sending_creates_a_queue_only_with_the_create_right() {
    each(|world| {
        connect_with(world, "send")
            .send(world, &message("new", 1))
            .fails(DENIED, "create permission");
        assert!(!world.exists("new"));
    });
}

#[test]
fn a_qualified_name_needs_the_right_on_its_queue() {
    each(|world| {
        world.declare("closed");
        world.set_users(users(&[("ann", "open=send,receive")]));
        let mut core = Core::connect_as(world, "ann");

        core.send(world, &message("open::closed", 1))
            .fails(DENIED, "closed");
        let consumer = ConsumerSpec {
            queue: "open::closed",
            ..ConsumerSpec::default()
        };
        core.create_consumer(world, consumer)
            .fails(DENIED, "closed");
    });
}

#[test]
fn a_subscription_needs_the_right_on_its_topic_whatever_its_name() {
    each(|world| {
        Core::connect(world)
            .create_queue(world, QueueSpec::subscription("closed", "open"))
            .ok();
        world.set_users(users(&[("ann", "open=receive,delete,create")]));
        let mut core = Core::connect_as(world, "ann");

        core.create_consumer(
            world,
            ConsumerSpec {
                queue: "open",
                ..ConsumerSpec::default()
            },
        )
        .fails(DENIED, "receive");
        core.delete_queue(world, "open").fails(DENIED, "receive");
        core.create_shared_queue(world, QueueSpec::subscription("open", "open"))
            .fails(DENIED, "receive");
    });
}

#[test]
fn a_user_can_name_only_itself_as_the_sender() {
    each(|world| {
        let mut core = connect_with(world, "send");
        core.send(world, &message("q", 2).with(property::USER_ID, "ann"))
            .ok();
        assert_eq!(
            core.send(world, &message("q", 3).with(property::USER_ID, "root"))
                .code(),
            Some(DENIED)
        );
    });
}

#[test]
fn revoking_a_right_ends_the_consumer_and_refuses_further_sends() {
    each(|world| {
        let mut core = connect_with(world, "send,receive");
        core.consume(world, "q");
        core.fill(world, "q", [2]);

        world.set_users(users(&[("ann", "other=send")]));
        assert_eq!(core.events(world), "1 2 ended");
        core.send(world, &message("q", 3))
            .fails(DENIED, "send permission");
        assert_eq!(world.queue("q").counters.ready, 2);
    });
}

#[test]
fn removing_a_user_closes_its_connection_and_rolls_back_its_work() {
    each(|world| {
        let mut core = connect_with(world, "send");
        core.open_session(world, Mode::Transacted);
        core.fill(world, "q", [2]);

        world.set_users(users(&[("root", "admin")]));
        assert!(core.is_closed(world));
        assert_eq!(world.queue("q").counters.depth, 1);
    });
}
