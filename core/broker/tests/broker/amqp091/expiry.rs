//! The time to live of a message begins when its queue can deliver it.

use super::bounds::bodies;
use super::client::Rabbit;
use crate::address_settings::declare;
use crate::coordinator::{self as txn, controlled};
use crate::timers::{expiring_at, take};
use crate::world::{Msg, each, paged};
use packhorse_amqp10::transaction::flags;

/// The arguments of a queue and of its messages, each pair for a time to live of two seconds.
const SOURCES: [(&str, &str); 3] = [
    ("x-message-ttl=2000", ""),
    ("", "expiration=2000"),
    ("x-message-ttl=2000", "expiration=9000 mode=1"),
];

#[test]
fn the_time_to_live_counts_from_the_commit() {
    for (queue, message) in SOURCES {
        each(|world| {
            let mut c = Rabbit::connect(world);
            c.expect(
                world,
                &format!("queue q {queue}; transacted; send - q a b {message}"),
                "",
            );
            world.pass(3_000);
            c.expect(world, "commit", "");

            world.pass(1_900);
            c.expect(world, "get q +no-ack", "a");
            world.pass(200);
            c.expect(world, "get q", "empty");
        });
    }
}

#[test]
fn an_expiration_counts_from_the_commit_in_an_operators_queue_too() {
    each(|world| {
        declare(world, "q", "");
        let mut c = Rabbit::connect(world);
        c.expect(world, "transacted; send - q a expiration=2000", "");
        world.pass(3_000);

        c.expect(world, "commit", "");
        c.drain(world, "q", "a");
    });
}

#[test]
fn the_time_of_the_commit_survives_a_crash() {
    // The longer transaction is written ahead of its commit.
    for messages in ["a", "600000 600000 a"] {
        each(|world| {
            let mut c = Rabbit::connect(world);
            c.expect(
                world,
                &format!("queue q x-message-ttl=2000; transacted; send - q {messages}"),
                "",
            );
            world.pass(3_000);
            c.expect(world, "commit", "");

            for seed in 0..2 {
                world.crash(seed);
                world.pass(900);
                assert_eq!(
                    world.queue("q").counters.depth,
                    messages.split(' ').count() as u64
                );
            }
            world.pass(300);
            assert_eq!(world.queue("q").counters.depth, 0);
        });
    }
}

#[test]
fn a_crash_does_not_shorten_the_time_to_live_after_a_short_transaction() {
    each(|world| {
        let mut c = Rabbit::connect(world);
        c.expect(
            world,
            "queue q x-message-ttl=2000; transacted; send - q 600000 600000 a",
            "",
        );
        world.pass(400);
        c.expect(world, "commit", "");

        world.crash(1);
        world.pass(1_800);

        assert_eq!(world.queue("q").counters.depth, 3);
    });
}

#[test]
fn the_time_of_the_commit_applies_to_paged_messages() {
    paged(
        |_| {},
        |world| {
            world.keep_resident(16);
            let mut c = Rabbit::connect(world);
            let messages = ["1000"; 2_000].join(" ");
            c.expect(
                world,
                &format!("queue q x-message-ttl=2000; transacted; send - q {messages}"),
                "",
            );
            world.pass(3_000);
            c.expect(world, "commit", "");

            world.pass(500);
            world.restart();
            world.pass(1_000);
            Rabbit::connect(world).drain(world, "q", &messages);
        },
    );
}

#[test]
fn a_queues_time_to_live_counts_from_the_commit_of_a_prepared_branch() {
    each(|world| {
        declare(world, "q", "max_ttl_ms=2000");
        let (c, control) = controlled(world, "c");
        let s = world[c].sender("q");
        world.run();
        txn::start(world, c, control, b"g", flags::NONE);
        let id = world[c].links[control].declared[0].clone();
        for message in [Msg::new(1), expiring_at(2, world.now.wall_ms + 1_000)] {
            world[c].send_in(&id, s, message.bytes(), false);
        }
        world.run();
        txn::end(world, c, control, b"g", flags::SUCCESS);
        assert_eq!(txn::prepare(world, c, control, b"g"), "xa 0");

        world.crash(1);
        world.pass(3_000);
        let (c, control) = controlled(world, "c");
        txn::commit(world, c, control, b"g", false);
        world.crash(2);
        world.pass(1_000);

        assert_eq!(
            (take(world, "q"), take(world, "Expiry")),
            (vec![1], vec![2])
        );
    });
}

#[test]
fn a_waiting_consumer_gets_a_message_however_long_the_flush_takes() {
    for (queue, message) in [
        ("x-message-ttl=0", ""),
        ("", "expiration=0"),
        ("x-queue-type=quorum", "expiration=5"),
    ] {
        each(|world| {
            let mut consumer = Rabbit::connect(world);
            let mut producer = Rabbit::connect(world);
            consumer.expect(world, &format!("queue q {queue}; qos 300; consume q"), "");

            world.hold_store();
            producer.expect(world, &format!("send - q {} {message}", bodies(0..310)), "");
            world.pass(500);
            world.free_store();

            consumer.expect(world, "", &bodies(0..300));
            consumer.expect(world, "ack 300 +multiple; count q", "0/1");
        });
    }
}
