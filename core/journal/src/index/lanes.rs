//! What the records of lanes do to the index.

use super::{Index, Stored};
use crate::page::Paged;
use crate::transactions::ApplyError;
use packhorse_model::{EntryKey, Head, LaneId, LargeId};
use packhorse_store::LaneOp;

impl Index {
    #[inline(never)]
    pub(crate) fn apply_lane(&mut self, id: LaneId, op: LaneOp) {
        let origins = self.lanes.apply(id, op);
        if let Some(queue) = self.queues.get_mut(&id.queue) {
            queue.origins.extend(origins);
        }
    }

    /// Adds an entry under a key that was used before.
    #[inline(never)]
    pub(super) fn reinsert(
        &mut self,
        key: EntryKey,
        head: Head,
        stored: Stored,
        unlinks: &mut Vec<LargeId>,
    ) -> Result<(), ApplyError> {
        // A commit may still have to remove the key's previous entry.
        if self.is_behind_in(key.queue) {
            self.catch_up(usize::MAX, unlinks)?;
        }
        self.restore(key.queue, Paged::new(key.sequence, head, stored, None));
        Ok(())
    }
}
