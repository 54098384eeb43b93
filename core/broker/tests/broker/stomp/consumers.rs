//! Acknowledgements, prefetch, browsers and subscriptions.

use super::{drain, sends};
use crate::world::{Received, each};
use packhorse_amqp10::codec::{MessageId, Properties};
use packhorse_amqp10::message::write_data;

#[test]
fn acknowledgements_follow_the_mode_and_the_version() {
    each(|world| {
        for (version, mode, left) in [
            ("1.0", "client", "3"),
            ("1.1", "client-individual", "1, 3"),
            ("1.2", "client", "3"),
            ("1.2", "client-individual", "1, 3"),
        ] {
            let c = world.stomp(&format!("accept-version:{version}"));
            c.expect(world, &sends("destination:q", "123"), "");
            let got = c.expect(
                world,
                &format!("SUBSCRIBE id:0 destination:q ack:{mode} receipt:s"),
                "RECEIPT s, 1, 2, 3",
            );

            let (name, source) = if version == "1.2" {
                ("id", "ack")
            } else {
                ("message-id", "message-id")
            };
            c.expect(
                world,
                &format!("ACK {name}:{}; DISCONNECT receipt:d", got[2].get(source)),
                "RECEIPT d",
            );

            let again = drain(world, "q", left).pop().unwrap();
            assert_eq!(
                (again.get("redelivered"), again.get("message-id")),
                ("true", got[3].get("message-id"))
            );
        }
    });
}

#[test]
fn an_unsent_delivery_of_a_lost_subscriber_returns_flagged() {
    each(|world| {
        let c = world.stomp("");
        let producer = world.stomp("");
        c.expect(
            world,
            "SUBSCRIBE id:0 destination:a ack:client; SUBSCRIBE id:1 destination:b ack:client",
            "",
        );
        c.stop_reading(world);
        // The second message waits behind the first, which fills the output.
        producer.expect(
            world,
            &format!("SEND destination:a|{}", "x".repeat(8 << 20)),
            "",
        );
        producer.expect(world, "SEND destination:b|2", "");
        c.hang_up(world, "");
        assert_eq!(drain(world, "b", "2")[0].get("redelivered"), "true");
    });
}

#[test]
fn a_transaction_covers_acknowledgements_and_nack_dead_letters() {
    each(|world| {
        let c = world.stomp("");
        let got = c.expect(
            world,
            "SUBSCRIBE id:0 destination:q ack:client; SEND destination:q|1",
            "1",
        );
        let work = format!(
            "BEGIN transaction:t; ACK transaction:t id:{}; SEND transaction:t destination:q|2",
            got[0].get("ack")
        );

        c.expect(world, &format!("{work}; ABORT transaction:t"), "");
        let got = c.expect(world, &format!("{work}; COMMIT transaction:t"), "2");

        c.expect(
            world,
            &format!("NACK id:{} receipt:n", got[0].get("ack")),
            "RECEIPT n",
        );

        world.crash(1);
        drain(world, "q", "");
        assert_eq!(
            drain(world, "DLQ", "2")[0].get("original-destination"),
            "/queue/q"
        );
    });
}

#[test]
fn aborted_acknowledgements_leave_the_messages_with_the_client_in_their_order() {
    each(|world| {
        for (version, name, source) in [("1.0", "message-id", "message-id"), ("1.2", "id", "ack")] {
            let c = world.stomp(&format!("accept-version:{version}"));
            c.write(world, &sends("destination:q", "12345"));
            let ack = |got: &Received| format!("ACK transaction:t {name}:{};", got.get(source));

            let first = c.expect(
                world,
                "SUBSCRIBE id:0 destination:q ack:client activemq.prefetchSize:2",
                "1, 2",
            );
            let second = c.expect(
                world,
                &format!("BEGIN transaction:t; {}", ack(&first[1])),
                "3, 4",
            );

            c.expect(
                world,
                &format!(
                    "ABORT transaction:t; BEGIN transaction:t; {}",
                    ack(&first[1])
                ),
                "",
            );
            c.expect(
                world,
                &format!(
                    "COMMIT transaction:t; BEGIN transaction:t; {}",
                    ack(&second[0])
                ),
                "5",
            );

            c.expect(
                world,
                "ABORT transaction:t; DISCONNECT receipt:d",
                "RECEIPT d",
            );
            assert_eq!(drain(world, "q", "3, 4, 5")[0].get("redelivered"), "true");
        }
    });
}

#[test]
fn a_window_that_an_abort_has_filled_again_leaves_new_messages_to_others() {
    each(|world| {
        let c = world.stomp("");
        c.write(world, &sends("destination:q", "12"));
        let got = c.expect(
            world,
            "SUBSCRIBE id:0 destination:q ack:client activemq.prefetchSize:2",
            "1, 2",
        );
        c.expect(
            world,
            &format!(
                "BEGIN transaction:t; ACK transaction:t id:{}",
                got[1].get("ack")
            ),
            "",
        );
        c.expect(world, "ABORT transaction:t", "");
        c.expect(world, &sends("destination:q", "34"), "");
        drain(world, "q", "3, 4");
    });
}

#[test]
fn a_transaction_keeps_its_acknowledgements_when_their_subscription_ends() {
    each(|world| {
        for (end, left) in [
            (
                "COMMIT transaction:a; ABORT transaction:b; COMMIT transaction:c;",
                "2",
            ),
            ("", "1, 2, 3"),
        ] {
            let c = world.stomp("");
            c.write(world, &sends("destination:q", "123"));
            let got = c.expect(
                world,
                "SUBSCRIBE id:0 destination:q ack:client-individual",
                "1, 2, 3",
            );

            for (got, (command, txn)) in got.iter().zip([("ACK", "a"), ("ACK", "b"), ("NACK", "c")])
            {
                c.write(
                    world,
                    &format!(
                        "BEGIN transaction:{txn}; {command} transaction:{txn} id:{}",
                        got.get("ack")
                    ),
                );
            }
            c.expect(
                world,
                &format!("UNSUBSCRIBE id:0; {end} DISCONNECT receipt:d"),
                "RECEIPT d",
            );

            assert_eq!(drain(world, "q", left)[0].get("redelivered"), "true");
        }

        drain(world, "DLQ", "3");
    });
}

#[test]
fn an_acknowledgement_finds_its_message_although_the_producer_repeats_ids() {
    each(|world| {
        let amqp = world.client("amqp");
        let s = world[amqp].sender("q");
        for body in ["1", "2", "3"] {
            let mut content = Vec::new();
            Properties {
                message_id: Some(MessageId::String("same")),
                ..Properties::default()
            }
            .encode(&mut content);
            write_data(&mut content, body.as_bytes());
            world[amqp].send(s, content);
        }
        world.run();

        let c = world.stomp("accept-version:1.1");
        let got = c.expect(
            world,
            "SUBSCRIBE id:0 destination:q ack:client-individual",
            "1, 2, 3",
        );
        c.expect(
            world,
            &format!(
                "ACK subscription:0 message-id:{}; DISCONNECT",
                got[2].get("message-id")
            ),
            "",
        );

        drain(world, "q", "1, 2");
    });
}

#[test]
fn prefetch_counts_messages_or_bytes() {
    each(|world| {
        for (limit, first, next) in [
            ("activemq.prefetchSize:2", "1, 2", "3"),
            ("consumer-window-size:3", "1, 2, 3", "4"),
            ("consumer-window-size:0", "1", "2"),
        ] {
            let c = world.stomp("");
            c.write(world, &sends("destination:/temp-queue/q", "12345"));
            let got = c.expect(
                world,
                &format!("SUBSCRIBE id:0 destination:/temp-queue/q ack:client {limit}"),
                first,
            );
            c.expect(world, &format!("ACK id:{}", got[0].get("ack")), next);
        }
    });
}

#[test]
fn a_browser_sees_all_matches_and_then_the_end() {
    each(|world| {
        world.fill("q", 0..1100);
        let c = world.stomp("");
        c.expect(world, "SEND destination:q color:red|x", "");
        let got = c.exchange(world, "SUBSCRIBE id:0 destination:q browser:true");
        assert_eq!((got.len(), got[1101].get("browser")), (1102, "end"));
        c.expect(
            world,
            "SUBSCRIBE id:1 destination:q browser:true selector:color='red'",
            "x, ",
        );
        c.expect(world, "SEND destination:q color:red|y", "");
        assert_eq!(world.counts("q").0, 1102);
    });
}

#[test]
fn a_durable_subscription_lasts_until_it_is_removed_by_name() {
    each(|world| {
        for header in ["activemq.subscriptionName:s", "durable-subscription-name:s"] {
            let subscribe =
                format!("SUBSCRIBE id:0 destination:t.> subscription-type:MULTICAST {header}");
            let frames = format!(
                "{subscribe}; UNSUBSCRIBE id:0; SEND destination:t.a destination-type:MULTICAST receipt:1|x"
            );
            world
                .stomp("client-id:c")
                .expect(world, &frames, "RECEIPT 1");

            world.crash(1);
            let c = world.stomp("client-id:c");
            assert_eq!(
                c.expect(world, &subscribe, "x")[0].get("destination"),
                "/topic/t.a"
            );

            c.expect(
                world,
                &format!(
                    "UNSUBSCRIBE id:0 {header} receipt:2; SEND destination:/topic/t.a|y; DISCONNECT"
                ),
                "RECEIPT 2",
            );
        }
    });
}

#[test]
fn a_temporary_queue_is_private_and_takes_replies() {
    each(|world| {
        let [client, server] = [world.stomp(""), world.stomp("")];
        client.expect(
            world,
            "SEND destination:q reply-to:/temp-queue/r|ping; SUBSCRIBE id:0 destination:/temp-queue/r",
            "",
        );
        let reply_to = drain(world, "q", "ping")[0].get("reply-to").to_owned();

        server.expect(
            world,
            &format!("SEND destination:/temp-queue/r|own; SEND destination:{reply_to}|pong"),
            "",
        );
        assert_eq!(
            client.expect(world, "", "pong")[0].get("destination"),
            "/temp-queue/r"
        );

        world.stomp("").expect_refusal(
            world,
            &format!("SUBSCRIBE id:0 destination:{reply_to}"),
            "only the connection",
        );

        client.hang_up(world, "");
        server.expect_refusal(
            world,
            &format!("SEND destination:{reply_to}"),
            "does not exist",
        );
    });
}
