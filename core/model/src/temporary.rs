//! The names of temporary queues and topics.

use crate::{BrokerId, QueueName};
use alloc::format;

/// The parts of a name of the form `$temp.queue.BROKER.NONCE` or `$temp.topic.BROKER.NONCE`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Temporary {
    /// Whether it names a topic.
    pub is_topic: bool,
    /// The broker that holds the destination.
    pub home: BrokerId,
}

impl Temporary {
    /// Makes a name. Whoever knows it may send to it, so `nonce` must be unpredictable.
    pub fn name(is_topic: bool, creating_node: BrokerId, nonce: u128) -> QueueName {
        let kind = if is_topic { "topic" } else { "queue" };
        let creating_node = u128::from_be_bytes(creating_node.0);
        QueueName::new(&format!("$temp.{kind}.{creating_node:032x}.{nonce:032x}"))
            .expect("the name is short and printable")
    }

    /// Returns `None` for an ordinary name.
    pub fn parse(name: &str) -> Option<Temporary> {
        let (kind, rest) = name.strip_prefix("$temp.")?.split_once('.')?;
        let is_topic = match kind {
            "queue" => false,
            "topic" => true,
            _ => return None,
        };

        let (creating_node, nonce) = rest.split_once('.')?;
        if creating_node.len() != 32
            || nonce.len() != 32
            || u128::from_str_radix(nonce, 16).is_err()
        {
            return None;
        }

        let creating_node = u128::from_str_radix(creating_node, 16).ok()?;
        Some(Temporary {
            is_topic,
            home: BrokerId(creating_node.to_be_bytes()),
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
            let creating_node = BrokerId([7; 16]);
            let name = Temporary::name(is_topic, creating_node, 1);
            assert_eq!(
                Temporary::parse(name.as_str()),
                Some(Temporary {
                    is_topic,
                    home: creating_node
                })
            );
            assert_eq!(Temporary::parse(&format!("{name}0")), None);
        }
        for name in ["$temp", "$temp.queue.1.2", "temp.queue"] {
            assert_eq!(Temporary::parse(name), None);
        }
    }
}
