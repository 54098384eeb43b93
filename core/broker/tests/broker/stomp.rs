//! The STOMP front end, and through it the parts of the link layer that need a producer without
//! credit.

mod classic;
mod connections;
mod consumers;
mod dialects;
mod messages;
mod nacks;
mod overflow;
mod rabbitmq;
mod refusals;
mod virtual_topics;

use crate::world::{Received, World};

/// Consumes all of a queue, and compares the bodies.
#[track_caller]
pub(crate) fn drain(world: &mut World, queue: &str, expected: &str) -> Vec<Received> {
    let client = world.stomp("");
    let received = client.expect(
        world,
        &format!("SUBSCRIBE id:0 destination:{queue}"),
        expected,
    );
    client.expect(world, "DISCONNECT", "");
    received
}

/// Returns a `SEND` with these headers for each character of `bodies`.
pub(crate) fn sends(headers: &str, bodies: &str) -> String {
    bodies
        .chars()
        .map(|body| format!("SEND {headers}|{body};"))
        .collect()
}
