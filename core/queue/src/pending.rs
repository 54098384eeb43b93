//! The work of a dispatch other than deliveries. A queue in which messages simply flow has none.

use crate::Gate;
use crate::backlog::Sparing;
use crate::browse::{Browsers, Browsing};
use crate::consumers::Demand;
use crate::context::Context;
use crate::dispatch::Progress;
use crate::entry::State;
use crate::footprint::Lazy;
use crate::lanes::Lanes;
use crate::marks::Marks;
use crate::matching::{Contents, supersede};
use crate::operator::Commands;
use crate::relocate::Relocations;
use core::ops::ControlFlow;
use packhorse_model::Sequence;

/// When a dispatch that has stopped before its deliveries can continue.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Resume {
    /// In the next turn, with a new budget.
    AtOnce,
    /// When a load or another queue's answer wakes the queue.
    OnAnswer,
}

/// Runs timers, last values, operators' commands, overflow and browsers.
pub(crate) struct PendingWork<'a, 't> {
    pub(crate) cx: Context<'a, 't>,
    pub(crate) contents: &'a mut dyn Contents,
    pub(crate) marks: &'a mut Marks,
    pub(crate) relocations: &'a mut Lazy<Relocations>,
    pub(crate) commands: &'a mut Lazy<Commands>,
    pub(crate) browsers: &'a mut Lazy<Browsers>,
    pub(crate) lanes: &'a Lazy<Lanes>,
}

impl PendingWork<'_, '_> {
    /// Does the work that must precede deliveries. With `defers_trimming`, overflow and new last
    /// values are left to [`PendingWork::trim_backlog`].
    ///
    /// Breaks if consumers must wait for the rest of this work. Otherwise returns whether an
    /// operator's move has paused to give them a turn.
    #[cold]
    pub(crate) fn run(
        &mut self,
        work: &mut u32,
        defers_trimming: bool,
    ) -> ControlFlow<Resume, bool> {
        if !self.run_timers(work) {
            return ControlFlow::Break(Resume::AtOnce);
        }
        self.remove_superseded(defers_trimming)?;

        let progress = self.run_commands(work);
        if progress == Progress::OutOfBudget {
            return ControlFlow::Break(Resume::AtOnce);
        }

        if !defers_trimming && !self.drop_overflow(Demand::default(), work) {
            return ControlFlow::Break(Resume::AtOnce);
        }
        ControlFlow::Continue(progress == Progress::Yielded)
    }

    /// Shows browsers the entries below `first_drawn`. Returns whether more can be shown at once.
    pub(crate) fn serve_browsers(self, first_drawn: Option<Sequence>) -> bool {
        let Some(browsers) = self.browsers.allocated() else {
            return false;
        };

        let mut browsing = Browsing {
            cx: self.cx,
            contents: self.contents,
            relocations: self.relocations,
            lanes: self.lanes,
            first_drawn,
        };
        browsing.show_all(browsers)
    }

    /// Applies expiry, last values and limits to the entries that are still ready after the
    /// deliveries. `demand` is what consumers would still take. Returns whether more can be done at
    /// once.
    #[cold]
    pub(crate) fn trim_backlog(&mut self, demand: Demand, mut work: u32) -> bool {
        let cx = &mut self.cx;
        let awaited = demand.total();
        let has_started_all = cx
            .entries
            .start_deferred_expiry(awaited, &mut work, cx.turn);
        if !has_started_all {
            return true;
        }

        // Expired entries leave first, which may bring the queue within its limits.
        if cx.entries.timers().is_due(cx.turn) {
            return true;
        }
        // Consumers are about to take more, so it is too early to tell what the backlog is.
        if demand.active > 0 {
            return false;
        }

        let ready_before = cx.entries.counts().of(State::Available);
        // Superseded values stay while waiting consumers on other nodes can take all of them.
        let keeps_values =
            cx.entries.sends_superseded_to_peers() && ready_before <= demand.waiting();
        if !keeps_values {
            let progress = supersede(cx, self.contents, self.relocations);
            let has_credit = cx.entries.consumers().credit() > 0
                || cx.entries.base.awaited_elsewhere(Sparing::FromLimits) > 0;
            cx.entries
                .matching_mut()
                .set_delivers_superseded(progress == Progress::Done && has_credit);
            if progress != Progress::Done {
                return progress == Progress::OutOfBudget;
            }
        }

        if !self.drop_overflow(demand, &mut work) {
            return true;
        }

        // A browser may be waiting for the body of an entry that has just gone.
        self.browsers.len() > 0 && self.cx.entries.counts().of(State::Available) < ready_before
    }

    /// Handles the timers that have run out. Returns false if `work` ran out.
    fn run_timers(&mut self, work: &mut u32) -> bool {
        let cx = &mut self.cx;
        cx.entries.set_timer_clock(cx.turn);

        while cx.entries.timers().is_due(cx.turn) {
            if *work == 0 {
                return false;
            }
            *work -= 1;

            if let Some((level, sequence)) = cx.entries.run_next_timer(cx.turn) {
                self.relocations.expire(cx, level, sequence);
            }
        }

        if let Some(relocations) = self.relocations.allocated() {
            relocations.offer_expired(cx);
        }
        true
    }

    /// Removes superseded values, unless consumers were waiting before those arrived. Breaks if
    /// that is unfinished.
    fn remove_superseded(&mut self, defers_trimming: bool) -> ControlFlow<Resume> {
        let cx = &mut self.cx;
        if defers_trimming && cx.entries.matching().delivers_superseded() {
            return ControlFlow::Continue(());
        }

        cx.entries.matching_mut().set_delivers_superseded(false);
        match supersede(cx, self.contents, self.relocations) {
            Progress::OutOfBudget => ControlFlow::Break(Resume::AtOnce),
            Progress::Blocked => ControlFlow::Break(Resume::OnAnswer),
            Progress::Done | Progress::Yielded => {
                cx.entries
                    .matching_mut()
                    .set_delivers_superseded(defers_trimming);
                ControlFlow::Continue(())
            }
        }
    }

    fn run_commands(&mut self, work: &mut u32) -> Progress {
        let Some(commands) = self.commands.allocated() else {
            return Progress::Done;
        };

        if commands.is_salvaging() {
            return commands.run_salvage(&mut self.cx, self.relocations, work);
        }

        match commands.run_purges(&mut self.cx, self.marks, self.relocations, work) {
            Progress::Done => commands.run_moves(&mut self.cx, self.marks, self.relocations, work),
            unfinished => unfinished,
        }
    }

    /// As [`Relocations::drop_overflow`], but allocates the relocations only if an entry must go.
    fn drop_overflow(&mut self, demand: Demand, work: &mut u32) -> bool {
        if !self.relocations.may_drop(&self.cx.entries.base, demand)
            || Gate::awaits_exclusive_consumer(self.cx.entries)
        {
            return true;
        }
        self.relocations
            .drop_overflow(&mut self.cx, self.marks, demand, work)
    }
}
