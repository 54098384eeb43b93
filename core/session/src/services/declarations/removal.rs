//! The steps that purge or delete a queue, for a client or after its last use.

use super::broadcast::{Broadcast, Call};
use super::owners::local_owner;
use super::request::Request;
use super::step::{Purpose, Step, Wait, call, count_whole, propose};
use super::{editor, find, is_clustered, is_shared_auto_delete, records, waits};
use crate::links::Broker;
use crate::services::leases::Leases;
use packhorse_catalog::{Condition, ConsumerState, Disposal, Key, Kind, Lease, Mode, Unavailable};
use packhorse_engine::coordinator::{Coordinator, Decision};
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::holdings::{self, Recorded};
use packhorse_engine::mail::{DefinitionsMail, Eviction, QueueAction, QueueCounts};
use packhorse_engine::topology::check_current;
use packhorse_model::{BrokerId, QueueId, ShardId};
use packhorse_queue::DiscardReason;

#[derive(Default)]
pub(super) struct QueueRemoval {
    /// When releasing an exclusive queue, the shard of its closed connection. That connection's
    /// last rejections may still be on their way to the queue.
    pub(super) closed_on: Option<ShardId>,
    /// When deleting an unused queue, the condition that no client has touched it since.
    pub(super) untouched: Option<Condition>,
    /// The queue that a single broker is evicting. The task lasts until the name is free.
    pub(super) evicted: Option<QueueId>,
    /// The last consumer of an auto-delete queue may have missed messages that it had credit for.
    pub(super) is_premature: bool,
}

impl QueueRemoval {
    /// Returns the first step of a client's purge or deletion.
    pub(super) fn begin(
        request: &Request,
        broker: &Broker<'_>,
        queue: QueueId,
    ) -> Result<Step, Error> {
        let is_own = request.is_own(broker);
        if !is_own {
            check_current(broker.cx)?;
        }

        let is_alone = broker.cx.members.others.is_empty();
        let QueueAction::Delete {
            if_unused,
            if_empty,
        } = request.action
        else {
            // The count fixes which messages the other nodes purge.
            return Ok(call(if is_alone {
                Call::Purge
            } else {
                Call::CountWhole {
                    precedes_purge: true,
                }
            }));
        };
        if !is_alone && !is_own && (if_unused || if_empty) {
            return Ok(count_whole(broker));
        }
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

    /// Returns the first step in deleting an exclusive queue, provided that its owner is gone.
    /// `closed` is the connection that has closed, or `None` for any from before this node's
    /// restart.
    pub(super) fn begin_release(
        &mut self,
        request: &Request,
        broker: &mut Broker<'_>,
        closed: Option<u64>,
        disposal: Disposal,
    ) -> Result<Step, Error> {
        let is_over = |(node, (run, connection))| {
            let is_this_run = run == broker.cx.incarnation();
            let has_closed = match closed {
                Some(closed) => is_this_run && closed == connection,
                None => !is_this_run,
            };
            node == broker.env().id && has_closed
        };
        if !request
            .declared(broker)
            .and_then(|queue| queue.owner)
            .is_some_and(is_over)
        {
            return Ok(Step::Done);
        }

        match self.closed_on.take() {
            Some(shard) => Ok(Step::Wait(Wait::Mail(shard))),
            None => self.delete_queue(request, broker, None, disposal),
        }
    }

    /// Returns the step after the nodes have counted their messages and consumers.
    pub(super) fn on_counted(
        &mut self,
        request: &Request,
        broadcast: &Broadcast,
        broker: &mut Broker<'_>,
        leases: &mut Leases,
    ) -> Result<Step, Error> {
        let QueueCounts {
            depth,
            unacknowledged,
            consumers,
            is_recent,
            ..
        } = broadcast.counts;
        let counted = &broadcast.coordinator;
        let refuse = |why| Err(request.error(ErrorKind::Invalid, why));

        // A quorum queue is also in use while a `basic.get` or a cancelled consumer holds one of
        // its messages.
        let is_in_use = consumers > 0
            || (unacknowledged > 0 && broker.topology.is_declared_as_quorum(&request.name));

        // Nobody who names a dead-letter queue has asked for its messages to be discarded.
        let holds_letters = depth > 0
            && broker
                .topology
                .is_dead_letter_queue(broker.config(), &request.name);

        let force = match request.action {
            QueueAction::Collect | QueueAction::Expire if holds_letters => return Ok(Step::Done),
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
            QueueAction::Expire
                if leases.review(broker, &request.name, is_in_use) && !is_recent =>
            {
                true
            }
            _ => return Ok(Step::Done),
        };

        if broadcast.counts.is_in_doubt {
            return refuse("in use by a prepared transaction");
        }

        let awaited = silent_users(request, broker, counted);
        let is_within_grace =
            |node: &BrokerId| broker.cx.log.is_within_grace(*node, broker.mono_ms());
        if awaited.iter().any(is_within_grace) {
            return Err(may_be_in_use(request));
        }

        // A consumer has not given up the messages that it could not reach.
        if matches!(request.action, QueueAction::Collect)
            && (!awaited.is_empty() || has_stopped_holder(request, broker, counted))
        {
            return Err(may_be_in_use(request));
        }

        let state = waits::state_of(broker, &request.name).unwrap_or(ConsumerState::Absent);
        let has_lost_client = matches!(request.action, QueueAction::Expire)
            && (state != ConsumerState::Absent
                || broadcast.counts.is_interrupted
                || !awaited.is_empty());

        // RabbitMQ counts a queue as empty while consumers hold messages, which nobody has given up.
        let is_assumed_empty = matches!(request.action, QueueAction::Delete { if_empty: true, .. })
            && unacknowledged > 0;

        if has_lost_client || is_assumed_empty || self.is_premature {
            self.delete_queue(request, broker, Some(counted), Disposal::DeadLetter)
        } else if force {
            self.delete_queue(request, broker, Some(counted), Disposal::Discard)
        } else {
            Ok(call(Call::Delete { force }))
        }
    }

    /// Returns the step that deletes the queue of a single broker.
    fn delete_locally(
        &mut self,
        request: &Request,
        broker: &mut Broker<'_>,
        disposal: Disposal,
    ) -> Step {
        if disposal == Disposal::Discard {
            return call(Call::Delete { force: true });
        }
        let Some(queue) = find(broker, &request.name) else {
            return Step::Done;
        };

        if self.evicted == Some(queue) {
            return Step::Wait(Wait::Eviction);
        }
        if broker
            .topology
            .exchanges()
            .is_exclusive(request.name.as_str())
        {
            broker.topology.keep_letters_private(broker.cx, queue);
        }

        let mail = DefinitionsMail::Evict(Eviction {
            queue,
            disposal,
            reason: DiscardReason::QueueDeleted,
            is_own: true,
        });
        let owner = broker.cx.outbox.owner(queue);
        broker.cx.outbox.send(owner, mail.into());

        self.evicted = Some(queue);
        Step::Wait(Wait::Eviction)
    }

    /// Returns the step that deletes the queue. `counted` has the nodes' counts, if they were asked.
    fn delete_queue(
        &mut self,
        request: &Request,
        broker: &mut Broker<'_>,
        counted: Option<&Coordinator<BrokerId, QueueCounts>>,
        disposal: Disposal,
    ) -> Result<Step, Error> {
        let name = request.name.as_str();
        if !is_clustered(broker) {
            return Ok(self.delete_locally(request, broker, disposal));
        }
        if request.is_own(broker) {
            editor(broker).delete_own_queue(name, disposal);
            return Ok(Step::Done);
        }

        check_current(broker.cx)?;
        if broker.cx.log.is_outage(broker.mono_ms()) {
            return Err(Unavailable::NotSent.into());
        }

        let mut command = records::deletion(broker.cx, name, disposal);
        if let Some(untouched) = &self.untouched
            && !command.conditions.contains(untouched)
        {
            return Ok(Step::Done);
        }

        // An exclusive queue has its consumers on one node. Any other may have some on a silent one.
        if let Some(counted) = counted
            && local_owner(broker, name).is_none()
        {
            if counted.decide_by_leases(broker.cx) != Decision::Proceed {
                return Err(may_be_in_use(request));
            }
            command.conditions.extend(counted.conditions());
        }
        Ok(propose(Purpose::Delete, command))
    }
}

fn may_be_in_use(request: &Request) -> Error {
    let why = "may be in use on a node that is unreachable";
    request.error(ErrorKind::NotJoined, why)
}

/// Returns the silent nodes whose consumers may keep a queue from being deleted automatically.
fn silent_users(
    request: &Request,
    broker: &Broker<'_>,
    counted: &Coordinator<BrokerId, QueueCounts>,
) -> Vec<BrokerId> {
    let name = request.name.as_str();
    let is_automatic = matches!(request.action, QueueAction::Collect | QueueAction::Expire);
    // An exclusive queue has its consumers on one node.
    if !is_automatic || request.is_own(broker) || local_owner(broker, name).is_some() {
        return Vec::new();
    }

    let state = broker.cx.catalog.state();
    let generation = state
        .get(Kind::Queue, name)
        .map_or(0, |queue| queue.generation);
    let may_have_consumers = |node: &BrokerId| {
        state.node(*node).is_some_and(|node| {
            let knows_queue = node.lease != Lease::None || generation <= node.lease_end_revision;
            knows_queue && !node.is_stopped
        })
    };
    counted
        .silent()
        .copied()
        .filter(may_have_consumers)
        .collect()
}

/// Returns whether a node has shut down with messages of a shared auto-delete queue.
fn has_stopped_holder(
    request: &Request,
    broker: &Broker<'_>,
    counted: &Coordinator<BrokerId, QueueCounts>,
) -> bool {
    let name = request.name.as_str();
    let Some(queue) = broker.cx.catalog.get(Kind::Queue, name) else {
        return false;
    };
    if broker.cx.mode() != Mode::Log || !is_shared_auto_delete(broker, &request.name) {
        return false;
    }

    let key = Key::new(Kind::Queue, name);
    counted.silent().any(|node| {
        let recorded = holdings::find(broker.cx, *node, &key, queue.generation);
        !matches!(recorded, Recorded::Nothing)
    })
}
