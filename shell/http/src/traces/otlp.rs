//! The JSON encoding of an OTLP `ExportTraceServiceRequest`. Ids are hexadecimal, and 64-bit
//! numbers are strings.

use bytes::Bytes;
use packhorse_broker::{Span, SpanEvent};
use serde_json::{Value, json};

const KIND_INTERNAL: u8 = 1;
const KIND_PRODUCER: u8 = 4;
const KIND_CONSUMER: u8 = 5;
/// The trace is sampled, and the parent is known to be remote.
const FLAGS: u32 = 0x301;

pub(super) fn encode(broker: &str, spans: &[Span]) -> Bytes {
    let version = packhorse_model::broker_version!();
    let service = [
        text("service.name", "packhorse"),
        text("service.instance.id", broker),
        text("service.version", version),
    ];

    let scope = json!({
        "scope": { "name": "packhorse" },
        "spans": Value::from_iter(spans.iter().map(span)),
    });
    json!({ "resourceSpans": [{ "resource": { "attributes": service }, "scopeSpans": [scope] }] })
        .to_string()
        .into()
}

fn span(span: &Span) -> Value {
    let mut attributes = vec![
        text("messaging.system", "packhorse"),
        text("messaging.destination.name", span.queue.as_str()),
        number("messaging.message.envelope.size", span.bytes),
    ];
    for (key, value) in [
        ("messaging.message.id", span.message_id.as_deref()),
        ("messaging.packhorse.consumer", span.consumer.as_deref()),
        ("messaging.packhorse.outcome", span.outcome),
    ] {
        if let Some(value) = value {
            attributes.push(text(key, value));
        }
    }
    if let SpanEvent::Deliver {
        sequence,
        deliveries,
    }
    | SpanEvent::Settle {
        sequence,
        deliveries,
    } = span.event
    {
        attributes.push(number("messaging.packhorse.sequence", sequence));
        attributes.push(number(
            "messaging.packhorse.delivery_count",
            deliveries.into(),
        ));
    }

    let (operation, kind) = match span.event {
        SpanEvent::Deliver { .. } => ("deliver", KIND_PRODUCER),
        SpanEvent::Settle { .. } => ("settle", KIND_INTERNAL),
        SpanEvent::Enqueue => ("enqueue", KIND_CONSUMER),
    };

    attributes.push(text("messaging.operation.name", operation));
    let end_ms = u64::try_from(span.end_unix_ms).unwrap_or(0);
    let nanos = |ms: u64| ms.saturating_mul(1_000_000).to_string();
    json!({
        "traceId": format!("{:032x}", span.parent.trace_id),
        "parentSpanId": format!("{:016x}", span.parent.span_id),
        "spanId": format!("{:016x}", span.id),
        "flags": FLAGS,
        "name": format!("{operation} {}", span.queue),
        "kind": kind,
        "startTimeUnixNano": nanos(end_ms.saturating_sub(span.duration_ms)),
        "endTimeUnixNano": nanos(end_ms),
        "attributes": attributes,
    })
}

fn text(key: &str, value: &str) -> Value {
    json!({ "key": key, "value": { "stringValue": value } })
}

fn number(key: &str, value: u64) -> Value {
    json!({ "key": key, "value": { "intValue": value.to_string() } })
}
