//! A responder declares a direct-reply name to learn whether its requester still waits.

use super::client::Rabbit;
use super::virtual_hosts::put_host;
use crate::world::each;

#[test]
fn a_direct_reply_name_exists_as_long_as_its_consumer() {
    for host in ["/", "shop"] {
        each(|world| {
            world.ask(put_host("shop", None));
            let mut requester = Rabbit::enter(world, "guest", host, "");
            requester.expect(world, "queue q; consume amq.rabbitmq.reply-to +no-ack", "");
            requester.expect(world, "send - q ping reply-to=amq.rabbitmq.reply-to", "");

            let mut responder = Rabbit::enter(world, "guest", host, "");
            responder.drain(world, "q", "ping");
            let name = responder.reply_to.clone();
            let count = format!("count {name}");
            responder.expect(world, &count, "0/1");
            requester.expect(world, &count, "0/1");
            Rabbit::enter(world, "guest", host, "").expect(world, &count, "0/1");

            responder.expect(world, &format!("queue {name}; send - {name} pong"), "");
            requester.expect(world, "cancel amq.rabbitmq.reply-to", "pong");

            responder.expect(world, &count, "404");
            responder.expect(world, &format!("queue {name}"), "404");
            responder.expect(world, "count amq.rabbitmq.reply-to.q", "404");
        });
    }
}
