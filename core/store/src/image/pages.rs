//! The entries of a paged store.

use super::Image;
use crate::{LoadEntries, LoadedEntries, RecoveredEntry, RecoveredPage};
use packhorse_model::EntryKey;

impl Image {
    /// Summarizes up to `limit` entries from `first` on as a page. Stops at the first entry whose
    /// state a page cannot express, which recovery must report individually.
    pub(crate) fn recover_page(&self, first: EntryKey, limit: usize) -> RecoveredPage {
        let mut page = RecoveredPage::new(first.queue);
        let moving = self.moving();
        for (&sequence, entry) in self.queues[&first.queue]
            .entries
            .range(first.sequence..)
            .take(limit)
        {
            if entry.held
                || entry.suspect.is_some()
                || entry.is_leaving()
                || moving.contains(&EntryKey { sequence, ..first })
            {
                break;
            }
            page.push(sequence, &entry.head, entry.content.recovered().length());
        }
        page
    }

    pub(crate) fn load_entries(&self, load: LoadEntries) -> LoadedEntries {
        let LoadEntries {
            queue,
            level,
            first,
            last,
            count,
        } = load;

        let range = self
            .queues
            .get(&queue)
            .into_iter()
            .flat_map(|queue| queue.entries.range(first..=last));
        let entries =
            range
                .filter(|(_, entry)| entry.head.level() == level)
                .map(|(&sequence, entry)| RecoveredEntry {
                    suspect: None,
                    ..entry.recovered(EntryKey { queue, sequence })
                });

        LoadedEntries {
            load,
            entries: entries.take(count as usize).collect(),
        }
    }
}
