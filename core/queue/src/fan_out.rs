//! A queue that has no consumers and passes its messages on to the subscriptions of a topic.

use crate::entry::{Event, State};
use crate::input::{Effect, Turn};
use crate::limits::Limit;
use crate::queue::Queue;
use alloc::vec::Vec;
use packhorse_model::{Content, Head, Sequence};

impl Queue {
    /// Makes the queue one that fans out, or an ordinary one. Delays, expiry and overflow are then left to its targets.
    pub fn set_fans_out(&mut self, fans_out: bool) {
        (self.fans_out, self.downstream) = (fans_out, (0, 0));
        self.set_limits();
    }

    /// Sets the messages and bytes of the fullest target, which count against this queue's limits.
    pub fn set_downstream(&mut self, occupancy: (u64, u64)) {
        self.downstream = occupancy;
    }

    /// Returns the messages and bytes that count against the limits.
    pub fn occupancy(&self) -> (u64, u64) {
        let (messages, bytes) = self.counts.live();
        (messages + self.downstream.0, bytes + self.downstream.1)
    }

    /// Returns whether this queue is full and `target` is its fullest target.
    pub fn is_filled_by(&self, target: &Queue) -> bool {
        match self.full() {
            Some(Limit::Messages) => target.occupancy().0 >= self.downstream.0,
            Some(Limit::Bytes) => target.occupancy().1 >= self.downstream.1,
            None => false,
        }
    }

    /// Returns the sequence number that the next entry gets.
    pub fn next_sequence(&self) -> Sequence {
        self.next
    }

    /// Returns whether an entry waits for a flush.
    pub fn has_unflushed(&self) -> bool {
        self.used_levels().any(|level| !level.staged.is_empty())
    }

    /// Returns whether a message that bypassed the queue would overtake one in it.
    #[inline]
    pub fn has_backlog(&self) -> bool {
        self.ready() > 0 || self.has_unflushed() || !self.transactions.ending.is_empty()
    }

    /// Returns the lowest sequence number that may still be passed on.
    pub fn backlog_floor(&mut self) -> Sequence {
        let ready = self.first_ready();
        let drawn = self.transactions.drawn.first().copied();
        [ready, drawn, self.first_staged()].into_iter().flatten().min().unwrap_or(self.next)
    }

    /// Makes the entries of earlier batches ready without waiting for their flush. That is safe because their
    /// persistent copies wait for a later one, and it lets a busy topic catch up with its publishers.
    pub fn release_submitted(&mut self, turn: &mut Turn<'_>) {
        for level in 0..10 {
            while let Some(lists) = &mut self.levels[usize::from(level)]
                && let Some((_, sequence)) = lists.staged.pop_front_if(|(ticket, _)| *ticket < turn.ticket)
            {
                let place = lists.list.find(sequence).expect("a staged entry is in its list");
                self.transition_or_panic(level, place, Event::Durable, turn);
            }
        }
    }

    /// Returns the oldest ready entry. If its body is not resident, requests that and returns `None`.
    pub fn next_to_pass_on(&mut self, turn: &Turn<'_>, out: &mut Vec<Effect>) -> Option<(Sequence, Head, Content)> {
        let (level, sequence, place) = self.oldest_ready()?;
        let packed = self.list(level).slot(place).packed;
        if !packed.resident(turn.oldest_resident) {
            self.load(level, sequence, out);
            return None;
        }
        self.load_ahead(level, sequence, turn.oldest_resident, out);
        Some((sequence, packed.head(), packed.content()))
    }

    /// Removes the entry that [`Queue::next_to_pass_on`] returned. Its copies must be in the turn's batch already.
    pub fn remove_passed_on(&mut self, level: u8, sequence: Sequence, turn: &mut Turn<'_>) {
        let place = self.find(level, sequence).expect("a ready entry is in its list");
        self.transition_or_panic(level, place, Event::Purge, turn);
        // The message lives on in its copies. The caller reports one that has none.
        self.counts.unreported -= 1;
    }

    /// Returns whether deleting the queue now would interrupt a transaction, a dead letter or an operator's command.
    pub fn has_work_in_progress(&self) -> bool {
        self.counts.of(State::Removing) > 0
            || self.transactions().next().is_some()
            || !self.rare.relocating.is_empty()
            || !self.rare.purges.is_empty()
            || !self.rare.moves.is_empty()
    }
}
