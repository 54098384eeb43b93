//! Finds the trace context of a message.

use crate::command::TraceParent;
use packhorse_amqp10::Limits;
use packhorse_amqp10::codec::Data;
use packhorse_amqp10::message::MessageView;
use packhorse_model::{ContentFormat, Head};
use packhorse_openwire::Message;

/// Looks where the OpenTelemetry instrumentations and the Azure SDKs put the context.
pub(crate) fn trace_parent(head: &Head, content: &[u8]) -> Option<TraceParent> {
    if head.format == ContentFormat::OpenWire {
        let properties = Message::from_stored(content).ok()?.properties().ok()?;
        return TraceParent::parse(&properties.get("traceparent")?.as_text()?.to_str());
    }
    let view = MessageView::parse(content, &Limits::default()).ok().filter(|_| head.message_format == 0)?;
    let property = |name| view.application_properties()?.get(name);
    let value = property("traceparent").or_else(|| view.message_annotation("traceparent"));
    match value.or_else(|| property("Diagnostic-Id"))?.data() {
        Data::String(text) | Data::Symbol(text) => TraceParent::parse(text),
        Data::Binary(bytes) => TraceParent::parse(str::from_utf8(bytes).ok()?),
        _ => None,
    }
}
