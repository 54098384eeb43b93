//! The life cycle of the queues of AMQP 0-9-1.
//!
//! The tasks for one name run one at a time, so that a declaration never confirms a queue that is
//! about to be deleted. Messages and consumers can be on any node, so a task asks every node for
//! its counts of them ([`QueueCounts`]).

use super::host_connections::HostConnections;
use super::leases::Leases;
use super::route_removals::{self, Removal, RouteRemovals};
use super::{DECLARATION_COMMANDS, DECLARATION_LINK};
use crate::links::Broker;
use packhorse_access::Right;
use packhorse_catalog::DeclaredQueue;
use packhorse_engine::command::{Command, RefusalKind, Reply, RoutingReply, TopicReply};
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::mail::{
    AgentMail, Answer, Body, Caller, CommandStep, Declaration, ExchangeChange, LetterProbe,
    LinkRef, LinksMail, Principal, QueueAction, QueueCounts, REGISTRY, Receipt, Requester, Service,
    ServiceEvent,
};
use packhorse_engine::storage::Due;
use packhorse_engine::topology::arguments::{CONSUMER_TIMEOUT, DEAD_LETTER_STRATEGY};
use packhorse_engine::topology::{ExchangeEditor, Waiter, check_equivalent, located, missing};
use packhorse_lane::wire::Wire;
use packhorse_model::{
    Address, FullName, PolicyPatch, QueueId, QueueKind, QueueName, ShardId, SortedMap, SortedSet,
    is_system_queue,
};

/// How long a restarted cluster node waits before it deletes its old exclusive queues. It must
/// first connect to the other nodes, which may hold messages of those queues.
const START_DELAY_MS: u64 = 3_000;
const START_TIMER: u64 = 1;
const RELEASE_TIMER: u64 = 3;
const RELEASE_RETRY_MS: u64 = 1_000;
const COUNT_TIMEOUT_MS: u64 = 5_000;
const CHANGE_TIMEOUT_MS: u64 = 600_000;

struct Task {
    name: QueueName,
    action: QueueAction,
    /// Who waits for the result, or `None` if the broker began the task itself.
    client: Option<Requester>,
    user: Principal,
    counts: QueueCounts,
    call: Call,
    unanswered: usize,
    is_refused: bool,
    /// Some node has not answered or is not known yet, so the counts may be too low.
    is_partial: bool,
    /// When releasing an exclusive queue, the shard of its closed connection. That connection's
    /// last rejections may still be on their way to the queue.
    closed_on: Option<ShardId>,
}

packhorse_lane::wire_enum! {
    /// What a task asks of every node.
    #[derive(Copy)]
    enum Call {
        0 => Count,
        1 => Purge,
        /// Deletes the queue. Without `force`, this fails if a message or a consumer has arrived
        /// since they were counted.
        2 => Delete { force: bool },
    }
}

/// What a task does next.
enum Step {
    Call(Call),
    AwaitCreation,
    /// Waits until the queue has received all that a connection on this shard has sent it.
    AwaitMail(ShardId),
    Done,
}

#[derive(Default)]
pub(super) struct Declarations {
    pub(super) leases: Leases,
    pub(super) connections: HostConnections,
    removals: RouteRemovals,
    tasks: SortedMap<u64, Task>,
    /// The ids of the tasks for each queue name, in order. Only the first of each name is running.
    order: SortedSet<(QueueName, u64)>,
    /// The purges and deletions that nodes have asked of this one.
    changes: SortedMap<u64, Caller>,
    /// The releases of exclusive queues that wait for a prepared transaction.
    postponed: SortedMap<QueueName, QueueAction>,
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

/// Sends a task's result. If definitions may have changed, the result waits until they are stored.
fn answer(
    broker: &mut Broker<'_>,
    to: Requester,
    result: Result<QueueCounts, Error>,
    may_have_changed: bool,
) {
    let (shard, mail) = match to {
        Requester::Link(link) => (
            link.shard,
            Body::Links(LinksMail::Declared(link, result.into())),
        ),
        Requester::Command(id) => {
            let reply = match result {
                Ok(_) => Reply::Topics(TopicReply::Routing(RoutingReply::Done)),
                Err(error) => Reply::Refused(error.into()),
            };
            (REGISTRY, CommandStep::Reply(reply).of(id))
        }
    };

    if may_have_changed {
        broker.cx.when_defined(Due::mail(shard, mail))
    } else {
        broker.cx.outbox.send(shard, mail)
    }
}

fn change_exchange(
    broker: &mut Broker<'_>,
    link: LinkRef,
    user: &Principal,
    change: ExchangeChange,
) {
    let is_free = match &change {
        ExchangeChange::Bind(binding) | ExchangeChange::Unbind(binding) if !binding.to_exchange => {
            broker
                .addresses()
                .check_not_exclusive(link, &binding.destination)
        }
        _ => Ok(()),
    };

    let result = is_free.and_then(|()| editor(broker).change(user, change));
    let result = result.map(|()| QueueCounts::default());
    let may_have_changed = true;
    answer(broker, Requester::Link(link), result, may_have_changed);
}

impl Task {
    fn new(name: QueueName, action: QueueAction) -> Task {
        Task {
            name,
            action,
            client: None,
            user: Principal::System,
            counts: QueueCounts::default(),
            call: Call::Count,
            unanswered: 0,
            is_refused: false,
            is_partial: false,
            closed_on: None,
        }
    }

    /// Checks the user's rights and the queue's state, and returns the first step.
    fn begin(&self, broker: &mut Broker<'_>, id: u64) -> Result<Step, Error> {
        let name = self.name.as_str();
        let queue = find(broker, &self.name);
        let declared = broker.topology.exchanges().queues().get(name).cloned();

        if let QueueAction::Release(closed) = self.action {
            return Ok(self.begin_release(broker, declared, closed));
        }

        editor(broker).authorize_any(&self.user, name)?;
        if let Some(Requester::Link(link)) = self.client
            && queue.is_some()
        {
            broker.addresses().check_not_exclusive(link, name)?;
        }

        let authorize = |right| broker.cx.access.authorize(&self.user, right, name);
        match (&self.action, queue) {
            (QueueAction::Declare(new, own), None) => return self.create(broker, id, new, own),
            (QueueAction::Delete { .. }, None) => return Ok(Step::Done),
            (_, None) => return Err(missing("queue", name)),
            (QueueAction::Declare(new, _), _) => {
                compare(name, new, declared.clone())?;
                if let Some(declared) = &declared
                    && authorize_route(broker, &self.user, name, declared).is_ok()
                {
                    broker.topology.add_declarer(broker.cx, &self.user, name);
                }
            }
            (QueueAction::Consume, _) => authorize(Right::Receive)?,
            // The right to receive is enough to purge, since a consumer could take all messages
            // too.
            (QueueAction::Purge, _) => {
                authorize(Right::Manage).or_else(|_| authorize(Right::Receive))?
            }
            (QueueAction::Delete { .. }, Some(queue)) => {
                let is_own =
                    declared.is_some() && broker.topology.creator(queue) == self.user.user();
                let may_delete_as_creator = is_own
                    && authorize(Right::Create)
                        .and(authorize(Right::Receive))
                        .is_ok();
                if !may_delete_as_creator {
                    authorize(Right::Delete)?;
                }
            }
            (QueueAction::Collect, _) if declared.is_none_or(|queue| !queue.auto_delete) => {
                return Ok(Step::Done);
            }
            _ => {}
        }

        match self.action {
            QueueAction::Purge => Ok(Step::Call(Call::Purge)),
            _ => Ok(Step::Call(Call::Count)),
        }
    }

    /// Returns the first step in deleting an exclusive queue, provided that its owner is gone.
    /// `closed` is the connection that has closed, or `None` for any from before this node's
    /// restart.
    fn begin_release(
        &self,
        broker: &Broker<'_>,
        declared: Option<DeclaredQueue>,
        closed: Option<u64>,
    ) -> Step {
        let is_over = |(node, (run, connection))| {
            let is_current = run == broker.cx.incarnation;
            let has_closed = match closed {
                Some(closed) => is_current && closed == connection,
                None => !is_current,
            };
            node == broker.env().id && has_closed
        };
        if !declared.and_then(|queue| queue.owner).is_some_and(is_over) {
            return Step::Done;
        }

        match self.closed_on {
            Some(shard) => Step::AwaitMail(shard),
            None => Step::Call(Call::Delete { force: true }),
        }
    }

    /// Checks the user's rights, and begins to create the declared queue with the settings `own`.
    fn create(
        &self,
        broker: &mut Broker<'_>,
        id: u64,
        new: &DeclaredQueue,
        own: &PolicyPatch,
    ) -> Result<Step, Error> {
        let user = &self.user;
        let name = self.name.as_str();
        broker.cx.access.authorize(user, Right::Create, name)?;
        if broker.topology.directory().by_name(name).is_some() {
            let text = format!("the name '{name}' is reserved for a queue of the broker");
            return Err(Error::new(ErrorKind::Unauthorized, text));
        }
        authorize_route(broker, user, name, new)?;

        let waiter = Waiter::Receipt(Receipt {
            link: DECLARATION_LINK,
            tag: id,
        });
        let is_new =
            broker
                .topology
                .declare(broker.cx, user, self.name.clone(), own.clone(), waiter)?;
        if is_new {
            // Drop any bindings that a crash left behind while an earlier queue of this name was
            // deleted. In a cluster, keep them: they may be new, and have arrived before their
            // queue.
            if broker.cx.network.cluster.is_none() {
                editor(broker).forget_queue(name);
            }
            broker
                .topology
                .define_declared_queue(broker.cx, user, name, new);
        }
        Ok(Step::AwaitCreation)
    }

    /// Sends a call about the queue `name` to every node, including this one. The responses carry
    /// the task's `id`.
    fn call_nodes(&mut self, broker: &mut Broker<'_>, id: u64, name: QueueName, call: Call) {
        let others = broker.cx.members.others.keys().copied();
        let nodes = Vec::from_iter(others.chain([broker.env().id]));
        let timeout_ms = if call == Call::Count {
            COUNT_TIMEOUT_MS
        } else {
            CHANGE_TIMEOUT_MS
        };
        let payload = (name, call).encode();

        self.call = call;
        self.unanswered = nodes.len();
        self.is_partial = broker.cx.network.cluster.is_some() && !broker.cx.members.is_complete;
        for node in nodes {
            broker
                .cx
                .call(node, Service::Declarations, id, timeout_ms, payload.clone());
        }
    }

    /// Returns the next step, once every node has answered the task's call.
    fn conclude(&self, broker: &mut Broker<'_>, leases: &mut Leases) -> Result<Step, Error> {
        let QueueCounts {
            depth,
            unacknowledged,
            consumers,
            is_recent,
            ..
        } = self.counts;
        let refuse = |why| {
            let text = format!("queue {} {why}", located(self.name.as_str()));
            Err(Error::new(ErrorKind::Invalid, text))
        };

        // A quorum queue is also in use while a `basic.get` or a cancelled consumer holds one of
        // its messages.
        let is_in_use = consumers > 0
            || (unacknowledged > 0 && broker.topology.is_declared_as_quorum(&self.name));

        let step = match self.action {
            _ if self.is_refused => return refuse("in use, or part of a prepared transaction"),
            // A deletion succeeds even if a node was unreachable. That node later learns of it from
            // the catalog, and restores the queue if it still has messages.
            _ if let Call::Delete { .. } = self.call => Step::Done,
            QueueAction::Inspect | QueueAction::Declare(..) | QueueAction::Consume => {
                leases.renew(broker, &self.name);
                Step::Done
            }
            QueueAction::Delete {
                if_unused: false,
                if_empty: false,
            } => Step::Call(Call::Delete { force: true }),
            _ if self.is_partial => return refuse("may be in use on a node that is unreachable"),
            QueueAction::Delete {
                if_unused: true, ..
            } if consumers > 0 => return refuse("in use"),
            QueueAction::Delete { if_empty: true, .. } if depth > unacknowledged => {
                return refuse("not empty");
            }
            QueueAction::Delete { if_empty, .. } => Step::Call(Call::Delete {
                force: !if_empty || consumers > 0 || unacknowledged > 0,
            }),
            QueueAction::Collect if consumers == 0 => Step::Call(Call::Delete { force: true }),
            QueueAction::Expire if leases.review(broker, &self.name, is_in_use) && !is_recent => {
                Step::Call(Call::Delete { force: true })
            }
            _ => Step::Done,
        };

        // Refuse before any node deletes. Otherwise only the node with the prepared transaction
        // would refuse, and the others would delete their parts of the queue.
        if self.counts.is_in_doubt && matches!(step, Step::Call(Call::Delete { .. })) {
            return refuse("in use by a prepared transaction");
        }
        Ok(step)
    }
}

/// Checks the rights for a queue's dead-letter exchange, if it has one.
fn authorize_route(
    broker: &Broker<'_>,
    user: &Principal,
    name: &str,
    declared: &DeclaredQueue,
) -> Result<(), Error> {
    let Some((exchange, key)) = declared.dead_letter_route() else {
        return Ok(());
    };

    let source = FullName::parse(name);

    broker.cx.access.authorize(user, Right::Receive, name)?;
    if exchange.is_empty() {
        let target = source.host().qualify(key.unwrap_or(source.local()));
        broker.cx.access.authorize(user, Right::Send, &target)?;
    } else {
        let exchange = source.host().qualify(exchange);
        broker.cx.access.authorize_route(user, &exchange)?;
    }
    Ok(())
}

/// Fails if a new declaration differs from the existing one. A queue that another protocol has
/// created counts as one without arguments.
fn compare(name: &str, new: &DeclaredQueue, old: Option<DeclaredQueue>) -> Result<(), Error> {
    let old = old.unwrap_or(DeclaredQueue {
        durable: new.durable,
        ..DeclaredQueue::default()
    });
    let both = [new, &old];
    check_equivalent(
        "queue",
        name,
        "exclusive",
        both.map(|queue| Some(queue.owner.is_some())),
    )
    .map_err(|error| Error {
        kind: ErrorKind::Locked,
        ..error
    })?;
    check_equivalent(
        "queue",
        name,
        "durable",
        both.map(|queue| Some(queue.durable && queue.owner.is_none())),
    )?;
    check_equivalent(
        "queue",
        name,
        "auto_delete",
        both.map(|queue| Some(queue.auto_delete)),
    )?;

    for (key, _) in both.iter().flat_map(|queue| &queue.arguments) {
        // Earlier releases did not store the dead-letter strategy.
        let must_match =
            key.starts_with("x-") && key != CONSUMER_TIMEOUT && key != DEAD_LETTER_STRATEGY;
        if must_match && new.argument(key) != old.effective(key) {
            check_equivalent("queue", name, key, both.map(|queue| queue.argument(key)))?;
        }
    }
    Ok(())
}

impl Declarations {
    pub(super) fn len(&self) -> usize {
        self.tasks.len() + self.changes.len() + self.connections.len() + self.removals.len()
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

    /// Resumes the leases after a restart, and deletes the exclusive queues of the previous run.
    fn start(&mut self, broker: &mut Broker<'_>) {
        if broker.cx.shard() != REGISTRY {
            return;
        }

        // The users may have been edited while the broker was stopped.
        broker.topology.record_rights_of_declarers(broker.cx);

        let declared = broker.topology.exchanges().queues().keys();
        let names: Vec<_> = declared.flat_map(|name| QueueName::new(name)).collect();
        for name in names {
            self.leases.renew(broker, &name);
            self.add(broker, Task::new(name, QueueAction::Release(None)));
        }
    }

    /// Adds the task for a client's or an operator's request about a queue.
    pub(super) fn on_action(
        &mut self,
        broker: &mut Broker<'_>,
        from: Requester,
        user: Principal,
        name: QueueName,
        action: QueueAction,
    ) {
        if let QueueAction::Declare(..) = action {
            // An exclusive queue from before a restart may still have the name. Release it first.
            self.add(broker, Task::new(name.clone(), QueueAction::Release(None)));
        }

        let declared = broker.topology.exchanges().queues().get(name.as_str());
        let timeout_ms = declared.and_then(|queue| queue.effective(CONSUMER_TIMEOUT)?.parse().ok());
        let is_classic = declared.is_some_and(|queue| queue.effective("x-queue-type").is_none());
        let counts = QueueCounts {
            timeout_ms,
            is_classic,
            ..QueueCounts::default()
        };
        let task = Task {
            client: Some(from),
            user,
            counts,
            ..Task::new(name, action)
        };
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
            Declaration::Queue(name, action) => self.on_action(broker, from, user, name, action),

            Declaration::Enter(prefix) => {
                let result = self.connections.enter(broker, link, &user, prefix);
                let result = result.map(|()| QueueCounts::default());
                let may_have_changed = false;
                answer(broker, from, result, may_have_changed);
            }
            Declaration::Leave(prefix) => self.connections.leave(link, &prefix),

            Declaration::Release => {
                self.release_exclusive_queues(broker, link);
                let may_have_changed = true;
                answer(broker, from, Ok(QueueCounts::default()), may_have_changed);
            }

            Declaration::Exchange(
                change @ (ExchangeChange::Unbind(_) | ExchangeChange::Delete { .. }),
            ) => self.removals.add(broker, Removal { link, user, change }),
            Declaration::Exchange(change) => change_exchange(broker, link, &user, change),
        }
    }

    /// Deletes the exclusive queues of a closing connection, including any that it is still
    /// declaring.
    fn release_exclusive_queues(&mut self, broker: &mut Broker<'_>, link: LinkRef) {
        let from = Requester::Link(link);
        let declaring = self
            .tasks
            .values()
            .filter(|task| task.client == Some(from))
            .map(|task| task.name.clone());
        let owned = broker
            .topology
            .exchanges()
            .owned_by(link.connection.0)
            .flat_map(QueueName::new);
        for name in Vec::from_iter(owned.chain(declaring)) {
            let mut task = Task::new(name, QueueAction::Release(Some(link.connection.0)));
            if link.shard != REGISTRY {
                task.closed_on = Some(link.shard);
            }
            self.add(broker, task);
        }
    }

    pub(super) fn on_letter_probe(&mut self, broker: &mut Broker<'_>, probe: LetterProbe) {
        if let Some(Removal { link, user, change }) = self.removals.on_probe(broker, probe) {
            change_exchange(broker, link, &user, change);
        }
    }

    pub(super) fn on_unused(&mut self, broker: &mut Broker<'_>, queue: QueueId) {
        if let Some(Address::Queue(name)) = broker.topology.address_of(queue) {
            self.leases.renew(broker, &name);
            self.add(broker, Task::new(name, QueueAction::Collect));
        }
    }

    pub(super) fn on_used(&mut self, broker: &mut Broker<'_>, queue: QueueId) {
        if let Some(Address::Queue(name)) = broker.topology.address_of(queue) {
            self.leases.renew(broker, &name);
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
        let is_first = self.first_of(&task.name).is_none();
        let step = if is_first {
            Some(task.begin(broker, id))
        } else {
            None
        };

        self.order.insert((task.name.clone(), id));
        self.tasks.insert(id, task);
        if let Some(step) = step {
            self.advance(broker, id, step);
        }
    }

    /// Takes a step. When the task ends, the next one for its name begins.
    fn advance(&mut self, broker: &mut Broker<'_>, mut id: u64, mut step: Result<Step, Error>) {
        while let Some(task) = self.tasks.get_mut(&id) {
            let name = task.name.clone();
            match step {
                Ok(Step::AwaitCreation) => return,
                Ok(Step::AwaitMail(shard)) => {
                    task.closed_on = None;
                    let owner =
                        find(broker, &name).map_or(REGISTRY, |queue| broker.cx.outbox.owner(queue));
                    return broker.cx.outbox.send(
                        shard,
                        AgentMail::Trail {
                            task: id,
                            next: Some(owner),
                        }
                        .into(),
                    );
                }
                Ok(Step::Call(call)) => return task.call_nodes(broker, id, name, call),
                Ok(Step::Done) | Err(_) => {}
            }

            if let QueueAction::Release(closed) = &task.action
                && step.is_err()
            {
                // The exclusive queue cannot be deleted yet, so retry later. Unbind it now, because
                // nobody could receive the messages routed to it.
                editor(broker).unbind_queue(name.as_str());

                if self.postponed.is_empty() {
                    let due_ms = broker.mono_ms() + RELEASE_RETRY_MS;
                    broker
                        .cx
                        .set_timer(Service::Declarations, RELEASE_TIMER, Some(due_ms));
                }
                self.postponed
                    .insert(name.clone(), QueueAction::Release(*closed));
            }

            if let Some(client) = task.client {
                let may_have_changed = matches!(
                    task.action,
                    QueueAction::Declare(..) | QueueAction::Delete { .. }
                );
                answer(broker, client, step.map(|_| task.counts), may_have_changed);
            }
            self.tasks.remove(&id);
            self.order.remove(&(name.clone(), id));

            let Some(next) = self.first_of(&name) else {
                return;
            };
            id = next;
            step = self.tasks[&next].begin(broker, next);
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

        if let Some(waiting) = self.tasks.get(&task) {
            let step = waiting.begin(broker, task);
            self.advance(broker, task, step);
        }
    }

    /// Begins a task again after its queue was created. Something else may have created the queue
    /// first, so the declaration must be compared with it.
    pub(super) fn on_created(&mut self, broker: &mut Broker<'_>, answer: Answer) {
        match answer {
            Answer::Settled { tag } if let Some(task) = self.tasks.get(&tag) => {
                let step = task.begin(broker, tag);
                self.advance(broker, tag, step);
            }
            Answer::Rejected { tag, error } => self.advance(broker, tag, Err(error)),
            _ => {}
        }
    }

    /// Answers the node that has asked for a purge or a deletion. An empty response is a refusal.
    pub(super) fn on_reply(&mut self, broker: &mut Broker<'_>, id: u64, reply: Reply) {
        let response = match reply {
            Reply::Purged { messages } => QueueCounts {
                messages,
                ..QueueCounts::default()
            }
            .encode(),
            Reply::Refused(refusal) if refusal.kind != RefusalKind::NotFound => Vec::new(),
            _ => QueueCounts::default().encode(),
        };
        if let Some(caller) = self.changes.remove(&id) {
            broker.cx.respond(caller, response);
        }
    }

    /// Counts, purges or deletes this node's part of a queue for the calling node.
    fn on_call(&mut self, broker: &mut Broker<'_>, caller: Caller, name: QueueName, call: Call) {
        let Some(queue) = find(broker, &name) else {
            return broker.cx.respond(caller, QueueCounts::default().encode());
        };

        let counts = QueueCounts {
            is_recent: self.leases.is_recent(broker, &name),
            ..QueueCounts::default()
        };
        let id = self.next_id();
        let name = Address::Queue(name).qualified();
        let command = match call {
            Call::Count => {
                return broker.cx.outbox.send(
                    broker.cx.outbox.owner(queue),
                    AgentMail::Count(caller, queue, counts).into(),
                );
            }
            Call::Purge => Command::QueuePurge { name, by: None },
            Call::Delete { force } => Command::QueueDelete {
                name,
                force,
                by: None,
            },
        };

        self.changes.insert(id, caller);
        broker.cx.outbox.post(CommandStep::Run(command).of(id));
    }

    pub(super) fn serve(&mut self, broker: &mut Broker<'_>, event: ServiceEvent) {
        match event {
            ServiceEvent::Timer(START_TIMER) => self.start(broker),
            ServiceEvent::Timer(route_removals::TIMER) => self.removals.on_timer(broker),
            ServiceEvent::Timer(RELEASE_TIMER) => {
                for (name, release) in std::mem::take(&mut self.postponed) {
                    self.add(broker, Task::new(name, release));
                }
            }
            ServiceEvent::Timer(_) => {
                while let Some(name) = self.leases.pop_due(broker) {
                    if self.first_of(&name).is_none() {
                        self.add(broker, Task::new(name, QueueAction::Expire));
                    }
                }
            }
            ServiceEvent::Request(caller, payload) => match Wire::get(&mut &*payload) {
                Ok((name, call)) => self.on_call(broker, caller, name, call),
                Err(_) => broker.cx.respond(caller, Vec::new()),
            },
            ServiceEvent::Response { token, result, .. }
                if let Some(task) = self.tasks.get_mut(&token) =>
            {
                // An empty response is a refusal.
                task.is_refused |= result.as_ref().is_ok_and(|payload| payload.is_empty());
                let part = result
                    .ok()
                    .and_then(|payload| QueueCounts::from_response(&payload));
                task.is_partial |= part.is_none();
                task.counts.add(part.unwrap_or_default());

                task.unanswered -= 1;
                if task.unanswered == 0 {
                    let step = task.conclude(broker, &mut self.leases);
                    self.advance(broker, token, step);
                }
            }
            _ => {}
        }
    }
}
