//! Counts the transitions of all entries in the process, so that the simulator can report those
//! that it never reached. Compiled only with the feature `coverage`.

use crate::entry::{Event, State};
use core::sync::atomic::{AtomicU64, Ordering};

/// Pairs of a state and an event.
pub const CELLS: usize = State::ALL.len() * Event::ALL.len();

/// How often each transition has happened, indexed by [`cell`].
pub type Counts = [u64; CELLS];

static COUNTS: [AtomicU64; CELLS] = [const { AtomicU64::new(0) }; CELLS];

/// Returns the index of a transition in [`Counts`].
#[must_use]
pub fn cell(state: State, event: Event) -> usize {
    state as usize * Event::ALL.len() + event as usize
}

/// Counts one transition.
pub(crate) fn count(state: State, event: Event) {
    COUNTS[cell(state, event)].fetch_add(1, Ordering::Relaxed);
}

/// All counts so far.
#[must_use]
pub fn counts() -> Counts {
    core::array::from_fn(|cell| COUNTS[cell].load(Ordering::Relaxed))
}
