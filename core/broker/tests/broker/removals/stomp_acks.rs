//! An `ACK` of STOMP covers no message that its client cannot have meant.

use crate::amqp091::client::Rabbit;
use crate::stomp::{drain, sends};
use crate::world::{each, each_with};

#[test]
fn an_ack_from_an_earlier_connection_removes_nothing() {
    const SUBSCRIBE: &str = "SUBSCRIBE id:0 destination:q ack:client";

    each(|world| {
        world
            .stomp("")
            .exchange(world, &sends("destination:q", "123"));
        let first = world.stomp("");
        let received = first.expect(world, SUBSCRIBE, "1, 2, 3");
        first.hang_up(world, &format!("ACK id:{}", received[0].get("ack")));
        world.run();

        // The application finishes message 2 after its library has reconnected.
        let second = world.stomp("");
        second.expect(world, SUBSCRIBE, "2, 3");
        second.hang_up(world, &format!("ACK id:{}", received[1].get("ack")));
        world.run();

        drain(world, "q", "2, 3");
    });
}

#[test]
fn an_ack_without_a_subscription_names_the_copy_that_was_sent_first() {
    each(|world| {
        let client = world.stomp("accept-version:1.0");
        client.expect(
            world,
            "SUBSCRIBE id:a destination:a ack:client; SUBSCRIBE id:b destination:b ack:client",
            "",
        );
        let mut producer = Rabbit::connect(world);
        producer.expect(world, "send - b x message-id=same", "");
        producer.expect(world, "send - a y; send - a z message-id=same", "");
        let received = client.expect(world, "", "x, y, z");

        client.hang_up(
            world,
            &format!("ACK message-id:{}", received[0].get("message-id")),
        );
        world.run();

        drain(world, "a", "y, z");
        drain(world, "b", "");
    });
}

#[test]
fn a_failed_commit_ends_the_connection_of_a_consumer_of_groups() {
    each_with(
        |config| config.transactions.local_timeout_ms = 1_000,
        |world| {
            let producer = world.stomp("");
            producer.exchange(world, &sends("destination:q JMSXGroupID:a", "12"));
            let client = world.stomp("");
            let received = client.expect(
                world,
                "SUBSCRIBE id:0 destination:q ack:client-individual",
                "1, 2",
            );

            let ack = format!("ACK id:{} transaction:t", received[0].get("ack"));
            client.exchange(
                world,
                &format!("BEGIN transaction:t; {ack}; SEND destination:out transaction:t|x"),
            );
            world.pass(3_000);
            client.exchange(world, "COMMIT transaction:t");

            drain(world, "q", "1, 2");
        },
    );
}

#[test]
fn a_nack_after_a_send_that_a_full_disk_has_refused_keeps_the_order_of_a_group() {
    each(|world| {
        let client = world.stomp("");
        client.exchange(world, &sends("destination:q JMSXGroupID:a", "12"));
        client.exchange(world, &sends("destination:out", "0"));
        world.memory.set_low_space(true);
        world.run();

        let subscribe =
            "SUBSCRIBE id:0 destination:q ack:client-individual activemq.prefetchSize:1";
        let mut received = client.expect(world, subscribe, "1");
        for _ in 0..5 {
            client.exchange(world, "SEND destination:out persistent:true receipt:r|x");
            let nack = format!("NACK id:{}", received[0].get("ack"));
            received = client.expect(world, &nack, "1");
        }
    });
}
