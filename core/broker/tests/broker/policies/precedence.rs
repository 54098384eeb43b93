//! Which policy applies, and how it combines with an operator policy and the queue's own settings.

use super::{DLX, TO_DLX, ask, deletion, length_limit, reject, set, show};
use crate::address_settings::{declare, set_rules};
use crate::amqp091::client::Rabbit;
use crate::world::{World, each};
use packhorse_broker::OnFull;

#[test]
fn only_the_policy_with_the_highest_priority_applies() {
    each(|world| {
        Rabbit::connect(world).expect(world, "queue q", "");
        let in_force = |world: &mut World| {
            let report = show(world, "q");
            assert_eq!(report.policy.queue, world.queue("q").settings);
            (
                report.policy.queue.limits.max_messages,
                report.policy.max_ttl_ms,
            )
        };

        set(world, "b # max-length=1 message-ttl=9");
        set(world, "high ~^q priority=2 max-length=2");
        set(world, "low # priority=-1 max-length=3");
        set(world, "other ~^r priority=3 max-length=4");
        assert_eq!(in_force(world), (Some(2), 0));

        set(world, "high ~^r priority=2 max-length=2");
        assert_eq!(in_force(world), (Some(1), 9));

        set(world, "a # max-length=5");
        world.restart();
        assert_eq!(in_force(world), (Some(5), 0));

        ask(world, deletion("a"));
        ask(world, deletion("b"));
        assert_eq!(in_force(world), (Some(3), 0));
    });
}

#[test]
fn of_the_limits_of_a_queue_and_both_policies_the_lowest_applies() {
    for ([own, policy, operator], source) in [
        ([2, 3, 4], None),
        ([4, 2, 3], Some("p")),
        ([3, 4, 2], Some("o")),
    ] {
        each(|world| {
            set(world, &format!("p # max-length={policy}"));
            set(world, &format!("o # operator=true max-length={operator}"));
            let mut c = Rabbit::connect(world);
            let commands = format!("queue q x-max-length={own}; send - q a b c d e");
            c.expect(world, &commands, "");
            c.drain(world, "q", "d e");

            let sources = show(world, "q").from_policies;
            let found = sources.iter().find(|(name, _)| *name == "max_messages");
            assert_eq!(found.map(|(_, id)| id.name.as_str()), source);
        });
    }
}

#[test]
fn a_policy_with_a_delivery_limit_skips_classic_queues_altogether() {
    each(|world| {
        set(world, "quorum # priority=1 delivery-limit=30 max-length=1");
        set(world, "rest # max-length=2");
        set(world, "none # priority=2 apply_to=exchanges max-length=3");
        let queues = "queue classic; queue quorum x-queue-type=quorum; \
                      queue low x-queue-type=quorum x-delivery-limit=4; \
                      queue unlimited x-queue-type=quorum x-delivery-limit=-1";
        Rabbit::connect(world).expect(world, queues, "");

        let limits = ["classic", "quorum", "low", "unlimited"].map(|name| {
            let deliveries = world.queue(name).settings.delivery_limit;
            (deliveries, length_limit(world, name).unwrap())
        });
        assert_eq!(limits, [(0, 2), (31, 1), (5, 1), (31, 1)]);
    });
}

#[test]
fn an_argument_decides_the_overflow_of_a_classic_queue_and_a_policy_that_of_a_quorum_queue() {
    each(|world| {
        set(world, "p # max-length=1 overflow=reject-publish");
        let queues = "queue plain x-max-length=5; queue classic x-overflow=drop-head; \
                      queue quorum x-queue-type=quorum x-overflow=drop-head";
        Rabbit::connect(world).expect(world, queues, "");

        assert_eq!(
            ["plain", "classic", "quorum"].map(|name| world.queue(name).settings.limits.on_full),
            [OnFull::Reject, OnFull::DropOldest, OnFull::Reject]
        );
    });
}

#[test]
fn a_queues_own_dead_letter_exchange_takes_the_routing_key_of_a_policy() {
    each(|world| {
        set(world, &format!("p q {TO_DLX} dead-letter-routing-key=k"));
        let mut c = Rabbit::connect(world);
        c.expect(
            world,
            &format!("{DLX}; queue own; bind amq.direct own k"),
            "",
        );
        c.expect(world, "queue q x-dead-letter-exchange=amq.direct", "");

        reject(world, &mut c, "q", "x");
        c.drain(world, "own", "x");
        c.drain(world, "dead", "");
    });
}

#[test]
fn a_policy_ranks_above_address_rules_and_below_own_settings() {
    each(|world| {
        set_rules(world, &[("#", "ttl_ms=1 redelivery_delay_ms=1 undo_ms=1")]);
        set(world, "p # ttl_ms=2 redelivery_delay_ms=2 max_deliveries=2");
        declare(world, "q", "ttl_ms=3 max_deliveries=3");
        declare(world, "q", "ttl_ms=3 max_deliveries=3");

        let policy = show(world, "q").policy;
        assert_eq!(
            [policy.undo_ms, policy.redelivery_delay_ms, policy.ttl_ms],
            [1, 2, 3]
        );
        assert_eq!(policy.queue.delivery_limit, 2);
    });
}

#[test]
fn a_length_limit_of_a_policy_does_not_make_a_queue_drop_at_its_own_limit() {
    each(|world| {
        declare(world, "q", "max_messages=2");
        set(world, "p # max-length=100");

        assert_eq!(world.queue("q").settings.limits.on_full, OnFull::Block);
    });
}

#[test]
fn a_policy_dead_letters_rejected_publishes_unless_the_queue_has_its_own_overflow() {
    each(|world| {
        let keys = format!("{TO_DLX} max-length=1 overflow=reject-publish-dlx");
        set(world, &format!("p ~^q {keys}"));
        let mut c = Rabbit::connect(world);
        let queues = format!("{DLX}; queue q1; queue q2 x-overflow=reject-publish");
        c.expect(world, &queues, "");

        c.exchange(world, "send - q1 a b; send - q2 c d");
        c.drain(world, "dead", "b");
    });
}
