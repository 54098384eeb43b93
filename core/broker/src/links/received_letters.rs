//! Lets a connection send a dead letter back under its duplicate id.
//!
//! The queue that the message died in still remembers that id. It would confirm the message without storing it, and the
//! application would then acknowledge the only copy. So the message gets another id, which is derived from this death.

use crate::content::stated_duplicate_id;
use crate::mail::Deliver;
use packhorse_model::{DeadLetter, DuplicateId, Identity, SortedMap};
use std::collections::VecDeque;

/// The duplicate ids of the dead letters that one connection has received.
#[derive(Debug, Default)]
pub(crate) struct ReceivedLetters {
    replacements: SortedMap<DuplicateId, DuplicateId>,
    /// The keys of `replacements`, oldest first.
    order: VecDeque<DuplicateId>,
}

impl ReceivedLetters {
    /// Records a delivery if it is a dead letter with a duplicate id. `start` is the first part of its content.
    #[cold]
    pub(crate) fn record(&mut self, message: &Deliver, start: &[u8], limit: u32) {
        let Some(letter) = message.dead_letter() else {
            return;
        };
        let Some(id) = stated_duplicate_id(&message.head, start, message.content.length()) else {
            return;
        };

        if self
            .replacements
            .insert(id, replacement(id, letter))
            .is_none()
        {
            self.order.push_back(id);
        }
        if self.order.len() > limit as usize
            && let Some(oldest) = self.order.pop_front()
        {
            self.replacements.remove(&oldest);
        }
    }

    /// Returns the identity under which the connection publishes a message.
    pub(crate) fn identify(&self, identity: Identity) -> Identity {
        match identity {
            Identity::Id(id) if let Some(replacement) = self.replacements.get(&id) => {
                Identity::Id(*replacement)
            }
            _ => identity,
        }
    }
}

fn replacement(id: DuplicateId, letter: &DeadLetter) -> DuplicateId {
    let queue = letter.address.as_str().as_bytes();
    DuplicateId::of(&[&id.0[..], &letter.sequence.to_be_bytes(), queue].concat())
}
