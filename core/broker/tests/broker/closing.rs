//! The reply to a close waits until earlier acknowledgements are durable.

use crate::world::each;

#[test]
fn amqp_answers_a_detach_end_or_close_when_settlements_are_durable() {
    for reply in ["detach", "end", "close"] {
        each(|world| {
            world.fill("q", [1]);
            let p = world.peer_open("consumer");
            world[p].attach_receiver("r", 0, "q");
            world[p].flow(0, 0, 1, false);
            world.run();
            assert!(
                world[p]
                    .said()
                    .iter()
                    .any(|frame| frame.starts_with("transfer"))
            );

            world.hold_store();
            world[p].dispose(
                0,
                0,
                Some(packhorse_amqp10::codec::DeliveryState::Accepted),
                true,
            );
            match reply {
                "detach" => world[p].detach(0, true),
                "end" => world[p].end(),
                _ => world[p].close(),
            }
            world.run();
            assert_eq!(world[p].said(), [""; 0]);

            world.free_store();
            world.run();
            assert!(world[p].said().iter().any(|frame| frame.starts_with(reply)));

            world.crash(1);
            assert_eq!(world.take("q"), []);
        });
    }
}

#[test]
fn stomp_ends_a_disconnect_when_acknowledgements_are_durable() {
    for (disconnect, reply) in [("DISCONNECT receipt:d", "RECEIPT d"), ("DISCONNECT", "")] {
        each(|world| {
            let c = world.stomp("");
            let got = c.expect(
                world,
                "SEND destination:q|1; SUBSCRIBE id:0 destination:q ack:client",
                "1",
            );
            world.hold_store();
            c.expect(
                world,
                &format!("ACK id:{}; {disconnect}", got[0].get("ack")),
                "",
            );
            assert!(!world.pipes[c.pipe].closed);
            world.free_store();
            c.expect(world, "", reply);
            assert!(world.pipes[c.pipe].closed);
        });
    }
}
