//! One call about a queue to every node, and the sum of the responses.

use super::find;
use super::request::Request;
use crate::links::Broker;
use bytes::Bytes;
use packhorse_catalog::Kind;
use packhorse_engine::command::Placement;
use packhorse_engine::coordinator::{Coordinator, Decision, NodeResult, Operation, Scope};
use packhorse_engine::gather::{self, Gather, Nodes};
use packhorse_engine::mail::{CallError, QueueAction, QueueCounts, RemovalIntent, Service};
use packhorse_lane::wire::Wire;
use packhorse_model::{BrokerId, QueueName};

const COUNT_TIMEOUT_MS: u64 = 5_000;
const CHANGE_TIMEOUT_MS: u64 = 600_000;
const OWNER_TIMEOUT_MS: u64 = 1_000;
/// The least time after its count in which a node still takes the purge.
const PURGE_WINDOW_MS: u64 = 5_000;

packhorse_lane::wire_enum! {
    /// What a task asks of every node.
    #[derive(Copy)]
    pub(super) enum Call {
        0 => Count,
        /// Purges all messages. A node takes this only from itself.
        1 => Purge,
        /// Deletes a single broker's queue. Without `force`, this fails if a message or a consumer
        /// has arrived since they were counted.
        2 => Delete { force: bool },
        /// As `Count`. A client that is touching the queue counts as a consumer.
        3 => CountUsers,
        /// Counts one consumer if the connection that owns the exclusive queue is open.
        4 => FindOwner,
        /// As `Count`. A consumer counts from its admission on, before its link is open.
        6 => CountRivals,
        /// Purges the messages that the node had when it answered a count. It is refused from
        /// `deadline_ms` on, which is a time of that node's clock.
        7 => PurgeCounted { next_sequence: u64, deadline_ms: u64 },
        /// As `Count`, after the queue's home has gathered it. If a purge follows, the gathering
        /// lasts until its end.
        8 => CountWhole { precedes_purge: bool },
    }
}

impl Call {
    fn is_change(self) -> bool {
        self.is_purge() || matches!(self, Call::Delete { .. })
    }

    pub(super) fn is_purge(self) -> bool {
        matches!(self, Call::Purge | Call::PurgeCounted { .. })
    }
}

/// A [`Call`] about one generation of a queue.
struct QueueCall {
    name: QueueName,
    call: Call,
    generation: Option<u64>,
    intent: RemovalIntent,
}

#[derive(Debug)]
enum QueueAnswer {
    Counts(QueueCounts),
    /// The call has failed, or the node could not decode it.
    Refused,
}

impl gather::Call for QueueCall {
    const SERVICE: Service = Service::Declarations;
    type Answer = QueueAnswer;

    fn timeout_ms(&self) -> u64 {
        match self.call {
            // A node that is only slow must not make a purge fail.
            Call::CountWhole {
                precedes_purge: true,
            } => CHANGE_TIMEOUT_MS,
            Call::Count | Call::CountWhole { .. } | Call::CountUsers | Call::CountRivals => {
                COUNT_TIMEOUT_MS
            }
            Call::FindOwner => OWNER_TIMEOUT_MS,
            Call::Purge | Call::PurgeCounted { .. } | Call::Delete { .. } => CHANGE_TIMEOUT_MS,
        }
    }

    fn payload(&self) -> Vec<u8> {
        let mut payload = ((self.name.clone(), self.call), self.generation).encode();
        self.intent.put_trailing(&mut payload);
        payload
    }

    fn decode_answer(payload: &[u8]) -> Option<QueueAnswer> {
        if payload.is_empty() {
            return Some(QueueAnswer::Refused);
        }
        QueueCounts::decode(payload).ok().map(QueueAnswer::Counts)
    }
}

/// Returns what a task's call amounts to, and which nodes it needs. For a count of the whole queue,
/// [`Broadcast::missing_node`] says that instead.
fn operation_of(call: Call, action: &QueueAction) -> (Operation, Scope<BrokerId>) {
    match action {
        _ if call.is_change() => (Operation::Change, Scope::Reachable),
        QueueAction::Delete { .. } | QueueAction::Collect | QueueAction::Expire => {
            (Operation::Delete { force: false }, Scope::Leased)
        }
        _ => (Operation::Count, Scope::Reachable),
    }
}

pub(super) struct Broadcast {
    pub(super) call: Call,
    pub(super) counts: QueueCounts,
    pub(super) coordinator: Coordinator<BrokerId, QueueCounts>,
    calls: Gather<QueueCall>,
    /// The generation that the count before a purge has named. The purge is meant only for it.
    counted_generation: Option<u64>,
    /// When the latest call was sent, in monotonic milliseconds.
    sent_ms: u64,
    /// From this time on, no other node begins the purge that it was sent.
    pub(super) purge_ends_ms: Option<u64>,
    /// The latest count went only to this node and to the home in its catalog.
    is_for_home: bool,
}

impl Default for Broadcast {
    fn default() -> Broadcast {
        Broadcast {
            call: Call::Count,
            counts: QueueCounts::default(),
            coordinator: Coordinator::new(Operation::Count, Scope::Reachable, Vec::new()),
            calls: Gather::default(),
            counted_generation: None,
            sent_ms: 0,
            purge_ends_ms: None,
            is_for_home: false,
        }
    }
}

impl Broadcast {
    /// Returns whether a node has refused to purge or delete its part.
    pub(super) fn is_refused(&self) -> bool {
        self.call.is_change() && self.coordinator.decide() != Decision::Proceed
    }

    fn placements(&self) -> impl Iterator<Item = (BrokerId, Placement)> {
        let parts = self.coordinator.parts();
        parts.filter_map(|(node, counts)| Some((*node, counts.placement?)))
    }

    /// Returns the node that has gathered the queue, with its counts.
    fn home(&self) -> Option<(BrokerId, QueueCounts)> {
        let mut parts = self.coordinator.parts();
        let (node, counts) =
            parts.find(|(_, counts)| counts.placement == Some(Placement::Gathered))?;
        Some((*node, *counts))
    }

    fn has_answered(&self, node: BrokerId) -> bool {
        self.coordinator.parts().any(|(known, _)| *known == node)
    }

    /// Returns the queue's home, if it may have messages and has not answered.
    fn missing_home(&self) -> Option<BrokerId> {
        if self.home().is_some() {
            return None;
        }

        self.placements()
            .find_map(|(_, placement)| match placement {
                Placement::Named {
                    home,
                    is_leased: false,
                } if !self.has_answered(home) => Some(home),
                _ => None,
            })
    }

    /// Returns whether the queue's home has answered, but cannot reach a node that it has lent messages to.
    pub(super) fn lacks_only_borrower(&self) -> bool {
        self.placements()
            .any(|(_, placement)| matches!(placement, Placement::Incomplete { borrower: Some(_) }))
    }

    /// Returns a node without which the count of the whole queue is incomplete.
    pub(super) fn missing_node(&self) -> Option<BrokerId> {
        if self.home().is_some() {
            return None;
        }

        let mut needs_all = false;
        for (node, placement) in self.placements() {
            match placement {
                Placement::Incomplete { borrower } => return Some(borrower.unwrap_or(node)),
                Placement::Spread => needs_all = true,
                // The queue has got its home during the count.
                Placement::Named { home, .. }
                    if self
                        .placements()
                        .any(|answer| answer == (home, Placement::Homeless)) => {}
                // The home is changing nodes, so its messages can be anywhere.
                Placement::Named { home, .. } => needs_all |= self.has_answered(home),
                Placement::Homeless | Placement::Gathered => {}
            }
        }

        match self.missing_home() {
            None if needs_all => self.coordinator.silent().next().copied(),
            home => home,
        }
    }

    /// Returns whether the count must be repeated on all nodes, because the home was not found.
    pub(super) fn must_widen(&self) -> bool {
        self.is_for_home && self.home().is_none()
    }

    /// Returns the nodes to ask. A removal begins with the home, so that it waits for no other node.
    fn choose_nodes(
        &mut self,
        broker: &Broker<'_>,
        request: &Request,
        call: Call,
    ) -> Vec<BrokerId> {
        let is_removal = matches!(
            request.action,
            QueueAction::Purge | QueueAction::Delete { .. }
        );
        let is_first = !std::mem::take(&mut self.is_for_home);

        let mut nodes = Nodes::All.list(broker.cx);
        if is_removal
            && is_first
            && matches!(call, Call::CountWhole { .. })
            && let Some(value) = broker.cx.catalog.value(Kind::Home, request.name.as_str())
            && let Ok(home) = BrokerId::decode(value)
        {
            self.is_for_home = true;
            nodes.retain(|node| *node == home || *node == broker.cx.storage.broker_id());
        }
        nodes
    }

    /// Sends a call to the nodes, including this one. The responses add to the earlier counts.
    pub(super) fn begin(
        &mut self,
        broker: &mut Broker<'_>,
        id: u64,
        request: &Request,
        call: Call,
    ) {
        let queue = find(broker, &request.name);
        let queue_call = QueueCall {
            name: request.name.clone(),
            call,
            generation: queue.and_then(|queue| broker.topology.generation(queue)),
            intent: request.intent.clone(),
        };
        if call == Call::Purge {
            return self.begin_purge(broker, id, queue_call);
        }

        if matches!(call, Call::CountWhole { .. }) {
            self.counts = QueueCounts::default();
            self.counted_generation = queue_call.generation;
        }

        let (operation, scope) = operation_of(call, &request.action);
        self.call = call;
        self.sent_ms = broker.mono_ms();

        let nodes = self.choose_nodes(broker, request, call);
        self.coordinator = Coordinator::new(operation, scope, nodes.clone());
        self.calls = Gather::begin(broker.cx, id, Nodes::Only(&nodes), &queue_call);
    }

    /// Purges the queue's home, or else all nodes. Another node purges only what it has counted.
    ///
    /// The client gets an error for a node that falls silent, and the call can reach that node
    /// later. It must not remove what was sent or returned there meanwhile, so it has a deadline.
    fn begin_purge(&mut self, broker: &mut Broker<'_>, id: u64, mut queue_call: QueueCall) {
        let own = broker.cx.storage.broker_id();
        queue_call.generation = self.counted_generation.take().or(queue_call.generation);

        let home = self.home().map(|(node, _)| node);
        self.calls = Gather::default();
        for (&node, counts) in self.coordinator.parts() {
            let next_sequence = counts.next_sequence.unwrap_or(0);
            let is_purged = home.map_or(next_sequence > 0, |home| home == node);
            if node == own || !is_purged {
                continue;
            }

            // The node has waited for the slowest count, and the purge may be as slow as that.
            let now_ms = broker.mono_ms();
            let window_ms = PURGE_WINDOW_MS + 2 * (now_ms - self.sent_ms);
            self.purge_ends_ms = Some(now_ms + window_ms);

            queue_call.call = Call::PurgeCounted {
                next_sequence,
                deadline_ms: counts.clock_ms.saturating_add(window_ms),
            };
            self.calls.ask(broker.cx, id, node, &queue_call);
        }
        if home.is_none_or(|home| home == own) {
            queue_call.call = Call::Purge;
            self.calls.ask(broker.cx, id, own, &queue_call);
        }

        let nodes = Vec::from_iter(self.calls.awaited().iter().copied());
        self.call = Call::Purge;
        self.counts = QueueCounts::default();
        self.coordinator = Coordinator::new(Operation::Change, Scope::All, nodes);
    }

    /// Takes in a node's response. Returns whether it was the last.
    pub(super) fn on_response(
        &mut self,
        from: BrokerId,
        result: &Result<Bytes, CallError>,
    ) -> bool {
        let Some(gathered) = self.calls.collect(from, result) else {
            return false;
        };

        for node in gathered.missing {
            self.coordinator.record(node, NodeResult::Silent);
        }
        for (node, answer) in gathered.answers {
            let result = match answer {
                QueueAnswer::Counts(counts) => {
                    self.counts.add(counts);
                    NodeResult::Done(counts)
                }
                QueueAnswer::Refused if self.call.is_change() => NodeResult::Failed,
                // A node that has not counted may have consumers.
                QueueAnswer::Refused => NodeResult::Silent,
            };
            self.coordinator.record(node, result);
        }

        // What other nodes have ready is unconfirmed, and waits for the home.
        if let Some((_, counts)) = self.home() {
            self.counts.messages = counts.messages;
        }
        true
    }
}
