//! Which message is charged when a consumer's connection is lost.

use crate::address_settings;
use crate::amqp091::client::Rabbit;
use crate::artemis::client::{Core, peek};
use crate::coordinator::{controlled, declare, discharge};
use crate::world::{World, each, each_with, number};
use packhorse_amqp10::codec::Outcome;
use packhorse_broker::Lost;

fn with_one_attempt(test: impl Fn(&mut World)) {
    each_with(|config| config.delivery_limit = 1, test);
}

#[test]
fn a_crash_in_a_transaction_charges_no_prefetched_message() {
    for (commits, remaining, dead) in [(false, "2* 3*", "1"), (true, "3*", "2")] {
        with_one_attempt(|world| {
            world.fill("q", 1..=3);
            let (client, control) = controlled(world, "app");
            let link = world[client].receiver("q", 10);
            let txn = declare(world, client, control);

            // Qpid JMS accepts a message before it calls the listener.
            world[client].decide_in(&txn, link, 0, Some(Outcome::Accepted), true);
            world.run();
            if commits {
                discharge(world, client, control, &txn, false);
                declare(world, client, control);
            }
            world.kill(client);
            world.run();

            assert_eq!(peek(world, "q"), remaining);
            assert_eq!(peek(world, "DLQ"), dead);
        });
    }
}

#[test]
fn a_crash_in_a_stomp_transaction_charges_no_prefetched_message() {
    with_one_attempt(|world| {
        world.fill("q", 1..=3);
        lose_stomp_transaction(world);

        assert_eq!(peek(world, "q"), "2* 3*");
        assert_eq!(peek(world, "DLQ"), "1");
    });
}

#[test]
fn a_message_that_was_never_sent_is_not_charged() {
    with_one_attempt(|world| {
        world.declare("q");
        let client = world.client("app");
        world[client].receiver("q", 10);
        world.run();

        // Another queue's messages fill the output.
        world.pipe_of(client).room = 0;
        world[client].receiver("other", 10);
        world.stomp("").exchange(
            world,
            &format!("SEND destination:other|{};", "x".repeat(900_000)).repeat(5),
        );
        world.fill("q", [1]);
        world.kill(client);
        world.run();

        assert_eq!(world.queue("q").counters.depth, 1);
    });
}

#[test]
fn under_a_chosen_limit_every_loss_of_one_process_counts() {
    for is_transacted in [false, true] {
        each_with(
            |config| config.delivery_limit = 2,
            |world| {
                world.declare("DLQ");
                world.fill("q", [1]);

                for dead in ["", "1"] {
                    lose_consumer(world, "packhorse-client-0123456789abcdef", is_transacted);
                    assert_eq!(peek(world, "DLQ"), dead);
                }
            },
        );
    }
}

/// For each protocol, a function that subscribes to `q` and returns the connection's pipe.
const SUBSCRIBERS: [fn(&mut World) -> usize; 4] = [
    |world| {
        let client = world.client("app");
        world[client].receiver("q", 10);
        world[client].pipe
    },
    |world| {
        let mut client = Rabbit::connect(world);
        client.exchange(world, "consume q");
        client.pipe
    },
    |world| {
        let mut client = Core::connect(world);
        client.consume(world, "q");
        client.pipe
    },
    |world| {
        let client = world.stomp("");
        client.exchange(world, "SUBSCRIBE id:0 destination:q ack:client");
        client.pipe
    },
];

#[test]
fn a_message_is_charged_only_if_all_of_it_was_sent() {
    for subscribe in SUBSCRIBERS {
        for (first_is_sent, dead) in [(false, ""), (true, "1")] {
            with_one_attempt(|world| {
                world.declare("DLQ");
                world.declare("q");
                let pipe = subscribe(world);
                world.run();

                if !first_is_sent {
                    world.pipes[pipe].room = 0;
                }
                world.fill("q", [1]);
                world.pipes[pipe].room = 0;
                world.fill("q", [2]);

                world.cut_pipe(pipe, Lost::Eof);
                world.run();
                assert_eq!(peek(world, "DLQ"), dead);
            });
        }
    }
}

#[test]
fn a_failure_uses_no_attempt_until_the_disk_has_space_again() {
    for is_transacted in [false, true] {
        with_one_attempt(|world| {
            world.declare("DLQ");
            world.fill("q", [1]);

            for (is_full, dead) in [(true, ""), (true, ""), (false, "1")] {
                world.memory.set_low_space(is_full);
                world.run();
                world.pass(11_000);

                lose_consumer(world, "app", is_transacted);
                assert_eq!(peek(world, "DLQ"), dead);
            }
        });
    }
}

#[test]
fn a_message_that_is_rejected_because_of_a_full_disk_is_delivered_again() {
    for is_freed_first in [false, true] {
        each(|world| {
            let mut worker = Rabbit::connect(world);
            worker.expect(world, "queue q; send - q x; get q", "x");

            world.memory.set_low_space(true);
            world.run();

            world.memory.set_low_space(!is_freed_first);
            world.run();
            worker.expect(world, "reject 1", "");
            worker.expect(world, "get q", "*x");

            // A busy worker may report its failure much later.
            world.memory.set_low_space(false);
            world.run();
            world.pass(60_000);
            worker.expect(world, "reject 2", "");
            world.pass(1_100);
            worker.expect(world, "get q", "*x");

            // In a later delivery, only the message can be at fault.
            worker.expect(world, "reject 3", "");
            worker.expect(world, "get q", "empty");
        });
    }
}

fn lose_consumer(world: &mut World, id: &str, is_transacted: bool) {
    let (client, control) = controlled(world, id);
    let link = world[client].receiver("q", 10);
    let txn = declare(world, client, control);
    if is_transacted {
        world[client].decide_in(&txn, link, 0, Some(Outcome::Accepted), true);
        world.run();
    }

    world.kill(client);
    world.run();
}

/// Cuts the connection of a consumer that has prefetched the messages of `q`.
fn lose_subscriber(world: &mut World, subscribe: fn(&mut World) -> usize) {
    let pipe = subscribe(world);
    world.run();

    world.cut_pipe(pipe, Lost::Eof);
    world.run();
}

/// Checks that repeated calls of `lose` delay the first message of `q`, and never dead-letter it.
pub(crate) fn assert_losses_only_delay(world: &mut World, mut lose: impl FnMut(&mut World)) {
    world.declare("DLQ");

    for _ in 0..9 {
        lose(world);
    }
    assert_eq!(world.queue("q").counters.scheduled, 0);

    for max_delay_ms in [20_000, 40_000, 80_000] {
        lose(world);
        world.pass(max_delay_ms / 2 - 1_000);
        assert_eq!(world.queue("q").counters.scheduled, 1);

        world.pass(max_delay_ms / 2 + 1_000);
        assert_eq!(world.queue("q").counters.scheduled, 0);
    }

    assert_eq!(world.queue("q").counters.depth, 2);
    assert_eq!(peek(world, "DLQ"), "");
    assert!(world.logged("set max_deliveries only if"));
}

#[test]
fn losses_never_reach_the_default_limit() {
    for subscribe in SUBSCRIBERS {
        each(|world| {
            world.fill("q", 1..=2);

            assert_losses_only_delay(world, |world| lose_subscriber(world, subscribe));
        });
    }
}

#[test]
fn losses_leave_all_attempts_of_the_default_limit_to_the_application() {
    each(|world| {
        world.fill("q", [1]);
        for _ in 0..5 {
            lose_consumer(world, "app", false);
        }

        let mut worker = Rabbit::connect(world);
        for tag in 1..=10 {
            assert!(!world.exists("DLQ"));
            worker.exchange(world, "get q");
            worker.exchange(world, &format!("reject {tag} +requeue"));
        }
        assert_eq!(peek(world, "DLQ"), "1");
    });
}

#[test]
fn lost_transactions_never_reach_the_default_limit() {
    let over_amqp = |world: &mut World| lose_consumer(world, "app", true);

    for lose in [over_amqp, lose_stomp_transaction] {
        each(|world| {
            world.fill("q", 1..=2);

            assert_losses_only_delay(world, lose);
        });
    }
}

#[test]
fn transaction_timeouts_never_reach_the_default_limit() {
    for work_before_ack_ms in [0, 200] {
        let time_out = |world: &mut World| {
            let (client, control) = controlled(world, "app");
            let link = world[client].receiver("q", 1);
            let sender = world[client].sender("out");
            let txn = declare(world, client, control);

            world[client].send_in(&txn, sender, number(9), false);
            world.run();
            world.pass(work_before_ack_ms);
            world[client].decide_in(&txn, link, 0, Some(Outcome::Accepted), true);
            world.run();
            world.pass(200);

            discharge(world, client, control, &txn, false);
            world[client].close();
            world.run();
        };

        each_with(
            |config| config.transactions.local_timeout_ms = 100,
            |world| {
                world.fill("q", 1..=2);

                assert_losses_only_delay(world, time_out);
            },
        );
    }
}

#[test]
fn losses_reach_a_chosen_limit_that_equals_the_default() {
    each(|world| {
        address_settings::declare(world, "q", "max_deliveries=10");
        world.fill("q", 1..=2);

        for _ in 0..10 {
            lose_consumer(world, "app", false);
        }

        assert_eq!(peek(world, "q"), "2*");
        assert_eq!(world.queue("DLQ").counters.depth, 1);
    });
}

fn lose_stomp_transaction(world: &mut World) {
    let client = world.stomp("");
    let received = client.exchange(world, "SUBSCRIBE id:0 destination:q ack:client");

    let id = received[0].get("ack");
    client.exchange(
        world,
        &format!("BEGIN transaction:t; ACK id:{id} transaction:t"),
    );
    client.hang_up(world, "");
    world.run();
}

#[test]
fn losses_keep_the_order_of_an_exclusive_queue_or_consumer() {
    for (settings, address) in [
        ("exclusive=true", "q"),
        ("max_messages=9", "q?exclusive=true"),
    ] {
        each(|world| {
            address_settings::declare(world, "q", settings);
            world.fill("q", 1..=2);

            for _ in 0..12 {
                let client = world.client("app");
                world[client].receiver(address, 10);
                world.run();
                world.cut_pipe(world[client].pipe, Lost::Eof);
                world.run();
            }
            assert_eq!(peek(world, "q"), "1* 2*");
            assert_eq!(world.queue("q").counters.scheduled, 0);
        });
    }
}
