//! Operators' commands: purges and moves, which run in slices, and the deletion of one entry.

mod moves;
mod purge;
mod removals;
mod salvage;
mod spared;

pub use moves::MoveKind;
pub use removals::Removals;

use crate::footprint::Empty;
use alloc::collections::VecDeque;
use moves::Mover;
use purge::Purge;
use salvage::Salvage;

/// The running commands of a queue, each kind in the order of arrival.
#[derive(Debug, Default)]
pub(crate) struct Commands {
    purges: VecDeque<Purge>,
    moves: VecDeque<Mover>,
    salvage: Option<Salvage>,
}

impl Empty for Commands {
    const EMPTY: &'static Commands = &Commands {
        purges: VecDeque::new(),
        moves: VecDeque::new(),
        salvage: None,
    };
}

impl Commands {
    pub(crate) fn is_empty(&self) -> bool {
        self.purges.is_empty() && self.moves.is_empty() && !self.is_salvaging()
    }
}
