//! Queue arguments, dead-letter exchanges, and the ends of queues.

mod single_active;

use super::client::Rabbit;
use crate::coordinator::{commit, controlled, end, prepare, start};
use crate::world::{each, number};
use packhorse_amqp10::transaction::flags;
use packhorse_amqp091::{Table, Value};
use packhorse_broker::Lost;

#[test]
fn an_exclusive_queue_ends_with_its_connection_or_the_process() {
    each(|world| {
        let mut c = Rabbit::connect(world);
        let mut other = Rabbit::connect(world);
        c.expect(world, "queue a +exclusive; send - a x; get a", "x");
        c.expect(world, "reject 1", "");
        other.expect(world, "queue b +exclusive; consume a", "405");
        world
            .stomp("")
            .expect_refusal(world, "SUBSCRIBE id:0 destination:a", "exclusive");
        world.cut_pipe(c.pipe, Lost::Eof);
        world.run();
        assert_eq!([world.exists("a"), world.exists("b")], [false, true]);
        world.crash(1);
        world.run();
        assert!(!world.exists("b"));
    });
}

#[test]
fn an_auto_delete_queue_ends_with_its_last_consumer() {
    each(|world| {
        let mut c = Rabbit::connect(world);
        let mut other = Rabbit::connect(world);
        c.expect(
            world,
            "queue q +auto-delete; send - q x; get q +no-ack",
            "x",
        );
        c.expect(world, "consume q", "");
        other.expect(world, "consume q +exclusive", "403");
        other.expect(world, "consume q; cancel q; count q", "0/1");
        c.expect(world, "cancel q; count q", "404");
    });
}

#[test]
fn a_queue_expires_only_while_it_is_unused() {
    each(|world| {
        let mut c = Rabbit::connect(world);
        c.expect(world, "queue q x-expires=2000; consume q", "");
        world.pass(9_000);
        c.expect(world, "cancel q", "");
        for exists in [true, false] {
            world.pass(1_500);
            assert_eq!(world.exists("q"), exists);
        }
    });
}

#[test]
fn priorities_and_limits_follow_the_arguments() {
    each(|world| {
        let mut c = Rabbit::connect(world);
        for (arguments, expected) in [
            ("", "a b c d"),
            ("x-max-priority=3", "c d b a"),
            ("x-max-priority=10", "d c b a"),
            ("x-max-length=2", "c d"),
            ("x-max-length=2 x-overflow=reject-publish", "a b"),
        ] {
            c.expect(world, &format!("delete q; queue q {arguments}"), "");
            c.expect(
                world,
                "send - q a; send - q b priority=1; send - q c priority=9; send - q d priority=10",
                "",
            );
            c.drain(world, "q", expected);
        }
        assert!(!world.exists("DLQ"));
    });
}

#[test]
fn a_retry_cycle_counts_its_deaths() {
    each(|world| {
        let mut c = Rabbit::connect(world);
        c.expect(
            world,
            "queue q x-dead-letter-exchange= x-dead-letter-routing-key=wait",
            "",
        );
        c.expect(
            world,
            "queue wait x-message-ttl=500 x-dead-letter-exchange=amq.fanout; bind amq.fanout q -",
            "",
        );

        for body in ["x", "2500000"] {
            c.expect(
                world,
                &format!("close; open; send - q {body} expiration=60000; consume q"),
                body,
            );

            for count in 1..=2 {
                c.expect(world, &format!("reject {count}"), "");
                world.pass(1_000);
                c.expect(world, "", body);

                let deaths = Table(&c.headers)
                    .get("x-death")
                    .unwrap()
                    .items()
                    .map(|death| {
                        let Value::Table(death) = death else {
                            panic!("{death:?}")
                        };
                        ["queue", "reason", "count"].map(|name| death.get(name).unwrap())
                    });
                let count = Value::I64(count);
                assert_eq!(
                    Vec::from_iter(deaths),
                    [
                        ["wait".into(), "expired".into(), count],
                        ["q".into(), "rejected".into(), count]
                    ]
                );
            }

            c.expect(world, "ack 3", "");
        }
    });
}

#[test]
fn a_dead_letter_waits_for_a_full_queue_and_leaves_an_endless_cycle() {
    each(|world| {
        let mut c = Rabbit::connect(world);
        c.expect(
            world,
            "queue q x-dead-letter-exchange=amq.fanout; queue a; queue b x-max-length=1 x-overflow=reject-publish",
            "",
        );
        c.expect(
            world,
            "bind amq.fanout a -; bind amq.fanout b -; send - q x y expiration=10",
            "",
        );
        c.expect(
            world,
            "queue cycle x-message-ttl=10 x-dead-letter-exchange=; send - cycle z",
            "",
        );
        for (queue, expected) in [("b", "x"), ("b", "y"), ("a", "x y"), ("DLQ", "z")] {
            world.pass(5_000);
            c.drain(world, queue, expected);
        }
    });
}

#[test]
fn a_dead_letter_reaches_each_queue_once_across_crashes() {
    each(|world| {
        let mut c = Rabbit::connect(world);
        c.expect(
            world,
            "queue q x-dead-letter-exchange=amq.fanout; queue a; queue b; bind amq.fanout a -; bind amq.fanout b -",
            "",
        );

        for seed in 0..16 {
            c.expect(world, "send - q x expiration=100; count q", "1/0");

            world.hold_store();
            world.pass(1_000);
            (0..seed % 4).for_each(|_| world.flush());

            world.crash(seed);
            world.free_store();
            world.pass(3_000);

            c = Rabbit::connect(world);
            c.expect(
                world,
                "count q; count a; count b; purge a; purge b",
                "0/0 1/0 1/0",
            );
        }
    });
}

#[test]
fn unacknowledged_messages_do_not_push_others_out() {
    each(|world| {
        let mut c = Rabbit::connect(world);
        c.expect(
            world,
            "queue q x-max-length=2; send - q a b; qos 2; consume q",
            "a b",
        );
        c.expect(world, "send - q c d e", "");
        c.expect(world, "ack 2 +multiple", "d e");
    });
}

#[test]
fn limits_count_only_the_bodies_of_ready_messages() {
    for (overflow, kept) in [("drop-head", "ddd eee"), ("reject-publish", "ccc ddd")] {
        each(|world| {
            let mut c = Rabbit::connect(world);
            c.expect(
                world,
                &format!(
                    "queue q x-max-length-bytes=6 x-overflow={overflow}; send - q aaa bbb h=1"
                ),
                "",
            );

            c.expect(world, "qos 2; consume q", "aaa bbb");
            c.expect(
                world,
                "send - q ccc ddd eee h=1; cancel q; ack 2 +multiple; count q",
                "2/0",
            );

            world.restart();
            assert_eq!(
                Rabbit::connect(world)
                    .exchange(world, "consume q")
                    .replace('*', ""),
                kept
            );
        });
    }
}

#[test]
fn a_consumer_that_does_not_acknowledge_in_time_loses_its_channel() {
    each(|world| {
        let mut c = Rabbit::connect(world);
        c.expect(world, "queue q x-consumer-timeout=3000; consume q", "");
        for tag in 1..=3 {
            c.expect(world, "send - q x", "x");
            world.pass(2_900);
            c.expect(world, &format!("ack {tag}"), "");
        }
        c.expect(world, "send - q y", "y");
        world.pass(6_100);
        c.expect(world, "", "406");
        c.drain(world, "q", "*y");
    });
}

#[test]
fn a_queue_with_only_unacknowledged_messages_counts_as_empty() {
    for receive in ["qos 1; consume q", "get q"] {
        each(|world| {
            let mut worker = Rabbit::connect(world);
            let mut admin = Rabbit::connect(world);
            worker.expect(world, &format!("queue q; send - q a b; {receive}"), "a");
            admin.expect(world, "delete q +if-empty", "406");

            admin.expect(world, "purge q; delete q +if-empty", "");
            assert!(!world.exists("q"));
        });
    }
}

#[test]
fn only_the_broker_chooses_a_generated_name() {
    each(|world| {
        let mut c = Rabbit::connect(world);
        c.expect(
            world,
            "queue amq.gen-of-a-client-that-is-away +exclusive",
            "403",
        );
        c.expect(world, "queue - +exclusive; count -", "0/0");
    });
}

#[test]
fn an_applications_own_arguments_are_ignored() {
    each(|world| {
        let mut c = Rabbit::connect(world);
        c.expect(
            world,
            "queue q x-owner=billing; exchange e fanout x-owner=billing; bind e q -",
            "",
        );
        c.expect(
            world,
            "queue q x-owner=shipping; queue q; exchange e fanout",
            "",
        );
        c.expect(world, "send e - x; consume q x-owner=billing", "x");
    });
}

#[test]
fn only_the_arguments_on_which_rabbitmq_acts_are_refused() {
    each(|world| {
        let mut c = Rabbit::connect(world);
        let own = "x-cache-key=a x-credit-limit=1 x-stream-name=a x-max-agents=1";
        c.expect(world, &format!("queue q {own}; consume q {own}"), "");
        c.expect(world, &format!("exchange e topic {own} x-max-age=1D"), "");
        c.expect(
            world,
            "cancel q; queue q x-message-deduplication=true",
            "406",
        );
        c.expect(world, "queue log x-max-age=1D", "406");
        c.expect(
            world,
            "queue log x-dead-letter-strategy=at_least_once",
            "406",
        );
        c.expect(world, "consume q x-stream-offset=first", "406");
    });
}

#[test]
fn a_full_priority_queue_drops_the_message_that_it_would_deliver_next() {
    // In the quorum queue, two drops make it the turn of the normal priority.
    for (arguments, kept) in [("x-max-priority=9", "d a"), ("x-queue-type=quorum", "a d")] {
        each(|world| {
            let mut c = Rabbit::connect(world);
            c.expect(world, &format!("queue q x-max-length=2 {arguments}"), "");

            c.expect(world, "send - q a; send - q b c d priority=7", "");
            c.drain(world, "q", kept);
        });
    }
}

#[test]
fn a_queue_with_only_uncommitted_messages_counts_as_empty() {
    each(|world| {
        let mut publisher = Rabbit::connect(world);
        let mut admin = Rabbit::connect(world);
        publisher.expect(world, "queue q; transacted; send - q a", "");

        admin.expect(world, "delete q +if-empty", "");
        assert!(!world.exists("q"));
        publisher.expect(world, "commit", "406");
    });
}

#[test]
fn a_queue_whose_message_is_being_flushed_is_not_deleted_as_empty() {
    for publish in ["confirms; send - q a", "transacted; send - q a; commit"] {
        each(|world| {
            let mut publisher = Rabbit::connect(world);
            let mut admin = Rabbit::connect(world);
            publisher.expect(world, "queue q", "");

            world.hold_store();
            publisher.expect(world, publish, "");
            admin.write(world, "delete q +if-empty");
            world.run();
            world.free_store();

            admin.expect(world, "", "406");
            admin.drain(world, "q", "a");
        });
    }
}

#[test]
fn an_exclusive_queue_with_work_in_doubt_ends_once_that_is_decided() {
    each(|world| {
        let mut owner = Rabbit::connect(world);
        owner.expect(world, "queue q +exclusive; bind amq.direct q k", "");

        let (manager, control) = controlled(world, "manager");
        let sender = world[manager].sender("q");
        start(world, manager, control, b"x", flags::NONE);
        let txn = world[manager].links[control].declared[0].clone();
        world[manager].send_in(&txn, sender, number(1), false);
        world.run();
        end(world, manager, control, b"x", flags::SUCCESS);
        assert_eq!(prepare(world, manager, control, b"x"), "xa 0");

        world.cut_pipe(owner.pipe, Lost::Eof);
        world.pass(3_000);
        let mut next = Rabbit::connect(world);
        next.expect(world, "send amq.direct k x +mandatory", "returned:x");

        assert_eq!(commit(world, manager, control, b"x", false), "xa 0");
        world.pass(2_000);
        next.expect(world, "queue q +exclusive; count q", "0/0");
    });
}

#[test]
fn a_queue_does_not_expire_with_the_dead_letters_of_another() {
    each(|world| {
        let mut client = Rabbit::connect(world);
        client.expect(world, "queue letters x-expires=3000", "");
        crate::address_settings::declare(world, "q", "dead_letter=letters");
        client.expect(world, "send - q a; get q", "a");
        client.expect(world, "reject 1", "");

        world.pass(60_000);
        assert_eq!(world.queue("letters").counters.depth, 1);
    });
}

#[test]
fn deleting_an_empty_queue_keeps_an_unacknowledged_message_as_a_dead_letter() {
    for command in ["get q", "consume q"] {
        each(|world| {
            let mut worker = Rabbit::connect(world);
            let mut admin = Rabbit::connect(world);
            admin.expect(world, "queue q", "");
            world.fill("q", [1]);
            worker.exchange(world, command);

            admin.expect(world, "delete q +if-empty", "");
            assert!(!world.exists("q"));
            assert_eq!(world.take("DLQ").len(), 1);
        });
    }
}
