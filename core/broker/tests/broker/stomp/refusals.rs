//! Frames that fail without closing the connection.

use super::drain;
use crate::world::{World, each, in_one};
use packhorse_broker::Options;

/// Leaves a request in the queue `q`, from a client that has disconnected since.
fn abandon_request(world: &mut World) {
    world.stomp("").expect(
        world,
        "SEND destination:q reply-to:/temp-queue/r|ping; DISCONNECT",
        "",
    );
}

#[test]
fn a_service_outlives_a_vanished_requester_and_a_repeated_unsubscribe() {
    each(|world| {
        abandon_request(world);
        let service = world.stomp("");
        let got = service.expect(world, "SUBSCRIBE id:0 destination:q", "ping");
        let reply = format!("SEND destination:{}", got[0].get("reply-to"));
        service.expect(
            world,
            &format!("{reply}|pong; {reply} receipt:1|pong"),
            "ERROR, ERROR 1",
        );
        service.expect(world, "SEND destination:q|next", "next");
        let frames = "UNSUBSCRIBE id:0 receipt:2; UNSUBSCRIBE id:0 receipt:3; SUBSCRIBE id:0 destination:q receipt:4";
        service.expect(world, frames, "RECEIPT 2, ERROR 3, RECEIPT 4");
    });
}

#[test]
fn an_error_keeps_its_place_among_the_receipts() {
    each(|world| {
        world.declare("q");
        let c = world.stomp("client-id:c");
        world.hold_store();
        let frames = "SEND destination:q receipt:1|x; SEND|lost; UNSUBSCRIBE id:0 durable-subscription-name:s receipt:3; \
                      SEND destination:q receipt:4|y";
        c.expect(world, frames, "");
        world.free_store();
        c.expect(world, "", "RECEIPT 1, ERROR, ERROR 3, RECEIPT 4");
        drain(world, "q", "x, y");
    });
}

#[test]
fn a_failed_frame_fails_its_transaction_unless_it_replies_to_a_vanished_requester() {
    each(|world| {
        abandon_request(world);
        let c = world.stomp("");
        let mut got = c
            .expect(world, "SUBSCRIBE id:0 destination:q ack:client", "ping")
            .remove(0);
        let work = |ack: &str, to: &str| {
            format!(
                "BEGIN transaction:t; ACK transaction:t id:{ack}; SEND transaction:t destination:log|done; \
                 SEND transaction:t destination:{to}|pong; COMMIT transaction:t receipt:commit"
            )
        };

        let mut answers = c.exchange(world, &work(got.get("ack"), "/topic/a.*"));
        got = answers
            .extract_if(.., |frame| frame.summary() == "ping")
            .next()
            .expect("the request returns");
        assert_eq!(
            answers
                .iter()
                .map(|frame| frame.summary())
                .collect::<Vec<_>>(),
            ["ERROR", "ERROR commit"]
        );
        drain(world, "log", "");

        c.expect(
            world,
            &work(got.get("ack"), got.get("reply-to")),
            "ERROR, RECEIPT commit",
        );
        drain(world, "log", "done");
        assert_eq!(world.queue("q").counters.depth, 0);
    });
}

#[test]
fn the_body_of_a_failed_send_is_skipped() {
    in_one(
        |_| {},
        |world| {
            let c = world.stomp("");
            let large = "x".repeat(2 << 20);
            for (headers, body) in [
                ("destination:/topic/*", "small"),
                ("destination:q transaction:none", &large),
            ] {
                for length in [String::new(), format!("content-length:{}", body.len())] {
                    c.expect(
                        world,
                        &format!("SEND {headers} {length} receipt:1|{body}; SEND destination:q|y"),
                        "ERROR 1",
                    );
                }
            }
            drain(world, "q", "y, y, y, y");
        },
    );
}

#[test]
fn a_refused_creation_can_be_repeated() {
    each(|world| {
        let c = world.stomp("");
        let options = Options {
            max_queues: 1,
            ..Options::default()
        };
        world.set_options(&options);
        world.declare("first");
        let frames = "SUBSCRIBE id:0 destination:q; SEND destination:q reply-to:/temp-queue/r|x";
        c.expect(world, frames, "ERROR, ERROR");
        world.set_options(&Options::default());
        let got = c.expect(world, frames, "x");
        assert_eq!(got[0].get("reply-to"), "/temp-queue/r");
        c.expect(
            world,
            "SUBSCRIBE id:1 destination:/temp-queue/r; SEND destination:/temp-queue/r|y",
            "y",
        );
    });
}
