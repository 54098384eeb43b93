//! Selectors on consumers and browsers.

use super::{attach, described, select, send, tagged};
use crate::world::{C, Msg, World, each, each_with};
use packhorse_amqp10::codec::{MessageId, Properties, Source};

/// Selectors for the same messages, with and without an index.
const ONES: [&str; 2] = ["x = 1", "x BETWEEN 1 AND 1"];

fn browse(world: &mut World, c: C, selector: &str) -> Vec<u64> {
    let source = Source {
        address: Some("q"),
        distribution_mode: Some("copy"),
        ..Source::default()
    };
    let link = attach(world, c, source, selector, None, 100);
    world[c].drain(link);
    world.run();
    assert_eq!(world[c].links[link].drained, 1, "{selector}");
    world[c].detach(link, true);
    world[c].numbers(link)
}

#[test]
fn a_consumer_gets_its_matches_in_order_and_the_rest_stays() {
    for selector in ONES {
        each(|world| {
            send(
                world,
                (0..6)
                    .map(|n| tagged(n, n % 2))
                    .chain([tagged(6, 1).priority(9), Msg::new(7)]),
            );
            let c = world.client("c");
            let r = select(world, c, selector, 100);
            assert!(
                world[c].links[r].answer.contains(selector),
                "the reply names the filter"
            );
            send(world, [tagged(8, 0), tagged(9, 1).durable(false)]);
            assert_eq!(world[c].numbers(r), [6, 1, 3, 5, 9]);
            assert_eq!(world.take("q"), [0, 2, 4, 7, 8].map(|n| (n, 0)));
        });
    }
}

#[test]
fn a_syntax_error_refuses_the_link_and_names_its_position() {
    each(|world| {
        let c = world.client("c");
        let r = select(world, c, "x = = 1", 1);
        assert_eq!(
            world[c].links[r].ended.as_deref(),
            Some("amqp:invalid-field")
        );
        assert!(
            world[c].links[r].why.contains("position 5"),
            "{}",
            world[c].links[r].why
        );
        assert!(!world.exists("q"));
    });
}

#[test]
fn headers_have_the_values_that_a_jms_consumer_sees() {
    let ids = |id| Properties {
        message_id: Some(id),
        correlation_id: Some(id),
        ..Properties::default()
    };
    let others = Properties {
        subject: Some("order"),
        creation_time: Some(77),
        group_id: Some("g"),
        group_sequence: Some(3),
        ..Properties::default()
    };

    let cases = [
        (
            ids(MessageId::String("ID:a")),
            "JMSMessageID = 'ID:a' AND JMSCorrelationID = 'ID:a'",
        ),
        (
            ids(MessageId::String("b")),
            "JMSMessageID = 'ID:AMQP_NO_PREFIX:b' AND JMSCorrelationID = 'b'",
        ),
        (
            ids(MessageId::Ulong(7)),
            "JMSCorrelationID = 'ID:AMQP_ULONG:7'",
        ),
        (
            ids(MessageId::String("ID:AMQP_ULONG:7")),
            "JMSMessageID = 'ID:AMQP_STRING:ID:AMQP_ULONG:7'",
        ),
        (
            ids(MessageId::Binary(&[0xab, 1])),
            "JMSMessageID = 'ID:AMQP_BINARY:AB01'",
        ),
        (
            ids(MessageId::Uuid([0x0a; 16])),
            "JMSMessageID = 'ID:AMQP_UUID:0a0a0a0a-0a0a-0a0a-0a0a-0a0a0a0a0a0a'",
        ),
        (
            others,
            "JMSType = 'order' AND JMSTimestamp = 77 AND JMSXGroupID = 'g' AND JMSXGroupSeq = 3",
        ),
    ];

    each(|world| {
        send(
            world,
            (0..)
                .zip(cases)
                .map(|(n, (properties, _))| described(n, 0, properties)),
        );
        send(world, [Msg::new(9).durable(false).priority(200)]);

        let c = world.client("c");
        for (n, (_, selector)) in (0..).zip(cases) {
            assert_eq!(browse(world, c, selector), [n], "{selector}");
        }
        assert_eq!(
            browse(
                world,
                c,
                "JMSDeliveryMode = 'NON_PERSISTENT' AND JMSPriority = 9 AND x IS NULL"
            ),
            [9]
        );
    });
}

#[test]
fn a_returned_message_is_matched_again_with_its_new_delivery_count() {
    each(|world| {
        let c = world.client("c");
        let [second, first] =
            ["JMSXDeliveryCount = 2", "NOT JMSRedelivered"].map(|text| select(world, c, text, 9));
        send(world, [Msg::new(1)]);
        world[c].modify(first, 0, true, false, &[]);
        world.run();
        assert_eq!(
            [world[c].numbers(first), world[c].numbers(second)],
            [[1], [1]]
        );
    });
}

#[test]
fn a_drain_waits_for_a_match_behind_bodies_that_are_not_in_memory() {
    for selector in ONES {
        each_with(
            |config| config.memory_bytes = 64 << 10,
            |world| {
                send(
                    world,
                    (0..600).map(|n| tagged(n, u64::from(n == 599)).length(200)),
                );
                world.restart();
                let c = world.client("c");
                assert_eq!(browse(world, c, selector), [599]);
                let r = select(world, c, selector, 0);
                world[c].credit(r, 5);
                world[c].drain(r);
                world.run();
                assert_eq!(
                    (world[c].numbers(r), world[c].links[r].drained),
                    (vec![599], 1)
                );
            },
        );
    }
}

#[test]
fn large_messages_are_selected_by_the_start_of_their_files() {
    let subject = "s".repeat(40_000);
    crate::world::in_one(
        |_| {},
        |world| {
            let long = described(
                3,
                1,
                Properties {
                    subject: Some(&subject),
                    ..Properties::default()
                },
            );
            send(
                world,
                [tagged(1, 0), tagged(2, 1), long].map(|message| message.length(1_200_000)),
            );

            for selector in ONES {
                let c = world.client("c");
                let r = select(world, c, selector, 9);
                assert_eq!(world[c].numbers(r), [2, 3]);
                world.restart();
            }

            let c = world.client("c");
            assert_eq!(browse(world, c, "x = 0"), [1]);
        },
    );
}

#[test]
fn an_unreadable_large_message_is_set_aside() {
    crate::world::in_one(
        |_| {},
        |world| {
            world.errors_expected = true;
            send(world, [tagged(1, 1).length(1_200_000), tagged(2, 1)]);
            world.memory.cut_large_files(3);
            let c = world.client("c");
            let r = select(world, c, "x = 1", 9);
            assert_eq!(
                (world[c].numbers(r), world.queue("q").counters.damaged),
                (vec![2], 1)
            );
        },
    );
}
