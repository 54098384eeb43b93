//! One request about a queue, as a sequence of steps.
//!
//! After most waits a task begins again, and so checks its request against the present state.
//!
//! In a cluster, one node may decide that a queue is unused while a client of another begins to use
//! it. So that client *touches* the queue's declaration, which gives it a new revision, and the
//! deletion is conditional on the old one. Whichever command is first in the log wins.

use super::owners::{Owners, local_owner};
use super::records::{self, NewQueue, authorize_route, compare};
use super::{answer, editor, find, is_clustered};
use crate::links::Broker;
use crate::services::DECLARATION_LINK;
use crate::services::leases::Leases;
use packhorse_access::Right;
use packhorse_catalog::{
    Command, Condition, Decision, DeclaredQueue, Kind, Lease, Mode, REQUEST_TIMEOUT_MS, Unavailable,
};
use packhorse_engine::command::{RefusalKind, Reply};
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::mail::{
    AgentMail, DefinitionsMail, Deleter, Deletion, Principal, QueueAction, QueueCounts, REGISTRY,
    Receipt, Requester, Service, ServiceEvent,
};
use packhorse_engine::storage::Due;
use packhorse_engine::topology::arguments::CONSUMER_TIMEOUT;
use packhorse_engine::topology::{
    Waiter, check_current, located, missing, new_declaration, with_declarer,
};
use packhorse_lane::wire::Wire;
use packhorse_model::{BrokerId, PolicyPatch, QueueId, QueueName, ShardId};

const COUNT_TIMEOUT_MS: u64 = 5_000;
const CHANGE_TIMEOUT_MS: u64 = 600_000;
const OWNER_TIMEOUT_MS: u64 = 1_000;
/// How often a declaration checks whether an exclusive queue without an owner has ended.
const LOCK_RETRY_MS: u64 = 100;

packhorse_lane::wire_enum! {
    /// What a task asks of every node.
    #[derive(Copy)]
    pub(super) enum Call {
        0 => Count,
        1 => Purge,
        /// Deletes a single broker's queue. Without `force`, this fails if a message or a consumer
        /// has arrived since they were counted.
        2 => Delete { force: bool },
        /// As `Count`. A client that is touching the queue counts as a consumer.
        3 => CountUsers,
        /// Counts one consumer if the connection that owns the exclusive queue is open.
        4 => FindOwner,
        /// Announces that an auto-delete queue has had a consumer.
        5 => NoteConsumer,
    }
}

/// What a task does next.
pub(super) enum Step {
    Begin,
    Wait(Wait),
    Done,
}

/// What a task starts, and then waits for.
pub(super) enum Wait {
    Call(Call),
    /// A single broker is creating the queue.
    Creation,
    /// The queue receives all that a connection on this shard has sent it.
    Mail(ShardId),
    Currency,
    /// This node puts its catalog in force.
    Reconciliation,
    /// The queue's record is acknowledged.
    Acknowledgement,
    /// The claim on an exclusive queue may end.
    Lock,
    Proposal(Purpose, Command),
    /// The cluster checks a client's conditions, and deletes the queue.
    Deletion {
        queue: QueueId,
        if_unused: bool,
        if_empty: bool,
    },
}

/// Why a task proposes a command.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Create,
    Touch,
    Delete,
    /// Deletes an exclusive queue whose owner is gone, to declare its name.
    Unlock,
}

/// The responses to a task's latest call.
#[derive(Default)]
struct Responses {
    outstanding: usize,
    is_refused: bool,
    /// The nodes whose counts are missing.
    silent: Vec<BrokerId>,
}

pub(super) struct Task {
    pub(super) name: QueueName,
    pub(super) action: QueueAction,
    /// Who waits for the result, or `None` if the broker began the task itself.
    pub(super) client: Option<Requester>,
    user: Principal,
    pub(super) is_server_named: bool,
    /// When releasing an exclusive queue, the shard of its closed connection. That connection's
    /// last rejections may still be on their way to the queue.
    pub(super) closed_on: Option<ShardId>,
    /// When deleting an unused queue, the condition that no client has touched it since.
    pub(super) untouched: Option<Condition>,
    counts: QueueCounts,
    call: Call,
    responses: Responses,
    /// The purpose of the task's latest command, unless that was rejected.
    proposed: Option<Purpose>,
    /// The monotonic time at which a declaration stops waiting for an exclusive queue to end.
    lock_deadline_ms: Option<u64>,
}

fn call(call: Call) -> Step {
    Step::Wait(Wait::Call(call))
}

fn propose(purpose: Purpose, command: Command) -> Step {
    Step::Wait(Wait::Proposal(purpose, command))
}

impl Task {
    pub(super) fn new(name: QueueName, action: QueueAction) -> Task {
        Task {
            name,
            action,
            client: None,
            user: Principal::System,
            is_server_named: false,
            closed_on: None,
            untouched: None,
            counts: QueueCounts::default(),
            call: Call::Count,
            responses: Responses::default(),
            proposed: None,
            lock_deadline_ms: None,
        }
    }

    pub(super) fn requested(
        client: Requester,
        user: Principal,
        name: QueueName,
        action: QueueAction,
    ) -> Task {
        Task {
            client: Some(client),
            user,
            ..Task::new(name, action)
        }
    }

    pub(super) fn is_cleanup(&self) -> bool {
        matches!(self.action, QueueAction::Release(_) | QueueAction::Collect)
    }

    pub(super) fn has_proposed_use(&self) -> bool {
        matches!(self.proposed, Some(Purpose::Create | Purpose::Touch))
    }

    fn declared<'a>(&self, broker: &'a Broker<'_>) -> Option<&'a DeclaredQueue> {
        broker.topology.exchanges().queues().get(self.name.as_str())
    }

    /// Returns whether the queue is, or is to be, an own record of this node.
    fn is_own(&self, broker: &Broker<'_>) -> bool {
        match &self.action {
            QueueAction::Declare(new, _) if self.is_server_named => new.owner.is_some(),
            _ => broker.cx.catalog.is_own(Kind::Queue, self.name.as_str()),
        }
    }

    fn error(&self, kind: ErrorKind, why: &str) -> Error {
        Error::new(kind, format!("queue {} {why}", located(self.name.as_str())))
    }

    /// Checks the user's rights and the queue's state, and returns the first step.
    pub(super) fn begin(
        &mut self,
        broker: &mut Broker<'_>,
        leases: &mut Leases,
        owners: &Owners,
        id: u64,
    ) -> Result<Step, Error> {
        self.counts = QueueCounts::default();
        let name = self.name.as_str();
        if broker.topology.is_reconciling(broker.cx, name) {
            return Ok(Step::Wait(Wait::Reconciliation));
        }
        if let QueueAction::Release(closed) = self.action {
            return self.begin_release(broker, closed);
        }

        editor(broker).authorize_any(&self.user, name)?;
        if broker.cx.may_await_currency() && self.needs_currency(broker) {
            return Ok(Step::Wait(Wait::Currency));
        }

        let Some(queue) = find(broker, &self.name) else {
            return match &self.action {
                QueueAction::Declare(new, own) => self.create(broker, id, new, own),
                QueueAction::Delete { .. } => check_current(broker.cx).map(|()| Step::Done),
                QueueAction::Collect | QueueAction::Expire => Ok(Step::Done),
                _ => Err(broker.cx.not_found(missing("queue", name).text)),
            };
        };

        if let Err(locked) = self.check_not_exclusive(broker) {
            return self.begin_locked(broker, owners, locked);
        }
        self.authorize(broker, queue)?;

        match self.action {
            QueueAction::Purge | QueueAction::Delete { .. } => self.begin_removal(broker, queue),
            QueueAction::Collect
                if self.declared(broker).is_none_or(|queue| !queue.auto_delete) =>
            {
                Ok(Step::Done)
            }
            QueueAction::Collect | QueueAction::Expire => Ok(call(Call::CountUsers)),
            _ => self.begin_use(broker, leases),
        }
    }

    /// Returns whether the request waits through a short lapse of this node.
    fn needs_currency(&self, broker: &Broker<'_>) -> bool {
        match self.action {
            QueueAction::Declare(..) | QueueAction::Purge | QueueAction::Delete { .. } => {
                !self.is_own(broker)
            }
            QueueAction::Inspect | QueueAction::Consume | QueueAction::Get => {
                find(broker, &self.name).is_none()
            }
            QueueAction::Release(_) | QueueAction::Collect | QueueAction::Expire => false,
        }
    }

    fn check_not_exclusive(&self, broker: &Broker<'_>) -> Result<(), Error> {
        match self.client {
            Some(Requester::Link(link)) => broker
                .addresses()
                .check_not_exclusive(link, self.name.as_str()),
            _ => Ok(()),
        }
    }

    /// Checks the user's rights on an existing queue.
    fn authorize(&self, broker: &Broker<'_>, queue: QueueId) -> Result<(), Error> {
        let authorize = |right| {
            broker
                .cx
                .access
                .authorize(&self.user, right, self.name.as_str())
        };
        match self.action {
            QueueAction::Consume | QueueAction::Get => authorize(Right::Receive)?,
            // The right to receive is enough to purge, since a consumer could take all messages
            // too.
            QueueAction::Purge => {
                authorize(Right::Manage).or_else(|_| authorize(Right::Receive))?
            }
            QueueAction::Delete { .. } => {
                let is_creator = self.declared(broker).is_some()
                    && broker.topology.creator(queue) == self.user.user();
                let may_delete_as_creator = is_creator
                    && authorize(Right::Create)
                        .and(authorize(Right::Receive))
                        .is_ok();
                if !may_delete_as_creator {
                    authorize(Right::Delete)?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Returns the first step for a queue that is exclusive to another connection. That connection
    /// may be the client's own from before a failover, so a declaration asks whether it is open.
    fn begin_locked(
        &mut self,
        broker: &Broker<'_>,
        owners: &Owners,
        locked: Error,
    ) -> Result<Step, Error> {
        let is_declaration = matches!(self.action, QueueAction::Declare(..));
        if !is_clustered(broker) || !is_declaration || self.is_own(broker) {
            return Err(locked);
        }
        check_current(broker.cx)?;

        // If the owner was a connection of this node, its release may be waiting behind this task.
        if let Some(connection) = local_owner(broker, self.name.as_str()) {
            if owners.contains(connection) {
                return Err(locked);
            }
            let command = records::deletion(broker.cx, self.name.as_str());
            return Ok(propose(Purpose::Unlock, command));
        }

        // A queue that is older than the log is no claim, and so outlasts its node's lease.
        if let Some((node, _)) = self.declared(broker).and_then(|queue| queue.owner)
            && broker.cx.mode() == Mode::Log
            && broker.cx.catalog.state().lease(node) == Lease::None
        {
            let command = records::deletion(broker.cx, self.name.as_str());
            return Ok(propose(
                Purpose::Unlock,
                command.require(Condition::NoLease(node)),
            ));
        }

        let now_ms = broker.mono_ms();
        if now_ms
            >= *self
                .lock_deadline_ms
                .get_or_insert(now_ms + REQUEST_TIMEOUT_MS)
        {
            let why = "is exclusive to a connection that is closed or unreachable; try again later";
            return Err(self.error(ErrorKind::NotJoined, why));
        }
        Ok(call(Call::FindOwner))
    }

    /// Returns the first step of a client's purge or deletion.
    fn begin_removal(&self, broker: &Broker<'_>, queue: QueueId) -> Result<Step, Error> {
        let is_own = self.is_own(broker);
        if !is_own {
            check_current(broker.cx)?;
        }

        let QueueAction::Delete {
            if_unused,
            if_empty,
        } = self.action
        else {
            return Ok(call(Call::Purge));
        };
        // An own queue has its consumers here, but its messages can be on any node.
        if is_clustered(broker) && (!is_own || if_empty) {
            return Ok(Step::Wait(Wait::Deletion {
                queue,
                if_unused,
                if_empty,
            }));
        }
        Ok(call(Call::Count))
    }

    /// Returns the first step for a client that declares, inspects or reads an existing queue.
    fn begin_use(&self, broker: &mut Broker<'_>, leases: &mut Leases) -> Result<Step, Error> {
        let name = self.name.as_str();
        if let QueueAction::Declare(new, _) = &self.action {
            compare(name, new, self.declared(broker).cloned())?;
            if is_clustered(broker)
                && (self.proposed == Some(Purpose::Create) || self.is_server_named)
            {
                leases.renew(broker, &self.name);
                return Ok(Step::Done);
            }
        }

        if let Some(command) = self.touch(broker, leases) {
            if !is_clustered(broker) {
                broker.topology.change_routes(broker.cx, &command);
            } else if !broker.cx.log.is_outage(broker.mono_ms()) {
                return Ok(propose(Purpose::Touch, command));
            }
        }
        leases.renew(broker, &self.name);

        let reports_existence =
            matches!(self.action, QueueAction::Declare(..) | QueueAction::Inspect);
        if reports_existence
            && broker.cx.catalog.get(Kind::Queue, name).is_some()
            && !broker.cx.is_acknowledged(Kind::Queue, name)
        {
            return Ok(Step::Wait(Wait::Acknowledgement));
        }
        Ok(call(Call::Count))
    }

    /// Returns the command that records this use of the queue, if another node could delete the
    /// queue as unused, or if the user becomes one of its declarers.
    fn touch(&self, broker: &Broker<'_>, leases: &Leases) -> Option<Command> {
        if self.proposed == Some(Purpose::Touch) || self.is_own(broker) {
            return None;
        }
        let name = self.name.as_str();
        let declared = self.declared(broker)?;
        let record = broker.cx.catalog.get(Kind::DeclaredQueue, name)?;

        let is_declaration = matches!(self.action, QueueAction::Declare(..));
        if is_declaration
            && authorize_route(broker, &self.user, name, declared).is_ok()
            && let Some(value) = with_declarer(&broker.cx.access, &self.user, name, &record.value)
        {
            return Some(records::touch(name, record, Some(value)));
        }

        // Only its own node collects an exclusive queue, and a recent use here prevents an expiry.
        let may_be_collected = declared.auto_delete
            && declared.owner.is_none()
            && (is_declaration || matches!(self.action, QueueAction::Consume));
        let may_expire = declared.expires_ms().is_some() && !leases.is_recent(broker, &self.name);
        if broker.cx.mode() == Mode::Log && (may_be_collected || may_expire) {
            return Some(records::touch(name, record, None));
        }
        None
    }

    /// Returns the first step in deleting an exclusive queue, provided that its owner is gone.
    /// `closed` is the connection that has closed, or `None` for any from before this node's
    /// restart.
    fn begin_release(&self, broker: &mut Broker<'_>, closed: Option<u64>) -> Result<Step, Error> {
        let is_over = |(node, (run, connection))| {
            let is_this_run = run == broker.cx.incarnation;
            let has_closed = match closed {
                Some(closed) => is_this_run && closed == connection,
                None => !is_this_run,
            };
            node == broker.env().id && has_closed
        };
        if !self
            .declared(broker)
            .and_then(|queue| queue.owner)
            .is_some_and(is_over)
        {
            return Ok(Step::Done);
        }

        match self.closed_on {
            Some(shard) => Ok(Step::Wait(Wait::Mail(shard))),
            None => self.discard_queue(broker),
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

        let declaration = new_declaration(&broker.cx.access, user, name, new);
        if is_clustered(broker) {
            let records = NewQueue {
                name,
                queue: broker
                    .topology
                    .new_queue_record(broker.cx, user, &self.name, own)?,
                declaration,
                is_exclusive: new.owner.is_some(),
            };
            return self.create_in_cluster(broker, records);
        }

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
            // deleted.
            broker.topology.on_queue_removed(broker.cx, name);
            let command = Command::new().put(Kind::DeclaredQueue, name, declaration);
            broker.topology.change_routes(broker.cx, &command);
        }
        Ok(Step::Wait(Wait::Creation))
    }

    fn create_in_cluster(
        &self,
        broker: &mut Broker<'_>,
        records: NewQueue<'_>,
    ) -> Result<Step, Error> {
        if broker.cx.catalog.get(Kind::Queue, records.name).is_some() {
            let why = "exists in the cluster, but not on this node; try again later";
            return Err(self.error(ErrorKind::NotJoined, why));
        }

        if self.is_own(broker) {
            records.put_own(broker.cx);
            return Ok(Step::Wait(Wait::Reconciliation));
        }
        check_current(broker.cx)?;
        Ok(propose(Purpose::Create, records.into_command(broker)))
    }

    /// Returns the step that deletes the queue with its messages.
    fn discard_queue(&self, broker: &mut Broker<'_>) -> Result<Step, Error> {
        let name = self.name.as_str();
        if !is_clustered(broker) {
            return Ok(call(Call::Delete { force: true }));
        }
        if self.is_own(broker) {
            editor(broker).delete_own_queue(name);
            return Ok(Step::Done);
        }

        check_current(broker.cx)?;
        if broker.cx.log.is_outage(broker.mono_ms()) {
            return Err(Unavailable::NotSent.into());
        }

        // An exclusive queue has its consumers on one node.
        let is_owned_here = local_owner(broker, name).is_some();
        let silent = if is_owned_here {
            &[]
        } else {
            &self.responses.silent[..]
        };
        let mut command = records::deletion(broker.cx, name);
        if let Some(untouched) = &self.untouched
            && !command.conditions.contains(untouched)
        {
            return Ok(Step::Done);
        }

        // A node that has not answered may have consumers, until the cluster gives up on it.
        for &node in silent {
            if broker.cx.catalog.state().lease(node) != Lease::None {
                let why = "may be in use on a node that is unreachable";
                return Err(self.error(ErrorKind::NotJoined, why));
            }
            command = command.require(Condition::NoLease(node));
        }
        Ok(propose(Purpose::Delete, command))
    }

    /// Starts what the task waits for. The result carries the task's `id`.
    pub(super) fn wait(&mut self, broker: &mut Broker<'_>, id: u64, wait: Wait) {
        let resume = || Due::mail(REGISTRY, AgentMail::Resume(id).into());
        let service = Service::Declarations;

        match wait {
            Wait::Call(call) => self.call_nodes(broker, id, call),
            Wait::Creation => {}
            Wait::Mail(shard) => {
                self.closed_on = None;
                let owner = find(broker, &self.name)
                    .map_or(REGISTRY, |queue| broker.cx.outbox.owner(queue));
                let trail = AgentMail::Trail {
                    task: id,
                    next: Some(owner),
                };
                broker.cx.outbox.send(shard, trail.into());
            }

            Wait::Currency => broker.cx.when_current(resume()),
            Wait::Reconciliation => broker.cx.when_replicated(resume()),
            Wait::Acknowledgement => {
                self.proposed = None;
                broker
                    .cx
                    .when_acknowledged(Kind::Queue, self.name.as_str(), move |cx, result| {
                        cx.outbox
                            .post(service.event(ServiceEvent::Decided { token: id, result }))
                    });
            }
            Wait::Lock => {
                let at_ms = broker.mono_ms() + LOCK_RETRY_MS;
                broker.cx.set_timer(service, id, Some(at_ms));
            }

            Wait::Proposal(purpose, command) => {
                self.proposed = Some(purpose);
                broker.cx.propose(service, id, command);
            }
            Wait::Deletion {
                queue,
                if_unused,
                if_empty,
            } => {
                self.proposed = Some(Purpose::Delete);
                let deletion = Deletion {
                    if_unused,
                    if_empty,
                    ..Deletion::new(queue, Deleter::Command(id))
                };
                broker
                    .cx
                    .outbox
                    .post(DefinitionsMail::Delete(Box::new(deletion)).into());
            }
        }
    }

    /// Sends a call about the queue to every node, including this one.
    fn call_nodes(&mut self, broker: &mut Broker<'_>, id: u64, call: Call) {
        let others = broker.cx.members.others.keys().copied();
        let nodes = Vec::from_iter(others.chain([broker.env().id]));
        let timeout_ms = match call {
            Call::Count | Call::CountUsers | Call::NoteConsumer => COUNT_TIMEOUT_MS,
            Call::FindOwner => OWNER_TIMEOUT_MS,
            Call::Purge | Call::Delete { .. } => CHANGE_TIMEOUT_MS,
        };
        let generation =
            find(broker, &self.name).and_then(|queue| broker.topology.generation(queue));
        let payload = ((self.name.clone(), call), generation).encode();

        self.call = call;
        self.responses = Responses {
            outstanding: nodes.len(),
            ..Responses::default()
        };
        for node in nodes {
            broker
                .cx
                .call(node, Service::Declarations, id, timeout_ms, payload.clone());
        }
    }

    /// Takes in a node's response, which is empty for a refusal. Returns whether it was the last.
    pub(super) fn on_response(&mut self, from: BrokerId, payload: Option<&[u8]>) -> bool {
        // An older release also refuses a call that it does not know.
        let is_change = matches!(self.call, Call::Purge | Call::Delete { .. });
        self.responses.is_refused |= is_change && payload.is_some_and(<[u8]>::is_empty);
        match payload.and_then(QueueCounts::from_response) {
            Some(counts) => self.counts.add(counts),
            None => self.responses.silent.push(from),
        }

        self.responses.outstanding -= 1;
        self.responses.outstanding == 0
    }

    /// Returns the next step, once every node has answered the task's call.
    pub(super) fn conclude(
        &self,
        broker: &mut Broker<'_>,
        leases: &mut Leases,
    ) -> Result<Step, Error> {
        if self.responses.is_refused {
            return Err(self.error(
                ErrorKind::Invalid,
                "in use, or part of a prepared transaction",
            ));
        }

        match self.call {
            Call::Purge | Call::Delete { .. } | Call::NoteConsumer => Ok(Step::Done),
            Call::FindOwner if self.counts.consumers == 0 => Ok(Step::Wait(Wait::Lock)),
            Call::FindOwner => self.check_not_exclusive(broker).map(|()| Step::Begin),
            Call::Count | Call::CountUsers => self.on_counted(broker, leases),
        }
    }

    fn on_counted(&self, broker: &mut Broker<'_>, leases: &mut Leases) -> Result<Step, Error> {
        let QueueCounts {
            depth,
            unacknowledged,
            consumers,
            is_recent,
            ..
        } = self.counts;
        let refuse = |why| Err(self.error(ErrorKind::Invalid, why));

        // A quorum queue is also in use while a `basic.get` or a cancelled consumer holds one of
        // its messages.
        let is_in_use = consumers > 0
            || (unacknowledged > 0 && broker.topology.is_declared_as_quorum(&self.name));

        let force = match self.action {
            QueueAction::Delete {
                if_unused: true, ..
            } if consumers > 0 => return refuse("in use"),
            QueueAction::Delete { if_empty: true, .. } if depth > unacknowledged => {
                return refuse("not empty");
            }
            QueueAction::Delete { if_empty, .. } => {
                !if_empty || consumers > 0 || unacknowledged > 0
            }
            QueueAction::Collect if consumers == 0 => true,
            QueueAction::Expire if leases.review(broker, &self.name, is_in_use) && !is_recent => {
                true
            }
            QueueAction::Collect | QueueAction::Expire => return Ok(Step::Done),
            _ => {
                leases.renew(broker, &self.name);
                return Ok(Step::Done);
            }
        };

        if self.counts.is_in_doubt {
            return refuse("in use by a prepared transaction");
        }
        if force {
            self.discard_queue(broker)
        } else {
            Ok(call(Call::Delete { force }))
        }
    }

    /// Returns the step after the log's decision.
    pub(super) fn on_decided(&mut self, decision: &Decision) -> Result<Step, Error> {
        match (decision, self.proposed) {
            (Decision::Rejected(_), _) => {
                self.proposed = None;
                Ok(Step::Begin)
            }
            (Decision::Acknowledged { .. }, Some(Purpose::Delete)) => Ok(Step::Done),
            // An existing queue stays usable without the log.
            (Decision::Acknowledged { .. }, _) | (_, Some(Purpose::Touch)) => Ok(Step::Begin),
            (Decision::Unavailable(why), _) => Err((*why).into()),
        }
    }

    /// Returns the step after the reply to [`Wait::Deletion`].
    pub(super) fn on_deleted(&mut self, reply: Reply) -> Result<Step, Error> {
        if let Reply::Deleted { messages } = reply {
            self.counts.messages = messages;
        }
        let Reply::Refused(refusal) = reply else {
            return Ok(Step::Done);
        };

        self.proposed = None;
        let why = match refusal.code {
            // Another client has deleted the queue since this request began.
            _ if refusal.kind == RefusalKind::NotFound => return Ok(Step::Done),
            "queue-changed" => return Ok(Step::Begin),
            "queue-in-use" => "in use",
            "queue-not-empty" => "not empty",
            "queue-in-doubt" => "in use by a prepared transaction",
            _ => return Err(Error::new(ErrorKind::NotJoined, refusal.detail)),
        };
        Err(self.error(ErrorKind::Invalid, why))
    }

    /// Sends the task's result to its client, if it has one.
    pub(super) fn reply(&self, broker: &mut Broker<'_>, result: Result<(), Error>) {
        let Some(client) = self.client else {
            return;
        };
        let declared = self.declared(broker);
        let counts = QueueCounts {
            timeout_ms: declared.and_then(|queue| queue.effective(CONSUMER_TIMEOUT)?.parse().ok()),
            is_classic: declared.is_some_and(|queue| queue.effective("x-queue-type").is_none()),
            ..self.counts
        };

        let must_wait = self.awaits_definitions(broker, result.is_ok());
        let due = answer(client, result.map(|()| counts));
        if must_wait {
            broker.cx.when_defined(due);
        } else {
            due.send(&mut broker.cx.outbox);
        }
    }

    /// Returns whether the result may rest on a change that is not durable or not acknowledged.
    fn awaits_definitions(&self, broker: &Broker<'_>, has_succeeded: bool) -> bool {
        if !is_clustered(broker) {
            return matches!(
                self.action,
                QueueAction::Declare(..) | QueueAction::Delete { .. }
            );
        }

        match self.action {
            _ if !has_succeeded => true,
            // A queue without a record is provisional.
            QueueAction::Declare(..) => broker
                .cx
                .catalog
                .get(Kind::Queue, self.name.as_str())
                .is_none(),
            QueueAction::Delete { .. } => self.proposed.is_none(),
            _ => false,
        }
    }
}
