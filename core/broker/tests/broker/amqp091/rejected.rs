//! `x-overflow=reject-publish-dlx`: a full queue rejects a message and dead-letters it.

use super::client::Rabbit;
use crate::world::{Msg, World, each};
use packhorse_amqp091::Table;
use packhorse_broker::{Command, NewMessage, Reply};

const OVERFLOW: &str =
    "x-overflow=reject-publish-dlx x-dead-letter-exchange= x-dead-letter-routing-key=dead";

/// Declares the queue `q` with a limit, and the queue `dead` for its letters.
fn declare(world: &mut World, limit: &str) -> Rabbit {
    let mut client = Rabbit::connect(world);
    let commands = format!("queue dead; queue q {limit} {OVERFLOW}; confirms");
    client.expect(world, &commands, "");
    client
}

#[test]
fn a_rejected_message_is_nacked_and_dead_lettered() {
    for mode in [1, 2] {
        each(|world| {
            let mut client = declare(world, "x-max-length=1");
            client.expect(world, &format!("send - q a mode={mode}"), "ack:1");
            client.expect(
                world,
                &format!("send - q b 1500000 c mode={mode}"),
                "nack:2 nack:3 nack:4",
            );

            client.drain(world, "dead", "b 1500000 c");
            let reason = Table(&client.headers).get("x-first-death-reason");
            assert_eq!(reason, Some("maxlen".into()));
            client.drain(world, "q", "a");
        });
    }
}

#[test]
fn the_other_queues_of_an_exchange_keep_their_copies() {
    each(|world| {
        let mut client = declare(world, "x-max-length=0");
        for queue in ["one", "two"] {
            let commands = format!("queue {queue}; bind amq.fanout {queue} -");
            client.expect(world, &commands, "");
        }
        client.expect(world, "bind amq.fanout q -; send amq.fanout - a", "nack:1");
        client.expect(world, "send amq.fanout - 1500000", "nack:2");

        world.restart();
        let mut client = Rabbit::connect(world);
        for queue in ["one", "two", "dead"] {
            client.drain(world, queue, "a 1500000");
        }
        client.expect(world, "count q", "0/0");
    });
}

#[test]
fn a_rejected_message_can_be_sent_again_with_its_duplicate_id() {
    for route in ["- q", "amq.fanout -"] {
        each(|world| {
            let mut client = declare(world, "x-max-length=1");
            let bindings = "queue other; bind amq.fanout other -; bind amq.fanout q -";
            client.expect(world, &format!("{bindings}; send - q a"), "ack:1");
            let send = format!("send {route} b _AMQ_DUPL_ID=b");
            client.expect(world, &send, "nack:2");

            world.restart();
            let mut client = Rabbit::connect(world);
            client.drain(world, "q", "a");
            client.expect(world, &send, "");
            client.drain(world, "q", "b");
        });
    }
}

#[test]
fn a_rejected_message_takes_no_capacity_while_it_is_flushed() {
    each(|world| {
        let mut client = declare(world, "x-max-length-bytes=10");
        world.hold_store();
        client.expect(world, "send - q 50 a", "nack:1");
        world.free_store();

        client.expect(world, "", "ack:2");
        client.drain(world, "q", "a");
        client.drain(world, "dead", &"x".repeat(50));
    });
}

#[test]
fn other_protocols_get_an_error_and_leave_a_dead_letter() {
    each(|world| {
        let mut client = declare(world, "x-max-length=0");
        let stomp = world.stomp("");
        stomp.expect_refusal(world, "SEND destination:q receipt:r", "is full");
        client.expect(world, "count q; count dead", "0/0 1/0");
    });
}

#[test]
fn a_dead_letter_and_a_delayed_message_overflow_once() {
    for send in ["send - wait", "send later - x-delay=50"] {
        each(|world| {
            let mut client = declare(world, "x-max-length=1");
            for command in [
                "queue wait x-message-ttl=50 x-dead-letter-exchange=amq.fanout",
                "exchange later x-delayed-message x-delayed-type=fanout",
                "chain later amq.fanout -; bind amq.fanout q -",
            ] {
                client.expect(world, command, "");
            }

            for body in ["a", "b", "1500000"] {
                Rabbit::connect(world).expect(world, &format!("{send} {body}"), "");
                world.pass(2_000);
            }
            client.drain(world, "dead", "b 1500000");
            let reason = Table(&client.headers).get("x-last-death-reason");
            assert_eq!(reason, Some("maxlen".into()));

            // The other queue refuses the message, so the broker publishes it again and again.
            let other = "queue other x-max-length=1 x-overflow=reject-publish";
            let commands = format!("{other}; send - other c; bind amq.fanout other -; {send} d");
            Rabbit::connect(world).expect(world, &commands, "");
            world.pass(5_000);
            world.restart();
            world.pass(5_000);

            let mut client = Rabbit::connect(world);
            client.drain(world, "other", "c");
            client.drain(world, "q", "a");
            world.pass(5_000);
            client.expect(world, "count q; count other; count dead", "0/0 1/0 1/0");
        });
    }
}

#[test]
fn a_letter_does_not_circle_between_full_queues() {
    each(|world| {
        let mut client = Rabbit::connect(world);
        let full = "x-max-length=0 x-overflow=reject-publish-dlx x-dead-letter-exchange=";
        client.expect(
            world,
            &format!("queue a {full} x-dead-letter-routing-key=b"),
            "",
        );
        client.expect(
            world,
            &format!("queue b {full} x-dead-letter-routing-key=a"),
            "",
        );

        client.expect(world, "send - a x", "");
        world.pass(5_000);
        client.drain(world, "DLQ", "x");
    });
}

#[test]
fn a_failed_commit_and_an_at_least_once_letter_leave_no_letters() {
    each(|world| {
        let mut client = declare(world, "x-max-length=1");
        client.expect(world, "send - q first", "ack:1");
        Rabbit::connect(world).expect(world, "transacted; send - q a; commit", "406");

        let source = "queue source x-queue-type=quorum x-overflow=reject-publish \
                      x-dead-letter-strategy=at-least-once \
                      x-dead-letter-exchange= x-dead-letter-routing-key=q";
        client.expect(world, &format!("{source}; send - source b"), "ack:2");
        client.expect(world, "get source", "b");
        client.expect(world, "reject 1", "");
        world.pass(5_000);
        client.expect(world, "count dead", "0/0");
        client.expect(world, "consume q", "first");
        world.pass(2_000);
        client.expect(world, "", "b");
    });
}

#[test]
fn a_publish_through_the_management_api_leaves_a_dead_letter() {
    each(|world| {
        let mut client = declare(world, "x-max-length=0");
        let message = NewMessage::new(Msg::new(1).bytes(), 0).unwrap();
        let publish = Command::Publish {
            to: "/exchanges//q".into(),
            message: Box::new(message),
        };

        assert!(matches!(world.ask(publish), Reply::Refused(_)));
        client.expect(world, "count q; count dead", "0/0 1/0");
    });
}

#[test]
fn a_letter_waits_for_a_full_queue_that_would_discard_it() {
    each(|world| {
        let mut client = Rabbit::connect(world);
        client.expect(
            world,
            "queue q x-max-length=1 x-overflow=reject-publish-dlx",
            "",
        );
        let route = "x-dead-letter-exchange= x-dead-letter-routing-key=q";
        client.expect(world, &format!("queue wait x-message-ttl=50 {route}"), "");
        client.expect(world, "send - wait a b", "");
        world.pass(5_000);

        client.expect(world, "consume q", "a");
        world.pass(2_000);
        client.expect(world, "", "b");
    });
}

#[test]
fn a_retry_waits_for_a_full_queue_whose_overflow_would_close_a_cycle() {
    each(|world| {
        let mut client = Rabbit::connect(world);
        let route = "x-dead-letter-exchange= x-dead-letter-routing-key";
        let limit = "x-max-length=1 x-overflow=reject-publish-dlx";
        client.expect(world, &format!("queue q {limit} {route}=wait"), "");
        client.expect(world, &format!("queue wait x-message-ttl=50 {route}=q"), "");
        client.expect(world, "send - q a; send - wait b", "");
        world.pass(5_000);

        client.expect(world, "consume q", "a");
        world.pass(2_000);
        client.expect(world, "", "b");
    });
}
