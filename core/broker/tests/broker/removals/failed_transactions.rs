//! A transaction that fails for its target's sake charges nothing that it has received.

use crate::artemis::client::{Core, Mode, peek};
use crate::coordinator::{controlled, declare, discharge};
use crate::world::{World, each_with, number};
use packhorse_amqp10::codec::Outcome;
use packhorse_broker::{OnFull, QueueLimits, QueuePatch};

fn fill_target(world: &mut World) {
    let limits = QueueLimits {
        max_messages: Some(1),
        max_bytes: None,
        on_full: OnFull::Reject,
    };
    let patch = QueuePatch {
        limits: Some(limits),
        ..QueuePatch::default()
    };
    world.put("target", patch);
    world.fill("target", [9]);
}

#[test]
fn a_full_target_dead_letters_nothing_that_a_transaction_moves() {
    each_with(
        |config| config.delivery_limit = 1,
        |world| {
            fill_target(world);
            world.fill("q", [1, 2]);
            let (client, control) = controlled(world, "mover");
            let source = world[client].receiver("q", 2);
            let target = world[client].sender("target");
            let txn = declare(world, client, control);

            // The second settlement finds the transaction failed.
            for index in 0..2 {
                world[client].decide_in(&txn, source, index, Some(Outcome::Accepted), true);
                world.run();
                world[client].send_in(&txn, target, number(1), false);
                world.run();
            }

            let result = discharge(world, client, control, &txn, false);
            assert_eq!(result, "rejected amqp:transaction:rollback");
            assert_eq!(peek(world, "q"), "1* 2*");
        },
    );
}

#[test]
fn a_send_that_is_refused_outside_the_transaction_excuses_its_rollback() {
    for is_explicit in [true, false] {
        each_with(
            |config| config.delivery_limit = 1,
            |world| {
                fill_target(world);
                world.fill("q", [1]);
                let (client, control) = controlled(world, "mover");
                let source = world[client].receiver("q", 1);
                let target = world[client].sender("target");
                world.run();

                world[client].send(target, number(1));
                world.run();
                let txn = declare(world, client, control);
                world[client].decide_in(&txn, source, 0, Some(Outcome::Accepted), true);
                world.run();

                if is_explicit {
                    discharge(world, client, control, &txn, true);
                }
                world[client].close();
                world.run();

                assert_eq!(peek(world, "q"), "1*");
            },
        );
    }
}

#[test]
fn a_mover_that_exits_after_a_refused_commit_is_not_charged_for_its_prefetch() {
    each_with(
        |config| config.delivery_limit = 1,
        |world| {
            fill_target(world);
            world.fill("q", [1, 2]);
            let (client, control) = controlled(world, "mover");
            let source = world[client].receiver("q", 2);
            let target = world[client].sender("target");
            let txn = declare(world, client, control);

            let is_settled = true;
            world[client].decide_in(&txn, source, 0, Some(Outcome::Accepted), is_settled);
            world[client].send_in(&txn, target, number(1), is_settled);
            world.run();
            discharge(world, client, control, &txn, false);
            world.kill(client);
            world.run();

            assert_eq!(peek(world, "q"), "1* 2*");
        },
    );
}

#[test]
fn refused_core_credit_excuses_one_later_failure() {
    for (rollbacks, dead) in [(0, ""), (2, "1")] {
        each_with(
            |config| config.delivery_limit = 1,
            |world| {
                fill_target(world);
                world.declare("DLQ");
                world.fill("q", [1]);
                let mut mover = Core::connect_in(world, Mode::Transacted);
                mover.request_credit(world, "target", 100);
                let answer = format!("{:?}", mover.response(world));
                assert!(answer.contains("ProducerCreditRefused"), "{answer}");
                let consumer = mover.consume(world, "q");

                for _ in 0..rollbacks {
                    assert_eq!(world.queue("q").counters.depth, 1);
                    mover.acknowledge(world, 1);
                    mover.roll_back(world).ok();
                }
                if rollbacks == 0 {
                    mover.acknowledge(world, 1);
                }
                mover.close_consumer(world, consumer).ok();
                mover.close(world);

                assert_eq!(peek(world, "DLQ"), dead);
            },
        );
    }
}
