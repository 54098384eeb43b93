//! The destination or the reply-to of a message.

use packhorse_model::{Temporary, unescape};
use std::borrow::Cow;

/// Returns the name in RabbitMQ's address `/queues/NAME`, which is percent-encoded.
#[inline]
pub(crate) fn escaped_queue_name(address: &str) -> Option<Cow<'_, str>> {
    let name = address.strip_prefix("/queues/")?;
    Some(unescape(name).unwrap_or(name.into()))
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
    /// What precedes the name of another connection's temporary queue and topic, as in ActiveMQ
    /// Classic.
    const REMOTE: [&'static str; 2] = ["/remote-temp-queue/", "/remote-temp-topic/"];
    /// Each pair has the prefix of a queue and that of a topic.
    const PREFIXES: [[&'static str; 2]; 4] = [
        ["/queue/", "/topic/"],
        ["queue://", "topic://"],
        ["/queues/", "/topics/"],
        Target::REMOTE,
    ];

    /// Parses a destination. A name without a prefix is a topic if `bare_is_topic`.
    pub fn parse(text: &'a str, bare_is_topic: bool) -> Target<'a> {
        let strip = |prefix: &str, is_topic| {
            Some(Target {
                name: text.strip_prefix(prefix)?,
                is_topic,
            })
        };
        let prefixed = Target::PREFIXES
            .iter()
            .find_map(|[queue, topic]| strip(queue, false).or(strip(topic, true)));
        prefixed.unwrap_or(Target {
            name: text,
            is_topic: bare_is_topic,
        })
    }

    /// Returns the destination as an OpenWire client prints it, which is how selectors see it.
    pub(crate) fn jms_name(self) -> String {
        const SCHEMES: [&str; 4] = ["queue://", "topic://", "temp-queue://", "temp-topic://"];
        [SCHEMES[self.jms_kind() as usize], self.name].concat()
    }

    /// Returns the value of `x-opt-jms-dest` and `x-opt-jms-reply-to`: 0 for a queue, 1 for a
    /// topic, and 2 and 3 for temporary ones.
    pub(crate) fn jms_kind(self) -> i8 {
        match Temporary::parse(self.name) {
            Some(temporary) => 2 + i8::from(temporary.is_topic),
            None => i8::from(self.is_topic),
        }
    }
}

impl std::fmt::Display for Target<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // Flattened, these are in the order of `jms_kind`.
        let prefixes = [Target::PREFIXES[0], Target::REMOTE];
        let prefix = prefixes.as_flattened()[self.jms_kind() as usize];
        write!(f, "{prefix}{}", self.name)
    }
}
