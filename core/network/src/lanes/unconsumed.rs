//! Returns unconsumed messages that came from another node for local consumers, which have since
//! left. They go back if it still has later messages.
//!
//! They resume their positions there. If they waited for demand, the next consumer would get the
//! later messages first.
//!
//! A consumer may attach here, and either node may crash, at any point of a return. Three rules
//! keep the order:
//!
//! 1. The newest message goes first, so what remains here is always older than what the first node
//!    has.
//! 2. This node takes nothing from the sending node while unconsumed messages are on their way.
//! 3. This node is removed from an unconsumed message's route, so that no return delay holds it
//!    back later.

use super::Env;
use super::pairing::Pairing;
use super::queue_lanes::QueueLanes;
use super::restrictions::{Flow, Scope};
use packhorse_engine::options::LaneOptions;
use packhorse_lane::Route;
use packhorse_lane::wire::Wire;
use packhorse_model::{BrokerId, QueueKind, QueueName};
use packhorse_queue::Queue;

/// How long unconsumed messages wait for another local consumer.
const DELAY_MS: u64 = 200;
/// A queue with more messages, as after a drain, keeps them until there is demand.
const MAX_UNCONSUMED: u64 = 2048;

impl QueueLanes {
    /// Calls [`QueueLanes::send`], with the unconsumed messages of one node pushed back to it.
    pub(super) fn send_with_unconsumed(&mut self, env: &mut Env<'_>, name: &QueueName) {
        let Some(node) = self.owner_of_unconsumed(env) else {
            return self.send(env, name);
        };
        self.set_flow_to(node, Flow::Pushed, Scope::PublishedAt(node));
        self.send(env, name);
        self.set_flow_to(node, Flow::Usual, Scope::All);
    }

    /// Returns whether unconsumed messages are on their way to a node, so that its messages would
    /// overtake them and must wait. Messages that the node pushes do not wait.
    pub(super) fn is_returning_unconsumed(&self, to: &Pairing) -> bool {
        self.outgoing
            .iter()
            .any(|lane| lane.has_unconsumed() && lane.id.peer == to.session.peer())
            && to.is_node()
            && !to.remote.evacuates
    }

    fn set_flow_to(&mut self, node: BrokerId, flow: Flow, scope: Scope) {
        for pairing in &mut self.pairings {
            if pairing.is_node() && pairing.session.peer() == node {
                pairing.restrictions.flow = flow;
                pairing.restrictions.send_policy.scope = scope;
            }
        }
    }

    /// Returns the node that the oldest ready message should go back to.
    fn owner_of_unconsumed(&self, env: &mut Env<'_>) -> Option<BrokerId> {
        let has_more = |pairing: &&Pairing| {
            pairing.is_node() && pairing.remote.supply > 0 && pairing.remote.refusal.is_none()
        };
        let is_short = |queue: &Queue| {
            let (paged, _) = queue.indexed().paged();
            let (in_memory, _) = queue.indexed().unpaged();
            paged == 0 && in_memory <= MAX_UNCONSUMED
        };
        let takes_nothing = |pairing: &Pairing| {
            !pairing.has_demand() && (pairing.session.is_cluster() || !pairing.pushes())
        };

        let is_unwanted = self.activity.demand.consumers == 0
            && env.ready() > 0
            && env.queue().is_some_and(is_short)
            && self.pairings.iter().all(takes_nothing);
        if !is_unwanted || self.ordering.is_some() || !may_return(env) {
            return None;
        }

        let origin = env.queues.lend(env.cx, env.id, |queue, _, _| {
            queue
                .indexed_mut()
                .first_ready()
                .and_then(|at| queue.entries().origin_of(at))
        })??;
        let route = Route::decode(&origin.route).ok()?;
        let mut nodes = self.pairings.iter().filter(has_more);
        let first_node =
            nodes.find(|pairing| route.is_origin(pairing.session.peer(), pairing.remote_id))?;

        if let Some(active_ms) = self.activity.active_ms
            && !env.has_reached(active_ms + DELAY_MS)
        {
            return None;
        }
        Some(first_node.session.peer())
    }
}

/// Returns whether the queue's kind and settings allow unconsumed messages to be sent back.
fn may_return(env: &Env<'_>) -> bool {
    let Some(queue) = env.queue() else {
        return false;
    };
    let Some(cluster) = &env.cx.network.cluster else {
        return false;
    };

    // With limits, the sending node might take back only some unconsumed messages, which would
    // break their order.
    let limits = &queue.settings().limits;
    let is_unlimited = limits.max_messages.is_none() && limits.max_bytes.is_none();
    let is_ordinary = env.id.kind() == QueueKind::Queue && !env.id.is_transient();
    // An operator who has raised the delay wants messages to wait for their consumer's return.
    let is_delay_raised =
        env.cx.network.lanes.return_delay_ms > LaneOptions::default().return_delay_ms;

    !queue.indexed().has_groups()
        && is_unlimited
        && is_ordinary
        && !env.shared.draining
        && cluster.redistribute
        && !is_delay_raised
}
