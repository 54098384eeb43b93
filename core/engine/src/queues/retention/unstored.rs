//! The restorable messages that only memory has: non-persistent ones that their queue never wrote.
//!
//! They stay in memory, so that neither their removal nor their restore needs disk space. The
//! directory counts them like any others, and a task gets them among the entries that it loads.

use super::directory::disk_bytes;
use bytes::Bytes;
use packhorse_model::{Content, EntryKey, Head, Resident, Sequence, SortedMap, sort_by_key};
use packhorse_store::{LoadEntries, RecoveredEntry, Retain};

/// The estimated memory of a message, without its body and its annotations.
const MESSAGE_BYTES: u64 = 256;

pub(super) struct UnstoredMessage {
    pub(super) copy: Box<Retain>,
    pub(super) head: Head,
    pub(super) body: Bytes,
}

impl UnstoredMessage {
    fn memory_bytes(&self) -> u64 {
        MESSAGE_BYTES + (self.body.len() + self.copy.overlay.annotations.len()) as u64
    }

    /// Returns the entry that the store would have.
    fn entry(&self) -> RecoveredEntry {
        let copy = &self.copy;
        RecoveredEntry {
            key: EntryKey {
                queue: copy.to,
                sequence: copy.first,
            },
            head: Retain::stored_head(self.head, copy.left_ms),
            content: Content::Body(Resident {
                buffer: 0,
                offset: 0,
                length: self.body.len() as u32,
            }),
            deliveries: copy.deliveries,
            attempts: 0,
            suspect: None,
            overlay: Some(Box::new(copy.overlay.clone())),
        }
    }
}

#[derive(Default)]
pub(super) struct Unstored {
    messages: SortedMap<Sequence, UnstoredMessage>,
    /// The messages whose bodies may still be parts of the cache's buffers.
    shared: Vec<Sequence>,
    body_bytes: u64,
    memory_bytes: u64,
}

impl Unstored {
    pub(super) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    pub(super) fn memory_bytes(&self) -> u64 {
        self.memory_bytes
    }

    /// Estimates the disk space that the messages would take.
    pub(super) fn disk_bytes(&self) -> u64 {
        disk_bytes(self.messages.len() as u64, self.body_bytes)
    }

    /// Copies the new bodies, so that a few small ones do not keep whole buffers in memory.
    ///
    /// Many subscriptions may share those buffers, so call this only within the limit of memory.
    pub(super) fn copy_shared(&mut self) {
        for sequence in std::mem::take(&mut self.shared) {
            if let Some(message) = self.messages.get_mut(&sequence) {
                message.body = Bytes::copy_from_slice(&message.body);
            }
        }
    }

    pub(super) fn body(&self, sequence: Sequence) -> Option<&Bytes> {
        self.messages.get(&sequence).map(|message| &message.body)
    }

    pub(super) fn insert(&mut self, message: UnstoredMessage) {
        self.body_bytes += message.body.len() as u64;
        self.memory_bytes += message.memory_bytes();
        self.shared.push(message.copy.first);
        self.messages.insert(message.copy.first, message);
    }

    pub(super) fn remove(&mut self, sequence: Sequence) -> Option<UnstoredMessage> {
        let message = self.messages.remove(&sequence)?;
        self.body_bytes -= message.body.len() as u64;
        self.memory_bytes -= message.memory_bytes();
        Some(message)
    }

    pub(super) fn pop_first(&mut self) -> Option<UnstoredMessage> {
        let (&sequence, _) = self.messages.first_key_value()?;
        self.remove(sequence)
    }

    /// Completes the `entries` that the store has returned for a load of the undo section.
    pub(super) fn add_to(&self, entries: &mut Vec<RecoveredEntry>, load: LoadEntries) {
        let count = load.count as usize;
        let in_range = self.messages.range(load.first..=load.last).take(count);

        let stored = entries.len();
        entries.extend(in_range.map(|(_, message)| message.entry()));
        if entries.len() > stored {
            sort_by_key(entries, |entry| entry.key.sequence);
            entries.truncate(count);
        }
    }
}
