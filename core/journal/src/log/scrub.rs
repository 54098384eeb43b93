//! The log's part of the [scrub](crate::scrub).

use super::Log;
use crate::io::FileName;
use crate::scrub::{ScrubCursor, ScrubDamage, ScrubStep};

impl Log {
    /// Returns the next messages to check, or `None` at the end of the pass.
    pub fn next_scrub_step(&mut self, cursor: &mut ScrubCursor) -> Option<ScrubStep> {
        let work = self.index.scrub(&mut cursor.0, self.durable_end)?;
        let work = work.and_then(|(id, subject)| Some((id, self.index.queue(id)?.facts.name.clone(), subject)));
        Some(ScrubStep { store: self.store, durable_end: self.durable_end, work })
    }

    /// Returns whether the log still needs what failed its check.
    pub fn is_still_stored(&mut self, damage: &ScrubDamage) -> bool {
        if matches!(damage.file, FileName::Segment(id) if !self.segments.contains_key(&id)) {
            return false;
        }
        match (damage.page, damage.branch) {
            (Some(extent), _) => self.index.describe_damage(damage.id, extent).is_some(),
            (None, Some(txn)) => self.index.has_part(txn, damage.id),
            (None, None) => self.index.contains(damage.id, damage.sequences.0),
        }
    }
}
