//! The four kinds of subscription, their filters and their ends.

use super::{DURABLE, GLOBAL, NOTHING, PLAIN, Sub, TOPIC, URGENT, publish, topic, unsubscribe};
use crate::permissions::state;
use crate::world::{Msg, each, number};

#[test]
fn a_plain_subscriber_gets_what_is_published_while_it_is_attached() {
    each(|world| {
        world.fill(TOPIC, [0]);
        let writes = world.memory.submitted();
        let [(a, first), (b, second)] = ["a", "b"].map(|client| PLAIN.listen(world, client));

        world.fill(TOPIC, 1..3);
        world.kill(a);
        world.fill(TOPIC, [3]);

        assert_eq!(
            (world[a].numbers(first), world[b].numbers(second)),
            (vec![1, 2], vec![1, 2, 3])
        );
        assert_eq!(PLAIN.take(world, "a"), NOTHING);

        let report = topic(world);
        assert_eq!(
            (
                report.subscriptions,
                report.published_total,
                report.unrouted_total
            ),
            (1, 4, 1)
        );
        assert_eq!(world.memory.submitted(), writes);
    });
}

#[test]
fn a_bare_name_means_a_topic_only_while_no_queue_has_it() {
    each(|world| {
        DURABLE.take(world, "a");
        world.fill("t", [1]);
        assert!(!world.exists("t"));
        assert_eq!(
            Sub {
                capabilities: &["queue"],
                ..PLAIN
            }
            .take(world, "b"),
            NOTHING
        );
        world.fill("t", [2]);
        world.crash(0);
        assert_eq!(
            (DURABLE.take(world, "a"), world.take("t")),
            (vec![1], vec![(2, 0)])
        );
    });
}

#[test]
fn a_durable_subscription_lasts_until_it_is_unsubscribed() {
    each(|world| {
        let (c, link) = DURABLE.listen(world, "a");
        world[c].detach(link, false);
        world.fill(TOPIC, 0..3);
        world.crash(1);
        assert_eq!(
            (DURABLE.take(world, "a"), DURABLE.take(world, "b")),
            (vec![0, 1, 2], vec![])
        );
        world.fill(TOPIC, [3]);
        let c = world.client("a");
        assert_eq!(
            [(); 2].map(|()| unsubscribe(world, c, "s")),
            ["", "amqp:not-found"]
        );
        world.crash(2);
        assert_eq!(
            (DURABLE.take(world, "a"), DURABLE.take(world, "b")),
            (vec![], vec![3])
        );
    });
}

#[test]
fn subscribing_and_unsubscribing_are_answered_when_durable() {
    each(|world| {
        world.fill(TOPIC, []);
        let c = world.client("a");
        world.hold_store();
        let link = DURABLE.attach(world, c, 0);
        assert!(!world[c].links[link].attached);
        world.flush();
        assert_eq!(state(world, c, link), "open");
        world[c].detach(link, true);
        world.run();
        assert_eq!(world[c].links[link].ended, None);
        world.free_store();
        assert_eq!(
            (state(world, c, link), topic(world).subscriptions),
            (String::new(), 0)
        );
    });
}

#[test]
fn other_filters_replace_an_inactive_subscription() {
    each(|world| {
        for changed in [
            Sub {
                topic: "u",
                ..DURABLE
            },
            Sub {
                selector: URGENT,
                ..DURABLE
            },
            Sub {
                no_local: true,
                ..DURABLE
            },
        ] {
            DURABLE.take(world, "a");
            publish(world, [Msg::new(0).priority(9)]);
            assert_eq!(changed.take(world, "a"), NOTHING);

            world.crash(0);
            let c = world.client("a");
            assert_eq!(unsubscribe(world, c, "s"), "");
            assert!(!world.exists("t::a/s"));
        }
    });
}

#[test]
fn sharers_divide_the_messages_and_protect_their_subscription() {
    each(|world| {
        let volatile = Sub {
            name: "s|global-volatile1",
            durable: false,
            ..GLOBAL
        };
        let sharers = [
            (GLOBAL, "a"),
            (
                Sub {
                    name: "s|global2",
                    ..GLOBAL
                },
                "b",
            ),
            (volatile, "c"),
            (volatile, "d"),
        ];
        let sharers = sharers.map(|(sub, client)| sub.listen(world, client));

        world.fill(TOPIC, 0..200);
        for pair in sharers.chunks(2) {
            let shares: Vec<_> = pair
                .iter()
                .map(|(c, link)| world[*c].numbers(*link))
                .collect();
            let mut all = shares.concat();
            all.sort_unstable();
            assert!(all.into_iter().eq(0..200) && shares.iter().all(|share| !share.is_empty()));
        }

        let other = world.client("e");
        for sub in [
            Sub {
                selector: URGENT,
                ..GLOBAL
            },
            Sub {
                topic: "u",
                ..volatile
            },
        ] {
            let link = sub.attach(world, other, 0);
            assert_eq!(state(world, other, link), "amqp:resource-locked");
        }
        assert_eq!(
            unsubscribe(world, other, "s|global"),
            "amqp:resource-locked"
        );

        world[sharers[0].0].detach(sharers[0].1, true);
        world.run();
        sharers.into_iter().for_each(|(c, _)| world.kill(c));
        assert_eq!(
            (
                GLOBAL.take(world, "f").len(),
                volatile.take(world, "f").len()
            ),
            (200, 0)
        );
        assert_eq!(unsubscribe(world, other, "s|global"), "");
    });
}

#[test]
fn a_reconnecting_subscriber_takes_its_subscription_over() {
    each(|world| {
        let (old, link) = DURABLE.listen(world, "a");
        let shared = Sub {
            name: "s|2",
            capabilities: &["topic", "shared"],
            ..DURABLE
        }
        .attach(world, old, 0);
        assert_eq!(state(world, old, shared), "amqp:resource-locked");
        world.fill(TOPIC, 0..2);
        assert_eq!(DURABLE.take(world, "a"), [0, 1]);
        assert_eq!(state(world, old, link), "amqp:link:stolen");
    });
}

#[test]
fn selectors_and_no_local_apply_before_a_message_is_stored() {
    each(|world| {
        let selective = Sub {
            selector: URGENT,
            ..DURABLE
        };
        selective.take(world, "a");
        let (c, link) = Sub {
            no_local: true,
            ..PLAIN
        }
        .listen(world, "b");
        let s = world[c].sender(TOPIC);
        world[c].send(s, number(0));
        publish(world, [Msg::new(1).priority(7), Msg::new(2)]);
        assert_eq!(world.queue("t::a/s").counters.enqueued_total, 1);
        assert_eq!(
            (selective.take(world, "a"), world[c].numbers(link)),
            (vec![1], vec![1, 2])
        );
    });
}

#[test]
fn wildcards_match_earlier_and_later_topics() {
    each(|world| {
        world.fill("topic://a.b", []);
        let cases: [(_, &[u64]); 5] = [
            ("a.*", &[1]),
            ("a.#", &[0, 1, 2]),
            ("a.>", &[0, 1, 2]),
            ("*.*.c", &[2]),
            ("a*", &[3]),
        ];
        for (topic, _) in cases {
            Sub { topic, ..DURABLE }.take(world, topic);
        }

        for (n, name) in (0..).zip(["a", "a.b", "a.b.c", "a*"]) {
            world.fill(&format!("topic://{name}"), [n]);
            world.restart();
        }

        for (topic, expected) in cases {
            assert_eq!(
                Sub { topic, ..DURABLE }.take(world, topic),
                expected,
                "{topic}"
            );
        }

        let c = world.client("c");
        let s = world[c].sender("topic://a.*");
        assert_eq!(state(world, c, s), "amqp:invalid-field");
    });
}

#[test]
fn each_subscription_dead_letters_its_own_copy() {
    each(|world| {
        DURABLE.take(world, "a");
        let rejecting = [DURABLE.listen(world, "b"), PLAIN.listen(world, "c")];
        world.fill(TOPIC, [7]);
        for (c, link) in rejecting {
            world[c].reject(link, 0, "app:bad", "");
            world[c].detach(link, true);
        }
        world.run();
        assert_eq!(
            (world.take("DLQ").len(), DURABLE.take(world, "a")),
            (2, vec![7])
        );
    });
}

#[test]
fn options_in_a_bare_address_do_not_turn_a_topic_into_a_queue() {
    each(|world| {
        DURABLE.take(world, "a");
        let (c, link) = Sub {
            topic: "t?consumer-priority=5",
            capabilities: &[],
            ..PLAIN
        }
        .listen(world, "b");
        world.fill("t", [1]);
        assert!(!world.exists("t"));
        assert_eq!(
            (DURABLE.take(world, "a"), world[c].numbers(link)),
            (vec![1], vec![1])
        );
    });
}
