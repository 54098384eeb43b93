//! Replays a checkpoint and the log after it, for recovery and repair.
//!
//! [`Index::apply_record`] applies every record, as it does for the running log. This module adds
//! only what differs in a replay: volatile messages are skipped, pages are read synchronously, and
//! the start of a run is applied.
//!
//! Must not know: files, how blocks are found.

mod checkpoint;
mod finish;
mod pages;
mod reconcile;
mod restart;
mod retained;
mod survey;
pub(crate) mod tolerant;

use crate::bytes_io::Malformed;
use crate::index::{BatchSpan, Index, Place};
use crate::page::Paged;
use crate::record::transactions::Work;
use crate::record::{BatchContent, Record, Records, retained_keys};
use crate::transactions::ApplyError;
use checkpoint::Listed;
use packhorse_model::{Map, QueueId};
use packhorse_store::Remember;
use pages::{PagedBodies, ReadPage};
use retained::ErasedCopies;

/// The state of a store after the checkpoint and the blocks that were replayed so far.
pub(crate) struct ReplayState {
    index: Index,
    listed: Listed,
    paged_bodies: PagedBodies,
    erased_copies: ErasedCopies,
    /// The entries of all pages, after [`ReplayState::list_pages`].
    paged: Map<QueueId, Vec<Paged>>,
    /// [`ReplayState::finish`] reports long queues as pages, even where their entries are in
    /// memory.
    pub(crate) summarize: bool,
}

impl Default for ReplayState {
    fn default() -> ReplayState {
        ReplayState::new(Remember::default())
    }
}

impl ReplayState {
    /// Returns the replay state of an empty log.
    pub(crate) fn new(remember: Remember) -> ReplayState {
        ReplayState {
            index: Index::for_replay(remember),
            listed: Listed::default(),
            paged_bodies: PagedBodies::default(),
            erased_copies: ErasedCopies::default(),
            paged: Map::default(),
            summarize: false,
        }
    }

    /// Returns the place, length and checksum of each body in a block, without applying the block.
    pub(crate) fn bodies_of(
        meta: &[u8],
        content: Place,
    ) -> Result<Vec<(Place, u32, u32)>, Malformed> {
        let mut records = Records::new(meta);
        let mut batch = BatchSpan::new(content);
        let mut bodies = Vec::new();

        while let Some(record) = records.next()? {
            let mut add = |body: BatchContent| {
                let BatchContent::Body {
                    offset,
                    length,
                    crc,
                } = body
                else {
                    return Ok(());
                };
                let end = u64::from(batch.start.offset) + u64::from(offset) + u64::from(length);
                if end > u64::from(batch.end) {
                    return Err(Malformed);
                }

                let place = Place {
                    offset: batch.start.offset + offset,
                    ..content
                };
                bodies.push((place, length, crc));
                Ok(())
            };

            match record {
                Record::Batch { content } => batch.advance(content)?,
                Record::Enqueue { content, .. }
                | Record::Reinsert { content, .. }
                | Record::Page { content } => add(content)?,
                Record::Transaction(record) => {
                    record.works().filter_map(Work::content).try_for_each(add)?
                }
                _ => {}
            }
        }
        Ok(bodies)
    }

    /// Like [`ReplayState::apply_with`], for a replay state without pages.
    #[cfg(test)]
    pub(crate) fn apply(&mut self, meta: &[u8], content: Place) -> Result<(), ApplyError> {
        self.apply_with(meta, content, &mut |_| None)
    }

    /// Replays the metadata of a block whose content begins at `content`.
    pub(crate) fn apply_with(
        &mut self,
        meta: &[u8],
        content: Place,
        read: ReadPage<'_>,
    ) -> Result<(), ApplyError> {
        let mut records = Records::new(meta);
        let mut batch = BatchSpan::new(content);
        while let Some(record) = records.next()? {
            self.replay(record, &mut batch, read)?;
        }
        Ok(())
    }

    /// Applies one record to the index, after the preparation that only a replay needs.
    fn replay(
        &mut self,
        record: Record<'_>,
        batch: &mut BatchSpan,
        read: ReadPage<'_>,
    ) -> Result<(), ApplyError> {
        match record {
            Record::Enqueue { volatile: true, .. } => return Ok(()),
            Record::Start { jump, before } => return self.restart(before, jump, read),
            // The entry that is moved may be in a page, which the index cannot read. Look up its
            // body here, hand that to the index, and remove the entry from the page.
            Record::Relocate { from, .. } => {
                if let Some(entry) = self.paged_bodies.find(&self.index, from, read)? {
                    self.index.record_source(from, entry.stored(None));
                    self.index
                        .remove_entries(from.queue, from.sequence, from.sequence);
                }
            }
            Record::Acknowledge { queue, ref ranges } if queue.is_retention_queue() => self
                .erased_copies
                .remember(&self.index, queue, ranges.clone()),
            Record::Retain(ref retain) => {
                for key in retained_keys(retain) {
                    self.erased_copies
                        .restore(&mut self.index, retain.to, key.sequence);
                    if let Some(entry) = self.paged_bodies.find(&self.index, key, read)? {
                        self.index.supply_paged(key, entry);
                    }
                }
            }

            // Drop the origin of the key's previous entry. A repair may have skipped the damaged
            // record that removed that entry.
            Record::Reinsert { entry, .. } => {
                if let Some(contents) = self
                    .index
                    .queue(entry.queue)
                    .and_then(|queue| queue.contents())
                {
                    contents
                        .origins
                        .remove(entry.sequence..entry.sequence.saturating_add(1));
                }
            }
            _ => {}
        }

        // The unlinks are ignored: recovery finds unreferenced files of large messages by listing
        // their directory.
        let mut slice = usize::MAX;
        let unlinks = &mut Vec::new();
        self.index
            .apply_record(record, batch, &mut slice, unlinks)?;
        if self.index.is_behind() {
            self.index.catch_up(slice, unlinks)?;
        }
        Ok(())
    }
}
