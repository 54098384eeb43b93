//! Which messages a destination stands for.

use super::client::*;
use crate::world::{World, each};
use packhorse_openwire::*;

#[test]
fn a_browser_of_any_protocol_sees_what_a_consumer_has_prefetched() {
    each(|world| {
        let (mut idle, mut browser) = (Jms::connect(world, "idle"), Jms::connect(world, "browser"));
        idle.fill(world, "q", 1..=5);
        idle.ok(world, consume("q", 10));
        assert_eq!(idle.events(world), "1 2 3 4 5");
        idle.ok(world, ack(AckKind::Individual, 2, 2));
        browser.ok(
            world,
            ConsumerInfo {
                browser: true,
                ..consume("q", 10)
            },
        );
        assert_eq!(browser.events(world), "1 3 4 5 end");
        assert_eq!(
            world
                .stomp("")
                .exchange(world, "SUBSCRIBE id:0 destination:q browser:true")
                .len(),
            4 + 1
        );
        assert_eq!(
            (idle.events(world), world.queue("q").counters.acquired),
            (String::new(), 4)
        );
    });
}

#[test]
fn requests_to_the_services_of_artemis_are_refused_by_name() {
    each(|world| {
        let mut jms = Jms::connect(world, "c");
        for (to, text) in [
            ("topic://activemq.notifications", "Artemis"),
            ("q,activemq.management", "Artemis"),
        ] {
            let info = ProducerInfo {
                producer_id: producer(2),
                destination: Some(destination(to)),
                ..ProducerInfo::default()
            };
            for command in [Command::from(info), message(to, 1).into()] {
                assert_eq!(jms.call(world, command), FAILED);
                assert!(jms.error.contains(text), "{}", jms.error);
            }
        }
        assert!(!world.exists("q"));
    });
}

#[test]
fn overlapping_members_of_a_composite_deliver_one_copy() {
    for subscription_name in [None, Some("s".into())] {
        each(|world| {
            let subscribe = |topics| ConsumerInfo {
                subscription_name,
                ..consume(topics, 99)
            };
            let publish = |world: &mut World, first: i64| {
                let mut jms = Jms::connect(world, "publisher");
                for (topic, number) in ["topic://t.a.b", "topic://t.a.x", "topic://t.x.b"]
                    .into_iter()
                    .zip(first..)
                {
                    jms.fill(world, topic, [number]);
                }
                jms.close(world);
            };
            let received = |world: &mut World, jms: &mut Jms| {
                let mut numbers: Vec<_> = jms
                    .events(world)
                    .split_whitespace()
                    .map(String::from)
                    .collect();
                numbers.sort();
                numbers.join(" ")
            };
            let mut jms = Jms::connect(world, "c");
            jms.ok(world, subscribe("topic://t.a.*,t.*.b"));
            publish(world, 1);
            assert_eq!(received(world, &mut jms), "1 2 3");
            (1..=3).for_each(|number| jms.ok(world, ack(AckKind::Individual, number, number)));
            jms.close(world);
            if subscription_name.is_none() {
                return;
            }
            world.restart();
            publish(world, 4);
            let mut jms = Jms::connect(world, "c");
            jms.ok(world, subscribe("topic://t.a.*,t.*.b"));
            assert_eq!(received(world, &mut jms), "4 5 6");
            (4..=6).for_each(|number| jms.ok(world, ack(AckKind::Individual, number, number)));
            jms.ok(world, close_consumer(-1));
            jms.ok(world, subscribe("topic://t.a.*,t.*.c"));
            publish(world, 7);
            assert_eq!(received(world, &mut jms), "7 8");
        });
    }
}
