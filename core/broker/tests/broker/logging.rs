//! The log tells the operator when messages leave a queue unconsumed or cannot enter it, without
//! flooding.

use crate::world::{World, each, number};
use packhorse_amqp10::producer::Opening;
use packhorse_broker::{Command, OnFull, QueueLimits, QueuePatch};

fn lines(world: &World, words: &str) -> Vec<String> {
    world
        .logs
        .iter()
        .map(|(_, text)| text.clone())
        .filter(|text| text.contains(words))
        .collect()
}

/// Checks that 50 occurrences gave one line at once, and give one with the remaining count later.
fn assert_counted(world: &mut World, what: &str, detail: &str) {
    let line = |count| format!("queue \"q\": {what} (count: {count}): {detail}");
    assert_eq!(lines(world, what), [line("1")]);
    for _ in 0..2 {
        world.pass(10_000);
        assert_eq!(lines(world, what), [line("1"), line("49 more")]);
    }
}

fn fill_to_limit(world: &mut World, on_full: OnFull) {
    let limits = QueueLimits {
        max_messages: Some(2),
        max_bytes: None,
        on_full,
    };
    world.put(
        "q",
        QueuePatch {
            limits: Some(limits),
            ..QueuePatch::default()
        },
    );
    world.fill("q", 0..2);
}

#[test]
fn dead_letters_are_counted() {
    each(|world| {
        world.fill("q", 0..50);
        let c = world.client("c");
        let r = world[c].receiver("q", 50);
        world.run();
        (0..50).for_each(|at| world[c].reject(r, at, "app:bad", "no"));
        world.run();
        assert_counted(world, "a message was dead-lettered", "reason rejected");
    });
}

#[test]
fn duplicates_are_counted() {
    each(|world| {
        let c = world.client("c");
        let s = world[c].numbered_sender(
            "q",
            Opening {
                producer: [1; 16],
                lowest: 1,
                next: 1,
            },
        );
        for _ in 0..51 {
            world[c].send_numbered(s, number(1), 1, 1);
            world.run();
        }
        assert_counted(
            world,
            "a duplicate message was dropped",
            "the producer sent the same message number before",
        );
    });
}

#[test]
fn messages_that_a_full_queue_refuses_are_counted() {
    for (settled, what) in [
        (false, "a message was rejected"),
        (true, "a settled message was dropped"),
    ] {
        each(|world| {
            fill_to_limit(world, OnFull::Reject);
            let c = world.client("c");
            let s = world[c].sender("q");
            for n in 0..50 {
                world[c].send_as(s, number(n), settled, 0);
            }
            world.run();
            assert_counted(
                world,
                what,
                "queue \"q\" is full: it takes at most 2 messages",
            );
        });
    }
}

#[test]
fn a_blocked_producer_a_purge_and_a_deletion_are_logged() {
    each(|world| {
        fill_to_limit(world, OnFull::Block);
        let c = world.client("c");
        let s = world[c].sender("q");
        world[c].send(s, number(2));
        world.run();
        assert!(world.logged(
            "a producer was blocked (count: 1): queue \"q\" is full: it takes at most 2 messages"
        ));
        world.ask(Command::QueuePurge {
            name: "q".into(),
            by: None,
        });
        assert!(world.logged("queue \"q\" purged: 2 messages removed"));
        world.ask(Command::QueueDelete {
            name: "q".into(),
            force: true,
            by: None,
        });
        assert!(world.logged("queue \"q\": deleting it discards 1 messages"));
    });
}

#[test]
fn counts_are_logged_before_a_shutdown() {
    each(|world| {
        fill_to_limit(world, OnFull::DropOldest);
        world.fill("q", 2..7);
        world.stop();
        world.run();
        world.pass(2_000);
        assert!(world.logged("a message was dead-lettered (count: 4 more): reason overflow"));
    });
}
