//! Keeps the [`ConsumerState`] of auto-delete and expiring queues true, on one broker as in a cluster.
//!
//! | Event | State |
//! |---|---|
//! | A node has a consumer | `Active` |
//! | The last consumer has not left by itself, or a count after the end of a node finds none | `Awaited` |
//! | A client declares or polls a queue without consumers, or the last one leaves a queue that stays | `Absent` |
//!
//! A node that has a consumer overrules any other state, so a wrong guess is corrected. While the
//! state is `Awaited`, the queue's [lease](crate::services::leases) runs.

use super::broadcast::Call;
use super::records;
use super::request::Request;
use super::step::{Purpose, Step, call, propose};
use super::task::Task;
use super::{Declarations, find, is_clustered};
use crate::links::Broker;
use packhorse_catalog::{ConsumerState, DeclaredQueue, Kind, Mode, Unavailable};
use packhorse_engine::context::Context;
use packhorse_engine::error::Error;
use packhorse_engine::mail::{Departure, QueueAction, Service};
use packhorse_engine::topology::check_current;
use packhorse_model::{Address, FullName, QueueId, QueueName, SortedMap, SortedSet};

pub(super) const TIMER: u64 = 4;
/// Checks are spread out, because the end of a node calls for one of every queue.
const CHECK_INTERVAL_MS: u64 = 100;
const CHECKS_PER_INTERVAL: usize = 256;

#[derive(Default)]
pub(super) struct Waits {
    /// The queues that have consumers on this node.
    local: SortedMap<QueueName, QueueId>,
    /// The queues whose stored state must be compared with their consumers.
    unchecked: SortedSet<QueueName>,
    /// The queues that are to become `Absent` when the log takes changes again.
    unrecorded: SortedSet<QueueName>,
}

impl Waits {
    pub(super) fn schedule_check(&mut self, cx: &mut Context, name: QueueName) {
        if self.unchecked.is_empty() {
            set_timer(cx);
        }
        self.unchecked.insert(name);
    }

    fn has_local_consumers(&self, broker: &Broker<'_>, name: &QueueName) -> bool {
        let local = self.local.get(name);
        local.is_some_and(|queue| find(broker, name) == Some(*queue))
    }
}

fn set_timer(cx: &mut Context) {
    let at_ms = cx.now.mono_ms() + CHECK_INTERVAL_MS;
    cx.set_timer(Service::Declarations, TIMER, Some(at_ms));
}

/// Returns the declaration of a queue that tracks its consumers.
fn tracked<'a>(broker: &'a Broker<'_>, name: &QueueName) -> Option<&'a DeclaredQueue> {
    let declared = broker.topology.exchanges().queues().get(name.as_str())?;
    declared.tracks_consumers().then_some(declared)
}

/// Returns the stored state of a queue that tracks its consumers.
pub(super) fn state_of(broker: &Broker<'_>, name: &QueueName) -> Option<ConsumerState> {
    tracked(broker, name).map(DeclaredQueue::consumer_state)
}

/// Returns whether a queue must wait if it turns out to have no consumer. An auto-delete queue with
/// a generated name must even if it has never had one, because only its declarer knew that name.
fn expects_consumer(broker: &Broker<'_>, name: &QueueName) -> bool {
    let Some(declared) = tracked(broker, name) else {
        return false;
    };

    let is_server_named = FullName::parse(name.as_str())
        .local()
        .starts_with("amq.gen-");
    match declared.consumer_state() {
        ConsumerState::Active => true,
        ConsumerState::Absent => declared.auto_delete && is_server_named,
        ConsumerState::Awaited => false,
    }
}

/// Returns the first step of [`QueueAction::Record`].
pub(super) fn begin(
    request: &Request,
    broker: &mut Broker<'_>,
    state: ConsumerState,
) -> Result<Step, Error> {
    let is_needed = match state {
        ConsumerState::Awaited => expects_consumer(broker, &request.name),
        _ => state_of(broker, &request.name).is_some_and(|stored| stored != state),
    };
    if !is_needed {
        return Ok(Step::Done);
    }

    check_current(broker.cx)?;
    if state == ConsumerState::Active {
        return store(request, broker, state);
    }
    Ok(call(Call::CountUsers))
}

/// Returns the step that stores a state, unless the declaration changes first.
pub(super) fn store(
    request: &Request,
    broker: &mut Broker<'_>,
    state: ConsumerState,
) -> Result<Step, Error> {
    let name = request.name.as_str();
    let Some(record) = broker.cx.catalog.get(Kind::DeclaredQueue, name) else {
        return Ok(Step::Done);
    };
    let command = records::touch(name, record, state.write_into(&record.value))
        .require(broker.cx.catalog.unchanged(Kind::DeclaredQueue, name));

    if !is_clustered(broker) {
        broker.topology.change_routes(broker.cx, &command);
        return Ok(Step::Done);
    }

    check_current(broker.cx)?;
    if broker.cx.log.is_outage(broker.mono_ms()) {
        return Err(Unavailable::NotSent.into());
    }
    Ok(propose(Purpose::Record, command))
}

fn name_of(broker: &Broker<'_>, queue: QueueId) -> Option<QueueName> {
    match broker.topology.address_of(queue)? {
        Address::Queue(name) => Some(name),
        _ => None,
    }
}

impl Declarations {
    pub(in crate::services) fn on_consumed(&mut self, broker: &mut Broker<'_>, queue: QueueId) {
        if let Some(name) = name_of(broker, queue)
            && tracked(broker, &name).is_some()
        {
            self.waits.local.insert(name.clone(), queue);
            self.record_local_consumers(broker, &name);
        }
    }

    /// Follows the end of a queue's last consumer on this node.
    pub(in crate::services) fn on_unused(
        &mut self,
        broker: &mut Broker<'_>,
        queue: QueueId,
        how: Departure,
    ) {
        let Some(name) = name_of(broker, queue) else {
            return;
        };
        let was_recorded = self.waits.local.remove(&name).is_some();
        if how == Departure::Involuntary {
            self.leases.interrupt(broker, &name);
            self.owners.dismiss_owner_of(broker, name.as_str());
        } else {
            self.leases.renew(broker, &name);
        }

        let Some(declared) = broker.topology.exchanges().queues().get(name.as_str()) else {
            return;
        };
        let is_auto_delete = declared.auto_delete;

        if is_auto_delete && matches!(how, Departure::Final | Departure::Premature) {
            self.collect(broker, name, how);
        } else if was_recorded {
            let may_return = is_auto_delete || how == Departure::Involuntary;
            let state = if may_return {
                ConsumerState::Awaited
            } else {
                ConsumerState::Absent
            };
            self.record(broker, name, state);
        }
    }

    /// Deletes an auto-delete queue, unless another node has a consumer.
    fn collect(&mut self, broker: &mut Broker<'_>, name: QueueName, how: Departure) {
        // A change of the state that is still under way is no use by another client.
        let is_recording = self
            .first_of(&name)
            .is_some_and(|id| matches!(self.tasks[&id].request.action, QueueAction::Record(_)));
        let mut task = if is_recording {
            Task::of_broker(name, QueueAction::Collect)
        } else {
            Task::if_unused(broker, name, QueueAction::Collect)
        };
        task.removal.is_premature = how == Departure::Premature;
        self.add(broker, task);
    }

    pub(super) fn record(
        &mut self,
        broker: &mut Broker<'_>,
        name: QueueName,
        state: ConsumerState,
    ) {
        self.add(broker, Task::of_broker(name, QueueAction::Record(state)));
    }

    /// Stores that a queue has a consumer here, if it has one and its state says otherwise.
    fn record_local_consumers(&mut self, broker: &mut Broker<'_>, name: &QueueName) {
        let is_outdated =
            state_of(broker, name).is_some_and(|state| state != ConsumerState::Active);
        if is_outdated && self.waits.has_local_consumers(broker, name) {
            self.record(broker, name.clone(), ConsumerState::Active);
        }
    }

    /// Follows a change of a queue's declaration.
    pub(super) fn follow_consumer_state(&mut self, broker: &mut Broker<'_>, name: &QueueName) {
        if tracked(broker, name).is_some() {
            self.record_local_consumers(broker, name);
        } else {
            self.waits.local.remove(name);
            self.waits.unrecorded.remove(name);
        }
    }

    /// Compares a queue's stored state with its consumers.
    pub(super) fn check_consumers(&mut self, broker: &mut Broker<'_>, name: QueueName) {
        let is_unrecorded = self.waits.unrecorded.remove(&name);
        if self.waits.has_local_consumers(broker, &name) {
            self.record_local_consumers(broker, &name);
        } else if is_unrecorded {
            self.record(broker, name, ConsumerState::Absent);
        } else if expects_consumer(broker, &name) {
            self.record(broker, name, ConsumerState::Awaited);
        }
    }

    /// Schedules a check of each queue, because its consumers may have ended with a node.
    pub(super) fn check_all_consumers(&mut self, broker: &mut Broker<'_>) {
        let declarations = broker.topology.exchanges().queues();
        for (name, declared) in declarations.iter() {
            if declared.tracks_consumers()
                && let Ok(name) = QueueName::new(name)
            {
                self.waits.schedule_check(broker.cx, name);
            }
        }
    }

    /// Tries later to store a state that the log has not taken.
    pub(super) fn retry_record(&mut self, cx: &mut Context, name: QueueName, state: ConsumerState) {
        if state == ConsumerState::Absent {
            self.waits.unrecorded.insert(name.clone());
        }

        // Any other node checks all queues when it has joined the log and is current.
        if cx.is_current() && cx.mode() != Mode::Upgrading {
            self.waits.schedule_check(cx, name);
        }
    }

    pub(super) fn on_check_timer(&mut self, broker: &mut Broker<'_>) {
        let due = self.waits.unchecked.iter().take(CHECKS_PER_INTERVAL);
        for name in Vec::from_iter(due.cloned()) {
            self.waits.unchecked.remove(&name);
            self.check_consumers(broker, name);
        }

        if !self.waits.unchecked.is_empty() {
            set_timer(broker.cx);
        }
    }
}
