//! Makes a queue behave in a cluster as on one broker.
//!
//! A queue has a *home*: the node that all its messages pass through, and that decides about them. It
//! *lends* messages to the nodes that have consumers. A lent message is either consumed at the
//! borrower, or returns to its position at the home. Meanwhile the home holds back the messages that
//! must not overtake it.
//!
//! Each visit of the queue derives two results anew: the [`Gate`], which limits what local
//! consumers get, and for each other node the [`Restrictions`] on what is sent and received.

mod alarms;
mod borrowing;
pub(super) mod duplicate_ids;
mod gathering;
mod home;
mod in_transit;
mod lent;
mod loans;
mod tenure;
mod usage;

pub use gathering::Gathered;

use super::Env;
use super::pairing::Pairing;
use super::queue_lanes::QueueLanes;
use super::restrictions::{Flow, Intake, Restrictions, Scope};
use borrowing::Borrowings;
use gathering::RecallAnswer;
use home::Home;
use in_transit::Targets;
use loans::Loans;
use packhorse_engine::context::Context;
use packhorse_engine::mail::{HomeChange, HomeRecord, HomeTenure, HomesMail, REGISTRY, SessionRef};
use packhorse_engine::queues::needs_home;
use packhorse_lane::wire::OrderReport;
use packhorse_model::{AUTO_HOME, BrokerId, NO_HOME, OnFull, QueueId, QueueKind, Sequence};
use packhorse_queue::{Borrowed, Gate, Queue, Serving, Sparing};
use tenure::Tenure;

/// The time between requests for a home, and how long a node leaves a vacant home to the node that
/// the queue's settings name.
const RETRY_MS: u64 = 1_000;
/// How long a queue must be empty before its home is leased, or moves to its clients. It limits the
/// queue's writes to the log.
const IDLE_MS: u64 = 5_000;

/// This node's part in keeping one queue in order.
#[derive(Debug, Default)]
pub(super) struct OrderState {
    role: Role,
    tenure: Tenure,
    pub(super) loans: Loans,
    borrowings: Borrowings,
    recall: RecallAnswer,
    /// The queue had a home or waited for one at the last visit.
    was_homed: bool,
    /// Since when neither this node nor a connected home has known which consumers wait.
    undecided_ms: Option<u64>,
    sparing: Sparing,
    /// When to repeat the request for a home, in monotonic milliseconds.
    next_request_ms: u64,
    /// When to ask again for the claims of a silent home.
    next_want_ms: u64,
    /// Since when this node has left the vacant home to another.
    deferred_ms: Option<u64>,
    /// The queue may have messages that have passed a home before. The home knows their duplicate
    /// ids, and must not drop them as duplicates.
    may_repeat: bool,
    /// This node was the home, and has yet to send the queue's duplicate ids to the new home.
    owes_ids: bool,
    /// This node has applied for the home or agreed to take it over, and may be about to get it.
    expects_home: bool,
    /// The queue's next sequence number when this node was asked to take the home over.
    takeover_below: Option<Sequence>,
    /// The queue has borrowed messages that a connected lender would take back.
    can_return: bool,
}

#[derive(Debug, Default)]
enum Role {
    /// No node is the queue's home.
    #[default]
    NoHome,
    /// This node is the home.
    Home(Box<Home>),
    /// This node has given up being the home, or may have, and the catalog does not say so yet.
    Yielded,
    /// Another node is the home.
    Follower {
        home: BrokerId,
        /// The home has last reported that an exclusive consumer gets all messages.
        is_exclusive: bool,
    },
}

/// The queue that is being visited, and the gate that the visit builds for it.
struct Visit<'a, 'e> {
    env: &'a mut Env<'e>,
    queue_lanes: &'a mut QueueLanes,
    gate: Gate,
}

impl Visit<'_, '_> {
    /// Returns the queue's pairings with other nodes of the cluster, without those of bridges.
    fn nodes(&self) -> impl Iterator<Item = &Pairing> + Clone {
        self.queue_lanes
            .pairings
            .iter()
            .filter(|pairing| pairing.is_node())
    }

    fn nodes_mut(&mut self) -> impl Iterator<Item = &mut Pairing> {
        self.queue_lanes
            .pairings
            .iter_mut()
            .filter(|pairing| pairing.is_node())
    }

    fn node(&self, node: BrokerId) -> Option<&Pairing> {
        self.queue_lanes.pairing_to_node(node)
    }

    /// Returns a node's latest report, or an empty one if it has sent none.
    fn latest_report(&self, node: BrokerId) -> OrderReport {
        self.node(node)
            .and_then(Pairing::latest_report)
            .unwrap_or_default()
    }

    fn restrictions_for(&mut self, node: BrokerId) -> impl Iterator<Item = &mut Restrictions> {
        self.nodes_mut()
            .filter(move |pairing| pairing.session.peer() == node)
            .map(|pairing| &mut pairing.restrictions)
    }

    /// Returns whether a node was removed.
    fn has_left(&self, node: BrokerId) -> bool {
        let members = &self.env.cx.members;
        members.is_complete && !members.others.contains_key(&node)
    }

    /// Returns the name of the node that the queue's settings choose as its home.
    fn named_home(&self) -> Option<&String> {
        self.env
            .queue()?
            .policy()
            .home
            .as_ref()
            .filter(|name| ![AUTO_HOME, NO_HOME].contains(&name.as_str()))
    }

    /// Returns the part of this node's report that is the same for all other nodes.
    fn own_report(&self) -> OrderReport {
        let mut report = OrderReport::default();
        let Some(queue) = self.env.queue() else {
            return report;
        };
        report.wants_home = needs_home(self.env.cx, queue);
        report.has_rivals = self.queue_lanes.activity.demand.consumers > 1;

        // A leaving node applies neither for the home nor for the exclusive consumer's messages.
        if !self.env.shared.draining && !self.env.shared.shutdown.has_begun() {
            report.is_preferred = match self.named_home() {
                Some(name) => *name == self.env.cx.config.broker_name,
                None => !self
                    .env
                    .queues
                    .outlives_node(self.env.cx, self.env.topology, self.env.id),
            };
            if let Some(consumer) = queue.indexed().exclusive_consumer() {
                let priority = queue
                    .subscribers()
                    .options(consumer)
                    .map_or(0, |options| options.priority);
                report.exclusive = Some(priority.cast_unsigned());
            }
        }
        report
    }

    /// Stops taking messages from all nodes, and sets the flow to each of them.
    ///
    /// A former home must not take lent messages back, because it would then send them to the new
    /// home as if they were new.
    fn close_all(&mut self, flow: Flow) {
        for pairing in self.nodes_mut() {
            pairing.restrictions.flow = flow;
            pairing.restrictions.intake = Intake::Closed;
        }
    }

    /// Returns whether the queue has consumers or messages on this node.
    fn is_used(&self) -> bool {
        self.queue_lanes.activity.demand.consumers > 0
            || !self.queue_lanes.unconfirmed.is_empty()
            || self.env.queue().is_some_and(has_entries)
            || self
                .nodes()
                .any(|from| from.remote.evacuates && from.remote.supply > 0)
    }

    /// Returns whether a static bridge of this node takes the queue's messages.
    fn is_bridged(&self) -> bool {
        let is_pushing_bridge =
            |to: &Pairing| !to.session.is_cluster() && to.may_send && to.pushes();
        if self.queue_lanes.pairings.iter().any(is_pushing_bridge) {
            return true;
        }

        // A drain also keeps messages here for bridges that are not connected.
        let Some(name) = &self.queue_lanes.name else {
            return false;
        };
        let retaining = &self.env.shared.retaining;
        retaining.iter().any(|terms| terms.covers(name))
    }

    /// Sends all new messages to the home, and lets consumers have only what comes from there.
    fn follow(&mut self, home: BrokerId, is_exclusive: &mut bool) {
        let heard = self.latest_report(home);
        if heard.is_home {
            *is_exclusive = heard.is_exclusive;
        }

        self.gate.home = Some(home);
        self.gate.only_from = Some(home);
        self.gate.home_checks_sends = heard.is_home && !heard.hands_over && !self.is_bridged();
        self.gate.serving = if heard.hands_over && heard.recalls {
            Serving::Paused
        } else if *is_exclusive {
            Serving::Exclusive
        } else {
            Serving::All
        };
        self.close_all(Flow::Bypassed);

        // A home that lacks the queue cannot report. Pushing messages to it creates the queue
        // there.
        let home_accepts = heard.is_home || self.node(home).is_some_and(|to| !to.remote_exists);

        // Messages in transit to a former home may come back, and must reach this home first.
        let must_wait = self.has_former_target(Targets::Home(home));
        let pushes = home_accepts && !must_wait && !self.is_bridged();
        let unconfirmed = &self.queue_lanes.unconfirmed;
        let queue = self.env.queue();
        let accepted_below = queue.and_then(|queue| unconfirmed.accepted_below(queue, home));
        for restrictions in self.restrictions_for(home) {
            restrictions.send_policy.scope = Scope::NotLentBy(home);
            restrictions.send_policy.includes_delayed = true;
            restrictions.send_policy.below = accepted_below;
            restrictions.report.sends_accepted = accepted_below.is_some();
            restrictions.intake = Intake::Unlimited;
            restrictions.flow = if pushes { Flow::Pushed } else { Flow::Bypassed };
        }
    }
}

impl OrderState {
    /// Derives the gate and the restrictions of each pairing from this node's role.
    fn update(&mut self, visit: &mut Visit<'_, '_>) {
        visit.queue_lanes.unconfirmed.drop_duplicates(visit.env);
        let mut report = visit.own_report();
        let is_homed = report.wants_home || !matches!(self.role, Role::NoHome);
        if is_homed
            && !self.was_homed
            && let Some(queue) = visit.env.queue()
        {
            visit.queue_lanes.unconfirmed.accept_all(queue);
        }
        self.was_homed = is_homed;
        self.update_may_repeat(visit);
        report.may_repeat = self.may_repeat;

        // Start without restrictions. The steps below add theirs.
        visit.gate.is_homed = is_homed;
        let needs_reports = is_homed && (!matches!(self.role, Role::NoHome) || visit.is_used());
        for pairing in visit.nodes_mut() {
            pairing.restrictions = Restrictions {
                is_homed,
                needs_reports,
                report,
                ..Restrictions::default()
            };
        }

        let ends_all_loans = !is_homed || matches!(self.role, Role::Follower { .. });
        self.loans.update(visit, ends_all_loans);
        visit.end_lent(&self.loans);
        self.borrowings.update(visit);

        if !self.awaits_log(visit.env.cx) {
            self.serve(visit, report);
        }
        self.apply_role(visit, report, is_homed);
        visit.share_usage();
        self.update_sparing(visit, is_homed);
        self.can_return = matches!(self.role, Role::Follower { .. })
            && self
                .borrowings
                .lenders()
                .any(|lender| visit.node(lender).is_some());
    }

    /// Returns whether the catalog names this node as the home, but the log may name another.
    fn awaits_log(&self, cx: &Context) -> bool {
        match self.role {
            Role::Yielded => true,
            Role::Home(_) => self.tenure.is_leased() && !cx.holds_claims(),
            Role::NoHome | Role::Follower { .. } => false,
        }
    }

    /// On the home, directs the messages, and changes the home's record when that is due.
    fn serve(&mut self, visit: &mut Visit<'_, '_>, report: OrderReport) {
        let Role::Home(home) = &mut self.role else {
            return;
        };

        if let Some(successor) = home.serve(visit, &mut self.loans, &mut self.borrowings, report)
            && !self.tenure.is_changing()
            && visit.env.shared.homes.can_change(visit.env.cx)
        {
            let successor = successor.node();
            // Try to send the duplicate ids before yielding. They then reach the new home before
            // the messages that other nodes have held during the handover.
            self.owes_ids = match successor {
                Some(node) => !duplicate_ids::try_export(visit, node),
                None => false,
            };
            self.tenure.request(visit.env, HomeChange::Yield(successor));
            self.role = Role::Yielded;
            return;
        }

        let is_in_use = home.is_handing_over()
            || self.loans.open().next().is_some()
            || !visit.queue_lanes.unconfirmed.is_empty();
        self.tenure.update(visit, is_in_use);
    }

    /// Adds the restrictions of a node that is not the home, and asks for a home if one is missing.
    /// `is_homed` says that the queue has a home or needs one.
    #[inline]
    fn apply_role(&mut self, visit: &mut Visit<'_, '_>, own: OrderReport, is_homed: bool) {
        let awaits_log = self.awaits_log(visit.env.cx);
        match &mut self.role {
            Role::Home(_) if !awaits_log => {}

            &mut Role::Follower {
                home,
                ref mut is_exclusive,
            } => {
                visit.follow(home, is_exclusive);

                let heard = visit.latest_report(home);
                if heard.is_home {
                    self.expects_home = heard.hands_over;
                }

                visit.report_borrowed(home);
                self.borrowings.return_messages(visit, home);
                self.recall.answer(visit, home);
                if self.expects_home {
                    self.delay_takeover(visit, home);
                } else {
                    self.takeover_below = None;
                }
                if self.owes_ids && duplicate_ids::try_export(visit, home) {
                    self.owes_ids = false;
                }
                if visit.has_left(home) {
                    self.request_home(visit, own);
                } else {
                    self.want_idle_home(visit, home);
                }
            }

            Role::NoHome if !is_homed => {}

            Role::NoHome | Role::Yielded | Role::Home(_) => {
                // Nothing moves until the catalog names a home.
                visit.gate = Gate::closed();
                visit.close_all(Flow::Withheld);
                if matches!(self.role, Role::NoHome) {
                    self.request_home(visit, own);
                }
            }
        }
    }

    /// Agrees to become the home only when the present one has checked the messages that this node had
    /// taken by then, as long as it accepts them. Otherwise nobody would check their ids.
    fn delay_takeover(&mut self, visit: &mut Visit<'_, '_>, home: BrokerId) {
        let (Some(to), Some(queue)) = (visit.node(home), visit.env.queue()) else {
            return;
        };
        let below = *self
            .takeover_below
            .get_or_insert(queue.entries().next_sequence());
        let lanes = &visit.queue_lanes;
        let is_accepted = lanes.credit_to(to) + lanes.moving_to(home).unwrap_or(0) > 0;
        if is_accepted && lanes.unconfirmed.has_unsent_below(queue, home, below) {
            for restrictions in visit.restrictions_for(home) {
                restrictions.report.takes_over = false;
            }
        }
    }

    /// Tracks whether the queue may hold messages whose duplicate ids the home already knows. That
    /// is so on the home itself or beside a plain AMQP bridge, and stays so until the queue is
    /// empty.
    fn update_may_repeat(&mut self, visit: &Visit<'_, '_>) {
        let is_home = matches!(self.role, Role::Home(_));
        if is_home || visit.queue_lanes.pairings.iter().any(|to| to.session.plain) {
            self.may_repeat = true;
        } else if self.may_repeat {
            self.may_repeat = visit.env.queue().is_some_and(has_entries);
        }
    }

    /// Keeps limits and expiry from the messages of a node that cannot tell whether consumers wait for them.
    /// Expiry resumes after a grace period, or consumers would get messages of any age.
    fn update_sparing(&mut self, visit: &mut Visit<'_, '_>, is_homed: bool) {
        let (decides, reaches_home) = match &self.role {
            Role::Home(home) => {
                let is_sure = !self.awaits_log(visit.env.cx)
                    && !home.is_rearranging()
                    && !visit.env.shared.shutdown.has_begun();
                (is_sure && !self.loans.has_absent_borrower(visit), false)
            }
            Role::Follower { home, .. } => (visit.is_bridged(), visit.node(*home).is_some()),
            Role::NoHome | Role::Yielded => (!is_homed, false),
        };
        let has_messages = visit.env.queue().is_some_and(has_entries);

        let cluster = visit.env.cx.network.cluster.as_ref();
        let grace_ms = cluster.map_or(0, |cluster| cluster.silent_node_grace_ms);
        let sparing = if decides || reaches_home || !has_messages {
            self.undecided_ms = None;
            if decides {
                Sparing::Nothing
            } else {
                Sparing::FromExpiry
            }
        } else {
            let since_ms = *self.undecided_ms.get_or_insert(visit.env.now_ms());
            if visit.env.has_reached(since_ms + grace_ms) {
                Sparing::FromLimits
            } else {
                Sparing::FromExpiry
            }
        };

        // A poll on another node must not end while messages may be about to reach it.
        let is_withholding = match &self.role {
            Role::Home(home) => home.is_rearranging() || self.awaits_log(visit.env.cx),
            Role::Follower { .. } => false,
            Role::NoHome | Role::Yielded => is_homed,
        };
        let may_supply = is_withholding && (has_messages || self.loans.open().next().is_some());
        for pairing in visit.nodes_mut() {
            pairing.restrictions.may_supply = may_supply;
        }
        self.sparing = sparing;
    }

    /// Releases the held confirms that are due, and tells all shards whether to hold further ones.
    fn update_confirms(&self, visit: &mut Visit<'_, '_>) {
        let home = visit.gate.home;
        let is_here = home == Some(visit.env.broker());
        let is_closed = matches!(&self.role, Role::Home(home) if home.is_closed());
        let holds_confirms =
            visit.gate.is_homed && (!is_here || is_closed || self.tenure.is_leased());

        if !holds_confirms || visit.is_bridged() {
            visit.queue_lanes.unconfirmed.release_all(visit.env.cx);
        } else if !is_here {
            visit
                .queue_lanes
                .unconfirmed
                .release_forwarded(visit.env, home);
        }

        let Env { id, cx, queues, .. } = visit.env;
        queues.remote_homes_mut().announce(cx, *id, holds_confirms);
    }

    /// Asks for the end of a silent node's claims, if it is an idle home that clients wait for.
    fn want_idle_home(&mut self, visit: &mut Visit<'_, '_>, home: BrokerId) {
        let member = visit.env.cx.members.others.get(&home);
        let is_away = member.is_some_and(|member| member.path.is_none() || member.is_silent);
        if !is_away || !visit.is_used() {
            return;
        }

        let record = visit.env.home_record();
        let is_idle = record.is_some_and(|record| record.tenure == HomeTenure::Leased);
        if is_idle && visit.env.has_reached(self.next_want_ms) {
            visit.env.cx.want_claims_of(home);
            self.next_want_ms = visit.env.now_ms() + RETRY_MS;
            visit.env.revisit_at(self.next_want_ms);
        }
    }

    /// Applies for the vacant home if the queue is used here, unless a request is recent. A reachable node
    /// that the queue's settings name, or that has its owner, gets time to apply first.
    fn request_home(&mut self, visit: &mut Visit<'_, '_>, own: OrderReport) {
        if !own.is_preferred && !visit.is_used() {
            return;
        }
        let Some(queue) = visit.env.record_key() else {
            return;
        };
        // A home ends with the record of its queue, so a provisional queue is registered first.
        let Some(generation) = visit.env.topology.generation(visit.env.id) else {
            return;
        };

        let homes = &visit.env.shared.homes;
        if visit.env.shared.shutdown.has_begun()
            || !homes.can_change(visit.env.cx)
            || !visit.env.has_reached(self.next_request_ms)
        {
            return;
        }

        let is_named_reachable = visit
            .env
            .cx
            .members
            .others
            .values()
            .any(|member| member.path.is_some() && Some(&member.name) == visit.named_home());
        let has_owner_elsewhere = !own.is_preferred && visit.env.queues.is_exclusive(visit.env.id);
        if is_named_reachable || has_owner_elsewhere {
            let since_ms = *self.deferred_ms.get_or_insert(visit.env.now_ms());
            if !visit.env.has_reached(since_ms + RETRY_MS) {
                return;
            }
        }

        visit
            .env
            .cx
            .outbox
            .send(REGISTRY, HomesMail::Wanted { queue, generation }.into());

        self.expects_home = true;
        self.next_request_ms = visit.env.now_ms() + RETRY_MS;
        visit.env.revisit_at(self.next_request_ms);
    }

    /// Returns whether a shutdown should wait, so that other nodes can go on with the queue: this
    /// node has messages to return, or is about to get the home, to change it or to pass it on.
    pub(super) fn delays_shutdown(&self) -> bool {
        self.can_return
            || self.expects_home
            || self.tenure.is_changing()
            || matches!(&self.role, Role::Home(home) if home.is_handing_over())
    }

    /// Returns whether the catalog still names this node as the home. A drain waits until it does
    /// not.
    pub(super) fn is_home(&self) -> bool {
        matches!(self.role, Role::Home(_) | Role::Yielded)
    }
}

/// Returns whether the queue has any entry, in memory or paged out.
fn has_entries(queue: &Queue) -> bool {
    let (in_memory, _) = queue.indexed().unpaged();
    let (paged, _) = queue.indexed().paged();
    in_memory + paged > 0
}

/// Returns whether the queue is of a kind that can have a home and loans.
fn can_have_home(env: &Env<'_>) -> bool {
    matches!(env.id.kind(), QueueKind::Queue | QueueKind::Subscription) && !env.id.is_transient()
}

impl QueueLanes {
    /// Returns the pairing over the newest session to a node.
    fn pairing_to_node(&self, node: BrokerId) -> Option<&Pairing> {
        self.pairings
            .iter()
            .filter(|to| to.is_node() && to.session.peer() == node)
            .max_by_key(|to| to.session.id)
    }

    /// At the first visit, looks up the queue's home and the nodes that it has borrowed messages
    /// from.
    pub(super) fn restore_ordering(&mut self, env: &Env<'_>) {
        let Some(queue) = env.queue() else { return };
        if !can_have_home(env) {
            return;
        }

        self.set_home(env, env.home_record());
        for lender in Borrowed(queue)
            .lenders()
            .filter(|lender| *lender != env.broker())
        {
            self.ordering
                .get_or_insert_default()
                .borrowings
                .recover(lender);
        }
    }

    /// Takes on the role that follows from the home in the catalog. An unchanged role keeps its
    /// state.
    pub(super) fn set_home(&mut self, env: &Env<'_>, record: Option<HomeRecord>) {
        if !can_have_home(env) || (record.is_none() && self.ordering.is_none()) {
            return;
        }

        let ordering = self.ordering.get_or_insert_default();
        let own = record.filter(|record| record.node == env.broker());
        match own {
            Some(own) => ordering.tenure.on_record(own),
            None => ordering.tenure = Tenure::default(),
        }

        ordering.role = match (record.map(|record| record.node), &ordering.role) {
            _ if own.is_some_and(|own| own.tenure == HomeTenure::InDoubt) => Role::Yielded,
            (_, Role::Home(_)) if own.is_some() => return,
            (_, Role::Yielded) if ordering.tenure.is_changing() => return,
            (Some(new), Role::Follower { home, .. }) if new == *home => return,
            (Some(new), _) if new == env.broker() => {
                let holder = ordering.loans.exclusive_borrower().unwrap_or(new);
                Role::Home(Box::new(Home::new(env.now_ms(), Some(holder))))
            }
            (Some(home), _) => Role::Follower {
                home,
                is_exclusive: false,
            },
            (None, _) => Role::NoHome,
        };
        ordering.next_request_ms = 0;
        ordering.expects_home = false;
        ordering.deferred_ms = None;
    }

    pub(super) fn on_report(
        &mut self,
        env: &Env<'_>,
        from: SessionRef,
        source: QueueId,
        report: OrderReport,
    ) {
        if let Some(pairing) = self.pairing(from)
            && pairing.is_node()
            && can_have_home(env)
        {
            // The transfers behind the report arrive before the next visit, and must not pass the limits on
            // the strength of an earlier one.
            if pairing.has_reported(|report| report.sends_accepted) && !report.sends_accepted {
                pairing.restrictions.admits_all = env
                    .queue()
                    .is_some_and(|queue| queue.capacity().on_full() == OnFull::Reject);
            }
            if pairing.restrictions.intake == Intake::Returned && !report.returns {
                pairing.restrictions.intake = Intake::Closed;
            }
            pairing.reports.heard = Some((source, report));
            self.ordering.get_or_insert_default();
        }
    }

    /// Keeps the queue's messages in order across the cluster. Decides which of them the local
    /// consumers and each other node may get, and puts that into effect.
    pub(super) fn update_ordering(&mut self, env: &mut Env<'_>) {
        let is_clustered = env.cx.network.cluster.is_some();
        let is_needed = |queue: &Queue| Gate::of(queue).is_some() || needs_home(env.cx, queue);
        if self.ordering.is_none() && !env.queue().is_some_and(is_needed) {
            return self.unconfirmed.release_all(env.cx);
        }

        // The steps below build a new gate in `visit`. A gate limits what local consumers get.
        let mut ordering = self.ordering.take().unwrap_or_default();
        let mut visit = Visit {
            env,
            queue_lanes: self,
            gate: Gate::default(),
        };
        if visit.env.queue().is_none() {
            // The queue was deleted, and its home with it. Stop tracking the messages lent to other
            // nodes, and send the held confirms.
            let ends_all_loans = true;
            ordering.loans.update(&mut visit, ends_all_loans);
            ordering.update_confirms(&mut visit);
            return;
        }

        if is_clustered {
            ordering.update(&mut visit);
        } else {
            visit.share_usage();
            ordering.sparing = Sparing::Nothing;
        }
        ordering.update_confirms(&mut visit);

        // Tell the other nodes, and give the queue its new gate if that has changed.
        let gate = visit.gate;
        for pairing in &mut self.pairings {
            pairing.send_report(env);
        }
        let installed = env.queue().and_then(Gate::of);
        if *installed.unwrap_or(&Gate::default()) != gate {
            env.queues
                .change(env.cx, env.id, |queue, _, _| gate.install(queue));
        }
        self.ordering = Some(ordering);
    }

    /// Tells the queue which rules must leave its messages alone. Call this after sending.
    pub(super) fn apply_sparing(&self, env: &mut Env<'_>) {
        let Some(queue) = env.queue() else { return };
        let mut sparing = self
            .ordering
            .as_ref()
            .map_or(Sparing::Nothing, |ordering| ordering.sparing);

        // A consumer with a selector may want more messages than its node's credit says.
        let may_match = |to: &Pairing| {
            to.restrictions.report.is_home
                && to.remote.selectors.iter().any(|(_, credit)| *credit > 0)
                && (to.backlog > 0 || queue.ready() == 0)
                && !gathering::is_silent(env.cx, to.session.peer())
        };
        if self.pairings.iter().any(may_match) {
            sparing = Sparing::FromExpiry;
        }

        if queue.entries().sparing() != sparing {
            env.queues.change(env.cx, env.id, |queue, _, _| {
                queue.entries_mut().set_sparing(sparing)
            });
        }
    }

    /// Makes the home gather the queue's messages for a command that begins now.
    pub(super) fn begin_gathering(&mut self) {
        if let Some(ordering) = &mut self.ordering
            && let Role::Home(home) = &mut ordering.role
        {
            home.gathering.begin_command();
        }
    }

    /// Returns how far the latest [`QueueLanes::begin_gathering`] has got.
    pub(super) fn gathered(&self, cx: &Context) -> Gathered {
        match self.ordering.as_deref() {
            Some(
                ordering @ OrderState {
                    role: Role::Home(home),
                    ..
                },
            ) if !ordering.awaits_log(cx) => home.gathering.state_of_command(),
            _ => Gathered::NotHome,
        }
    }

    /// Returns whether messages of this node are on their way to a connected home, or have yet to go there.
    pub(super) fn is_sending_home(&self) -> bool {
        let is_sending = |to: &Pairing| {
            let has_more = to.backlog + self.moving_to(to.session.peer()).unwrap_or(0) > 0;
            to.restrictions.flow == Flow::Pushed && (has_more || !self.unconfirmed.is_empty())
        };
        self.pairings.iter().any(is_sending)
    }

    /// Returns whether a polling consumer should wait, because messages of this node are on their
    /// way through the home.
    pub(super) fn awaits_home(&self, env: &Env<'_>) -> bool {
        if self.ordering.is_none() {
            return false;
        }
        let Some(gate) = env.queue().and_then(Gate::of) else {
            return false;
        };

        gate.serving == Serving::Paused || self.is_sending_home()
    }
}
