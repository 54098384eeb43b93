//! Who published the messages that wait in a topic's queue, as far as no-local subscriptions need
//! to know.

use super::{Source, TopicsMut};
use crate::context::Context;
use crate::mail::ClientKey;
use packhorse_lane::wire::Wire;
use packhorse_model::{QueueId, Sequence, SortedMap, TxnId};
use packhorse_store::{Meta, MetaKind, Numbers};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Messages {
    Entries {
        first: Sequence,
        end: Sequence,
    },
    /// The messages of a prepared branch, which have no sequence numbers yet.
    Branch(TxnId),
}

impl Messages {
    fn key(self, topic: QueueId) -> Vec<u8> {
        match self {
            Messages::Entries { first, end } => (topic, (first, end)).encode(),
            Messages::Branch(txn) => (topic, txn.to_bytes()).encode(),
        }
    }

    fn from_key(mut key: &[u8]) -> Option<(QueueId, Messages)> {
        let topic = QueueId::get(&mut key).ok()?;
        // The key has no tag. What follows the topic is either a transaction id or a range.
        if let Some(txn) = TxnId::from_bytes(key) {
            return Some((topic, Messages::Branch(txn)));
        }

        let (first, end) = Wire::decode(key).ok()?;
        Some((topic, Messages::Entries { first, end }))
    }
}

#[derive(Clone, Copy, Debug)]
struct Note {
    publisher: ClientKey,
    is_stored: bool,
}

#[derive(Debug, Default)]
pub(super) struct Publishers(SortedMap<Messages, Note>);

impl Publishers {
    /// Returns the publisher of the entry `sequence`, or [`ClientKey::NONE`] if none was recorded.
    pub(super) fn of(&self, sequence: Sequence) -> ClientKey {
        // Only the last range that starts at or before `sequence` can contain it.
        let upper_bound = Messages::Entries {
            first: sequence,
            end: Sequence::MAX,
        };
        match self.0.range(..=upper_bound).next_back() {
            Some((Messages::Entries { end, .. }, note)) if sequence < *end => note.publisher,
            _ => ClientKey::NONE,
        }
    }

    pub(super) fn retain(
        &mut self,
        cx: &mut Context,
        topic: QueueId,
        keep: impl Fn(Messages) -> bool,
    ) {
        let noted = self.0.keys().copied();
        let obsolete: Vec<_> = noted.filter(|messages| !keep(*messages)).collect();
        for messages in obsolete {
            self.remove(cx, topic, messages);
        }
    }

    fn remove(&mut self, cx: &mut Context, topic: QueueId, messages: Messages) {
        if self.0.remove(&messages).is_some_and(|note| note.is_stored) {
            cx.storage
                .set_meta(MetaKind::Publisher, messages.key(topic), None);
        }
    }
}

impl Source {
    /// Records `by` as the publisher of a transaction's messages, when it prepares or commits. A
    /// publisher that was recorded at the prepare takes precedence, because `by` is unknown for a
    /// branch that was recovered after a restart.
    pub(in crate::queues) fn note_part(
        &mut self,
        cx: &mut Context,
        topic: QueueId,
        txn: TxnId,
        numbers: Option<Numbers>,
        by: ClientKey,
    ) {
        let by = self
            .publishers
            .0
            .get(&Messages::Branch(txn))
            .map_or(by, |note| note.publisher);
        let messages = match numbers {
            Some(Numbers { first, count }) => Messages::Entries {
                first,
                end: first + u64::from(count),
            },
            None => Messages::Branch(txn),
        };
        self.note(cx, topic, messages, by);
    }

    /// Records the publisher of `messages`, if a no-local subscription excludes that publisher. The
    /// note is also stored if such a subscription survives a restart.
    pub(super) fn note(
        &mut self,
        cx: &mut Context,
        topic: QueueId,
        messages: Messages,
        publisher: ClientKey,
    ) {
        let mut excluding = self
            .targets
            .iter()
            .filter(|(_, target)| target.no_local == Some(publisher))
            .peekable();
        if excluding.peek().is_none() {
            return;
        }

        let is_stored = excluding.any(|(id, _)| !id.is_transient());
        if is_stored {
            cx.storage.set_meta(
                MetaKind::Publisher,
                messages.key(topic),
                Some(publisher.0.encode()),
            );
        }
        let note = Note {
            publisher,
            is_stored,
        };
        self.publishers.0.insert(messages, note);
    }
}

impl TopicsMut<'_> {
    pub fn recover_publisher(&mut self, meta: &Meta) {
        if let Some((topic, messages)) = Messages::from_key(&meta.key)
            && let Some(slot) = self.driver.slots.find(topic)
            && let Ok(client) = u64::decode(meta.value.as_deref().unwrap_or_default())
        {
            let note = Note {
                publisher: ClientKey(client),
                is_stored: true,
            };
            self.source_mut(slot).publishers.0.insert(messages, note);
        }
    }

    /// Removes the notes about entries that the topic has fanned out, and about branches that have
    /// ended.
    pub(super) fn forget_passed_publishers(&mut self, cx: &mut Context, slot: usize) {
        let queue = &mut self.driver.slots[slot];
        let Some(source) = self.driver.sources.get_mut(slot) else {
            return;
        };

        let topic = queue.id();
        let floor = queue.backlog_floor();
        // Ranges of entries sort before branches, and the oldest range comes first.
        while let Some(passed @ Messages::Entries { end, .. }) =
            source.publishers.0.keys().next().copied()
            && end <= floor
        {
            source.publishers.remove(cx, topic, passed);
        }

        if !queue.has_backlog() {
            source
                .publishers
                .retain(cx, topic, |messages| match messages {
                    Messages::Branch(txn) => self.driver.staged.contains(topic, txn),
                    Messages::Entries { .. } => true,
                });
        }
    }
}
