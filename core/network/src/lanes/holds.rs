//! Holds, which keep messages on this node while a backup or an export copies all nodes.
//!
//! The nodes are copied at different instants. Without a hold:
//!
//! 1. Node b is copied.
//! 2. A message moves from a to b.
//! 3. Node a is copied, and neither copy has the message.
//!
//! A held lane also begins no epoch, unless it has moving messages to resolve. A target that is
//! restored with an epoch that its source does not remember would refuse the lane.

mod gatherings;

use super::{Env, Host, Lanes, next_shard};
use gatherings::Gatherings;
use packhorse_engine::command::{HoldRequest, HoldStep, NetworkReply, Refusal, Reply, conflict};
use packhorse_engine::mail::{Body, CommandStep, HoldRound, LanesMail, REGISTRY};
use packhorse_model::QueueName;
use packhorse_queue::Queue;

const MAX_HOLDS: usize = 64;

#[derive(Clone, Debug, PartialEq)]
enum Scope {
    StoredQueues,
    Queue(QueueName),
}

impl Scope {
    fn covers(&self, queue: &Queue) -> bool {
        match self {
            Scope::StoredQueues => !queue.id().is_transient(),
            Scope::Queue(name) => queue.name() == name,
        }
    }
}

#[derive(Debug)]
struct Hold {
    id: u64,
    scope: Scope,
    /// The end of the lease, in monotonic milliseconds.
    until_ms: u64,
}

/// What commands ask of this shard's lanes.
#[derive(Debug, Default)]
pub(super) struct Holds {
    /// The holds that have not lapsed, in the order of their latest renewal.
    active: Vec<Hold>,
    gatherings: Gatherings,
}

impl Holds {
    fn apply(&mut self, request: &HoldRequest, scope: &Scope, now_ms: u64) -> Result<(), Refusal> {
        let is_requested = |hold: &Hold| hold.id == request.id && hold.scope == *scope;
        if let Some(at) = self.active.iter().position(is_requested) {
            self.active.remove(at);
        } else if request.step != HoldStep::Begin {
            let detail = "the hold on its messages has lapsed, so some may have changed nodes";
            return Err(conflict("hold-lapsed", detail.into()));
        }

        if request.step != HoldStep::End {
            self.reserve(now_ms)?;
            self.active.push(Hold {
                id: request.id,
                scope: scope.clone(),
                until_ms: now_ms + u64::from(request.lease_ms),
            });
        }
        Ok(())
    }

    /// Ensures capacity for one more hold, if necessary by dropping one whose lease has ended.
    fn reserve(&mut self, now_ms: u64) -> Result<(), Refusal> {
        if self.active.len() < MAX_HOLDS {
            return Ok(());
        }

        let Some(at) = self.active.iter().position(|hold| hold.until_ms <= now_ms) else {
            let detail = format!(
                "{MAX_HOLDS} backups or exports are running, which is the limit; try later"
            );
            return Err(conflict("hold-limit", detail));
        };
        self.active.remove(at);
        Ok(())
    }
}

impl Env<'_> {
    /// Returns whether a lease covers the queue. If so, the queue is visited when that ends.
    pub(super) fn is_held(&mut self) -> bool {
        let holds = self.shared.holds.active.iter();
        let until_ms = holds
            .filter(|hold| self.queue().is_some_and(|queue| hold.scope.covers(queue)))
            .map(|hold| hold.until_ms)
            .max();
        until_ms.is_some_and(|until_ms| !self.has_reached(until_ms))
    }

    /// Drops the queue's holds, because it has done what they were meant to prevent.
    pub(super) fn lapse_holds(&mut self) {
        let holds = &mut self.shared.holds.active;
        if !holds.is_empty()
            && let Some(queue) = self.queues.get(self.id)
        {
            holds.retain(|hold| !hold.scope.covers(queue));
        }
    }
}

impl Lanes {
    /// Runs a step on this shard, and passes it on. A refusal does not stop the round, because the
    /// end of a hold must reach all shards.
    pub(super) fn on_hold(&mut self, host: &mut Host<'_>, mut round: Box<HoldRound>) {
        match self.apply_hold(host, &round.request) {
            Ok(moving) => round.moving += moving,
            Err(refusal) => round.refusal = Some(refusal),
        }

        // A backup has only what is durable, and must not have a message that has left.
        let precedes_backup = round.request.queue.is_none() && round.request.step != HoldStep::End;
        let (shard, mail) = match next_shard(host.cx) {
            Some(shard) => (shard, Body::Lanes(LanesMail::Hold(round))),
            None => (REGISTRY, reply(*round)),
        };
        if precedes_backup {
            host.cx.send_when_durable(shard, mail);
        } else {
            host.cx.outbox.send(shard, mail);
        }
    }

    /// Returns how many messages of the held queues are still moving to other nodes.
    fn apply_hold(&mut self, host: &Host<'_>, request: &HoldRequest) -> Result<u64, Refusal> {
        let scope = match &request.queue {
            Some(name) => Scope::Queue(host.topology.queue_name(name)?),
            None => Scope::StoredQueues,
        };
        self.shared
            .holds
            .apply(request, &scope, host.cx.now.mono_ms())?;

        let mut moving = 0;
        for (&id, lanes) in &self.by_queue {
            if !host.queues.get(id).is_some_and(|queue| scope.covers(queue)) {
                continue;
            }

            for lane in &lanes.outgoing {
                if lane.leads_to_node(host.cx) {
                    moving += lane.moving();
                }
            }
            if request.step == HoldStep::End {
                self.shared.visit_schedule.push(id);
            }
        }
        Ok(moving)
    }

    /// Lets all holds lapse, so that a node that stops can hand its messages over.
    pub(super) fn drop_holds(&mut self) {
        if !self.shared.holds.active.is_empty() {
            self.shared.holds.active.clear();
            self.revisit_all();
        }
    }
}

fn reply(round: HoldRound) -> Body {
    let reply = match round.refusal {
        Some(refusal) => Reply::Refused(refusal),
        None => Reply::Network(NetworkReply::Held {
            moving: round.moving,
        }),
    };
    CommandStep::Reply(reply).of(round.command)
}
