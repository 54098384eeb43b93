//! A queue never stores more than twice its limits, whatever credit its producers hold.

use crate::world::{C, Msg, World, each, in_one, number};
use packhorse_broker::{Command, OnFull, QueueLimits, QueuePatch};

pub(crate) fn messages(max: u64) -> QueueLimits {
    QueueLimits {
        max_messages: Some(max),
        ..QueueLimits::default()
    }
}

pub(crate) fn bytes(max: u64) -> QueueLimits {
    QueueLimits {
        max_bytes: Some(max),
        ..QueueLimits::default()
    }
}

pub(crate) fn create(world: &mut World, name: &str, limits: QueueLimits) {
    world.put(
        name,
        QueuePatch {
            limits: Some(limits),
            ..QueuePatch::default()
        },
    );
}

/// Attaches `count` producers to the queue `q`, one after the other.
fn attach(world: &mut World, count: u64) -> Vec<(C, usize)> {
    let attach_one = |n| {
        let c = world.client(&format!("p{n}"));
        let s = world[c].sender("q");
        world.run();
        (c, s)
    };
    (0..count).map(attach_one).collect()
}

pub(crate) fn assert_within_hard_limit(world: &mut World, name: &str) {
    let queue = world.queue(name);
    let limits = queue.settings.limits;
    let counters = queue.counters;
    assert!(
        limits
            .max_messages
            .is_none_or(|max| counters.depth + counters.staged <= 2 * max),
        "{counters:?}"
    );
    assert!(
        limits.max_bytes.is_none_or(|max| counters.bytes <= 2 * max),
        "{counters:?}"
    );
}

/// Consumes from a queue until nothing more comes, checking the hard limit at each step.
pub(crate) fn consume(world: &mut World, name: &str) -> Vec<u64> {
    let c = world.client("consumer");
    let r = world[c].receiver(name, 100_000);
    loop {
        world.run();
        assert_within_hard_limit(world, name);
        if world[c].accept_all(r) == 0 {
            world[c].close();
            world.run();
            return world[c].numbers(r);
        }
    }
}

#[test]
fn producers_attached_beforehand_stay_within_twice_the_limit() {
    for (limits, count, settled) in [
        (messages(100), 20, false),
        (messages(3), 10, true),
        (bytes(1_000), 15, false),
    ] {
        each(|world| {
            create(world, "q", limits);
            let each_sends = |p: u64| p * 1_000..p * 1_000 + 120 / (p + 1);

            // Those with the most credit send last, when the queue is already full.
            for (p, (c, s)) in attach(world, count).into_iter().enumerate().rev() {
                for n in each_sends(p as u64) {
                    world[c].send_as(s, Msg::new(n).length(200).bytes(), settled, 0);
                }
                world.run();
            }
            world.pass(5_000);

            let mut all = consume(world, "q");
            all.sort_by_key(|n| n / 1_000);
            assert_eq!(
                all,
                (0..count).flat_map(each_sends).collect::<Vec<_>>(),
                "each producer's, in order"
            );
        });
    }
}

#[test]
fn idle_producers_do_not_starve_an_active_one() {
    each(|world| {
        create(world, "q", messages(10));
        let (c, s) = attach(world, 40)[39];
        for n in 0..50 {
            world[c].send(s, number(n));
        }
        world.run();
        assert_eq!(world[c].confirmed(s).len(), 10);
        assert_eq!(consume(world, "q"), (0..50).collect::<Vec<_>>());
    });
}

#[test]
fn a_byte_limit_holds_when_messages_become_larger() {
    each(|world| {
        create(world, "q", bytes(20_000));
        let (c, s) = attach(world, 1)[0];
        for n in 0..90 {
            world[c].send(
                s,
                Msg::new(n).length(if n < 50 { 10 } else { 9_000 }).bytes(),
            );
            if n < 50 {
                world.run();
            }
        }
        assert_eq!(consume(world, "q"), (0..90).collect::<Vec<_>>());
    });
}

#[test]
fn a_message_larger_than_twice_the_byte_limit_is_rejected() {
    each(|world| {
        create(world, "q", bytes(1_000));
        let (c, s) = attach(world, 1)[0];
        for (n, length) in [(0, 5_000), (1, 1_500)] {
            world[c].send(s, Msg::new(n).length(length).bytes());
        }
        assert_eq!(consume(world, "q"), [1]);
        assert_eq!(
            world[c].links[s].outcomes[0].1,
            "rejected amqp:resource-limit-exceeded"
        );
        assert!(
            world[c].links[s].why.contains("1000 bytes"),
            "{}",
            world[c].links[s].why
        );
    });
}

#[test]
fn drop_oldest_holds_its_limit_when_the_dead_letter_queue_is_full() {
    each(|world| {
        create(world, "DLQ", bytes(1));
        create(
            world,
            "q",
            QueueLimits {
                on_full: OnFull::DropOldest,
                ..messages(5)
            },
        );

        let (c, s) = attach(world, 1)[0];
        for n in 0..100 {
            world[c].send(s, number(n));
        }
        world.run();
        assert_within_hard_limit(world, "q");

        world.ask(Command::QueueChange {
            name: "DLQ".into(),
            limits: QueueLimits::default(),
        });
        world.pass(1_100);
        assert_eq!(world[c].confirmed(s).len(), 100);
        assert_eq!(consume(world, "q"), [95, 96, 97, 98, 99]);
    });
}

/// Returns a producer whose one message waits at the hard limit of the queue `q`.
fn waiting_producer(world: &mut World, settled: bool) -> (C, usize) {
    create(world, "q", messages(1));
    let producers = attach(world, 3);
    for (n, (c, s)) in (0..).zip(&producers) {
        world[*c].send_as(*s, number(n), settled, 0);
        world.run();
    }
    assert_eq!(world.queue("q").counters.depth, 2);
    producers[2]
}

#[test]
fn a_close_is_answered_while_a_message_waits() {
    for (settled, stored) in [(false, &[0, 1][..]), (true, &[0, 1, 2])] {
        each(|world| {
            let (c, s) = waiting_producer(world, settled);
            world[c].close();
            world.run();
            world.pass(200);
            assert!(world.pipe_of(c).closed && world[c].confirmed(s).is_empty());
            assert_eq!(consume(world, "q"), stored);
        });
    }
}

#[test]
fn a_waiting_message_is_answered_when_the_limit_or_the_queue_is_removed() {
    each(|world| {
        let (c, s) = waiting_producer(world, false);
        world.ask(Command::QueueChange {
            name: "q".into(),
            limits: QueueLimits::default(),
        });
        world.run();
        assert_eq!(world[c].confirmed(s).len(), 1);
    });
    each(|world| {
        let (c, s) = waiting_producer(world, false);
        world.ask(Command::QueueDelete {
            name: "q".into(),
            force: true,
            by: None,
        });
        world[c].close();
        world.run();
        assert!(world.pipe_of(c).closed && world[c].confirmed(s).is_empty());
    });
}

#[test]
fn memory_for_waiting_messages_is_bounded() {
    in_one(
        |config| config.memory_bytes = 16 << 20,
        |world| {
            create(world, "q", messages(1));
            let producers = attach(world, 12);
            for (n, (c, s)) in (0..).zip(&producers) {
                world[*c].send(*s, Msg::new(n).length(1_000_000).bytes());
                world.run();
            }
            let (c, s) = producers[11];
            assert_eq!(
                world[c].links[s].outcomes[0].1,
                "rejected amqp:resource-limit-exceeded"
            );
            assert_eq!(
                consume(world, "q"),
                [0, 1, 2, 3],
                "two stored, and two in a quarter of this shard's memory"
            );
        },
    );
}

#[test]
fn drop_oldest_at_exactly_its_limit_takes_a_large_message() {
    each(|world| {
        create(world, "DLQ", bytes(1_000_000));
        create(
            world,
            "q",
            QueueLimits {
                max_messages: Some(10),
                on_full: OnFull::DropOldest,
                ..bytes(10_000)
            },
        );

        let (c, s) = attach(world, 1)[0];
        for n in 0..11 {
            world[c].send(
                s,
                Msg::new(n)
                    .length(if n < 10 { 900 } else { 12_000 })
                    .bytes(),
            );
            world.run();
        }

        assert_eq!(world[c].confirmed(s).len(), 11);
    });
}

#[test]
fn a_graceful_shutdown_stores_settled_messages_that_wait() {
    each(|world| {
        create(world, "q", messages(1));
        let producers = attach(world, 4);
        for (n, (c, s)) in (0..3).zip(&producers) {
            world[*c].send_as(*s, number(n), true, 0);
            world.run();
        }
        // The last one reaches the queue only after the shutdown has begun, when its file is
        // synced.
        world.hold_store();
        let (c, s) = producers[3];
        world[c].send_as(s, Msg::new(3).length(1_100_000).bytes(), true, 0);
        world.run();
        world.stop();
        world.run();
        world.free_store();
        world.run();
        world.restart();
        assert_eq!(world.take("q"), [(0, 0), (1, 0), (2, 0), (3, 0)]);
    });
}
