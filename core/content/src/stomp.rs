//! STOMP messages, which are stored as AMQP 1.0 in the JMS mapping.

mod incoming;
mod outgoing;

pub use incoming::{Arrival, Body, Incoming};
pub use outgoing::{Delivery, Outgoing};

use crate::{Error, ErrorKind};
use packhorse_model::Temporary;
use packhorse_stomp::Frame;
use std::str::FromStr;

/// Returns whether a header has a meaning of its own, so that it is a property in neither direction.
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

/// A queue or a topic. It displays as a STOMP destination.
#[derive(Clone, Copy, Debug)]
pub struct Target<'a> {
    /// The name without a prefix.
    pub name: &'a str,
    /// Whether it names a topic.
    pub is_topic: bool,
}

impl<'a> Target<'a> {
    /// What precedes the name of another connection's temporary queue and topic, as in ActiveMQ Classic.
    const REMOTE: [&'static str; 2] = ["/remote-temp-queue/", "/remote-temp-topic/"];
    const PREFIXES: [[&'static str; 2]; 4] =
        [["/queue/", "/topic/"], ["queue://", "topic://"], ["/queues/", "/topics/"], Target::REMOTE];

    /// Parses a destination. A name without a prefix is a topic if `bare_is_topic`.
    pub fn parse(text: &'a str, bare_is_topic: bool) -> Target<'a> {
        let strip = |prefix: &str, is_topic| Some(Target { name: text.strip_prefix(prefix)?, is_topic });
        let prefixed = Target::PREFIXES.iter().find_map(|[queue, topic]| strip(queue, false).or(strip(topic, true)));
        prefixed.unwrap_or(Target { name: text, is_topic: bare_is_topic })
    }

    /// Returns the destination as an OpenWire client prints it, which is how selectors see it.
    pub(crate) fn jms_name(self) -> String {
        [["queue://", "topic://", "temp-queue://", "temp-topic://"][self.jms_kind() as usize], self.name].concat()
    }

    /// Returns the value of `x-opt-jms-dest` and `x-opt-jms-reply-to`.
    fn jms_kind(self) -> i8 {
        Temporary::parse(self.name).map_or(self.is_topic.into(), |parts| 2 + i8::from(parts.is_topic))
    }
}

impl std::fmt::Display for Target<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let prefixes = [Target::PREFIXES[0], Target::REMOTE];
        write!(f, "{}{}", prefixes.as_flattened()[self.jms_kind() as usize], self.name)
    }
}

/// Returns the error for a header whose value breaks `rule`.
pub fn invalid_header(name: &str, rule: &str, value: &str) -> Error {
    Error::new(ErrorKind::Invalid, format!("header {name} must be {rule}, got \"{value:.60}\""))
}

/// Parses a header, unless it is absent or blank. `rule` describes the valid values.
pub fn parse_header<T: FromStr>(frame: &Frame, name: &str, rule: &str) -> Result<Option<T>, Error> {
    let parse = |text: &str| {
        text.parse().or_else(|_| text.to_ascii_lowercase().parse()).map_err(|_| invalid_header(name, rule, text))
    };
    frame.get(name).map(str::trim).filter(|text| !text.is_empty()).map(parse).transpose()
}

/// Parses a boolean header as clients spell it. ActiveMQ Classic refuses no value, so an unknown one means the default.
pub fn parse_flag(frame: &Frame, name: &str) -> Option<bool> {
    const WORDS: [[&str; 4]; 2] = [["false", "0", "no", "off"], ["true", "1", "yes", "on"]];
    let text = frame.get(name)?.trim();
    WORDS.iter().position(|words| words.iter().any(|word| word.eq_ignore_ascii_case(text))).map(|index| index == 1)
}
