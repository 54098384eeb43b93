//! The messages that other nodes have lent to a queue, and their return.
//!
//! While messages return, local consumers get none of that lender's messages and the lender sends
//! no more. Both resume when all waiting messages are back, so no message overtakes one that is on
//! its way back.

use super::Visit;
use crate::lanes::Env;
use crate::lanes::restrictions::{Flow, Scope, SendPolicy};
use packhorse_model::{BrokerId, Sequence, SortedMap};
use packhorse_queue::Borrowed;

/// How long a borrowed message waits for busy local consumers before it returns to a lender that
/// has other consumers.
const STALE_MS: u64 = 500;
/// How long a new home holds back newer messages for a message of the former home that no consumer
/// takes or settles.
pub(super) const INHERITED_STALE_MS: u64 = 2_000;

/// The nodes whose lent messages are in this queue.
#[derive(Debug, Default)]
pub(super) struct Borrowings(SortedMap<BrokerId, Borrowing>);

#[derive(Debug, Default)]
struct Borrowing {
    /// The waiting messages are being sent back to the lender.
    is_returning: bool,
    /// The lender has no claim to its messages any more: it is handing the queue over to this node,
    /// or another node is the home.
    is_unclaimed: bool,
    last_check: Option<ProgressCheck>,
}

/// Which of a lender's messages was the next to be delivered at some time.
#[derive(Clone, Copy, Debug)]
struct ProgressCheck {
    first: Option<Sequence>,
    at_ms: u64,
}

impl Borrowing {
    /// Returns whether the same message has been the next to be delivered for `period_ms`. Calls
    /// `find_first` at most once per period.
    fn is_stale(
        &mut self,
        env: &mut Env<'_>,
        period_ms: u64,
        find_first: impl Fn(&Env<'_>) -> Option<Sequence>,
    ) -> bool {
        if let Some(check) = self.last_check
            && !env.has_reached(check.at_ms + period_ms)
        {
            return false;
        }

        let first = find_first(env);
        let at_ms = env.now_ms();
        let previous = self.last_check.replace(ProgressCheck { first, at_ms });
        if first.is_none() {
            return false;
        }

        env.revisit_at(at_ms + period_ms);
        previous.is_some_and(|check| check.first == first)
    }

    /// Starts or ends the return of messages to `lender`. They return if no consumer is here, the
    /// lender recalls them, this node leaves, or they have waited too long while the lender has
    /// other consumers.
    fn update_return(&mut self, visit: &mut Visit<'_, '_>, lender: BrokerId, home: BrokerId) {
        // A lender gets nothing back if another node is the home.
        if home != lender {
            self.is_returning = false;
            self.is_unclaimed = true;
            return;
        }

        if let Some(pairing) = visit.node(lender)
            && let Some(report) = pairing.latest_report()
            && report.is_home
        {
            let demand = &visit.queue_lanes.activity.demand;
            let is_unattended = demand.consumers == 0
                && !demand.stopped
                && visit.queue_lanes.downstreams(pairing).next().is_none();

            self.is_unclaimed = report.hands_over;
            if !report.hands_over {
                let is_leaving = visit.env.shared.draining || visit.env.shared.shutdown.has_begun();
                let is_recalled = report.recalls
                    || (report.recall != 0 && (demand.credit == 0 || demand.unwanted > 0));
                if is_unattended || is_recalled || is_leaving {
                    self.is_returning = true;
                } else if report.has_takers && visit.env.ready() > 0 {
                    // A message of a group never goes stale, because only the group's consumer may
                    // take it.
                    let first_if_ungrouped = |env: &Env<'_>| {
                        let (sequence, is_grouped) = first_deliverable(env, lender)?;
                        (!is_grouped).then_some(sequence)
                    };
                    self.is_returning |= self.is_stale(visit.env, STALE_MS, first_if_ungrouped);
                }
            }
        }

        if self.is_returning && !has_waiting(visit.env, lender) {
            self.is_returning = false;
        }
    }
}

/// Returns the lender's first message that waits for a consumer and is not delayed, and whether it
/// belongs to a group.
fn first_deliverable(env: &Env<'_>, lender: BrokerId) -> Option<(Sequence, bool)> {
    let includes_delayed = false;
    Borrowed(env.queue()?).first_waiting(lender, includes_delayed)
}

/// Returns whether any of the lender's messages waits in the queue, delayed or not.
fn has_waiting(env: &Env<'_>, lender: BrokerId) -> bool {
    let includes_delayed = true;
    env.queue()
        .and_then(|queue| Borrowed(queue).first_waiting(lender, includes_delayed))
        .is_some()
}

impl Borrowings {
    /// Notes a lender whose messages were found in the queue. They are sent back, because the
    /// broker may have stopped in the middle of a return.
    pub(super) fn recover(&mut self, lender: BrokerId) {
        self.0.entry(lender).or_default().is_returning = true;
    }

    /// Adds new lenders, forgets those without messages here, and reports to each node whether it
    /// is a lender.
    pub(super) fn update(&mut self, visit: &mut Visit<'_, '_>) {
        for lane in &mut visit.queue_lanes.incoming {
            if std::mem::take(&mut lane.has_borrowed) {
                self.0.entry(lane.id.peer).or_default();
            }
        }

        let queue = visit.env.queue();
        self.0.retain(|lender, _| {
            queue.is_some_and(|queue| Borrowed(queue).lenders().any(|node| node == *lender))
        });

        let is_stopping = visit.env.shared.shutdown.has_begun();
        for pairing in visit.nodes_mut() {
            pairing.restrictions.report.holds = self.0.contains_key(&pairing.session.peer());
            pairing.restrictions.report.takes_over =
                !is_stopping && pairing.has_reported(|report| report.hands_over);
        }
    }

    /// Returns the lenders that still have a claim to their messages.
    pub(super) fn lenders(&self) -> impl Iterator<Item = BrokerId> {
        self.0
            .iter()
            .filter(|(_, borrowing)| !borrowing.is_unclaimed)
            .map(|(lender, _)| *lender)
    }

    /// Sends borrowed messages back if local consumers do not take them or their lender recalls
    /// them.
    ///
    /// Only the `home` gets messages back. Those of other lenders go to it as new messages.
    pub(super) fn return_messages(&mut self, visit: &mut Visit<'_, '_>, home: BrokerId) {
        for (&lender, borrowing) in self.0.iter_mut() {
            borrowing.update_return(visit, lender, home);
        }

        for (&lender, _) in self
            .0
            .iter()
            .filter(|(_, borrowing)| borrowing.is_returning)
        {
            visit.gate.returning_to.push(lender);
            for restrictions in visit.restrictions_for(lender) {
                restrictions.flow = Flow::Pushed;
                restrictions.report.returns = true;
                restrictions.report.sends_accepted = false;
                restrictions.report.takes_over = false;
                restrictions.send_policy = SendPolicy {
                    scope: Scope::LentBy(lender),
                    includes_delayed: true,
                    ..SendPolicy::default()
                };
            }
        }
    }

    /// On a new home, returns the former home if any of its messages is still here, waiting or
    /// unsettled.
    pub(super) fn former_home(&self) -> Option<BrokerId> {
        self.0.keys().next().copied()
    }

    /// On a new home, returns the former home while its messages wait for delivery. Gives up on
    /// them if consumers have credit and yet do not take them.
    pub(super) fn inherited(&mut self, env: &mut Env<'_>, has_credit: bool) -> Option<BrokerId> {
        self.0.retain(|&lender, borrowing| {
            let first =
                |env: &Env<'_>| first_deliverable(env, lender).map(|(sequence, _)| sequence);
            if !has_credit {
                // Time without credit does not count towards staleness.
                borrowing.last_check = None;
                return first(env).is_some();
            }
            first(env).is_some() && !borrowing.is_stale(env, INHERITED_STALE_MS, first)
        });
        self.former_home()
    }
}
