//! One request about a queue, as a sequence of steps.
//!
//! After most waits a task begins again, and so checks its request against the present state.

use super::broadcast::{Broadcast, Call};
use super::consumers::Admissions;
use super::lock_wait::LockWait;
use super::owners::Owners;
use super::removal::QueueRemoval;
use super::request::Request;
use super::step::{Purpose, Step, Wait, call};
use super::usage::Usage;
use super::{answer, creation, find, is_clustered, waits};
use crate::links::Broker;
use crate::services::leases::Leases;
use packhorse_catalog::{ConsumerState, Decision, Kind};
use packhorse_engine::command::{RefusalKind, Reply};
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::mail::{
    AgentMail, DefinitionsMail, Deleter, Deletion, PendingConsumer, QueueAction, QueueCounts,
    REGISTRY, Service, ServiceEvent,
};
use packhorse_engine::storage::Due;
use packhorse_engine::topology::arguments::CONSUMER_TIMEOUT;
use packhorse_engine::topology::{check_current, missing};
use packhorse_model::QueueName;

/// How often a task checks whether an eviction, or a claim without a user, has ended.
const POLL_MS: u64 = 100;

pub(super) struct Task {
    pub(super) request: Request,
    pub(super) broadcast: Broadcast,
    pub(super) removal: QueueRemoval,
    /// The client has used a queue that waits for its consumer, and the log has not taken that.
    pub(super) has_unrecorded_use: bool,
    lock_wait: LockWait,
    /// The purpose of the task's latest command, unless that was rejected.
    proposed: Option<Purpose>,
}

impl Task {
    pub(super) fn new(request: Request) -> Task {
        Task {
            request,
            broadcast: Broadcast::default(),
            removal: QueueRemoval::default(),
            has_unrecorded_use: false,
            lock_wait: LockWait::default(),
            proposed: None,
        }
    }

    pub(super) fn of_broker(name: QueueName, action: QueueAction) -> Task {
        Task::new(Request::of_broker(name, action))
    }

    /// Returns a task that deletes an unused queue, unless a client of any node uses it from now on.
    pub(super) fn if_unused(broker: &Broker<'_>, name: QueueName, action: QueueAction) -> Task {
        let untouched = broker
            .cx
            .catalog
            .unchanged(Kind::DeclaredQueue, name.as_str());

        let mut task = Task::of_broker(name, action);
        task.removal.untouched = Some(untouched);
        task
    }

    pub(super) fn has_proposed_use(&self) -> bool {
        matches!(
            self.proposed,
            Some(Purpose::Create | Purpose::Touch | Purpose::Claim)
        )
    }

    /// Checks the user's rights and the queue's state, and returns the first step.
    pub(super) fn begin(
        &mut self,
        broker: &mut Broker<'_>,
        leases: &mut Leases,
        owners: &Owners,
        admissions: &mut Admissions,
        id: u64,
    ) -> Result<Step, Error> {
        let has_purged = self.broadcast.purge_ends_ms.is_some();
        if has_purged {
            return self.check_not_refused().map(|()| Step::Done);
        }

        self.broadcast = Broadcast::default();
        let request = &self.request;
        let name = request.name.as_str();
        if broker.topology.is_reconciling(broker.cx, name) {
            return Ok(Step::Wait(Wait::Reconciliation));
        }
        if let QueueAction::Release(closed) = request.action {
            let disposal = owners.disposal(closed);
            return self
                .removal
                .begin_release(request, broker, closed, disposal);
        }

        request.authorize(broker)?;
        if broker.cx.may_await_read_lease() && request.needs_read_lease(broker) {
            return Ok(Step::Wait(Wait::ReadLease));
        }

        let Some(queue) = find(broker, &request.name) else {
            return match &request.action {
                QueueAction::Declare(new, own) => creation::begin(request, broker, id, new, own),
                QueueAction::Delete { .. } => check_current(broker.cx).map(|()| Step::Done),
                QueueAction::Collect | QueueAction::Expire | QueueAction::Record(_) => {
                    Ok(Step::Done)
                }
                _ => Err(broker.cx.not_found(missing("queue", name).text)),
            };
        };

        if self.removal.evicted == Some(queue) {
            return Ok(Step::Wait(Wait::Eviction));
        }
        if let Err(locked) = request.check_not_exclusive(broker) {
            return self.lock_wait.await_owner(request, broker, owners, locked);
        }
        if let QueueAction::Delete { .. } = request.action {
            request.authorize_deletion(broker, queue)?;
        }

        let usage = Usage {
            request,
            proposed: self.proposed,
        };
        match request.action {
            QueueAction::Purge | QueueAction::Delete { .. } => {
                QueueRemoval::begin(request, broker, queue)
            }
            QueueAction::Collect
                if request
                    .declared(broker)
                    .is_none_or(|queue| !queue.auto_delete) =>
            {
                Ok(Step::Done)
            }
            QueueAction::Collect | QueueAction::Expire => {
                let untouched = broker.cx.catalog.unchanged(Kind::DeclaredQueue, name);
                self.removal.untouched.get_or_insert(untouched);
                Ok(call(Call::CountUsers))
            }
            QueueAction::Record(state) => {
                let untouched = broker.cx.catalog.unchanged(Kind::DeclaredQueue, name);
                self.removal.untouched = Some(untouched);
                waits::begin(request, broker, state)
            }
            QueueAction::Consume(pending_consumer) => match usage.record(broker, leases) {
                Some(step) => Ok(step),
                None => admissions.begin(broker, request, queue, pending_consumer, self.proposed),
            },
            _ => usage.begin(broker, leases),
        }
    }

    /// Starts what the task waits for. The result carries the task's `id`.
    pub(super) fn wait(&mut self, broker: &mut Broker<'_>, id: u64, wait: Wait) {
        let resume = || Due::mail(REGISTRY, AgentMail::Resume(id).into());
        let service = Service::Declarations;

        match wait {
            Wait::Call(call) => self.broadcast.begin(broker, id, &self.request, call),
            Wait::Creation => {}
            Wait::Mail(shard) => {
                let owner = find(broker, &self.request.name)
                    .map_or(REGISTRY, |queue| broker.cx.outbox.owner(queue));
                let trail = AgentMail::Trail {
                    task: id,
                    next: Some(owner),
                };
                broker.cx.outbox.send(shard, trail.into());
            }

            Wait::ReadLease => broker.cx.when_current(resume()),
            Wait::Reconciliation => broker.cx.when_replicated(resume()),
            Wait::Acknowledgement => {
                self.proposed = None;
                broker.cx.when_acknowledged(
                    Kind::Queue,
                    self.request.name.as_str(),
                    move |cx, result| {
                        cx.outbox
                            .post(service.event(ServiceEvent::Decided { token: id, result }))
                    },
                );
            }
            Wait::Lock | Wait::Eviction => {
                let at_ms = broker.mono_ms() + POLL_MS;
                broker.cx.set_timer(service, id, Some(at_ms));
            }
            Wait::PurgeEnd(at_ms) => broker.cx.set_timer(service, id, Some(at_ms)),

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
                    intent: self.request.intent.clone(),
                    ..Deletion::new(queue, Deleter::Command(id))
                };
                broker
                    .cx
                    .outbox
                    .post(DefinitionsMail::Delete(Box::new(deletion)).into());
            }
        }
    }

    /// Returns the next step, once every node has answered the task's call.
    pub(super) fn conclude(
        &mut self,
        broker: &mut Broker<'_>,
        leases: &mut Leases,
        admissions: &mut Admissions,
    ) -> Result<Step, Error> {
        if let Some(ends_ms) = self.broadcast.purge_ends_ms
            && self.broadcast.coordinator.has_silent()
        {
            return Ok(Step::Wait(Wait::PurgeEnd(ends_ms)));
        }
        self.check_not_refused()?;

        match self.broadcast.call {
            Call::Purge | Call::PurgeCounted { .. } | Call::Delete { .. } => Ok(Step::Done),
            Call::FindOwner if self.broadcast.counts.consumers == 0 => Ok(Step::Wait(Wait::Lock)),
            Call::FindOwner => self
                .request
                .check_not_exclusive(broker)
                .map(|()| Step::Begin),
            Call::CountWhole { .. } => self.on_counted_whole(broker, leases),
            Call::Count | Call::CountUsers | Call::CountRivals => match self.request.action {
                QueueAction::Record(state) => self.record_counted(broker, state),
                QueueAction::Delete { .. } | QueueAction::Collect | QueueAction::Expire => self
                    .removal
                    .on_counted(&self.request, &self.broadcast, broker, leases),
                QueueAction::Consume(pending_consumer)
                    if !self.broadcast.counts.excludes(pending_consumer) =>
                {
                    leases.renew(broker, &self.request.name);
                    self.admit(broker, admissions, pending_consumer)
                }
                _ => {
                    leases.renew(broker, &self.request.name);
                    Ok(self.end_wait(broker))
                }
            },
        }
    }

    /// Returns the step after a count of the whole queue, unless the request needs a missing node.
    fn on_counted_whole(
        &mut self,
        broker: &mut Broker<'_>,
        leases: &mut Leases,
    ) -> Result<Step, Error> {
        // An application that starts must be able to declare its queue, and then waits for the home.
        let missing_node = match self.request.action {
            QueueAction::Declare(..) => None,
            // Lent messages are with consumers, and a count leaves those out.
            QueueAction::Inspect if self.broadcast.lacks_only_borrower() => None,
            _ => self.broadcast.missing_node(),
        };
        if let Some(node) = missing_node {
            let cx = &broker.cx;
            let name = cx
                .members
                .others
                .get(&node)
                .map_or(&cx.config.broker_name, |member| &member.name);
            let why =
                format!("may have messages on node {name}, which does not answer; try again later");
            return Err(self.request.error(ErrorKind::NotJoined, &why));
        }
        if self.broadcast.must_widen() {
            return Ok(call(self.broadcast.call));
        }

        Ok(match self.request.action {
            QueueAction::Purge => call(Call::Purge),
            QueueAction::Delete {
                if_unused,
                if_empty,
            } => match find(broker, &self.request.name) {
                Some(queue) => Step::Wait(Wait::Deletion {
                    queue,
                    if_unused,
                    if_empty,
                }),
                None => Step::Begin,
            },
            _ => {
                leases.renew(broker, &self.request.name);
                self.end_wait(broker)
            }
        })
    }

    /// Stores a state that needs a queue without consumers, if the count has found none.
    fn record_counted(&self, broker: &mut Broker<'_>, state: ConsumerState) -> Result<Step, Error> {
        let name = self.request.name.as_str();
        let untouched = broker.cx.catalog.unchanged(Kind::DeclaredQueue, name);
        if self.removal.untouched != Some(untouched) {
            return Ok(Step::Begin);
        }

        if self.broadcast.counts.consumers > 0 {
            return Ok(Step::Done);
        }
        waits::store(&self.request, broker, state)
    }

    /// Lets a queue that has lost its consumer stay like a new one, if the client has declared or
    /// polled it. RabbitMQ would have given that client a new queue, which it expects to last.
    fn end_wait(&mut self, broker: &mut Broker<'_>) -> Step {
        let state = match &self.request.action {
            QueueAction::Declare(new, _) => new.consumer_state(),
            QueueAction::Get => ConsumerState::Absent,
            _ => return Step::Done,
        };
        let Some(stored) = waits::state_of(broker, &self.request.name) else {
            return Step::Done;
        };
        let is_recorded = stored == state && broker.cx.is_current();
        if self.broadcast.counts.consumers > 0 || is_recorded {
            return Step::Done;
        }

        waits::store(&self.request, broker, state).unwrap_or_else(|_| {
            self.has_unrecorded_use = true;
            Step::Done
        })
    }

    fn check_not_refused(&self) -> Result<(), Error> {
        if !self.broadcast.is_refused() {
            return Ok(());
        }

        let why = if self.broadcast.call.is_purge() {
            "was not purged on every node; repeat the purge"
        } else {
            "in use, or part of a prepared transaction"
        };
        Err(self.request.error(ErrorKind::Invalid, why))
    }

    fn admit(
        &mut self,
        broker: &mut Broker<'_>,
        admissions: &mut Admissions,
        pending_consumer: PendingConsumer,
    ) -> Result<Step, Error> {
        let Some(queue) = find(broker, &self.request.name) else {
            return Ok(Step::Begin);
        };

        if admissions.try_admit(
            broker,
            &self.request,
            queue,
            pending_consumer,
            self.proposed,
        ) {
            return Ok(Step::Done);
        }
        self.lock_wait.await_consumer(&self.request, broker)
    }

    /// Returns the step after the log's decision.
    pub(super) fn on_decided(&mut self, decision: &Decision) -> Result<Step, Error> {
        match (decision, self.proposed) {
            (Decision::Rejected(_), _) => {
                self.proposed = None;
                Ok(Step::Begin)
            }
            (Decision::Acknowledged { .. }, Some(Purpose::Delete | Purpose::Record)) => {
                Ok(Step::Done)
            }
            (_, Some(Purpose::Record)) if self.request.client.is_some() => {
                self.has_unrecorded_use = true;
                Ok(Step::Done)
            }
            // An existing queue stays usable without the log.
            (Decision::Acknowledged { .. }, _) | (_, Some(Purpose::Touch)) => Ok(Step::Begin),
            (Decision::Unavailable(why), _) => Err((*why).into()),
        }
    }

    /// Returns the step after the reply to [`Wait::Deletion`].
    pub(super) fn on_deleted(&mut self, reply: Reply) -> Result<Step, Error> {
        if let Reply::Deleted { messages } = reply {
            self.broadcast.counts.messages = messages;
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
        Err(self.request.error(ErrorKind::Invalid, why))
    }

    /// Sends the task's result to its client, if it has one.
    pub(super) fn reply(&self, broker: &mut Broker<'_>, result: Result<(), Error>) {
        let Some(client) = self.request.client else {
            return;
        };
        let declared = self.request.declared(broker);
        let in_force = broker.topology.queue_in_force(self.request.name.as_str());
        let counts = QueueCounts {
            timeout_ms: in_force.and_then(|queue| queue.effective(CONSUMER_TIMEOUT)?.parse().ok()),
            is_classic: declared.is_some_and(|queue| queue.effective("x-queue-type").is_none()),
            ..self.broadcast.counts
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
                self.request.action,
                QueueAction::Declare(..) | QueueAction::Delete { .. }
            );
        }

        match self.request.action {
            _ if !has_succeeded => true,
            // A queue without a record is provisional.
            QueueAction::Declare(..) => broker
                .cx
                .catalog
                .get(Kind::Queue, self.request.name.as_str())
                .is_none(),
            QueueAction::Delete { .. } => self.proposed.is_none(),
            _ => false,
        }
    }
}
