//! Large messages of AMQP 0-9-1 clients.

use super::stalling::{SMALL_MEMORY, stall};
use crate::amqp091::client::Rabbit;
use crate::world::{each, each_with};
use packhorse_broker::Lost;

#[test]
fn publishers_that_stop_within_a_body_have_it_on_disk_and_delay_nobody() {
    each_with(SMALL_MEMORY, |world| {
        let [mut first, second, mut third] = [(); 3].map(|()| Rabbit::connect(world));
        third.expect(world, "queue q; queue slow", "");
        let [rest, _] = [&first, &second].map(|client| {
            client.write(world, "confirms; send - slow 6000000");
            stall(world, client.pipe)
        });
        third.expect(world, "confirms; send - q 3000000", "ack:1");
        assert_eq!(world.memory.large_files(), 3);

        world.cut_pipe(second.pipe, Lost::Eof);
        world.pipes[first.pipe].to_broker.extend(rest);
        first.expect(world, "", "ack:1");
        assert_eq!(world.memory.large_files(), 2);
        first.drain(world, "slow", "6000000");
    });
}

#[test]
fn a_large_body_without_a_route_waits_on_disk_and_returns_before_its_confirm() {
    each(|world| {
        let mut client = Rabbit::connect(world);
        client.expect(world, "queue q; confirms", "");
        client.write(world, "send - nowhere 6000000 +mandatory; send - q next");
        let rest = stall(world, client.pipe);
        assert_eq!(world.memory.large_files(), 1);

        world.pipes[client.pipe].to_broker.extend(rest);
        client.expect(world, "", "returned:6000000 ack:1 ack:2");
        assert_eq!(world.memory.large_files(), 0);
    });
}

#[test]
fn a_large_return_waits_for_a_large_delivery_and_ends_with_its_connection() {
    each(|world| {
        let mut client = Rabbit::connect(world);
        client.expect(world, "queue q; send - q 5000000", "");
        world.pipes[client.pipe].room = 4096;
        client.write(world, "get q +no-ack");
        world.run();
        client.write(world, "send - nowhere 2000000 +mandatory");
        world.run();
        world.pipes[client.pipe].room = usize::MAX;
        client.expect(world, "", "5000000 returned:2000000");

        world.pipes[client.pipe].room = 4096;
        client.write(world, "send - nowhere 6000000 +mandatory");
        world.run();
        world.cut_pipe(client.pipe, Lost::Eof);
        world.pass(1000);
        assert_eq!(world.memory.large_files(), 0);
    });
}

#[test]
fn a_large_body_reaches_every_queue_of_a_transaction_and_then_a_dead_letter_exchange() {
    each(|world| {
        let mut client = Rabbit::connect(world);
        client.expect(
            world,
            "queue dead; queue a x-dead-letter-exchange= x-dead-letter-routing-key=dead; queue b",
            "",
        );
        client.expect(
            world,
            "exchange e fanout; bind e a -; bind e b -; transacted",
            "",
        );
        client.expect(
            world,
            "send e - 1500000; rollback; send e - 2000000 after; commit",
            "",
        );
        world.pass(1000);
        assert_eq!(world.memory.large_files(), 2);

        let mut reader = Rabbit::connect(world);
        reader.expect(world, "get a", "2000000");
        reader.expect(world, "reject 1", "");
        reader.drain(world, "b", "2000000 after");
        reader.drain(world, "dead", "2000000");
    });
}
