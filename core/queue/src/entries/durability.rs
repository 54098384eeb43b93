//! Tracks the entries and reservations that wait for a batch to become durable.

use super::{Entries, Hold};
use crate::input::Turn;
use crate::limits::Usage;
use crate::list::Place;
use crate::slot::{Flag, Packed};
use packhorse_model::{Head, Sequence};
use packhorse_store::{Op, Ticket};

/// The ticket of a copy that another shard records. No batch of this shard ever has it, so the copy
/// and all entries behind it stay staged until the reservation ends.
pub(super) const RECORDED_ELSEWHERE: Ticket = Ticket(u64::MAX);

/// The ticket of a staged entry that waits only for those before it.
pub(super) const NO_BATCH: Ticket = Ticket(0);

impl Entries {
    /// Makes the newest entry, which is a reserved copy, hold back all later entries of its level.
    pub(crate) fn stage_copy(&mut self, head: &Head, sequence: Sequence, length: u64) {
        self.rare.undecided_copies.messages += 1;
        self.rare.undecided_copies.bytes += length;

        if head.due_ms().is_some() {
            self.counts_mut().unflushed_delayed += 1;
        }
        self.level_mut(head.level())
            .staged
            .push_back((RECORDED_ELSEWHERE, sequence));
    }

    /// Lets a reserved copy become ready in its turn. Returns `false` if the entry is no such copy.
    pub(crate) fn release_copy(&mut self, level: u8, sequence: Sequence) -> bool {
        let Some(index) = self.find_copy(level, sequence) else {
            return false;
        };
        self.level_mut(level).staged[index] = (NO_BATCH, sequence);
        self.count_as_decided(level, sequence);
        true
    }

    /// Stops tracking an entry that is about to be abandoned, if it is a reserved copy.
    pub(crate) fn unstage_copy(&mut self, level: u8, sequence: Sequence, turn: &mut Turn<'_>) {
        let Some(index) = self.find_copy(level, sequence) else {
            return;
        };
        self.level_mut(level).staged.remove(index);

        let packed = self.count_as_decided(level, sequence);
        if packed.head().due_ms().is_some() {
            let delayed = &mut self.counts_mut().unflushed_delayed;
            *delayed = delayed.saturating_sub(1);
        }

        // A body that was spilled meanwhile must leave the store, or paging would bring it back.
        if packed.has(Flag::Stored) && !packed.persistent() {
            turn.batch.push(Op::Acknowledge {
                queue: self.id,
                first: sequence,
                last: sequence,
            });
        }
    }

    /// Takes a reserved copy out of the undecided ones, and returns its entry.
    fn count_as_decided(&mut self, level: u8, sequence: Sequence) -> Packed {
        let place = self
            .find(level, sequence)
            .expect("a staged entry is in its list");
        let packed = self.slot(level, place).packed;

        self.rare.undecided_copies.messages -= 1;
        self.rare.undecided_copies.bytes -= packed.length();
        packed
    }

    /// Returns the index of a reserved copy among the staged entries of its level.
    fn find_copy(&self, level: u8, sequence: Sequence) -> Option<usize> {
        let staged = &self.levels[usize::from(level)].as_ref()?.staged;

        // Nearly all reservations end in the order in which they began.
        if staged.front() == Some(&(RECORDED_ELSEWHERE, sequence)) {
            return Some(0);
        }

        let index = staged
            .binary_search_by_key(&sequence, |(_, staged)| *staged)
            .ok()?;
        let (ticket, _) = staged[index];
        (ticket == RECORDED_ELSEWHERE).then_some(index)
    }

    /// Returns the reserved copies that may still be abandoned.
    pub(crate) fn undecided_copies(&self) -> Usage {
        self.rare.undecided_copies
    }

    /// Counts the entries that wait for a flush, here or on another shard. Some of them may be
    /// confirmed already.
    pub fn count_unflushed(&self) -> u64 {
        self.used_levels()
            .map(|level| level.staged.len() as u64)
            .sum()
    }

    /// Returns whether consumers wait for the end of an
    /// [`Input::ReserveCopy`](crate::Input::ReserveCopy).
    pub fn awaits_copy(&self) -> bool {
        self.undecided_copies().messages > 0
    }

    /// Returns whether an entry waits for a flush.
    #[inline]
    pub fn has_unflushed(&self) -> bool {
        self.used_levels().any(|level| !level.staged.is_empty())
    }

    /// The lowest ticket that an entry or a reservation waits for.
    pub(crate) fn awaited_ticket(&self) -> Option<Ticket> {
        let staged = self
            .used_levels()
            .filter_map(|level| level.staged.front().map(|(ticket, _)| *ticket));
        staged
            .chain(self.reserving.map(|pending| pending.ticket))
            .chain(self.rare.held.front().map(|hold| hold.ticket))
            .min()
    }

    #[inline]
    pub(crate) fn awaits_any_ticket(&self) -> bool {
        self.has_unflushed() || self.reserving.is_some() || !self.rare.held.is_empty()
    }

    pub(crate) fn durable(&self) -> Ticket {
        self.durable
    }

    #[inline]
    pub(crate) fn set_durable(&mut self, up_to: Ticket) {
        self.durable = up_to;
        if let Some(pending) = self.reserving
            && pending.ticket <= up_to
        {
            self.reserved = pending.up_to.get();
            self.reserving = None;
        }
    }

    /// Makes the newest entry of a level wait for this turn's batch.
    pub(crate) fn stage(&mut self, level: u8, sequence: Sequence, turn: &Turn<'_>) {
        self.level_mut(level)
            .staged
            .push_back((turn.ticket, sequence));
    }

    /// Takes a level's oldest staged entry off the waiting list, if `is_due` accepts its ticket.
    #[inline(always)]
    pub(crate) fn pop_staged(
        &mut self,
        level: u8,
        is_due: impl Fn(Ticket) -> bool,
    ) -> Option<Place> {
        let level = self.levels[usize::from(level)].as_mut()?;
        let (_, sequence) = level.staged.pop_front_if(|(ticket, _)| is_due(*ticket))?;
        let place = level
            .list
            .find(sequence)
            .expect("a staged entry is in its list");

        if level.list.slot(place).packed.head().due_ms().is_some() {
            let delayed = &mut self.counts_mut().unflushed_delayed;
            *delayed = delayed.saturating_sub(1);
        }
        Some(place)
    }

    /// Keeps an entry from consumers until this turn's batch is durable. The entry is ready, or has
    /// just come back over a lane to its original position.
    pub(crate) fn hold(&mut self, level: u8, sequence: Sequence, turn: &Turn<'_>) {
        let place = self
            .find(level, sequence)
            .expect("what is ready is in its list");
        self.slot_mut(level, place).packed.set(Flag::Held, true);
        self.rare.held.push_back(Hold {
            ticket: turn.ticket,
            level,
            sequence,
        });
    }

    /// Returns whether a non-persistent body may still be on its way into the store.
    pub(crate) fn volatile_pending(&self) -> bool {
        self.volatile > self.durable
    }

    /// The ticket that the latest held entry waits for.
    pub(crate) fn last_hold(&self) -> Option<Ticket> {
        self.rare.held.back().map(|hold| hold.ticket)
    }

    /// Ends the next hold whose record is durable, and returns its entry.
    #[inline]
    pub(crate) fn pop_held(&mut self) -> Option<(u8, Place)> {
        loop {
            let held = &mut self.rare.allocated()?.held;
            let Hold {
                level, sequence, ..
            } = held.pop_front_if(|hold| hold.ticket <= self.durable)?;

            // The entry may have been purged meanwhile.
            if let Some(place) = self.find(level, sequence) {
                self.slot_mut(level, place).packed.set(Flag::Held, false);
                return Some((level, place));
            }
        }
    }
}
