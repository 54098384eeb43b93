//! Reads index pages during a replay. Only those whose entries have changed are read.

use super::ReplayState;
use crate::index::{Entry, Index, Place};
use crate::page::{Extent, Page, Paged};
use crate::transactions::ApplyError;
use bytes::Bytes;
use packhorse_model::{EntryKey, Map, QueueId, QueueName};

/// Pages kept decoded for the replay of relocations.
const MAX_DECODED: usize = 1024;

/// Returns the unverified bytes of a page, or `None` if they cannot be read.
pub(crate) type ReadPage<'a> = &'a mut dyn FnMut(Extent) -> Option<Bytes>;

pub(super) fn damage(page: &Page, queue: &QueueName) -> ApplyError {
    ApplyError::Page {
        place: page.extent.place,
        queue: queue.clone(),
        what: page.describe_damage(queue),
    }
}

pub(super) fn read_entries(
    page: &Page,
    queue: &QueueName,
    read: ReadPage<'_>,
) -> Result<Vec<Paged>, ApplyError> {
    read(page.extent)
        .and_then(|bytes| page.read(&bytes).ok())
        .ok_or_else(|| damage(page, queue))
}

/// A cache of the bodies in pages, by the page's place.
#[derive(Default)]
pub(super) struct PagedBodies(Map<Place, Vec<Entry>>);

impl PagedBodies {
    /// Returns an entry with the location of its body, if the entry is in a page.
    pub(super) fn find(
        &mut self,
        index: &Index,
        key: EntryKey,
        read: ReadPage<'_>,
    ) -> Result<Option<Entry>, ApplyError> {
        let Some(queue) = index.get(key.queue) else {
            return Ok(None);
        };
        let Some(page) = queue.pages.find(key.sequence) else {
            return Ok(None);
        };

        if self.0.len() > MAX_DECODED {
            self.0.clear();
        }
        let bodies = self.0.entry(page.extent.place).or_default();
        if bodies.is_empty() {
            let entries = read_entries(page, &queue.facts.name, read)?;
            bodies.extend(entries.iter().map(|paged| paged.entry));
        }

        match bodies.binary_search_by_key(&key.sequence, |entry| entry.sequence) {
            Ok(at) => Ok(Some(bodies[at])),
            Err(_) => Err(damage(page, &queue.facts.name)),
        }
    }
}

impl ReplayState {
    pub(crate) fn pages(&self) -> impl Iterator<Item = (QueueId, &Page)> {
        self.index
            .queues()
            .flat_map(|(id, queue)| queue.pages.iter().map(move |page| (id, page)))
    }

    /// Reads all pages, so that [`ReplayState::finish`] lists their entries too. They stay paged in
    /// the index.
    pub(crate) fn list_pages(&mut self, read: ReadPage<'_>) -> Result<(), ApplyError> {
        for (id, queue) in self.index.queues() {
            for page in queue.pages.iter() {
                let entries = read_entries(page, &queue.facts.name, read)?;
                self.paged.entry(id).or_default().extend(entries);
            }
        }
        Ok(())
    }
}
