//! What a node passes on to the others before it leaves the log at a graceful shutdown: its homes,
//! its borrowed messages, and the non-persistent messages that its restart would lose.
//!
//! The non-persistent messages of a queue are pushed to one node, as in a drain. A queue with a
//! home sends all its messages to the present or the next home instead, which keeps their order.
//! What has not left in time is stored on this node.

use super::pairing::Pairing;
use super::queue_lanes::QueueLanes;
use super::{Env, Lanes};
use packhorse_engine::context::Context;
use packhorse_engine::mail::{Body, PeersMail, REGISTRY};
use packhorse_engine::queues::QueueSet;
use packhorse_model::{QueueId, SortedSet};
use packhorse_queue::Queue;

/// How long a shutdown waits for a queue's home and borrowed messages to move.
const HOMES_MS: u64 = 1_000;
/// Replaces [`HOMES_MS`] for a queue with non-persistent messages.
pub(crate) const HAND_OVER_MS: u64 = 5_000;

#[derive(Debug, Default)]
pub(super) struct Shutdown {
    /// When the shutdown began, in monotonic milliseconds.
    since_ms: Option<u64>,
    /// The queues that the shutdown waits for.
    unfinished: SortedSet<QueueId>,
}

impl Shutdown {
    pub(super) fn has_begun(&self) -> bool {
        self.since_ms.is_some()
    }

    /// Lets the registry go on if this shard waits for no queue.
    fn report_if_finished(&self, cx: &mut Context) {
        if self.unfinished.is_empty() {
            cx.outbox.send(REGISTRY, Body::Peers(PeersMail::HandedOver));
        }
    }
}

impl Lanes {
    /// Returns whether other nodes may still take some of this shard's non-persistent messages. The
    /// registry may not have begun the hand-over yet.
    pub fn awaits_hand_over(&self, cx: &Context, queues: &QueueSet) -> bool {
        let shutdown = &self.shared.shutdown;
        if cx.members.others.is_empty() || (shutdown.has_begun() && shutdown.unfinished.is_empty())
        {
            return false;
        }
        queues
            .iter()
            .any(|queue| queue.entries().may_have_non_persistent())
    }

    pub(super) fn begin_shutdown(&mut self, cx: &mut Context, queues: &QueueSet) {
        let shutdown = &mut self.shared.shutdown;
        shutdown.since_ms = Some(cx.now.mono_ms());

        for (&id, queue_lanes) in self.by_queue.iter() {
            if queue_lanes.ordering.is_some()
                || queues
                    .get(id)
                    .is_some_and(|queue| queue.entries().may_have_non_persistent())
            {
                shutdown.unfinished.insert(id);
                self.shared.visit_schedule.push(id);
            }
        }
        shutdown.report_if_finished(cx);
    }
}

impl Env<'_> {
    /// Returns whether the node shuts down, and must give the queue's non-persistent messages to
    /// another. A queue that ends with a connection of this node needs none of that.
    pub(super) fn hands_over_messages(&self) -> bool {
        let has_some =
            |queue: &Queue| queue.entries().may_have_non_persistent() && !queue.is_paused();
        self.shared.shutdown.has_begun()
            && self.queue().is_some_and(has_some)
            && self.queues.outlives_node(self.cx, self.topology, self.id)
    }
}

impl QueueLanes {
    /// Ends the shutdown's wait for this queue, if it has nothing more to pass on or is out of time.
    pub(super) fn continue_shutdown(&self, env: &mut Env<'_>) {
        let Some(since_ms) = env.shared.shutdown.since_ms else {
            return;
        };

        let ordering = self.ordering.as_ref();
        let mut is_busy = ordering.is_some_and(|ordering| ordering.delays_shutdown());
        let mut timeout_ms = HOMES_MS;
        if env.hands_over_messages() {
            is_busy |= self.has_messages_to_push(env);
            timeout_ms = HAND_OVER_MS;
        }
        if is_busy && !env.has_reached(since_ms + timeout_ms) {
            return;
        }

        if env.shared.shutdown.unfinished.remove(&env.id) {
            env.shared.shutdown.report_if_finished(env.cx);
        }
    }

    /// Returns whether messages are on their way to another node, or have yet to go to one that can
    /// take them.
    fn has_messages_to_push(&self, env: &Env<'_>) -> bool {
        // The deliveries of closing consumers and unflushed messages will be ready in a moment.
        let expects_more = env
            .queue()
            .is_some_and(|queue| queue.stats().acquired > 0 || queue.entries().has_unflushed());

        let is_unfinished = |to: &Pairing| {
            let is_moving = self.moving_to(to.session.peer()).unwrap_or(0) > 0;
            let has_more = to.pushes() && (to.backlog > 0 || expects_more);
            is_moving || (has_more && self.obstacle(env, to).is_none())
        };
        self.pairings
            .iter()
            .any(|to| to.session.is_cluster() && is_unfinished(to))
    }
}
