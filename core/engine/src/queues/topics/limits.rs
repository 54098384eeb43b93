//! The limits of a source apply to its fullest target, so that a message is refused for all targets
//! or for none.

use super::{Place, TopicView, TopicsMut};
use crate::context::Context;
use crate::mail::TargetMail;
use packhorse_model::{OnFull, QueueId, SortedMap, SortedSet};

/// The sources whose capacity depends on their targets.
#[derive(Debug, Default)]
pub(super) struct LimitedSources {
    slots: SortedSet<usize>,
    /// The sources that were measured in this turn. Empty if there is only one shard.
    measured: SortedSet<usize>,
    /// The counts last sent to other shards: for each source's slot, the number of its producers
    /// that each full target blocks.
    reported: SortedMap<usize, SortedMap<QueueId, u64>>,
}

impl LimitedSources {
    pub(super) fn remove(&mut self, cx: &mut Context, slot: usize, id: QueueId) {
        self.slots.remove(&slot);
        self.measured.remove(&slot);
        self.report(cx, slot, id, SortedMap::new());
    }

    /// Tells the targets' shards how many producers of `source` each target blocks. Only changes
    /// are sent, with a count of 0 for a target that no longer blocks any.
    fn report(
        &mut self,
        cx: &mut Context,
        slot: usize,
        source: QueueId,
        blocked: SortedMap<QueueId, u64>,
    ) {
        let before = self.reported.remove(&slot).unwrap_or_default();
        let ended = before
            .keys()
            .filter(|target| !blocked.contains_key(target))
            .map(|target| (target, &0));
        let changed = blocked
            .iter()
            .filter(|(target, producers)| before.get(target) != Some(producers));

        for (&target, &producers) in ended.chain(changed) {
            let mail = TargetMail::Blocked {
                target,
                source,
                producers,
            };
            cx.outbox.send(cx.outbox.owner(target), mail.into());
        }

        if !blocked.is_empty() {
            self.reported.insert(slot, blocked);
        }
    }
}

impl TopicView<'_> {
    pub(super) fn occupancy(self, place: Place) -> (u64, u64) {
        match place {
            Place::Slot(slot) => self.driver.slots[slot].capacity().occupancy(),
            Place::Remote(queue) => self.topics.mirrors.occupancy(queue),
        }
    }

    fn drops_oldest(self, place: Place) -> bool {
        match place {
            Place::Slot(slot) => self.driver.slots[slot].capacity().on_full() == OnFull::DropOldest,
            Place::Remote(queue) => self.topics.mirrors.drops_oldest(queue),
        }
    }

    fn targets(self, slot: usize) -> impl Iterator<Item = (QueueId, Place)> {
        self.driver
            .sources
            .get(slot)
            .into_iter()
            .flat_map(|source| &source.targets)
            .map(|(id, to)| (*id, to.place))
    }
}

impl TopicsMut<'_> {
    /// Gives a source the occupancy of its fullest target, which counts against the source's
    /// limits. Targets that drop their oldest messages are skipped, since they always have room.
    pub(super) fn measure_targets(&mut self, cx: &mut Context, slot: usize) {
        let queue = &mut self.driver.slots[slot];
        if !queue.capacity().limited() {
            queue.capacity_mut().set_downstream((0, 0));
            return self.topics.limited.remove(cx, slot, queue.id());
        }

        let view = self.view();
        let mut most_messages = 0;
        let mut most_bytes = 0;
        for (_, place) in view.targets(slot) {
            if !view.drops_oldest(place) {
                let (messages, bytes) = view.occupancy(place);
                most_messages = messages.max(most_messages);
                most_bytes = bytes.max(most_bytes);
            }
        }
        self.driver.slots[slot]
            .capacity_mut()
            .set_downstream((most_messages, most_bytes));

        self.topics.limited.slots.insert(slot);
        if cx.config.shards > 1 {
            self.topics.limited.measured.insert(slot);
        }
    }

    pub(super) fn wake_limited_sources(&mut self, target: QueueId) {
        if self.topics.limited.slots.is_empty() {
            return;
        }
        let sources = self.topics.sources_feeding(target);
        for source in sources.filter(|source| self.topics.limited.slots.contains(source)) {
            self.driver.slots.wake(source);
        }
    }

    /// Tells the other shards how many producers wait for their queues. `count_blocked` counts
    /// those of a source.
    pub(super) fn report_blocked(
        &mut self,
        cx: &mut Context,
        count_blocked: impl Fn(usize) -> u64,
    ) {
        while let Some(slot) = self.topics.limited.measured.pop_first() {
            let view = self.view();
            let source = &self.driver.slots[slot];
            let mut blocked = SortedMap::new();
            if source.capacity().full().is_some()
                && let producers @ 1.. = count_blocked(slot)
            {
                for (id, place) in view.targets(slot) {
                    if matches!(place, Place::Remote(_))
                        && source.capacity().is_filled_by(view.occupancy(place))
                    {
                        blocked.insert(id, producers);
                    }
                }
            }
            self.topics.limited.report(cx, slot, source.id(), blocked);
        }
    }
}
