//! Pairs the lists of messages in the observations of both brokers.

use serde_json::Value as Json;

use super::super::compare::{Difference, HISTORY};

/// What one queue, subscription or consumer has shown on each broker.
pub(super) struct Lists {
    pub(super) peer: Vec<Json>,
    pub(super) ours: Vec<Json>,
    pub(super) are_dead_letters: bool,
    /// They come from a consumer of the script, and not from a browser or the final cleanup.
    pub(super) are_of_open_consumer: bool,
}

impl Lists {
    /// Returns `None` if the observations differ in something else than messages.
    pub(super) fn of(difference: &Difference) -> Option<Vec<Lists>> {
        let verb = difference.step["do"].as_str().unwrap_or_default();
        Lists::pair(verb, &difference.peer, &difference.ours)
    }

    /// `name` is the step's verb, or the field of the last observation.
    fn pair(name: &str, peer: &Json, ours: &Json) -> Option<Vec<Lists>> {
        if let (Some(peer), Some(ours)) = (messages(peer), messages(ours)) {
            return Some(vec![Lists {
                peer,
                ours,
                are_dead_letters: name == "deadLetters" || name == "retry-dead-letter",
                are_of_open_consumer: name == "receive" || name.starts_with("consumer"),
            }]);
        }

        let peer = peer.as_object()?;
        let ours = ours.as_object()?;
        if peer.len() != ours.len() {
            return None;
        }

        let mut lists = Vec::new();
        for (name, field) in peer {
            lists.extend(Lists::pair(name, field, ours.get(name)?)?);
        }
        Some(lists)
    }

    /// Returns the first index at which the lists have different messages, or at which only one has ended.
    pub(super) fn first_mismatch(&self) -> Option<usize> {
        let length = self.peer.len().max(self.ours.len());
        (0..length).find(|index| {
            self.peer.get(*index).map(identity) != self.ours.get(*index).map(identity)
        })
    }

    pub(super) fn only_on_peer(&self) -> Vec<&Json> {
        subtract(&self.peer, &self.ours)
    }

    pub(super) fn only_on_ours(&self) -> Vec<&Json> {
        subtract(&self.ours, &self.peer)
    }
}

/// The retry of a dead letter observes one message, and is skipped if there is none.
fn messages(observation: &Json) -> Option<Vec<Json>> {
    if observation.get("body").is_some() {
        Some(vec![observation.clone()])
    } else if observation == "skipped" {
        Some(Vec::new())
    } else {
        observation.as_array().cloned()
    }
}

/// Returns the fields that stay the same in each delivery.
fn identity(message: &Json) -> [&Json; 4] {
    ["body", "sentAt", "priority", "persistent"].map(|field| &message[field])
}

/// Removes one copy for each of `others`, so that a duplicate remains.
fn subtract<'a>(messages: &'a [Json], others: &[Json]) -> Vec<&'a Json> {
    let mut remaining = Vec::from_iter(messages);
    for other in others {
        if let Some(index) = remaining
            .iter()
            .position(|message| identity(message) == identity(other))
        {
            remaining.remove(index);
        }
    }
    remaining
}

pub(super) fn count_events(message: &Json, event: &str) -> usize {
    let history = message[HISTORY].as_array().into_iter().flatten();
    history.filter(|other| *other == event).count()
}

pub(super) fn has_event(message: &Json, event: &str) -> bool {
    count_events(message, event) > 0
}
