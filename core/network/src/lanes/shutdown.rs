//! What a node passes on to the others before it leaves the log at a graceful shutdown: its short
//! queues' homes, its borrowed messages, and the messages whose confirms wait for their homes.

use super::queue_lanes::QueueLanes;
use super::{Env, Lanes};
use packhorse_engine::context::Context;
use packhorse_engine::mail::{Body, PeersMail, REGISTRY};
use packhorse_model::{QueueId, SortedSet};

/// How long a shutdown waits for a queue's home and messages to move.
pub(crate) const HOMES_MS: u64 = 1_000;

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
    /// Returns whether this shard's messages may still leave for other nodes. The registry may not have
    /// begun the hand-over yet.
    pub fn awaits_hand_over(&self, cx: &Context) -> bool {
        let shutdown = &self.shared.shutdown;
        let is_finished = shutdown.has_begun() && shutdown.unfinished.is_empty();
        let mut queues = self.by_queue.values();
        !cx.members.others.is_empty() && !is_finished && queues.any(|lanes| lanes.delays_shutdown())
    }

    pub(super) fn begin_shutdown(&mut self, cx: &mut Context) {
        let shutdown = &mut self.shared.shutdown;
        shutdown.since_ms = Some(cx.now.mono_ms());

        for (&id, queue_lanes) in self.by_queue.iter() {
            if queue_lanes.ordering.is_some() {
                shutdown.unfinished.insert(id);
                self.shared.visit_schedule.push(id);
            }
        }
        shutdown.report_if_finished(cx);
    }
}

impl QueueLanes {
    fn delays_shutdown(&self) -> bool {
        let ordering = self.ordering.as_ref();
        ordering.is_some_and(|ordering| ordering.delays_shutdown()) || self.is_sending_home()
    }

    /// Ends the shutdown's wait for this queue, if it has nothing more to pass on or is out of time.
    pub(super) fn continue_shutdown(&self, env: &mut Env<'_>) {
        let Some(since_ms) = env.shared.shutdown.since_ms else {
            return;
        };
        if self.delays_shutdown() && !env.has_reached(since_ms + HOMES_MS) {
            return;
        }

        if env.shared.shutdown.unfinished.remove(&env.id) {
            env.shared.shutdown.report_if_finished(env.cx);
        }
    }
}
