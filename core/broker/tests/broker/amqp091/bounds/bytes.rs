//! A limit on bytes counts the bodies of all ready messages, however they have come.

use super::bodies;
use crate::amqp091::client::Rabbit;
use crate::policies::put;
use crate::world::{World, each, paged};
use packhorse_broker::Command;

/// Sends bodies of four bytes, whose headers are much longer.
fn send(world: &mut World, queue: &str, numbers: std::ops::Range<u32>) {
    let command = format!("send - {queue} {} h={}", bodies(numbers), "x".repeat(50));
    Rabbit::connect(world).expect(world, &command, "");
}

#[test]
fn a_byte_limit_holds_across_restarts() {
    for (overflow, kept) in [("drop-head", 370..470), ("reject-publish", 100..200)] {
        let test = |world: &mut World| {
            let declaration = format!("queue q x-max-length-bytes=400 x-overflow={overflow}");
            Rabbit::connect(world).expect(world, &declaration, "");

            for numbers in [100..190, 190..280, 280..370, 370..470] {
                send(world, "q", numbers);
                world.restart();
            }
            Rabbit::connect(world).drain(world, "q", &bodies(kept.clone()));
        };
        each(test);
        paged(|_| {}, test);
    }
}

#[test]
fn a_new_byte_limit_counts_the_messages_that_are_there() {
    let test = |world: &mut World| {
        let mut client = Rabbit::connect(world);
        client.expect(world, "queue q", "");
        send(world, "q", 100..400);

        world.ask(put("p q max-length-bytes=40"));
        world.pass(1_000);
        client.drain(world, "q", &bodies(390..400));
    };
    each(test);
    paged(|_| {}, test);
}

#[test]
fn a_move_stops_before_a_byte_limit_drops_a_message() {
    each(|world| {
        let mut client = Rabbit::connect(world);
        client.expect(world, "queue q x-max-length-bytes=400; queue parked", "");
        send(world, "parked", 100..230);

        for _ in 0..130 {
            world.ask(Command::QueueMove {
                from: "parked".into(),
                to: "q".into(),
                limit: 130,
            });
            world.run();
        }

        let moved = world.queue("q").counters.depth;
        assert!((1..=100).contains(&moved), "{moved} bodies of 4 bytes");
        let end = (100 + moved).try_into().unwrap();
        client.drain(world, "q", &bodies(100..end));
        client.drain(world, "parked", &bodies(end..230));
    });
}
