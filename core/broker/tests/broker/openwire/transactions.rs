//! Local transactions, XA branches, and redelivery by the client.

use super::client::*;
use super::consuming::consuming;
use crate::world::{World, each, each_with};
use packhorse_broker::{self as broker, By, TxAct};
use packhorse_model::Xid;
use packhorse_openwire::AckKind::*;
use packhorse_openwire::TransactionOperation::*;
use packhorse_openwire::*;

/// Begins a transaction that consumes message 1 and sends message 9 to `out`.
pub(super) fn work(world: &mut World, jms: &mut Jms, transaction_id: Option<TransactionId<'_>>) {
    jms.tell(world, txn(Begin, transaction_id));
    jms.tell(
        world,
        Message {
            transaction_id,
            ..message("out", 9)
        },
    );
    jms.tell(
        world,
        MessageAck {
            transaction_id,
            ..jms.ack(Standard, 1, 1)
        },
    );
}

fn roll_back(
    world: &mut World,
    jms: &mut Jms,
    id: Option<TransactionId<'_>>,
    steps: &[TransactionOperation],
) {
    work(world, jms, id);
    steps
        .iter()
        .for_each(|step| jms.tell(world, txn(*step, id)));
    jms.ok(world, txn(Rollback, id));
}

#[test]
fn a_rollback_leaves_the_message_with_its_consumer() {
    for (id, steps) in [
        (local(1), &[][..]),
        (branch("x"), &[End]),
        (branch("x"), &[End, Prepare]),
    ] {
        each(|world| {
            let mut jms = consuming(world, 2, 9);
            roll_back(world, &mut jms, id, steps);
            assert_eq!(
                [jms.events(world), peek(world, "q"), peek(world, "out")],
                ["1 2", "", ""]
            );
            work(world, &mut jms, local(2));
            jms.ok(world, txn(CommitOnePhase, local(2)));
            jms.tell(world, close_consumer(1));
            assert_eq!([peek(world, "q"), peek(world, "out")], ["2", "9"]);
        });
    }
}

#[test]
fn each_redelivery_counts_once_whether_or_not_the_client_reports_it() {
    for last_seen in [1, -2] {
        each(|world| {
            let mut jms = consuming(world, 1, 9);
            roll_back(world, &mut jms, local(1), &[]);
            roll_back(world, &mut jms, branch("x"), &[End, Prepare]);
            jms.tell(world, ack(Redelivered, 1, 1));
            // This one follows a `Session.recover()`.
            jms.tell(world, ack(Redelivered, 1, 1));
            jms.ok(world, close_consumer(last_seen));
            assert_eq!(peek(world, "q"), "1***");
            world.crash(1);
            assert!(peek(world, "q").starts_with("1***"));
        });
    }
}

#[test]
fn the_delivery_limit_applies_when_the_message_returns() {
    each_with(
        |config| config.delivery_limit = 2,
        |world| {
            let mut jms = consuming(world, 2, 9);
            (1..=3).for_each(|id| roll_back(world, &mut jms, local(id), &[]));
            assert_eq!(world.counts("q").1, 2);
            jms.ok(world, close_consumer(1));
            assert_eq!((peek(world, "q").as_str(), world.counts("DLQ").0), ("2", 1));
        },
    );
}

#[test]
fn a_branch_outlives_its_consumer() {
    for (decision, expected) in [(Rollback, "1* 2"), (CommitOnePhase, "2")] {
        each(|world| {
            let mut jms = consuming(world, 2, 9);
            work(world, &mut jms, branch("x"));
            jms.ok(world, txn(End, branch("x")));
            jms.tell(world, close_consumer(1));
            jms.ok(world, txn(decision, branch("x")));
            assert_eq!(peek(world, "q"), expected);
        });
    }
}

#[test]
fn a_timeout_or_an_operator_closes_the_connection_that_holds_the_copies() {
    for steps in [&[][..], &[End], &[End, Prepare]] {
        each(|world| {
            let mut jms = consuming(world, 1, 9);
            work(world, &mut jms, branch("x"));
            steps
                .iter()
                .for_each(|step| jms.tell(world, txn(*step, branch("x"))));
            world.run();

            world.pass(300_000);
            assert_eq!(jms.is_closed(world), !steps.contains(&Prepare));

            let xid = Xid::new(1, b"x", b"b").unwrap();
            let by = By {
                who: "ann".into(),
                reason: "stuck".into(),
            };
            world.ask(broker::Command::TxDecide {
                xid,
                act: TxAct::Rollback,
                by,
            });

            assert!(jms.is_closed(world));
            assert_eq!([peek(world, "q"), peek(world, "out")], ["1*", ""]);
        });
    }
}

#[test]
fn acks_for_a_branch_that_has_timed_out_return_their_messages() {
    each(|world| {
        let mut jms = consuming(world, 1, 9);
        jms.ok(world, txn(Begin, branch("x")));
        world.pass(300_000);
        jms.tell(
            world,
            MessageAck {
                transaction_id: branch("x"),
                ..ack(Standard, 1, 1)
            },
        );
        assert_eq!(jms.call(world, txn(End, branch("x"))), "xa 106");
        assert!(jms.is_closed(world) && peek(world, "q").starts_with("1*"));
    });
}

/// Covers ARTEMIS-5851 and ARTEMIS-5895.
#[test]
fn unknown_transactions_and_stale_acks_fail() {
    each(|world| {
        let mut jms = consuming(world, 1, 9);
        for (transaction_id, failure) in [(local(1), ROLLED_BACK), (branch("x"), "xa -4")] {
            assert_eq!(
                jms.call(
                    world,
                    Message {
                        transaction_id,
                        ..message("out", 9)
                    }
                ),
                ROLLED_BACK
            );
            assert_eq!(
                jms.call(
                    world,
                    MessageAck {
                        transaction_id,
                        ..ack(Standard, 1, 1)
                    }
                ),
                ROLLED_BACK
            );
            assert_eq!(
                jms.call(world, txn(CommitOnePhase, transaction_id)),
                failure
            );
        }

        work(world, &mut jms, local(2));
        jms.tell(
            world,
            MessageAck {
                transaction_id: local(2),
                ..ack(Standard, 5, 5)
            },
        );
        assert_eq!(jms.call(world, txn(CommitOnePhase, local(2))), ROLLED_BACK);
        assert_eq!((world.counts("q").1, world.counts("out").0), (1, 0));
    });
}

/// Covers ARTEMIS-1985.
#[test]
fn only_a_branch_without_work_votes_read_only() {
    each(|world| {
        let mut jms = consuming(world, 1, 9);
        for (kind, vote, listed) in [
            (Delivered, "vote 3", "0 xids"),
            (Standard, "vote 0", "1 xids"),
        ] {
            jms.tell(world, txn(Begin, branch("x")));
            jms.tell(
                world,
                MessageAck {
                    transaction_id: branch("x"),
                    ..ack(kind, 1, 1)
                },
            );
            jms.ok(world, txn(End, branch("x")));

            assert_eq!(
                [
                    jms.call(world, txn(Prepare, branch("x"))),
                    jms.call(world, txn(Recover, None))
                ],
                [vote, listed]
            );
        }

        world.crash(1);
        Jms::connect(world, "c").ok(world, txn(CommitTwoPhase, branch("x")));
        assert_eq!(world.queue("q").counters.depth, 0);
    });
}

#[test]
fn a_begin_joins_an_open_branch_and_its_failure_shows_at_the_end() {
    each(|world| {
        let mut first = consuming(world, 1, 9);
        let mut second = Jms::connect(world, "d");
        work(world, &mut first, branch("x"));

        second.ok(world, txn(Begin, branch("x")));
        second.ok(world, txn(Begin, branch("x")));
        second.ok(world, txn(End, branch("x")));
        second.ok(
            world,
            Message {
                transaction_id: branch("x"),
                ..message("out", 8)
            },
        );
        second.ok(world, txn(End, branch("x")));

        first.ok(world, txn(End, branch("x")));
        work(world, &mut first, branch("x"));
        first.ok(world, txn(End, branch("x")));
        assert_eq!(second.call(world, txn(Prepare, branch("x"))), "vote 0");

        for (id, failure) in [(branch("x"), "xa -8"), (branch(&"x".repeat(65)), "xa -5")] {
            second.tell(world, txn(Begin, id));
            second.tell(
                world,
                Message {
                    transaction_id: id,
                    ..message("out", 7)
                },
            );
            assert_eq!(second.call(world, txn(End, id)), failure);
        }

        second.ok(world, txn(CommitTwoPhase, branch("x")));
        assert_eq!(
            (peek(world, "out").as_str(), world.queue("q").counters.depth),
            ("9 8 9", 0)
        );
    });
}

#[test]
fn a_begin_does_not_restart_a_branch_that_a_lost_connection_has_rolled_back() {
    each(|world| {
        let mut first = consuming(world, 1, 9);
        let mut second = Jms::connect(world, "d");
        first.ok(world, txn(Begin, branch("x")));
        first.ok(
            world,
            Message {
                transaction_id: branch("x"),
                ..message("out", 6)
            },
        );
        second.ok(world, txn(Begin, branch("x")));
        first.ok(world, txn(End, branch("x")));

        second.cut(world);

        first.tell(world, txn(Begin, branch("x")));
        first.tell(
            world,
            Message {
                transaction_id: branch("x"),
                ..message("out", 7)
            },
        );
        assert_eq!(first.call(world, txn(End, branch("x"))), "xa 101");
        assert_eq!(
            first.call(world, txn(CommitOnePhase, branch("x"))),
            "xa 101"
        );
        assert_eq!(peek(world, "out"), "");
    });
}

/// Commits the receipt of these messages.
fn commit(world: &mut World, jms: &mut Jms, first: i64, last: i64) {
    jms.tell(world, txn(Begin, local(last)));
    jms.tell(
        world,
        MessageAck {
            transaction_id: local(last),
            ..ack(Standard, first, last)
        },
    );
    jms.ok(world, txn(CommitOnePhase, local(last)));
}

/// Returns a consumer that has committed message 1 and holds 17 more, while message 19 waits in a
/// batch.
fn with_backlog(world: &mut World) -> Jms {
    let mut jms = consuming(world, 18, 1000);
    commit(world, &mut jms, 1, 1);
    jms.events(world);
    jms.fill(world, "q", [19]);
    assert_eq!(jms.events(world), "");
    jms
}

#[test]
fn messages_behind_a_backlog_are_batched_until_the_consumer_catches_up() {
    each(|world| {
        let mut jms = with_backlog(world);
        jms.fill(world, "q", [20]);
        commit(world, &mut jms, 2, 2);
        assert_eq!(jms.events(world), "");
        commit(world, &mut jms, 3, 3);
        assert_eq!(jms.events(world), "19 20");
        jms.fill(world, "q", [21]);
        assert_eq!(jms.events(world), "21");
    });
}

#[test]
fn a_batch_is_limited_in_time_and_size() {
    each(|world| {
        let mut jms = with_backlog(world);
        world.pass(50);
        assert_eq!(jms.events(world), "19");
        jms.fill(world, "q", [20]);
        assert_eq!(jms.events(world), "");
        jms.ok(
            world,
            Message {
                content: Some(&[0; 64 << 10]),
                ..message("q", 21)
            },
        );
        assert_eq!(jms.events(world), "20 21");
    });
}

#[test]
fn nothing_is_batched_after_a_large_transaction_or_a_plain_ack() {
    for is_transacted in [true, false] {
        each(|world| {
            let mut jms = consuming(world, 25, 1000);
            if is_transacted {
                commit(world, &mut jms, 1, 6)
            } else {
                jms.tell(world, ack(Standard, 1, 1))
            }
            jms.events(world);
            jms.fill(world, "q", [26]);
            assert_eq!(jms.events(world), "26");
        });
    }
}

#[test]
fn a_batched_message_returns_in_order_when_its_consumer_closes() {
    each(|world| {
        let mut jms = with_backlog(world);
        jms.ok(world, close_consumer(1));
        assert_eq!(
            peek(world, "q"),
            Vec::from_iter((2..20).map(|n| n.to_string())).join(" ")
        );
    });
}

#[test]
fn a_dead_letter_with_a_duplicate_id_can_be_sent_back() {
    each(|world| {
        world.stomp("").expect(
            world,
            "SEND destination:q _AMQ_DUPL_ID:x persistent:true|order",
            "",
        );
        let worker = world.client("worker");
        let link = world[worker].receiver("q", 1);
        world.run();
        world[worker].reject(link, 0, "app:failed", "bad order");
        world[worker].close();

        let mut reader = Jms::connect(world, "reader");
        reader.ok(world, consume("DLQ", 1));
        let Message {
            producer_id,
            destination,
            message_id,
            ..
        } = message("q", 9);
        let letter = Message {
            producer_id,
            destination,
            message_id,
            transaction_id: local(1),
            ..reader.messages()[0]
        };

        let mut sender = Jms::connect(world, "sender");
        sender.tell(world, txn(Begin, local(1)));
        sender.tell(world, letter);
        sender.ok(world, txn(CommitOnePhase, local(1)));

        assert_eq!(world.queue("q").counters.depth, 1);
    });
}

#[test]
fn a_branch_cannot_acknowledge_a_rolled_back_message_that_the_client_has_skipped() {
    check_skipped_redelivery("5.18.7");
    check_skipped_redelivery("5.16.7");
}

fn check_skipped_redelivery(version: &'static str) {
    let format = WireFormatInfo {
        version: 12,
        provider_name: Some("ActiveMQ".into()),
        provider_version: Some(version.into()),
        ..WireFormatInfo::default()
    };
    let both = MessageAck {
        transaction_id: branch("y"),
        ..ack(Standard, 1, 2)
    };

    for (is_redelivered, left) in [(false, "1* 2*"), (true, "")] {
        each(|world| {
            let mut jms = Jms::dial(world, "c", format);
            jms.ok(world, login("c"));
            jms.fill(world, "q", [1, 2]);
            jms.ok(world, consume("q", 9));
            work(world, &mut jms, branch("x"));
            jms.ok(world, txn(End, branch("x")));
            Jms::connect(world, "recovery").ok(world, txn(Rollback, branch("x")));
            if is_redelivered {
                jms.ok(world, ack(Redelivered, 1, 1));
            }

            jms.tell(world, txn(Begin, branch("y")));
            jms.tell(world, both);
            jms.call(world, txn(End, branch("y")));
            let result = jms.call(world, txn(CommitOnePhase, branch("y")));

            assert_eq!(result == OK, is_redelivered);
            assert_eq!(peek(world, "q"), left);
        });
    }
}
