//! Changes that only operators make: pausing, deleting single entries, and restoring the history of imported ones.

mod moves;
mod purge;

pub use moves::MoveKind;
pub(crate) use moves::Mover;
pub(crate) use purge::Purge;

use crate::discard::DiscardReason;
use crate::entry::State;
use crate::input::Turn;
use crate::queue::Queue;
use packhorse_model::Sequence;

impl Queue {
    /// Returns whether delivery to consumers and lanes is paused.
    pub fn is_paused(&self) -> bool {
        self.paused
    }

    /// Pauses or resumes delivery. The caller stores the setting.
    pub fn set_paused(&mut self, paused: bool) {
        self.paused = paused;
    }

    /// Returns whether these entries may be deleted or moved now. If not, ask again when the turn's batch is durable.
    ///
    /// A crash can undo a removal after later entries were delivered, so the entries need a dispatch mark first.
    /// A mark also flags their neighbors as redelivered after a restart, so a queue that delivers nothing gets none.
    pub fn prepare_removal(&mut self, sequences: &[Sequence], turn: &mut Turn<'_>) -> bool {
        if self.paused || self.entries.consumers().len() == 0 {
            return true;
        }
        let mut is_marked = true;
        for &sequence in sequences {
            if let Some((level, place, State::Available)) = self.entries.find_live(sequence) {
                is_marked &= self.may_leave(level, sequence, place, 0, turn);
            }
        }
        is_marked
    }

    /// Deletes an entry, unless a consumer, a transaction, a lane or a move has it. Returns whether it did.
    pub fn delete_entry(&mut self, sequence: Sequence, turn: &mut Turn<'_>) -> bool {
        let Some((level, place, State::Available | State::Scheduled | State::Damaged)) =
            self.entries.find_live(sequence)
        else {
            return false;
        };
        if self.relocations.contains(level, sequence) && self.relocations.reason(level, sequence).is_none() {
            return false;
        }
        self.relocations.end_relocation(&self.entries, level, sequence, place);
        self.entries.discard(level, place, DiscardReason::MessageDeleted, turn);
        true
    }
}
