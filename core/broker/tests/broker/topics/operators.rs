//! Commands and permissions.

use super::{DURABLE, GLOBAL, PLAIN, Sub, TOPIC, unsubscribe};
use crate::permissions::{connect, state, users};
use crate::world::{World, each, each_with, four_shards};
use packhorse_access::Principal;
use packhorse_broker::{Command, Reply, SubscriptionDefinition, TopicCommand, TopicReply};

fn run(world: &mut World, user: Option<&str>, command: TopicCommand) -> &'static str {
    let user = user.map_or(Principal::System, |name| Principal::User {
        name: name.into(),
        id: 0,
    });
    match world.ask(Command::As {
        user,
        command: Box::new(Command::Topics(command)),
    }) {
        Reply::Refused(refusal) => refusal.code,
        _ => "done",
    }
}

fn put(topic: &str, selector: &str) -> TopicCommand {
    let definition = SubscriptionDefinition {
        topic: topic.into(),
        name: Some("s".into()),
        selector: Some(selector.into()),
        ..SubscriptionDefinition::default()
    };
    TopicCommand::SubscriptionPut(definition)
}

#[test]
fn the_queue_of_a_subscription_is_found_as_soon_as_its_creation_is_answered() {
    four_shards(|world| {
        for topic in ["a", "b", "c", "d", "e.*", "f.*", "g.*", "h.*"] {
            let definition = SubscriptionDefinition {
                topic: topic.into(),
                name: Some(format!("s{}", &topic[..1])),
                ..SubscriptionDefinition::default()
            };
            let reply =
                world.ask_ahead_of_mail(Command::Topics(TopicCommand::SubscriptionPut(definition)));
            let Reply::Topics(TopicReply::Subscription(report, true)) = reply else {
                panic!("{reply:?}")
            };
            let reply = world.ask_ahead_of_mail(Command::QueueGet { name: report.queue });
            assert!(matches!(reply, Reply::Queue(_)), "{reply:?}");
        }
    });
}

#[test]
fn an_operator_creates_a_subscription_ahead_of_its_consumer_and_deletes_its_topic() {
    each_with(
        |config| config.auto_create = false,
        |world| {
            let c = world.client("early");
            let link = PLAIN.attach(world, c, 0);
            assert_eq!(state(world, c, link), "amqp:not-found");

            let results =
                ["a =", "", "", "a = 1"].map(|selector| run(world, None, put("t", selector)));
            assert_eq!(
                results,
                ["invalid-selector", "done", "done", "subscription-exists"]
            );

            world.fill(TOPIC, [1]);
            let (c, link) = GLOBAL.listen(world, "a");
            assert_eq!(world[c].numbers(link), [1]);

            DURABLE.take(world, "b");
            let delete = |name: &str| TopicCommand::SubscriptionDelete {
                name: name.into(),
                force: false,
            };
            let results = ["s", "t::s", "b/s", "b/s"].map(|name| run(world, None, delete(name)));
            assert_eq!(
                results,
                [
                    "subscription-ambiguous",
                    "subscription-in-use",
                    "done",
                    "subscription-not-found"
                ]
            );

            let results = [false, true, true].map(|force| {
                run(
                    world,
                    None,
                    TopicCommand::Delete {
                        name: TOPIC.into(),
                        force,
                    },
                )
            });
            assert_eq!(results, ["topic-in-use", "done", "topic-not-found"]);
            assert_eq!(state(world, c, link), "amqp:resource-deleted");

            world.crash(0);
            assert!(!world.exists("t::s"));
        },
    );
}

#[test]
fn a_subscriber_needs_the_right_to_receive_from_all_that_it_names() {
    each(|world| {
        GLOBAL.take(world, "owner");
        world.fill("topic://a.b", []);
        world.set_users(users(&[("ann", "a.*=receive")]));
        let (c, _) = connect(world, "ann");

        let denied = "amqp:unauthorized-access";
        let cases = [
            ("a.b", "open"),
            ("a.*", "open"),
            ("a.#", denied),
            ("a.>", denied),
            ("*.b", denied),
            ("a.new", denied),
        ];
        let links = cases.map(|(topic, _)| {
            Sub {
                name: topic,
                topic,
                ..PLAIN
            }
            .attach(world, c, 0)
        });
        assert_eq!(
            links.map(|link| state(world, c, link)),
            cases.map(|(_, expected)| expected)
        );

        for link in [
            world[c].sender("topic://a.b"),
            Sub {
                topic: "a.b",
                ..GLOBAL
            }
            .attach(world, c, 0),
        ] {
            assert_eq!(state(world, c, link), denied);
        }
        assert_eq!(unsubscribe(world, c, "s|global"), denied);

        let delete = TopicCommand::Delete {
            name: "a.b".into(),
            force: true,
        };
        for command in [
            delete,
            TopicCommand::Get("t".into()),
            TopicCommand::Put("a.c".into()),
            put("a.#", ""),
        ] {
            assert_eq!(run(world, Some("ann"), command), "forbidden");
        }
        assert_eq!(
            run(
                world,
                Some("ann"),
                TopicCommand::SubscriptionGet("t::s".into())
            ),
            "subscription-not-found"
        );

        world.set_users(users(&[("ann", "a.b=receive")]));
        assert_eq!(
            [state(world, c, links[0]), state(world, c, links[1])],
            ["open", denied]
        );
    });
}

#[test]
fn links_attach_to_the_queue_of_a_durable_subscription() {
    each(|world| {
        DURABLE.take(world, "a");
        world.fill("t::a/s", [1]);
        assert_eq!(world.take("queue://t::a/s"), [(1, 0)]);
    });
}
