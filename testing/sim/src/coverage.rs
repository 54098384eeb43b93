//! Attributes entry transitions to the faults that were active when they occurred. `core/queue` counts the transitions
//! under its `coverage` feature, which release builds do not enable.
//!
//! The counters are global to the process, so only one world can be measured at a time.

use crate::fault::Kind;
#[cfg(feature = "coverage")]
use packhorse_queue::coverage::counts;
use packhorse_queue::entry::{Event, State};

/// Number of (state, event) pairs.
pub(crate) const CELLS: usize = State::ALL.len() * Event::ALL.len();

type Counts = [u64; CELLS];

#[cfg(not(feature = "coverage"))]
fn counts() -> Counts {
    [0; CELLS]
}

/// The entry transitions of a run, counted per kind of fault.
#[derive(Clone, Debug)]
pub struct Coverage {
    /// Transition counts, indexed by kind of fault and then by (state, event) pair. The last row is for times without a
    /// fault.
    pub(crate) cells: Vec<[u64; CELLS]>,
    active: [u32; Kind::COUNT],
    seen: Counts,
}

impl Coverage {
    /// Starts measuring from the current values of the counters.
    pub(crate) fn begin() -> Coverage {
        Coverage {
            cells: vec![[0; CELLS]; Kind::COUNT + 1],
            active: [0; Kind::COUNT],
            seen: counts(),
        }
    }

    /// Records the start or the end of a fault.
    pub(crate) fn change(&mut self, kind: Kind, start: bool) {
        self.credit();
        let active = &mut self.active[kind as usize];
        *active = if start {
            *active + 1
        } else {
            active.saturating_sub(1)
        };
    }

    /// Attributes the transitions since the previous call to the faults that are active.
    pub(crate) fn credit(&mut self) {
        let now = counts();
        let mut none = true;
        for (kind, cells) in self.cells.iter_mut().enumerate() {
            let is_active = self.active.get(kind).map_or(none, |active| *active > 0);
            none &= !is_active;
            if is_active {
                for (cell, (now, before)) in cells.iter_mut().zip(now.iter().zip(&self.seen)) {
                    *cell += now - before;
                }
            }
        }
        self.seen = now;
    }
}
