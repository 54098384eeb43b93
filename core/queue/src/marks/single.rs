//! Dispatch marks for single entries, so that a crash flags no neighbor of a message that was pulled on its own.
//!
//! A client that redelivers by itself also dead-letters by the delivery count, so a false flag costs it an attempt. Each
//! such mark needs a flush before its dispatch, so their rate is limited, and a faster flow marks ranges.

use super::Marks;
use crate::indexed::IndexedEntries;
use crate::input::Turn;
use packhorse_model::Sequence;
use packhorse_store::Op;

/// The mean time between two marks, at the least.
const INTERVAL_US: u64 = 50_000;
/// How many marks may follow each other at once.
const BURST: u64 = 20;

#[derive(Debug, Default)]
pub(super) struct SingleMarks {
    /// The entry that was marked last, until it is dispatched. It is held until its mark is durable.
    marked: Option<Sequence>,
    /// When a whole burst is available again, in monotonic microseconds.
    rested_at_us: u64,
}

impl Marks {
    /// Takes an entry that is not held and that no range covers. Returns whether it may go to the consumer now, or `None`
    /// if its range must be marked.
    #[cold]
    pub(crate) fn mark_single(
        &mut self,
        entries: &mut IndexedEntries,
        consumer: u32,
        level: u8,
        sequence: Sequence,
        is_resident: bool,
        turn: &mut Turn<'_>,
    ) -> Option<bool> {
        let consumer = entries.consumers().get(consumer);
        if !consumer.retains || consumer.credit() != 1 {
            return None;
        }
        let marks = self.single.get_or_insert_default();
        if marks.marked == Some(sequence) {
            return Some(marks.marked.take_if(|_| is_resident).is_some());
        }
        let rested_at_us = marks.rested_at_us.max(turn.now.mono_us) + INTERVAL_US;
        if rested_at_us > turn.now.mono_us + BURST * INTERVAL_US {
            return None;
        }
        **marks = SingleMarks { marked: Some(sequence), rested_at_us };
        turn.batch.push(Op::DispatchMark { queue: entries.id(), first: sequence, count: 1 });
        turn.batch.require_flush();
        entries.hold(level, sequence, turn);
        Some(false)
    }
}
