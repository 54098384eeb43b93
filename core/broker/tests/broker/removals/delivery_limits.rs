//! The limits of queues without a dead-letter exchange.

use crate::address_settings::update;
use crate::amqp091::client::Rabbit;
use crate::world::{World, each, four_shards};
use packhorse_amqp091::{Table, Value};
use packhorse_broker::Lost;

/// Lets a worker die before it acknowledges anything. Returns how many messages it was sent.
fn crash_worker(world: &mut World, commands: &str) -> usize {
    let mut worker = Rabbit::connect(world);
    let received = worker.exchange(world, commands);
    world.cut_pipe(worker.pipe, Lost::Eof);
    world.run();
    received.split_whitespace().count()
}

#[test]
fn a_worker_without_a_prefetch_count_holds_2000_messages_of_a_quorum_queue() {
    four_shards(|world| {
        let mut client = Rabbit::connect(world);
        client.expect(world, "queue q x-queue-type=quorum", "");
        client.expect(world, &format!("send - q{}", " m".repeat(2_100)), "");

        assert_eq!(crash_worker(world, "consume q"), 2_000);
        assert_eq!(crash_worker(world, "qos 1; consume q; qos 0"), 2_000);
        assert_eq!(crash_worker(world, "qos 2050; consume q"), 2_050);
        assert_eq!(crash_worker(world, "consume q +no-ack"), 2_100);
    });
}

#[test]
fn the_default_limit_of_a_quorum_queue_only_delays_a_message_that_loses_its_worker() {
    for commands in ["consume q", "get q"] {
        each(|world| {
            let mut client = Rabbit::connect(world);
            client.expect(world, "queue q x-queue-type=quorum; send - q a", "");

            for _ in 0..21 {
                assert_eq!(crash_worker(world, commands), 1);
            }
            client.expect(world, "get q", "empty");

            world.pass(20_000);
            client.expect(world, "get q", "*a");
            let count = Table(&client.headers).get("x-delivery-count");
            assert_eq!(count, Some(Value::I64(21)));
            assert!(!world.exists("DLQ"));
        });
    }
}

#[test]
fn losses_over_amqp_1_0_do_not_reach_that_limit_either() {
    each(|world| {
        Rabbit::connect(world).expect(world, "queue q x-queue-type=quorum", "");
        world.fill("q", [1]);

        for _ in 0..21 {
            let client = world.client("app");
            world[client].receiver("q", 1);
            world.run();
            world.kill(client);
            world.run();
        }

        assert_eq!(world.queue("q").counters.scheduled, 1);
    });
}

#[test]
fn an_operators_limit_dead_letters_only_the_message_that_crashes_its_worker() {
    each(|world| {
        let mut client = Rabbit::connect(world);
        client.expect(world, "queue q x-queue-type=quorum; send - q a b c", "");
        update(world, "q", "max_deliveries=21");

        // The last crash shows that the others have attempts left.
        for _ in 0..22 {
            crash_worker(world, "consume q");
        }

        client.drain(world, "q", "*b *c");
        client.drain(world, "DLQ", "a");
    });
}

#[test]
fn a_client_that_rejects_its_prefetch_after_a_failure_dead_letters_no_message() {
    each(|world| {
        let mut client = Rabbit::connect(world);
        client.expect(world, "queue q x-queue-type=quorum; send - q a b", "");

        for _ in 0..50 {
            let mut worker = Rabbit::connect(world);
            worker.exchange(world, "consume q");
            worker.exchange(world, "reject 2 +requeue");
            world.cut_pipe(worker.pipe, Lost::Eof);
            world.run();
        }

        assert_eq!(world.queue("q").counters.depth, 2);
    });
}

#[test]
fn a_worker_that_rejects_its_prefetch_when_it_stops_dead_letters_no_message() {
    const JOBS: u64 = 30;

    each(|world| {
        let mut client = Rabbit::connect(world);
        client.expect(world, "queue q x-queue-type=quorum", "");
        world.fill("q", 0..JOBS);

        for left in (1..=JOBS).rev() {
            assert_eq!(world.queue("q").counters.depth, left);

            let mut worker = Rabbit::connect(world);
            worker.exchange(world, "consume q");
            worker.exchange(world, "ack 1");
            for tag in 2..=left {
                worker.exchange(world, &format!("reject {tag} +requeue"));
            }
            world.cut_pipe(worker.pipe, Lost::Eof);
            world.pass(3_600_000);
        }
    });
}

#[test]
fn a_message_that_is_rejected_after_the_prefetch_behind_it_is_dead_lettered() {
    each(|world| {
        world.fill("q", [1, 2]);
        for _ in 0..10 {
            let mut worker = Rabbit::connect(world);
            worker.exchange(world, "consume q");
            worker.exchange(world, "cancel q; reject 2 +requeue; reject 1 +requeue");
            world.cut_pipe(worker.pipe, Lost::Eof);
            world.run();
        }

        let first = |world: &mut World, queue| world.take(queue)[0].0;
        assert_eq!((first(world, "DLQ"), first(world, "q")), (1, 2));
    });
}

#[test]
fn a_message_that_keeps_failing_behind_an_unsettled_one_is_dead_lettered() {
    each(|world| {
        let mut client = Rabbit::connect(world);
        client.expect(world, "queue q x-queue-type=quorum; send - q a b", "");

        let mut worker = Rabbit::connect(world);
        worker.exchange(world, "consume q");
        // The first rejection could be that of a prefetch, and so uses no attempt.
        for tag in 2..=23 {
            worker.exchange(world, &format!("reject {tag} +requeue"));
        }

        client.drain(world, "DLQ", "b");
    });
}

#[test]
fn a_full_target_does_not_use_up_the_attempts_of_a_movers_message() {
    each(|world| {
        let mut client = Rabbit::connect(world);
        client.expect(world, "queue q x-queue-type=quorum; send - q a", "");
        client.expect(
            world,
            "queue out x-max-length=1 x-overflow=reject-publish; send - out x",
            "",
        );

        let mut mover = Rabbit::connect(world);
        mover.exchange(world, "confirms; consume q");
        for tag in 1..30 {
            mover.exchange(world, "send - out a");
            mover.exchange(world, &format!("reject {tag} +requeue"));
        }
        assert!(!world.exists("DLQ"));

        // Failures without a refused send count again.
        for tag in 30..51 {
            mover.exchange(world, &format!("reject {tag} +requeue"));
        }
        client.drain(world, "DLQ", "a");
    });
}

#[test]
fn only_a_limit_that_somebody_has_set_discards() {
    for (argument, is_kept) in [("", true), ("x-delivery-limit=20", false)] {
        each(|world| {
            let mut client = Rabbit::connect(world);
            let commands = format!("queue q x-queue-type=quorum {argument}; send - q a");
            client.expect(world, &commands, "");

            for tag in 1..=21 {
                client.exchange(world, "get q");
                client.exchange(world, &format!("reject {tag} +requeue"));
            }

            client.expect(world, "count q", "0/0");
            assert_eq!(world.exists("DLQ"), is_kept);
        });
    }
}

#[test]
fn the_log_names_the_rule_that_has_discarded_a_message() {
    for (argument, settlement, expected) in [
        ("x-max-length=1", "", "length limit (max_messages = 1)"),
        ("x-max-length-bytes=1", "", "length limit (max_bytes = 1)"),
        (
            "x-delivery-limit=0",
            "reject 1 +requeue",
            "delivery limit (max_deliveries = 1)",
        ),
        ("", "reject 1", "reason rejected"),
    ] {
        each(|world| {
            let mut client = Rabbit::connect(world);
            client.exchange(world, &format!("queue q {argument}; send - q a b"));
            client.exchange(world, "get q");
            client.exchange(world, settlement);

            assert!(world.logged(expected), "{:?}", world.logs);
            assert!(!world.logged("unrouted"));
        });
    }
}
