//! The three borrows that every feature needs to change entries and to request effects.

use crate::entry::Event;
use crate::indexed::IndexedEntries;
use crate::input::{Effect, Turn};
use crate::list::Place;
use alloc::vec::Vec;

/// The entries of a queue, the current turn and its effects.
pub(crate) struct Context<'a, 't> {
    pub(crate) entries: &'a mut IndexedEntries,
    pub(crate) turn: &'a mut Turn<'t>,
    pub(crate) out: &'a mut Vec<Effect>,
}

impl<'a, 't> Context<'a, 't> {
    #[inline(always)]
    pub(crate) fn new(
        entries: &'a mut IndexedEntries,
        turn: &'a mut Turn<'t>,
        out: &'a mut Vec<Effect>,
    ) -> Self {
        Context { entries, turn, out }
    }

    /// Lends the context to a view, which takes it by value.
    #[inline(always)]
    pub(crate) fn reborrow(&mut self) -> Context<'_, 't> {
        Context::new(self.entries, self.turn, self.out)
    }

    /// Shorthand for [`IndexedEntries::transition_or_panic`].
    #[inline(always)]
    pub(crate) fn transition(&mut self, level: u8, place: Place, event: Event) {
        self.entries
            .transition_or_panic(level, place, event, self.turn);
    }
}
