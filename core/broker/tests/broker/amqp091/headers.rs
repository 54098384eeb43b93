//! A consumer gets the content header that was sent.

use super::client::Rabbit;
use crate::world::each;
use packhorse_amqp091::Table;

#[test]
fn headers_above_the_consumers_frame_max_are_delivered() {
    let trace = "t".repeat(9_000);
    for receive in ["get q", "get q +no-ack", "consume q", "consume q +no-ack"] {
        for body in ["a", "1500000"] {
            each(|world| {
                let send = format!("queue q; send - q {body} trace={trace}");
                Rabbit::connect(world).expect(world, &send, "");

                let mut consumer = Rabbit::handshake(world, "guest", "secret", "/", 8192);
                consumer.expect(world, &format!("open; {receive}"), body);
                assert_eq!(
                    Table(&consumer.headers).get("trace"),
                    Some(trace.as_str().into())
                );
            });
        }
    }
}

#[test]
fn a_reply_to_that_reads_like_an_address_is_unchanged() {
    each(|world| {
        let mut client = Rabbit::connect(world);
        client.expect(world, "queue q; consume q", "");

        for reply_to in [
            "a%20b",
            "/queues/a%20b",
            "queue://a",
            "amq.rabbitmq.reply-to.g1h2",
        ] {
            client.expect(world, &format!("send - q a reply-to={reply_to}"), "a");
            assert_eq!(client.reply_to, reply_to);
        }
    });
}
