//! Keeps a queue's order across nodes. Each visit derives the queue's gate, and the passage of each pairing.
//!
//! A home *lends* its messages to the nodes that have consumers, and any node lends the messages of groups. A lent
//! message is consumed where it was sent, or returns to its position at the lender, which meanwhile holds back what
//! must not overtake it.

mod alarms;
mod borrowing;
mod confirms;
mod drain;
pub(super) mod duplicate_ids;
mod home;
mod loans;

use super::Env;
use super::homes::RETRY_MS;
use super::pairing::Pairing;
use super::passage::{Flow, Intake, Lending, Passage, Scope};
use super::station::Station;
use borrowing::Debts;
use confirms::HeldConfirms;
use drain::GroupDrain;
use home::Home;
use loans::Loans;
use packhorse_engine::mail::{Body, LanesMail, REGISTRY, SessionRef};
use packhorse_engine::queues::needs_home;
use packhorse_lane::wire::CustodyReport;
use packhorse_model::{BrokerId, QueueId, QueueKind};
use packhorse_queue::{Borrowed, Gate, Queue, Serving};

#[derive(Debug, Default)]
pub(super) struct Custody {
    role: Role,
    pub(super) loans: Loans,
    debts: Debts,
    drain: GroupDrain,
    pub(super) confirms: HeldConfirms,
    /// When to ask for a home again, unless the sessions have changed since this generation.
    next_request: (u64, u64),
    /// Since the queue was last empty, it has had messages that may have passed a home already.
    may_repeat: bool,
    /// This node has been the home, and has not passed on the duplicate ids.
    owes_ids: bool,
}

#[derive(Debug, Default)]
enum Role {
    #[default]
    Homeless,
    Home(Home),
    /// This node has given up being the home, and the catalog does not say so yet.
    Yielded,
    /// Another node is the home, and has last said whether it serves an exclusive consumer.
    Satellite {
        home: BrokerId,
        is_exclusive: bool,
    },
}

/// What one visit works on.
struct Visit<'a, 'e> {
    env: &'a mut Env<'e>,
    station: &'a mut Station,
    gate: Gate,
}

impl Visit<'_, '_> {
    fn nodes(&self) -> impl Iterator<Item = &Pairing> + Clone {
        self.station
            .pairings
            .iter()
            .filter(|pairing| pairing.is_node())
    }

    fn nodes_mut(&mut self) -> impl Iterator<Item = &mut Pairing> {
        self.station
            .pairings
            .iter_mut()
            .filter(|pairing| pairing.is_node())
    }

    fn node(&self, node: BrokerId) -> Option<&Pairing> {
        self.station.pairing_to_node(node)
    }

    fn heard(&self, node: BrokerId) -> CustodyReport {
        self.node(node).and_then(Pairing::heard).unwrap_or_default()
    }

    fn passages(&mut self, node: BrokerId) -> impl Iterator<Item = &mut Passage> {
        self.nodes_mut()
            .filter(move |pairing| pairing.session.peer() == node)
            .map(|pairing| &mut pairing.passage)
    }

    /// Returns whether a node was removed, or runs a version without loans.
    fn has_left(&self, node: BrokerId) -> bool {
        let members = &self.env.cx.members;
        members.is_complete
            && members
                .others
                .get(&node)
                .is_none_or(|member| member.is_legacy && member.path.is_some())
    }

    fn named_home(&self) -> Option<&String> {
        self.env
            .queue()?
            .policy()
            .home
            .as_ref()
            .filter(|name| *name != "auto")
    }

    /// Returns what all nodes are told alike.
    fn own_report(&self) -> CustodyReport {
        let (mut report, queue) = (CustodyReport::default(), self.env.queue());
        report.wants_home = queue.is_some_and(|queue| needs_home(self.env.cx, queue));
        if let Some(queue) = queue.filter(|_| !self.env.shared.draining) {
            report.is_preferred = self.named_home() == Some(&self.env.cx.config.broker_name);
            report.exclusive = queue.exclusive_consumer().map(|id| {
                queue
                    .consumer_options(id)
                    .map_or(0, |options| options.priority.cast_unsigned())
            });
        }
        report
    }

    /// A former home must take nothing back, because that would reach its successor again as a new message.
    fn close_all(&mut self, flow: Flow) {
        self.nodes_mut().for_each(|pairing| {
            (pairing.passage.flow, pairing.passage.intake) = (flow, Intake::Closed)
        });
    }

    fn withhold_all(&mut self) {
        self.nodes_mut()
            .for_each(|pairing| pairing.passage.flow = Flow::Withheld);
    }

    /// Returns whether a static bridge of this node takes the queue's messages.
    fn is_bridged(&self) -> bool {
        self.station
            .pairings
            .iter()
            .any(|to| !to.session.is_cluster() && to.may_send && to.pushes())
            || self
                .env
                .shared
                .retaining
                .iter()
                .any(|terms| self.station.name.iter().any(|name| terms.covers(name)))
    }

    /// Sends all new messages to the home, and lets consumers have only what comes from there.
    fn follow(&mut self, home: BrokerId, is_exclusive: &mut bool) {
        let heard = self.heard(home);
        if heard.is_home {
            *is_exclusive = heard.is_exclusive;
        }
        (self.gate.home, self.gate.only_from) = (Some(home), Some(home));
        self.gate.serving = match (heard.hands_over && heard.recalls, *is_exclusive) {
            (true, _) => Serving::Paused,
            (false, true) => Serving::Exclusive,
            (false, false) => Serving::All,
        };
        self.close_all(Flow::Bypassed);
        // A push creates a missing queue.
        let pushes = (heard.is_home || self.node(home).is_some_and(|to| !to.remote_exists))
            && !self.is_bridged();
        for passage in self.passages(home) {
            (passage.cargo.scope, passage.intake) = (Scope::NotLentBy(home), Intake::Unlimited);
            passage.flow = if pushes { Flow::Pushed } else { Flow::Bypassed };
        }
    }

    fn lend_groups(&mut self) {
        // A relay must be free to pass messages on.
        let lends = !self.env.shared.draining;
        for pairing in self
            .nodes_mut()
            .filter(|pairing| lends && pairing.remote.demand.len() <= 1)
        {
            pairing.passage.cargo.lending = Lending::Groups;
        }
    }
}

impl Custody {
    fn update(&mut self, visit: &mut Visit<'_, '_>) {
        let mut report = visit.own_report();
        let is_homed = report.wants_home || !matches!(self.role, Role::Homeless);
        self.may_repeat = matches!(self.role, Role::Home(_))
            || visit.station.pairings.iter().any(|it| it.session.plain)
            || self.may_repeat
                && visit
                    .env
                    .queue()
                    .is_some_and(|queue| queue.unpaged().0 + queue.paged().0 > 0);
        (report.may_repeat, visit.gate.is_homed) = (self.may_repeat, is_homed);
        visit.nodes_mut().for_each(|pairing| {
            pairing.passage = Passage {
                is_homed,
                report,
                ..Passage::default()
            }
        });
        self.loans
            .update(visit, matches!(self.role, Role::Satellite { .. }));
        self.debts.update(visit);
        if let Role::Home(home) = &mut self.role
            && let Some(successor) = home.serve(visit, &self.loans, &mut self.debts, report)
        {
            let successor = successor.node();
            // If they can leave now, the ids are there before the messages that other nodes have been holding.
            self.owes_ids = successor.is_some_and(|node| !duplicate_ids::try_export(visit, node));
            self.yield_to(visit, successor);
        }
        match &mut self.role {
            Role::Home(_) => {}
            &mut Role::Satellite {
                home,
                ref mut is_exclusive,
            } => {
                visit.follow(home, is_exclusive);
                self.debts.repay(visit, Some(home));
                self.owes_ids = self.owes_ids && !duplicate_ids::try_export(visit, home);
                if visit.has_left(home) {
                    self.request_home(visit);
                }
            }
            Role::Homeless if !is_homed => {
                visit.lend_groups();
                self.loans.restrain(visit);
                self.drain.update(visit, &self.loans);
                self.debts.repay(visit, None);
            }
            Role::Homeless | Role::Yielded => {
                visit.gate = Gate::closed();
                visit.close_all(Flow::Withheld);
                if matches!(self.role, Role::Homeless) {
                    self.request_home(visit);
                }
            }
        }
    }

    /// Replies wait only for a home that can take their messages.
    fn update_confirms(&mut self, visit: &mut Visit<'_, '_>) {
        let is_remote = visit.gate.is_homed && visit.gate.home != Some(visit.env.broker());
        if is_remote
            && visit
                .gate
                .home
                .is_none_or(|home| visit.node(home).is_some())
            && !visit.is_bridged()
        {
            self.confirms.update(visit.env, visit.gate.home);
        } else {
            self.confirms.release_all(visit.env);
        }
        let Env { id, cx, .. } = visit.env;
        if cx.remote_homes.contains(*id) != is_remote {
            cx.remote_homes.set(*id, is_remote);
            cx.outbox
                .send_to_others(|| Body::Lanes(LanesMail::RemoteHome(*id, is_remote)));
        }
    }

    fn request_home(&mut self, visit: &mut Visit<'_, '_>) {
        let (at_ms, generation) = self.next_request;
        if let Some(name) = visit.station.name.clone()
            && (generation != visit.env.shared.generation || visit.env.has_reached(at_ms))
        {
            let named = visit
                .env
                .cx
                .members
                .others
                .iter()
                .find(|(_, member)| Some(&member.name) == visit.named_home());
            let node = named.map_or(visit.env.broker(), |(node, _)| *node);
            visit
                .env
                .cx
                .outbox
                .send(REGISTRY, Body::Lanes(LanesMail::HomeWanted(name, node)));
            self.next_request = (visit.env.now_ms() + RETRY_MS, visit.env.shared.generation);
            visit.env.has_reached(self.next_request.0);
        }
    }

    fn yield_to(&mut self, visit: &mut Visit<'_, '_>, successor: Option<BrokerId>) {
        if let (Role::Home(_), Some(name)) = (&self.role, visit.station.name.clone()) {
            visit.env.cx.send_when_durable(
                REGISTRY,
                Body::Lanes(LanesMail::HomeYielded(name, successor)),
            );
            self.role = Role::Yielded;
        }
    }

    /// Returns whether a drain must wait for this node to pass on the queue.
    pub(super) fn is_home(&self) -> bool {
        matches!(self.role, Role::Home(_) | Role::Yielded)
    }
}

fn applies(env: &Env<'_>) -> bool {
    env.id.kind() == QueueKind::Queue && !env.id.is_transient()
}

impl Station {
    fn pairing_to_node(&self, node: BrokerId) -> Option<&Pairing> {
        self.pairings
            .iter()
            .filter(|to| to.is_node() && to.session.peer() == node)
            .max_by_key(|to| to.session.id)
    }

    /// Finds the home and the borrowed messages of a queue that had no station.
    pub(super) fn restore_custody(&mut self, env: &Env<'_>) {
        let Some(queue) = env.queue().filter(|_| applies(env)) else {
            return;
        };
        self.set_home(env, env.shared.homes.of(queue.name()));
        for lender in Borrowed(queue)
            .lenders()
            .filter(|lender| *lender != env.broker())
        {
            self.custody.get_or_insert_default().debts.recover(lender);
        }
    }

    pub(super) fn set_home(&mut self, env: &Env<'_>, home: Option<BrokerId>) {
        if !applies(env) || home.is_none() && self.custody.is_none() {
            return;
        }
        let custody = self.custody.get_or_insert_default();
        custody.role = match (home, &custody.role) {
            (Some(new), Role::Home(_) | Role::Yielded) if new == env.broker() => return,
            (Some(new), Role::Satellite { home, .. }) if new == *home => return,
            (Some(new), _) if new == env.broker() => Role::Home(Home::new(
                env.now_ms(),
                custody.loans.exclusive_borrower().or(Some(new)),
            )),
            (Some(home), _) => Role::Satellite {
                home,
                is_exclusive: false,
            },
            (None, _) => Role::Homeless,
        };
        custody.next_request.0 = 0;
    }

    pub(super) fn on_report(
        &mut self,
        env: &Env<'_>,
        from: SessionRef,
        source: QueueId,
        report: CustodyReport,
    ) {
        if let Some(pairing) = self
            .pairing(from)
            .filter(|pairing| pairing.is_node() && applies(env))
        {
            pairing.reports.heard = Some((source, report));
            self.custody.get_or_insert_default();
        }
    }

    pub(super) fn update_custody(&mut self, env: &mut Env<'_>) {
        let is_clustered = env.cx.network.cluster.is_some();
        let is_needed = |queue: &Queue| {
            Gate::of(queue).is_some()
                || is_clustered && (queue.has_groups() || needs_home(env.cx, queue))
        };
        if self.custody.is_none() && !(env.queue().is_some_and(is_needed) && applies(env)) {
            return;
        }
        let mut custody = self.custody.take().unwrap_or_default();
        let mut visit = Visit {
            env,
            station: self,
            gate: Gate::default(),
        };
        if visit.env.queue().is_none() {
            custody.loans.update(&mut visit, true);
            custody.update_confirms(&mut visit);
            return custody.yield_to(&mut visit, None);
        }
        if is_clustered {
            custody.update(&mut visit);
        }
        custody.update_confirms(&mut visit);
        let gate = visit.gate;
        self.pairings
            .iter_mut()
            .for_each(|pairing| pairing.send_report(env));
        if *env.queue().and_then(Gate::of).unwrap_or(&Gate::default()) != gate {
            env.queues
                .change(env.cx, env.id, |queue, _, _| gate.install(queue));
        }
        self.custody = Some(custody);
    }

    /// Returns whether a polling consumer should wait, because messages of this node are on their way through the home.
    pub(super) fn awaits_home(&self, env: &Env<'_>) -> bool {
        let is_sending = |to: &Pairing| {
            to.passage.flow == Flow::Pushed
                && to.backlog + self.moving_to(to.session.peer()).unwrap_or(0) > 0
        };
        let gate = self.custody.as_ref().and(env.queue()).and_then(Gate::of);
        gate.is_some_and(|gate| {
            gate.serving == Serving::Paused || self.pairings.iter().any(is_sending)
        })
    }
}
