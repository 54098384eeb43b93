//! Records spans for messages that carry a trace context. Without tracing, each hook costs one
//! comparison.

use crate::command::{Span, SpanEvent, TraceParent};
use crate::context::Context;
use crate::mail::Payload;
use packhorse_content::trace_parent;
use packhorse_model::{Content, Head};
use packhorse_queue::{Deliver, Queue};

/// Maximum spans that wait for the exporter. A slow collector loses spans and never delays a
/// message.
const MAX_SPANS: usize = 8192;

#[inline]
pub(super) fn on_enqueue(cx: &mut Context, queue: &Queue, head: &Head, payload: &Payload<'_>) {
    if cx.spans.is_some()
        && let Some(parent) = payload
            .bytes()
            .and_then(|content| trace_parent(head, content))
    {
        record(
            cx,
            queue,
            parent,
            head,
            payload.length(),
            SpanEvent::Enqueue,
        );
    }
}

#[inline]
pub(super) fn on_deliver(cx: &mut Context, queue: &Queue, entry: &Deliver) {
    if cx.spans.is_some()
        && let Content::Body(place) = entry.content()
        && let Some(parent) = cx
            .storage
            .cache()
            .look(place)
            .and_then(|content| trace_parent(&entry.head(), content))
    {
        let event = SpanEvent::Deliver {
            sequence: entry.sequence,
            deliveries: entry.deliveries,
        };
        record(cx, queue, parent, &entry.head(), place.length.into(), event);
    }
}

#[cold]
fn record(
    cx: &mut Context,
    queue: &Queue,
    parent: TraceParent,
    head: &Head,
    bytes: u64,
    event: SpanEvent,
) {
    let id = cx.random().max(1);
    let end_unix_ms = cx.now.wall_ms;
    let duration_ms = cx.broker_ms().saturating_sub(head.arrived_ms);

    let Some(buffer) = &mut cx.spans else { return };
    if buffer.spans.len() < MAX_SPANS {
        buffer.spans.push(Span {
            parent,
            id,
            queue: queue.name().clone(),
            event,
            end_unix_ms,
            duration_ms,
            bytes,
        });
    } else {
        buffer.dropped += 1;
    }
}
