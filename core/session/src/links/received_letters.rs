//! Lets an application send a dead letter back under its duplicate id.
//!
//! The queue that the message died in still remembers that id. It would confirm the message without
//! storing it, and the application would then acknowledge the only copy. So the message gets
//! another id, which is derived from this death.
//!
//! The id is replaced in any message from the connection that received the dead letter, and in
//! transacted messages from other connections. Any other message with that id may be a retry by the
//! original producer, so it still counts as a duplicate, as on Artemis.

use super::{Broker, TxnWork};
use packhorse_engine::mail::{Body, LetterIds, LinksMail};
use packhorse_model::{DuplicateId, Identity, SortedMap};
use std::collections::VecDeque;

/// The duplicate ids of the dead letters that one connection, or any connection, has received.
#[derive(Debug, Default)]
pub(crate) struct ReceivedLetters {
    replacements: SortedMap<DuplicateId, DuplicateId>,
    /// The keys of `replacements`, oldest first.
    order: VecDeque<DuplicateId>,
}

impl ReceivedLetters {
    fn record(&mut self, ids: LetterIds, limit: u32) {
        let previous = self.replacements.insert(ids.stated, ids.replacement);
        if previous.is_none() {
            self.order.push_back(ids.stated);
        }

        if self.order.len() > limit as usize
            && let Some(oldest) = self.order.pop_front()
        {
            self.replacements.remove(&oldest);
        }
    }
}

impl Broker<'_> {
    /// Records a dead letter for the connection that receives it, and on all shards.
    #[cold]
    pub(crate) fn record_letter(&mut self, receiver: &mut TxnWork, ids: LetterIds) {
        let limit = self.cx.config.duplicate_ids.max;
        receiver.received_letters.record(ids, limit);

        self.on_letter_received(ids);
        self.cx
            .outbox
            .send_to_others(|| Body::Links(LinksMail::LetterReceived(ids)));
    }

    pub(super) fn on_letter_received(&mut self, ids: LetterIds) {
        let limit = self.cx.config.duplicate_ids.max;
        self.links.received_letters.record(ids, limit);
    }

    /// Returns the identity under which a connection publishes a message that may be a dead letter.
    pub(crate) fn identify_letter(
        &self,
        sender: &TxnWork,
        identity: Identity,
        is_transacted: bool,
    ) -> Identity {
        let Identity::Id(id) = identity else {
            return identity;
        };

        let mut replacement = sender.received_letters.replacements.get(&id);
        if is_transacted && replacement.is_none() {
            replacement = self.links.received_letters.replacements.get(&id);
        }
        Identity::Id(replacement.copied().unwrap_or(id))
    }
}
