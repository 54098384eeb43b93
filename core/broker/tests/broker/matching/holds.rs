//! A message that waits for its redelivery holds the later messages of its group.

use super::{grouped, send};
use crate::address_settings::declare;
use crate::coordinator::{commit, controlled, end, prepare, rollback, start};
use crate::world::{World, each, paged};
use packhorse_amqp10::codec::Outcome;
use packhorse_amqp10::transaction::flags;

const DELAYED: &str = "redelivery_delay_ms=60000";

/// Reports a failure of the first message of `q`.
fn fail_first(world: &mut World) {
    let client = world.client("failing");
    let link = world[client].receiver("q", 1);
    world.run();

    world[client].modify(link, 0, true, false, &[]);
    world[client].close();
    world.run();
}

fn take_numbers(world: &mut World) -> Vec<u64> {
    let taken = world.take("q").into_iter();
    taken.map(|(number, _)| number).collect()
}

#[test]
fn a_group_waits_for_a_message_that_keeps_losing_its_consumer() {
    each(|world| {
        send(world, [grouped(1, "a"), grouped(2, "a"), grouped(3, "b")]);
        for _ in 0..10 {
            let client = world.client("app");
            world[client].receiver("q", 10);
            world.run();
            world.kill(client);
            world.run();
        }

        let client = world.client("app");
        let link = world[client].receiver("q", 10);
        world.run();
        assert_eq!(world[client].numbers(link), [3]);

        world.pass(20_000);
        assert_eq!(world[client].numbers(link), [3, 1, 2]);
    });
}

#[test]
fn a_group_waits_for_the_redelivery_delay_and_keeps_its_owner() {
    each(|world| {
        declare(world, "q", "redelivery_delay_ms=5000");
        let [owner, other] = ["owner", "other"].map(|id| world.client(id));
        let link = world[owner].receiver("q", 10);
        send(world, [grouped(1, "a")]);
        let others_link = world[other].receiver("q", 10);

        world[owner].modify(link, 0, true, false, &[]);
        world.run();
        send(world, [grouped(2, "a"), grouped(3, "a")]);
        assert_eq!(world[owner].numbers(link), [1]);

        world.pass(5_100);
        assert_eq!(world[owner].numbers(link), [1, 1, 2, 3]);
        assert!(world[other].numbers(others_link).is_empty());
    });
}

#[test]
fn a_hold_survives_a_restart() {
    each(|world| {
        declare(world, "q", DELAYED);
        send(world, [grouped(1, "a"), grouped(2, "a"), grouped(3, "b")]);
        fail_first(world);

        world.restart();
        assert_eq!(take_numbers(world), [3]);

        world.pass(61_000);
        assert_eq!(take_numbers(world), [1, 2]);
    });
}

#[test]
fn a_paged_backlog_waits_without_blocking_other_groups() {
    paged(
        |config| config.memory_bytes = 4 << 10,
        |world| {
            declare(world, "q", DELAYED);
            send(world, (1..=600).map(|number| grouped(number, "a")));
            send(world, [grouped(601, "b")]);
            fail_first(world);

            world.restart();
            assert_eq!(take_numbers(world), [601]);

            world.pass(61_000);
            assert_eq!(take_numbers(world), Vec::from_iter(1..=600));
        },
    );
}

#[test]
fn a_hold_ends_when_its_message_expires() {
    each(|world| {
        declare(world, "q", DELAYED);
        send(world, [grouped(1, "a").ttl(5_000), grouped(2, "a")]);
        fail_first(world);

        let client = world.client("app");
        let link = world[client].receiver("q", 10);
        world.run();
        assert!(world[client].numbers(link).is_empty());

        world.pass(5_100);
        assert_eq!(world[client].numbers(link), [2]);
    });
}

#[test]
fn a_group_waits_for_the_decision_on_a_prepared_branch() {
    for (commits, crashes) in [(false, false), (false, true), (true, false), (true, true)] {
        each(|world| {
            send(world, [grouped(1, "a"), grouped(2, "a"), grouped(3, "b")]);
            let (client, control) = controlled(world, "app");
            let link = world[client].receiver("q", 1);
            start(world, client, control, b"g", 0);
            let txn = world[client].links[control].declared[0].clone();
            world[client].decide_in(&txn, link, 0, Some(Outcome::Accepted), true);
            world.run();
            end(world, client, control, b"g", flags::SUCCESS);
            assert_eq!(prepare(world, client, control, b"g"), "xa 0");
            world.kill(client);
            world.run();
            if crashes {
                world.crash(1);
            }

            let (client, control) = controlled(world, "successor");
            let link = world[client].receiver("q", 10);
            world.run();
            assert_eq!(world[client].numbers(link), [3]);

            if commits {
                commit(world, client, control, b"g", false);
                assert_eq!(world[client].numbers(link), [3, 2]);
            } else {
                rollback(world, client, control, b"g");
                assert_eq!(world[client].numbers(link), [3, 1, 2]);
            }
        });
    }
}
