//! A publish reaches all durable subscriptions or none, in transactions and through crashes.

use super::{DURABLE, NOTHING, PLAIN, Sub, TOPIC, URGENT, publish, topic, unsubscribe};
use crate::coordinator::{commit, controlled, declare, discharge, end, prepare, start};
use crate::numbered::{attached, sent};
use crate::world::{Msg, each, in_one, number};
use packhorse_amqp10::codec::Outcome;
use packhorse_amqp10::transaction::flags;
use packhorse_model::ShardId;
use packhorse_store::Store;

const CLIENTS: [&str; 3] = ["a", "b", "c"];

#[test]
fn a_crash_keeps_a_message_for_all_subscriptions_or_for_none() {
    each(|world| {
        assert!(
            CLIENTS
                .iter()
                .all(|client| DURABLE.take(world, client).is_empty())
        );

        for seed in 0..6 {
            let c = world.client("publisher");
            let s = world[c].sender(TOPIC);
            world[c].send(s, number(0));
            world.run();

            world.hold_store();
            for n in 1..5 {
                world[c].send(s, number(n));
                world.run();
            }
            assert_eq!(world[c].confirmed(s).len(), 1);

            world.crash(seed);
            world.free_store();
            let kept = CLIENTS.map(|client| DURABLE.take(world, client));
            assert!(
                kept[0].starts_with(&[0]) && kept.iter().all(|numbers| *numbers == kept[0]),
                "{kept:?}"
            );
        }
    });
}

#[test]
fn a_body_is_stored_once() {
    in_one(
        |_| {},
        |world| {
            assert!((0..50).all(|client| DURABLE.take(world, &client.to_string()).is_empty()));
            let message = Msg::new(0).length(10_000);
            let length = message.bytes().len() as u64;
            publish(world, [message]);
            assert!(
                (10_000..=length).contains(&world.memory.handle(ShardId(0)).status().content_bytes)
            );
            world.crash(0);
            assert!((0..50).all(|client| DURABLE.take(world, &client.to_string()) == [0]));
        },
    );
}

#[test]
fn a_large_message_is_selected_and_its_file_lasts_until_the_last_copy_is_gone() {
    in_one(
        |_| {},
        |world| {
            let large = |n| Msg::new(n).length(1_100_000);
            publish(world, [large(0)]);
            DURABLE.take(world, "a");
            let (c, link) = PLAIN.listen(world, "c");
            publish(world, [large(1).priority(7)]);

            let selective = Sub {
                selector: URGENT,
                ..DURABLE
            };
            selective.take(world, "b");
            publish(world, [large(2).priority(7), large(3), Msg::new(4)]);
            assert_eq!(
                (world[c].numbers(link), world.memory.large_files()),
                (vec![1, 2, 3, 4], 3)
            );

            world.crash(0);
            assert_eq!(
                (DURABLE.take(world, "a"), world.memory.large_files()),
                (vec![1, 2, 3, 4], 1)
            );
            assert_eq!(
                (selective.take(world, "b"), world.memory.large_files()),
                (vec![2], 0)
            );
        },
    );
}

#[test]
fn a_repeated_publish_is_recognized_after_a_crash() {
    each(|world| {
        DURABLE.take(world, "a");
        for next in 0..2 {
            let producer = attached(world, "publisher", TOPIC, 0, next);
            assert_eq!(sent(world, producer, 0, 0), "accepted");
            world.crash(0);
        }
        assert_eq!(DURABLE.take(world, "a"), [0]);
    });
}

#[test]
fn a_transaction_reaches_the_subscriptions_that_exist_at_its_commit() {
    each(|world| {
        let (c, control) = controlled(world, "publisher");
        let s = world[c].sender(TOPIC);
        let own = Sub {
            no_local: true,
            ..PLAIN
        }
        .attach(world, c, 10);

        for fails in [true, false] {
            let (leaving, link) = DURABLE.listen(world, "leaving");
            let txn = declare(world, c, control);
            for n in 0..3 {
                world[c].send_in(&txn, s, Msg::new(n).durable(n != 1).bytes(), false);
            }

            assert_eq!(DURABLE.take(world, "a"), NOTHING);
            world[leaving].detach(link, true);
            world.run();
            assert_eq!(discharge(world, c, control, &txn, fails), "accepted");
        }

        assert_eq!(
            (DURABLE.take(world, "a"), DURABLE.take(world, "late")),
            (vec![0, 1, 2], vec![])
        );
        assert_eq!(world[c].numbers(own), NOTHING);
    });
}

#[test]
fn a_drain_after_a_commit_waits_for_the_copies() {
    each(|world| {
        let (c, control) = controlled(world, "a");
        let s = world[c].sender(TOPIC);
        let link = DURABLE.attach(world, c, 0);
        let txn = declare(world, c, control);
        world[c].send_in(&txn, s, number(1), false);
        world.run();
        world.hold_store();
        discharge(world, c, control, &txn, false);
        world.flush();
        assert_eq!(world[c].confirmed(control).len(), 1);
        world[c].credit(link, 5);
        world[c].drain(link);
        world.run();
        world.free_store();
        world.run();
        assert_eq!(
            (world[c].numbers(link), world[c].links[link].drained),
            (vec![1], 1)
        );
    });
}

#[test]
fn a_prepared_branch_outlasts_crashes_and_the_subscription_that_it_consumed_from() {
    each(|world| {
        let own = Sub {
            name: "own",
            no_local: true,
            ..DURABLE
        };
        let (c, control) = controlled(world, "x");
        let s = world[c].sender(TOPIC);
        let link = DURABLE.attach(world, c, 1);
        world.fill(TOPIC, [0]);
        own.take(world, "x");
        DURABLE.take(world, "a");

        assert_eq!(start(world, c, control, b"X", flags::NONE), "declared");
        let txn = world[c].links[control].declared[0].clone();
        world[c].decide_in(&txn, link, 0, Some(Outcome::Accepted), true);
        world[c].send_in(&txn, s, number(1), false);
        world.run();
        assert_eq!(
            [
                end(world, c, control, b"X", flags::SUCCESS),
                prepare(world, c, control, b"X")
            ],
            ["xa 0"; 2]
        );

        world.crash(0);
        let c = world.client("x");
        assert_eq!(unsubscribe(world, c, "s"), "");

        world.crash(0);
        assert_eq!(
            (
                DURABLE.take(world, "a"),
                topic(world).pending,
                world.exists("t::x/s")
            ),
            (vec![], 1, true)
        );

        let (manager, control) = controlled(world, "manager");
        assert_eq!(commit(world, manager, control, b"X", false), "xa 0");
        assert_eq!(
            (
                DURABLE.take(world, "a"),
                own.take(world, "x"),
                world.exists("t::x/s")
            ),
            (vec![1], vec![], false)
        );
    });
}
