//! The queues of a shard and which of them need attention, so that a turn never visits an idle
//! queue.
//!
//! A *slot* is the index of a queue in this table. It is reused after the queue's deletion, so
//! whoever keeps state by slot must drop that state then.

use packhorse_model::{IdMap, QueueId, Seed, Sequence, SortedSet};
use packhorse_queue::Queue;
use packhorse_store::Ticket;
use std::ops::{Index, IndexMut};

/// Maximum capacity of a list of slots that is kept for reuse.
const MAX_SPARE_SLOTS: usize = 1024;

/// Whether a queue takes new messages. On a single broker it always does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Admission {
    Open,
    /// Sends wait for the outcome of a deletion. See [`super::seals`].
    Sealed,
    /// The queue was deleted. See [`super::terminating`].
    Terminating,
}

/// A queue and its membership in the lists of [`Slots`].
#[derive(Debug)]
struct QueueSlot {
    queue: Queue,
    is_ready: bool,
    is_awaiting: bool,
    deadline: Option<u64>,
    admission: Admission,
    /// See [`super::lapse_marks`].
    lapse_mark: Sequence,
}

#[derive(Debug, Default)]
pub(super) struct Slots {
    slots: slab::Slab<QueueSlot>,
    by_id: IdMap<QueueId, usize>,
    seed: Seed,
    /// Queues to dispatch.
    ready: Vec<usize>,
    /// Queues that wait for a ticket.
    awaiting: Vec<usize>,
    /// An empty list that replaces `ready` or `awaiting` when that is taken.
    spare: Vec<usize>,
    /// Queues to dispatch at a monotonic time, in microseconds.
    deadlines: SortedSet<(u64, usize)>,
}

impl Slots {
    pub(super) fn new(seed: Seed) -> Slots {
        Slots {
            by_id: seed.id_map(),
            seed,
            ..Slots::default()
        }
    }

    /// Returns the slot of a queue, unless its deletion has begun.
    #[inline]
    pub(super) fn find(&self, id: QueueId) -> Option<usize> {
        self.by_id.get(&id).copied()
    }

    /// As [`Slots::find`], but also leaves out a terminating queue.
    #[inline]
    pub(super) fn find_live(&self, id: QueueId) -> Option<usize> {
        self.find(id)
            .filter(|slot| self.admission(*slot) != Admission::Terminating)
    }

    #[inline]
    pub(super) fn admission(&self, slot: usize) -> Admission {
        self.slots[slot].admission
    }

    pub(super) fn set_admission(&mut self, slot: usize, admission: Admission) {
        self.slots[slot].admission = admission;
    }

    pub(super) fn lapse_mark(&self, slot: usize) -> Sequence {
        self.slots[slot].lapse_mark
    }

    #[inline]
    pub(super) fn set_lapse_mark(&mut self, slot: usize, mark: Sequence) {
        self.slots[slot].lapse_mark = mark;
    }

    pub(super) fn get(&self, id: QueueId) -> Option<&Queue> {
        self.find(id).map(|slot| &self[slot])
    }

    /// Returns `None` if the slot is vacant.
    pub(super) fn occupant(&mut self, slot: usize) -> Option<&mut Queue> {
        self.slots.get_mut(slot).map(|state| &mut state.queue)
    }

    pub(super) fn iter(&self) -> impl ExactSizeIterator<Item = (usize, &Queue)> {
        self.slots.iter().map(|(slot, state)| (slot, &state.queue))
    }

    /// Lists the slots in use, for callers that change the table while they visit them.
    pub(super) fn occupied(&self) -> Vec<usize> {
        self.iter().map(|(slot, _)| slot).collect()
    }

    pub(super) fn insert(&mut self, mut queue: Queue) -> usize {
        queue.indexed_mut().set_seed(self.seed);
        let id = queue.id();
        let slot = self.slots.insert(QueueSlot {
            admission: Admission::Open,
            lapse_mark: queue.entries().next_sequence(),
            queue,
            is_ready: false,
            is_awaiting: false,
            deadline: None,
        });
        self.by_id.insert(id, slot);
        slot
    }

    /// Reserves slots for recovered queues. The table grows in small steps instead of doubling,
    /// because its unused capacity can occupy physical memory.
    pub(super) fn reserve(&mut self, queues: usize) {
        if self.slots.len() + queues > self.slots.capacity() {
            self.slots.reserve_exact(queues.max(self.slots.len() / 8));
        }
    }

    /// Hides a queue from lookups by id. It keeps the returned slot until [`Slots::remove`].
    pub(super) fn begin_deletion(&mut self, id: QueueId) -> Option<usize> {
        self.by_id.remove(&id)
    }

    pub(super) fn remove(&mut self, slot: usize) {
        self.ready.retain(|other| *other != slot);
        self.awaiting.retain(|other| *other != slot);
        if let Some(at) = self.slots.remove(slot).deadline {
            self.deadlines.remove(&(at, slot));
        }
    }

    /// Returns the queues whose dispatch is scheduled.
    pub(super) fn ready_queues(&self) -> impl Iterator<Item = &Queue> {
        self.ready.iter().map(|slot| &self.slots[*slot].queue)
    }

    /// Schedules a dispatch of the queue.
    #[inline]
    pub(super) fn wake(&mut self, slot: usize) {
        if !std::mem::replace(&mut self.slots[slot].is_ready, true) {
            self.ready.push(slot);
        }
    }

    /// Adds the queue to the list of those that wait for a flush, if it has such work. Call this
    /// after any operation in which the queue may have written to the batch.
    #[inline]
    pub(super) fn await_durable(&mut self, slot: usize) {
        let state = &mut self.slots[slot];
        if !state.is_awaiting && state.queue.waits() {
            state.is_awaiting = true;
            self.awaiting.push(slot);
        }
    }

    /// Schedules a queue that has had an input.
    #[inline(always)]
    pub(super) fn on_input(&mut self, slot: usize) {
        // All but the first input of a turn usually find the queue in both lists.
        let state = &self.slots[slot];
        if state.is_ready && state.is_awaiting {
            return;
        }

        self.await_durable(slot);
        self.wake(slot);
    }

    pub(super) fn is_ready(&self, slot: usize) -> bool {
        self.slots[slot].is_ready
    }

    pub(super) fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Takes the ready queues. Each must be passed to [`Slots::dispatched`].
    pub(super) fn take_ready(&mut self) -> Vec<usize> {
        let empty = std::mem::take(&mut self.spare);
        std::mem::replace(&mut self.ready, empty)
    }

    /// Reschedules a queue. A dispatch follows every input, so this is the only place that updates
    /// its deadline.
    pub(super) fn dispatched(&mut self, slot: usize, has_more: bool, deadline: Option<u64>) {
        let state = &mut self.slots[slot];
        state.is_ready = has_more;
        if has_more {
            self.ready.push(slot);
        }

        let old = std::mem::replace(&mut state.deadline, deadline);
        if old != deadline {
            if let Some(at) = old {
                self.deadlines.remove(&(at, slot));
            }
            if let Some(at) = deadline {
                self.deadlines.insert((at, slot));
            }
        }
        self.await_durable(slot);
    }

    /// Takes the queues that wait for a ticket. Each must be passed to [`Slots::is_durable`].
    pub(super) fn take_awaiting(&mut self) -> Vec<usize> {
        let empty = std::mem::take(&mut self.spare);
        std::mem::replace(&mut self.awaiting, empty)
    }

    /// Takes back a list of ready or waiting queues, to reuse its memory.
    #[inline]
    pub(super) fn recycle(&mut self, mut list: Vec<usize>) {
        if list.capacity() <= MAX_SPARE_SLOTS {
            list.clear();
            self.spare = list;
        }
    }

    /// Returns whether the queue's ticket is durable. If not, the queue keeps waiting.
    pub(super) fn is_durable(&mut self, slot: usize, up_to: Ticket) -> bool {
        self.slots[slot].is_awaiting = false;
        let durable = self[slot].awaits().is_some_and(|ticket| ticket <= up_to);
        if !durable {
            self.await_durable(slot);
        }
        durable
    }

    pub(super) fn next_deadline(&self) -> Option<u64> {
        self.deadlines.first().map(|(at, _)| *at)
    }

    /// Schedules the queues whose deadline has passed.
    pub(super) fn wake_expired(&mut self, now_us: u64) {
        while self.next_deadline().is_some_and(|at| at <= now_us)
            && let Some((_, slot)) = self.deadlines.pop_first()
        {
            self.slots[slot].deadline = None;
            self.wake(slot);
        }
    }
}

impl Index<usize> for Slots {
    type Output = Queue;

    #[inline]
    fn index(&self, slot: usize) -> &Queue {
        &self.slots[slot].queue
    }
}

impl IndexMut<usize> for Slots {
    #[inline]
    fn index_mut(&mut self, slot: usize) -> &mut Queue {
        &mut self.slots[slot].queue
    }
}
