//! Chooses the binding of a consistent-hash exchange, by weighted rendezvous hashing.
//!
//! Each binding gets a score from the message and its destination, and the best score wins. The
//! order of the bindings does not matter, so all nodes agree, also after a restart. A new binding
//! only takes messages from others, and only the messages of a removed one move.
//!
//! A change to these functions would send the messages of one key to two queues during an upgrade.

use packhorse_catalog::{ExchangeBinding, HashInput};
use packhorse_content::table::{Properties, Value};
use std::num::NonZeroU32;
use std::sync::Arc;

/// Returns the weight that a binding's key states, if it is valid.
pub(in crate::topology) fn weight(binding: &ExchangeBinding) -> Option<NonZeroU32> {
    binding.key.parse().ok()
}

/// Returns the one of `bindings` that gets a message.
pub(super) fn choose<'a>(
    bindings: impl Iterator<Item = &'a Arc<ExchangeBinding>>,
    input: &HashInput,
    routing_key: &str,
    message: &Properties<'_>,
) -> Option<&'a Arc<ExchangeBinding>> {
    let message_hash = hash_message(input, routing_key, message);
    let scored = bindings.filter_map(|binding| Some((score(message_hash, binding)?, binding)));
    let (_, best) = scored.max_by(|(left, _), (right, _)| left.total_cmp(right))?;
    Some(best)
}

/// Returns a negative number. It is the greatest of all with a probability that is proportional to
/// the binding's weight.
fn score(message_hash: u64, binding: &ExchangeBinding) -> Option<f64> {
    let bits = mix(message_hash ^ hash(binding.destination.as_bytes()));
    let uniform = ((bits >> 12) as f64 + 0.5) / (1u64 << 52) as f64;
    Some(uniform.ln() / f64::from(weight(binding)?.get()))
}

/// Hashes a part of a message. All messages that lack it have the same hash, as in RabbitMQ.
fn hash_message(input: &HashInput, routing_key: &str, message: &Properties<'_>) -> u64 {
    match input {
        HashInput::RoutingKey => hash(routing_key.as_bytes()),
        HashInput::MessageId => hash(message.message_id.unwrap_or_default()),
        HashInput::CorrelationId => hash(message.correlation_id.unwrap_or_default()),
        HashInput::Timestamp => mix(message.timestamp.unwrap_or_default()),
        HashInput::Header(name) => {
            let header = message.headers.unwrap_or_default().get(name);
            header.map_or(0, hash_value)
        }
    }
}

fn hash_value(value: Value<'_>) -> u64 {
    match super::comparable(value) {
        Value::String(bytes) => hash(bytes),
        Value::I64(number) => mix(number.cast_unsigned()),
        Value::Timestamp(seconds) => mix(seconds),
        other => {
            let mut encoded = Vec::new();
            other.put(&mut encoded);
            hash(&encoded)
        }
    }
}

/// FNV-1a, followed by [`mix`].
fn hash(bytes: &[u8]) -> u64 {
    let mut state: u64 = 0xcbf2_9ce4_8422_2325;
    for byte in bytes {
        state = (state ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    }
    mix(state)
}

/// The finalizer of SplitMix64, in which each bit of the input affects all of the output.
fn mix(mut bits: u64) -> u64 {
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the queue of each of `count` routing keys. Each binding is a queue and its weight.
    fn spread(bindings: &[(char, u32)], count: u32) -> String {
        let bindings = Vec::from_iter(bindings.iter().map(|(queue, weight)| {
            Arc::new(ExchangeBinding {
                destination: queue.to_string(),
                key: weight.to_string(),
                ..ExchangeBinding::default()
            })
        }));

        let mut queues = String::new();
        for number in 0..count {
            let key = number.to_string();
            let message = Properties::default();
            let chosen = choose(bindings.iter(), &HashInput::RoutingKey, &key, &message);
            queues.push_str(&chosen.unwrap().destination);
        }
        queues
    }

    #[test]
    fn the_shares_follow_the_weights() {
        let queues = spread(&[('a', 1), ('b', 2), ('c', 7)], 10_000);
        for (queue, expected) in [('a', 1_000), ('b', 2_000), ('c', 7_000)] {
            let count = queues.matches(queue).count();
            assert!(count.abs_diff(expected) < 150, "{queue} has {count}");
        }
    }

    #[test]
    fn a_new_binding_moves_keys_only_to_itself() {
        let before = spread(&[('a', 1), ('b', 1)], 1_000);
        let after = spread(&[('c', 1), ('b', 1), ('a', 1)], 1_000);

        assert!(after.contains('c'));
        for (old, new) in before.chars().zip(after.chars()) {
            assert!(new == old || new == 'c');
        }
    }

    #[test]
    fn every_version_chooses_the_same_queues() {
        assert_eq!(
            spread(&[('a', 1), ('b', 1), ('c', 2)], 20),
            "aaccacaccbccccbcccca"
        );
    }
}
