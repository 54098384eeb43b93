//! What lanes see of the queues: which have changed, and what their consumers want.

use super::{QueueSet, QueueSlot};
use crate::context::Context;
use packhorse_model::{OnFull, QueueId};
use packhorse_queue::{Effect, Empty, Queue, Turn};

/// The longest time that a consumer's drain waits for messages from other brokers.
pub(crate) const POLL_WAIT_MS: u64 = 2_000;

#[derive(Debug, Default)]
pub(super) struct Watch {
    /// The queue is reported after each dispatch.
    pub(super) is_watched: bool,
    /// Another broker may have messages, so an empty queue does not complete a drain.
    pub(super) holds_drains: bool,
    /// Holds the part that the queue does not know.
    pub(super) demand: Demand,
}

impl Empty for Watch {
    const EMPTY: &'static Watch = &Watch {
        is_watched: false,
        holds_drains: false,
        demand: Demand {
            consumers: 0,
            bridges: 0,
            credit: 0,
            unwanted: 0,
            selects: false,
            credited_ms: None,
            polls: 0,
            polled_ms: 0,
            stopped: false,
        },
    };
}

impl Watch {
    pub(super) fn is_unused(&self) -> bool {
        let Demand { bridges, credit, polls, stopped, .. } = self.demand;
        !self.is_watched && !self.holds_drains && !stopped && bridges + credit + polls == 0
    }

    /// A drain is held until the lanes have seen it.
    pub(super) fn note_credit(&mut self, now_ms: u64, drain: bool) {
        self.demand.credited_ms = Some(now_ms);
        if drain {
            (self.demand.polls, self.demand.polled_ms, self.holds_drains) =
                (self.demand.polls + 1, now_ms, self.is_watched);
        }
    }
}

/// The consumers of a queue, without browsers.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Demand {
    pub(crate) consumers: u64,
    /// Consumers that are links of a bridge.
    pub(crate) bridges: u64,
    /// Their credit, including what exceeds the read-ahead of their links.
    pub(crate) credit: u64,
    /// Ready messages that they have refused, and that therefore use none of the credit.
    pub(crate) unwanted: u64,
    /// Some have a selector, and none is exclusive.
    pub(crate) selects: bool,
    /// When a consumer last had credit to grant, in monotonic milliseconds.
    pub(crate) credited_ms: Option<u64>,
    /// The number of drains so far, and the time of the latest.
    pub(crate) polls: u64,
    pub(crate) polled_ms: u64,
    /// Nothing may leave: the queue is paused, or a shutdown has closed a consumer whose messages are not flagged yet.
    pub(crate) stopped: bool,
}

/// Returns how many messages of `mean_bytes` another broker may send. It waits even if clients would be rejected.
pub(crate) fn capacity_for_peers(queue: &Queue, mean_bytes: u64) -> u64 {
    if queue.on_full() == OnFull::DropOldest {
        return queue.share(1, mean_bytes).unwrap_or(0);
    }
    let (messages, bytes) = queue.free_capacity();
    messages.into_iter().chain(bytes.map(|bytes| bytes.div_ceil(mean_bytes.max(1)))).min().unwrap_or(u64::MAX)
}

impl QueueSet {
    /// Takes the queues that were created, deleted, or dispatched while watched.
    pub(crate) fn take_changed(&mut self) -> std::vec::Drain<'_, QueueId> {
        self.changed.drain(..)
    }

    pub(crate) fn watch(&mut self, id: QueueId, is_watched: bool, holds_drains: bool) {
        if let Some(slot) = self.slot(id) {
            let watch = &mut self.slots[slot].watch;
            (watch.is_watched, watch.holds_drains) = (is_watched, holds_drains);
            watch.release_if(Watch::is_unused);
        }
    }

    pub(crate) fn demand(&self, id: QueueId) -> Option<Demand> {
        let QueueSlot { queue, watch, .. } = &self.slots[self.slot(id)?];
        // Nothing leaves, and other brokers send nothing for consumers that cannot get it.
        if queue.is_paused() {
            return Some(Demand { stopped: true, ..Demand::default() });
        }
        let (consumers, credit) = queue.consumer_demand();
        let selects = queue.has_selector_demand() && queue.exclusive_consumer().is_none();
        Some(Demand {
            consumers,
            selects,
            credit: credit + watch.demand.credit,
            unwanted: queue.unwanted(),
            ..watch.demand
        })
    }

    /// Lends a queue for something that its consumers and producers cannot notice.
    pub(crate) fn lend<R>(
        &mut self,
        cx: &mut Context,
        id: QueueId,
        act: impl FnOnce(&mut Queue, &mut Turn<'_>, &mut Vec<Effect>) -> R,
    ) -> Option<R> {
        self.slot(id).map(|slot| self.lend_slot(cx, slot, act))
    }

    /// Lends a queue, and schedules its dispatch.
    pub(crate) fn change<R>(
        &mut self,
        cx: &mut Context,
        id: QueueId,
        act: impl FnOnce(&mut Queue, &mut Turn<'_>, &mut Vec<Effect>) -> R,
    ) -> Option<R> {
        let slot = self.slot(id)?;
        self.schedule.wake(slot, &mut self.slots[slot].scheduled);
        Some(self.lend_slot(cx, slot, act))
    }

    pub(super) fn lend_slot<R>(
        &mut self,
        cx: &mut Context,
        slot: usize,
        act: impl FnOnce(&mut Queue, &mut Turn<'_>, &mut Vec<Effect>) -> R,
    ) -> R {
        let QueueSlot { queue, scheduled, .. } = &mut self.slots[slot];
        let result = act(queue, &mut cx.storage.turn(cx.now), &mut self.effects);
        self.schedule.await_durable(slot, scheduled, queue);
        if !self.effects.is_empty() {
            self.run_effects(cx, slot);
        }
        self.request_page(cx, slot);
        result
    }
}
