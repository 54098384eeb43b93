//! When a `NACK` leads to another delivery.

use super::{drain, sends};
use crate::address_settings::declare;
use crate::amqp091::client::Rabbit;
use crate::world::each;

#[test]
fn a_nack_is_retried_after_the_redelivery_delay_up_to_the_limit() {
    for nack in [
        "NACK id:ID",
        "BEGIN transaction:t; NACK id:ID transaction:t; COMMIT transaction:t",
    ] {
        each(|world| {
            declare(world, "q", "redelivery_delay_ms=2000 max_deliveries=2");
            let c = world.stomp("");
            c.write(world, &sends("destination:q", "1"));
            let got = c.expect(world, "SUBSCRIBE id:0 destination:q ack:client", "1");
            c.expect(world, &nack.replace("ID", got[0].get("ack")), "");
            world.pass(1_990);
            c.expect(world, "", "");
            world.pass(20);
            let got = c.expect(world, "", "1");
            c.expect(world, &nack.replace("ID", got[0].get("ack")), "");
            drain(world, "DLQ", "1");
        });
    }
}

#[test]
fn a_nack_requeues_by_default_only_in_a_queue_of_rabbitmq() {
    for (destination, nack, redelivered) in [
        ("declared", "NACK id:ID", "1"),
        (
            "declared",
            "BEGIN transaction:t; NACK id:ID transaction:t; COMMIT transaction:t",
            "1",
        ),
        ("declared", "NACK id:ID requeue:false", ""),
        ("plain", "NACK id:ID", ""),
        ("plain", "NACK id:ID requeue:true", "1"),
    ] {
        each(|world| {
            let mut rabbit = Rabbit::connect(world);
            rabbit.expect(
                world,
                "queue declared x-dead-letter-exchange=amq.direct",
                "",
            );
            let c = world.stomp("");
            c.write(world, &sends(&format!("destination:{destination}"), "1"));
            let subscribe = format!("SUBSCRIBE id:0 destination:{destination} ack:client");
            let got = c.expect(world, &subscribe, "1");

            c.expect(world, &nack.replace("ID", got[0].get("ack")), redelivered);

            assert_eq!(world.exists("DLQ"), redelivered.is_empty());
        });
    }
}
