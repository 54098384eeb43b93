//! Records spans for messages that carry a trace context. Without tracing, each hook costs one
//! comparison.

use super::tracer::Tracer;
use crate::command::{Span, SpanEvent};
use crate::context::Context;
use crate::mail::{Payload, Subscription};
use packhorse_content::{message_id_text, trace_parent};
use packhorse_model::{Content, EntryKey, Head, Outcome, QueueId, Sequence, TxnId};
use packhorse_queue::{Deliver, DeliveryKey, Queue};

#[inline]
pub(super) fn on_enqueue(
    cx: &mut Context,
    tracer: &mut Option<Tracer>,
    queue: &Queue,
    head: &Head,
    payload: &Payload<'_>,
) {
    if let Some(tracer) = tracer
        && let Some(content) = payload.bytes()
    {
        record_enqueue(cx, tracer, queue, head, content);
    }
}

#[inline]
pub(super) fn on_deliver(
    cx: &mut Context,
    tracer: &mut Option<Tracer>,
    queue: &Queue,
    entry: &Deliver,
    subscription: &Subscription,
) {
    if let Some(tracer) = tracer {
        record_delivery(cx, tracer, queue, entry, subscription);
    }
}

/// Records what a settlement that the queue has accepted did to its entry.
#[cold]
pub(super) fn on_settled(cx: &Context, tracer: &mut Tracer, queue: &Queue, sequence: Sequence) {
    let outcome = if queue.relocations().is_relocating(sequence) {
        "dead-lettered"
    } else if queue.indexed().entry(sequence).is_some() {
        "returned"
    } else {
        "acknowledged"
    };
    tracer.settle(
        EntryKey {
            queue: queue.id(),
            sequence,
        },
        outcome,
        cx.now.wall_ms,
    );
}

#[inline]
pub(super) fn on_staged(
    tracer: &mut Option<Tracer>,
    queue: QueueId,
    txn: TxnId,
    keys: &[DeliveryKey],
    outcome: &Outcome,
) {
    let Some(tracer) = tracer else { return };
    let outcome = match outcome {
        Outcome::Acknowledge => "acknowledged",
        Outcome::Reject { .. } => "dead-lettered",
        _ => "returned",
    };
    for &DeliveryKey { sequence, .. } in keys {
        tracer.stage(EntryKey { queue, sequence }, txn, outcome);
    }
}

#[cold]
fn record_enqueue(
    cx: &mut Context,
    tracer: &mut Tracer,
    queue: &Queue,
    head: &Head,
    content: &[u8],
) {
    let Some(mut span) = describe(cx, queue, head, content) else {
        return;
    };
    span.id = cx.random().max(1);
    tracer.add(span);
}

#[cold]
fn record_delivery(
    cx: &mut Context,
    tracer: &mut Tracer,
    queue: &Queue,
    entry: &Deliver,
    subscription: &Subscription,
) {
    let Content::Body(place) = entry.content() else {
        return;
    };
    let content = cx.storage.cache().look(place).unwrap_or_default();
    let Some(mut span) = describe(cx, queue, &entry.head(), content) else {
        return;
    };

    let Deliver {
        consumer,
        sequence,
        deliveries,
        ..
    } = *entry;
    span.id = cx.random().max(1);
    span.event = SpanEvent::Deliver {
        sequence,
        deliveries,
    };
    span.consumer = queue
        .indexed()
        .consumers()
        .actor_of(consumer)
        .map(|actor| actor.consumer().into());

    if subscription.browses || subscription.pre_settled {
        span.outcome = Some(if subscription.browses {
            "browsed"
        } else {
            "acknowledged"
        });
        tracer.add(span);
    } else {
        tracer.open(
            EntryKey {
                queue: queue.id(),
                sequence,
            },
            consumer,
            span,
        );
    }
}

/// Returns a span from the message's arrival until now, without an id, if its trace is sampled.
fn describe(cx: &Context, queue: &Queue, head: &Head, content: &[u8]) -> Option<Span> {
    Some(Span {
        parent: trace_parent(head, content)?,
        id: 0,
        queue: queue.name().clone(),
        event: SpanEvent::Enqueue,
        end_unix_ms: cx.now.wall_ms,
        duration_ms: cx.broker_ms().saturating_sub(head.arrived_ms),
        bytes: content.len() as u64,
        message_id: message_id_text(head, content).map(|id| format!("{id:.256}")),
        consumer: None,
        outcome: None,
    })
}
