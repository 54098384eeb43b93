//! Queues that deliver to one consumer at a time.

use super::super::client::Rabbit;
use crate::matching::configure;
use crate::world::each;

#[test]
fn the_next_consumer_takes_over_although_the_cancelled_one_holds_a_message() {
    each(|world| {
        configure(world, "exclusive", "true");
        let mut first = Rabbit::connect(world);
        let mut second = Rabbit::connect(world);
        first.expect(world, "send - q a b c; qos 1; consume q", "a");
        second.expect(world, "consume q", "");

        first.expect(world, "cancel q", "");
        second.expect(world, "", "b c");
    });
}

#[test]
fn a_message_from_get_does_not_make_its_channel_the_active_consumer() {
    each(|world| {
        configure(world, "exclusive", "true");
        let mut getter = Rabbit::connect(world);
        getter.expect(world, "send - q a b; get q", "a");

        Rabbit::connect(world).expect(world, "consume q", "b");
    });
}

#[test]
fn get_takes_a_message_beside_the_active_consumer() {
    each(|world| {
        configure(world, "exclusive", "true");
        let mut active = Rabbit::connect(world);
        let mut getter = Rabbit::connect(world);
        active.expect(world, "send - q a b c d; qos 1; consume q", "a");

        getter.expect(world, "get q", "b");
        getter.expect(world, "get q", "c");
        active.expect(world, "ack 1", "d");
    });
}

#[test]
fn a_cancelled_exclusive_consumer_lets_the_next_one_in() {
    each(|world| {
        let mut first = Rabbit::connect(world);
        first.expect(
            world,
            "queue q; send - q a b; qos 1; consume q +exclusive",
            "a",
        );
        first.expect(world, "cancel q", "");

        Rabbit::connect(world).expect(world, "consume q", "b");
    });
}
