//! Takes back the lent messages that no consumer holds, before anybody could see the queue without them.
//!
//! A consumer that leaves one node and attaches at another is faster than the messages that it left
//! behind. So the home serves a node with new consumers, a poll or a command only after a *recall*:
//!
//! 1. The home sends each borrower a new number. For a command, it sends that to all nodes.
//! 2. The node returns the messages that its consumers cannot take now. It echoes the number once the home
//!    has the new messages that were waiting there.
//! 3. It reports that it has stopped returning, once the home has stored them all.

use super::Visit;
use super::loans::Loans;
use crate::lanes::restrictions::Flow;
use packhorse_engine::context::Context;
use packhorse_engine::mail::SessionRef;
use packhorse_model::{BrokerId, Sequence};
use packhorse_queue::Serving;

/// How long a count waits for the messages that other nodes have for the home.
const ARRIVALS_MS: u64 = 1_000;

/// How far a queue's messages have been gathered for a command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Gathered {
    /// This node has all messages that no consumer holds.
    Done,
    /// Some may be on their way.
    #[default]
    Pending,
    /// This node may have some, and is unreachable.
    Missing(BrokerId),
    /// This node is not the queue's home.
    NotHome,
}

#[derive(Debug, Default)]
pub(super) struct Gathering {
    /// The nodes whose consumers get messages, which may include this one.
    served: Vec<BrokerId>,
    /// The nodes that are served when the present recall ends.
    waiting: Vec<BrokerId>,
    /// The nodes that have come during that recall, and wait for the next. If each began its own, a stream
    /// of them would let none end.
    latecomers: Vec<BrokerId>,
    /// The number of the latest recall.
    recall: u64,
    /// A command has begun since the last visit.
    has_new_command: bool,
    command: Option<Command>,
}

#[derive(Debug)]
struct Command {
    began_ms: u64,
    state: Gathered,
}

impl Gathering {
    /// The numbers continue those of an earlier tenure, whose echo may still stand.
    pub(super) fn new(now_ms: u64) -> Gathering {
        Gathering {
            recall: now_ms.saturating_mul(1_000),
            ..Gathering::default()
        }
    }

    /// Makes all consumers wait for a recall.
    pub(super) fn serve_nobody(&mut self) {
        self.served.clear();
    }

    pub(super) fn begin_command(&mut self) {
        self.has_new_command = true;
    }

    pub(super) fn state_of_command(&self) -> Gathered {
        match &self.command {
            Some(command) if !self.has_new_command => command.state,
            _ => Gathered::Pending,
        }
    }

    /// Keeps messages from the consumers that wait for a recall, and returns whether there are any.
    pub(super) fn update(&mut self, visit: &mut Visit<'_, '_>, loans: &mut Loans) -> bool {
        let own = visit.env.broker();
        self.admit_takers(visit);
        self.follow_commands(visit);

        if !self.waiting.is_empty() || self.command.is_some() {
            self.recall(visit, loans);
        }
        loans.note_sharing(visit, &self.served);

        // A dispatch precedes the visit, so the gate must be closed before a consumer attaches.
        let may_have_lent = !loans.is_empty() && !self.served.contains(&own);
        if may_have_lent && visit.gate.serving == Serving::All {
            visit.gate.serving = Serving::Paused;
        }
        let stops_all = self.command.is_some() && visit.env.is_lending_stopped();
        for pairing in visit.nodes_mut() {
            let must_wait = stops_all || self.is_waiting(pairing.session.peer());
            if must_wait && pairing.restrictions.flow != Flow::Bypassed {
                pairing.restrictions.flow = Flow::Withheld;
            }
        }
        stops_all || !self.waiting.is_empty() || !self.latecomers.is_empty()
    }

    /// Forgets the nodes whose consumers have left, and begins a recall for those that have new ones or
    /// have polled.
    fn admit_takers(&mut self, visit: &mut Visit<'_, '_>) {
        let own = visit.env.broker();
        let demand = visit.queue_lanes.activity.demand;
        let is_between_polls = demand.credit == 0 && visit.queue_lanes.is_polled(visit.env);
        let takes = |node: &BrokerId| match visit.node(*node) {
            Some(to) => to.has_demand(),
            None => *node == own && demand.consumers > 0 && !is_between_polls,
        };
        self.served.retain(takes);
        self.waiting.retain(takes);
        self.latecomers.retain(takes);

        if takes(&own) && !self.served.contains(&own) {
            self.add_waiting(own);
        }
        for pairing in visit.nodes_mut() {
            let node = pairing.session.peer();
            let has_polled = std::mem::take(&mut pairing.has_asked);
            if pairing.has_demand() && (has_polled || !self.served.contains(&node)) {
                self.served.retain(|other| *other != node);
                self.add_waiting(node);
            }
        }

        if self.waiting.is_empty() && !self.latecomers.is_empty() {
            std::mem::swap(&mut self.waiting, &mut self.latecomers);
            self.recall += 1;
        }
    }

    fn add_waiting(&mut self, node: BrokerId) {
        if !self.is_waiting(node) {
            self.latecomers.push(node);
        }
    }

    fn is_waiting(&self, node: BrokerId) -> bool {
        self.waiting.contains(&node) || self.latecomers.contains(&node)
    }

    fn follow_commands(&mut self, visit: &mut Visit<'_, '_>) {
        if std::mem::take(&mut self.has_new_command) {
            self.recall += 1;
            self.command = Some(Command {
                began_ms: visit.env.now_ms(),
                state: Gathered::Pending,
            });
        }
        if self.command.is_some() && !visit.env.is_gathering() {
            self.command = None;
        }
    }

    /// Asks the borrowers that have not finished the present recall, and serves the waiting nodes once all
    /// have.
    fn recall(&mut self, visit: &mut Visit<'_, '_>, loans: &Loans) {
        let mut state = Gathered::Done;
        let mut may_serve = true;
        for node in loans.open() {
            // A node's own consumers get the messages that it has borrowed first anyway.
            if self.command.is_none() && self.waiting == [node] {
                continue;
            }

            let report = visit.latest_report(node);
            let has_finished = report.recalled == self.recall && !report.returns;
            if has_finished {
                continue;
            }

            for restrictions in visit.restrictions_for(node) {
                restrictions.report.recall = self.recall;
            }
            if visit.node(node).is_none() || is_silent(visit.env.cx, node) {
                // Only a sole consumer could tell that later messages overtake those on that node.
                state = Gathered::Missing(node);
                may_serve &= loans.is_shared(node);
            } else {
                may_serve = false;
                if state == Gathered::Done {
                    state = Gathered::Pending;
                }
            }
        }

        if may_serve {
            self.served.append(&mut self.waiting);
            if !self.latecomers.is_empty() {
                visit.env.revisit();
            }
        }
        let Some(command) = &mut self.command else {
            return;
        };
        if command.state == Gathered::Done {
            return;
        }

        // A command also sees the messages that other nodes have taken without a confirm.
        let mut expects_arrivals = false;
        let cx = &*visit.env.cx;
        for pairing in &mut visit.queue_lanes.pairings {
            if pairing
                .latest_report()
                .is_some_and(|report| report.recalled != self.recall)
                && !is_silent(cx, pairing.session.peer())
            {
                pairing.restrictions.report.recall = self.recall;
                expects_arrivals = true;
            }
        }
        let must_wait = expects_arrivals
            && (visit.env.is_lending_stopped()
                || !visit.env.has_reached(command.began_ms + ARRIVALS_MS));
        command.state = match state {
            Gathered::Done if must_wait => Gathered::Pending,
            state => state,
        };
    }
}

/// The part of another node in the recalls of its home.
#[derive(Debug, Default)]
pub(super) struct RecallAnswer {
    /// The session and number of the latest recall, and the queue's next sequence number at its arrival.
    latest: Option<(SessionRef, u64, Sequence)>,
    is_answered: bool,
}

impl RecallAnswer {
    /// Echoes the latest recall once the messages before it have reached the home, or cannot go there now.
    pub(super) fn answer(&mut self, visit: &mut Visit<'_, '_>, home: BrokerId) {
        let (Some(to), Some(queue)) = (visit.node(home), visit.env.queue()) else {
            return;
        };
        let session = to.session.id;
        let asked = visit.latest_report(home).recall;
        if asked != 0
            && self
                .latest
                .is_none_or(|(on, number, _)| (on, number) != (session, asked))
        {
            self.latest = Some((session, asked, queue.entries().next_sequence()));
            self.is_answered = false;
        }
        let Some((_, number, below)) = self.latest.filter(|(on, ..)| *on == session) else {
            return;
        };

        let lanes = &visit.queue_lanes;
        self.is_answered = self.is_answered
            || to.restrictions.flow != Flow::Pushed
            || lanes.obstacle(visit.env, to).is_some()
            || !lanes.unconfirmed.has_unsent_below(queue, home, below);
        if self.is_answered {
            for restrictions in visit.restrictions_for(home) {
                restrictions.report.recalled = number;
            }
        }
    }
}

pub(super) fn is_silent(cx: &Context, node: BrokerId) -> bool {
    let member = cx.members.others.get(&node);
    member.is_some_and(|member| member.is_silent)
}
