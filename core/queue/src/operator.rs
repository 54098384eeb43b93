//! Operators' commands that run in slices: purges and moves.

mod moves;
mod purge;

pub use moves::MoveKind;

use crate::footprint::Empty;
use alloc::collections::VecDeque;
use moves::Mover;
use purge::Purge;

/// The running commands of a queue, each kind in the order of arrival.
#[derive(Debug, Default)]
pub(crate) struct Commands {
    purges: VecDeque<Purge>,
    moves: VecDeque<Mover>,
}

impl Empty for Commands {
    const EMPTY: &'static Commands = &Commands {
        purges: VecDeque::new(),
        moves: VecDeque::new(),
    };
}

impl Commands {
    pub(crate) fn is_empty(&self) -> bool {
        self.purges.is_empty() && self.moves.is_empty()
    }
}
