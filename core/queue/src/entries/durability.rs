//! Tracks the entries and reservations that wait for a batch to become durable.

use super::{Entries, Hold};
use crate::input::Turn;
use crate::list::Place;
use crate::slot::Flag;
use packhorse_model::Sequence;
use packhorse_store::Ticket;

impl Entries {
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

    /// Returns the first entry of a level that waits for a flush, and stops tracking it, if its
    /// ticket `is_due`.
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

    /// Keeps an entry that is ready, or has come home, from consumers until this turn's batch is
    /// durable.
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
