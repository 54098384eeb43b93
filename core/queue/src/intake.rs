//! How entries enter a queue and become ready: by a send, by a reservation or by recovery.

use crate::context::Context;
use crate::entry::{Event, State};
use crate::footprint::Lazy;
use crate::indexed::IndexedEntries;
use crate::input::{Enqueue, Turn};
use crate::marks::Marks;
use crate::relocate::Relocations;
use crate::suspects::Suspects;
use alloc::boxed::Box;
use packhorse_model::{Content, Head, Overlay, Sequence};
use packhorse_store::{RecoveredEntry, Ticket};

/// Adds new entries with their dispatch marks, and releases them when their batch is durable.
pub(crate) struct Intake<'a, 't> {
    pub(crate) entries: &'a mut IndexedEntries,
    pub(crate) marks: &'a mut Marks,
    pub(crate) turn: &'a mut Turn<'t>,
}

impl Intake<'_, '_> {
    /// Adds a message at the tail, and returns its sequence number.
    #[inline(always)]
    pub(crate) fn enqueue(self, message: Enqueue) -> Sequence {
        let slot = self.entries.base.append(message, self.turn);
        if slot.packed.state() == State::Available {
            self.entries.index_new(&slot, self.turn);
        }
        let is_delayed = slot.packed.head().due_ms().is_some();
        if slot.packed.persistent() && !is_delayed {
            self.marks.on_stored(self.entries, slot.sequence, self.turn);
        }
        slot.sequence
    }

    /// Reserves a position for an entry that will move here from another queue.
    #[inline]
    pub(crate) fn reserve(
        self,
        head: Head,
        content: Content,
        is_stored: bool,
        deliveries: u32,
        overlay: Box<Overlay>,
    ) -> Sequence {
        let entries = &mut self.entries.base;
        entries.reserve(
            head,
            content,
            is_stored,
            deliveries,
            Some(overlay),
            self.turn,
        )
    }

    /// Reserves a position for a new message whose record another shard writes.
    #[inline]
    pub(crate) fn reserve_copy(
        self,
        head: Head,
        content: Content,
        is_stored: bool,
        overlay: Option<Box<Overlay>>,
    ) -> Sequence {
        let deliveries = 0;
        let entries = &mut self.entries.base;
        let sequence = entries.reserve(head, content, is_stored, deliveries, overlay, self.turn);
        entries.stage_copy(&head, sequence, content.length());

        let is_delayed = head.due_ms().is_some();
        if head.persistent() && !is_delayed {
            self.marks.on_stored(self.entries, sequence, self.turn);
        }
        sequence
    }

    /// Releases the entries that have waited for the tickets up to `up_to`.
    #[inline]
    pub(crate) fn on_durable(self, up_to: Ticket, suspects: &Lazy<Suspects>) {
        let entries = self.entries;
        entries.base.set_durable(up_to);
        self.marks.on_durable(up_to);
        entries.release_staged(|ticket| ticket <= up_to, self.turn);

        while let Some((level, place)) = entries.base.pop_held() {
            // A held entry is staged if it has come back over a lane to its original position.
            if entries.slot(level, place).packed.state() == State::Staged {
                entries.transition_or_panic(level, place, Event::Durable, self.turn);
            }
            if suspects.any() {
                suspects.on_hold_ended(entries, level, place, self.turn);
            }
        }
    }
}

/// Adds an entry from before this start, and resumes its dead-lettering or its timers.
pub(crate) fn recover(
    cx: &mut Context<'_, '_>,
    suspects: &mut Lazy<Suspects>,
    relocations: &mut Lazy<Relocations>,
    mut entry: RecoveredEntry,
) {
    // A committed transaction may have rejected the entry, which then still has to move to the
    // dead-letter queue.
    let unsent_letter = match &mut entry.overlay {
        Some(overlay) if overlay.leaves() => overlay.dead_letter.take(),
        _ => None,
    };
    let blame = entry.suspect;

    let slot = cx.entries.recover_entry(entry);
    if let Some(blame) = blame {
        suspects.recover(&mut cx.entries.base, &slot, blame);
    }

    if let Some(letter) = unsent_letter {
        relocations.resume_dead_letter(cx, &slot, *letter);
    } else if slot.packed.is_timed() {
        cx.entries
            .start_timers(slot.packed.level(), slot.sequence, cx.turn);
    }
}
