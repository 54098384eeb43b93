//! `NACK` on a queue with a redelivery delay.

use super::{drain, sends};
use crate::address_settings::declare;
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
