//! Passes what the store has flushed or loaded to the queues.

use super::driver::Driver;
use super::memory::Memory;
use super::retention::{self, Lists};
use crate::context::Context;
use crate::io::Level;
use packhorse_queue::Input;
use packhorse_store::{Loaded, LoadedEntries, Ticket};

/// The owners that wait for the store.
pub struct StoreEvents<'a> {
    pub(super) driver: &'a mut Driver,
    pub(super) memory: &'a mut Memory,
    pub(super) lists: &'a mut Lists,
}

impl StoreEvents<'_> {
    /// Tells the waiting queues that all tickets through `up_to` are durable.
    pub fn on_durable(&mut self, cx: &mut Context, up_to: Ticket) {
        let awaiting = self.driver.slots.take_awaiting();
        for &slot in &awaiting {
            if self.driver.slots.is_durable(slot, up_to) {
                self.driver.apply(cx, slot, Input::Durable { up_to });
            }
        }
        self.driver.slots.recycle(awaiting);
    }

    /// Caches bodies that the store has loaded, and tells their queue.
    pub fn on_loaded(&mut self, cx: &mut Context, loaded: &Loaded) {
        let buffer = cx.storage.on_loaded(loaded);
        if let Some(slot) = self.driver.slots.find(loaded.load.queue) {
            self.memory.note_loaded_bytes(cx, slot, loaded);
            self.driver
                .apply(cx, slot, Input::Loaded { buffer, loaded });
        }
    }

    /// Continues a move that waited for a body from the store.
    pub fn on_loaded_for_promotion(&mut self, cx: &mut Context, loaded: &Loaded) {
        self.driver.on_loaded_for_promotion(cx, loaded);
    }

    /// Gives a loaded page of entries to its queue.
    pub fn on_entries_loaded(&mut self, cx: &mut Context, loaded: LoadedEntries) {
        cx.storage.on_entries_loaded();

        let load = loaded.load;
        if retention::is_for_list(&load) {
            return self.lists.on_entries_loaded(cx, loaded);
        }

        let missing = self.driver.change(cx, load.queue, |queue, turn, _| {
            queue.on_page_loaded(loaded, turn)
        });

        if let (Some(missing @ 1..), Some(queue)) = (missing, self.driver.slots.get(load.queue)) {
            let text = format!(
                "queue \"{}\": the store is damaged: {missing} messages with sequence numbers up to {} are missing",
                queue.name(),
                load.last
            );
            cx.outbox.log(Level::Error, None, text);
        }
    }
}
