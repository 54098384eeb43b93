//! The life cycle of the queues of AMQP 0-9-1.
//!
//! The tasks for one name run one at a time, so that a declaration never confirms a queue that is
//! about to be deleted. Messages and consumers can be on any node, so a task asks every node for
//! its counts of them ([`QueueCounts`]).

mod adoption;
mod broadcast;
mod consumers;
mod creation;
mod exchanges;
mod lock_wait;
mod owners;
mod quorum_warnings;
mod records;
mod removal;
mod request;
mod step;
mod task;
mod usage;
mod waits;

use super::DECLARATION_COMMANDS;
use super::host_connections::HostConnections;
use super::leases::Leases;
use super::route_removals::{self, Removal, RouteRemovals};
use crate::links::Broker;
use broadcast::Call;
use consumers::Admissions;
use exchanges::change_exchange;
use owners::Owners;
use packhorse_catalog::{ConsumerState, Holder, Kind, Lease, Mode, stable_hash};
use packhorse_engine::command::{Command, MessageReply, RefusalKind, Reply, RoutingReply};
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::mail::{
    AgentMail, Answer, Body, Caller, CommandStep, Declaration, ExchangeChange, LanesMail,
    LetterProbe, LinkRef, LinksMail, Principal, QueueAction, QueueCounts, REGISTRY, RemovalIntent,
    ReplayMail, Requester, Service, ServiceEvent,
};
use packhorse_engine::storage::Due;
use packhorse_engine::topology::ExchangeEditor;
use packhorse_lane::wire::Wire;
use packhorse_model::{
    Address, QueueId, QueueKind, QueueName, ShardId, SortedMap, SortedSet, is_system_queue,
};
use quorum_warnings::QuorumWarnings;
use request::Request;
use std::collections::VecDeque;
use step::Step;
use task::Task;
use waits::Waits;

/// How long a broker that has been in a cluster waits after its start before it examines its
/// queues. By then it knows whether it is a node again.
const START_DELAY_MS: u64 = 3_000;
const START_TIMER: u64 = 1;
const RETRY_TIMER: u64 = 3;
const RETRY_MS: u64 = 1_000;
/// Maximum queues whose `x-expires` is examined in one turn.
const EXPIRIES_PER_TURN: usize = 256;

/// A node's count of a whole queue, which waits for the queue's gathering.
struct PendingCount {
    caller: Caller,
    queue: QueueId,
    counts: QueueCounts,
    precedes_purge: bool,
}

#[derive(Default)]
pub(super) struct Declarations {
    leases: Leases,
    waits: Waits,
    pub(super) connections: HostConnections,
    removals: RouteRemovals,
    tasks: SortedMap<u64, Task>,
    /// The ids of the tasks for each queue name, in order. Only the first of each name is running.
    order: SortedSet<(QueueName, u64)>,
    /// The purges and deletions that nodes have asked of this one.
    changes: SortedMap<u64, (Caller, QueueId)>,
    pending_counts: SortedMap<u64, PendingCount>,
    owners: Owners,
    admissions: Admissions,
    quorum_warnings: QuorumWarnings,
    /// The runs of the nodes that had a lease at the log's last news.
    runs: Vec<Holder>,
    /// The ids of the tasks that delete an exclusive or auto-delete queue after its last use.
    cleanups: SortedSet<u64>,
    /// The connections that wait for the cleanups below an id, oldest first.
    awaiting_cleanups: VecDeque<(u64, LinkRef)>,
    /// The cleanups that wait for a prepared transaction, the log or an unreachable node.
    postponed: SortedMap<QueueName, Task>,
    last_id: u64,
}

fn editor<'a>(broker: &'a mut Broker<'_>) -> ExchangeEditor<'a> {
    ExchangeEditor {
        cx: broker.cx,
        topology: broker.topology,
    }
}

/// Returns the queue of this name, unless it is transient or belongs to the broker.
fn find(broker: &Broker<'_>, name: &QueueName) -> Option<QueueId> {
    let id = broker.topology.directory().by_name(name.as_str())?.id;
    let is_ordinary =
        id.kind() == QueueKind::Queue && !id.is_transient() && !is_system_queue(name.as_str());
    is_ordinary.then_some(id)
}

/// Returns whether a queue is auto-delete, and does not end with a connection.
fn is_shared_auto_delete(broker: &Broker<'_>, name: &QueueName) -> bool {
    let declared = broker.topology.exchanges().queues().get(name.as_str());
    declared.is_some_and(|queue| queue.auto_delete && queue.owner.is_none())
}

fn is_clustered(broker: &Broker<'_>) -> bool {
    broker.cx.mode() != Mode::Single
}

/// Returns the id of a caller's gathering. A node runs one task at a time for each queue.
fn gathering_of(caller: Caller) -> u64 {
    stable_hash(&caller.node.0)
}

fn send_to_queue(broker: &mut Broker<'_>, queue: QueueId, mail: Body) {
    let owner = broker.cx.outbox.owner(queue);
    broker.cx.outbox.send(owner, mail);
}

fn end_gathering(broker: &mut Broker<'_>, caller: Caller, queue: QueueId) {
    let mail = LanesMail::EndGathering(queue, gathering_of(caller));
    send_to_queue(broker, queue, Body::Lanes(mail));
}

/// Returns the mail with a request's result.
fn answer(to: Requester, result: Result<QueueCounts, Error>) -> Due {
    let (shard, mail) = match to {
        Requester::Link(link) => (
            link.shard,
            Body::Links(LinksMail::Declared(link, result.into())),
        ),
        Requester::Command(id) => {
            let reply = match result {
                Ok(_) => Reply::Routing(RoutingReply::Done),
                Err(error) => Reply::Refused(error.into()),
            };
            (REGISTRY, CommandStep::Reply(reply).of(id))
        }
    };

    Due::mail(shard, mail)
}

/// Returns the mail that reports the success of a request without counts.
fn success(link: LinkRef) -> Due {
    answer(Requester::Link(link), Ok(QueueCounts::default()))
}

impl Declarations {
    pub(super) fn len(&self) -> usize {
        self.tasks.len()
            + self.changes.len()
            + self.pending_counts.len()
            + self.connections.len()
            + self.removals.len()
            + self.owners.len()
            + self.admissions.len()
    }

    pub(super) fn on_recovered(&mut self, broker: &mut Broker<'_>) {
        if !broker.cx.has_catalog() {
            self.start(broker);
        } else if !broker.topology.exchanges().queues().is_empty() {
            broker.cx.set_timer(
                Service::Declarations,
                START_TIMER,
                Some(broker.mono_ms() + START_DELAY_MS),
            );
        }
    }

    /// Resumes the leases after a restart, lets the queues that have lost their consumers wait, and
    /// deletes the exclusive queues of the previous run.
    fn start(&mut self, broker: &mut Broker<'_>) {
        if broker.cx.shard() != REGISTRY {
            return;
        }

        // The users may have been edited while the broker was stopped.
        broker.topology.record_rights_of_declarers(broker.cx);

        let declared = broker.topology.exchanges().queues().keys();
        let names: Vec<_> = declared.flat_map(|name| QueueName::new(name)).collect();
        for name in names {
            self.leases.follow(broker, &name);
            self.quorum_warnings.check(broker, &name);

            // A single broker knows at once that the queue has no consumer.
            if !is_clustered(broker) {
                self.check_consumers(broker, name.clone());
            }
            self.add(broker, Task::of_broker(name, QueueAction::Release(None)));
        }

        self.leases.on_start();
        if is_clustered(broker) {
            self.check_all_consumers(broker);
        }
    }

    /// Adds the task for a client's or an operator's request about a queue.
    pub(super) fn on_command(
        &mut self,
        broker: &mut Broker<'_>,
        id: u64,
        intent: RemovalIntent,
        name: QueueName,
        action: QueueAction,
    ) {
        let request = Request::of_client(Requester::Command(id), intent.user.clone(), name, action);
        self.add_request(broker, Task::new(Request { intent, ..request }));
    }

    fn add_request(&mut self, broker: &mut Broker<'_>, task: Task) {
        if let QueueAction::Consume(pending_consumer) = task.request.action
            && let Some(Requester::Link(link)) = task.request.client
        {
            self.admissions
                .insert(pending_consumer.key, link, task.request.name.clone());
        }

        if let QueueAction::Declare(new, _) = &task.request.action {
            if let Some(Requester::Link(link)) = task.request.client
                && new.owner.is_some()
            {
                self.owners.insert(link);
            }

            // An exclusive queue from before a restart may still have the name. Release it first.
            self.add(
                broker,
                Task::of_broker(task.request.name.clone(), QueueAction::Release(None)),
            );
        }

        self.add(broker, task)
    }

    pub(super) fn on_request(
        &mut self,
        broker: &mut Broker<'_>,
        link: LinkRef,
        user: Principal,
        request: Declaration,
    ) {
        let from = Requester::Link(link);
        match request {
            Declaration::Queue(name, action) => self.add_request(
                broker,
                Task::new(Request::of_client(from, user, name, action)),
            ),
            Declaration::ServerNamed(name, action) => {
                let mut task = Task::new(Request::of_client(from, user, name, action));
                task.request.is_server_named = true;
                self.add_request(broker, task);
            }

            Declaration::Enter(prefix) => {
                let result = self.connections.enter(broker, link, &user, prefix);
                let result = result.map(|()| QueueCounts::default());
                answer(from, result).send(&mut broker.cx.outbox);
            }
            Declaration::Leave(prefix) => {
                // Only a shutdown ends an owner without a release.
                self.owners.dismiss(broker, link);
                self.owners.remove(link);
                self.connections.leave(link, &prefix);
            }

            Declaration::Release(reason) => {
                // A node that is being removed has closed its clients.
                if broker.cx.is_involuntary(reason) || broker.is_closed_to_clients() {
                    self.owners.dismiss(broker, link);
                }

                self.owners.remove(link);
                self.release_exclusive_queues(broker, link);
                self.await_cleanups(broker, link);
            }
            Declaration::Dismiss => self.owners.dismiss(broker, link),
            Declaration::Withdraw(consumer) => {
                // The queue may count as consumed, although the consumer's link has never opened.
                if let Some(name) = self.admissions.remove(broker.cx, consumer)
                    && waits::state_of(broker, &name) == Some(ConsumerState::Active)
                {
                    self.waits.schedule_check(broker.cx, name);
                }
            }
            Declaration::AwaitCollection => self.await_cleanups(broker, link),

            Declaration::Exchange(
                change @ (ExchangeChange::Unbind(_) | ExchangeChange::Delete { .. }),
            ) => self.removals.add(broker, Removal { link, user, change }),
            Declaration::Exchange(change) => change_exchange(broker, link, user, change),
        }
    }

    /// Deletes the exclusive queues of a closing connection, including any that it is still
    /// declaring.
    fn release_exclusive_queues(&mut self, broker: &mut Broker<'_>, link: LinkRef) {
        let from = Requester::Link(link);
        let declaring = self
            .tasks
            .values()
            .filter(|task| task.request.client == Some(from))
            .map(|task| task.request.name.clone());
        let owned = broker
            .topology
            .exchanges()
            .owned_by(link.connection.0)
            .flat_map(QueueName::new);
        for name in Vec::from_iter(owned.chain(declaring)) {
            let mut task = Task::of_broker(name, QueueAction::Release(Some(link.connection.0)));
            if link.shard != REGISTRY {
                task.removal.closed_on = Some(link.shard);
            }
            self.add(broker, task);
        }
    }

    /// Answers a connection once its next request cannot overtake the running cleanups. On a single
    /// broker, the order of tasks ensures that already.
    fn await_cleanups(&mut self, broker: &mut Broker<'_>, link: LinkRef) {
        if !is_clustered(broker) {
            return broker.cx.when_durable(success(link));
        }

        let limit = self.next_id();
        self.awaiting_cleanups.push_back((limit, link));
        self.report_cleanups(broker);
    }

    fn report_cleanups(&mut self, broker: &mut Broker<'_>) {
        let oldest = self.cleanups.first().copied().unwrap_or(u64::MAX);
        while let Some((_, link)) = self
            .awaiting_cleanups
            .pop_front_if(|(limit, _)| *limit < oldest)
        {
            broker.cx.when_replicated(success(link));
        }
    }

    /// Follows a change of a queue's declaration.
    pub(super) fn on_redeclared(&mut self, broker: &mut Broker<'_>, name: &QueueName) {
        self.leases.follow(broker, name);
        self.quorum_warnings.check(broker, name);
        self.follow_consumer_state(broker, name);

        // An evicted queue loses its declaration together with its name.
        if let Some(id) = self.first_of(name)
            && self.tasks[&id].removal.evicted.is_some()
        {
            broker.cx.set_timer(Service::Declarations, id, None);
            self.resume(broker, id);
        }

        // A claim whose outcome was unknown can take effect after its connection has closed.
        if is_clustered(broker)
            && let Some(connection) = owners::local_owner(broker, name.as_str())
            && !self.owners.contains(connection)
        {
            self.add(
                broker,
                Task::of_broker(name.clone(), QueueAction::Release(Some(connection))),
            );
        }
    }

    pub(super) fn on_letter_probe(&mut self, broker: &mut Broker<'_>, probe: LetterProbe) {
        if let Some(Removal { link, user, change }) = self.removals.on_probe(broker, probe) {
            change_exchange(broker, link, user, change);
        }
    }

    pub(super) fn on_used(&mut self, broker: &mut Broker<'_>, queue: QueueId) {
        if let Some(Address::Queue(name)) = broker.topology.address_of(queue) {
            self.leases.renew(broker, &name);
        }
    }

    /// Deletes the queues whose lease has run out, and ends the other waits that are over.
    fn on_lease_timer(&mut self, broker: &mut Broker<'_>) {
        for name in self.leases.take_due(broker, EXPIRIES_PER_TURN) {
            if self.first_of(&name).is_some() {
                continue;
            }

            if self.leases.has_run_out(broker, &name) {
                let task = Task::if_unused(broker, name, QueueAction::Expire);
                self.add(broker, task);
            } else {
                // The queue's `x-expires` is longer than the wait, so its limits apply again.
                self.leases.mark_interrupted(&name);
                self.record(broker, name, ConsumerState::Absent);
            }
        }
    }

    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        DECLARATION_COMMANDS + self.last_id
    }

    fn first_of(&self, name: &QueueName) -> Option<u64> {
        self.order
            .range((name.clone(), 0)..=(name.clone(), u64::MAX))
            .next()
            .map(|(_, id)| *id)
    }

    /// Adds a task, and begins it unless another one for its name is running.
    fn add(&mut self, broker: &mut Broker<'_>, task: Task) {
        let id = self.next_id();
        let is_first = self.first_of(&task.request.name).is_none();
        if task.request.is_cleanup() {
            self.cleanups.insert(id);
        }

        self.order.insert((task.request.name.clone(), id));
        self.tasks.insert(id, task);
        if is_first {
            self.resume(broker, id);
        }
    }

    /// Begins a task, or begins it again after a wait.
    pub(super) fn resume(&mut self, broker: &mut Broker<'_>, id: u64) {
        self.advance(broker, id, Ok(Step::Begin));
    }

    /// Takes steps until one waits. When the task ends, the next one for its name begins.
    fn advance(&mut self, broker: &mut Broker<'_>, mut id: u64, mut step: Result<Step, Error>) {
        while let Some(task) = self.tasks.get_mut(&id) {
            match step {
                Ok(Step::Begin) => {
                    step = task.begin(
                        broker,
                        &mut self.leases,
                        &self.owners,
                        &mut self.admissions,
                        id,
                    )
                }
                Ok(Step::Wait(wait)) => return task.wait(broker, id, wait),
                Ok(Step::Done) | Err(_) => {
                    let Some(next) = self.finish(broker, id, step.map(drop)) else {
                        return;
                    };
                    id = next;
                    step = Ok(Step::Begin);
                }
            }
        }
    }

    /// Ends a task, and returns the next one for its name.
    fn finish(
        &mut self,
        broker: &mut Broker<'_>,
        id: u64,
        result: Result<(), Error>,
    ) -> Option<u64> {
        let task = self.tasks.remove(&id)?;
        self.order.remove(&(task.request.name.clone(), id));
        let next = self.first_of(&task.request.name);
        if self.cleanups.remove(&id) {
            self.report_cleanups(broker);
        }

        match (&task.request.action, &result) {
            (QueueAction::Release(_), Err(_)) => {
                // Nobody could receive the messages that are routed to the queue meanwhile.
                if !is_clustered(broker) {
                    editor(broker).unbind_queue(task.request.name.as_str());
                }
                self.postpone(broker, task);
            }
            // The queue may have stayed for a consumer on an unreachable node, which can end with
            // that node. It then waits, because a retry would discard what arrives until then.
            (QueueAction::Collect, _)
                if waits::state_of(broker, &task.request.name) == Some(ConsumerState::Active) =>
            {
                self.waits.schedule_check(broker.cx, task.request.name)
            }
            (QueueAction::Collect, Err(error))
                if error.kind == ErrorKind::NotJoined
                    && waits::state_of(broker, &task.request.name)
                        != Some(ConsumerState::Awaited) =>
            {
                self.postpone(broker, task)
            }
            (&QueueAction::Record(state), Err(_)) => {
                self.retry_record(broker.cx, task.request.name, state)
            }
            // The consumer that the declaration has announced may fail to open.
            (QueueAction::Declare(new, _), Ok(()))
                if new.consumer_state() == ConsumerState::Active =>
            {
                self.waits
                    .schedule_check(broker.cx, task.request.name.clone());
                task.reply(broker, result)
            }
            (_, Ok(())) if task.has_unrecorded_use => {
                self.retry_record(broker.cx, task.request.name.clone(), ConsumerState::Absent);
                task.reply(broker, result)
            }
            _ => task.reply(broker, result),
        }
        next
    }

    fn postpone(&mut self, broker: &mut Broker<'_>, task: Task) {
        if self.postponed.is_empty() {
            let due_ms = broker.mono_ms() + RETRY_MS;
            broker
                .cx
                .set_timer(Service::Declarations, RETRY_TIMER, Some(due_ms));
        }

        // `Release` deletes the queue even if it has consumers, so an automatic deletion
        // (`Collect`) must not replace it.
        let is_release = |task: &Task| matches!(task.request.action, QueueAction::Release(_));
        if is_release(&task)
            || !self
                .postponed
                .get(&task.request.name)
                .is_some_and(is_release)
        {
            self.postponed.insert(task.request.name.clone(), task);
        }
    }

    fn retry_postponed(&mut self, broker: &mut Broker<'_>) {
        for task in std::mem::take(&mut self.postponed).into_values() {
            self.add(broker, task);
        }
    }

    /// Passes a task's marker from a closed connection's shard to the queue's shard, and back to
    /// the registry. Mail keeps its order between two shards, so the queue has then handled all of
    /// the connection's mail.
    pub(super) fn on_trail(&mut self, broker: &mut Broker<'_>, task: u64, next: Option<ShardId>) {
        if next.is_some() || broker.cx.shard() != REGISTRY {
            return broker.cx.outbox.send(
                next.unwrap_or(REGISTRY),
                AgentMail::Trail { task, next: None }.into(),
            );
        }

        self.resume(broker, task);
    }

    /// Begins a task again after its queue was created. Something else may have created the queue
    /// first, so the declaration must be compared with it.
    pub(super) fn on_created(&mut self, broker: &mut Broker<'_>, answer: Answer) {
        match answer {
            Answer::Settled { tag } => self.resume(broker, tag),
            Answer::Rejected { tag, error } => self.advance(broker, tag, Err(error)),
            _ => {}
        }
    }

    /// Ends the task that has run a command, or answers the node that has asked for it. An empty
    /// response is a refusal.
    pub(super) fn on_reply(&mut self, broker: &mut Broker<'_>, id: u64, reply: Reply) {
        if let Some(task) = self.tasks.get_mut(&id) {
            let step = task.on_deleted(reply);
            return self.advance(broker, id, step);
        }

        if let Some(mut pending) = self.pending_counts.remove(&id) {
            if let Reply::Messages(MessageReply::Placement { placement, .. }) = reply {
                pending.counts.placement = Some(placement);
            }

            let count = AgentMail::Count(pending.caller, pending.queue, pending.counts);
            send_to_queue(broker, pending.queue, count.into());
            if !pending.precedes_purge {
                end_gathering(broker, pending.caller, pending.queue);
            }
            return;
        }

        let response = match reply {
            Reply::Purged { messages } => QueueCounts {
                messages,
                ..QueueCounts::default()
            }
            .encode(),
            Reply::Refused(refusal) if refusal.kind != RefusalKind::NotFound => Vec::new(),
            _ => QueueCounts::default().encode(),
        };
        if let Some((caller, queue)) = self.changes.remove(&id) {
            end_gathering(broker, caller, queue);
            broker.cx.respond(caller, response);
        }
    }

    /// Counts, purges or deletes this node's part of a queue for the calling node.
    fn on_call(&mut self, broker: &mut Broker<'_>, caller: Caller, mut payload: &[u8]) {
        let Ok(((name, call), generation)) = <((QueueName, Call), Option<u64>)>::get(&mut payload)
        else {
            return broker.cx.respond(caller, Vec::new());
        };

        let Some(queue) = find(broker, &name) else {
            return broker.cx.respond(caller, QueueCounts::absent().encode());
        };

        // A late purge must not reach a successor.
        let local_generation = broker.topology.generation(queue);
        let is_other_generation = generation
            .zip(local_generation)
            .is_some_and(|(named, local)| named != local);
        if call.is_purge() && is_other_generation {
            return broker.cx.respond(caller, QueueCounts::default().encode());
        }

        // Another node's call can arrive late, so its purge must name the messages.
        if call == Call::Purge && caller.node != broker.env().id {
            return broker.cx.respond(caller, Vec::new());
        }

        if let Call::PurgeCounted { deadline_ms, .. } = call
            && broker.mono_ms() >= deadline_ms
        {
            return broker.cx.respond(caller, Vec::new());
        }

        let mut counts = QueueCounts {
            is_recent: !self.leases.has_run_out(broker, &name),
            has_sole_consumer: self.admissions.has_exclusive(queue),
            // The sequence numbers of another generation must not limit a purge.
            next_sequence: is_other_generation.then_some(0),
            clock_ms: broker.mono_ms(),
            is_interrupted: self.leases.was_interrupted(broker, &name),
            ..QueueCounts::default()
        };
        let address = Address::Queue(name.clone()).qualified();
        let command = match call {
            Call::Count | Call::CountUsers | Call::CountRivals => {
                let expects_consumer = match call {
                    Call::CountUsers => self.is_being_touched(&name),
                    Call::CountRivals => self.admissions.has_admitted(queue),
                    _ => false,
                };
                counts.consumers = expects_consumer.into();

                let mail = AgentMail::Count(caller, queue, counts);
                return send_to_queue(broker, queue, mail.into());
            }
            Call::CountWhole { precedes_purge } => {
                let command = self.next_id();
                let pending = PendingCount {
                    caller,
                    queue,
                    counts,
                    precedes_purge,
                };
                self.pending_counts.insert(command, pending);

                let id = gathering_of(caller);
                let mail = LanesMail::Gather {
                    command,
                    queue,
                    id,
                    only_counts: !precedes_purge,
                };
                return send_to_queue(broker, queue, Body::Lanes(mail));
            }
            Call::FindOwner => {
                let owner = owners::local_owner(broker, name.as_str());
                counts.consumers = owner
                    .is_some_and(|owner| self.owners.contains(owner))
                    .into();
                return broker.cx.respond(caller, counts.encode());
            }
            Call::Purge | Call::PurgeCounted { .. } => Command::QueuePurge {
                name: address,
                by: None,
            },
            // In a cluster, only the log deletes a queue.
            Call::Delete { .. } if is_clustered(broker) => {
                return broker.cx.respond(caller, counts.encode());
            }
            Call::Delete { force } => Command::QueueDelete {
                name: address,
                force,
                by: None,
            },
        };

        let id = self.next_id();
        self.changes.insert(id, (caller, queue));

        let mut intent = RemovalIntent::get_trailing(&broker.cx.access, payload);
        if let Call::PurgeCounted { next_sequence, .. } = call {
            intent.get_or_insert_default().limits.keeps_from = Some(next_sequence);
        }
        let mail = match intent {
            Some(intent) => ReplayMail::Remove(id, intent, command).into(),
            None => CommandStep::Run(command).of(id),
        };
        broker.cx.outbox.post(mail);
    }

    /// Returns whether a client's use of a queue may be in the log, but has not been answered yet.
    fn is_being_touched(&self, name: &QueueName) -> bool {
        self.first_of(name)
            .is_some_and(|id| self.tasks[&id].has_proposed_use())
    }

    /// Notices that a run of a node has ended, and with it the uses of queues that only it knew.
    fn follow_runs(&mut self, broker: &mut Broker<'_>) {
        let state = broker.cx.catalog.state();
        let mut runs = Vec::new();
        for (node, _) in state.members() {
            if let Some(known) = state.node(node)
                && known.lease != Lease::None
            {
                runs.push(Holder {
                    node,
                    run: known.run,
                });
            }
        }

        if !self.runs.iter().all(|run| runs.contains(run)) {
            self.leases.interrupt_all(broker);
            self.check_all_consumers(broker);
        }
        self.runs = runs;
    }

    pub(super) fn serve(&mut self, broker: &mut Broker<'_>, event: ServiceEvent) {
        match event {
            ServiceEvent::Timer(START_TIMER) => self.start(broker),
            ServiceEvent::Timer(route_removals::TIMER) => self.removals.on_timer(broker),
            ServiceEvent::Timer(RETRY_TIMER) => self.retry_postponed(broker),
            ServiceEvent::Timer(waits::TIMER) => self.on_check_timer(broker),
            ServiceEvent::Timer(id @ DECLARATION_COMMANDS..) => self.resume(broker, id),
            ServiceEvent::Timer(_) => self.on_lease_timer(broker),
            ServiceEvent::Request(caller, payload) => self.on_call(broker, caller, &payload),
            ServiceEvent::Response {
                token,
                from,
                result,
            } if let Some(task) = self.tasks.get_mut(&token) => {
                let is_last = task.broadcast.on_response(from, &result);
                if is_last {
                    let step = task.conclude(broker, &mut self.leases, &mut self.admissions);
                    self.advance(broker, token, step);
                }
            }

            ServiceEvent::Decided { token, result }
                if let Some(task) = self.tasks.get_mut(&token) =>
            {
                let step = task.on_decided(&result);
                self.advance(broker, token, step);
            }
            ServiceEvent::ReadLeaseChanged if broker.cx.is_current() => {
                broker.topology.record_rights_of_declarers(broker.cx);
                self.retry_postponed(broker);
                // A whole run of another node may have passed meanwhile.
                self.leases.interrupt_all(broker);
                self.check_all_consumers(broker);
            }
            ServiceEvent::LogChanged => {
                self.owners.close_interrupted(broker);
                self.follow_runs(broker);
            }
            ServiceEvent::Defined(Kind::SoleConsumer, name) => {
                self.admissions.on_claim_changed(broker.cx, &name)
            }
            ServiceEvent::ClaimsLost => {
                self.owners.close_claimants(broker);
                self.admissions.close_claimants(broker.cx);
            }
            _ => {}
        }
    }
}
