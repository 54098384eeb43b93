//! Temporary, composite, wildcard and virtual destinations, and durable subscriptions.

use super::client::*;
use crate::temporary;
use crate::world::{World, each};
use packhorse_broker as broker;
use packhorse_openwire::DestinationOperation::{Add, Remove};
use packhorse_openwire::*;

fn change(operation: DestinationOperation, name: &str) -> DestinationInfo<'_> {
    DestinationInfo {
        destination: destination(name),
        operation,
        ..DestinationInfo::default()
    }
}

fn advised(world: &mut World, name: &'static str) -> Jms {
    let (mut jms, consumer_id) = (
        Jms::connect(world, name),
        ConsumerId {
            session_id: -1,
            ..consumer(1)
        },
    );
    jms.ok(
        world,
        ConsumerInfo {
            consumer_id,
            ..consume(
                "topic://ActiveMQ.Advisory.TempQueue,ActiveMQ.Advisory.TempTopic",
                1,
            )
        },
    );
    jms
}

fn durable(topics: &str) -> ConsumerInfo<'_> {
    ConsumerInfo {
        subscription_name: Some("s".into()),
        ..consume(topics, 9)
    }
}

/// Covers ARTEMIS-1419.
#[test]
fn advisories_ignore_credit_and_store_nothing() {
    each(|world| {
        let (mut owner, amqp, batches) = (
            Jms::connect(world, "c"),
            world.client("amqp"),
            world.memory.submitted(),
        );
        owner.ok(world, change(Add, "temp-queue://c:1"));
        let mut watcher = advised(world, "d");
        assert!(matches!(
            Frame::decode(watcher.frames.last().unwrap())
                .unwrap()
                .command,
            Command::Response(_)
        ));
        watcher.ok(world, consume("topic://ActiveMQ.Advisory.Expired.>", 1));
        owner.ok(world, change(Add, "temp-topic://c:2"));
        owner.ok(world, change(Remove, "temp-queue://c:1"));
        owner.cut(world);
        assert_eq!(
            watcher.events(world),
            "Add:temp-queue://c:1 Add:temp-topic://c:2 Remove:temp-queue://c:1 Remove:temp-topic://c:2"
        );
        let (_, name) = temporary::create(world, amqp, temporary::QUEUE);
        assert_eq!(watcher.events(world), format!("Add:temp-queue://{name}"));
        watcher.fill(world, &format!("temp-queue://{name}"), [1]);
        assert_eq!(
            (world.counts(&name).0, world.memory.submitted()),
            (1, batches)
        );
    });
}

#[test]
fn a_temporary_destination_belongs_to_its_connection_even_after_a_failover() {
    for name in ["temp-queue://c:1", "temp-topic://c:1"] {
        each(|world| {
            let (mut owner, mut server) = (Jms::connect(world, "c"), advised(world, "d"));
            assert_eq!(server.call(world, message(name, 1)), NO_DESTINATION);
            server.ok(
                world,
                ConsumerInfo {
                    consumer_id: consumer(2),
                    ..consume("requests", 1)
                },
            );
            owner.tell(world, change(Add, name));
            owner.tell(
                world,
                Message {
                    reply_to: Some(destination(name)),
                    persistent: false,
                    ..message("requests", 2)
                },
            );
            assert_eq!(server.events(world), format!("Add:{name} 2"));
            assert_eq!(server.messages()[1].reply_to, Some(destination(name)));
            for command in [
                Command::from(consume(name, 1)),
                change(Add, name).into(),
                change(Remove, name).into(),
            ] {
                assert_eq!(server.call(world, command), DENIED);
            }
            let mut owner = super::failover::reconnect(world);
            owner.tell(world, change(Add, name));
            owner.ok(world, consume(name, 1));
            assert!(server.events(world).ends_with(&format!("Add:{name}")));
            server.fill(world, name, [3]);
            assert_eq!(owner.events(world), "3");
            owner.close(world);
            assert_eq!(server.call(world, message(name, 4)), NO_DESTINATION);
        });
    }
}

#[test]
fn clients_create_destinations_and_delete_unused_ones() {
    each(|world| {
        let mut jms = Jms::connect(world, "c");
        for name in ["q", "topic://q"] {
            jms.ok(world, change(Add, name));
            assert_eq!(world.exists("q"), name == "q");
            jms.fill(world, name, [1]);
            jms.ok(world, consume(name, 1));
            assert_eq!(jms.call(world, change(Remove, name)), FAILED);
            jms.ok(world, close_consumer(-1));
            jms.ok(world, change(Remove, name));
            assert!(!world.exists("q"));
        }
    });
}

#[test]
fn a_composite_send_is_atomic_across_a_crash_and_keeps_its_place() {
    for seed in 0..4 {
        each(|world| {
            let mut jms = Jms::connect(world, "c");
            jms.ok(world, consume("topic://t", 9));
            jms.tell(world, message("a, queue://b,topic://t,a", 1));
            jms.ok(
                world,
                Message {
                    persistent: false,
                    ..message("b", 2)
                },
            );
            assert_eq!(
                [jms.events(world), peek(world, "a"), peek(world, "b")],
                ["1", "1", "1 2"]
            );
            world.hold_store();
            assert_eq!(jms.call(world, message("a,b", 3)), PENDING);
            world.crash(seed);
            assert_eq!(world.counts("a").0, world.counts("b").0);
        });
    }
}

#[test]
fn a_composite_consumer_has_one_prefetch_and_keeps_the_order_of_each_queue() {
    each(|world| {
        let mut jms = Jms::connect(world, "c");
        jms.fill(world, "a,b,c", 1..=4);
        jms.ok(world, consume("a,b,c", 2));
        world.pass(100);
        assert_eq!(
            ["a", "b", "c"]
                .map(|queue| world.counts(queue).0)
                .iter()
                .sum::<u64>(),
            10
        );
        for index in 0..12 {
            assert_eq!(jms.messages().len(), (index + 2).min(12));
            let MessageId {
                producer_sequence_id,
                broker_sequence_id,
                ..
            } = jms.messages()[index].message_id;
            let last_message_id = Some(MessageId {
                broker_sequence_id,
                ..message("", producer_sequence_id).message_id
            });
            jms.ok(
                world,
                MessageAck {
                    last_message_id,
                    ..ack(AckKind::Individual, 0, 0)
                },
            );
        }
        for queue in ["a", "b", "c"] {
            let own = jms
                .messages()
                .into_iter()
                .filter(|message| message.destination == destination(queue));
            assert!(
                own.map(|message| (
                    message.message_id.producer_sequence_id,
                    message.redelivery_counter
                ))
                .eq((1..=4).zip([0; 4]))
            );
            assert_eq!(world.queue(queue).counters.depth, 0);
        }
    });
}

/// Covers ARTEMIS-2013.
#[test]
fn durable_subscriptions_can_be_composite() {
    each(|world| {
        let unsubscribe = RemoveSubscriptionInfo {
            subscription_name: Some("s".into()),
            ..RemoveSubscriptionInfo::default()
        };
        Jms::connect(world, "c").ok(world, durable("topic://a,b"));
        world.crash(1);
        let mut jms = Jms::connect(world, "c");
        jms.fill(world, "topic://b", [1]);
        jms.ok(world, durable("topic://b,a"));
        jms.fill(world, "topic://a", [2]);
        assert_eq!(
            [jms.events(world), jms.call(world, unsubscribe)],
            ["1 2", FAILED]
        );
        for topics in ["topic://c", "topic://a,b"] {
            jms.tell(world, close_consumer(-1));
            jms.ok(world, durable(topics));
            assert_eq!(jms.events(world), "", "the subscription was replaced");
        }
        jms.tell(world, close_consumer(-1));
        jms.fill(world, "topic://a,b", [3]);
        assert_eq!(
            [jms.call(world, unsubscribe), jms.call(world, unsubscribe)],
            [OK, NO_DESTINATION]
        );
        jms.ok(
            world,
            ConsumerInfo {
                no_local: true,
                ..durable("topic://a,b")
            },
        );
        jms.fill(world, "topic://a", [4]);
        assert_eq!(jms.events(world), "");
    });
}

#[test]
fn wildcards_match_present_and_later_destinations() {
    for scheme in ["", "topic://"] {
        for (pattern, expected) in [
            ("a.*", "1 3"),
            ("a.>", "1 2 3 4"),
            ("a.b,a.*,*.b.c", "1 3 4"),
        ] {
            each(|world| {
                let mut jms = Jms::connect(world, "c");
                world.declare("a.b");
                jms.ok(world, consume(&format!("{scheme}{pattern}"), 9));
                for (number, name) in (1..).zip(["a.b", "a", "a.c", "a.b.c", "b"]) {
                    jms.fill(world, &format!("{scheme}{name}"), [number]);
                }
                assert_eq!(jms.events(world), expected);
                assert_eq!(
                    jms.messages()[0].destination,
                    destination(&format!("{scheme}a.b"))
                );
                world.ask(broker::Command::QueueDelete {
                    name: "a.b".into(),
                    force: true,
                    by: None,
                });
                jms.fill(world, &format!("{scheme}a.b"), [6]);
                assert_eq!(jms.events(world), "6");
                assert_eq!(
                    jms.call(world, message(&format!("{scheme}{pattern}"), 7)),
                    NO_DESTINATION
                );
            });
        }
    }
}

#[test]
fn a_virtual_topic_is_delivered_under_the_name_of_each_queue() {
    each(|world| {
        let (mut jms, queues) = (
            Jms::connect(world, "c"),
            ["Consumer.A.VirtualTopic.T", "Consumer.B.VirtualTopic.T"],
        );
        jms.ok(world, consume(&queues.join(","), 9));
        jms.fill(world, "topic://VirtualTopic.T", [1]);
        assert_eq!(jms.events(world), "1 1");
        assert!(queues.iter().all(|queue| {
            jms.messages()
                .iter()
                .any(|message| message.destination == destination(queue))
        }));
    });
}

#[test]
fn a_wildcard_in_the_topic_of_a_virtual_topics_queue_names_one_queue() {
    for queue in ["Consumer.A.VirtualTopic.>", "Consumer.A.VirtualTopic.*"] {
        each(|world| {
            let mut jms = Jms::connect(world, "c");
            world.declare("Consumer.A.VirtualTopic.T");
            jms.ok(world, consume(queue, 9));
            jms.fill(world, "topic://VirtualTopic.T", [1]);
            assert_eq!(jms.events(world), "1");
            jms.ok(world, close_consumer(-1));
            jms.fill(world, "topic://VirtualTopic.U", [2]);
            // A network connector forwards the queue's backlog under this name.
            jms.fill(world, queue, [3]);
            assert_eq!(
                [peek(world, queue), peek(world, "Consumer.*.VirtualTopic.T")],
                ["1 2 3", "1"]
            );
        });
    }
}

#[test]
fn an_exclusive_queue_of_another_connection_cannot_be_removed() {
    each(|world| {
        let mut owner = crate::amqp091::client::Rabbit::connect(world);
        owner.expect(world, "queue q +exclusive; send - q x", "");

        Jms::connect(world, "c").call(world, change(Remove, "q"));

        owner.drain(world, "q", "x");
    });
}

#[test]
fn the_removal_of_a_queue_waits_for_its_dead_letters() {
    each(|world| {
        world.fill("q", [7]);
        let mut jms = Jms::connect(world, "c");
        let c = world.client("worker");
        let receiver = world[c].receiver("q", 1);
        world.run();

        // The dead-letter queue is created for its first letter, which takes a flush.
        world.hold_store();
        world[c].reject(receiver, 0, "amqp:decode-error", "");
        world[c].close();
        world.run();
        let removal = jms.request(world, change(Remove, "q"));
        world.run();
        world.free_store();

        assert_eq!(jms.result(world, removal), OK);
        assert_eq!((world.exists("q"), world.counts("DLQ").0), (false, 1));
    });
}
