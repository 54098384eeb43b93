//! An operator's address rules rank above the protocol's defaults, and below a queue's arguments.

use super::client::Rabbit;
use crate::address_settings::{set_rules, update};
use crate::world::{World, each};

const TARGETS: (&str, &str) = ("orders.#", "dead_letter=dead expiry=expired ttl_ms=1000");

fn reject_one_and_let_one_expire(world: &mut World, queue: &str) -> Rabbit {
    let mut c = Rabbit::connect(world);
    c.expect(world, &format!("send - {queue} a b; get {queue}"), "a");
    c.expect(world, "reject 1", "");
    world.pass(2_000);
    c
}

#[test]
fn rejected_and_expired_messages_reach_the_targets_of_a_rule() {
    for arguments in ["", "x-queue-type=quorum", "x-max-length=5"] {
        each(|world| {
            set_rules(world, &[TARGETS]);
            Rabbit::connect(world).expect(world, &format!("queue orders.a {arguments}"), "");

            for seed in 0..2 {
                let mut c = reject_one_and_let_one_expire(world, "orders.a");
                c.drain(world, "dead", "a");
                c.drain(world, "expired", "b");

                world.crash(seed);
                set_rules(world, &[TARGETS]);
            }
        });
    }
}

#[test]
fn a_rule_applies_to_a_declared_queue_until_it_is_removed() {
    each(|world| {
        Rabbit::connect(world).expect(world, "queue orders.a x-message-ttl=1000", "");
        set_rules(world, &[("orders.#", "dead_letter=dead")]);
        reject_one_and_let_one_expire(world, "orders.a");

        set_rules(world, &[]);
        let mut c = reject_one_and_let_one_expire(world, "orders.a");
        c.drain(world, "dead", "a");
        c.drain(world, "Expiry", "b");
    });
}

#[test]
fn a_dead_letter_exchange_ranks_above_a_rule() {
    each(|world| {
        set_rules(world, &[TARGETS]);
        let arguments = "x-dead-letter-exchange= x-dead-letter-routing-key=own";
        Rabbit::connect(world).expect(world, &format!("queue own; queue orders.a {arguments}"), "");

        reject_one_and_let_one_expire(world, "orders.a").drain(world, "own", "a b");
    });
}

#[test]
fn a_rule_overrides_each_default_but_no_argument() {
    let rule = "max_deliveries=2 prioritized=true full=reject";
    for (arguments, deliveries, order) in [
        ("x-max-length=2", 2, "b a"),
        (
            "x-max-length=2 x-overflow=drop-head x-max-priority=0 x-delivery-limit=6",
            7,
            "b c",
        ),
    ] {
        each(|world| {
            set_rules(world, &[("#", rule)]);
            let mut c = Rabbit::connect(world);
            c.expect(
                world,
                &format!(
                    "queue q {arguments}; send - q a; send - q b priority=8; send - q c priority=9"
                ),
                "",
            );

            assert_eq!(world.queue("q").settings.delivery_limit, deliveries);
            c.drain(world, "q", order);
        });
    }
}

#[test]
fn a_message_that_exceeds_the_delivery_limit_of_a_rule_is_kept() {
    each(|world| {
        set_rules(world, &[("#", "max_deliveries=1")]);
        let mut c = Rabbit::connect(world);
        c.expect(world, "queue q; send - q a; get q", "a");

        c.expect(world, "reject 1 +requeue", "");
        c.drain(world, "DLQ", "a");
    });
}

#[test]
fn an_operators_own_setting_ranks_above_a_rule_even_if_it_equals_the_default() {
    each(|world| {
        Rabbit::connect(world).expect(world, "queue q", "");
        let limit_under_rule = |world: &mut World| {
            set_rules(world, &[("#", "max_deliveries=3")]);
            world.queue("q").settings.delivery_limit
        };

        update(world, "q", "ttl_ms=5000");
        assert_eq!(limit_under_rule(world), 3);

        update(world, "q", "max_deliveries=0");
        world.crash(1);
        assert_eq!(limit_under_rule(world), 0);
    });
}

#[test]
fn auto_delete_spares_a_queue_while_it_has_a_binding() {
    each(|world| {
        set_rules(world, &[("q", "auto_delete=true")]);
        let creator = world.stomp("");
        creator.expect(world, "SEND destination:q|x; DISCONNECT", "");
        let mut c = Rabbit::connect(world);
        c.expect(world, "queue q; bind amq.direct q k; get q +no-ack", "x");

        world.pass(5_000);
        assert!(world.exists("q"));

        c.expect(world, "unbind amq.direct q k", "");
        world.pass(5_000);
        assert!(!world.exists("q"));
    });
}
