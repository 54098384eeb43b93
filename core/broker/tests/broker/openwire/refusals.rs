//! Messages that the client hands back as expired, failed or duplicate.

use super::audit::hide;
use super::client::*;
use super::consuming::consuming;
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

#[test]
fn a_message_that_the_resource_adapter_hides_is_delivered_again() {
    each(|world| {
        let mut jms = consuming(world, 1, 9);
        jms.ok(world, poison(1, "Duplicate delivery to ActiveMQSession"));
        assert_eq!(jms.events(world), "1 1");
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

        hide(world, &mut jms, 1);
        assert_eq!(jms.events(world), "1");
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
        assert_ne!(
            jms.messages()[0].message_id.producer_id,
            ids[0].producer_id,
            "the report is durable"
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
