//! Divides the shard's budget of resident entries among its queues, and carries out their page
//! loads.
//!
//! A queue's *window* is the number of entries that it may keep in memory. All queues get the same
//! window. It halves when they exceed the budget together, and doubles when they use little of it,
//! so short queues never page for the sake of long ones.
//!
//! If so many queues have messages that their overhead alone fills the budget, the queues without
//! consumers get the smallest window.

use super::slots::Slots;
use crate::command::Command;
use crate::context::Context;
use crate::mail::CommandStep;
use packhorse_model::{QueueId, Sequence, SortedMap};
use packhorse_queue::{Queue, Window};

/// The shard keeps one entry resident per this many bytes of its memory budget. The entry itself
/// uses about a tenth of them.
const BUDGET_BYTES_PER_ENTRY: u64 = 512;
const PAGE_ENTRIES: u64 = 1024;
/// The smallest window is this fraction of a page.
const MIN_WINDOW_DIVISOR: u64 = 256;

/// A command's hold on entries that must stay in memory.
#[derive(Debug)]
struct Pin {
    queue: QueueId,
    /// The command to run once the entries are loaded. `None` if they are in memory.
    retry: Option<Command>,
}

#[derive(Debug)]
pub(super) struct Paging {
    window: Window,
    /// The largest window, which is half of the budget.
    max_entries: u64,
    /// The resident entries of each slot, counted up to the window.
    resident: Vec<u32>,
    /// The sum of `resident`.
    used: u64,
    /// The pins of running commands, by command id.
    pins: SortedMap<u64, Pin>,
}

impl Paging {
    /// Sets up paging, and takes over the counts and pins of `old`. Returns `None` if the store
    /// cannot page.
    ///
    /// `window` is the largest window. By default it follows from the memory budget.
    pub(super) fn configure(
        old: Option<Paging>,
        cx: &Context,
        window: Option<Window>,
    ) -> Option<Paging> {
        if !cx.storage.is_paged() {
            return None;
        }

        let budget = cx.config.memory_bytes / u64::from(cx.config.shards) / BUDGET_BYTES_PER_ENTRY;
        let window = window.unwrap_or(Window::new(
            (budget / 2).clamp(PAGE_ENTRIES, u32::MAX.into()),
            PAGE_ENTRIES,
        ));

        let (resident, used, pins) = old
            .map(|old| (old.resident, old.used, old.pins))
            .unwrap_or_default();
        Some(Paging {
            window,
            max_entries: window.entries,
            resident,
            used,
            pins,
        })
    }

    /// Returns the size up to which recovery merges a queue's pages. A store with very many queues
    /// returns several short pages for each.
    pub(super) fn short_page_entries(&self) -> u64 {
        self.window.page_entries / 8
    }

    /// Pages a queue's entries out and in after its dispatch. Returns whether the queue needs
    /// another dispatch.
    #[inline]
    pub(super) fn page(
        &mut self,
        cx: &mut Context,
        slot: usize,
        queue: &mut Queue,
        is_crowded: bool,
    ) -> bool {
        let mut window = self.window;
        if is_crowded && !has_consumers(queue) {
            window.entries = window.page_entries.div_ceil(MIN_WINDOW_DIVISOR);
        }

        let has_more = queue.page_out(window, &mut cx.storage.turn(cx.now));
        // Free the memory of a fully paged-out queue now instead of when it becomes idle. After the
        // window shrinks, all queues may page out in the same turn.
        if has_more && queue.indexed().resident() == 0 && !has_consumers(queue) {
            queue.page_out(window, &mut cx.storage.turn(cx.now));
            queue.shrink_to_fit();
        }

        self.count(slot, queue.indexed().resident());
        self.request_page(cx, queue);
        has_more
    }

    /// Records how many entries the queue in `slot` has in memory, and updates the shard's sum.
    #[inline]
    fn count(&mut self, slot: usize, resident: u64) {
        if self.resident.len() <= slot {
            self.resident.resize(slot + 1, 0);
        }
        let counted = resident.min(self.window.entries) as u32;
        let previous = std::mem::replace(&mut self.resident[slot], counted);
        self.used = self.used + u64::from(counted) - u64::from(previous);
    }

    /// Submits the load that a queue waits for, and resumes the commands whose entries it has
    /// loaded.
    #[inline]
    pub(super) fn request_page(&mut self, cx: &mut Context, queue: &mut Queue) {
        if let Some((load, after)) = queue.take_page_load(self.window) {
            cx.storage.load_entries(load, after);
        }
        if !self.pins.is_empty() && !queue.indexed().is_loading_pins() {
            self.resume_commands(cx, queue.id());
        }
    }

    /// Adapts the window to what the queues use.
    #[inline]
    pub(super) fn resize_window(&mut self, slots: &mut Slots) {
        let Paging {
            window,
            max_entries,
            used,
            ..
        } = self;
        let min_entries = window.page_entries.div_ceil(MIN_WINDOW_DIVISOR);
        // The budget is twice the largest window.
        let is_over_budget = *used / 2 > *max_entries;
        let is_underused = *used < *max_entries / 4;

        if is_over_budget && window.entries > min_entries {
            window.entries /= 2;
        } else if is_underused && window.entries < *max_entries {
            window.entries = (window.entries * 2).min(*max_entries);
        } else {
            return;
        }

        for slot in slots.occupied() {
            self.count(slot, slots[slot].indexed().resident());
            if slots[slot].indexed().resident() > self.window.entries {
                slots.wake(slot);
            }
        }
    }

    /// Keeps entries in memory for a command. Returns `false` if some must be loaded first.
    pub(super) fn pin(
        &mut self,
        cx: &mut Context,
        command: u64,
        queue: &mut Queue,
        sequences: impl IntoIterator<Item = Sequence>,
        retry: impl FnOnce() -> Command,
    ) -> bool {
        if self.pins.contains_key(&command) {
            return true;
        }

        queue.indexed_mut().pin(command, sequences);
        let must_wait = queue.indexed().is_loading_pins();
        let pin = Pin {
            queue: queue.id(),
            retry: must_wait.then(retry),
        };
        self.pins.insert(command, pin);
        self.request_page(cx, queue);
        !must_wait
    }

    /// Forgets a command. Returns the queue in which it has pinned entries.
    pub(super) fn unpin(&mut self, command: u64) -> Option<QueueId> {
        self.pins.remove(&command).map(|pin| pin.queue)
    }

    /// Forgets a queue that is being deleted, and resumes its waiting commands so that they fail.
    pub(super) fn remove_queue(&mut self, cx: &mut Context, slot: usize, queue: QueueId) {
        self.count(slot, 0);
        self.resume_commands(cx, queue);
        self.pins.retain(|_, pin| pin.queue != queue);
    }

    #[cold]
    fn resume_commands(&mut self, cx: &mut Context, queue: QueueId) {
        for (&id, pin) in self.pins.iter_mut() {
            if pin.queue == queue
                && let Some(command) = pin.retry.take()
            {
                cx.outbox.post(CommandStep::Run(command).of(id));
            }
        }
    }
}

#[inline]
fn has_consumers(queue: &Queue) -> bool {
    let (consumers, _) = queue.indexed().consumer_demand();
    consumers > 0
}
