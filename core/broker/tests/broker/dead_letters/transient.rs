//! A persistent message is persistent again when it leaves a transient queue as a dead letter.

use crate::temporary::{QUEUE, TOPIC, create};
use crate::topics::{PLAIN, Sub};
use crate::world::{C, Msg, World, each, each_with, in_one};

#[derive(Clone, Copy, Debug)]
enum Source {
    Subscription,
    SharedSubscription,
    TemporaryQueue,
    TemporaryTopic,
}

const SOURCES: [Source; 4] = [
    Source::Subscription,
    Source::SharedSubscription,
    Source::TemporaryQueue,
    Source::TemporaryTopic,
];

/// A client with both ends of a transient queue. The receiver has no credit.
struct Ends {
    client: C,
    sender: usize,
    receiver: usize,
}

fn open(world: &mut World, source: Source) -> Ends {
    let client = world.client("app");
    let (address, receiver) = match source {
        Source::Subscription => ("topic://t".into(), PLAIN.attach(world, client, 0)),
        Source::SharedSubscription => {
            let shared = Sub {
                capabilities: &["topic", "shared"],
                ..PLAIN
            };
            ("topic://t".into(), shared.attach(world, client, 0))
        }
        Source::TemporaryQueue | Source::TemporaryTopic => {
            let is_queue = matches!(source, Source::TemporaryQueue);
            let (_, address) = create(world, client, if is_queue { QUEUE } else { TOPIC });
            let receiver = world[client].receiver(&address, 0);
            (address, receiver)
        }
    };

    let sender = world[client].sender(&address);
    world.run();
    Ends {
        client,
        sender,
        receiver,
    }
}

fn send(world: &mut World, ends: &Ends, message: Msg) {
    world[ends.client].send(ends.sender, message.bytes());
    world.run();
}

fn reject(world: &mut World, ends: &Ends, count: usize) {
    world[ends.client].credit(ends.receiver, count as u32);
    world.run();
    for index in 0..count {
        world[ends.client].reject(ends.receiver, index, "app:failed", "bad order");
    }
    world.run();
}

/// Returns the numbers of a queue's messages in ascending order, and checks that each is whole and
/// has its reason.
fn letters(world: &mut World, queue: &str, reason: &str, length: usize) -> Vec<u64> {
    let reader = world.client("reader");
    let link = world[reader].receiver(queue, 1_000);
    world.run();

    for letter in &world[reader].links[link].got {
        assert_eq!(letter.header().durable, Some(true));
        assert!(letter.bytes.len() > length);
        let stated = letter.annotation("x-opt-packhorse-reason");
        assert!(stated.is_some_and(|text| text.contains(reason)));
    }

    let mut numbers = world[reader].numbers(link);
    numbers.sort_unstable();
    numbers
}

#[test]
fn only_a_persistent_dead_letter_survives_a_crash() {
    for source in SOURCES {
        each(|world| {
            let ends = open(world, source);
            send(world, &ends, Msg::new(1).durable(true));
            send(world, &ends, Msg::new(2).durable(false));
            reject(world, &ends, 2);
            assert_eq!(world.queue("DLQ").counters.depth, 2, "{source:?}");

            world.crash(1);
            assert_eq!(letters(world, "DLQ", "rejected", 0), [1], "{source:?}");
        });
    }
}

#[test]
fn an_expired_message_survives_a_crash() {
    for source in SOURCES {
        each(|world| {
            let ends = open(world, source);
            send(world, &ends, Msg::new(1).durable(true).ttl(100));
            world.pass(2_000);

            world.crash(1);
            assert_eq!(letters(world, "Expiry", "expired", 0), [1], "{source:?}");
        });
    }
}

#[test]
fn a_large_dead_letter_survives_a_crash() {
    const LENGTH: usize = 3 << 20;

    for source in [Source::Subscription, Source::TemporaryQueue] {
        each(|world| {
            let ends = open(world, source);
            send(world, &ends, Msg::new(1).length(LENGTH).durable(true));
            reject(world, &ends, 1);

            world.crash(1);
            assert_eq!(letters(world, "DLQ", "rejected", LENGTH), [1], "{source:?}");
        });
    }
}

#[test]
fn expired_messages_whose_bodies_have_left_memory_survive_a_crash() {
    const LENGTH: usize = 4_000;

    each_with(
        |config| config.memory_bytes = 64 << 10,
        |world| {
            let ends = open(world, Source::Subscription);
            for number in 0..200 {
                let message = Msg::new(number).length(LENGTH).durable(true).ttl(60_000);
                send(world, &ends, message);
            }
            world.pass(62_000);

            world.crash(1);
            assert_eq!(
                letters(world, "Expiry", "expired", LENGTH),
                Vec::from_iter(0..200)
            );
        },
    );
}

#[test]
fn more_expired_messages_than_fit_in_a_batch_survive_a_crash() {
    const LENGTH: usize = 900_000;

    in_one(
        |config| config.memory_bytes = 256 << 20,
        |world| {
            let ends = open(world, Source::Subscription);
            for number in 0..20 {
                let message = Msg::new(number).length(LENGTH).durable(true).ttl(60_000);
                send(world, &ends, message);
            }
            world.pass(62_000);

            world.crash(1);
            assert_eq!(
                letters(world, "Expiry", "expired", LENGTH),
                Vec::from_iter(0..20)
            );
        },
    );
}

#[test]
fn a_dead_letter_is_kept_when_its_subscriber_leaves_at_once() {
    each(|world| {
        let ends = open(world, Source::Subscription);
        send(world, &ends, Msg::new(1).durable(true));
        world[ends.client].credit(ends.receiver, 1);
        world.run();

        world[ends.client].reject(ends.receiver, 0, "app:failed", "bad order");
        world[ends.client].close();
        world.run();

        world.restart();
        assert_eq!(letters(world, "DLQ", "rejected", 0), [1]);
    });
}
