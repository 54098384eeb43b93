//! The work on one ready queue at the end of a turn.

use super::lapse_marks::LapseMarks;
use super::memory::Memory;
use super::publish::Publisher;
use super::rates::Meters;
use super::retention::Lists;
use super::topics::TopicsMut;
use super::watch::Watches;
use crate::context::Context;
use crate::delivery_marker::DeliveryMarker;
use crate::topology::Topology;
use packhorse_model::OnFull;

/// The owners that act before or after a queue's dispatch.
pub(super) struct Dispatcher<'a> {
    pub(super) publisher: Publisher<'a>,
    pub(super) watches: &'a mut Watches,
    pub(super) lapse_marks: &'a mut LapseMarks,
    pub(super) memory: &'a mut Memory,
    pub(super) lists: &'a mut Lists,
    pub(super) meters: &'a mut Meters,
    pub(super) delivery_marker: &'a DeliveryMarker,
}

impl Dispatcher<'_> {
    /// Delivers a run of one queue's entries, serves its producers, and schedules its next
    /// dispatch.
    #[inline]
    pub(super) fn dispatch_queue(&mut self, cx: &mut Context, topology: &Topology, slot: usize) {
        if cx.network.cluster.is_some() {
            self.watches.await_home(cx, self.publisher.driver, slot);
        }
        let queue = &self.publisher.driver.slots[slot];
        if queue.capacity().on_full() == OnFull::DropOldest {
            self.publisher
                .backpressure
                .waiting
                .check_dead_letter_queue(cx, topology, slot, queue);
        }

        self.delivery_marker.enter(queue.id());
        let mut has_more = self.publisher.driver.dispatch(cx, slot);
        self.delivery_marker.leave();

        let belongs_to_topics = self.publisher.driver.slots[slot].id().belongs_to_topics();
        let retry_us = if belongs_to_topics {
            let mut topics = TopicsMut {
                topics: self.publisher.topics,
                driver: self.publisher.driver,
            };
            topics.serve_topics(cx, slot)
        } else {
            None
        };

        // Pass any freed capacity on to the producers.
        let queue = &self.publisher.driver.slots[slot];
        self.publisher.backpressure.overflows.serve(cx, slot, queue);
        self.publisher
            .backpressure
            .refusals
            .on_dispatched(slot, queue);
        if self.publisher.backpressure.wants_capacity(slot) {
            has_more |= self.publisher.serve_producers(cx, slot);
        }
        if belongs_to_topics {
            // The fan-out may have copied non-persistent bodies for subscriptions that are
            // dispatched next. Those bodies are readable only once their buffer is sealed.
            cx.storage.seal_volatile();
        }

        if cx.network.cluster.is_some() || topology.has_generations() {
            self.lapse_marks
                .update(cx, &mut self.publisher.driver.slots, slot);
        }

        let queue = &mut self.publisher.driver.slots[slot];
        if let Some(paging) = &mut self.publisher.driver.paging {
            has_more |= paging.page(cx, slot, queue, self.memory.is_crowded(cx));
        }

        if queue.capacity().has_discards() {
            cx.report_discards(queue);
        }
        if queue.retention().has_changes() {
            self.lists.collect(cx, queue);
        }
        self.meters.update(slot, queue, cx.now.mono_us);
        self.memory.update(cx, slot, queue);
        self.watches.on_dispatched(slot, queue.id());

        let auto_delete_us = self.publisher.auto_delete.check(cx, slot, queue);
        let deadline = queue
            .next_deadline()
            .into_iter()
            .chain(self.publisher.backpressure.capacity.next_deadline(slot))
            .chain(retry_us)
            .chain(auto_delete_us)
            .min();
        self.publisher
            .driver
            .slots
            .dispatched(slot, has_more, deadline);
    }
}
