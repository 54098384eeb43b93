//! Dead-letter and expiry queues that policies name, and one of them for each queue.

use super::{ask, deletion, reject, set, show};
use crate::address_settings::set_rules;
use crate::amqp091::client::Rabbit;
use crate::amqp091::virtual_hosts::put_host;
use crate::world::each;
use packhorse_broker::Options;

const PER_QUEUE: &str = "dead_letter=DLQ.{queue} expiry={queue}.expired ttl_ms=1000";

#[test]
fn a_rule_or_a_policy_gives_each_queue_its_own_targets() {
    for is_policy in [false, true] {
        each(|world| {
            world.ask(put_host("h", None));
            if is_policy {
                set(world, &format!("p # vhost=h {PER_QUEUE}"));
            } else {
                set_rules(world, &[("#", PER_QUEUE)]);
            }

            let mut c = Rabbit::enter(world, "guest", "h", "");
            c.expect(world, "queue a; queue b; queue c; send - c late", "");
            reject(world, &mut c, "a", "x");
            reject(world, &mut c, "b", "y");
            c.expect(world, "delete a", "");

            // The pattern matches the targets too, but their messages do not expire.
            world.pass(5_000);
            c.drain(world, "DLQ.a", "x");
            c.drain(world, "DLQ.b", "y");
            c.drain(world, "c.expired", "late");
        });
    }
}

#[test]
fn a_queue_whose_target_would_have_too_long_a_name_uses_the_default() {
    each(|world| {
        set(world, &format!("p # {PER_QUEUE}"));
        let long = "q".repeat(254);
        let mut c = Rabbit::connect(world);
        c.expect(world, &format!("queue {long}"), "");

        reject(world, &mut c, &long, "x");
        c.drain(world, "DLQ", "x");
    });
}

#[test]
fn an_existing_queue_keeps_dead_letters_only_while_a_policy_names_it() {
    for target in ["dead.q", "dead.{queue}"] {
        each(|world| {
            let mut c = Rabbit::connect(world);
            c.expect(world, "queue q; queue dead.q x-max-length=1", "");
            set(world, &format!("p q dead_letter={target}"));
            let shown = show(world, "q").policy.queue.dead_letter.unwrap();
            assert_eq!(shown.as_str(), "dead.q");

            reject(world, &mut c, "q", "a");
            reject(world, &mut c, "q", "b");
            c.drain(world, "dead.q", "a b");

            ask(world, deletion("p"));
            c.expect(world, "send - dead.q c d", "");
            c.drain(world, "dead.q", "d");
        });
    }
}

#[test]
fn only_the_target_of_an_existing_queue_may_exceed_the_limit_on_queues() {
    each(|world| {
        let options = Options {
            max_queues: 1,
            ..Options::default()
        };
        world.set_options(&options);
        set(world, "p # dead_letter=DLQ.{queue}");

        let mut c = Rabbit::connect(world);
        c.expect(world, "queue q", "");
        reject(world, &mut c, "q", "x");
        c.drain(world, "DLQ.q", "x");

        for name in ["DLQ.other", "DLQ.DLQ.q"] {
            let declaration = crate::address_settings::declaration(name, "");
            assert_eq!(world.refused(declaration), "queue-limit");
        }
    });
}

#[test]
fn the_target_of_a_dead_letter_exchange_keeps_its_time_to_live() {
    const TO: &str = "dead-letter-exchange= dead-letter-routing-key";

    for retry in ["retry", "DLQ"] {
        each(|world| {
            let mut c = Rabbit::connect(world);
            c.expect(world, &format!("queue work; queue {retry}"), "");
            set(world, &format!("out work {TO}={retry}"));
            set(world, &format!("back {retry} {TO}=work message-ttl=1000"));

            reject(world, &mut c, "work", "a");
            assert_eq!(world.counts(retry).0, 1);
            world.pass(2_000);
            assert_eq!(world.counts("work").0, 1);
        });
    }
}
