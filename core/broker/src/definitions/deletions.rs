//! Deletes a queue, topic or durable subscription from the cluster. Registry only.
//!
//! The log knows nothing of messages and consumers, so the deleting node asks the others first:
//!
//! 1. Every node counts its part, and may object.
//! 2. If the queue must be empty, every node counts again and seals its part against new messages.
//! 3. One command deletes the generation that was counted. Each node then evicts its part.
//! 4. Unless the queue had to be empty, every node reports what it has evicted.
//!
//! A conditional deletion passes over a silent node when that node's lease has ended, unless the
//! queue must be empty and the node has recorded messages of it at its shutdown. The other nodes
//! seal their parts to record that they agree, and what the silent node has becomes dead letters.
//!
//! A deletion that is forced on one node is conditional on the others, and passes over none of them.

use super::can_propose;
use super::final_counts::{MAX_COUNTS, digest};
use super::refusals::Failure;
use super::usage::{Obstacle, Request, Usage};
use bytes::Bytes;
use packhorse_catalog::{Command, Decision, Disposal, Key, Kind, Mode};
use packhorse_engine::command::{By, Reply, TopicReply};
use packhorse_engine::context::Context;
use packhorse_engine::coordinator::{self, Coordinator, NodeResult, Operation, Scope};
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::gather::{self, Call, Gather, Nodes};
use packhorse_engine::holdings::{self, Recorded};
use packhorse_engine::mail::{
    Answer, CallError, Deleter, Deletion, DeletionTerms, Inquiry, Service, UndoRecord,
};
use packhorse_engine::queues::QueueSet;
use packhorse_engine::topology::Topology;
use packhorse_lane::wire::Wire;
use packhorse_model::{BrokerId, QueueId, QueueKind, QueueName, SortedMap, SortedSet};
use packhorse_network::lanes::node_name;

/// How long a node may take to answer before it counts as silent.
const CALL_TIMEOUT_MS: u64 = 2_500;
const RETRY_MS: u64 = 100;
/// The token of calls whose response is not needed.
const NO_TASK: u64 = 0;

impl Call for Request {
    const SERVICE: Service = Service::Definitions;
    type Answer = Usage;

    fn timeout_ms(&self) -> u64 {
        CALL_TIMEOUT_MS
    }

    fn payload(&self) -> Vec<u8> {
        self.encode()
    }

    fn decode_answer(payload: &[u8]) -> Option<Usage> {
        Usage::decode(payload).ok()
    }
}

/// What the nodes were last asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DeletionPhase {
    Count,
    RollBack,
    Seal,
    Recount,
}

#[derive(Debug)]
struct Task {
    deletion: Deletion,
    key: Key,
    name: QueueName,
    /// In monotonic milliseconds.
    began_ms: u64,
    generation: u64,
    phase: DeletionPhase,
    calls: Gather<Request>,
    coordinator: Coordinator<BrokerId, Usage>,
    /// The [`digest`] of each subscription that the command deletes with its topic.
    subscriptions: Vec<u64>,
}

fn is_conditional(deletion: &Deletion) -> bool {
    deletion.if_unused || deletion.if_empty
}

/// Returns the coordinator for one attempt at a deletion.
fn coordinator_for(cx: &Context, deletion: &Deletion) -> Coordinator<BrokerId, Usage> {
    let force = !is_conditional(deletion) || deletion.forced_node.is_some();
    let scope = match (deletion.deleter, deletion.forced_node) {
        // No client waits for an automatic deletion, so it waits for the clients of a silent node.
        (Deleter::AutoDelete, _) => Scope::RecentlyLeased,
        (_, Some(node)) => Scope::Node(node),
        _ if force => Scope::Reachable,
        _ => Scope::Leased,
    };

    let mut members = Nodes::All.list(cx);
    members.sort_unstable();
    Coordinator::new(Operation::Delete { force }, scope, members)
}

impl Task {
    fn is_automatic(&self) -> bool {
        matches!(self.deletion.deleter, Deleter::AutoDelete)
    }

    /// Returns whether the deleter gets a count that can have changed since the first round.
    fn needs_recount(&self) -> bool {
        let gets_count = matches!(
            self.deletion.deleter,
            Deleter::Command(_) | Deleter::TopicCommand(_)
        );
        gets_count && (!self.deletion.if_empty || self.deletion.forced_node.is_some())
    }

    fn disposal(&self) -> Disposal {
        let has_silent = self.coordinator.has_silent();
        if self.is_automatic() {
            Disposal::Keep
        } else if self.deletion.if_empty || (self.deletion.if_unused && has_silent) {
            Disposal::DeadLetter
        } else {
            Disposal::Discard
        }
    }

    fn request(&self, inquiry: Inquiry) -> Request {
        Request {
            key: self.key.clone(),
            generation: self.generation,
            inquiry,
        }
    }

    /// Begins a round with the nodes that have answered so far, if they have an `inquiry`.
    fn ask(
        &mut self,
        cx: &mut Context,
        token: u64,
        phase: DeletionPhase,
        inquiry: impl Fn(DeletionTerms, &Usage) -> Option<Inquiry>,
    ) {
        self.phase = phase;
        for (&node, usage) in self.coordinator.parts() {
            if let Some(inquiry) = inquiry(self.deletion.terms(node), usage) {
                let request = self.request(inquiry);
                self.calls.ask(cx, token, node, &request);
            }
        }
    }

    /// Lets the sends go on that the nodes hold for this task.
    fn unseal(&mut self, cx: &mut Context, attempt: u64) {
        if std::mem::replace(&mut self.phase, DeletionPhase::Count) == DeletionPhase::Seal {
            let request = self.request(Inquiry::Unseal { attempt });
            for node in self.coordinator.nodes() {
                gather::send(cx, NO_TASK, node, &request);
            }
        }
    }

    fn has_objection_beyond_forced_node(&self) -> bool {
        let Some(forced) = self.deletion.forced_node else {
            return false;
        };

        let mut parts = self.coordinator.parts();
        parts.any(|(node, usage)| *node != forced && usage.obstacle.is_some())
    }

    /// Returns the most important objection, with the name of its node.
    fn objection(&self, cx: &Context) -> Option<(String, Usage)> {
        let objecting = self
            .coordinator
            .parts()
            .filter(|(_, usage)| usage.obstacle.is_some());
        let named = objecting.map(|(node, usage)| (node_name(cx, *node), *usage));
        named.min_by_key(|(node, usage)| (usage.obstacle, node.clone()))
    }
}

/// The deletions that this node is carrying out.
#[derive(Debug, Default)]
pub(super) struct Deletions {
    /// By the token of their calls, timer and command.
    tasks: SortedMap<u64, Task>,
    /// The queues that have a task for their automatic deletion.
    idle: SortedSet<QueueId>,
    last_token: u64,
}

/// Takes deletions through their rounds.
pub(super) struct DeletionDriver<'a> {
    pub(super) deletions: &'a mut Deletions,
    pub(super) cx: &'a mut Context,
    pub(super) topology: &'a Topology,
    pub(super) queues: &'a QueueSet,
}

impl DeletionDriver<'_> {
    /// Deletes a queue that is idle here, if it is so on all nodes. The queue asks again after each
    /// delay, so a failure needs no retry.
    pub(super) fn on_idle(&mut self, queue: QueueId) {
        if can_propose(self.cx) && self.deletions.idle.insert(queue) {
            self.begin(Deletion {
                if_unused: true,
                ..Deletion::new(queue, Deleter::AutoDelete)
            });
        }
    }

    pub(super) fn begin(&mut self, deletion: Deletion) {
        let queue = self.topology.directory().by_id(deletion.queue);
        let (Some(queue), Some(key)) = (queue, self.topology.key_of(deletion.queue)) else {
            return self.answer(&deletion, "", Err(Failure::Missing));
        };

        let task = Task {
            coordinator: coordinator_for(self.cx, &deletion),
            deletion,
            key,
            name: queue.name.clone(),
            began_ms: self.cx.now.mono_ms(),
            generation: 0,
            phase: DeletionPhase::Count,
            calls: Gather::default(),
            subscriptions: Vec::new(),
        };
        self.deletions.last_token += 1;
        self.count(self.deletions.last_token, task);
    }

    pub(super) fn on_timer(&mut self, token: u64) {
        if let Some(task) = self.deletions.tasks.remove(&token) {
            self.count(token, task);
        }
    }

    /// Begins an attempt.
    fn count(&mut self, token: u64, mut task: Task) {
        let id = task.deletion.queue;
        if self.topology.key_of(id).is_none() {
            return self.fail(token, task, Failure::Missing);
        }
        if self.cx.mode() == Mode::Upgrading {
            return self.give_up(token, task, "the cluster's upgrade is incomplete");
        }
        if !self.cx.is_current() {
            let why = "this node has not caught up with its cluster";
            if !self.cx.may_await_read_lease() {
                return self.give_up(token, task, why);
            }
            return self.retry(token, task, why);
        }
        let Some(generation) = self.topology.generation(id) else {
            return self.retry(token, task, "the cluster has not registered it yet");
        };

        task.generation = generation;
        task.phase = DeletionPhase::Count;
        task.coordinator = coordinator_for(self.cx, &task.deletion);

        task.calls = Gather::default();
        for node in task.coordinator.nodes() {
            let request = task.request(Inquiry::Count(task.deletion.terms(node)));
            task.calls.ask(self.cx, token, node, &request);
        }
        self.deletions.tasks.insert(token, task);
    }

    pub(super) fn on_response(
        &mut self,
        token: u64,
        from: BrokerId,
        result: &Result<Bytes, CallError>,
    ) {
        let Some(mut task) = self.deletions.tasks.remove(&token) else {
            return;
        };

        let Some(gathered) = task.calls.collect(from, result) else {
            self.deletions.tasks.insert(token, task);
            return;
        };
        for (node, usage) in gathered.answers {
            task.coordinator.record(node, NodeResult::Done(usage));
        }
        // A node that misses the recount keeps its first count.
        if task.phase != DeletionPhase::Recount {
            for node in gathered.missing {
                task.coordinator.record(node, NodeResult::Silent);
            }
        }

        if task.phase == DeletionPhase::Recount {
            self.succeed(&task);
        } else if task.phase == DeletionPhase::RollBack {
            self.count(token, task);
        } else if let Some((node, usage)) = task.objection(self.cx) {
            self.on_objection(token, task, node, usage);
        } else {
            self.on_agreement(token, task);
        }
    }

    fn on_objection(&mut self, token: u64, mut task: Task, node: String, usage: Usage) {
        if task.has_objection_beyond_forced_node() {
            self.fail(token, task, Failure::MayBeInUse);
        } else if usage.is_in_doubt()
            && let Some(By { who, reason }) = task.deletion.by.take()
        {
            let inquiry = Inquiry::RollBack { who, reason };
            task.ask(self.cx, token, DeletionPhase::RollBack, |_, usage| {
                usage.is_in_doubt().then(|| inquiry.clone())
            });
            self.deletions.tasks.insert(token, task);
        } else {
            self.fail(token, task, Failure::Objection(node, usage));
        }
    }

    fn on_agreement(&mut self, token: u64, mut task: Task) {
        let decision = task.coordinator.decide_by_leases(self.cx);
        match decision {
            coordinator::Decision::Proceed => {}
            coordinator::Decision::Incomplete(node) => {
                let why = format!(
                    "node {} does not answer, and may be using it",
                    node_name(self.cx, node)
                );
                return self.retry(token, task, &why);
            }
            coordinator::Decision::PurgeInstead(_) => {
                return self.fail(token, task, Failure::MayBeInUse);
            }
        }

        if task.deletion.if_empty && task.deletion.forced_node.is_none() {
            for node in Vec::from_iter(task.coordinator.silent().copied()) {
                let name = node_name(self.cx, node);
                match holdings::find(self.cx, node, &task.key, task.generation) {
                    Recorded::Nothing => {}
                    Recorded::Messages(messages) => {
                        let usage = Usage {
                            messages,
                            obstacle: Some(Obstacle::NotEmpty),
                            ..Usage::default()
                        };
                        return self.fail(token, task, Failure::Objection(name, usage));
                    }
                    Recorded::Incomplete => {
                        let why = format!("node {name} is down and may hold its messages");
                        return self.give_up(token, task, &why);
                    }
                }
            }
        }

        if task.phase == DeletionPhase::Count && task.disposal() == Disposal::DeadLetter {
            task.ask(self.cx, token, DeletionPhase::Seal, |terms, usage| {
                Some(Inquiry::Seal {
                    terms,
                    attempt: token,
                    arrivals: usage.arrivals,
                })
            });
        } else {
            let command = self.command(&mut task);
            self.cx.propose(Service::Definitions, token, command);
        }
        self.deletions.tasks.insert(token, task);
    }

    fn command(&self, task: &mut Task) -> Command {
        let mut subscriptions = Vec::new();
        let delete = |mut command: Command, id, key: &Key, generation| {
            if let Some(undo) = self
                .topology
                .undo_record(self.cx, id, &task.deletion.intent)
            {
                command = command.put(
                    Kind::Undo,
                    &UndoRecord::record_name(key, generation),
                    undo.encode(),
                );
            }
            command
                .if_generation(key.kind, &key.name, generation)
                .delete(key.kind, &key.name, task.disposal())
        };
        let mut command = delete(
            Command::new(),
            task.deletion.queue,
            &task.key,
            task.generation,
        );
        command
            .conditions
            .extend_from_slice(&task.deletion.conditions);
        command.conditions.extend(task.coordinator.conditions());

        if !is_conditional(&task.deletion) && task.deletion.queue.kind() == QueueKind::Topic {
            for id in self.queues.topics().exact_subscriptions(&task.name) {
                if let Some(key) = self.topology.key_of(id)
                    && let Some(generation) = self.topology.generation(id)
                {
                    command = delete(command, id, &key, generation);
                    subscriptions.push(digest(&key, generation));
                }
            }
        }

        // No node remembers more, and a call has a limited size.
        subscriptions.truncate(MAX_COUNTS);
        task.subscriptions = subscriptions;
        command
    }

    pub(super) fn on_decided(&mut self, token: u64, decision: Decision) {
        let Some(task) = self.deletions.tasks.remove(&token) else {
            return;
        };

        match decision {
            Decision::Acknowledged { behind } if task.needs_recount() => {
                self.recount(token, task, &behind)
            }
            Decision::Acknowledged { .. } => self.succeed(&task),
            Decision::Rejected(condition) if task.deletion.conditions.contains(&condition) => {
                self.fail(token, task, Failure::Changed)
            }
            Decision::Rejected(_) if self.topology.key_of(task.deletion.queue).is_none() => {
                self.fail(token, task, Failure::Missing)
            }
            Decision::Rejected(_) => self.retry(token, task, "the cluster keeps changing"),
            Decision::Unavailable(why) => self.fail(token, task, Failure::Unavailable(why.into())),
        }
    }

    /// Asks the nodes that have applied the deletion what it has removed.
    fn recount(&mut self, token: u64, mut task: Task, behind: &[String]) {
        let mut nodes = vec![self.cx.storage.broker_id()];
        for (node, member) in self.cx.members.others.iter() {
            // A replacement has the name of its lost predecessor, which is always behind.
            let is_behind = behind.contains(&member.name)
                && !self.cx.log.may_be_current(*node, self.cx.now.mono_ms());
            if member.path.is_some() && !is_behind {
                nodes.push(*node);
            }
        }

        let inquiry = Inquiry::Recount {
            rules: task.deletion.rules(),
            subscriptions: std::mem::take(&mut task.subscriptions),
        };
        task.phase = DeletionPhase::Recount;
        task.calls = Gather::begin(self.cx, token, Nodes::Only(&nodes), &task.request(inquiry));
        self.deletions.tasks.insert(token, task);
    }

    fn succeed(&mut self, task: &Task) {
        let messages = task.coordinator.messages();
        self.answer(&task.deletion, task.name.as_str(), Ok(messages));
    }

    fn retry(&mut self, token: u64, mut task: Task, why: &str) {
        let at_ms = self.cx.now.mono_ms() + RETRY_MS;
        if at_ms > task.began_ms + self.cx.request_timeout_ms() || task.is_automatic() {
            return self.give_up(token, task, why);
        }

        task.unseal(self.cx, token);
        self.cx.set_timer(Service::Definitions, token, Some(at_ms));
        self.deletions.tasks.insert(token, task);
    }

    fn give_up(&mut self, token: u64, task: Task, why: &str) {
        let kind = task.deletion.queue.kind();
        let text = format!(
            "{kind} \"{}\" was not deleted: {why}; try again later",
            task.name
        );
        self.fail(
            token,
            task,
            Failure::Unavailable(Error::new(ErrorKind::NotJoined, text)),
        );
    }

    fn fail(&mut self, token: u64, mut task: Task, failure: Failure) {
        task.unseal(self.cx, token);
        self.answer(&task.deletion, task.name.as_str(), Err(failure));
    }

    /// Tells the deleter how many messages were deleted, or why nothing was.
    fn answer(&mut self, deletion: &Deletion, name: &str, result: Result<u64, Failure>) {
        let outbox = &mut self.cx.outbox;
        match (deletion.deleter, result) {
            (Deleter::Command(id), Ok(messages)) => outbox.reply(id, Reply::Deleted { messages }),
            (Deleter::TopicCommand(id), Ok(messages)) => outbox.reply(
                id,
                Reply::Topics(TopicReply::Deleted(name.into(), messages)),
            ),
            (Deleter::Command(id) | Deleter::TopicCommand(id), Err(failure)) => {
                outbox.reply(id, Reply::Refused(failure.into_refusal(deletion, name)))
            }

            (Deleter::Client(receipt), result) => {
                let kind = deletion.queue.kind();
                let answer = match result
                    .err()
                    .and_then(|failure| failure.into_error(kind, name))
                {
                    Some(error) => receipt.refusal(error),
                    None => Answer::Settled { tag: receipt.tag },
                };
                outbox.answer(receipt.link, answer);
            }
            (Deleter::AutoDelete, result) => {
                self.deletions.idle.remove(&deletion.queue);
                if result.is_ok() {
                    outbox.info(format!(
                        "queue \"{name}\" is unused and has auto_delete set"
                    ));
                }
            }
        }
    }
}
