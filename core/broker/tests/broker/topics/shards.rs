//! One topic feeds subscriptions on four shards.

use super::{DURABLE, NOTHING, PLAIN, Sub, TOPIC, publish, topic, unsubscribe};
use crate::world::{Msg, World, four_shards, number};
use packhorse_broker::{Command, Options, Reply, TopicCommand};
use packhorse_model::{AddressRule, PolicyPatch, ShardId};
use packhorse_store::Store;
use std::collections::BTreeSet;

const CLIENTS: [&str; 8] = ["a", "b", "c", "d", "e", "f", "g", "h"];

fn subscribe_all(world: &mut World) {
    assert!(
        CLIENTS
            .iter()
            .all(|client| DURABLE.take(world, client).is_empty())
    );
    let shards: BTreeSet<_> = CLIENTS
        .iter()
        .map(|client| world.queue(&format!("t::{client}/s")).shard)
        .collect();
    assert_eq!(shards.len(), 4);
}

/// Returns a client whose subscription is not on the topic's shard.
fn remote_client(world: &mut World) -> &'static str {
    CLIENTS
        .into_iter()
        .find(|client| world.queue(&format!("t::{client}/s")).shard != 0)
        .unwrap()
}

#[test]
fn a_crash_in_any_turn_keeps_the_same_prefix_in_every_subscription() {
    four_shards(|world| {
        subscribe_all(world);
        let mut lengths = BTreeSet::new();

        for turns in 0..12 {
            let c = world.client("publisher");
            let s = world[c].sender(TOPIC);
            world.run();
            for n in 0..turns {
                world[c].send(s, number(n));
                world.turn();
            }

            let confirmed = world[c].confirmed(s).len();
            world.crash(turns);
            let kept = CLIENTS.map(|client| DURABLE.take(world, client));
            assert!(
                kept.iter()
                    .all(|numbers| numbers.iter().copied().eq(0..kept[0].len() as u64)),
                "{kept:?}"
            );
            assert!(kept[0].len() >= confirmed);
            lengths.insert((kept[0].len() as u64, turns - kept[0].len() as u64));
        }

        assert!(
            lengths.iter().any(|(kept, lost)| *kept > 0 && *lost > 0),
            "no crash hit a held batch: {lengths:?}"
        );
    });
}

#[test]
fn no_shard_delivers_a_copy_before_the_one_record_is_durable() {
    four_shards(|world| {
        subscribe_all(world);
        let consumers = CLIENTS.map(|client| DURABLE.listen(world, client));
        let c = world.client("publisher");
        let s = world[c].sender(TOPIC);
        world.run();

        world.hold_store();
        let before = world.memory.handle(ShardId(0)).status().content_bytes;
        for message in [Msg::new(0).length(10_000), Msg::new(1).durable(false)] {
            world[c].send(s, message.bytes());
            world.run();
        }
        assert!(
            consumers
                .iter()
                .all(|(c, link)| world[*c].numbers(*link) == NOTHING)
        );

        world.free_store();
        assert!(
            consumers
                .iter()
                .all(|(c, link)| world[*c].numbers(*link) == [0, 1])
        );
        assert!(
            world.memory.handle(ShardId(0)).status().content_bytes - before < 11_000,
            "the body is stored once"
        );
    });
}

#[test]
fn a_wildcard_subscription_keeps_the_order_of_several_topics() {
    four_shards(|world| {
        let wildcard = Sub {
            topic: "w.*",
            ..DURABLE
        };
        CLIENTS
            .iter()
            .for_each(|client| drop(wildcard.take(world, client)));
        let c = world.client("publisher");
        let senders =
            ["topic://w.a", "topic://w.b", "topic://w.c"].map(|topic| world[c].sender(topic));
        world.run();

        for n in 0..30 {
            world[c].send(senders[n as usize % 3], number(n));
            world.turn();
        }
        world.run();

        world.crash(0);
        assert!(
            CLIENTS
                .iter()
                .all(|client| wildcard.take(world, client).into_iter().eq(0..30))
        );
    });
}

#[test]
fn a_non_durable_subscription_lives_on_the_shard_of_its_consumer() {
    four_shards(|world| {
        let consumers = [0, 1, 2, 3].map(|shard| {
            let c = world.client_at(shard, &format!("c{shard}"));
            (c, PLAIN.attach(world, c, 10))
        });

        publish(
            world,
            [
                Msg::new(0),
                Msg::new(1).length(1_100_000),
                Msg::new(2).durable(false),
            ],
        );

        assert!(
            consumers
                .iter()
                .all(|(c, link)| world[*c].numbers(*link) == [0, 1, 2])
        );
        for shard in 0..4 {
            let Reply::Shard(report) = world.ask_at(shard, Command::Status) else {
                panic!("no status")
            };
            assert_eq!(report.totals.consumers, 1);
        }
    });
}

#[test]
fn a_drain_finds_a_message_that_was_confirmed_a_moment_ago() {
    four_shards(|world| {
        subscribe_all(world);
        let client = remote_client(world);
        let consumer = world.client(client);
        let link = DURABLE.attach(world, consumer, 0);
        let c = world.client_at(0, "publisher");
        let s = world[c].sender(TOPIC);
        world.run();
        for n in 0..4 {
            world[c].send(s, Msg::new(n).durable(n % 2 == 0).bytes());
            while world[c].confirmed(s).len() as u64 == n {
                world.turn();
            }
            world[consumer].credit(link, 5);
            world[consumer].drain(link);
            world.run();
            assert!(world[consumer].numbers(link).into_iter().eq(0..=n));
        }
    });
}

#[test]
fn a_client_may_resume_or_remove_its_subscription_in_the_command_after_a_close() {
    four_shards(|world| {
        subscribe_all(world);
        publish(world, (0..3).map(Msg::new));
        for client in CLIENTS {
            let (c, first) = DURABLE.listen(world, client);
            world[c].detach(first, false);
            let second = DURABLE.attach(world, c, 10);
            assert_eq!(
                world[c].numbers(second),
                [0, 1, 2],
                "{}",
                world[c].links[second].why
            );
            world[c].detach(second, false);
            assert_eq!(unsubscribe(world, c, "s"), "");
        }
        assert_eq!(topic(world).subscriptions, 0);
    });
}

#[test]
fn a_new_subscription_does_not_overtake_the_removal_of_its_predecessor() {
    four_shards(|world| {
        subscribe_all(world);
        publish(world, [Msg::new(0)]);
        for client in CLIENTS {
            let (c, first) = DURABLE.listen(world, client);
            world[c].detach(first, true);
            let second = DURABLE.attach(world, c, 10);
            assert!(
                world[c].links[second].attached,
                "{}",
                world[c].links[second].why
            );
            assert_eq!(world[c].numbers(second), NOTHING);
        }
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn deleting_one_subscription_in_any_turn_leaves_a_large_message_to_the_others() {
    four_shards(|world| {
        for turns in 0..14 {
            subscribe_all(world);
            let victim = remote_client(world);
            let c = world.client_at(0, "publisher");
            let s = world[c].sender(TOPIC);
            world.run();

            world[c].send(s, Msg::new(turns).length(1_100_000).bytes());
            for _ in 0..turns {
                world.turn();
            }
            world.ask(Command::QueueDelete {
                name: format!("t::{victim}/s"),
                force: true,
                by: None,
            });
            world.run();

            world.crash(0);
            assert!(
                CLIENTS
                    .iter()
                    .filter(|it| **it != victim)
                    .all(|client| DURABLE.take(world, client) == [turns])
            );

            world.ask(Command::Topics(TopicCommand::Delete {
                name: "t".into(),
                force: true,
            }));
        }
    });
}

#[test]
fn the_registry_knows_the_backlog_of_every_shard_right_after_a_start() {
    four_shards(|world| {
        let mut options = Options::default();
        let mut settings = PolicyPatch::default();
        settings
            .set("max_messages", "3")
            .and(settings.set("full", "block"))
            .unwrap();
        options
            .addresses
            .push(AddressRule::new("t".parse().unwrap(), settings));

        subscribe_all(world);
        let slow = remote_client(world);
        publish(world, (0..3).map(Msg::new));
        CLIENTS
            .iter()
            .filter(|client| **client != slow)
            .for_each(|client| drop(DURABLE.take(world, client)));

        world.restart();
        let delete = TopicCommand::SubscriptionDelete {
            name: format!("{slow}/s"),
            force: false,
        };
        assert_eq!(
            world.refused(Command::Topics(delete)),
            "subscription-in-use"
        );

        world.set_options(&options);
        let c = world.client("publisher");
        let s = world[c].sender(TOPIC);
        world[c].send(s, number(3));
        world.run();
        let blocked = |world: &mut World| {
            world
                .queue(&format!("t::{slow}/s"))
                .counters
                .blocked_producers
        };
        assert_eq!((world[c].confirmed(s).len(), blocked(world)), (0, 1));

        assert!(DURABLE.take(world, slow).starts_with(&[0, 1, 2]));
        assert_eq!((world[c].confirmed(s).len(), blocked(world)), (1, 0));
    });
}

#[test]
fn the_queues_of_a_virtual_topic_spread_over_the_shards() {
    four_shards(|world| {
        let names = CLIENTS.map(|name| format!("Consumer.{name}.VirtualTopic.T"));
        names.iter().for_each(|name| world.declare(name));
        assert_eq!(
            names
                .iter()
                .map(|name| world.queue(name).shard)
                .collect::<BTreeSet<_>>()
                .len(),
            4
        );

        world.fill("topic://VirtualTopic.T", [0]);
        world.fill(&names[1], [1]);
        world.crash(0);
        world.fill("topic://VirtualTopic.T", [2]);

        for (index, name) in names.iter().enumerate() {
            let numbers: Vec<_> = world
                .take(name)
                .into_iter()
                .map(|(number, _)| number)
                .collect();
            assert_eq!(numbers, if index == 1 { &[0, 1, 2][..] } else { &[0, 2] });
        }
    });
}
