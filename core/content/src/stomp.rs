//! STOMP messages, which are stored as AMQP 1.0 in the JMS mapping.

mod incoming;
mod json_map;
mod outgoing;
mod rabbitmq;

pub use crate::view::{Arrival, Delivery, Outgoing, Target};
pub use incoming::{Body, Incoming};
pub use json_map::{TRANSFORMATION, check_transformation, transform};

/// Returns whether a header has a meaning of its own, so that it is a property in neither
/// direction.
fn is_reserved(name: &str) -> bool {
    const RESERVED: &[&str] = &[
        "ack",
        "amq-msg-type",
        "AMQ_SCHEDULED_DELAY",
        "browser",
        "content-length",
        "correlation-id",
        "destination",
        "destination-type",
        "expires",
        "JMSXDeliveryCount",
        "JMSXGroupID",
        "JMSXGroupSeq",
        "JMSXUserID",
        "message-id",
        "persistent",
        "priority",
        "receipt",
        "receipt-id",
        "redelivered",
        "reply-to",
        "subscription",
        "timestamp",
        "transaction",
        "type",
    ];
    RESERVED.contains(&name)
}
