//! Producers without an address.

use crate::coordinator::{declare, discharge};
use crate::permissions::{connect, state, users};
use crate::temporary::attach_target;
use crate::world::{C, Msg, World, each, each_with, number};
use packhorse_amqp10::codec::{Properties, Target};
use packhorse_broker::{OnFull, Options, QueueLimits, QueuePatch};

const FULL: &str = "rejected amqp:resource-limit-exceeded";

pub(crate) fn relay(world: &mut World, c: C) -> usize {
    attach_target(world, c, Target::default())
}

pub(crate) fn to(address: &str, n: u64) -> Msg {
    let mut properties = Vec::new();
    Properties {
        to: Some(address),
        ..Properties::default()
    }
    .encode(&mut properties);
    Msg::new(n).sections(&properties)
}

/// Sends a message, and returns its outcome so far.
pub(crate) fn send(world: &mut World, c: C, s: usize, message: Msg) -> String {
    let token = world[c].send(s, message.bytes());
    outcome(world, c, s, token)
}

fn outcome(world: &mut World, c: C, s: usize, token: u64) -> String {
    world.run();
    world[c].links[s]
        .outcomes
        .iter()
        .find(|(of, _)| *of == token)
        .map_or("held".into(), |(_, outcome)| outcome.clone())
}

/// Returns a relay that has filled the queue `full` with message 0.
fn filled(world: &mut World) -> (C, usize) {
    let limits = QueueLimits {
        max_messages: Some(1),
        max_bytes: None,
        on_full: OnFull::Block,
    };
    world.put(
        "full",
        QueuePatch {
            limits: Some(limits),
            ..QueuePatch::default()
        },
    );
    let c = world.client("c");
    let s = relay(world, c);
    assert_eq!(send(world, c, s, to("full", 0)), "accepted");
    (c, s)
}

fn consume_all(world: &mut World, c: C) -> Vec<u64> {
    let r = world[c].receiver("full", 100);
    world.run();
    while world[c].accept_all(r) > 0 {
        world.run();
    }
    world[c].numbers(r)
}

#[test]
fn messages_keep_their_order_while_their_queues_are_created() {
    each(|world| {
        let c = world.client("c");
        let s = relay(world, c);
        for (n, address) in (0..).zip(["a", "b", "queue://a", "/queues/b", "a"]) {
            world[c].send(
                s,
                to(address, n)
                    .length(if n == 1 { 3 << 19 } else { 16 })
                    .bytes(),
            );
        }
        world.run();
        assert_eq!(world[c].confirmed(s).len(), 5);
        world.crash(1);
        assert_eq!(
            [world.take("a"), world.take("b")],
            [vec![(0, 0), (2, 0), (4, 0)], vec![(1, 0), (3, 0)]]
        );
    });
}

#[test]
fn a_settled_message_outlives_its_connection_while_its_queue_is_created() {
    each(|world| {
        let c = world.client("c");
        let s = relay(world, c);
        world.hold_store();
        world[c].send_as(s, to("q", 1).bytes(), true, 0);
        world.run();
        world.kill(c);
        world.run();
        world.free_store();
        assert_eq!(world.take("q"), [(1, 0)]);
    });
}

#[test]
fn a_full_queue_holds_its_own_messages_only() {
    each(|world| {
        let (c, s) = filled(world);
        for n in 1..4 {
            assert_eq!(
                [to("full", n), to("other", n)].map(|message| send(world, c, s, message)),
                ["held", "accepted"]
            );
        }
        world.pass(29_000);
        assert_eq!(world.queue("full").counters.ready, 1);
        assert_eq!(consume_all(world, c), [0, 1, 2, 3]);
        assert_eq!(world[c].confirmed(s).len(), 7);
    });
}

#[test]
fn held_messages_are_rejected_by_number_by_age_and_at_the_close() {
    each_with(
        |config| config.link_credit_max = 4,
        |world| {
            let (c, s) = filled(world);
            for n in 1..4 {
                assert_eq!(send(world, c, s, to("full", n)), "held");
                world.pass(5_000);
            }
            assert_eq!(
                [1, 2, 3].map(|token| outcome(world, c, s, token)),
                [FULL, "held", "held"]
            );
            world.pass(21_000);
            assert_eq!(
                [2, 3].map(|token| outcome(world, c, s, token)),
                [FULL, "held"]
            );
            world[c].detach(s, true);
            assert_eq!(state(world, c, s), "");
            assert_eq!(consume_all(world, c), [0]);
        },
    );
}

#[test]
fn a_relay_does_not_starve_a_producer_with_an_address() {
    each(|world| {
        let (c, s) = filled(world);
        let named = world[c].sender("full");
        let r = world[c].receiver("full", 100);
        world[c].send(named, number(100));
        for n in 1..12 {
            send(world, c, s, to("full", n));
            if n > 2 {
                world[c].accept_all(r);
            }
        }
        assert!(
            world[c].numbers(r).contains(&100),
            "{:?}",
            world[c].numbers(r)
        );
    });
}

#[test]
fn a_bad_destination_fails_only_its_message_unless_that_is_settled() {
    each_with(
        |config| config.auto_create = false,
        |world| {
            world.declare("q");
            world.set_users(users(&[("ann", "q=send missing=send")]));
            let (c, _) = connect(world, "ann");
            let s = relay(world, c);

            for (message, condition) in [
                (Msg::new(0), "precondition-failed"),
                (to("missing", 0), "not-found"),
                (to("secret", 0), "unauthorized-access"),
                (to("a\nb", 0), "invalid-field"),
            ] {
                assert_eq!(
                    send(world, c, s, message),
                    format!("rejected amqp:{condition}")
                );
            }
            assert_eq!(send(world, c, s, to("q", 0)), "accepted");

            world.set_users(users(&[("ann", "missing=send")]));
            assert_eq!(
                send(world, c, s, to("q", 1)),
                "rejected amqp:unauthorized-access"
            );

            world[c].send_as(s, to("missing", 0).bytes(), true, 0);
            assert_eq!(state(world, c, s), "amqp:not-found");
        },
    );
}

#[test]
fn a_commit_waits_for_new_queues_and_fails_if_one_is_refused() {
    each(|world| {
        let options = Options {
            max_queues: 2,
            ..Options::default()
        };
        world.set_options(&options);
        let c = world.client("c");
        let s = relay(world, c);
        let control = world[c].controller(0, "control");
        for (queues, result) in [
            (["a", "b"], "accepted"),
            (["a", "c"], "rejected amqp:transaction:rollback"),
        ] {
            let txn = declare(world, c, control);
            queues
                .into_iter()
                .for_each(|queue| _ = world[c].send_in(&txn, s, to(queue, 1).bytes(), false));
            assert_eq!(discharge(world, c, control, &txn, false), result);
        }
        assert_eq!([world.take("a"), world.take("b")], [[(1, 0)]; 2]);
    });
}

#[test]
fn the_rejection_of_a_transactional_send_is_a_transactional_state() {
    each(|world| {
        let options = Options {
            max_queues: 1,
            ..Options::default()
        };
        world.set_options(&options);
        world.declare("only");

        let c = world.client("c");
        let s = relay(world, c);
        let control = world[c].controller(0, "control");

        for (address, condition) in [
            ("amq.topic/x", "not-implemented"),
            ("second", "resource-limit-exceeded"),
        ] {
            let txn = declare(world, c, control);
            let token = world[c].send_in(&txn, s, to(address, 1).bytes(), false);
            assert_eq!(
                outcome(world, c, s, token),
                format!("in transaction rejected amqp:{condition}")
            );
            assert_eq!(
                discharge(world, c, control, &txn, false),
                "rejected amqp:transaction:rollback"
            );
        }
    });
}
