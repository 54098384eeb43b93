//! The headers and destinations of RabbitMQ's STOMP plugin.

use super::{drain, sends};
use crate::amqp091::client::Rabbit;
use crate::world::{World, each};

const DURABLE: &str = "SUBSCRIBE id:0 durable:true auto-delete:false";

fn map_topics(world: &mut World, is_mapped: bool) {
    let options = packhorse_broker::Options {
        stomp_rabbitmq_topics: is_mapped,
        ..packhorse_broker::Options::default()
    };
    world.set_options(&options);
}

#[test]
fn a_durable_subscription_lasts_until_a_durable_unsubscribe() {
    for is_mapped in [false, true] {
        each(|world| {
            map_topics(world, is_mapped);
            let [a, b] = ["a", "b"].map(|name| format!("{DURABLE} destination:/topic/{name}"));
            let c = world.stomp("");
            c.expect(
                world,
                &format!("{a}; UNSUBSCRIBE id:0; {b}; DISCONNECT"),
                "",
            );
            let c = world.stomp("");
            c.write(world, "SEND destination:/topic/a|1");
            c.expect(world, "SEND destination:/topic/b receipt:r|2", "RECEIPT r");
            world.crash(1);
            map_topics(world, is_mapped);

            world.stomp("").expect(world, &b, "2");
            world.stomp("").expect(world, &b, "");
            let c = world.stomp("");
            c.expect(world, &a, "1");
            c.expect(
                world,
                "UNSUBSCRIBE id:0 persistent:true receipt:r",
                "RECEIPT r",
            );
            c.expect(world, "SEND destination:/topic/a receipt:r|3", "RECEIPT r");
            c.expect(world, &a, "");
        });
    }
}

#[test]
fn a_subscription_is_not_durable_without_auto_delete_false() {
    each(|world| {
        let subscribe = "SUBSCRIBE id:0 destination:/topic/a persistent:true";
        let c = world.stomp("");
        c.expect(world, subscribe, "");
        c.expect(world, "UNSUBSCRIBE id:0; SEND destination:/topic/a|1", "");
        c.expect(world, subscribe, "");
    });
}

#[test]
fn a_durable_subscription_to_an_exchange_can_name_its_queue() {
    each(|world| {
        let c = world.stomp("");
        let to = "destination:/exchange/amq.direct/k";
        c.expect(world, &format!("{DURABLE} {to} x-queue-name:q"), "");
        c.expect(world, &format!("UNSUBSCRIBE id:0; SEND {to}|1"), "");
        drain(world, "q", "1");
    });
}

#[test]
fn mapped_topics_are_routing_keys_of_amq_topic() {
    each(|world| {
        map_topics(world, true);
        let mut rabbit = Rabbit::connect(world);
        rabbit.expect(world, "queue q; bind amq.topic q news", "");
        let c = world.stomp("");
        c.expect(world, "SEND destination:/topic/news|1", "");
        drain(world, "q", "1");

        c.expect(world, "SUBSCRIBE id:0 destination:/topic/k.#", "");
        rabbit.expect(world, "send amq.topic k.1 x", "");
        assert_eq!(c.expect(world, "", "x")[0].get("destination"), "/topic/k.1");

        for body in ["x".into(), "x".repeat(2 << 20)] {
            let unroutable = format!("SEND destination:/topic/50% receipt:r|{body}");
            c.expect(world, &unroutable, "RECEIPT r");
        }
    });
}

#[test]
fn expiration_applies_only_to_a_new_message_for_a_queue_of_rabbitmq() {
    each(|world| {
        let arguments = "x-dead-letter-exchange= x-dead-letter-routing-key=due";
        Rabbit::connect(world).expect(world, &format!("queue due; queue q {arguments}"), "");
        let c = world.stomp("");
        c.write(world, "SEND destination:/amq/queue/q expiration:200|1");
        c.write(world, "SEND destination:q expiration:200 expires:0|2");
        c.expect(world, &sends("destination:plain expiration:200", "34"), "");
        c.expect_refusal(world, "SEND destination:q expiration:soon", "expiration");
        world.pass(3_000);

        assert_eq!(drain(world, "due", "1")[0].get("expiration"), "absent");
        drain(world, "q", "2");
        assert_eq!(drain(world, "plain", "3, 4")[0].get("expiration"), "200");
    });
}

#[test]
fn a_mapped_client_declares_a_missing_queue_as_rabbitmq_does() {
    each(|world| {
        map_topics(world, true);
        let c = world.stomp("");
        c.write(world, "SEND destination:/queue/a%2Fb expiration:200|1");
        c.expect(world, "SEND destination:/queue/a%2Fb|2", "");
        world.pass(3_000);

        let mut got = c.expect(world, "SUBSCRIBE id:0 destination:a/b ack:client", "2");
        for _ in 0..12 {
            got = c.expect(world, &format!("NACK id:{}", got[0].get("ack")), "2");
        }

        c.expect_refusal(
            world,
            "SUBSCRIBE id:1 destination:/amq/queue/absent",
            "no queue",
        );
        assert!(!world.exists("absent"));
    });
}

#[test]
fn a_mapped_clients_headers_are_the_arguments_of_a_new_queue() {
    each(|world| {
        map_topics(world, true);
        let c = world.stomp("");
        let mut rabbit = Rabbit::connect(world);
        for _ in 0..2 {
            rabbit.expect(world, "delete q", "");
            c.expect(
                world,
                &sends("destination:/queue/q x-max-length:1", "12"),
                "",
            );
            rabbit.expect(world, "count q", "1/0");
        }

        let quorum = "SUBSCRIBE id:1 x-queue-type:quorum destination:";
        c.expect_refusal(world, &format!("{quorum}/queue/q"), "x-queue-type");
        c.expect(world, &format!("{quorum}/queue/new"), "");

        let limited = format!("{DURABLE} destination:/topic/k x-max-length:1");
        c.expect(world, &format!("{limited}; UNSUBSCRIBE id:0"), "");
        c.expect(world, &sends("destination:/topic/k", "12"), "");
        c.expect(world, &limited, "2");
    });
}

#[test]
fn reply_to_subscribes_only_a_mapped_client() {
    for is_mapped in [false, true] {
        each(|world| {
            map_topics(world, is_mapped);
            let c = world.stomp("");
            c.expect(
                world,
                &sends("destination:q reply-to:/temp-queue/r", "12"),
                "",
            );
            let requests = drain(world, "q", "1, 2");
            let reply = format!("SEND destination:{}|x", requests[0].get("reply-to"));
            world.stomp("").expect(world, &reply, "");

            let subscribe = "SUBSCRIBE id:0 destination:/temp-queue/r";
            if is_mapped {
                assert_eq!(
                    c.expect(world, "", "x")[0].get("subscription"),
                    "/temp-queue/r"
                );
                c.expect_refusal(world, subscribe, "already subscribed");
            } else {
                assert_eq!(c.expect(world, subscribe, "x")[0].get("subscription"), "0");
            }
        });
    }
}

#[test]
fn a_durable_subscription_finds_the_queue_that_rabbitmq_has_named() {
    each(|world| {
        map_topics(world, true);
        let c = world.stomp("");
        // RabbitMQ 4.2 gives this name to the subscription below.
        let queue = "stomp-subscription-XOEsMqyGR1kUli0SswhC6A";
        c.expect(world, &format!("SEND destination:/queue/{queue}|x"), "");

        let subscribe = "SUBSCRIBE id:1 destination:/topic/k durable:true auto-delete:false";
        c.expect(world, subscribe, "x");
    });
}

#[test]
fn only_a_mapped_client_sets_the_message_id() {
    for is_mapped in [false, true] {
        each(|world| {
            map_topics(world, is_mapped);
            world
                .stomp("")
                .expect(world, "SEND destination:q amqp-message-id:m|1", "");
            assert_eq!(
                drain(world, "q", "1")[0].get("message-id") == "m",
                is_mapped
            );
        });
    }
}

#[test]
fn prefetch_count_limits_unacknowledged_messages() {
    for (count, expected) in [(2, "1, 2"), (0, "1, 2, 3")] {
        each(|world| {
            let c = world.stomp("");
            c.write(world, &sends("destination:q", "123"));
            let frame = format!("SUBSCRIBE id:0 destination:q ack:client prefetch-count:{count}");
            c.expect(world, &frame, expected);
        });
    }
}

#[test]
fn a_queue_argument_without_effect_is_refused() {
    for (to, header) in [
        ("/topic/t", "x-expires"),
        ("/topic/t", "x-queue-name"),
        ("/queue/q", "x-max-length"),
        ("/queue/plain", "x-dead-letter-exchange"),
    ] {
        each(|world| {
            Rabbit::connect(world).expect(world, "queue q x-max-length=5", "");
            let c = world.stomp("");

            let frame = format!("{DURABLE} destination:{to} {header}:9");
            c.expect_refusal(world, &frame, &format!("{header} is not supported"));
        });
    }
}

#[test]
fn a_queue_argument_is_refused_if_messages_could_be_lost_without_it() {
    each(|world| {
        Rabbit::connect(world).expect(world, "queue q x-max-length=5", "");
        let c = world.stomp("");

        for header in ["x-stream-offset:first", "x-queue-type:stream"] {
            let frame = format!("{DURABLE} destination:/queue/plain {header}");
            let reason = format!("{header} is not supported, because streams");
            c.expect_refusal(world, &frame, &reason);
        }

        for (to, header, value) in [
            ("/queue/q", "x-dead-letter-exchange", "dlx"),
            ("/amq/queue/q", "x-overflow", "reject-publish"),
            ("/exchange/amq.topic/k", "x-dead-letter-exchange", "dlx"),
        ] {
            let frame = format!("{DURABLE} destination:{to} {header}:{value}");
            c.expect_refusal(world, &frame, header);
        }
    });
}

#[test]
fn a_mapped_clients_queue_argument_is_refused_unless_the_queue_has_it() {
    each(|world| {
        map_topics(world, true);
        Rabbit::connect(world).expect(world, "queue q x-max-length=5", "");
        let c = world.stomp("");

        let limited = |length| format!("{DURABLE} destination:/queue/q x-max-length:{length}");
        c.expect_refusal(world, &limited(9), "x-max-length");
        c.expect(world, &limited(5), "");
    });
}

#[test]
fn a_subscriber_that_exceeds_the_consumer_timeout_is_disconnected() {
    each(|world| {
        let mut rabbit = Rabbit::connect(world);
        rabbit.expect(world, "queue q x-consumer-timeout=2000", "");
        let c = world.stomp("");
        c.expect(world, "SUBSCRIBE id:0 destination:/queue/q ack:client", "");
        world.pass(5_000);

        c.expect(world, "SEND destination:/queue/q|1", "1");
        world.pass(1_900);
        rabbit.expect(world, "count q", "0/1");
        world.pass(2_200);
        c.expect_error(world, "", "consumer-timeout is 2000 ms");
        rabbit.expect(world, "count q", "1/0");
    });
}

#[test]
fn only_a_mapped_client_needs_no_route_at_an_exchange() {
    each(|world| {
        let unroutable = "SEND destination:/exchange/amq.direct/offline receipt:r";
        world
            .stomp("")
            .expect_refusal(world, unroutable, "has no queue");

        map_topics(world, true);
        let c = world.stomp("");
        c.expect(world, unroutable, "RECEIPT r");
        c.expect(
            world,
            "SEND destination:/exchange/absent/k receipt:r",
            "ERROR r",
        );
        c.expect(
            world,
            "SEND destination:/exchanges//absent receipt:r",
            "ERROR r",
        );
    });
}

#[test]
fn a_queue_ends_with_its_subscriber_if_the_headers_ask_for_that() {
    const SPRING: &str = "auto-delete:true durable:false exclusive:false";

    for (headers, end) in [
        (SPRING, "UNSUBSCRIBE id:0"),
        (SPRING, "DISCONNECT"),
        ("exclusive:true", "DISCONNECT"),
    ] {
        each(|world| {
            world.ask(crate::amqp091::virtual_hosts::put_host("shop", None));
            let c = world.stomp("host:shop");
            let subscribe = format!("SUBSCRIBE id:0 destination:/queue/q {headers} receipt:r");
            c.expect(world, &subscribe, "RECEIPT r");
            assert!(world.exists("vhost:shop.q"));

            c.expect(world, end, "");
            assert!(!world.exists("vhost:shop.q"), "{headers}, {end}");
        });
    }
}

#[test]
fn a_queue_ends_with_its_subscriber_in_the_default_host_too() {
    each(|world| {
        let c = world.stomp("");
        let subscribe = "SUBSCRIBE id:0 destination:/queue/q auto-delete:true receipt:r";
        c.expect(world, subscribe, "RECEIPT r");
        assert!(world.exists("q"));

        c.expect(world, "UNSUBSCRIBE id:0", "");
        assert!(!world.exists("q"));
    });
}

#[test]
fn a_subscriber_cannot_make_an_existing_queue_auto_delete() {
    each(|world| {
        map_topics(world, true);
        Rabbit::connect(world).expect(world, "queue q; send - q x", "");

        let subscribe = "SUBSCRIBE id:0 destination:/queue/q auto-delete:true";
        world
            .stomp("")
            .expect_refusal(world, subscribe, "auto_delete");
        Rabbit::connect(world).expect(world, "count q", "1/0");
    });
}
