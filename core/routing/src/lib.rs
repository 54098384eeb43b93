//! Matches names and patterns in both directions, without scanning the unrelated ones.
//!
//! One trie serves three indexes:
//!
//! * [`Bindings`] finds the patterns that match a name: the subscriptions and virtual-topic queues
//!   of a new topic. [`SharedBindings`] does so for the forwarding rules of an address.
//! * [`Names`] finds the names that a pattern matches, for a new subscription.
//! * [`Keys`] serves exchanges, which look up the routing key of every message.
//!
//! The first two agree with [`subscribes_to`], and return their values in ascending order. A topic
//! keeps the result, so that a publish looks nothing up.
//!
//! Start reading at `path.rs`, then `trie.rs`.
#![no_std]

extern crate alloc;

mod bindings;
mod keys;
mod merge;
mod names;
mod path;
#[cfg(test)]
mod properties;
mod shared_bindings;
mod shared_set;
mod trie;
mod trie_map;

pub use bindings::Bindings;
pub use keys::{KeySearch, Keys};
pub use names::Names;
pub use shared_bindings::SharedBindings;
pub use shared_set::{SharedIter, SharedSet};

use packhorse_model::{Pattern, QueueName};

/// Returns whether a subscription to `pattern` gets the messages of `topic`. No wildcard matches a
/// temporary topic.
pub fn subscribes_to(pattern: &Pattern, topic: &QueueName) -> bool {
    pattern.as_name() == topic || pattern.matches(topic.as_str()) && !topic.is_temporary()
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;

    /// Returns all names of one to four of these segments.
    fn names_of(segments: &[&str]) -> Vec<QueueName> {
        let base = segments.len();
        let name = |length, number: usize| {
            let parts: Vec<_> = (0..length)
                .map(|at| segments[number / base.pow(at) % base])
                .collect();
            QueueName::new(&parts.join(".")).ok()
        };
        (1..=4)
            .flat_map(|length| (0..base.pow(length)).filter_map(move |number| name(length, number)))
            .collect()
    }

    #[test]
    fn both_indexes_agree_with_the_definition_before_and_after_removals() {
        let topics = names_of(&["a", "ab", "", "$temp"]);
        let patterns: Vec<_> = names_of(&["a", "", "$temp", "*", "#"])
            .iter()
            .map(Pattern::of_topic)
            .collect();
        let mut bindings = Bindings::default();
        let mut names = Names::default();
        patterns
            .iter()
            .enumerate()
            .for_each(|(value, pattern)| bindings.insert(pattern, value));
        topics
            .iter()
            .enumerate()
            .for_each(|(value, topic)| names.insert(topic, value));
        for step in [1, 3] {
            for (value, pattern) in patterns
                .iter()
                .enumerate()
                .filter(|(value, _)| value % step != 0)
            {
                bindings.remove(pattern, value);
            }
            for (value, topic) in topics
                .iter()
                .enumerate()
                .filter(|(value, _)| value % step != 0)
            {
                names.remove(topic, value);
            }
            for topic in &topics {
                let expected = (0..patterns.len())
                    .step_by(step)
                    .filter(|at| subscribes_to(&patterns[*at], topic));
                assert_eq!(
                    bindings.matching(topic),
                    Vec::from_iter(expected),
                    "{topic}"
                );
            }
            for pattern in &patterns {
                let expected = (0..topics.len())
                    .step_by(step)
                    .filter(|at| subscribes_to(pattern, &topics[*at]));
                assert_eq!(
                    names.matching(pattern),
                    Vec::from_iter(expected),
                    "{pattern}"
                );
            }
        }
    }
}
