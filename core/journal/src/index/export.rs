//! Finds the bodies that a prepared branch adds, for a copy of the store.

use super::{Entry, Index, Stored};
use crate::record::transactions::Work;
use packhorse_model::TxnId;
use packhorse_store::Load;

impl Index {
    /// Returns the bodies that the prepared branch `txn` adds to a queue, within the limits of
    /// `load`. They have no sequences yet, so their indexes in the branch stand in.
    pub(crate) fn export(&self, load: &Load, txn: TxnId) -> Vec<Entry> {
        let part = self
            .transactions
            .branches
            .get(&txn)
            .and_then(|branch| branch.parts.get(&load.queue));
        let adds = part
            .into_iter()
            .flat_map(|part| part.works())
            .filter_map(|work| match *work {
                Work::Add {
                    index,
                    content: Stored::Body { place, length, crc },
                    head,
                } => Some(Entry {
                    sequence: index.into(),
                    place,
                    length,
                    crc,
                    head,
                }),
                _ => None,
            });

        let mut found: Vec<Entry> = adds
            .filter(|entry| entry.sequence >= load.from)
            .take(load.count as usize)
            .collect();
        found.sort_by_cached_key(|entry| entry.sequence);

        // Return at least one body, even if it exceeds the byte limit.
        let mut bytes = 0;
        let fitting = found.iter().take_while(|entry| {
            bytes += u64::from(entry.length);
            bytes <= u64::from(load.bytes)
        });
        let count = fitting.count().max(1);
        found.truncate(count);
        found
    }
}
