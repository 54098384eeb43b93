//! Finds the trace context of a message.

use packhorse_amqp10::Limits;
use packhorse_amqp10::codec::Data;
use packhorse_amqp10::message::MessageView;
use packhorse_model::{ContentFormat, Head};
use packhorse_openwire::Message;

/// A sampled W3C trace context.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TraceParent {
    /// The trace.
    pub trace_id: u128,
    /// The sender's span.
    pub span_id: u64,
}

impl TraceParent {
    /// Parses a `traceparent`. Returns `None` if it is invalid or its sender did not sample the
    /// trace.
    pub fn parse(text: &str) -> Option<TraceParent> {
        let mut fields = text.trim().split('-');
        let mut hex = |digits| {
            let field = fields.next()?;
            if field.len() != digits || !field.bytes().all(|byte| byte.is_ascii_hexdigit()) {
                return None;
            }
            u128::from_str_radix(field, 16).ok()
        };

        let version = hex(2)?;
        let trace_id = hex(32)?;
        let span_id = hex(16)? as u64;
        let flags = hex(2)?;

        // Later versions may append fields.
        let is_valid = version != 0xff
            && (version > 0 || fields.next().is_none())
            && trace_id != 0
            && span_id != 0;
        let is_sampled = flags & 1 == 1;
        if !is_valid || !is_sampled {
            return None;
        }

        Some(TraceParent { trace_id, span_id })
    }
}

/// Returns a message's trace context, from where the OpenTelemetry instrumentations and the Azure
/// SDKs put it.
pub fn trace_parent(head: &Head, content: &[u8]) -> Option<TraceParent> {
    if head.format == ContentFormat::OpenWire {
        let properties = Message::from_stored(content).ok()?.properties().ok()?;
        return TraceParent::parse(&properties.get("traceparent")?.as_text()?.to_str());
    }

    let view = MessageView::parse(content, &Limits::default()).ok()?;
    if head.is_opaque() {
        return None;
    }

    let property = |name| view.application_properties()?.get(name);
    let value = property("traceparent")
        .or_else(|| view.message_annotation("traceparent"))
        .or_else(|| property("Diagnostic-Id"))?;
    match value.data() {
        Data::String(text) | Data::Symbol(text) => TraceParent::parse(text),
        Data::Binary(bytes) => TraceParent::parse(str::from_utf8(bytes).ok()?),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_valid_and_sampled_context_is_continued() {
        let trace = format!("{:032x}", 0xabc);
        let span = format!("{:016x}", 0xde);

        for text in [
            format!("00-{trace}-{span}-01"),
            format!(" 00-{trace}-{span}-03"),
            format!("01-{trace}-{span}-01-x"),
        ] {
            assert_eq!(
                TraceParent::parse(&text),
                Some(TraceParent {
                    trace_id: 0xabc,
                    span_id: 0xde
                }),
                "{text}"
            );
        }

        for text in [
            format!("00-{trace}-{span}-00"),
            format!("ff-{trace}-{span}-01"),
            format!("00-{trace}-{span}-01-x"),
            format!("00-{trace}-{span}-+1"),
            format!("00-{span}-{span}-01"),
            format!("00-{:032}-{span}-01", 0),
            format!("00-{trace}-{:016}-01", 0),
            String::new(),
        ] {
            assert_eq!(TraceParent::parse(&text), None, "{text}");
        }
    }
}
