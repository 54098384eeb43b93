//! The body that the copies of one message share.

use crate::mail::Payload;
use crate::storage::Storage;
use packhorse_model::Content;
use packhorse_store::Stored;

/// Keeps a body at most once for all persistent copies, and once for all others. It is valid only
/// within one turn.
#[derive(Debug, Default)]
pub(crate) struct SharedBody {
    persistent: Option<(Content, Option<Stored>)>,
    volatile: Option<(Content, Option<Stored>)>,
}

impl SharedBody {
    /// As [`Storage::keep`]. Each call must pass the same payload.
    #[inline]
    pub(crate) fn keep(
        &mut self,
        storage: &mut Storage,
        payload: &Payload<'_>,
        is_persistent: bool,
    ) -> (Content, Option<Stored>) {
        let kept = if is_persistent {
            &mut self.persistent
        } else {
            &mut self.volatile
        };
        *kept.get_or_insert_with(|| storage.keep(payload, is_persistent))
    }

    /// Removes the file of a large message that no queue has taken.
    #[inline]
    pub(crate) fn discard_if_unused(self, storage: &mut Storage, payload: &Payload<'_>) {
        if self.persistent.is_none() && self.volatile.is_none() {
            storage.discard(payload);
        }
    }
}
