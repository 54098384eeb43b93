//! Acks, credit, closing, pulling and browsing.

mod fields;
mod large;

use super::client::*;
use crate::world::{World, each, each_with};
use packhorse_openwire::AckKind::*;
use packhorse_openwire::*;

/// Returns a client with consumer 1 on the queue `q`, which has the messages 1 to `count`.
pub(super) fn consuming(world: &mut World, count: i64, prefetch: i32) -> Jms {
    let mut jms = Jms::connect(world, "c");
    jms.fill(world, "q", 1..=count);
    jms.ok(world, consume("q", prefetch));
    jms
}

pub(super) fn pull(timeout: i64) -> MessagePull<'static> {
    MessagePull {
        consumer_id: consumer(1),
        timeout,
        ..MessagePull::default()
    }
}

#[test]
fn acks_cover_a_range_one_message_or_everything_up_to_it() {
    each(|world| {
        let mut jms = consuming(world, 9, 10);
        jms.tell(world, ack(Standard, 4, 5));
        jms.tell(world, ack(Individual, 1, 7));
        jms.tell(world, ack(Unmatched, 9, 9));
        jms.tell(
            world,
            MessageAck {
                first_message_id: None,
                ..ack(Standard, 0, 2)
            },
        );
        jms.tell(world, ack(Standard, 3, 99));
        jms.close(world);
        world.crash(1);
        assert_eq!(peek(world, "q").replace('*', ""), "3 6 8");
    });
}

/// Covers ARTEMIS-2641 and ARTEMIS-3646.
#[test]
fn each_delivery_returns_its_credit_once() {
    each(|world| {
        let mut jms = consuming(world, 9, 2);
        assert_eq!(jms.events(world), "1 2");

        for (kind, last, expected) in [
            (Delivered, 1, "3"),
            (Delivered, 1, ""),
            (Redelivered, 1, ""),
            (Standard, 2, "4"),
            (Standard, 2, ""),
            (Poison, 4, "5 6"),
        ] {
            jms.tell(
                world,
                MessageAck {
                    message_count: 100,
                    ..ack(kind, 1, last)
                },
            );
            assert_eq!(jms.events(world), expected, "{kind:?} {last}");
        }

        jms.tell(
            world,
            ConsumerControl {
                consumer_id: consumer(1),
                prefetch: 3,
                ..ConsumerControl::default()
            },
        );
        assert_eq!(jms.events(world), "7");
    });
}

#[test]
fn a_poison_ack_dead_letters_with_its_cause() {
    each(|world| {
        let mut jms = consuming(world, 1, 1);
        let poison_cause = Some(Throwable {
            class: "some.Class".into(),
            message: Some("bad order".into()),
        });
        jms.ok(
            world,
            MessageAck {
                poison_cause,
                ..ack(Poison, 1, 1)
            },
        );

        jms.ok(
            world,
            ConsumerInfo {
                consumer_id: consumer(2),
                ..consume("DLQ", 1)
            },
        );

        let letter = jms.messages()[1];
        assert_eq!(
            (letter.destination, letter.original_destination),
            (destination("DLQ"), Some(destination("q")))
        );
        assert_eq!(
            letter.properties().unwrap().get("dlqDeliveryFailureCause"),
            Some(Primitive::String("bad order".into()))
        );
    });
}

/// Covers ARTEMIS-1317.
#[test]
fn an_expired_ack_expires_even_if_the_clients_clock_is_ahead() {
    each(|world| {
        let mut jms = consuming(world, 0, 1);
        jms.ok(
            world,
            Message {
                expiration: world.now.wall_ms + 60_000,
                ..message("q", 1)
            },
        );
        jms.fill(world, "q", [2]);
        jms.ok(world, ack(Expired, 1, 1));
        assert_eq!(
            (
                jms.events(world).as_str(),
                world.queue("q").counters.expired_total
            ),
            ("1 2", 1)
        );
    });
}

/// Covers ARTEMIS-4418 and ARTEMIS-2378.
#[test]
fn a_close_flags_only_what_the_application_saw() {
    let parents = [
        ObjectId::Session(SessionId {
            value: 1,
            ..SessionId::default()
        }),
        ObjectId::default(),
    ];

    for object_id in [ObjectId::Consumer(consumer(1))].into_iter().chain(parents) {
        for (last_delivered_sequence_id, expected) in
            [(2, "1* 2* 3"), (-1, "1 2 3"), (-2, "1* 2* 3*")]
        {
            each(|world| {
                let mut jms = consuming(world, 3, 10);
                assert!(
                    jms.messages()
                        .iter()
                        .map(|message| message.message_id.broker_sequence_id)
                        .eq(1..=3)
                );

                jms.ok(
                    world,
                    RemoveInfo {
                        object_id,
                        last_delivered_sequence_id,
                    },
                );
                assert_eq!(peek(world, "q"), expected);
            });
        }
    }
}

#[test]
fn a_lost_connection_uses_attempts_only_of_the_seen_messages_or_the_oldest() {
    for (seen, expected) in [(2, "1* 3*"), (99, "2* 3*")] {
        each_with(
            |config| config.delivery_limit = 1,
            |world| {
                let mut jms = consuming(world, 3, 10);
                jms.tell(world, ack(Delivered, seen, seen));
                jms.cut(world);
                assert_eq!(peek(world, "q"), expected);
            },
        );
    }
}

/// Covers ARTEMIS-3110.
#[test]
fn a_pull_gets_one_message_or_an_empty_dispatch() {
    for from in ["q", "q,other"] {
        each(|world| {
            let mut jms = Jms::connect(world, "c");
            jms.fill(world, "q", [1, 2]);
            world.restart();

            let mut jms = Jms::connect(world, "c");
            jms.ok(world, consume(from, 0));
            for (timeout, expected) in [(-1, "1"), (50, "2"), (-1, "end"), (50, "")] {
                jms.tell(world, pull(timeout));
                assert_eq!(jms.events(world), expected);
            }

            world.pass(50);
            jms.fill(world, "q", [3]);
            assert_eq!(
                (jms.events(world).as_str(), world.counts("q").0),
                ("end", 1),
                "the credit is withdrawn"
            );

            jms.ok(world, pull(0));
            jms.ok(world, pull(0));
            world.pass(60_000);
            jms.fill(world, "q", [4, 5]);
            assert_eq!(jms.events(world), "3 4");
        });
    }
}

#[test]
fn a_pull_continues_when_the_client_suppresses_its_answer_as_a_duplicate() {
    let known_to_transaction = |jms: &Jms, number| MessageAck {
        first_message_id: None,
        ..jms.ack(Delivered, number, number)
    };

    each(|world| {
        consuming(world, 3, 9).cut(world);
        let mut jms = consuming(world, 0, 0);
        jms.tell(world, pull(1000));
        assert_eq!(jms.events(world), "1*");

        super::audit::hide(world, &mut jms, 1);
        assert_eq!(jms.events(world), "1*");

        for (ack, expected) in [
            (known_to_transaction(&jms, 1), "2*"),
            (ack(Delivered, 2, 2), ""),
            (ack(Poison, 2, 2), ""),
        ] {
            jms.tell(world, ack);
            assert_eq!(jms.events(world), expected);
        }

        jms.tell(world, pull(1000));
        assert_eq!(jms.events(world), "3*");
        world.pass(600);
        jms.tell(world, known_to_transaction(&jms, 3));
        assert_eq!(jms.events(world), "");

        world.pass(400);
        assert_eq!(jms.events(world), "end", "the pull keeps its deadline");
    });
}

#[test]
fn a_crash_flags_only_pulled_messages_unless_they_were_pulled_quickly() {
    for (pause_ms, flagged) in [(50, 25), (0, 30)] {
        each(|world| {
            let mut jms = consuming(world, 30, 0);
            world.hold_store();
            jms.tell(world, pull(-1));
            assert_eq!(jms.events(world), "", "the mark must be durable first");
            world.free_store();
            for _ in 1..25 {
                world.pass(pause_ms);
                jms.ok(world, pull(-1));
            }
            assert_eq!(jms.messages().len(), 25);
            world.crash(1);
            let expected: Vec<_> = (1..=30)
                .map(|n| format!("{n}{}", if n <= flagged { "*" } else { "" }))
                .collect();
            assert_eq!(peek(world, "q"), expected.join(" "));
        });
    }
}

/// Covers ARTEMIS-2650.
#[test]
fn a_browser_consumes_nothing_and_ends_with_an_empty_dispatch() {
    each(|world| {
        let mut jms = Jms::connect(world, "c");
        jms.fill(world, "q", 1..=4);

        jms.ok(
            world,
            ConsumerInfo {
                browser: true,
                ..consume("q", 2)
            },
        );
        for (last, expected) in [(2, "1 2"), (4, "3 4"), (4, "end"), (4, "")] {
            assert_eq!(jms.events(world), expected);
            jms.ok(
                world,
                MessageAck {
                    transaction_id: local(1),
                    ..ack(Standard, last - 1, last)
                },
            );
        }

        jms.tell(world, close_consumer(4));
        jms.ok(
            world,
            ConsumerInfo {
                browser: true,
                ..consume("q", 0)
            },
        );
        (0..5).for_each(|_| jms.ok(world, pull(-1)));
        assert_eq!(
            [jms.events(world), peek(world, "q")],
            ["1 2 3 4 end", "1 2 3 4"]
        );
    });
}

#[test]
fn a_client_that_does_not_read_gets_everything_later_and_is_still_heard() {
    for browser in [false, true] {
        each_with(
            |config| config.max_output_bytes = 64 << 10,
            |world| {
                let mut jms = Jms::connect(world, "c");
                (1..=600).for_each(|number| {
                    jms.tell(
                        world,
                        Message {
                            content: Some(&[7; 1000]),
                            ..message("q", number)
                        },
                    )
                });
                world.run();

                world.pipes[jms.pipe].room = 0;
                jms.tell(
                    world,
                    ConsumerInfo {
                        browser,
                        ..consume("q", 1000)
                    },
                );
                world.run();
                assert!(world.counts("q").1 < 200 && !world.pipes[jms.pipe].paused);

                world.pipes[jms.pipe].room = usize::MAX;
                let expected: Vec<_> = (1..=600)
                    .map(|number| number.to_string())
                    .chain(browser.then(|| "end".into()))
                    .collect();
                assert_eq!(jms.events(world), expected.join(" "));
            },
        );
    }
}

/// Covers ARTEMIS-3916.
#[test]
fn selectors_priorities_and_exclusivity_choose_the_consumer() {
    let selective = ConsumerInfo {
        selector: Some("JMSType = 'a'".into()),
        priority: 1,
        ..consume("q", 9)
    };

    for (info, expected) in [
        (selective, ["2", "1 3"]),
        (
            ConsumerInfo {
                exclusive: true,
                ..consume("q", 9)
            },
            ["", "1 2 3"],
        ),
    ] {
        each(|world| {
            let mut plain = consuming(world, 0, 9);
            let mut special = Jms::connect(world, "d");
            special.ok(world, info);

            for (number, kind) in [(1, "a"), (2, "b"), (3, "a")] {
                plain.ok(
                    world,
                    Message {
                        jms_type: Some(kind.into()),
                        ..message("q", number)
                    },
                );
            }
            assert_eq!([plain.events(world), special.events(world)], expected);
        });
    }
}

#[test]
fn a_consumers_first_message_of_a_group_is_flagged() {
    each(|world| {
        let mut producer = Jms::connect(world, "p");
        for (number, (group, group_sequence)) in
            (1..).zip([("a", 0), ("b", 0), ("a", 0), ("a", -1), ("a", 0)])
        {
            producer.ok(
                world,
                Message {
                    group_id: Some(group.into()),
                    group_sequence,
                    ..message("q", number)
                },
            );
        }
        producer.ok(
            world,
            Message {
                group_first_for_consumer: true,
                ..message("q", 6)
            },
        );

        for name in ["first", "successor"] {
            let mut jms = Jms::connect(world, name);
            jms.ok(world, consume("q", 9));
            jms.close(world);

            let flags: Vec<_> = jms
                .messages()
                .iter()
                .map(|message| message.group_first_for_consumer)
                .collect();
            assert_eq!(flags, [true, true, false, false, true, false]);
        }
    });
}
