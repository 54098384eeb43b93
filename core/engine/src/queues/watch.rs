//! Tracks which queues have changed and how many messages their consumers want. The lanes, which
//! transfer messages between brokers, use this to decide what to move.

use super::driver::Driver;
use crate::context::Context;
use crate::per_slot::PerSlot;
use packhorse_catalog::Mode;
use packhorse_model::{NO_HOME, OnFull, QueueId, QueueKind, is_system_queue};
use packhorse_queue::{Gate, Queue, Sparing};

/// The longest time that a consumer's drain waits for messages from other brokers.
pub const POLL_WAIT_MS: u64 = 2_000;

#[derive(Debug, Default)]
struct Watch {
    /// The queue is reported after each dispatch.
    is_watched: bool,
    /// Another broker may have messages, so an empty queue does not complete a drain.
    holds_drains: bool,
    /// The part of the demand that the queue does not track. [`Watches::demand`] adds the rest.
    demand: Demand,
}

impl Watch {
    fn is_unused(&self) -> bool {
        let Demand {
            bridges,
            credit,
            polls,
            stopped,
            ..
        } = self.demand;
        !self.is_watched && !self.holds_drains && !stopped && bridges + credit + polls == 0
    }
}

/// The consumers of a queue, without browsers.
#[derive(Clone, Copy, Debug, Default)]
pub struct Demand {
    /// The number of consumers.
    pub consumers: u64,
    /// Consumers that are links of a bridge.
    pub bridges: u64,
    /// The consumers' total credit, including what exceeds the read-ahead of their links.
    pub credit: u64,
    /// Ready messages that the consumers have refused, and that therefore use none of the credit.
    pub unwanted: u64,
    /// Some consumers have a selector, and none is exclusive.
    pub selects: bool,
    /// When a consumer last granted credit, in monotonic milliseconds.
    pub credited_ms: Option<u64>,
    /// The number of drain requests so far.
    pub polls: u64,
    /// The time of the latest drain request, in monotonic milliseconds.
    pub polled_ms: u64,
    /// No message may move to another broker. Either the queue is paused, or a shutdown has closed
    /// a consumer whose messages are not yet flagged as redelivered.
    pub stopped: bool,
}

/// Returns how many messages of `mean_bytes` another broker may send. A broker always waits for
/// capacity, even if the queue rejects the messages of clients.
pub fn capacity_for_peers(queue: &Queue, mean_bytes: u64) -> u64 {
    if queue.capacity().on_full() == OnFull::DropOldest {
        return queue.share(1, mean_bytes).unwrap_or(0);
    }
    if let Some(free) = queue.backlog_view().free_for_backlog(mean_bytes) {
        return free;
    }

    let (messages, bytes) = queue.capacity().free_capacity();
    let by_count = messages.unwrap_or(u64::MAX);
    let by_size = bytes.map_or(u64::MAX, |bytes| bytes.div_ceil(mean_bytes.max(1)));
    by_count.min(by_size)
}

/// Returns whether all messages of a queue must pass through one node of the cluster, its home.
pub fn needs_home(cx: &Context, queue: &Queue) -> bool {
    let Some(cluster) = &cx.network.cluster else {
        return false;
    };
    // A broker that stays out of its cluster serves its own data.
    if cx.mode() == Mode::Alone {
        return false;
    }

    let moves_between_nodes = match queue.id().kind() {
        _ if queue.id().is_transient() => return false,
        QueueKind::Queue if !is_system_queue(queue.name().as_str()) => cluster.redistribute,
        QueueKind::Subscription => true,
        _ => return false,
    };

    let policy = queue.policy();
    match policy.home.as_deref() {
        None => moves_between_nodes,
        // A spread queue could not keep the promise of these features.
        Some(NO_HOME) => {
            moves_between_nodes
                && (policy.exclusive
                    || policy.last_value_key.is_some()
                    || queue.indexed().exclusive_consumer().is_some())
        }
        Some(_) => true,
    }
}

#[derive(Debug, Default)]
pub(super) struct Watches {
    queues: PerSlot<Watch>,
    /// Queues that lanes must look at.
    changed: Vec<QueueId>,
}

impl Watches {
    pub(super) fn add_queue(&mut self, id: QueueId) {
        self.changed.push(id);
    }

    /// Holds the deliveries and confirms of a queue that newly needs a home, and reports the queue to the
    /// lanes, which decide when they may go on.
    #[inline]
    pub(super) fn await_home(&mut self, cx: &mut Context, driver: &mut Driver, slot: usize) {
        let queue = &mut driver.slots[slot];
        if !Gate::is_homed(queue) && needs_home(cx, queue) {
            Gate::closed().install(queue);
            queue.entries_mut().set_sparing(Sparing::FromExpiry);
            driver.remote_homes.announce(cx, queue.id(), true);
            self.changed.push(queue.id());
        }
    }

    pub(super) fn remove_queue(&mut self, slot: usize, id: QueueId) {
        self.queues.remove(slot);
        self.changed.push(id);
    }

    #[inline]
    pub(super) fn on_dispatched(&mut self, slot: usize, id: QueueId) {
        if self.is_watched(slot) {
            self.changed.push(id);
        }
    }

    pub(super) fn take_changed(&mut self) -> std::vec::Drain<'_, QueueId> {
        self.changed.drain(..)
    }

    pub(super) fn set(&mut self, slot: usize, is_watched: bool, holds_drains: bool) {
        let watch = self.queues.get_or_default(slot);
        watch.is_watched = is_watched;
        watch.holds_drains = holds_drains;
        self.shrink(slot);
    }

    pub(super) fn shrink(&mut self, slot: usize) {
        self.queues.remove_if(slot, Watch::is_unused);
    }

    #[inline]
    fn is_watched(&self, slot: usize) -> bool {
        self.queues.get(slot).is_some_and(|watch| watch.is_watched)
    }

    pub(super) fn holds_drains(&self, slot: usize) -> bool {
        self.queues
            .get(slot)
            .is_some_and(|watch| watch.holds_drains)
    }

    /// Returns the part of the demand that the queue does not know, for its subscribers to update.
    pub(super) fn demand_mut(&mut self, slot: usize) -> &mut Demand {
        &mut self.queues.get_or_default(slot).demand
    }

    /// Records that a consumer has granted credit. A drain request on a watched queue is held back,
    /// so that the lanes can first look for messages on other brokers.
    pub(super) fn note_credit(
        &mut self,
        slot: usize,
        now_ms: u64,
        drain: bool,
        has_credit: impl FnOnce() -> bool,
    ) {
        let is_relevant = drain || self.is_watched(slot);
        if !is_relevant || !has_credit() {
            return;
        }

        let Watch {
            is_watched,
            holds_drains,
            demand,
        } = self.queues.get_or_default(slot);
        demand.credited_ms = Some(now_ms);
        if drain {
            demand.polls += 1;
            demand.polled_ms = now_ms;
            *holds_drains = *is_watched;
        }
    }

    pub(super) fn demand(&self, slot: usize, queue: &Queue) -> Demand {
        // A paused queue reports no demand, so that other brokers do not send messages that its
        // consumers cannot receive.
        if queue.is_paused() {
            return Demand {
                stopped: true,
                ..Demand::default()
            };
        }

        let (consumers, credit) = queue.indexed().consumer_demand();
        let selects = queue.backlog_view().has_selector_demand()
            && queue.indexed().exclusive_consumer().is_none();
        let demand = self
            .queues
            .get(slot)
            .map(|watch| watch.demand)
            .unwrap_or_default();
        Demand {
            consumers,
            selects,
            credit: credit + demand.credit,
            unwanted: queue.indexed().unwanted(),
            ..demand
        }
    }
}
