//! Dispatch marks for single entries, so that a crash flags no neighbor of a message that was
//! pulled on its own.
//!
//! A client that redelivers by itself also dead-letters by the delivery count, so a false flag
//! costs it an attempt. Each such mark needs a flush before its dispatch, so their rate is limited,
//! and a faster flow marks ranges.

use super::Marks;
use crate::context::Context;
use crate::slot::Slot;
use packhorse_model::Sequence;
use packhorse_store::Op;

/// The minimum average time between two marks.
const INTERVAL_US: u64 = 50_000;
/// How many marks may follow each other at once.
const BURST: u64 = 20;

#[derive(Debug, Default)]
pub(super) struct SingleMarks {
    /// The entry that was marked last, until it is dispatched. It is held until its mark is
    /// durable.
    marked: Option<Sequence>,
    /// When a whole burst is available again, in monotonic microseconds.
    rested_at_us: u64,
}

impl Marks {
    /// Takes an entry that is not held and that no range covers. Returns whether it may go to the
    /// consumer now, or `None` if its range must be marked.
    #[cold]
    pub(crate) fn mark_single(
        &mut self,
        cx: &mut Context<'_, '_>,
        consumer: u32,
        slot: &Slot,
    ) -> Option<bool> {
        let consumer = cx.entries.consumers().get(consumer);
        if !(consumer.retains || consumer.marks_exactly) || consumer.credit() != 1 {
            return None;
        }

        let marks = self.single.get_or_insert_default();
        let sequence = slot.sequence;
        if marks.marked == Some(sequence) {
            let is_resident = slot.packed.resident(cx.turn.oldest_resident);
            if is_resident {
                marks.marked = None;
            }
            return Some(is_resident);
        }

        let rested_at_us = marks.rested_at_us.max(cx.turn.now.mono_us) + INTERVAL_US;
        if rested_at_us > cx.turn.now.mono_us + BURST * INTERVAL_US {
            return None;
        }
        **marks = SingleMarks {
            marked: Some(sequence),
            rested_at_us,
        };

        cx.turn.batch.push(Op::DispatchMark {
            queue: cx.entries.id(),
            first: sequence,
            count: 1,
        });
        cx.turn.batch.require_flush();
        cx.entries.base.hold(slot.packed.level(), sequence, cx.turn);
        Some(false)
    }
}
