//! Acknowledgements, prefetch, browsers and subscriptions.

use super::{drain, sends};
use crate::world::{Received, each};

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
            let got =
                c.expect(world, &format!("SUBSCRIBE id:0 destination:q ack:{mode} receipt:s"), "RECEIPT s, 1, 2, 3");
            let (name, source) = if version == "1.2" { ("id", "ack") } else { ("message-id", "message-id") };
            c.expect(world, &format!("ACK {name}:{}; DISCONNECT receipt:d", got[2].get(source)), "RECEIPT d");
            let again = drain(world, "q", left).pop().unwrap();
            assert_eq!((again.get("redelivered"), again.get("message-id")), ("true", got[3].get("message-id")));
        }
    });
}

#[test]
fn a_transaction_covers_acknowledgements_and_nack_dead_letters() {
    each(|world| {
        let c = world.stomp("");
        let work = |got: Vec<Received>, end| {
            format!(
                "BEGIN transaction:t; ACK transaction:t id:{}; SEND transaction:t destination:q|2; {end} transaction:t",
                got[0].get("ack")
            )
        };
        let got = c.expect(world, "SUBSCRIBE id:0 destination:q ack:client; SEND destination:q|1", "1");
        let got = c.expect(world, &work(got, "ABORT"), "1");
        let got = c.expect(world, &work(got, "COMMIT"), "2");
        c.expect(world, &format!("NACK id:{} receipt:n", got[0].get("ack")), "RECEIPT n");
        world.crash(1);
        drain(world, "q", "");
        assert_eq!(drain(world, "DLQ", "2")[0].get("original-destination"), "/queue/q");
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
            let got = c.expect(world, &format!("SUBSCRIBE id:0 destination:/temp-queue/q ack:client {limit}"), first);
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
        c.expect(world, "SUBSCRIBE id:1 destination:q browser:true selector:color='red'", "x, ");
        c.expect(world, "SEND destination:q color:red|y", "");
        assert_eq!(world.counts("q").0, 1102);
    });
}

#[test]
fn a_durable_subscription_lasts_until_it_is_removed_by_name() {
    each(|world| {
        for header in ["activemq.subscriptionName:s", "durable-subscription-name:s"] {
            let subscribe = format!("SUBSCRIBE id:0 destination:t.> subscription-type:MULTICAST {header}");
            let frames =
                format!("{subscribe}; UNSUBSCRIBE id:0; SEND destination:t.a destination-type:MULTICAST receipt:1|x");
            world.stomp("client-id:c").expect(world, &frames, "RECEIPT 1");
            world.crash(1);
            let c = world.stomp("client-id:c");
            assert_eq!(c.expect(world, &subscribe, "x")[0].get("destination"), "/topic/t.a");
            c.expect(
                world,
                &format!("UNSUBSCRIBE id:0 {header} receipt:2; SEND destination:/topic/t.a|y; DISCONNECT"),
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
        server.expect(world, &format!("SEND destination:/temp-queue/r|own; SEND destination:{reply_to}|pong"), "");
        assert_eq!(client.expect(world, "", "pong")[0].get("destination"), "/temp-queue/r");
        world.stomp("").expect_error(world, &format!("SUBSCRIBE id:0 destination:{reply_to}"), "only the connection");
        client.hang_up(world, "");
        server.expect_error(world, &format!("SEND destination:{reply_to}"), "does not exist");
    });
}
