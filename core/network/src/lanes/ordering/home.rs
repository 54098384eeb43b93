//! The decisions of a queue's home: which node has the exclusive consumer, and when another node
//! becomes the home.

use super::borrowing::{Borrowings, INHERITED_STALE_MS};
use super::gathering::{Gathering, is_silent};
use super::in_transit::Targets;
use super::loans::Loans;
use super::tenure::{has_duplicate_ids, is_empty};
use super::{IDLE_MS, Visit, duplicate_ids};
use crate::lanes::pairing::Pairing;
use crate::lanes::restrictions::{Flow, Intake, Scope};
use packhorse_engine::mail::Service;
use packhorse_lane::wire::OrderReport;
use packhorse_model::{BrokerId, OnFull, Sequence};
use packhorse_queue::entry::State;
use packhorse_queue::{Borrowed, Queue, Serving};
use std::cmp::Reverse;

/// How long an empty queue keeps a home that nothing needs.
const RELEASE_MS: u64 = 30_000;
/// The longest time that all consumers wait for a return, or for the first reports of connected
/// nodes.
const PAUSE_MS: u64 = 1_000;
/// How long an attempt at a handover pauses the queue for consumers to settle their messages. A
/// drain has no such limit.
const ATTEMPT_MS: u64 = 1_000;
/// The time from one attempt at a handover to the next.
const ATTEMPT_PERIOD_MS: u64 = 30_000;
/// The most messages and bytes that a home passes on at a shutdown, which has a second for that.
const SHUTDOWN_MESSAGES: u64 = 1_000;
const SHUTDOWN_BYTES: u64 = 4 << 20;

/// The state of a queue on its home node. Times are monotonic milliseconds.
#[derive(Debug, Default)]
pub(super) struct Home {
    /// The node whose exclusive consumer gets all messages.
    holder: Option<BrokerId>,
    /// The nodes that have an exclusive consumer, the oldest first.
    candidates: Vec<BrokerId>,
    handover: Option<Handover>,
    /// The former home, until consumers have settled its messages.
    former: Option<BrokerId>,
    /// When this node became the home.
    began_ms: u64,
    /// Since when consumers have had credit that the former home's messages do not use.
    starved_ms: Option<u64>,
    /// Since when a borrower has been returning messages.
    paused_ms: Option<u64>,
    /// When unsettled messages first held up the handover.
    attempted_ms: Option<u64>,
    /// When this node may stop being the home. Set while no node needs one.
    release_ms: Option<u64>,
    /// It is not clear yet which consumers get the next messages.
    is_rearranging: bool,
    /// The next sequence number of the queue while it has been empty, and since when that is so.
    idle: Option<(Sequence, u64)>,
    pub(super) gathering: Gathering,
}

/// A move of the home to another node that is in progress.
#[derive(Clone, Copy, Debug)]
struct Handover {
    successor: BrokerId,
    /// Messages with a lower sequence number move in the present step of the handover.
    below: Sequence,
    /// The backlog has moved, and this is the last step. Later messages are not confirmed here, and reach
    /// the successor afterwards as new ones.
    is_closed: bool,
}

/// Who is the home after this node.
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
            gathering: Gathering::new(began_ms),
            ..Home::default()
        }
    }

    pub(super) fn is_handing_over(&self) -> bool {
        self.handover.is_some()
    }

    pub(super) fn successor(&self) -> Option<BrokerId> {
        self.handover.map(|handover| handover.successor)
    }

    /// Returns whether new messages must wait for the next home.
    pub(super) fn is_closed(&self) -> bool {
        self.handover.is_some_and(|handover| handover.is_closed)
    }

    pub(super) fn is_rearranging(&self) -> bool {
        self.is_rearranging
    }

    /// Makes the home's decisions for one visit. `own` is this node's report. Returns the successor
    /// once this node must stop being the home.
    pub(super) fn serve(
        &mut self,
        visit: &mut Visit<'_, '_>,
        loans: &mut Loans,
        borrowings: &mut Borrowings,
        own: OrderReport,
    ) -> Option<Successor> {
        let former_holder = self.holder;
        self.elect_exclusive_node(visit, loans, own);
        self.choose_successor(visit, loans, own);
        self.direct_messages(visit, loans);
        if self.handover.is_none() {
            self.is_rearranging |= self.gathering.update(visit, loans);
        } else {
            // If the handover fails, consumers must wait for the messages that have moved.
            self.gathering.serve_nobody();
        }

        if self.holder != former_holder {
            self.is_rearranging = true;
            visit.env.revisit();
        }
        loans.restrain(visit);

        let has_credit = has_usable_credit(visit) && self.handover.is_none();
        if let Some(former) = self.inheritance(visit, loans, borrowings, has_credit) {
            // Waiting consumers get the newer messages afterwards.
            self.is_rearranging |= has_credit;
            visit.gate.only_from = Some(former);
            for pairing in visit.nodes_mut() {
                pairing.restrictions.send_policy.scope = Scope::Inherited(former);
            }
        }

        if let Some(mut handover) = self.handover {
            let is_complete = self.hand_over(visit, loans, &mut handover);
            self.handover = Some(handover);
            is_complete.then_some(Successor::Node(handover.successor))
        } else if visit.env.is_gathering() {
            None
        } else if self.is_unneeded(visit, loans, own) || self.ends_with_node(visit, loans) {
            Some(Successor::Nobody)
        } else {
            None
        }
    }

    /// Returns whether this node is shutting down, and has nothing to pass on to the next home.
    fn ends_with_node(&self, visit: &mut Visit<'_, '_>, loans: &Loans) -> bool {
        visit.env.shared.shutdown.has_begun()
            && self.holder.is_none()
            && loans.open().next().is_none()
            && visit.env.queue().is_some_and(is_empty)
            && !has_duplicate_ids(visit.env)
    }

    /// Returns the former home for as long as only the messages inherited from it may be delivered.
    ///
    /// That lasts until they are settled. Messages that were published here during the handover are
    /// newer, but have earlier positions in the local queue. They would overtake an inherited
    /// message that a consumer releases.
    fn inheritance(
        &mut self,
        visit: &mut Visit<'_, '_>,
        loans: &Loans,
        borrowings: &mut Borrowings,
        has_credit: bool,
    ) -> Option<BrokerId> {
        self.former = self.former.or(borrowings.former_home());
        if let Some(former) = borrowings.inherited(visit.env, has_credit) {
            self.former = Some(former);
            self.starved_ms = None;
            return self.former;
        }

        // An inherited message that this node has lent and got back names this node as its lender.
        let lenders = [self.former?, visit.env.broker()];
        let queue = visit.env.queue()?;
        let includes_delayed = false;
        let is_waiting = lenders.into_iter().any(|lender| {
            Borrowed(queue)
                .first_waiting(lender, includes_delayed)
                .is_some()
        });
        let is_held = loans.open().next().is_some() || has_unsettled(queue);

        if has_credit {
            self.starved_ms.get_or_insert(visit.env.now_ms());
        } else {
            self.starved_ms = None;
        }
        let is_settled = !is_waiting && !is_held;
        let has_timed_out = |since_ms| visit.env.has_reached(since_ms + INHERITED_STALE_MS);
        if is_settled || self.starved_ms.is_some_and(has_timed_out) {
            self.former = None;
        }

        // During a further handover, the loan to the successor stays open. Waiting for it to close
        // would keep the remaining messages from the successor.
        if self.handover.is_some() && !is_waiting {
            return None;
        }
        self.former
    }

    /// Chooses the node whose exclusive consumer gets all messages. The present holder stays. A new
    /// one is the oldest candidate with the highest priority.
    fn elect_exclusive_node(&mut self, visit: &Visit<'_, '_>, loans: &Loans, own: OrderReport) {
        let priority = |node| {
            let report = if node == visit.env.broker() {
                own
            } else {
                visit.latest_report(node)
            };
            report.exclusive.map(u32::cast_signed)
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

        // A holder that has lost its exclusive consumer stays until its messages are back. The
        // exception is that no node has an exclusive consumer, and the holder's ordinary consumers
        // can take the messages.
        let stays = |node: &BrokerId| {
            let is_shared = self.candidates.is_empty()
                && visit
                    .node(*node)
                    .is_some_and(|to| to.has_demand() && to.latest_report().is_some());
            self.candidates.contains(node) || (loans.is_open(*node) == Some(true) && !is_shared)
        };
        if !self.holder.as_ref().is_some_and(stays) {
            let candidates = self.candidates.iter().copied();
            self.holder = candidates.min_by_key(|node| Reverse(priority(*node)));
        }
    }

    /// Returns whether all deliveries must wait, because earlier messages may be about to come
    /// back.
    fn must_pause(&mut self, visit: &mut Visit<'_, '_>, loans: &Loans) -> bool {
        let is_returning = visit
            .nodes()
            .any(|to| to.has_reported(|report| report.returns));
        if is_returning {
            self.paused_ms.get_or_insert(visit.env.now_ms());
        } else {
            self.paused_ms = None;
        }

        // The pause lasts `PAUSE_MS` from the start of a return. While a node has not reported, it
        // also lasts that long from when this node became the home.
        let lacks_report = visit
            .nodes()
            .any(|to| to.latest_report().is_none() && to.remote.refusal.is_none());
        let awaiting_reports_ms = lacks_report.then_some(self.began_ms);
        if let Some(since_ms) = self.paused_ms.max(awaiting_reports_ms)
            && !visit.env.has_reached(since_ms + PAUSE_MS)
        {
            return true;
        }

        // Messages that this node sent before it became the home may come back too.
        if visit.has_former_target(Targets::Borrowers(loans)) {
            return true;
        }

        // An exclusive consumer waits without a time limit for the messages lent to other nodes.
        self.holder
            .is_some_and(|holder| loans.open().any(|node| node != holder))
    }

    /// Decides which local consumers and which other nodes get messages.
    fn direct_messages(&mut self, visit: &mut Visit<'_, '_>, loans: &Loans) {
        let waits = self.must_pause(visit, loans);
        let is_holder_leaving = self
            .holder
            .is_some_and(|holder| !self.candidates.contains(&holder));
        self.is_rearranging = waits || is_holder_leaving || self.handover.is_some();

        visit.gate.home = Some(visit.env.broker());
        visit.gate.serving = match self.holder {
            Some(holder) if holder != visit.env.broker() => Serving::Standby,
            _ if waits => Serving::Paused,
            Some(_) => Serving::Exclusive,
            None => Serving::All,
        };

        let nodes_with_consumers = visit.nodes().filter(|to| to.has_demand()).count()
            + usize::from(visit.queue_lanes.activity.demand.consumers > 0);
        // Distinct copies of topic messages, and distinct dead letters, may share a duplicate id.
        // Queues that receive those must not drop them.
        let deduplicates = visit.env.cx.config.duplicate_ids.max > 0
            && !visit.env.id.has_virtual_topic()
            && visit
                .env
                .queue()
                .is_some_and(|queue| !queue.entries().dead_letters());

        // A queue that rejects refuses only the messages whose producers can be told.
        let on_full = visit.env.queue().map(|queue| queue.capacity().on_full());
        let rejects = on_full == Some(OnFull::Reject);
        let drops = on_full == Some(OnFull::DropOldest);

        for pairing in visit.nodes_mut() {
            let node = pairing.session.peer();
            let heard = pairing.latest_report();
            let restrictions = &mut pairing.restrictions;
            restrictions.flow = match self.holder {
                // The exclusive consumer is not on the peer, or has left it.
                Some(holder) if holder != node || !self.candidates.contains(&node) => {
                    Flow::Bypassed
                }
                _ if waits || heard.is_none() => Flow::Withheld,
                Some(_) => Flow::Direct,
                None => Flow::Usual,
            };
            restrictions.send_policy.lends = true;
            restrictions.admits_all =
                rejects || (!drops && heard.is_some_and(|report| report.sends_accepted));
            restrictions.deduplicates =
                deduplicates && heard.is_some_and(|report| !report.may_repeat);

            restrictions.report.is_home = true;
            restrictions.report.is_exclusive = self.holder.is_some();
            restrictions.report.recalls = restrictions.flow == Flow::Bypassed && heard.is_some();
            restrictions.report.has_takers = self.holder.is_none() && nodes_with_consumers > 1;
        }
    }

    /// Starts, continues or cancels a handover. The home moves if this node drains, if it shuts
    /// down and [`moves_at_shutdown`] holds, if the queue's settings name another node, or if it is idle
    /// and its clients are elsewhere.
    fn choose_successor(&mut self, visit: &mut Visit<'_, '_>, loans: &Loans, own: OrderReport) {
        let is_idle = self.is_idle(visit, loans);
        if !visit.env.shared.homes.can_change(visit.env.cx)
            || visit.env.is_gathering()
            || self.ends_with_node(visit, loans)
        {
            self.handover = None;
            return;
        }

        let is_stopping = visit.env.shared.shutdown.has_begun()
            && (self.handover.is_some() || moves_at_shutdown(visit));
        let must_move = visit.env.shared.draining || is_stopping;

        let near_clients = if is_idle && !must_move {
            self.node_with_clients(visit)
        } else {
            None
        };

        // A setting does not take the queue from an exclusive consumer.
        let may_move_to =
            |node| !own.is_preferred && self.holder.is_none_or(|holder| holder == node);
        let is_eligible = |to: &&Pairing| {
            to.remote.refusal.is_none()
                && to.is_same_generation()
                && to.latest_report().is_some_and(|report| {
                    let node = to.session.peer();
                    must_move
                        || near_clients == Some(node)
                        || (report.is_preferred && may_move_to(node))
                })
        };
        // Prefer the node that is already chosen. Then come, in this order, the one with the
        // exclusive consumer, a borrower, one with consumers, and the lowest id.
        let rank = |to: &&Pairing| {
            let node = to.session.peer();
            let is_chosen = self
                .handover
                .is_some_and(|handover| handover.successor == node);
            (
                is_chosen,
                self.holder == Some(node),
                loans.is_open(node),
                to.has_demand(),
                Reverse(node),
            )
        };
        let best = visit.nodes().filter(is_eligible).max_by_key(rank);

        // A handover pauses all consumers until the loans are closed, and the loan of a
        // disconnected borrower cannot close. The same holds for messages in transit.
        let can_finish = loans
            .open()
            .chain(visit.former_targets(Targets::Borrowers(loans)))
            .all(|node| visit.node(node).is_some());
        let next_sequence = visit
            .env
            .queue()
            .map(|queue| queue.entries().next_sequence());
        let before = self.handover.map(|handover| handover.successor);
        self.handover = match (best, next_sequence) {
            (Some(to), Some(next_sequence)) if can_finish => {
                let successor = to.session.peer();
                let follows_clients = near_clients == Some(successor);
                // A new successor gets the ids of all present messages, so all must reach it on loan.
                let running = self.handover.filter(|_| before == Some(successor));
                Some(Handover {
                    successor,
                    below: running.map_or(next_sequence, |handover| handover.below),
                    is_closed: follows_clients
                        || running.is_some_and(|handover| handover.is_closed),
                })
            }
            _ => None,
        };

        // The successor has the ids when it agrees, and so recognizes a resend that it takes after that.
        if let Some(handover) = self.handover
            && before != Some(handover.successor)
        {
            duplicate_ids::export(visit, handover.successor);
        }

        if let Some(handover) = self.handover
            && !must_move
            && is_held_elsewhere(visit, loans, handover.successor)
        {
            self.limit_attempt(visit);
        } else {
            self.attempted_ms = None;
        }
    }

    /// Returns whether the queue has had no message for [`IDLE_MS`]. That matters only to a home
    /// without consumers, whose place no setting or owner decides.
    fn is_idle(&mut self, visit: &mut Visit<'_, '_>, loans: &Loans) -> bool {
        let Some(queue) = visit.env.queue() else {
            return false;
        };
        let next_sequence = queue.entries().next_sequence();
        let is_empty = is_empty(queue) && loans.open().next().is_none();
        self.idle
            .take_if(|(sequence, _)| !is_empty || *sequence != next_sequence);
        if !is_empty {
            return false;
        }

        let (_, since_ms) = *self.idle.get_or_insert((next_sequence, visit.env.now_ms()));
        let has_own_consumers = visit.queue_lanes.activity.demand.consumers > 0
            || visit.queue_lanes.activity.demand.stopped;
        !has_own_consumers
            && visit.named_home().is_none()
            && !visit.env.queues.is_exclusive(visit.env.id)
            && visit.nodes().any(has_clients)
            && visit.env.has_reached(since_ms + IDLE_MS)
    }

    /// Returns the node that an idle home moves to: one with consumers, or else one with a message.
    fn node_with_clients(&self, visit: &mut Visit<'_, '_>) -> Option<BrokerId> {
        // A message that waits on the successor would miss the check of its id.
        let has_ids = has_duplicate_ids(visit.env);
        let is_fit = |to: &&Pairing| {
            has_clients(to)
                && (!has_ids || to.remote.supply == 0)
                && !is_silent(visit.env.cx, to.session.peer())
                && self.holder.is_none_or(|holder| holder == to.session.peer())
        };
        let rank = |to: &&Pairing| {
            let node = to.session.peer();
            let is_chosen = self
                .handover
                .is_some_and(|handover| handover.successor == node);
            (to.has_demand(), is_chosen, Reverse(node))
        };
        let best = visit.nodes().filter(is_fit).max_by_key(rank);
        best.map(|to| to.session.peer())
    }

    /// Cancels a blocked handover except at the start of each period, so that a consumer that never
    /// settles a message cannot pause the queue forever.
    fn limit_attempt(&mut self, visit: &mut Visit<'_, '_>) {
        let now_ms = visit.env.now_ms();
        let first_attempt_ms = *self.attempted_ms.get_or_insert(now_ms);
        let elapsed_ms = (now_ms - first_attempt_ms) % ATTEMPT_PERIOD_MS;
        let period_start_ms = now_ms - elapsed_ms;

        if elapsed_ms < ATTEMPT_MS {
            visit.env.revisit_at(period_start_ms + ATTEMPT_MS);
        } else {
            self.handover = None;
            visit.env.revisit_at(period_start_ms + ATTEMPT_PERIOD_MS);
        }
    }

    /// Sends the messages to the successor, and returns whether it has them all. They are only lent, so that
    /// they can return if the handover is canceled.
    ///
    /// The backlog goes first, while producers go on. They wait only for what they have sent meanwhile.
    fn hand_over(&self, visit: &mut Visit<'_, '_>, loans: &Loans, handover: &mut Handover) -> bool {
        let successor = handover.successor;
        if visit.latest_report(successor).takes_over {
            visit.env.release_all_lent(successor);
        }
        let Some(queue) = visit.env.queue() else {
            return false;
        };

        // Sending begins once the successor agrees, no consumer elsewhere holds a message, and none
        // can come back from a former home.
        let is_ready = visit.latest_report(successor).takes_over
            && !is_held_elsewhere(visit, loans, successor)
            && !visit.has_former_target(Targets::Borrowers(loans));
        let first_in_memory = queue
            .indexed()
            .entries(0)
            .find(|entry| entry.state != State::Damaged);
        let first = first_in_memory
            .map(|entry| entry.sequence)
            .into_iter()
            .chain(queue.indexed().first_paged(0))
            .min();
        let pushes = is_ready && !(visit.env.shared.draining && visit.is_bridged());

        let has_sent = |below| is_ready && first.is_none_or(|first| first >= below);
        if !handover.is_closed && has_sent(handover.below) {
            handover.is_closed = true;
            handover.below = queue.entries().next_sequence();
            duplicate_ids::export(visit, successor);
        }
        let below = handover.below;

        // Meanwhile nobody else gets messages.
        visit.gate.serving = Serving::Paused;
        for pairing in visit.nodes_mut() {
            let is_successor = pairing.session.peer() == successor;
            let restrictions = &mut pairing.restrictions;
            restrictions.flow = if is_successor && pushes {
                Flow::Pushed
            } else {
                Flow::Withheld
            };
            restrictions.send_policy.below = Some(below);
            restrictions.send_policy.includes_delayed = true;
            restrictions.report.hands_over = is_successor;
            restrictions.report.recalls =
                !is_successor || self.holder.is_some_and(|holder| holder != successor);
            if handover.is_closed && restrictions.intake != Intake::Returned {
                restrictions.intake = Intake::Closed;
            }
        }

        has_sent(below)
    }

    /// Returns whether the queue can do without a home: no node has needed one for [`RELEASE_MS`],
    /// and no message is waiting or lent. A drain skips the delay.
    fn is_unneeded(&mut self, visit: &mut Visit<'_, '_>, loans: &Loans, own: OrderReport) -> bool {
        let is_needed = own.wants_home
            || self.holder.is_some()
            || visit
                .nodes()
                .any(|to| to.has_reported(|report| report.wants_home));

        // The release timer runs exactly while no node needs a home.
        let should_run_timer = !is_needed;
        if should_run_timer != self.release_ms.is_some() {
            self.release_ms = should_run_timer.then(|| visit.env.now_ms() + RELEASE_MS);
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

fn has_clients(node: &Pairing) -> bool {
    node.remote.refusal.is_none() && (node.has_demand() || node.remote.supply > 0)
}

/// Returns whether the queue is empty, or is short and has consumers on another node.
fn moves_at_shutdown(visit: &Visit<'_, '_>) -> bool {
    let Some(queue) = visit.env.queue() else {
        return false;
    };

    let (messages, bytes) = queue.capacity().occupancy();
    let is_short = messages <= SHUTDOWN_MESSAGES && bytes <= SHUTDOWN_BYTES;
    let is_worth_moving = is_short && visit.nodes().any(Pairing::has_demand);
    is_empty(queue) || (is_worth_moving && !queue.in_doubt())
}

/// Returns whether a node or a local consumer that may get messages has credit for one.
fn has_usable_credit(visit: &Visit<'_, '_>) -> bool {
    let mut served = visit
        .nodes()
        .filter(|to| matches!(to.restrictions.flow, Flow::Usual | Flow::Direct));
    if served.any(|to| visit.queue_lanes.credit_to(to) > 0) {
        return true;
    }

    match visit.gate.serving {
        Serving::All => visit.queue_lanes.activity.demand.credit > 0,
        Serving::Exclusive => visit.env.queue().is_some_and(|queue| {
            queue
                .indexed()
                .exclusive_consumer()
                .is_some_and(|id| queue.subscribers().credit_of(id) > 0)
        }),
        _ => false,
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
