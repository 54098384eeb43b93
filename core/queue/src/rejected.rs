//! Messages that a full queue rejects and also dead-letters.
//!
//! Such a message enters the queue like any other, so that it takes the usual way to the
//! dead-letter queue. It leaves as soon as it is ready, before a consumer can get it. After a crash
//! in between it is an ordinary entry, which is safe because its producer has no confirm.

use crate::context::Context;
use crate::entries::Entries;
use crate::entry::State;
use crate::footprint::Lazy;
use crate::limits::Usage;
use crate::relocate::{Cause, Relocations};
use alloc::string::String;
use alloc::vec::Vec;
use packhorse_model::{QueueKind, Reason, Sequence};

#[derive(Debug)]
struct RejectedEntry {
    level: u8,
    sequence: Sequence,
    body_bytes: u64,
}

/// The rejected entries that still wait for their flush, oldest first.
#[derive(Debug, Default)]
pub(crate) struct RejectedEntries {
    entries: Vec<RejectedEntry>,
    body_bytes: u64,
}

impl RejectedEntries {
    pub(crate) const EMPTY: RejectedEntries = RejectedEntries {
        entries: Vec::new(),
        body_bytes: 0,
    };

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns `usage` without these entries. If they counted against the limits, each rejection
    /// would cause the next one.
    pub(crate) fn deduct_from(&self, usage: Usage) -> Usage {
        Usage {
            messages: usage.messages.saturating_sub(self.entries.len() as u64),
            bytes: usage.bytes.saturating_sub(self.body_bytes),
        }
    }
}

/// Returns whether a message that exceeds a limit is to become a dead letter now.
#[inline]
pub(crate) fn can_dead_letter(entries: &Entries, relocations: &Lazy<Relocations>) -> bool {
    let policy = entries.policy();
    policy.dead_letter_rejected
        && policy.delivery_delay_ms == 0
        && entries.id().kind() == QueueKind::Queue
        && entries.capacity.rejects_by_backlog()
        && !relocations.is_target_full()
}

/// Dead-letters the entry that was just added, at once if it is ready.
pub(crate) fn add(
    cx: &mut Context<'_, '_>,
    relocations: &mut Relocations,
    level: u8,
    sequence: Sequence,
) {
    let Some(slot) = cx.entries.base.slot_at(level, sequence) else {
        return;
    };
    let entry = RejectedEntry {
        level,
        sequence,
        body_bytes: cx.entries.counts().bodies.estimate(slot.packed.length()),
    };

    let is_staged = try_dead_letter(cx, relocations, &entry);
    if is_staged {
        let rejected = cx.entries.base.rejected_mut();
        rejected.body_bytes += entry.body_bytes;
        rejected.entries.push(entry);
    }
}

/// Dead-letters the rejected entries that have become ready, and forgets the abandoned ones.
#[cold]
pub(crate) fn dead_letter_ready(cx: &mut Context<'_, '_>, relocations: &mut Relocations) {
    let mut rejected = core::mem::take(cx.entries.base.rejected_mut());
    rejected.entries.retain(|entry| {
        let is_staged = try_dead_letter(cx, relocations, entry);
        if !is_staged {
            rejected.body_bytes -= entry.body_bytes;
        }
        is_staged
    });
    *cx.entries.base.rejected_mut() = rejected;
}

/// Dead-letters an entry if it is ready. Returns whether it is still staged.
fn try_dead_letter(
    cx: &mut Context<'_, '_>,
    relocations: &mut Relocations,
    entry: &RejectedEntry,
) -> bool {
    let Some(place) = cx.entries.find(entry.level, entry.sequence) else {
        return false;
    };

    let state = cx.entries.slot(entry.level, place).packed.state();
    if state == State::Available {
        let cause = Cause::DeadLetter {
            reason: Reason::Overflow,
            detail: String::new(),
        };
        relocations.divert(cx, entry.level, place, cause);
    }
    state == State::Staged
}
