//! How a quorum queue differs from a classic one.

use super::client::Rabbit;
use crate::address_settings::set_rules;
use crate::forwarding::rule;
use crate::timers::send;
use crate::world::{Msg, World, each, each_with};
use packhorse_amqp091::{Table, Value};
use packhorse_broker::{Command, Lost};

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
fn a_quorum_queue_gives_every_third_turn_to_a_normal_priority() {
    for arguments in ["", "x-single-active-consumer=true"] {
        each(|world| {
            let mut c = Rabbit::connect(world);
            c.expect(
                world,
                &format!("queue q x-queue-type=quorum {arguments}"),
                "",
            );
            c.expect(world, "send - q a b c; send - q V W X Y Z priority=9", "");

            c.expect(world, "qos 1; consume q", "V");
            for (tag, next) in (1..).zip(["W", "a", "X", "Y", "b", "Z", "c"]) {
                c.expect(world, &format!("ack {tag}"), next);
            }
        });
    }
}

#[test]
fn a_full_quorum_queue_drops_in_the_order_of_its_turns() {
    each(|world| {
        let mut c = Rabbit::connect(world);
        c.expect(
            world,
            "queue q x-queue-type=quorum x-max-length=2; send - q a b",
            "",
        );
        for body in ["X", "Y", "Z"] {
            c.expect(world, &format!("send - q {body} priority=9"), "");
        }

        c.drain(world, "q", "Z b");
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

#[test]
fn a_quorum_queue_persists_what_other_queues_move_to_it() {
    let scenario = |world: &mut World| {
        set_rules(world, &[("ruled", "dead_letter=q")]);
        let mut c = Rabbit::connect(world);
        c.expect(
            world,
            "queue q x-queue-type=quorum; queue ruled; queue source",
            "",
        );
        c.expect(world, "send - ruled a mode=1; get ruled", "a");
        c.expect(world, "reject 1; send - source b 9000 1500000 mode=1", "");
        world.ask(Command::QueueMove {
            from: "source".into(),
            to: "q".into(),
            limit: u64::MAX,
        });

        world.restart();
        let mut c = Rabbit::connect(world);
        c.drain(world, "q", "a b 9000 1500000");
        c.expect(world, "count ruled; count source", "0/0 0/0");
    };
    each(scenario);

    // Only the store has the bodies.
    each_with(|config| config.memory_bytes = 4 << 10, scenario);
}

#[test]
fn a_quorum_queue_persists_the_copies_of_virtual_topics_and_forwarding_rules() {
    const QUEUES: [&str; 3] = [
        "Consumer.a.VirtualTopic.t",
        "Consumer.b.VirtualTopic.t",
        "forwarded",
    ];

    each(|world| {
        for queue in QUEUES {
            let declaration = format!("queue {queue} x-queue-type=quorum");
            Rabbit::connect(world).expect(world, &declaration, "");
        }
        world.ask(rule("source + forwarded"));

        // The declarations must still count after a restart.
        for round in 1..=2 {
            for destination in ["/topic/VirtualTopic.t", "source"] {
                let frame = format!("SEND destination:{destination} persistent:false receipt:r");
                world.stomp("").expect(world, &frame, "RECEIPT r");
            }

            world.crash(round);
            assert_eq!(QUEUES.map(|queue| world.counts(queue).0), [round; 3]);
        }
    });
}

#[test]
fn a_new_quorum_queue_on_any_shard_persists_the_copies_of_its_virtual_topic() {
    each(|world| {
        for topic in ["VirtualTopic.t", "VirtualTopic.u"] {
            let declaration = format!("queue Consumer.a.{topic} x-queue-type=quorum");
            Rabbit::connect(world).expect(world, &declaration, "");
        }
        for topic in ["VirtualTopic.t", "VirtualTopic.u"] {
            let frame = format!("SEND destination:/topic/{topic} persistent:false receipt:r");
            world.stomp("").expect(world, &frame, "RECEIPT r");
        }

        world.crash(1);

        assert_eq!(world.counts("Consumer.a.VirtualTopic.t").0, 1);
        assert_eq!(world.counts("Consumer.a.VirtualTopic.u").0, 1);
    });
}

#[test]
fn transient_letters_for_a_quorum_queue_survive_a_shutdown() {
    for route in [
        "x-dead-letter-exchange= x-dead-letter-routing-key=dead",
        "x-dead-letter-exchange=amq.direct",
    ] {
        each(|world| {
            let mut c = Rabbit::connect(world);
            c.expect(
                world,
                "queue dead x-queue-type=quorum; bind amq.direct dead q",
                "",
            );
            c.expect(
                world,
                &format!("queue q x-max-length=1 {route}; consume q; send - q a b c mode=1"),
                "a b c",
            );

            // The messages return to a queue that has room for one.
            world.stop();
            world.cut_pipe(c.pipe, Lost::Eof);
            world.run();
            world.restart();

            Rabbit::connect(world).drain(world, "dead", "a b");
        });
    }
}

#[test]
fn a_quorum_queue_redelivers_first_and_in_the_order_of_the_returns() {
    for arguments in ["", "x-priority=1"] {
        each(|world| {
            let mut c = Rabbit::connect(world);
            c.expect(world, "queue q x-queue-type=quorum; send - q a b c", "");
            c.expect(world, "consume q", "a b c");
            c.expect(world, "cancel q; send - q d priority=9", "");

            c.expect(
                world,
                "reject 3 +requeue; reject 1 +requeue; reject 2 +requeue",
                "",
            );
            c.expect(world, &format!("consume q {arguments}"), "*c *a *b d");
        });
    }
}

#[test]
fn a_full_quorum_queue_drops_the_message_that_returned_first() {
    each(|world| {
        let mut c = Rabbit::connect(world);
        c.expect(world, "queue q x-queue-type=quorum x-max-length=2", "");
        c.expect(world, "send - q a b; consume q", "a b");

        c.expect(world, "cancel q; reject 2 +requeue; reject 1 +requeue", "");
        c.expect(world, "send - q c", "");
        c.drain(world, "q", "*a c");
    });
}

#[test]
fn a_quorum_queue_does_not_expire_while_a_client_holds_a_message() {
    for (receive, end) in [("get q", ""), ("qos 1; consume q", "cancel q")] {
        for held_ms in [1_500, 9_000] {
            each(|world| {
                let mut c = Rabbit::connect(world);
                c.expect(
                    world,
                    "queue q x-queue-type=quorum x-expires=2000; send - q a b",
                    "",
                );
                c.expect(world, receive, "a");
                c.expect(world, end, "");

                world.pass(held_ms);
                c.expect(world, "ack 1", "");

                for exists in [true, false] {
                    world.pass(1_500);
                    assert_eq!(world.exists("q"), exists, "{receive}, {held_ms} ms");
                }
            });
        }
    }
}

#[test]
fn a_queue_of_an_operator_becomes_a_quorum_queue_by_a_declaration() {
    each(|world| {
        world.declare("q");
        let mut c = Rabbit::connect(world);
        c.expect(world, "queue q x-queue-type=classic; send - q a", "");
        c.expect(world, "queue q x-queue-type=quorum x-max-length=1", "406");
        c.expect(world, "queue q x-queue-type=quorum; count q", "1/0");
        c.expect(world, "queue q; send - q b mode=none", "");

        world.restart();
        let mut c = Rabbit::connect(world);
        c.expect(world, "queue q x-queue-type=quorum; get q", "a");
        c.expect(world, "get q", "b");

        // The queue has kept its dead-letter queue.
        c.expect(world, "reject 1", "");
        c.expect(world, "count DLQ", "1/0");
    });
}
