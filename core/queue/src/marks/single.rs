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
    refilled_at_us: u64,
}

/// The result of [`Marks::mark_single`].
pub(crate) enum SingleMark {
    /// The entry's own mark is durable and its body is resident, so it may be delivered.
    Ready,
    /// The entry waits for its own mark, or for its body.
    Pending,
    /// The entry gets no mark of its own, so the caller must mark its range.
    NotApplicable,
}

impl Marks {
    /// Gives an entry a mark of its own, if the consumer needs that and has asked for only one
    /// message. The entry must be neither held nor covered by a range.
    #[cold]
    pub(crate) fn mark_single(
        &mut self,
        cx: &mut Context<'_, '_>,
        consumer: u32,
        slot: &Slot,
    ) -> SingleMark {
        let consumer = cx.entries.consumers().get(consumer);
        let needs_exact_marks = consumer.retains || consumer.marks_exactly;
        if !needs_exact_marks || consumer.credit() != 1 {
            return SingleMark::NotApplicable;
        }

        let marks = self.single.get_or_insert_default();
        let sequence = slot.sequence;
        if marks.marked == Some(sequence) {
            // The entry is no longer held, so its mark is durable.
            if !slot.packed.resident(cx.turn.oldest_resident) {
                return SingleMark::Pending;
            }
            marks.marked = None;
            return SingleMark::Ready;
        }

        // The rate limit is a token bucket of `BURST` marks, which gains one per interval.
        let refilled_at_us = marks.refilled_at_us.max(cx.turn.now.mono_us) + INTERVAL_US;
        if refilled_at_us > cx.turn.now.mono_us + BURST * INTERVAL_US {
            return SingleMark::NotApplicable;
        }
        **marks = SingleMarks {
            marked: Some(sequence),
            refilled_at_us,
        };

        cx.turn.batch.push(Op::DispatchMark {
            queue: cx.entries.id(),
            first: sequence,
            count: 1,
        });
        cx.turn.batch.require_flush();
        cx.entries.base.hold(slot.packed.level(), sequence, cx.turn);
        SingleMark::Pending
    }
}
