//! Routing, permissions, and the other protocols.

mod dead_letters;
mod delays;

use super::client::Rabbit;
use crate::permissions::users;
use crate::world::each;
use packhorse_amqp091::Table;

#[test]
fn each_kind_routes_after_a_restart_and_loops_end() {
    each(|world| {
        let mut c = Rabbit::connect(world);
        c.expect(
            world,
            "exchange e topic alternate-exchange=amq.headers; queue t; queue d; queue h",
            "",
        );
        c.expect(
            world,
            "bind e t a.#; bind e t *.b; chain e amq.direct a.*; chain amq.direct e a.b",
            "",
        );
        c.expect(
            world,
            "bind amq.direct d a.b; bind amq.headers h - x-match=any n=1 color=red",
            "",
        );

        world.restart();
        c = Rabbit::connect(world);
        c.expect(
            world,
            "send e a.b ab; send e a a; send e z one n=1; send e z two n=2 +mandatory",
            "returned:two",
        );

        c.drain(world, "t", "ab a");
        c.drain(world, "d", "ab");
        c.drain(world, "h", "one");
    });
}

#[test]
fn bindings_and_auto_delete_exchanges_end_with_their_queue() {
    each(|world| {
        let mut c = Rabbit::connect(world);
        c.expect(
            world,
            "exchange e fanout +auto-delete; queue q; bind e q -; bind amq.fanout q -; consume q",
            "",
        );
        c.expect(
            world,
            "delete q; queue q; send amq.fanout - x +mandatory",
            "cancelled returned:x",
        );
        c.expect(world, "send e - x", "404");
    });
}

#[test]
fn a_delay_survives_a_crash() {
    each(|world| {
        let mut c = Rabbit::connect(world);
        c.expect(
            world,
            "exchange e x-delayed-message x-delayed-type=fanout; queue q; bind e q -",
            "",
        );
        c.expect(world, "confirms; send e - x x-delay=5000", "ack:1");
        world.crash(1);
        c = Rabbit::connect(world);
        c.expect(world, "consume q", "");
        world.pass(5_100);
        c.expect(world, "", "x");
    });
}

#[test]
fn other_protocols_publish_to_exchanges_and_share_the_queues() {
    each(|world| {
        let mut c = Rabbit::connect(world);
        c.expect(
            world,
            "queue a; queue b; bind amq.topic a k.*; bind amq.topic b #",
            "",
        );

        let stomp = world.stomp("");
        stomp.expect(
            world,
            "SEND destination:/exchange/amq.topic/k.1 receipt:1|x",
            "RECEIPT 1",
        );
        stomp.expect_refusal(
            world,
            "SEND destination:/exchange/amq.direct/k",
            "no queue for the routing key",
        );

        c.drain(world, "a", "x");
        assert_eq!(c.key, "k.1");

        c.expect(world, "send - b y n=7", "");
        stomp.expect(world, "SUBSCRIBE id:0 destination:b selector:n=7", "y");

        world.fill("/exchanges/amq.topic/k.2", 0..2000);
        assert_eq!([world.counts("a").0, world.counts("b").0], [2000, 2001]);
    });
}

#[test]
fn no_route_bypasses_a_permission() {
    each(|world| {
        world.set_users(users(&[
            ("ann", "a.#=send,receive,create"),
            ("root", "admin"),
        ]));
        let mut root = Rabbit::connect_as(world, "root");
        let mut ann = Rabbit::connect_as(world, "ann");

        root.expect(
            world,
            "queue secret; exchange private fanout; queue a.shared",
            "",
        );
        ann.expect(
            world,
            "exchange a.e fanout; queue a.q x-dead-letter-exchange=; bind a.e a.q -",
            "",
        );

        for commands in [
            "send - secret x",
            "send private - x",
            "bind private a.q -",
            "bind a.e secret -",
            "chain a.e private -",
            "get secret",
            "count secret",
            "purge secret",
            "delete a.shared",
            "exchange a.f direct alternate-exchange=private",
            "queue a.r x-dead-letter-exchange=private",
            "queue a.r x-dead-letter-exchange= x-dead-letter-routing-key=secret",
        ] {
            ann.expect(world, commands, "403");
        }
        ann.expect(world, "send - a.q x user-id=root", "406");

        ann.expect(world, "send a.e secret x; get a.q", "x");
        ann.expect(world, "reject 1", "");
        root.expect(world, "count secret; count DLQ", "0/0 1/0");

        ann.expect(world, "delete a.q", "");
    });
}

#[test]
fn a_stomp_subscription_is_bound_while_it_lasts() {
    each(|world| {
        let mut c = Rabbit::connect(world);
        let stomp = world.stomp("");
        stomp.expect_refusal(
            world,
            "SUBSCRIBE id:0 destination:/exchange/none",
            "no exchange",
        );

        for end in ["UNSUBSCRIBE id:0", "DISCONNECT"] {
            stomp.expect(
                world,
                "SUBSCRIBE id:0 destination:/exchange/amq.topic/k.* receipt:1",
                "RECEIPT 1",
            );
            c.expect(
                world,
                "send amq.topic k.1 x +mandatory; send amq.topic j y",
                "",
            );
            stomp.expect(world, "", "x");

            stomp.expect(world, end, "");
            c.expect(world, "send amq.topic k.1 z +mandatory", "returned:z");
        }
    });
}

#[test]
fn a_commit_fails_if_one_of_its_queues_was_deleted() {
    for body in ["x", "2000000"] {
        each(|world| {
            let mut c = Rabbit::connect(world);
            c.expect(
                world,
                "queue gone; queue kept; bind amq.fanout gone -; bind amq.fanout kept -",
                "",
            );
            c.expect(world, &format!("transacted; send amq.fanout - {body}"), "");

            Rabbit::connect(world).expect(world, "delete gone", "");
            c.expect(world, "commit", "406");

            Rabbit::connect(world).drain(world, "kept", "");
        });
    }
}

#[test]
fn a_returned_message_has_no_blind_routing_keys() {
    each(|world| {
        let mut c = Rabbit::connect(world);
        c.expect(
            world,
            "send - nowhere x +mandatory CC=a BCC=b",
            "returned:x",
        );

        let names = Vec::from_iter(Table(&c.headers).iter().map(|(name, _)| name));
        assert_eq!(names, ["CC"]);
    });
}

#[test]
fn a_byte_array_in_a_header_equals_the_string_with_the_same_bytes() {
    for bound in ["red", "bytes:red"] {
        each(|world| {
            let mut c = Rabbit::connect(world);
            c.expect(
                world,
                &format!("queue q; bind amq.headers q - color={bound}"),
                "",
            );

            for (body, color) in [("a", "red"), ("b", "bytes:red"), ("c", "bytes:blue")] {
                c.expect(
                    world,
                    &format!("send amq.headers - {body} color={color}"),
                    "",
                );
            }
            c.drain(world, "q", "a b");
        });
    }
}

#[test]
fn no_queue_intercepts_an_address_of_the_default_exchange() {
    each(|world| {
        let mut client = Rabbit::connect(world);
        client.expect(world, "queue orders; queue /exchanges//orders", "");

        world.fill("/exchanges//orders", 0..1);
        client.expect(world, "count orders; count /exchanges//orders", "1/0 0/0");
    });
}
