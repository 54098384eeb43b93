//! Divides the shard's budget of resident entries among its queues, and carries out their page loads.
//!
//! All queues get the same window. It halves when they use more than the budget together, and doubles when they use
//! little, so shallow queues never page for the sake of deep ones.

use super::{QueueSet, QueueSlot};
use crate::command::Command;
use crate::context::Context;
use crate::io::Level;
use crate::mail::{AdminMail, Body};
use packhorse_model::{QueueId, Sequence};
use packhorse_queue::Window;
use packhorse_store::LoadedEntries;
use std::collections::BTreeMap;

/// Each resident entry stands for this much of the memory budget, and takes about a tenth of it.
const BUDGET_BYTES_PER_ENTRY: u64 = 512;
const PAGE_ENTRIES: u64 = 1024;
/// The smallest window is this fraction of a page.
const MIN_WINDOW_DIVISOR: u64 = 32;

#[derive(Debug)]
pub(super) struct Paging {
    window: Window,
    /// The largest window, which is half of the budget.
    max_entries: u64,
    /// The sum of the queues' resident entries, each counted up to the window.
    used: u64,
    /// Commands that have pinned entries, by id. The command is kept while it waits for them.
    pins: BTreeMap<u64, (QueueId, Option<Command>)>,
}

impl QueueSet {
    /// Lets queues page if the store can, with the given largest window or one that follows from the memory budget.
    pub(crate) fn configure_paging(&mut self, cx: &Context, window: Option<Window>) {
        let budget = cx.config.memory_bytes / u64::from(cx.config.shards) / BUDGET_BYTES_PER_ENTRY;
        let window = window.unwrap_or(Window::new((budget / 2).clamp(PAGE_ENTRIES, u32::MAX.into()), PAGE_ENTRIES));
        let (used, pins) = self.paging.take().map(|paging| (paging.used, paging.pins)).unwrap_or_default();
        self.paging = cx.storage.is_paged().then_some(Paging { window, max_entries: window.entries, used, pins });
    }

    /// Follows a queue's dispatch. Returns whether it has more to do at once.
    #[inline]
    pub(super) fn page(&mut self, cx: &mut Context, slot: usize) -> bool {
        let (Some(paging), QueueSlot { queue, resident, .. }) = (&mut self.paging, &mut self.slots[slot]) else {
            return false;
        };
        let has_more = queue.page_out(paging.window, &mut cx.storage.turn(cx.now));
        let now = queue.resident().min(paging.window.entries) as u32;
        paging.used = paging.used + u64::from(now) - u64::from(std::mem::replace(resident, now));
        self.request_page(cx, slot);
        has_more
    }

    /// Submits the load that a queue waits for, and resumes the commands whose entries it has loaded.
    #[inline]
    pub(super) fn request_page(&mut self, cx: &mut Context, slot: usize) {
        let (Some(paging), queue) = (&mut self.paging, &mut self.slots[slot].queue) else { return };
        if let Some((load, after)) = queue.take_page_load(paging.window) {
            cx.storage.load_entries(load, after);
        }
        if !paging.pins.is_empty() && !queue.is_loading_pins() {
            paging.resume_commands(cx, queue.id());
        }
    }

    /// Adapts the window to what the queues use.
    #[inline]
    pub(super) fn resize_window(&mut self) {
        let Some(Paging { window, max_entries, used, .. }) = &mut self.paging else { return };
        if *used / 2 > *max_entries && window.entries > window.page_entries.div_ceil(MIN_WINDOW_DIVISOR) {
            window.entries /= 2;
        } else if *used < *max_entries / 4 && window.entries < *max_entries {
            window.entries = (window.entries * 2).min(*max_entries);
        } else {
            return;
        }
        *used = 0;
        for (slot, QueueSlot { queue, resident, scheduled, .. }) in &mut self.slots {
            *resident = queue.resident().min(window.entries) as u32;
            *used += u64::from(*resident);
            if queue.resident() > window.entries {
                self.schedule.wake(slot, scheduled);
            }
        }
    }

    pub(crate) fn on_entries_loaded(&mut self, cx: &mut Context, loaded: LoadedEntries) {
        cx.storage.on_entries_loaded();
        let load = loaded.load;
        let missing = self.change(cx, load.queue, |queue, turn, _| queue.on_page_loaded(loaded, turn));
        if let (Some(missing @ 1..), Some(queue)) = (missing, self.get(load.queue)) {
            let text = format!(
                "queue \"{}\": the store is damaged: {missing} messages with sequence numbers up to {} are missing",
                queue.name(),
                load.last
            );
            cx.outbox.log(Level::Error, None, text);
        }
    }

    /// Keeps entries in memory until [`QueueSet::unpin`]. Returns whether they are there. If not, the command is
    /// replaced by `retry` as soon as they are.
    pub(crate) fn pin(
        &mut self,
        cx: &mut Context,
        command: u64,
        id: QueueId,
        sequences: impl IntoIterator<Item = Sequence>,
        retry: impl FnOnce() -> Command,
    ) -> bool {
        let slot = self.slot(id);
        let (Some(slot), Some(paging)) =
            (slot, self.paging.as_mut().filter(|paging| !paging.pins.contains_key(&command)))
        else {
            return true;
        };
        let queue = &mut self.slots[slot].queue;
        queue.pin(command, sequences);
        let must_wait = queue.is_loading_pins();
        paging.pins.insert(command, (id, must_wait.then(retry)));
        self.request_page(cx, slot);
        !must_wait
    }

    pub(crate) fn unpin(&mut self, cx: &mut Context, command: u64) {
        if let Some((id, _)) = self.paging.as_mut().and_then(|paging| paging.pins.remove(&command)) {
            self.change(cx, id, |queue, _, _| queue.unpin(command));
        }
    }

    /// Precedes the removal of a queue. Waiting commands then find that it is gone.
    pub(super) fn end_paging(&mut self, cx: &mut Context, slot: usize) {
        let (Some(paging), QueueSlot { queue, resident, .. }) = (&mut self.paging, &self.slots[slot]) else { return };
        paging.used -= u64::from(*resident);
        paging.resume_commands(cx, queue.id());
        paging.pins.retain(|_, (id, _)| *id != queue.id());
    }
}

impl Paging {
    #[cold]
    fn resume_commands(&mut self, cx: &mut Context, queue: QueueId) {
        for (&id, (_, command)) in self.pins.iter_mut().filter(|(_, (other, _))| *other == queue) {
            if let Some(command) = command.take() {
                cx.outbox.post(Body::Admin(AdminMail::Command { id, command }));
            }
        }
    }
}
