//! Holds spans until they are exported, and completes those of deliveries with their outcome.

use crate::command::{Span, SpanEvent, Spans};
use packhorse_model::{EntryKey, QueueId, Resolution, Sequence, SortedMap, TxnId};
use packhorse_queue::ConsumerId;
use std::ops::RangeInclusive;

/// Maximum spans that wait for the exporter, and maximum deliveries that wait for their outcome. A
/// slow collector loses spans and never delays a message.
const MAX_SPANS: usize = 8192;
/// How long the span of a delivery waits for the outcome. A later outcome gets a span of its own,
/// so that a trace also shows a consumer that hangs.
const OUTCOME_TIMEOUT_MS: u64 = 5_000;

/// The spans of one shard.
#[derive(Debug, Default)]
pub(super) struct Tracer {
    finished: Spans,
    open: SortedMap<EntryKey, OpenDelivery>,
}

#[derive(Debug)]
struct OpenDelivery {
    span: Span,
    consumer: ConsumerId,
    /// The transaction that has settled the delivery, and the outcome if that commits.
    staged: Option<(TxnId, &'static str)>,
    /// The outcome that was exported last.
    reported: Option<&'static str>,
}

impl OpenDelivery {
    fn report(&mut self, outcome: &'static str, wall_ms: i64, finished: &mut Spans) {
        let mut span = self.span.clone();
        span.outcome = Some(outcome);
        if self.reported.is_some()
            && let SpanEvent::Deliver {
                sequence,
                deliveries,
            } = span.event
        {
            span.event = SpanEvent::Settle {
                sequence,
                deliveries,
            };
            span.duration_ms = wall_ms.abs_diff(span.end_unix_ms);
            span.end_unix_ms = wall_ms;
        }
        push(finished, span);

        self.reported = Some(outcome);
        self.span.id = self.span.id.checked_add(1).unwrap_or(1);
    }
}

fn push(finished: &mut Spans, span: Span) {
    if finished.spans.len() < MAX_SPANS {
        finished.spans.push(span);
    } else {
        finished.dropped += 1;
    }
}

fn entries_of(queue: QueueId) -> RangeInclusive<EntryKey> {
    let key = |sequence| EntryKey { queue, sequence };
    key(0)..=key(Sequence::MAX)
}

impl Tracer {
    /// Returns the spans that are ready for export.
    pub(super) fn take(&mut self, wall_ms: i64) -> Spans {
        for delivery in self.open.values_mut() {
            if delivery.reported.is_none()
                && wall_ms.abs_diff(delivery.span.end_unix_ms) >= OUTCOME_TIMEOUT_MS
            {
                delivery.report("unsettled", wall_ms, &mut self.finished);
            }
        }
        std::mem::take(&mut self.finished)
    }

    pub(super) fn add(&mut self, span: Span) {
        push(&mut self.finished, span);
    }

    /// Keeps the span of a delivery until its outcome is known.
    pub(super) fn open(&mut self, entry: EntryKey, consumer: ConsumerId, span: Span) {
        if let Some(earlier) = self.open.remove(&entry) {
            self.abandon(earlier, span.end_unix_ms);
        }
        if self.open.len() >= MAX_SPANS {
            return self.add(span);
        }

        self.open.insert(
            entry,
            OpenDelivery {
                span,
                consumer,
                staged: None,
                reported: None,
            },
        );
    }

    pub(super) fn settle(&mut self, entry: EntryKey, outcome: &'static str, wall_ms: i64) {
        if let Some(mut delivery) = self.open.remove(&entry) {
            delivery.report(outcome, wall_ms, &mut self.finished);
        }
    }

    pub(super) fn stage(&mut self, entry: EntryKey, txn: TxnId, outcome: &'static str) {
        if let Some(delivery) = self.open.get_mut(&entry) {
            delivery.staged = Some((txn, outcome));
        }
    }

    /// Ends the deliveries that a transaction has settled in a queue.
    #[cold]
    pub(super) fn resolve(
        &mut self,
        queue: QueueId,
        txn: TxnId,
        resolution: Resolution,
        wall_ms: i64,
    ) {
        if resolution == Resolution::Prepared {
            return;
        }

        let ended = self.open.extract_if(entries_of(queue), |_, delivery| {
            delivery.staged.is_some_and(|(id, _)| id == txn)
        });
        for (entry, mut delivery) in Vec::from_iter(ended) {
            if let Some((_, outcome)) = delivery.staged.take()
                && resolution == Resolution::Commit
            {
                delivery.report(outcome, wall_ms, &mut self.finished);
            } else {
                // Some clients keep the delivery after a rollback, and settle it again.
                delivery.report("rolled-back", wall_ms, &mut self.finished);
                self.open.insert(entry, delivery);
            }
        }
    }

    /// Ends the deliveries of a consumer that has left, except those in a transaction.
    #[cold]
    pub(super) fn remove_consumer(&mut self, queue: QueueId, consumer: ConsumerId, wall_ms: i64) {
        let ended = self.open.extract_if(entries_of(queue), |_, delivery| {
            let is_rolled_back = delivery.reported == Some("rolled-back");
            delivery.staged.is_none() && (delivery.consumer == consumer || is_rolled_back)
        });
        for (_, delivery) in Vec::from_iter(ended) {
            self.abandon(delivery, wall_ms);
        }
    }

    #[cold]
    pub(super) fn remove_queue(&mut self, queue: QueueId, wall_ms: i64) {
        for (_, delivery) in Vec::from_iter(self.open.extract_if(entries_of(queue), |_, _| true)) {
            self.abandon(delivery, wall_ms);
        }
    }

    fn abandon(&mut self, mut delivery: OpenDelivery, wall_ms: i64) {
        if delivery.reported != Some("rolled-back") {
            delivery.report("returned", wall_ms, &mut self.finished);
        }
    }
}
