//! The names of temporary queues and topics.

use crate::{BrokerId, QueueName};
use alloc::format;

/// The parts of a name of the form `$temp.queue.BROKER.NONCE` or `$temp.topic.BROKER.NONCE`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Temporary {
    /// Whether it names a topic.
    pub is_topic: bool,
    /// The broker that holds the destination.
    pub home: BrokerId,
}

impl Temporary {
    /// Makes a name. Whoever knows it may send to it, so `nonce` must be unpredictable.
    pub fn name(is_topic: bool, home: BrokerId, nonce: u128) -> QueueName {
        let (kind, home) = (
            if is_topic { "topic" } else { "queue" },
            u128::from_be_bytes(home.0),
        );
        QueueName::new(&format!("$temp.{kind}.{home:032x}.{nonce:032x}"))
            .expect("the name is short and printable")
    }

    /// Returns `None` for an ordinary name.
    pub fn parse(name: &str) -> Option<Temporary> {
        let (kind, rest) = name.strip_prefix("$temp.")?.split_once('.')?;
        let (home, nonce) = rest.split_once('.')?;
        let number = |hex: &str| {
            u128::from_str_radix(hex, 16)
                .ok()
                .filter(|_| hex.len() == 32)
        };
        let home = BrokerId(number(nonce).and(number(home))?.to_be_bytes());
        matches!(kind, "queue" | "topic").then_some(Temporary {
            is_topic: kind == "topic",
            home,
        })
    }
}

impl QueueName {
    /// Returns whether this is the name of a temporary queue or topic.
    pub fn is_temporary(&self) -> bool {
        Temporary::parse(self.as_str()).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_generated_names_are_temporary() {
        for is_topic in [false, true] {
            let home = BrokerId([7; 16]);
            let name = Temporary::name(is_topic, home, 1);
            assert_eq!(
                Temporary::parse(name.as_str()),
                Some(Temporary { is_topic, home })
            );
            assert_eq!(Temporary::parse(&format!("{name}0")), None);
        }
        for name in ["$temp", "$temp.queue.1.2", "temp.queue"] {
            assert_eq!(Temporary::parse(name), None);
        }
    }
}
