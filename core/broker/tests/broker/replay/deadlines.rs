//! A retained message keeps the deadline that it got when it left, and a restored one its expiry.

use super::undo::{delete, purge, restorable, restore};
use super::{complete, replay};
use crate::address_settings::{declare, update};
use crate::amqp091::client::Rabbit;
use crate::matching::send;
use crate::retention::numbers;
use crate::timers::take;
use crate::topics::NOTHING;
use crate::world::{Msg, World, each};

fn consume(world: &mut World, number: u64) {
    world.pass(10);
    world.fill("q", [number]);
    take(world, "q");
    world.pass(10);
}

#[test]
fn neither_a_shorter_nor_a_longer_period_changes_a_deadline() {
    each(|world| {
        declare(world, "q", "retain_ms=60000");
        let queue = world.queue("q").id;
        consume(world, 0);
        update(world, "q", "retain_ms=5000");
        assert!(world.logged("its 1 retained messages keep their deadlines"));
        consume(world, 1);
        update(world, "q", "retain_ms=120000");
        consume(world, 2);
        update(world, "q", "retain_ms=0");
        consume(world, 3);

        world.crash(1);
        assert_eq!(numbers(world, queue), [0, 1, 2]);
        world.pass(6_000);
        assert_eq!(numbers(world, queue), [0, 2]);

        complete(world, replay("q"));
        assert_eq!(take(world, "q"), [0, 2]);
        world.restart();
        world.pass(56_000);
        assert_eq!(numbers(world, queue), [2]);
        world.pass(62_000);
        assert_eq!(numbers(world, queue), NOTHING);
    });
}

#[test]
fn the_history_of_a_deleted_queue_keeps_its_deadlines() {
    each(|world| {
        declare(world, "q", "retain_ms=60000");
        let queue = world.queue("q").id;
        consume(world, 0);
        update(world, "q", "retain_ms=0");
        world.ask(delete("q"));

        world.restart();
        world.pass(59_000);
        assert_eq!(numbers(world, queue), [0]);
        world.pass(3_000);
        assert_eq!(numbers(world, queue), NOTHING);
    });
}

#[test]
fn a_shorter_undo_period_spares_earlier_removals() {
    each(|world| {
        declare(world, "q", "undo_ms=60000");
        world.fill("q", 0..3);
        world.ask(purge("q"));
        update(world, "q", "undo_ms=1");

        world.pass(30_000);
        let removal = restorable(world).remove(0);
        assert_eq!(removal.until_ms - removal.removed_ms, 60_000);
        complete(world, restore("q"));
        assert_eq!(take(world, "q"), [0, 1, 2]);
    });
}

#[test]
fn purged_messages_join_the_history_and_its_size_limit_when_undo_ends() {
    for removal in [purge("q"), delete("q")] {
        each(|world| {
            declare(world, "q", "retain_ms=60000");
            update(world, "q", "retain_bytes=2500");
            update(world, "q", "undo_ms=5000");
            world.pass(10);
            let queue = world.queue("q").id;
            send(world, (0..5).map(|number| Msg::new(number).length(1_000)));
            send(world, [Msg::new(5).durable(false)]);
            world.ask(removal.clone());

            world.pass(4_000);
            assert_eq!(numbers(world, queue), [0, 1, 2, 3, 4, 5]);
            world.pass(2_000);
            assert_eq!(numbers(world, queue), [3, 4]);

            world.crash(1);
            assert_eq!(world.refused(restore("q")), "nothing-to-restore");
            assert_eq!(numbers(world, queue), [3, 4]);
            world.pass(56_000);
            assert_eq!(numbers(world, queue), NOTHING);
        });
    }
}

#[test]
fn a_restored_message_expires_when_it_would_have() {
    for removal in [purge("q"), delete("q")] {
        each(|world| {
            world.declare("q");
            send(world, [Msg::new(0).ttl(1_000), Msg::new(1).ttl(10_000)]);
            world.ask(removal.clone());
            world.pass(5_000);
            world.restart();

            let detail = complete(world, restore("q")).detail.unwrap();
            assert!(detail.starts_with("1 message had expired, and"), "{detail}");
            assert_eq!(take(world, "Expiry"), [0]);

            world.pass(4_000);
            assert_eq!(take(world, "Expiry"), NOTHING);
            world.pass(2_000);
            assert_eq!(take(world, "Expiry"), [1]);
        });
    }
}

#[test]
fn a_restored_delay_queue_passes_its_messages_on_in_time() {
    each(|world| {
        let mut rabbit = Rabbit::connect(world);
        rabbit.expect(
            world,
            "queue work; queue q x-dead-letter-exchange= x-dead-letter-routing-key=work",
            "",
        );
        send(world, [Msg::new(0).ttl(1_000), Msg::new(1).ttl(10_000)]);
        world.ask(purge("q"));
        world.pass(5_000);

        complete(world, restore("q"));
        assert_eq!(take(world, "work"), [0]);
        world.pass(6_000);
        assert_eq!(take(world, "work"), [1]);
    });
}

#[test]
fn a_restore_keeps_an_expired_message_that_the_queue_would_discard() {
    each(|world| {
        declare(world, "q", "discard_expired=true");
        send(world, [Msg::new(0).ttl(1_000)]);
        world.ask(purge("q"));
        world.pass(5_000);

        let detail = complete(world, restore("q")).detail.unwrap();
        assert!(
            detail.contains("without their old time to live"),
            "{detail}"
        );
        world.pass(5_000);
        assert_eq!(take(world, "q"), [0]);
    });
}
