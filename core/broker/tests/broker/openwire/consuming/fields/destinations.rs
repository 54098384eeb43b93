//! The topic, original destination and reply address that each protocol sees.

use super::{
    ALL, Sent, Via, amqp_message, browse, check, check_browsers, for_each_sender, send, send_amqp,
    subscribe,
};
use crate::openwire::client::*;
use crate::world::{World, in_one};
use packhorse_amqp10::codec::{
    Attach, AttachTarget, Outcome, Properties, Role, Source, Symbols, Target,
};
use packhorse_openwire::ConsumerInfo;

#[test]
fn a_wildcard_subscriber_sees_the_topic_of_each_message() {
    for_each_sender(|world, from| {
        let selector = |to| {
            if to == Via::Stomp {
                ""
            } else {
                "JMSDestination = 'topic://t.eu'"
            }
        };
        let readers = ALL.map(|to| subscribe(world, to, "topic://t.>", false, selector(to)));

        assert!(send(
            world,
            from,
            Sent {
                to: "topic://t.eu",
                ..Sent::default()
            }
        ));

        for (to, reader) in ALL.into_iter().zip(readers) {
            let expected = if to == Via::Amqp {
                ("topic", "t.eu")
            } else {
                ("destination", "topic://t.eu")
            };
            check(&reader(world), &[expected], &format!("{from:?} to {to:?}"));
        }
    });
}

fn subscribe_durably(world: &mut World, topic: &str) -> Jms {
    let mut jms = Jms::connect(world, "durable");
    jms.ok(
        world,
        ConsumerInfo {
            subscription_name: Some("all".into()),
            ..consume(topic, 10)
        },
    );
    jms
}

#[test]
fn the_topic_survives_a_restart_and_overrides_a_wrong_to() {
    in_one(
        |_| {},
        |world| {
            subscribe_durably(world, "topic://t.>").close(world);
            let wrong = amqp_message(
                Sent::default(),
                Properties {
                    to: Some("t.us"),
                    ..Properties::default()
                },
            );
            assert!(send_amqp(world, "topic://t.eu", wrong));
            assert!(send_amqp(
                world,
                "topic://t.uk",
                crate::world::Msg::new(1).length(1_100_000).bytes()
            ));

            world.crash(1);
            let mut jms = subscribe_durably(world, "topic://t.>");
            world.pass(0);
            jms.events(world);

            let topics: Vec<_> = jms
                .messages()
                .iter()
                .map(|message| message.destination.to_string())
                .collect();
            assert_eq!(topics, ["topic://t.eu", "topic://t.uk"]);
        },
    );
}

#[test]
fn a_dead_letter_names_its_cause_and_the_queue_or_topic_that_it_was_sent_to() {
    for (to, subscription) in [
        ("queue://q", None),
        ("topic://t", Some("topic://t")),
        ("topic://t.eu", Some("topic://t.>")),
    ] {
        for_each_sender(|world, from| {
            if let Some(topic) = subscription {
                subscribe_durably(world, topic).close(world);
            }
            let expiration = world.now.wall_ms + 1000;
            assert!(send(
                world,
                from,
                Sent {
                    to,
                    expiration,
                    ..Sent::default()
                }
            ));
            world.pass(5000);

            check_browsers(
                world,
                "Expiry",
                &[
                    ("dlqDeliveryFailureCause", "'expired'"),
                    ("JMSExpiration", "0"),
                ],
                from,
            );

            let expected = [
                ("original-destination", to),
                ("originalExpiration", &expiration.to_string()),
            ];
            for via in [Via::OpenWire, Via::Stomp] {
                check(
                    &browse(world, via, "Expiry", ""),
                    &expected,
                    &format!("{from:?} to {via:?}"),
                );
            }

            let selector = format!(
                "dlqDeliveryFailureCause IS NOT NULL AND originalExpiration = {expiration} AND JMSDestination = '{to}' \
                 AND \"x-opt-packhorse-reason\" = 'expired'"
            );
            assert_eq!(
                browse(world, Via::Amqp, "Expiry", &selector).len(),
                1,
                "{from:?} to {to}"
            );
        });
    }
}

#[test]
fn a_jms_client_over_amqp_gets_a_reply_topic_without_a_prefix() {
    for_each_sender(|world, from| {
        assert!(send(
            world,
            from,
            Sent {
                to: "q",
                has_headers: true,
                ..Sent::default()
            }
        ));

        let capabilities = Symbols::one("queue");
        let default_outcome = Some(Outcome::Released);
        let source = Some(Source {
            address: Some("q"),
            capabilities,
            default_outcome,
            ..Source::default()
        });
        let client = world.client("jms");
        let target = Some(AttachTarget::Target(Target::default()));

        let link = world[client].attach(
            0,
            &Attach {
                name: "r",
                role: Role::Receiver,
                source,
                target,
                ..Attach::default()
            },
        );
        world[client].credit(link, 1);
        world.run();

        assert_eq!(
            world[client].links[link].got[0]
                .view()
                .properties()
                .reply_to,
            Some("t.a"),
            "{from:?}"
        );
    });
}
