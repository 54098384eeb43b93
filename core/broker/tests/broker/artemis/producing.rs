//! Sending: when a response comes, and what arrives.

use super::client::*;
use crate::world::each;

#[test]
fn a_blocking_send_is_answered_when_its_message_is_durable() {
    each(|world| {
        world.declare("q");
        let mut core = Core::connect(world);
        core.fill(world, "q", [1]);

        world.hold_store();
        assert_eq!(core.send(world, &message("q", 2)), Response::Pending);
        world.free_store();
        core.response(world).ok();

        world.crash(1);
        assert_eq!(peek(world, "q"), "1 2");
    });
}

#[test]
fn a_message_in_chunks_arrives_whole() {
    each(|world| {
        let mut core = Core::connect(world);
        let sent = message("q", 1).length(1_500_000).with("color", "red");
        core.send_large(world, &sent, 100_000).ok();

        core.consume(world, "q");
        let received = &core.delivery(world, 1).message;
        assert!(received.body == sent.body);
        assert_eq!(received.property("color"), Some(&"red".into()));
    });
}
