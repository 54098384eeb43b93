//! The decisions of a queue's home: which node has the exclusive consumer, and when another node becomes the home.

use super::Visit;
use super::borrowing::{Debts, INHERITED_STALE_MS};
use super::loans::Loans;
use crate::lanes::pairing::Pairing;
use crate::lanes::passage::{Flow, Intake, Lending, Scope};
use packhorse_engine::mail::Service;
use packhorse_lane::wire::CustodyReport;
use packhorse_model::{BrokerId, Sequence};
use packhorse_queue::entry::State;
use packhorse_queue::{Borrowed, Queue, Serving};
use std::cmp::Reverse;

/// How long an empty queue keeps a home that nothing needs.
const RELEASE_MS: u64 = 30_000;
/// The longest time that all consumers wait for a return, or for the first reports of connected nodes.
const PAUSE_MS: u64 = 1_000;
/// Without a drain, a handover waits so long for consumers to settle their messages, once in each period.
const ATTEMPT_MS: u64 = 1_000;
const ATTEMPT_PERIOD_MS: u64 = 30_000;

#[derive(Debug, Default)]
pub(super) struct Home {
    /// The node whose exclusive consumer gets all messages.
    holder: Option<BrokerId>,
    /// The nodes that have an exclusive consumer, the oldest first.
    candidates: Vec<BrokerId>,
    /// The next home, and the first sequence number that reaches it as a new message.
    handover: Option<(BrokerId, Sequence)>,
    /// The former home, until consumers have settled its messages.
    former: Option<BrokerId>,
    /// Monotonic milliseconds.
    began_ms: u64,
    /// Since when consumers have had credit that the former home's messages do not use.
    starved_ms: Option<u64>,
    paused_ms: Option<u64>,
    attempted_ms: Option<u64>,
    release_ms: Option<u64>,
}

pub(super) enum Successor {
    Node(BrokerId),
    Nobody,
}

impl Successor {
    pub(super) fn node(self) -> Option<BrokerId> {
        if let Successor::Node(node) = self {
            Some(node)
        } else {
            None
        }
    }
}

impl Home {
    pub(super) fn new(began_ms: u64, holder: Option<BrokerId>) -> Home {
        Home {
            holder,
            began_ms,
            ..Home::default()
        }
    }

    /// Returns the successor once this node must stop being the home.
    pub(super) fn serve(
        &mut self,
        visit: &mut Visit<'_, '_>,
        loans: &Loans,
        debts: &mut Debts,
        own: CustodyReport,
    ) -> Option<Successor> {
        self.elect(visit, loans, own);
        self.choose_successor(visit, loans, own);
        self.direct(visit, loans);
        loans.restrain(visit);
        let is_served = |to: &&Pairing| matches!(to.passage.flow, Flow::Usual | Flow::Direct);
        let has_credit = visit
            .nodes()
            .filter(is_served)
            .any(|to| visit.station.credit_to(to) > 0)
            || visit.gate.serving == Serving::All && visit.station.activity.demand.credit > 0
            || visit.gate.serving == Serving::Exclusive
                && visit.env.queue().is_some_and(|queue| {
                    queue
                        .exclusive_consumer()
                        .is_some_and(|id| queue.credit_of(id) > 0)
                });
        if let Some(former) =
            self.inheritance(visit, loans, debts, has_credit && self.handover.is_none())
        {
            visit.gate.only_from = Some(former);
            visit
                .nodes_mut()
                .for_each(|pairing| pairing.passage.cargo.scope = Scope::Inherited(former));
        }
        match self.handover {
            Some((node, below)) => self
                .hand_over(visit, loans, node, below)
                .then_some(Successor::Node(node)),
            None => self
                .is_unneeded(visit, loans, own)
                .then_some(Successor::Nobody),
        }
    }

    /// Returns the former home while its messages go before all others. Those that this node held during the handover
    /// have earlier positions, so they would overtake an inherited message that a consumer hands back.
    fn inheritance(
        &mut self,
        visit: &mut Visit<'_, '_>,
        loans: &Loans,
        debts: &mut Debts,
        has_credit: bool,
    ) -> Option<BrokerId> {
        self.former = self.former.or(debts.former_home());
        if let Some(former) = debts.inherited(visit.env, has_credit) {
            (self.former, self.starved_ms) = (Some(former), None);
            return self.former;
        }
        let (lenders, queue) = ([self.former?, visit.env.broker()], visit.env.queue()?);
        let is_waiting = lenders
            .into_iter()
            .any(|lender| Borrowed(queue).first_waiting(lender, false).is_some());
        let is_held = loans.open().next().is_some() || has_unsettled(queue);
        self.starved_ms = has_credit.then(|| self.starved_ms.unwrap_or(visit.env.now_ms()));
        if !(is_waiting || is_held)
            || self
                .starved_ms
                .is_some_and(|ms| visit.env.has_reached(ms + INHERITED_STALE_MS))
        {
            self.former = None;
        }
        // The successor of another handover keeps its loan open, and must get the rest all the same.
        self.former
            .filter(|_| is_waiting || self.handover.is_none())
    }

    fn elect(&mut self, visit: &Visit<'_, '_>, loans: &Loans, own: CustodyReport) {
        let priority = |node| {
            if node == visit.env.broker() {
                own
            } else {
                visit.heard(node)
            }
            .exclusive
            .map(u32::cast_signed)
        };
        self.candidates.retain(|node| priority(*node).is_some());
        for node in [visit.env.broker()]
            .into_iter()
            .chain(visit.nodes().map(|to| to.session.peer()))
        {
            if priority(node).is_some() && !self.candidates.contains(&node) {
                self.candidates.push(node);
            }
        }
        // A holder without an exclusive consumer stays until its messages are back, or its other consumers take them.
        let stays = |node: &BrokerId| {
            let is_shared = self.candidates.is_empty()
                && visit
                    .node(*node)
                    .is_some_and(|to| to.has_demand() && to.heard().is_some());
            self.candidates.contains(node) || loans.is_open(*node) == Some(true) && !is_shared
        };
        self.holder = self.holder.filter(stays).or_else(|| {
            self.candidates
                .iter()
                .copied()
                .min_by_key(|node| Reverse(priority(*node)))
        });
    }

    /// Sets who gets messages.
    fn direct(&mut self, visit: &mut Visit<'_, '_>, loans: &Loans) {
        let is_returning = visit.nodes().any(|to| to.says(|it| it.returns));
        self.paused_ms = is_returning.then(|| self.paused_ms.unwrap_or(visit.env.now_ms()));
        let lacks_report = visit
            .nodes()
            .any(|to| to.heard().is_none() && to.remote.refusal.is_none());
        let waits = self
            .paused_ms
            .max(lacks_report.then_some(self.began_ms))
            .is_some_and(|at_ms| !visit.env.has_reached(at_ms + PAUSE_MS))
            || self
                .holder
                .is_some_and(|holder| loans.open().any(|node| node != holder));
        visit.gate.home = Some(visit.env.broker());
        visit.gate.serving = match self.holder {
            Some(holder) if holder != visit.env.broker() => Serving::Standby,
            _ if waits => Serving::Paused,
            Some(_) => Serving::Exclusive,
            None => Serving::All,
        };
        let takers = visit.nodes().filter(|to| to.has_demand()).count()
            + usize::from(visit.station.activity.demand.consumers > 0);
        // Copies of topic messages and dead letters may share an id.
        let deduplicates = visit.env.cx.config.duplicate_ids.max > 0
            && !visit.env.id.has_virtual_topic()
            && visit.env.queue().is_some_and(|queue| !queue.dead_letters());
        for pairing in visit.nodes_mut() {
            let (node, heard, passage) = (
                pairing.session.peer(),
                pairing.heard(),
                &mut pairing.passage,
            );
            passage.flow = match self.holder {
                Some(holder) if holder != node || !self.candidates.contains(&node) => {
                    Flow::Bypassed
                }
                _ if waits || heard.is_none() => Flow::Withheld,
                Some(_) => Flow::Direct,
                None => Flow::Usual,
            };
            passage.cargo.lending = Lending::Everything;
            if deduplicates && heard.is_some_and(|it| !it.may_repeat) {
                passage.intake = Intake::Deduplicated;
            }
            (passage.report.is_home, passage.report.is_exclusive) = (true, self.holder.is_some());
            passage.report.recalls = passage.flow == Flow::Bypassed && heard.is_some();
            passage.report.has_takers = self.holder.is_none() && takers > 1;
        }
    }

    fn choose_successor(&mut self, visit: &mut Visit<'_, '_>, loans: &Loans, own: CustodyReport) {
        // Only a drain may take the queue from an exclusive consumer.
        let may_move_to =
            |node| !own.is_preferred && self.holder.is_none_or(|holder| holder == node);
        let is_eligible = |to: &&Pairing| {
            to.remote.refusal.is_none()
                && to.heard().is_some_and(|it| {
                    visit.env.shared.draining || it.is_preferred && may_move_to(to.session.peer())
                })
        };
        let rank = |to: &&Pairing| {
            let node = to.session.peer();
            let is_chosen = self.handover.is_some_and(|(chosen, _)| chosen == node);
            (
                is_chosen,
                self.holder == Some(node),
                loans.is_open(node),
                to.has_demand(),
                Reverse(node),
            )
        };
        // A handover stops all consumers until the loans are closed, which takes every borrower.
        let can_finish = loans.open().all(|node| visit.node(node).is_some());
        let successor = visit
            .nodes()
            .filter(is_eligible)
            .max_by_key(rank)
            .filter(|_| can_finish);
        let below = self
            .handover
            .map(|(_, below)| below)
            .or(visit.env.queue().map(|queue| queue.next_sequence()));
        self.handover = successor.map(|to| to.session.peer()).zip(below);
        match self.handover {
            Some((node, _))
                if !visit.env.shared.draining && is_held_elsewhere(visit, loans, node) =>
            {
                let now_ms = visit.env.now_ms();
                let elapsed_ms =
                    (now_ms - *self.attempted_ms.get_or_insert(now_ms)) % ATTEMPT_PERIOD_MS;
                self.handover.take_if(|_| elapsed_ms >= ATTEMPT_MS);
                visit.env.has_reached(
                    now_ms - elapsed_ms
                        + if self.handover.is_some() {
                            ATTEMPT_MS
                        } else {
                            ATTEMPT_PERIOD_MS
                        },
                );
            }
            _ => self.attempted_ms = None,
        }
    }

    /// Lends all messages to the successor, so that they can still return if this ends early. Returns whether it has them.
    fn hand_over(
        &self,
        visit: &mut Visit<'_, '_>,
        loans: &Loans,
        successor: BrokerId,
        below: Sequence,
    ) -> bool {
        let Some(queue) = visit.env.queue() else {
            return false;
        };
        let is_ready =
            visit.heard(successor).takes_over && !is_held_elsewhere(visit, loans, successor);
        let first = queue.entries(0).find(|entry| entry.state != State::Damaged);
        let first = first
            .map(|entry| entry.sequence)
            .into_iter()
            .chain(queue.first_paged(0))
            .min();
        let pushes = is_ready && !(visit.env.shared.draining && visit.is_bridged());
        visit.gate.serving = Serving::Paused;
        for pairing in visit.nodes_mut() {
            let (is_successor, passage) =
                (pairing.session.peer() == successor, &mut pairing.passage);
            passage.flow = if is_successor && pushes {
                Flow::Pushed
            } else {
                Flow::Withheld
            };
            (passage.cargo.below, passage.cargo.includes_delayed) = (Some(below), true);
            passage.report.hands_over = is_successor;
            passage.report.recalls =
                !is_successor || self.holder.is_some_and(|holder| holder != successor);
            if passage.intake != Intake::Returned {
                passage.intake = Intake::Closed;
            }
        }
        is_ready && first.is_none_or(|first| first >= below)
    }

    fn is_unneeded(
        &mut self,
        visit: &mut Visit<'_, '_>,
        loans: &Loans,
        own: CustodyReport,
    ) -> bool {
        let is_needed = own.wants_home
            || self.holder.is_some()
            || visit.nodes().any(|to| to.says(|it| it.wants_home));
        if is_needed == self.release_ms.is_some() {
            self.release_ms = (!is_needed).then(|| visit.env.now_ms() + RELEASE_MS);
            visit
                .env
                .cx
                .set_timer(Service::Homes, visit.env.id.0, self.release_ms);
        }
        let is_due = |at_ms| visit.env.shared.draining || at_ms <= visit.env.now_ms();
        self.release_ms.is_some_and(is_due)
            && loans.open().next().is_none()
            && !visit.env.queue().is_some_and(Queue::has_backlog)
    }
}

/// Returns whether consumers other than the successor's may have messages.
fn is_held_elsewhere(visit: &Visit<'_, '_>, loans: &Loans, successor: BrokerId) -> bool {
    visit.env.queue().is_some_and(has_unsettled) || loans.open().any(|node| node != successor)
}

pub(super) fn has_unsettled(queue: &Queue) -> bool {
    let stats = queue.stats();
    stats.acquired + stats.removing > 0
}
