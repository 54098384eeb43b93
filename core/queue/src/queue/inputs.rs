//! Passes each [`Input`] to the view or the method that applies it, and wraps the result in an
//! [`Answer`]. This module has no rules, and uses no field of the queue.

use super::Queue;
use crate::entry::Event;
use crate::input::{Answer, Effect, Input, Turn};
use alloc::vec::Vec;

/// Implements [`Queue::handle`].
#[inline(always)]
pub(super) fn apply(
    queue: &mut Queue,
    input: Input<'_>,
    turn: &mut Turn<'_>,
    out: &mut Vec<Effect>,
) -> Answer {
    match input {
        Input::Enqueue(message) => return Answer::Entered(queue.enqueue(message, turn)),
        Input::Durable { up_to } => queue.on_durable(up_to, turn, out),

        // Consumers.
        Input::Subscribe {
            consumer,
            pre_settled,
        } => queue.indexed_mut().subscribe(consumer, pre_settled),
        Input::Browse { consumer } => queue.add_browser(consumer),
        Input::Unsubscribe { consumer, cause } => queue.unsubscribe(consumer, cause),
        Input::Credit { consumer, limit } => queue.subscribers_mut().set_limit(consumer, limit),
        Input::BlockedCredit { consumer, credit } => queue
            .indexed_mut()
            .consumers_mut()
            .set_blocked(consumer, credit),
        Input::MarkExactly { consumer } => queue
            .indexed_mut()
            .consumers_mut()
            .set_marks_exactly(consumer),
        Input::Retain { consumer } => queue.indexed_mut().consumers_mut().set_retains(consumer),

        // Deliveries.
        Input::Settle { key, outcome } => {
            return Answer::Settled(queue.settle(key, outcome, turn, out));
        }
        Input::Redelivered { key } => queue.settlement(turn, out).count_redelivery(key),
        Input::Expire { key } => queue.settlement(turn, out).expire_delivery(key),
        Input::Unreadable { key } => {
            return Answer::Settled(queue.settlement(turn, out).unreadable(key));
        }

        // Data from the store.
        Input::Loaded { buffer, loaded } => queue
            .subscribers_mut()
            .on_bodies_loaded(buffer, loaded, turn, out),
        Input::Recovered(entry) => queue.recover_entry(*entry, turn, out),

        // Moves between queues.
        Input::Reserve {
            head,
            content,
            stored,
            deliveries,
            overlay,
        } => {
            let intake = queue.intake(turn);
            let sequence = intake.reserve(head, content, stored, deliveries, overlay);
            return Answer::Entered(sequence);
        }
        Input::ReserveCopy {
            head,
            content,
            stored,
            overlay,
        } => {
            let intake = queue.intake(turn);
            let sequence = intake.reserve_copy(head, content, stored, overlay);
            return Answer::Entered(sequence);
        }
        Input::Arrived { level, sequence } => {
            queue.end_reservation(level, sequence, Event::Durable, turn, out)
        }
        Input::Abandon { level, sequence } => {
            queue.end_reservation(level, sequence, Event::Abandon, turn, out)
        }
        Input::Relocate { key, to, stored } => {
            let answers = queue.relocation_answers(turn, out);
            return Answer::Settled(answers.on_accepted(key, to, stored));
        }
        Input::RelocateFailed { key } => queue.relocation_answers(turn, out).on_refused(key),

        // Transactions.
        Input::StageEnqueue {
            txn,
            head,
            content,
            identity,
        } => {
            let mut parts = queue.parts(turn, out);
            return Answer::Settled(parts.stage_add(txn, head, content, identity));
        }
        Input::StageSettle { txn, key, outcome } => {
            return Answer::Settled(queue.parts(turn, out).stage_settle(txn, key, outcome));
        }
        Input::StageAccept { txn, keys } => {
            return Answer::Settled(queue.parts(turn, out).stage_accept(txn, keys));
        }
        Input::ReturnUnstaged { key } => queue.parts(turn, out).return_unstaged(key),
        Input::StageRefused { txn } => queue.parts(turn, out).stage_refused(txn),
        Input::StageDuplicate {
            txn,
            identity,
            bytes,
        } => queue
            .parts(turn, out)
            .stage_duplicate(txn, &identity, bytes),
        Input::Gather {
            txn,
            operations,
            purpose,
        } => queue.parts(turn, out).gather(txn, operations, purpose),
        Input::Apply {
            txn,
            operations,
            resolution,
            buffers,
        } => {
            queue
                .parts(turn, out)
                .apply(txn, operations, resolution, buffers);
            queue.note_decided_parts();
        }
        Input::RecoveredOp(op) => queue.parts(turn, out).recovered_op(*op),
        Input::DropRefused { txn, operations } => {
            let rolled_back = queue.parts(turn, out).drop_refused(txn, operations);
            queue.note_decided_parts();
            return Answer::Settled(rolled_back);
        }

        // Duplicate detection.
        Input::OpenProducer {
            producer,
            lowest,
            next,
        } => {
            let detection = queue.duplicate_detection();
            return Answer::Floor(detection.open_producer(producer, lowest, next, turn));
        }
        Input::Look { identity, txn } => {
            let detection = queue.duplicate_detection();
            return Answer::Known(detection.look_up(&identity, txn, turn.broker_ms));
        }
        Input::Identify {
            identity,
            persistent,
        } => queue
            .duplicate_detection()
            .identify(&identity, persistent, turn),
        Input::RecoveredId(id, at_ms) => queue.duplicate_detection().recover_id(id, at_ms),
        Input::RecoveredProducer(producer) => {
            queue.duplicate_detection().recover_producer(*producer)
        }

        // The queue itself.
        Input::Delete => {
            queue.lanes().forget_loan_lanes(turn);
            queue.delete(turn, out)
        }
        Input::Settings(settings) => queue.store_settings(settings, turn),
    }
    Answer::Nothing
}
