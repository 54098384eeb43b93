//! The broker's keyed values, for the live index and for recovery.

use bytes::Bytes;
use packhorse_model::SortedMap;
use packhorse_store::Meta;
use std::ops::Bound;

/// The kind and key of a value.
pub(crate) type ValueKey = (u8, Bytes);

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Values(SortedMap<ValueKey, Meta>);

impl Values {
    pub(crate) fn apply(&mut self, meta: Meta) {
        let key = (meta.kind, meta.key.clone());
        match meta.value {
            Some(_) => self.0.insert(key, meta),
            None => self.0.remove(&key),
        };
    }

    /// The values that follow `after`, or all values.
    pub(crate) fn iter_after(&self, after: Option<ValueKey>) -> impl Iterator<Item = &Meta> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.0.range((from, Bound::Unbounded)).map(|(_, meta)| meta)
    }
}
