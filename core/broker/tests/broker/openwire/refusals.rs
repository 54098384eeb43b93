//! Messages that the client hands back as expired, failed or duplicate.

use super::client::*;
use super::consuming::consuming;
use super::failover::reconnect;
use crate::address_settings::declare;
use crate::amqp091::client::Rabbit;
use crate::world::{World, each};
use packhorse_broker::{MessageCommand, Removal};
use packhorse_openwire::TransactionOperation::*;
use packhorse_openwire::*;

#[test]
fn an_expired_or_poison_ack_without_a_first_id_removes_only_the_named_message() {
    for (kind, target) in [(AckKind::Expired, "Expiry"), (AckKind::Poison, "DLQ")] {
        each(|world| {
            let mut jms = consuming(world, 3, 9);
            jms.ok(
                world,
                MessageAck {
                    first_message_id: None,
                    message_count: 1,
                    ..ack(kind, 2, 2)
                },
            );
            jms.close(world);
            assert_eq!([peek(world, "q"), peek(world, target)], ["1 3", "2"]);
        });
    }
}

fn poison(number: i64, text: &'static str) -> MessageAck<'static> {
    let cause = Throwable {
        class: "java.lang.Throwable".into(),
        message: Some(text.into()),
    };
    MessageAck {
        poison_cause: Some(cause),
        ..ack(AckKind::Poison, number, number)
    }
}

fn duplicate(number: i64) -> MessageAck<'static> {
    poison(
        number,
        "Suppressing duplicate delivery on connection, consumer ID:test:1:1",
    )
}

fn roll_back(world: &mut World, jms: &mut Jms) {
    jms.tell(world, txn(Begin, local(1)));
    jms.tell(
        world,
        MessageAck {
            transaction_id: local(1),
            ..ack(AckKind::Standard, 1, 1)
        },
    );
    jms.ok(world, txn(Rollback, local(1)));
}

fn latest_property<'a>(jms: &'a Jms, name: &str) -> Option<Primitive<'a>> {
    jms.messages()
        .last()
        .unwrap()
        .properties()
        .unwrap()
        .get(name)
}

#[test]
fn a_queue_with_a_redelivery_delay_retries_what_the_client_gives_up() {
    for is_transacted in [false, true] {
        each(|world| {
            declare(world, "q", "redelivery_delay_ms=2000 max_deliveries=3");
            let mut jms = consuming(world, 1, 9);
            assert_eq!(jms.events(world), "1");

            for expected in ["1*", "1**", ""] {
                if is_transacted {
                    roll_back(world, &mut jms);
                }
                jms.ok(world, poison(1, "bad order"));
                world.pass(1_990);
                assert_eq!(jms.events(world), "");

                world.pass(20);
                assert_eq!(jms.events(world), expected);
                assert_eq!(
                    latest_property(&jms, "redeliveryDelay"),
                    Some(Primitive::Long(2000))
                );
            }

            jms.ok(
                world,
                ConsumerInfo {
                    consumer_id: consumer(2),
                    ..consume("DLQ", 1)
                },
            );
            assert_eq!(
                latest_property(&jms, "dlqDeliveryFailureCause"),
                Some(Primitive::String("bad order".into()))
            );
        });
    }
}

#[test]
fn the_redelivery_delay_applies_when_a_consumer_ends_after_a_rollback() {
    for end in [Jms::close, Jms::cut] {
        each(|world| {
            declare(world, "q", "redelivery_delay_ms=2000");
            let mut jms = consuming(world, 2, 9);
            roll_back(world, &mut jms);
            end(&mut jms, world);
            world.pass(1_990);
            assert_eq!(peek(world, "q").trim_end_matches('*'), "2");
            world.pass(20);
            assert_eq!(peek(world, "q").trim_end_matches('*'), "1* 2");
        });
    }
}

#[test]
fn the_clients_limit_is_lifted_only_for_a_message_that_never_failed() {
    each(|world| {
        let first = consuming(world, 1, 9);
        assert_eq!(latest_property(&first, "redeliveryDelay"), None);
        world.crash(1);
        let mut jms = consuming(world, 0, 9);
        assert_eq!(jms.events(world), "1*");
        assert_eq!(
            latest_property(&jms, "redeliveryDelay"),
            Some(Primitive::Long(0))
        );
        roll_back(world, &mut jms);
        jms.close(world);
        let mut jms = consuming(world, 0, 9);
        assert_eq!(jms.events(world), "1**");
        assert_eq!(latest_property(&jms, "redeliveryDelay"), None);
    });
}

/// A failover client acknowledges message 1 with `kind`, and after a restart reports message 2 as a
/// duplicate.
fn report_after_restart(kind: Option<AckKind>, left: &str) {
    for is_orderly in [true, false] {
        each(|world| {
            let mut jms = reconnect(world);
            jms.fill(world, "q", 1..=3);
            jms.ok(world, consume("q", 9));
            if let Some(kind) = kind {
                jms.ok(world, ack(kind, 1, 1));
            }
            if is_orderly {
                world.stop();
                world.pass(3_000);
            }
            world.crash(1);
            let mut jms = reconnect(world);
            jms.ok(world, consume("q", 9));
            jms.ok(world, duplicate(2));
            jms.close(world);
            assert_eq!([peek(world, "q"), peek(world, "DLQ")], [left, ""]);
        });
    }
}

#[test]
fn a_duplicate_report_after_a_restart_is_an_acknowledgement() {
    report_after_restart(Some(AckKind::Standard), "3*");
}

#[test]
fn a_duplicate_report_does_not_remove_a_message_that_the_application_may_still_hold() {
    report_after_restart(Some(AckKind::Individual), "2* 3*");
    report_after_restart(None, "1* 2* 3*");
}

#[test]
fn a_duplicate_report_after_a_cut_counts_only_once_the_session_is_known_to_use_standard_acks() {
    for (kind, left) in [(AckKind::Standard, "3*"), (AckKind::Individual, "1* 3*")] {
        each(|world| {
            consuming(world, 3, 9).cut(world);
            let mut jms = reconnect(world);
            jms.ok(world, consume("q", 9));
            jms.ok(world, duplicate(1));
            jms.ok(world, ack(kind, 2, 2));
            jms.close(world);
            assert_eq!([peek(world, "q"), peek(world, "DLQ")], [left, ""]);
        });
    }
}

#[test]
fn a_message_that_a_transacted_session_hides_is_delivered_again() {
    for (first, left) in [(1, "2"), (3, "1 2")] {
        each(|world| {
            consuming(world, 3, 9).cut(world);
            let mut jms = reconnect(world);
            jms.ok(world, consume("q", 9));
            assert_eq!(jms.events(world), "1* 2* 3*");

            jms.ok(world, duplicate(2));
            jms.tell(world, txn(Begin, local(1)));
            jms.tell(
                world,
                MessageAck {
                    transaction_id: local(1),
                    ..ack(AckKind::Standard, first, 3)
                },
            );
            jms.ok(world, txn(CommitOnePhase, local(1)));

            assert_eq!(jms.events(world), "2*");
            let ids: Vec<_> = jms
                .messages()
                .iter()
                .map(|message| message.message_id)
                .collect();
            assert_eq!(ids[3].to_string(), ids[1].to_string());
            assert_ne!(
                ids[3].producer_id, ids[1].producer_id,
                "the client does not know the new number"
            );

            jms.close(world);
            assert_eq!(peek(world, "q").replace('*', ""), left);
        });
    }
}

#[test]
fn a_hidden_message_that_a_transaction_acknowledges_survives_its_rollback() {
    each(|world| {
        consuming(world, 1, 9).cut(world);
        let mut jms = reconnect(world);
        jms.ok(world, consume("q", 9));
        jms.ok(world, poison(1, "Duplicate delivery to ActiveMQSession"));
        roll_back(world, &mut jms);
        jms.close(world);
        assert_eq!(peek(world, "q"), "1**");
    });
}

#[test]
fn a_retried_message_that_the_client_remembers_is_delivered_under_a_new_number() {
    each(|world| {
        let mut jms = consuming(world, 1, 9);
        jms.ok(world, ack(AckKind::Expired, 1, 1));

        let removal = Removal::Retry {
            to: "q".into(),
            edited: None,
        };
        let retry = MessageCommand::Remove {
            queue: world.queue("Expiry").id,
            sequences: vec![1],
            removal,
        };
        world.ask(crate::repair::on("Expiry", retry));
        assert_eq!(jms.events(world), "1 1");

        jms.ok(world, duplicate(1));
        assert_eq!(jms.events(world), "2");
        let ids: Vec<_> = jms
            .messages()
            .iter()
            .map(|message| message.message_id)
            .collect();
        assert_eq!(
            ids[2].to_string(),
            ids[0].to_string(),
            "the application sees the same id"
        );
        assert_ne!(ids[2].producer_id, ids[0].producer_id);

        world.crash(1);
        let jms = consuming(world, 0, 9);
        assert_eq!(
            jms.messages()[0].message_id.producer_id,
            ids[2].producer_id,
            "the new number is durable"
        );
        assert_eq!(peek(world, "DLQ"), "");
    });
}

#[test]
fn a_queue_of_amqp091_lifts_the_clients_limit_and_keeps_what_the_client_gives_up() {
    each(|world| {
        let mut rabbit = Rabbit::connect(world);
        rabbit.expect(world, "queue q", "");
        let mut jms = consuming(world, 1, 9);
        roll_back(world, &mut jms);
        jms.close(world);

        let mut jms = consuming(world, 0, 9);
        assert_eq!(jms.events(world), "1*");
        assert_eq!(
            latest_property(&jms, "redeliveryDelay"),
            Some(Primitive::Long(0))
        );

        jms.ok(world, poison(1, "bad order"));
        world.pass(1_000);
        assert_eq!(["q", "DLQ"].map(|queue| world.counts(queue).0), [0, 1]);
    });
}
