//! A store that is short of space: producers pause, messages in flight use what is left, and
//! consumers go on.

use crate::amqp091::client::Rabbit;
use crate::matching::{grouped, send};
use crate::world::{Msg, World, each, in_one, number};
use packhorse_model::ShardId;
use packhorse_store::{Capacity, Store};

fn set_body_bytes(world: &World, body_bytes: u64) {
    world.memory.set_capacity(Capacity {
        body_bytes,
        ..Capacity::UNLIMITED
    });
}

#[test]
fn producers_pause_and_resume_while_consumers_go_on() {
    each(|world| {
        world.fill("q", 0..3);
        let c = world.client("c");
        let s = world[c].sender("q");
        world.run();
        world.memory.set_low_space(true);
        world.run();
        world[c].send(s, number(3));
        world.run();
        assert_eq!((world[c].unsent(s), world.alarms()), (1, vec!["disk-full"]));
        assert_eq!(world.take("q").len(), 3);
        world.memory.set_low_space(false);
        world.run();
        assert_eq!((world[c].confirmed(s).len(), world.alarms()), (1, vec![]));
    });
}

#[test]
fn a_message_in_flight_is_stored_if_it_fits_and_rejected_otherwise() {
    for (length, body_bytes, stored) in [
        (1_000, 2_000, 1),
        (1_000, 500, 0),
        (2 << 20, 4 << 20, 1),
        (2 << 20, 500, 0),
    ] {
        each(|world| {
            let c = world.client("c");
            let s = world[c].sender("q");
            set_body_bytes(world, body_bytes);
            world.run();

            world[c].send(s, Msg::new(0).length(length).durable(true).bytes());
            world.memory.set_low_space(true);
            set_body_bytes(world, body_bytes);
            world.run();

            assert_eq!(world[c].confirmed(s).len(), stored, "{length} bytes");
            assert_eq!(world.logged("the data disk is full"), stored == 0);
            assert_eq!(
                (world.take("q").len(), world.memory.large_files()),
                (stored, 0)
            );
        });
    }
}

#[test]
fn non_persistent_bodies_are_not_spilled_into_the_reserve() {
    in_one(
        |config| config.memory_bytes = u64::from(config.shards) << 20,
        |world| {
            let c = world.client("c");
            let s = world[c].sender("q");
            set_body_bytes(world, 0);
            for n in 0..24 {
                world[c].send(s, Msg::new(n).length(60_000).durable(false).bytes());
                world.run();
            }
            let store = world.memory.handle(ShardId(0));
            assert_eq!(store.status().content_bytes, 0);
            world.memory.set_low_space(false);
            world.run();
            assert!(store.status().content_bytes > 400_000);
            assert_eq!(world.take("q").len(), 24);
        },
    );
}

#[test]
fn unflushed_bytes_stay_near_what_the_reserve_can_take() {
    in_one(
        |_| {},
        |world| {
            world.memory.set_capacity(Capacity {
                unflushed_bytes: 100_000,
                ..Capacity::UNLIMITED
            });
            let c = world.client("c");
            let s = world[c].sender("q");
            world.run();
            world.hold_store();
            for n in 0..40 {
                world[c].send(s, Msg::new(n).length(10_000).durable(true).bytes());
                world.run();
            }
            let unflushed = world.memory.handle(ShardId(0)).unflushed_bytes();
            assert!((100_000..130_000).contains(&unflushed), "{unflushed}");
            world.free_store();
            assert_eq!(world[c].confirmed(s).len(), 40);
        },
    );
}

#[test]
fn a_rejected_message_does_not_keep_the_backlog_from_draining() {
    each(|world| {
        let mut worker = Rabbit::connect(world);
        worker.expect(world, "queue q; send - q bad good", "");
        world.memory.set_low_space(true);
        world.run();

        for tag in 1..=2 {
            worker.exchange(world, "get q");
            worker.exchange(world, &format!("reject {tag}"));
        }
        worker.drain(world, "q", "good");

        world.memory.set_low_space(false);
        world.pass(2_000);
        worker.drain(world, "q", "*bad");
    });
}

#[test]
fn neither_does_one_that_keeps_failing() {
    each(|world| {
        world.fill("q", [1, 2]);
        world.memory.set_low_space(true);
        world.run();

        let client = world.client("worker");
        let link = world[client].receiver("q", 0);
        for delivery in 0..=10 {
            world[client].credit(link, 1);
            world.run();
            world[client].modify(link, delivery, true, false, &[]);
            world.run();
        }

        assert_eq!(
            world[client].numbers(link),
            [1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 2]
        );
        assert_eq!(world.queue("q").counters.depth, 2);
    });
}

#[test]
fn a_rejected_message_does_not_hold_its_group() {
    each(|world| {
        send(world, [grouped(1, "a"), grouped(2, "a")]);
        world.memory.set_low_space(true);
        world.run();

        let client = world.client("worker");
        let link = world[client].receiver("q", 0);
        for delivery in 0..3 {
            world[client].credit(link, 1);
            world.run();
            world[client].reject(link, delivery, "app:failed", "");
            world.run();
        }
        assert_eq!(world[client].numbers(link), [1, 1, 2]);
    });
}
