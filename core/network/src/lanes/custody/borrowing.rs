//! The messages that other nodes have lent to a queue, and their return.
//!
//! A return is a phase. Until all waiting messages are back, consumers get none of them and the lender sends no more,
//! so no message overtakes one that is on its way back.

use super::Visit;
use crate::lanes::Env;
use crate::lanes::passage::{Cargo, Flow, Scope};
use packhorse_model::{BrokerId, Sequence, SortedMap};
use packhorse_queue::Borrowed;

/// How long a borrowed message waits for busy consumers here while others may want it.
const STALE_MS: u64 = 500;
/// How long a former home's message that no consumer takes or settles keeps newer ones waiting.
pub(super) const INHERITED_STALE_MS: u64 = 2_000;

#[derive(Debug, Default)]
pub(super) struct Debts(SortedMap<BrokerId, Debt>);

#[derive(Debug, Default)]
struct Debt {
    is_returning: bool,
    /// The lender has last said that it is passing the queue on to this node.
    is_forgiven: bool,
    /// The first waiting message, and when it was found to be that.
    first: Option<(Option<Sequence>, u64)>,
}

impl Debt {
    /// Returns whether the same message has been the first for `period_ms`. Looks at most once in that time.
    fn is_stale(
        &mut self,
        env: &mut Env<'_>,
        period_ms: u64,
        first: impl Fn(&Env<'_>) -> Option<Sequence>,
    ) -> bool {
        if self
            .first
            .is_some_and(|(_, at_ms)| !env.has_reached(at_ms + period_ms))
        {
            return false;
        }
        let first = first(env);
        let before = self.first.replace((first, env.now_ms()));
        first.is_some()
            && !env.has_reached(env.now_ms() + period_ms)
            && before.is_some_and(|(it, _)| it == first)
    }
}

fn first_waiting(
    env: &Env<'_>,
    lender: BrokerId,
    includes_delayed: bool,
) -> Option<(Sequence, bool)> {
    Borrowed(env.queue()?).first_waiting(lender, includes_delayed)
}

impl Debts {
    /// The last run may have ended in the middle of a return.
    pub(super) fn recover(&mut self, lender: BrokerId) {
        self.0.entry(lender).or_default().is_returning = true;
    }

    pub(super) fn update(&mut self, visit: &mut Visit<'_, '_>) {
        for lane in &mut visit.station.incoming {
            if std::mem::take(&mut lane.has_borrowed) {
                self.0.entry(lane.id.peer).or_default();
            }
        }
        self.0.retain(|lender, _| {
            visit
                .env
                .queue()
                .is_some_and(|queue| Borrowed(queue).lenders().any(|it| it == *lender))
        });
        for pairing in visit.nodes_mut() {
            pairing.passage.report.holds = self.0.contains_key(&pairing.session.peer());
            pairing.passage.report.takes_over = pairing.says(|it| it.hands_over);
        }
    }

    /// Returns the lenders that messages are bound to.
    pub(super) fn lenders(&self) -> impl Iterator<Item = BrokerId> {
        self.0
            .iter()
            .filter(|(_, debt)| !debt.is_forgiven)
            .map(|(lender, _)| *lender)
    }

    /// Sends back what has no consumer here. With a home, the messages of other lenders count as new ones.
    pub(super) fn repay(&mut self, visit: &mut Visit<'_, '_>, home: Option<BrokerId>) {
        for (&lender, debt) in self.0.iter_mut() {
            let lacks_queue = visit
                .node(lender)
                .is_some_and(|to| !to.remote_exists && to.remote.refusal.is_some());
            if home.map_or(visit.has_left(lender) || lacks_queue, |home| home != lender) {
                (debt.is_returning, debt.is_forgiven) = (false, true);
                continue;
            }
            if let Some((pairing, heard)) =
                visit.node(lender).and_then(|to| Some((to, to.heard()?)))
                && (heard.is_home || home.is_none())
            {
                let demand = &visit.station.activity.demand;
                let is_unattended = demand.consumers == 0
                    && !demand.stopped
                    && visit.station.downstreams(pairing).next().is_none();
                // A group waits for its owner.
                let ungrouped = |env: &Env<'_>| {
                    first_waiting(env, lender, false)
                        .filter(|first| !first.1)
                        .map(|first| first.0)
                };
                debt.is_forgiven = heard.hands_over;
                debt.is_returning |= !heard.hands_over
                    && (is_unattended
                        || heard.recalls
                        || visit.env.shared.draining
                        || heard.has_takers
                            && visit.env.ready() > 0
                            && debt.is_stale(visit.env, STALE_MS, ungrouped));
            }
            debt.is_returning =
                debt.is_returning && first_waiting(visit.env, lender, true).is_some();
        }
        if home.is_none()
            && self
                .0
                .values()
                .any(|debt| debt.is_returning || !debt.is_forgiven)
        {
            let former = self
                .0
                .iter()
                .find(|(_, debt)| debt.is_forgiven && !debt.is_returning)
                .map(|(node, _)| *node);
            visit
                .nodes_mut()
                .for_each(|pairing| pairing.passage.cargo.scope = Scope::NotBorrowed(former));
        }
        for (&lender, _) in self.0.iter().filter(|(_, debt)| debt.is_returning) {
            visit.gate.returning_to.push(lender);
            for passage in visit.passages(lender) {
                (
                    passage.flow,
                    passage.report.returns,
                    passage.report.takes_over,
                ) = (Flow::Pushed, true, false);
                passage.cargo = Cargo {
                    scope: Scope::LentBy(lender),
                    includes_delayed: true,
                    ..Cargo::default()
                };
            }
        }
    }

    /// On a new home: returns the former one if any of its messages is here, also with a consumer.
    pub(super) fn former_home(&self) -> Option<BrokerId> {
        self.0.keys().next().copied()
    }

    /// On a home: returns the former home whose messages still go before all others.
    pub(super) fn inherited(&mut self, env: &mut Env<'_>, has_credit: bool) -> Option<BrokerId> {
        self.0.retain(|&lender, debt| {
            let first = |env: &Env<'_>| first_waiting(env, lender, false).map(|first| first.0);
            debt.first.take_if(|_| !has_credit);
            first(env).is_some() && !(has_credit && debt.is_stale(env, INHERITED_STALE_MS, first))
        });
        self.former_home()
    }
}
