//! One call of [`crate::Queue::dispatch`]. Its steps run in this order:
//!
//! 1. Offer the waiting dead letters to their queue.
//! 2. Requeue the deliveries of consumers that have left, so that nothing overtakes them.
//! 3. Carry out decided transactions, and the other [`PendingWork`].
//! 4. Deliver.
//! 5. Apply expiry, last values and limits to what the consumers have left.
//! 6. Measure the bodies that a byte limit does not count yet.

use crate::activity::Activity;
use crate::backlog::BacklogView;
use crate::browse::Browsers;
use crate::context::Context;
use crate::counts::measure_bodies;
use crate::dispatch::Dispatcher;
use crate::duplicates::Duplicates;
use crate::footprint::Lazy;
use crate::lanes::Lanes;
use crate::marks::Marks;
use crate::matching::Contents;
use crate::operator::Commands;
use crate::pending::{PendingWork, Resume};
use crate::relocate::Relocations;
use crate::settle::Settlement;
use crate::suspects::Suspects;
use crate::transactions::{Parts, Transactions};
use core::ops::ControlFlow;

/// Runs the steps of one dispatch, and lends each the state that it needs.
pub(crate) struct DispatchPass<'a, 't> {
    pub(crate) cx: Context<'a, 't>,
    pub(crate) contents: &'a mut dyn Contents,
    pub(crate) marks: &'a mut Marks,
    pub(crate) suspects: &'a mut Lazy<Suspects>,
    pub(crate) transactions: &'a mut Lazy<Transactions>,
    pub(crate) duplicates: &'a mut Lazy<Duplicates>,
    pub(crate) relocations: &'a mut Lazy<Relocations>,
    pub(crate) commands: &'a mut Lazy<Commands>,
    pub(crate) browsers: &'a mut Lazy<Browsers>,
    pub(crate) lanes: &'a Lazy<Lanes>,
    /// The queue's cached result of [`Activity::has_pending_work`].
    pub(crate) has_pending_work: &'a mut bool,
    pub(crate) paused: bool,
}

// Every method is inlined, so that the borrows stay offsets from the queue and are never stored.
impl<'t> DispatchPass<'_, 't> {
    /// Runs until `work` entries were touched. Returns whether more can be done at once.
    #[inline(always)]
    pub(crate) fn run(mut self, mut work: u32) -> bool {
        self.offer_dead_letters();

        if self.cx.entries.consumers().leaving().is_some() {
            let is_complete = self.settlement().return_abandoned(&mut work);
            if !is_complete {
                return true;
            }
        }

        // Waiting consumers get their messages before any is dropped or superseded.
        let defers_trimming = *self.has_pending_work && self.backlog().may_have_demand();

        let mut has_more = false;
        if *self.has_pending_work || self.has_due_timer() {
            match self.run_pending_work(&mut work, defers_trimming) {
                ControlFlow::Continue(is_unfinished) => has_more = is_unfinished,
                ControlFlow::Break(resume) => return resume == Resume::AtOnce,
            }
        }

        has_more |= self.deliver(work);

        if defers_trimming || self.cx.entries.timers().has_deferred() {
            let demand = self.backlog().unserved_demand();
            has_more |= self.pending_work().trim_backlog(demand, work);
        }
        if self.cx.entries.base.capacity.limits_bodies() {
            has_more |= measure_bodies(&mut self.cx, self.contents);
        }
        has_more
    }

    #[inline(always)]
    fn offer_dead_letters(&mut self) {
        if self.suspects.any() {
            self.suspects
                .before_dispatch(&mut self.cx.reborrow(), self.relocations);
        }
        if let Some(relocations) = self.relocations.allocated() {
            relocations.retry_dead_letters(&mut self.cx.reborrow());
        }
    }

    #[inline(always)]
    fn has_due_timer(&self) -> bool {
        let now_us = self.cx.turn.now.mono_us;
        let is_due = |deadline: Option<u64>| deadline.is_some_and(|at_us| at_us <= now_us);
        is_due(self.cx.entries.timers().next_deadline())
            || is_due(self.relocations.expiry_queue().next_deadline())
    }

    /// Carries out decided transactions, and then the [`PendingWork`]. Breaks if this dispatch must
    /// deliver nothing. Otherwise returns whether more can be done at once.
    #[inline(always)]
    fn run_pending_work(
        &mut self,
        work: &mut u32,
        defers_trimming: bool,
    ) -> ControlFlow<Resume, bool> {
        if self.transactions.has_decided() && !self.parts().end_parts(work) {
            return ControlFlow::Break(Resume::AtOnce);
        }

        let first_drawn = self.transactions.first_drawn();
        let mut pending = self.pending_work();
        let has_yielded = pending.run(work, defers_trimming)?;
        let has_more_to_browse = pending.serve_browsers(first_drawn);
        *self.has_pending_work = self.activity().has_pending_work();

        if self.commands.has_unanswered_move() {
            // A refused entry returns to its position, and no delivery may overtake it.
            let resume = if has_more_to_browse {
                Resume::AtOnce
            } else {
                Resume::OnAnswer
            };
            return ControlFlow::Break(resume);
        }
        ControlFlow::Continue(has_more_to_browse || has_yielded)
    }

    /// Makes up to `work` deliveries. Returns whether more can be done at once.
    #[inline(always)]
    fn deliver(&mut self, work: u32) -> bool {
        let mut has_more = false;
        if self.cx.entries.matching().has_matcher() {
            let was_matching = self.cx.entries.is_matching();
            let mut dispatcher = Dispatcher::new(self.cx.reborrow(), self.marks, self.suspects);
            has_more = dispatcher.run_searches(work, self.paused, self.contents);
            if was_matching {
                // The last grouped message may have gone, which leaves the rest to plain dispatch.
                return has_more || !self.cx.entries.is_matching();
            }
        }

        if !self.paused {
            let mut dispatcher = Dispatcher::new(self.cx.reborrow(), self.marks, self.suspects);
            has_more |= dispatcher.take_turns(work);
        }
        has_more
    }

    // Borrowed views.

    #[inline(always)]
    fn activity(&self) -> Activity<'_> {
        Activity {
            entries: self.cx.entries,
            transactions: self.transactions,
            commands: self.commands,
            browsers: self.browsers,
            paused: self.paused,
        }
    }

    #[inline(always)]
    fn backlog(&self) -> BacklogView<'_> {
        BacklogView {
            entries: self.cx.entries,
            transactions: self.transactions,
            paused: self.paused,
        }
    }

    #[inline(always)]
    fn settlement(&mut self) -> Settlement<'_, 't> {
        Settlement {
            cx: self.cx.reborrow(),
            suspects: self.suspects,
            relocations: self.relocations,
        }
    }

    #[inline(always)]
    fn parts(&mut self) -> Parts<'_, 't> {
        Parts {
            cx: self.cx.reborrow(),
            transactions: self.transactions,
            duplicates: self.duplicates,
            suspects: self.suspects,
            relocations: self.relocations,
        }
    }

    #[inline(always)]
    fn pending_work(&mut self) -> PendingWork<'_, 't> {
        PendingWork {
            cx: self.cx.reborrow(),
            contents: self.contents,
            marks: self.marks,
            relocations: self.relocations,
            commands: self.commands,
            browsers: self.browsers,
            lanes: self.lanes,
        }
    }
}
