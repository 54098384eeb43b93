//! What the Retain record does to the index.
//!
//! The record is idempotent, and a checkpoint needs no item for it. A checkpoint walks a queue
//! before its retention queues, whose ids are higher. So it has either the original, which the
//! replay copies again, or the copy.

use super::{Entry, Index, Note};
use crate::page::Paged;
use crate::record::retained_keys;
use crate::transactions::ApplyError;
use packhorse_model::{EntryKey, LargeId, QueueSettings};
use packhorse_store::Retain;
use std::iter::once;
use std::sync::Arc;

impl Index {
    #[inline(never)]
    pub(super) fn retain(
        &mut self,
        retain: &Retain,
        unlinks: &mut Vec<LargeId>,
    ) -> Result<(), ApplyError> {
        let to = retain.to;
        if !self.queues.contains_key(&to) {
            self.create_queue(
                to,
                Retain::name_of(to),
                QueueSettings::default(),
                Retain::RESERVED,
            );
        }
        if let Some(last) = retain.sequences().next_back() {
            self.catch_up_for_entries(to.source(), once((retain.first, last)), unlinks)?;
        }

        let note = Arc::new(Note {
            deliveries: retain.deliveries,
            overlay: Some(Box::new(retain.overlay.clone())),
            ..Note::default()
        });
        let highest = self.queues[&to].highest;
        for key in retained_keys(retain) {
            let is_copied = key.sequence <= highest && self.contains(to, key.sequence);
            if !is_copied && let Some(copy) = self.copy_of(key, retain.left_ms, &note) {
                if !copy.entry.is_large() {
                    let Entry { place, length, .. } = copy.entry.without_flags();
                    self.recently_retained.add(place.segment, length.into());
                }
                self.restore(to, copy);
            }
        }

        if self.is_replay {
            self.pager.sources.clear();
        }
        Ok(())
    }

    /// Returns the retained copy of an entry, unless that is missing.
    fn copy_of(&mut self, key: EntryKey, left_ms: u64, note: &Arc<Note>) -> Option<Paged> {
        let contents = self.queues.get_mut(&key.queue)?.contents()?;
        let resident = contents
            .levels
            .iter_mut()
            .find_map(|(_, line)| line.get_mut(key.sequence).copied());
        let mut entry = match resident {
            Some(entry) => entry,
            None => {
                contents.pages.find(key.sequence)?;
                *self
                    .pager
                    .sources
                    .get(&key)
                    .expect("sources are resolved before their block is built")
            }
        };

        let mut note = Arc::clone(note);
        if entry.is_large() {
            Arc::make_mut(&mut note).large = contents.notes.get(&key.sequence)?.large;
        }

        entry.head = Retain::stored_head(entry.head, left_ms);
        Some(Paged {
            entry,
            note: Some(note),
        })
    }

    /// Replay only: supplies a paged entry that the next Retain record copies.
    pub(crate) fn supply_paged(&mut self, key: EntryKey, entry: Entry) {
        self.pager.sources.insert(key, entry);
    }

    /// Estimates the bytes in one of the last two segments that a consumer has yet to take.
    pub(crate) fn unconsumed_bytes(&self, segment: u32) -> u64 {
        let (_, live_bytes) = self.occupancy(segment);
        live_bytes.saturating_sub(self.recently_retained.bytes_in(segment))
    }

    /// Returns whether any retention queue has an entry.
    pub(crate) fn has_retained(&self) -> bool {
        self.retention_queues.iter().any(|id| {
            let queue = &self.queues[id];
            !queue.pages.is_empty() || queue.resident() > 0
        })
    }
}
