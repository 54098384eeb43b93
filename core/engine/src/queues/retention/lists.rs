//! The table of a shard's lists, and which of them runs next.

use super::io::Reply;
use super::list::List;
use super::trimming;
use super::worker::Worker;
use crate::context::Context;
use crate::queues::slots::{Admission, Slots};
use crate::retained::{Asker, ListReport};
use packhorse_model::{QueueId, Sequence, SortedMap, SortedSet};
use packhorse_queue::{Queue, Section};
use packhorse_store::{LoadedEntries, Shortfall, Ticket};
use std::collections::VecDeque;

/// The most lists whose tasks wait for the store at once. Each may hold about 1 MiB, and must leave
/// most of the shard's loads to its consumers.
const MAX_BUSY: usize = 8;
/// The most lists of deleted queues, not counting those that can be restored. Clients can create
/// and delete queues without end.
const MAX_DELETED: usize = 10_000;
/// The least time between two warnings that a lack of space trims messages.
const WARNING_INTERVAL_MS: u64 = 600_000;

/// A list's worker, and its place in the schedule.
struct Scheduled {
    worker: Worker,
    is_ready: bool,
    deadline_us: Option<u64>,
    /// Until this broker time, the list of a deleted queue stays even if it is empty.
    keep_until_ms: u64,
    memory_bytes: u64,
}

#[derive(Default)]
pub(crate) struct Lists {
    all: SortedMap<QueueId, Box<Scheduled>>,
    ready: VecDeque<QueueId>,
    deadlines: SortedSet<(u64, QueueId)>,
    busy: usize,
    /// The lists that count towards [`MAX_DELETED`], by the time of the deletion.
    deleted: SortedSet<(u64, QueueId)>,
    /// The latest batch that has freed space for a shortfall.
    freed: Ticket,
    next_warning_ms: u64,
    memory_bytes: u64,
    is_stopped: bool,
}

impl Lists {
    pub(super) fn get(&self, id: QueueId) -> Option<&List> {
        self.all.get(&id).map(|scheduled| &scheduled.worker.list)
    }

    /// Returns the worker of a list, which is created if necessary, and schedules it.
    pub(super) fn wake(&mut self, cx: &mut Context, id: QueueId) -> &mut Worker {
        let scheduled = self.all.entry(id).or_insert_with(|| {
            Box::new(Scheduled {
                worker: Worker::new(List::new(cx, id)),
                is_ready: false,
                deadline_us: None,
                keep_until_ms: 0,
                memory_bytes: 0,
            })
        });
        if !std::mem::replace(&mut scheduled.is_ready, true) {
            self.ready.push_back(id);
        }
        &mut scheduled.worker
    }

    pub(super) fn keep_until(&mut self, id: QueueId, at_ms: u64) {
        if let Some(scheduled) = self.all.get_mut(&id) {
            scheduled.keep_until_ms = at_ms;
        }
    }

    /// Schedules the list of a queue that is new or has new settings. The list reads them only when
    /// it runs, because recovery passes through settings that were never in force.
    pub(crate) fn on_configured(&mut self, cx: &mut Context, queue: &Queue) {
        if queue.retention().is_enabled() || self.all.contains_key(&queue.id()) {
            self.wake(cx, queue.id());
        }
    }

    /// Takes in what a queue has retained, while the bodies are still cached.
    #[inline(never)]
    pub(crate) fn collect(&mut self, cx: &mut Context, queue: &mut Queue) {
        let list = &mut self.wake(cx, queue.id()).list;
        list.follow(cx, queue);
        list.collect(cx, queue);
        list.save(cx);
    }

    #[inline]
    pub(crate) fn has_ready(&self) -> bool {
        !self.ready.is_empty() && self.busy < MAX_BUSY && !self.is_stopped
    }

    #[inline]
    pub(crate) fn next_deadline(&self) -> Option<u64> {
        if self.has_ready() {
            return Some(0);
        }
        self.deadlines.first().map(|(at_us, _)| *at_us)
    }

    /// Schedules the lists whose deadline has passed.
    #[inline]
    pub(crate) fn tick(&mut self, cx: &mut Context) {
        while let Some(&(at_us, id)) = self.deadlines.first()
            && at_us <= cx.now.mono_us
        {
            self.deadlines.pop_first();
            self.wake(cx, id);
        }
    }

    /// Starts the tasks of the lists that are ready.
    #[inline(never)]
    pub(in crate::queues) fn run(&mut self, cx: &mut Context, slots: &Slots) {
        while self.has_ready()
            && let Some(id) = self.ready.pop_front()
        {
            self.run_one(cx, id, slots.get(id));
        }

        while self.deleted.len() > MAX_DELETED
            && let Some((_, id)) = self.deleted.pop_first()
        {
            if let Some(list) = self.get(id) {
                cx.outbox.warn(format!(
                    "the retained messages of the deleted queue \"{}\" are removed early, because a shard keeps those of at most {MAX_DELETED} deleted queues",
                    list.record.name
                ));
            }
            self.delete(cx, id);
        }
    }

    fn run_one(&mut self, cx: &mut Context, id: QueueId, queue: Option<&Queue>) {
        let Some(scheduled) = self.all.get_mut(&id) else {
            return;
        };
        scheduled.is_ready = false;
        let worker = &mut scheduled.worker;
        let now_ms = cx.broker_ms();

        let list = &mut worker.list;
        let others_bytes = self.memory_bytes - scheduled.memory_bytes;
        list.max_memory_bytes = max_memory_bytes(cx).saturating_sub(others_bytes);

        match (queue, list.record.deleted_ms) {
            (Some(queue), _) => list.follow(cx, queue),
            (None, Some(deleted_ms)) if !list.is_empty() || now_ms < scheduled.keep_until_ms => {
                if list.record.remains.is_none()
                    && list.directory(Section::Undo).oldest_ms().is_none()
                {
                    self.deleted.insert((deleted_ms, id));
                }
            }
            (None, _) => return self.delete(cx, id),
        }

        let mut due_ms = None;
        if !worker.is_busy() {
            due_ms = worker.run(cx, reported_ms(cx, queue));
            self.busy += usize::from(worker.is_busy());
        }
        worker.list.save(cx);
        if queue.is_none() && worker.list.is_empty() {
            due_ms = Some(scheduled.keep_until_ms);
        }

        let deadline_us =
            due_ms.map(|due_ms| (cx.now.mono_ms() + due_ms.saturating_sub(now_ms)) * 1000);
        if let Some(old_us) = std::mem::replace(&mut scheduled.deadline_us, deadline_us) {
            self.deadlines.remove(&(old_us, id));
        }
        if let Some(at_us) = deadline_us {
            self.deadlines.insert((at_us, id));
        }

        self.memory_bytes -= scheduled.memory_bytes;
        scheduled.memory_bytes = worker.list.memory_bytes();
        self.memory_bytes += scheduled.memory_bytes;
    }

    /// Passes the store's reply to the task that waits for it, unless the list is gone.
    pub(crate) fn resume(&mut self, cx: &mut Context, id: QueueId, reply: Reply<'_>) {
        let Some(scheduled) = self.all.get_mut(&id) else {
            return;
        };
        let worker = &mut scheduled.worker;
        if !worker.is_busy() || self.is_stopped {
            return;
        }

        let frees_space = worker.is_trimming() && worker.list.owed_bytes != [0; 2];
        worker.resume(cx, reply);
        worker.list.save(cx);
        if frees_space {
            self.freed = worker.list.written;
        }

        if !worker.is_busy() {
            self.busy -= 1;
            self.wake(cx, id);
        }
    }

    /// Passes loaded entries to their task, with those of the range that only memory has.
    pub(crate) fn on_entries_loaded(&mut self, cx: &mut Context, loaded: LoadedEntries) {
        let load = loaded.load;
        let id = load.queue.source();
        let mut entries = loaded.entries;

        if load.queue == Section::Undo.of(id)
            && let Some(list) = self.get(id)
        {
            list.unstored.add_to(&mut entries, load);
        }
        self.resume(cx, id, Reply::Entries(entries));
    }

    /// Ends a loan, unless the list had nothing to lend.
    pub(super) fn end_loan(
        &mut self,
        cx: &mut Context,
        id: QueueId,
        borrower: Asker,
        moved: Vec<Sequence>,
    ) {
        let scheduled = self.all.get(&id);
        if scheduled.is_some_and(|scheduled| scheduled.worker.borrower() == Some(borrower)) {
            self.resume(cx, id, Reply::Moved(moved));
        }
    }

    pub(super) fn on_shortfall(&mut self, cx: &mut Context, shortfall: Shortfall) {
        // The store has measured without knowing of the last trimming.
        if self.freed > cx.storage.durable() {
            return;
        }

        let mut lists = Vec::from_iter(
            self.all
                .values_mut()
                .map(|scheduled| &mut scheduled.worker.list),
        );
        trimming::assign_shortfall(&mut lists, shortfall, cx.broker_ms());

        let owing = lists.iter().filter(|list| list.owed_bytes != [0; 2]);
        let owing = Vec::from_iter(owing.map(|list| list.queue));
        if !owing.is_empty() && self.next_warning_ms <= cx.now.mono_ms() {
            self.next_warning_ms = cx.now.mono_ms() + WARNING_INTERVAL_MS;
            let text = "disk space is running low, so the oldest retained and restorable messages \
                        are being removed early; add space, or lower retain_ms or retain_bytes";
            cx.outbox.warn(text.into());
        }

        for id in owing {
            self.wake(cx, id);
        }
    }

    /// Deletes the list of a deleted queue.
    pub(super) fn delete(&mut self, cx: &mut Context, id: QueueId) {
        // Another shard may be about to write the moves of a loan. A list that has neither a queue
        // nor a time of deletion is deleted when it next runs, also after a crash.
        if let Some(scheduled) = self.all.get_mut(&id)
            && scheduled.worker.borrower().is_some()
        {
            let list = &mut scheduled.worker.list;
            if let Some(deleted_ms) = list.record.deleted_ms.take() {
                self.deleted.remove(&(deleted_ms, id));
            }
            list.is_changed = true;
            return list.save(cx);
        }

        let Some(scheduled) = self.all.remove(&id) else {
            return;
        };
        if let Some(at_us) = scheduled.deadline_us {
            self.deadlines.remove(&(at_us, id));
        }
        if let Some(deleted_ms) = scheduled.worker.list.record.deleted_ms {
            self.deleted.remove(&(deleted_ms, id));
        }

        self.busy -= usize::from(scheduled.worker.is_busy());
        self.memory_bytes -= scheduled.memory_bytes;
        scheduled.worker.delete(cx);
    }

    /// Stores the indexes and starts no more work, as the last step of a graceful shutdown.
    pub(in crate::queues) fn stop(&mut self, cx: &mut Context, slots: &Slots) {
        self.is_stopped = true;
        for (id, scheduled) in self.all.iter_mut() {
            scheduled
                .worker
                .store_postings(cx, reported_ms(cx, slots.get(*id)));
            scheduled.worker.list.save(cx);
        }
    }

    #[inline]
    pub(crate) fn memory_bytes(&self) -> u64 {
        self.memory_bytes
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = QueueId> {
        self.all.keys().copied()
    }

    /// Describes a list, if it has messages or its queue has retention.
    pub(in crate::queues) fn report(
        &self,
        cx: &Context,
        slots: &Slots,
        id: QueueId,
    ) -> Option<ListReport> {
        let list = self.get(id)?;
        let mut report = list.report(cx.broker_ms());

        // The list may not have run since the queue last changed.
        if let Some(slot) = slots.find(id) {
            report.name = slots[slot].name().clone();
            report.retain_ms = slots[slot].policy().retain_ms;
            if slots.admission(slot) == Admission::Terminating {
                report.deleted_ms = Some(report.now_ms);
            }
        } else if report.deleted_ms.is_none() {
            return None;
        }

        let is_retaining = report.retain_ms > 0 && report.deleted_ms.is_none();
        (is_retaining || !list.is_empty()).then_some(report)
    }
}

/// Returns the memory that all lists of a shard may use before they write unstored messages. That is
/// as much as the body cache gives up for them.
fn max_memory_bytes(cx: &Context) -> u64 {
    cx.storage.cache().budget() / 2
}

/// Returns the time before which a queue has reported all the messages that have left it.
fn reported_ms(cx: &Context, queue: Option<&Queue>) -> u64 {
    queue
        .and_then(|queue| queue.retention().unreported_since_ms())
        .unwrap_or(cx.broker_ms())
}
