//! A prefetch count for a whole channel.

use super::bounds::bodies;
use super::client::Rabbit;
use crate::world::each;

#[test]
fn a_full_channel_leaves_the_messages_of_its_other_queues_to_other_workers() {
    // The limit may come before or after the consumers.
    for start in [
        "qos 1 +global; consume a; consume b",
        "consume a; consume b; qos 1 +global",
    ] {
        each(|world| {
            let mut busy = Rabbit::connect(world);
            let mut idle = Rabbit::connect(world);
            busy.expect(world, &format!("queue a; queue b; {start}"), "");
            idle.expect(world, "send - a a", "");
            busy.expect(world, "", "a");

            idle.expect(world, "send - b b c d", "");
            idle.drain(world, "b", "b c d");
        });
    }
}

#[test]
fn the_queues_of_a_channel_take_turns_and_keep_their_order() {
    for limit in [1, 3] {
        each(|world| {
            let mut c = Rabbit::connect(world);
            c.expect(
                world,
                &format!(
                    "queue a; queue b; send - a {}; send - b {}",
                    bodies(0..20),
                    bodies(20..40)
                ),
                "",
            );

            let mut received =
                c.exchange(world, &format!("qos {limit} +global; consume a; consume b"));
            for tag in 1..=40 - limit {
                let next = c.exchange(world, &format!("ack {tag}"));
                assert_eq!(next.split_whitespace().count(), 1, "after {received}");
                received = format!("{received} {next}");
            }

            let numbers = Vec::from_iter(
                received
                    .split(' ')
                    .map(|body| body[1..].parse::<u32>().unwrap()),
            );
            let (a, b): (Vec<u32>, Vec<u32>) = numbers.iter().partition(|number| **number < 20);
            assert_eq!((a, b), (Vec::from_iter(0..20), Vec::from_iter(20..40)));
            let early_from_a = numbers[..20].iter().filter(|number| **number < 20).count();
            assert!((6..=14).contains(&early_from_a), "{received}");
        });
    }
}

#[test]
fn a_turn_passes_on_when_another_worker_has_emptied_the_queue() {
    each(|world| {
        let mut c = Rabbit::connect(world);
        let mut other = Rabbit::connect(world);
        c.expect(
            world,
            "queue a; queue b; qos 1 +global; consume a; consume b; send - a a b",
            "a",
        );
        other.expect(world, "send - b x", "");
        other.drain(world, "b", "x");

        c.expect(world, "ack 1", "b");
        c.expect(world, "ack 2; send - b y", "y");
    });
}

#[test]
fn the_limit_counts_only_what_consumers_hold() {
    each(|world| {
        let mut c = Rabbit::connect(world);
        c.expect(world, "queue q; send - q a b c; qos 1 +global; get q", "a");

        c.expect(world, "consume q", "b");
    });
}

#[test]
fn a_count_for_each_consumer_replaces_the_limit() {
    each(|world| {
        let mut c = Rabbit::connect(world);
        c.expect(
            world,
            "queue q; send - q a b c d; qos 1 +global; qos 3; consume q",
            "a b c",
        );
    });
}

#[test]
fn a_requeued_message_returns_to_the_consumer_with_the_highest_priority() {
    each(|world| {
        let mut high = Rabbit::connect(world);
        let mut low = Rabbit::connect(world);
        high.expect(world, "queue q; qos 1; consume q x-priority=1", "");
        low.expect(world, "consume q", "");

        high.expect(world, "send - q x", "x");
        high.expect(world, "reject 1 +requeue", "*x");
    });
}

#[test]
fn a_message_that_a_transaction_requeues_is_not_overtaken() {
    each(|world| {
        let mut c = Rabbit::connect(world);
        c.expect(world, "queue q; send - q a b; qos 1; consume q", "a");

        c.expect(world, "transacted; reject 1 +requeue; commit", "*a");
        c.expect(world, "ack 2; commit", "b");
    });
}

#[test]
fn a_running_consumer_keeps_at_least_the_count_with_which_it_began() {
    each(|world| {
        let mut c = Rabbit::connect(world);
        c.expect(
            world,
            "queue q; qos 2; consume q; qos 1; send - q a b c d",
            "a b",
        );

        c.expect(world, "qos 3", "c");
        c.expect(world, "qos 2; ack 1", "");
        c.expect(world, "ack 2", "d");
    });
}
