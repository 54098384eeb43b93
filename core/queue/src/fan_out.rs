//! A queue that has no consumers and passes its messages on to the subscriptions of a topic.

use crate::entries::Setting;
use crate::entry::State;
use crate::queue::Queue;
use packhorse_model::Sequence;

impl Queue {
    /// Makes the queue one that fans out, or an ordinary one. Delays, expiry and overflow are then left to its targets.
    pub fn set_fans_out(&mut self, fans_out: bool) {
        self.configure(Setting::FansOut(fans_out));
    }

    /// Returns whether a message that bypassed the queue would overtake one in it.
    #[inline]
    pub fn has_backlog(&self) -> bool {
        self.ready() > 0 || self.entries.has_unflushed() || self.transactions.has_decided()
    }

    /// Returns the lowest sequence number that may still be passed on.
    pub fn backlog_floor(&mut self) -> Sequence {
        let ready = self.entries.first_ready();
        let drawn = self.transactions.first_drawn();
        [ready, drawn, self.entries.first_staged()].into_iter().flatten().min().unwrap_or(self.entries.next_sequence())
    }

    /// Returns whether deleting the queue now would interrupt a transaction, a dead letter or an operator's command.
    pub fn has_work_in_progress(&self) -> bool {
        self.entries.counts().of(State::Removing) > 0
            || self.transactions().next().is_some()
            || !self.relocations.is_empty()
            || !self.commands.is_empty()
    }
}
