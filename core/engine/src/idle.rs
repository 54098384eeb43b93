//! Finds the queues and connections that have become idle, so that they can free their spare
//! memory.

/// A slot is idle when it has not been used between two sweeps.
const SWEEP_INTERVAL_US: u64 = 500_000;
/// A sweep runs early once this many slots have become active since the last one. This bounds the
/// spare memory when a load touches very many slots in a short time.
const MAX_WOKEN: usize = 8_192;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Idle,
    Used,
    UnusedSinceSweep,
}

/// Tracks which slots of a table have been used recently. It needs no timer while all are idle.
#[derive(Debug, Default)]
pub struct IdleSlots {
    states: Vec<State>,
    active: Vec<usize>,
    /// The length of `active` after the last sweep.
    kept: usize,
    sweep_at_us: Option<u64>,
}

impl IdleSlots {
    /// Records activity in a slot.
    #[inline]
    pub fn mark_used(&mut self, slot: usize, now_us: u64) {
        if self.states.len() <= slot {
            self.states.resize(slot + 1, State::Idle);
        }
        let previous = std::mem::replace(&mut self.states[slot], State::Used);
        if previous == State::Idle {
            self.active.push(slot);
            self.sweep_at_us.get_or_insert(now_us + SWEEP_INTERVAL_US);
            if self.active.len() > self.kept + MAX_WOKEN {
                self.sweep_at_us = Some(now_us);
            }
        }
    }

    /// Returns the time of the next sweep, in monotonic microseconds.
    pub fn next_deadline(&self) -> Option<u64> {
        self.sweep_at_us
    }

    /// Calls `on_idle` once for each slot that has become idle. The slot may be vacant by now.
    #[inline]
    pub fn sweep(&mut self, now_us: u64, mut on_idle: impl FnMut(usize)) {
        if self.sweep_at_us.is_none_or(|at_us| now_us < at_us) {
            return;
        }

        self.active.retain(|&slot| {
            let was_used = self.states[slot] == State::Used;
            if was_used {
                self.states[slot] = State::UnusedSinceSweep;
            } else {
                self.states[slot] = State::Idle;
                on_idle(slot);
            }
            was_used
        });

        self.kept = self.active.len();
        self.sweep_at_us = (!self.active.is_empty()).then_some(now_us + SWEEP_INTERVAL_US);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_slot_is_reported_once_after_a_whole_interval_without_use() {
        let mut slots = IdleSlots::default();
        let mut reported = Vec::new();
        slots.mark_used(7, 0);
        while let Some(now_us) = slots.next_deadline() {
            let sweep = now_us / SWEEP_INTERVAL_US;
            if sweep <= 3 {
                slots.mark_used(2, now_us);
            }
            slots.sweep(now_us, |slot| reported.push((sweep, slot)));
        }
        assert_eq!(reported, [(2, 7), (4, 2)]);
    }

    #[test]
    fn a_wide_load_leaves_few_slots_active() {
        let mut slots = IdleSlots::default();
        for slot in 0..10 * MAX_WOKEN {
            slots.mark_used(slot, 0);
            slots.sweep(0, drop);
            assert!(slots.active.len() <= 2 * MAX_WOKEN + 1);
        }
    }
}
