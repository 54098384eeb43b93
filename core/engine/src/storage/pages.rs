//! Loads of paged entries.

use super::Storage;
use packhorse_store::{LoadEntries, Store, Ticket};
use std::collections::VecDeque;

/// Maximum page loads in progress. This bounds the memory of their results, and the time that one
/// turn spends on them.
const MAX_IN_FLIGHT: usize = 16;

#[derive(Debug, Default)]
pub(super) struct PageLoads {
    waiting: VecDeque<(LoadEntries, Ticket)>,
    in_flight: usize,
}

impl PageLoads {
    #[inline]
    pub(super) fn submit(&mut self, durable: Ticket, store: &mut impl Store) {
        while self.in_flight < MAX_IN_FLIGHT
            && let Some(at) = self.waiting.iter().position(|(_, after)| *after <= durable)
            && let Some((load, _)) = self.waiting.remove(at)
        {
            self.in_flight += 1;
            store.load_entries(load);
        }
    }

    pub(super) fn len(&self) -> usize {
        self.waiting.len()
    }
}

impl Storage {
    pub(crate) fn is_paged(&self) -> bool {
        self.is_paged
    }

    /// Asks for entries as soon as `after` is durable.
    pub(crate) fn load_entries(&mut self, load: LoadEntries, after: Ticket) {
        self.page_loads.waiting.push_back((load, after));
    }

    pub(crate) fn on_entries_loaded(&mut self) {
        self.page_loads.in_flight -= 1;
    }
}
