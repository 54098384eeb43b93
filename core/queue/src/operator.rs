//! Operators' commands: purges and moves, which run in slices, and the deletion of one entry.

mod moves;
mod purge;
mod salvage;

pub use moves::MoveKind;

use crate::discard::DiscardReason;
use crate::entry::State;
use crate::footprint::{Empty, Lazy};
use crate::indexed::IndexedEntries;
use crate::input::Turn;
use crate::relocate::Relocations;
use alloc::collections::VecDeque;
use moves::Mover;
use packhorse_model::Sequence;
use purge::Purge;

/// The running commands of a queue, each kind in the order of arrival.
#[derive(Debug, Default)]
pub(crate) struct Commands {
    purges: VecDeque<Purge>,
    moves: VecDeque<Mover>,
    /// In a deleted queue, the first sequence number that becomes a dead letter.
    salvage_from: Option<Sequence>,
}

impl Empty for Commands {
    const EMPTY: &'static Commands = &Commands {
        purges: VecDeque::new(),
        moves: VecDeque::new(),
        salvage_from: None,
    };
}

impl Commands {
    pub(crate) fn is_empty(&self) -> bool {
        self.purges.is_empty() && self.moves.is_empty() && !self.is_salvaging()
    }
}

/// Deletes an entry, unless a consumer, a transaction, a lane or a move has it. Returns whether the
/// entry was deleted.
pub(crate) fn delete_entry(
    entries: &mut IndexedEntries,
    relocations: &mut Lazy<Relocations>,
    sequence: Sequence,
    turn: &mut Turn<'_>,
) -> bool {
    let Some((level, place, state)) = entries.find_live(sequence) else {
        return false;
    };
    if !matches!(state, State::Available | State::Scheduled | State::Damaged) {
        return false;
    }

    // Among relocations, only an operator's move has no dead-letter reason.
    let is_being_moved =
        relocations.contains(level, sequence) && relocations.reason(level, sequence).is_none();
    if is_being_moved {
        return false;
    }

    let remover = entries.base.retention().remover.clone();
    relocations.discard(
        entries,
        level,
        place,
        DiscardReason::MessageDeleted,
        &remover,
        turn,
    );
    true
}
