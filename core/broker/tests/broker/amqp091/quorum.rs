//! How a quorum queue differs from a classic one.

use super::client::Rabbit;
use crate::timers::send;
use crate::world::{Msg, each};
use packhorse_amqp091::{Table, Value};
use packhorse_broker::Lost;

#[test]
fn a_quorum_queue_persists_every_message() {
    each(|world| {
        let mut c = Rabbit::connect(world);
        c.expect(
            world,
            "queue q x-queue-type=quorum; queue classic; bind amq.fanout q -; bind amq.fanout classic -",
            "",
        );
        c.expect(
            world,
            "queue source x-dead-letter-exchange= x-dead-letter-routing-key=q",
            "",
        );

        // The declaration must still count after a restart.
        for seed in 0..2 {
            c.expect(
                world,
                "send - q a mode=none; send - q b 1500000 mode=1; send amq.fanout - c mode=1",
                "",
            );
            c.expect(world, "send - source d mode=1; get source", "d");
            c.expect(world, "reject 1", "");
            c.expect(world, "transacted; send - q e mode=1; commit", "");
            world.stomp("").expect(
                world,
                "SEND destination:q persistent:false receipt:r",
                "RECEIPT r",
            );
            send(world, "q", [Msg::new(1).durable(false)]);

            world.crash(seed);
            c = Rabbit::connect(world);
            c.expect(world, "count q; count classic; purge q", "8/0 0/0");
        }
    });
}

#[test]
fn a_quorum_queue_confirms_a_transient_message_after_its_flush() {
    each(|world| {
        let mut c = Rabbit::connect(world);
        c.expect(world, "queue q x-queue-type=quorum; confirms", "");

        world.hold_store();
        c.expect(world, "send - q a mode=none", "");
        world.free_store();
        c.expect(world, "", "ack:1");

        world.restart();
        Rabbit::connect(world).drain(world, "q", "a");
    });
}

#[test]
fn a_quorum_queue_rejects_only_once_it_is_over_its_limit() {
    each(|world| {
        let mut c = Rabbit::connect(world);
        c.expect(
            world,
            "queue q x-queue-type=quorum x-max-length=2 x-overflow=reject-publish",
            "",
        );

        c.expect(world, "send - q a b c d e", "");
        c.drain(world, "q", "a b c");
    });
}

#[test]
fn deliveries_that_end_with_their_channel_count_towards_the_limit() {
    // The last worker loses its connection.
    for ending in [
        "close",
        "cancel q; close",
        "ack 9",
        "transacted; ack 1; close",
        "",
    ] {
        each(|world| {
            let mut c = Rabbit::connect(world);
            let arguments = "x-queue-type=quorum x-delivery-limit=2 x-dead-letter-exchange= x-dead-letter-routing-key=dead";
            c.expect(
                world,
                &format!("queue dead; queue q {arguments}; send - q a b"),
                "",
            );

            for (expected, count) in [("a b", None), ("*a *b", Some(1)), ("*a *b", Some(2))] {
                let mut worker = Rabbit::connect(world);
                worker.expect(world, "consume q", expected);
                assert_eq!(
                    Table(&worker.headers).get("x-delivery-count"),
                    count.map(Value::I64)
                );
                worker.exchange(world, ending);
                world.cut_pipe(worker.pipe, Lost::Eof);
                world.run();
            }

            c.drain(world, "q", "");
            c.drain(world, "dead", "a b");
        });
    }
}

#[test]
fn a_shutdown_uses_no_delivery_attempt() {
    each(|world| {
        let mut c = Rabbit::connect(world);
        c.expect(
            world,
            "queue q x-queue-type=quorum x-delivery-limit=0; send - q a; consume q",
            "a",
        );

        world.restart();
        Rabbit::connect(world).drain(world, "q", "*a");
    });
}

#[test]
fn a_quorum_queue_has_two_priorities() {
    each(|world| {
        let mut c = Rabbit::connect(world);
        c.expect(
            world,
            "queue q x-queue-type=quorum; send - q a priority=0; send - q b; send - q c priority=3",
            "",
        );
        c.expect(world, "send - q d priority=5; send - q e priority=200", "");

        c.drain(world, "q", "d e a b c");
    });
}
