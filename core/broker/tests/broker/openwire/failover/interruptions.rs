//! Transactions that fail for no fault of their messages, and commits that race with a close.

use super::reconnect;
use crate::matching::{grouped, send};
use crate::openwire::client::*;
use crate::openwire::consuming::consuming;
use crate::world::{World, each, each_with};
use packhorse_broker::{OnFull, QueueLimits, QueuePatch};
use packhorse_openwire::TransactionOperation::*;
use packhorse_openwire::*;

fn begin_and_send(world: &mut World, jms: &mut Jms, number: i64) {
    let send = Message {
        transaction_id: local(number),
        ..message("out", 100 + number)
    };
    jms.tell(world, txn(Begin, local(number)));
    jms.call(world, send);
}

fn acknowledge(world: &mut World, jms: &mut Jms, number: i64) {
    let ack = MessageAck {
        transaction_id: local(number),
        ..jms.ack(AckKind::Standard, 1, 1)
    };
    jms.ok(world, ack);
}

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
    world.put("out", patch);
    world.fill("out", [9]);
}

#[test]
fn a_client_that_gives_up_at_a_full_target_dead_letters_nothing() {
    for ending in [CommitOnePhase, Rollback] {
        each_with(
            |config| config.delivery_limit = 1,
            |world| {
                fill_target(world);
                let mut jms = consuming(world, 1, 9);
                jms.events(world);

                for (number, report) in [(1, AckKind::Redelivered), (2, AckKind::Poison)] {
                    begin_and_send(world, &mut jms, number);
                    acknowledge(world, &mut jms, number);
                    jms.call(world, txn(ending, local(number)));
                    jms.ok(world, jms.ack(report, 1, 1));
                }
                jms.close(world);

                assert_eq!([peek(world, "q"), peek(world, "DLQ")], ["1*", ""]);
            },
        );
    }
}

#[test]
fn a_consumer_of_groups_that_gives_up_at_a_full_target_is_disconnected() {
    each(|world| {
        fill_target(world);
        send(world, [grouped(1, "a"), grouped(2, "a")]);
        let mut jms = consuming(world, 0, 9);
        jms.events(world);

        begin_and_send(world, &mut jms, 1);
        acknowledge(world, &mut jms, 1);
        jms.call(world, txn(CommitOnePhase, local(1)));
        jms.tell(world, jms.ack(AckKind::Poison, 1, 1));
        world.run();

        let numbers = Vec::from_iter(world.take("q").into_iter().map(|(number, _)| number));
        assert_eq!(numbers, [1, 2]);
    });
}

#[test]
fn a_full_target_excuses_the_retries_of_a_client_without_transactions() {
    each_with(
        |config| config.delivery_limit = 1,
        |world| {
            fill_target(world);
            let mut jms = consuming(world, 1, 9);
            jms.events(world);

            for (number, report) in [(2, AckKind::Redelivered), (3, AckKind::Poison)] {
                jms.call(world, message("out", number));
                jms.ok(world, jms.ack(report, 1, 1));
            }
            jms.close(world);

            assert_eq!([peek(world, "q"), peek(world, "DLQ")], ["1*", ""]);
        },
    );
}

#[test]
fn an_excused_retry_returns_flagged_at_a_close() {
    each(|world| {
        fill_target(world);
        let mut jms = consuming(world, 1, 9);
        jms.events(world);

        jms.call(world, message("out", 2));
        jms.ok(world, jms.ack(AckKind::Redelivered, 1, 1));
        jms.close(world);

        assert_eq!(peek(world, "q"), "1*");
    });
}

#[test]
fn an_ack_leaves_a_message_that_waits_for_its_excused_retry() {
    each(|world| {
        fill_target(world);
        let mut jms = consuming(world, 4, 9);
        jms.call(world, message("out", 5));
        jms.ok(world, ack(AckKind::Redelivered, 2, 2));
        jms.ok(world, ack(AckKind::Redelivered, 3, 3));

        // With `nonBlockingRedelivery`, the application has processed 1, 4 and 3.
        let three = MessageAck {
            message_count: 3,
            ..ack(AckKind::Standard, 1, 3)
        };
        jms.ok(world, three);
        jms.close(world);

        assert!(peek(world, "q").starts_with("2*"));
    });
}

#[test]
fn a_message_that_can_never_fit_its_target_is_dead_lettered() {
    each(|world| {
        let limits = QueueLimits {
            max_messages: None,
            max_bytes: Some(1_000),
            on_full: OnFull::Reject,
        };
        let patch = QueuePatch {
            limits: Some(limits),
            ..QueuePatch::default()
        };
        world.put("out", patch);
        let mut jms = consuming(world, 1, 9);

        let padding = "x".repeat(1_100);
        let send = Message {
            transaction_id: local(1),
            correlation_id: Some(padding.as_str().into()),
            ..message("out", 2)
        };
        jms.tell(world, txn(Begin, local(1)));
        jms.tell(world, send);
        acknowledge(world, &mut jms, 1);
        assert_eq!(jms.call(world, txn(CommitOnePhase, local(1))), ROLLED_BACK);
        jms.ok(world, jms.ack(AckKind::Poison, 1, 1));

        assert_eq!(peek(world, "DLQ"), "1");
    });
}

#[test]
fn a_reconnect_charges_nothing_that_the_old_socket_had_in_a_transaction() {
    each_with(
        |config| config.delivery_limit = 1,
        |world| {
            let mut jms = consuming(world, 1, 9);
            begin_and_send(world, &mut jms, 1);
            acknowledge(world, &mut jms, 1);

            reconnect(world);

            assert_eq!(peek(world, "q"), "1*");
        },
    );
}

/// Returns a client that has rolled a delivery back, and has then sent in transaction 2.
fn sending_after_rollback(world: &mut World) -> Jms {
    let mut jms = reconnect(world);
    jms.fill(world, "q", [1]);
    jms.ok(world, consume("q", 9));

    jms.tell(world, txn(Begin, local(1)));
    acknowledge(world, &mut jms, 1);
    jms.ok(world, txn(Rollback, local(1)));

    begin_and_send(world, &mut jms, 2);
    jms
}

#[test]
fn a_listener_cannot_commit_its_send_alone_while_another_thread_closes() {
    for closes_connection in [true, false] {
        each(|world| {
            let mut jms = sending_after_rollback(world);
            let commit = jms.request(world, txn(CommitOnePhase, local(2)));
            world.run();

            if closes_connection {
                jms.close(world);
            } else {
                jms.ok(world, close_consumer(-1));
            }
            world.pass(1_000);

            assert_eq!(jms.result(world, commit), ROLLED_BACK);
            assert_eq!([peek(world, "q"), peek(world, "out")], ["1*", ""]);
        });
    }
}

#[test]
fn an_application_can_commit_sends_after_its_own_rollback() {
    each(|world| {
        let mut jms = sending_after_rollback(world);

        let commit = jms.request(world, txn(CommitOnePhase, local(2)));
        world.run();
        world.pass(1_000);
        assert_eq!(jms.result(world, commit), OK);

        begin_and_send(world, &mut jms, 3);
        jms.ok(world, txn(CommitOnePhase, local(3)));
        assert_eq!(peek(world, "out"), "102 103");
    });
}

#[test]
fn the_retry_of_a_rolled_back_message_commits_without_a_wait() {
    each(|world| {
        let mut jms = sending_after_rollback(world);

        acknowledge(world, &mut jms, 2);
        jms.ok(world, txn(CommitOnePhase, local(2)));

        assert_eq!([peek(world, "q"), peek(world, "out")], ["", "102"]);
    });
}

#[test]
fn a_listener_that_fails_while_the_disk_is_full_dead_letters_nothing() {
    each_with(
        |config| config.delivery_limit = 1,
        |world| {
            world.declare("DLQ");
            let mut jms = consuming(world, 1, 9);
            world.memory.set_low_space(true);
            world.run();

            jms.ok(world, jms.ack(AckKind::Redelivered, 1, 1));
            jms.ok(world, jms.ack(AckKind::Poison, 1, 1));
            jms.close(world);

            assert_eq!([peek(world, "q"), peek(world, "DLQ")], ["1*", ""]);
        },
    );
}
