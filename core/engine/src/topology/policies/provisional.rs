//! Keeps a node from destroying messages by policies that the cluster may have changed.
//!
//! A node's policies are *provisional* from when it stops being current until it is current again
//! and has put all changes in force. Meanwhile the limits of policies remove nothing, and what a queue
//! of AMQP 0-9-1 would discard waits for its route, because a policy may have given it one.

use crate::context::Context;
use crate::mail::{Body, QueuesMail};
use crate::topology::Topology;
use packhorse_model::{OnFull, Policy, QueueId, REROUTING_QUEUE};
use std::sync::Arc;

/// A limit that is never reached. Without any, a queue would stop measuring its bodies.
const UNREACHABLE: u64 = 1 << 53;

/// Returns whether expired messages are discarded only for lack of a dead-letter exchange.
fn lacks_route_for_expired(policy: &Policy) -> bool {
    let target = policy.queue.dead_letter.as_ref();
    policy.discard_expired && target.is_some_and(|name| name.as_str() == REROUTING_QUEUE)
}

impl Topology {
    /// Returns whether the cluster may have changed the policies that are in force here.
    pub fn has_provisional_policies(&self) -> bool {
        self.policies.is_provisional
    }

    /// Makes the policies provisional or final, if that is due, and tells the affected queues.
    pub fn follow_currency(&mut self, cx: &mut Context) {
        let was_provisional = self.policies.is_provisional;
        let is_provisional = !cx.is_current() || (was_provisional && self.is_sweeping());
        if is_provisional == was_provisional {
            return;
        }

        self.policies.is_provisional = is_provisional;
        for (&id, policy) in self.policies.in_force.iter() {
            if cx.owns(id) && self.without_removals(id, policy).is_some() {
                cx.outbox.post(Body::Queues(QueuesMail::PolicyChanged(id)));
            }
        }
    }

    /// Returns the settings by which a queue acts now, given those in force.
    pub(crate) fn acting_policy(&self, id: QueueId, policy: Arc<Policy>) -> Arc<Policy> {
        if self.policies.is_provisional
            && let Some(safe) = self.without_removals(id, &policy)
        {
            return Arc::new(safe);
        }
        policy
    }

    /// Returns whether a queue's expired messages must wait for their route.
    pub(super) fn holds_expired(&self, id: QueueId) -> bool {
        let policy = self.policy(id);
        self.policies.is_provisional && policy.is_some_and(|policy| lacks_route_for_expired(policy))
    }

    /// Returns a queue's settings without those that could remove a message by an outdated policy,
    /// or `None` if it has none of them.
    fn without_removals(&self, id: QueueId, policy: &Policy) -> Option<Policy> {
        let has_policy_for = |setting| self.policies.stored.sets(id, setting);
        let drops = policy.queue.limits.on_full == OnFull::DropOldest
            && ["max_messages", "max_bytes", "full"]
                .into_iter()
                .any(has_policy_for);
        let limits_deliveries = has_policy_for("max_deliveries");
        let discards = lacks_route_for_expired(policy) || has_policy_for("discard_expired");
        if !drops && !limits_deliveries && !discards {
            return None;
        }

        let mut safe = policy.clone();
        if drops {
            let limits = &mut safe.queue.limits;
            limits.max_messages = None;
            if limits.max_bytes.is_some() {
                limits.max_bytes = Some(UNREACHABLE);
            }
        }
        if limits_deliveries {
            safe.queue.delivery_limit = 0;
        }
        if discards {
            safe.discard_expired = false;
        }
        Some(safe)
    }
}
