//! Exchanges of the type `x-delayed-message` route a message when it is due.

use crate::amqp091::client::Rabbit;
use crate::permissions::users;
use crate::world::{World, each};
use packhorse_amqp091::{Table, Value};

const EXCHANGE: &str = "exchange later x-delayed-message x-delayed-type=direct";

#[test]
fn a_delayed_message_goes_to_the_queues_that_are_bound_when_it_is_due() {
    each(|world| {
        let mut c = Rabbit::connect(world);
        c.expect(
            world,
            &format!("{EXCHANGE}; queue q +auto-delete; bind later q k; consume q"),
            "",
        );
        c.expect(world, "queue unbound; bind later unbound k; confirms", "");
        c.expect(world, "send later k x x-delay=5000 priority=3", "ack:1");
        c.expect(world, "send later k 1500000 x-delay=4000", "ack:2");
        c.expect(world, "cancel q; delete unbound; queue unbound", "");
        c.expect(world, "send later k y x-delay=6000 +mandatory", "ack:3");

        world.crash(1);
        c = Rabbit::connect(world);
        c.expect(
            world,
            "queue q +auto-delete; bind later q k; consume q; queue new; bind later new k",
            "",
        );
        world.pass(3_900);
        c.expect(world, "", "");
        world.pass(2_200);

        c.expect(world, "", "1500000 x y");
        assert_eq!(
            (&*c.key, Table(&c.headers).get("x-delay")),
            ("k", Some(Value::I32(-6000)))
        );
        assert_eq!(
            ["new", "unbound"].map(|queue| world.counts(queue).0),
            [3, 0]
        );
    });
}

#[test]
fn a_delayed_message_without_a_route_becomes_a_dead_letter() {
    each(|world| {
        let mut c = Rabbit::connect(world);
        c.expect(world, &format!("{EXCHANGE}; confirms"), "");
        c.expect(world, "send later k x x-delay=5000 +mandatory", "ack:1");
        c.expect(world, "send later k 1500000 x-delay=5500", "ack:2");

        world.pass(6_000);
        c.expect(world, "consume DLQ", "x 1500000");
    });
}

#[test]
fn a_delayed_message_reaches_each_queue_once_across_crashes() {
    each(|world| {
        let mut c = Rabbit::connect(world);
        c.expect(
            world,
            &format!("{EXCHANGE}; queue a; queue b; bind later a k; bind later b k"),
            "",
        );
        for seed in 0..12 {
            c.expect(world, "confirms; send later k x x-delay=100", "ack:1");
            world.hold_store();
            world.pass(1_000);
            (0..seed % 4).for_each(|_| world.flush());
            world.crash(seed);
            world.free_store();
            world.pass(3_000);

            c = Rabbit::connect(world);
            c.expect(world, "count a; count b; purge a; purge b", "1/0 1/0");
        }
    });
}

#[test]
fn a_waiting_message_is_in_no_queue_and_does_not_expire() {
    each(|world| {
        let mut c = Rabbit::connect(world);
        c.expect(
            world,
            &format!("{EXCHANGE}; queue q x-max-length=1; bind later q k"),
            "",
        );
        c.expect(world, "send later k x x-delay=5000 expiration=1000; send later k y x-delay=8000 expiration=1000", "");
        c.expect(world, "purge q", "");

        world.pass(5_900);
        c.drain(world, "q", "x");
        world.pass(2_200);
        c.expect(world, "count q", "1/0");
        world.pass(1_000);
        c.expect(world, "count q", "0/0");
    });
}

#[test]
fn only_the_routes_through_the_delayed_exchange_wait() {
    each(|world| {
        let mut c = Rabbit::connect(world);
        c.expect(
            world,
            &format!("{EXCHANGE}; queue q; bind later q k; chain amq.fanout later -"),
            "",
        );
        c.expect(world, "queue now; bind amq.fanout now -", "");

        for body in ["x", "y", "1500000"] {
            c.expect(world, &format!("send amq.fanout k {body} x-delay=1000"), "");
            c.drain(world, "now", body);
            c.drain(world, "q", "");
            world.pass(1_100);
            c.drain(world, "now", "");
            c.drain(world, "q", body);
        }
    });
}

#[test]
fn a_transaction_decides_about_a_delayed_message() {
    each(|world| {
        let mut c = Rabbit::connect(world);
        c.expect(
            world,
            &format!("{EXCHANGE}; transacted; send later k x x-delay=1000; rollback"),
            "",
        );
        c.expect(
            world,
            "send later k y x-delay=1000; commit; queue q; bind later q k",
            "",
        );
        world.pass(1_100);
        c.drain(world, "q", "y");
    });
}

#[test]
fn a_dead_letter_is_delayed_once() {
    each(|world| {
        let mut c = Rabbit::connect(world);
        c.expect(
            world,
            &format!("{EXCHANGE}; queue q x-dead-letter-exchange=later; bind later q q; consume q"),
            "",
        );
        c.expect(world, "send - q x x-delay=1000", "x");
        c.expect(world, "reject 1", "");
        world.pass(1_100);
        c.expect(world, "", "x");
        c.expect(world, "reject 2", "x");
    });
}

#[test]
fn the_messages_of_other_protocols_wait_in_the_same_way() {
    each(|world: &mut World| {
        let mut c = Rabbit::connect(world);
        c.expect(world, EXCHANGE, "");
        let large = "x".repeat(1_500_000);
        for body in ["y", &large] {
            let send = format!("SEND destination:/exchange/later/k x-delay:1000 receipt:1|{body}");
            world.stomp("").expect(world, &send, "RECEIPT 1");
        }

        c.expect(world, "queue q; bind later q k; consume q", "");
        world.pass(1_100);
        c.expect(world, "", "y 1500000");
        assert_eq!(c.key, "k");
    });
}

#[test]
fn a_delay_needs_only_the_right_to_send_and_no_client_reaches_the_waiting_messages() {
    each(|world| {
        Rabbit::connect(world).expect(world, &format!("{EXCHANGE}; queue q; bind later q k"), "");
        world.set_users(users(&[("ann", "later=send"), ("bob", "")]));
        Rabbit::connect_as(world, "ann").expect(
            world,
            "confirms; send later k x x-delay=1000",
            "ack:1",
        );

        for commands in [
            "get amq.packhorse.delayed",
            "purge amq.packhorse.delayed",
            "send - amq.packhorse.delayed y",
        ] {
            Rabbit::connect_as(world, "bob").expect(world, commands, "403");
        }

        world.set_users(users(&[("bob", "")]));
        world.pass(1_100);
        Rabbit::connect_as(world, "bob").drain(world, "q", "x");
    });
}

#[test]
fn a_message_that_its_route_makes_large_is_delayed_too() {
    crate::world::in_one(
        |_| {},
        |world| {
            let mut c = Rabbit::connect(world);
            c.expect(
                world,
                &format!("{EXCHANGE}; queue q; bind later q k; consume q"),
                "",
            );
            for length in [1_048_376, 1_048_426, 1_048_476] {
                c.expect(world, &format!("send later k {length} x-delay=1000"), "");
                world.pass(1_100);
                c.expect(world, "", &length.to_string());
            }
        },
    );
}

#[test]
fn a_dead_letter_can_be_sent_through_the_delay_again() {
    const SEND: &str = "send later k x x-delay=100 _AMQ_DUPL_ID=one";

    for is_routed in [true, false] {
        each(|world| {
            let mut c = Rabbit::connect(world);
            let to_parking = "x-dead-letter-exchange= x-dead-letter-routing-key=parked";
            c.expect(
                world,
                &format!("{EXCHANGE}; queue parked; queue q {to_parking}"),
                "",
            );
            if is_routed {
                c.expect(world, "bind later q k", "");
            }
            c.expect(world, &format!("{SEND}; {SEND}"), "");
            world.pass(1_000);
            world.restart();

            let mut c = Rabbit::connect(world);
            if is_routed {
                c.exchange(world, "get q");
                c.expect(world, "reject 1", "");
            }
            c.expect(world, &format!("bind later q k; {SEND}; {SEND}"), "");
            world.pass(1_000);
            assert_eq!(world.counts("q").0, 1);
        });
    }
}

#[test]
fn a_dead_letter_that_was_not_delayed_frees_no_id_of_a_delayed_message() {
    const SEND: &str = "send later k x x-delay=100 _AMQ_DUPL_ID=one";

    each(|world| {
        let mut c = Rabbit::connect(world);
        let to_parking = "x-dead-letter-exchange= x-dead-letter-routing-key=parked";
        let queues = format!("queue q; queue parked; queue other {to_parking}");
        c.expect(world, &format!("{EXCHANGE}; {queues}; bind later q k"), "");
        c.expect(world, SEND, "");

        c.expect(world, "send - other y _AMQ_DUPL_ID=one", "");
        c.exchange(world, "get other");
        c.expect(world, "reject 1", "");
        c.expect(world, SEND, "");

        world.pass(1_000);
        assert_eq!(["q", "parked"].map(|queue| world.counts(queue).0), [1, 1]);
    });
}

#[test]
fn equal_ids_meet_only_if_the_headers_lead_to_the_same_queues() {
    const DELAYED: &str = "exchange later x-delayed-message x-delayed-type";

    for (exchanges, router) in [
        (format!("{DELAYED}=headers"), "later"),
        (
            format!("{DELAYED}=direct alternate-exchange=amq.headers"),
            "amq.headers",
        ),
    ] {
        each(|world| {
            let mut c = Rabbit::connect(world);
            c.expect(world, &exchanges, "");
            for queue in ["a", "b"] {
                c.expect(
                    world,
                    &format!("queue {queue}; bind {router} {queue} - to={queue}"),
                    "",
                );
            }

            for queue in ["a", "b"] {
                let send = format!("send later - x x-delay=100 _AMQ_DUPL_ID=one to={queue}");
                c.expect(world, &format!("{send}; {send} trace=other"), "");
            }
            world.pass(1_000);
            assert_eq!(["a", "b"].map(|queue| world.counts(queue).0), [1, 1]);
        });
    }
}
