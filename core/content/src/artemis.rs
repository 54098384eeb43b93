//! Artemis Core messages, which are stored as AMQP 1.0 in the JMS mapping.

mod body;
mod incoming;
mod outgoing;

pub(crate) use body::{put_amqp10, put_map_value, put_stream_item, stream_item_to_amqp10};
pub use incoming::{Incoming, temporary_name};
pub(crate) use incoming::{body_too_large, incomplete_zlib};
pub use outgoing::Outgoing;
pub use packhorse_artemis::SubscriptionName;

use packhorse_artemis::kind;

/// The properties that name the origin of a dead letter.
pub(crate) const ORIGINAL_ADDRESS: &str = "_AMQ_ORIG_ADDRESS";
pub(crate) const ORIGINAL_QUEUE: &str = "_AMQ_ORIG_QUEUE";
/// Holds the Core type of a message whose body is stored unchanged, because no AMQP value can
/// represent it exactly.
const RAW_KIND: &str = "x-opt-packhorse-core-type";
const MESSAGE_TYPE: &str = "x-opt-jms-msg-type";
/// The index is the value of [`MESSAGE_TYPE`].
const KINDS: [u8; 6] = [
    kind::PLAIN,
    kind::OBJECT,
    kind::MAP,
    kind::BYTES,
    kind::STREAM,
    kind::TEXT,
];
/// The index is the value of `x-opt-jms-reply-to`.
const PREFIXES: [&str; 4] = ["queue://", "topic://", "temp-queue://", "temp-topic://"];
/// The prefixes of a temporary queue and of a temporary topic in Artemis 1.
const LEGACY_TEMPORARIES: [&str; 2] = ["jms.tempqueue.", "jms.temptopic."];

/// Holds the parts of a converted message that are not in the original.
#[derive(Debug, Default)]
pub struct Buffers {
    texts: [Vec<u8>; 7],
    properties: Vec<u8>,
}

/// Returns whether the JMS client has generated a name for a temporary destination. With
/// `enable1xPrefixes`, it puts a prefix before the UUID.
pub fn is_generated_name(name: &str) -> bool {
    let uuid = LEGACY_TEMPORARIES
        .iter()
        .find_map(|prefix| name.strip_prefix(prefix));
    parse_uuid(uuid.unwrap_or(name)).is_some()
}

/// Reads a UUID in its canonical form.
pub fn parse_uuid(text: &str) -> Option<u128> {
    if text.len() != 36 {
        return None;
    }

    let mut number = 0;
    for (at, byte) in text.bytes().enumerate() {
        if matches!(at, 8 | 13 | 18 | 23) {
            if byte != b'-' {
                return None;
            }
            continue;
        }

        let digit = match byte {
            b'0'..=b'9' => byte - b'0',
            b'a'..=b'f' => byte - b'a' + 10,
            _ => return None,
        };
        number = number << 4 | u128::from(digit);
    }
    Some(number)
}
