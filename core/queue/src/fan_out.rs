//! A queue that has no consumers and passes its messages on to the subscriptions of a topic.

use crate::entries::Setting;
use crate::entry::{Event, State};
use crate::input::{Effect, Turn};
use crate::queue::Queue;
use alloc::vec::Vec;
use packhorse_model::{Content, Head, Sequence};

impl Queue {
    /// Makes the queue one that fans out, or an ordinary one. Delays, expiry and overflow are then left to its targets.
    pub fn set_fans_out(&mut self, fans_out: bool) {
        self.configure(Setting::FansOut(fans_out));
    }

    /// Returns whether a message that bypassed the queue would overtake one in it.
    #[inline]
    pub fn has_backlog(&self) -> bool {
        self.ready() > 0 || self.entries.has_unflushed() || !self.transactions.ending.is_empty()
    }

    /// Returns the lowest sequence number that may still be passed on.
    pub fn backlog_floor(&mut self) -> Sequence {
        let ready = self.first_ready();
        let drawn = self.transactions.drawn.first().copied();
        [ready, drawn, self.entries.first_staged()].into_iter().flatten().min().unwrap_or(self.entries.next_sequence())
    }

    /// Makes the entries of earlier batches ready without waiting for their flush. That is safe because their
    /// persistent copies wait for a later one, and it lets a busy topic catch up with its publishers.
    pub fn release_submitted(&mut self, turn: &mut Turn<'_>) {
        let current = turn.ticket;
        self.show_staged(|ticket| ticket < current, turn);
    }

    /// Returns the oldest ready entry. If its body is not resident, requests that and returns `None`.
    pub fn next_to_pass_on(&mut self, turn: &Turn<'_>, out: &mut Vec<Effect>) -> Option<(Sequence, Head, Content)> {
        let (level, sequence, place) = self.oldest_ready()?;
        let packed = self.entries.slot(level, place).packed;
        if !packed.resident(turn.oldest_resident) {
            self.load(level, sequence, out);
            return None;
        }
        self.load_ahead(level, sequence, turn.oldest_resident, out);
        Some((sequence, packed.head(), packed.content()))
    }

    /// Removes the entry that [`Queue::next_to_pass_on`] returned. Its copies must be in the turn's batch already.
    pub fn remove_passed_on(&mut self, level: u8, sequence: Sequence, turn: &mut Turn<'_>) {
        let place = self.entries.find(level, sequence).expect("a ready entry is in its list");
        self.transition_or_panic(level, place, Event::Purge, turn);
        // The message lives on in its copies. The caller reports one that has none.
        self.entries.counts_mut().unreported -= 1;
    }

    /// Returns whether deleting the queue now would interrupt a transaction, a dead letter or an operator's command.
    pub fn has_work_in_progress(&self) -> bool {
        self.entries.counts().of(State::Removing) > 0
            || self.transactions().next().is_some()
            || !self.rare.relocating.is_empty()
            || !self.rare.purges.is_empty()
            || !self.rare.moves.is_empty()
    }
}
