//! From a content header to stored content.

use super::{Buffers, EXCHANGE, EXTRAS, Envelope, ROUTING_KEY, keys, queue_of};
use crate::classic::copy_entries;
use crate::view::{Arrival, correlation_id};
use crate::{Error, ErrorKind, amqp10};
use packhorse_amqp10::Limits;
use packhorse_amqp10::codec::{self, MessageId, ValueWriter};
use packhorse_amqp10::message::{self, MessageView, Section};
use packhorse_amqp091::{Properties, Table, Value};
use packhorse_model::{Head, HeadFlags, MAX_DURATION_MS, Temporary};

/// The AMQP 1.0 constructor of a binary with a 32-bit length.
const BINARY32: u8 = 0xb0;

/// A message whose body is about to arrive.
pub struct Incoming<'a> {
    /// Where it is published.
    pub envelope: Envelope<'a>,
    /// Its properties.
    pub properties: Properties<'a>,
    /// The length of its body.
    pub length: u32,
    /// Broker time, in milliseconds.
    pub broker_ms: u64,
}

fn seconds_to_millis(seconds: u64) -> Option<i64> {
    i64::try_from(seconds).ok()?.checked_mul(1000)
}

/// Takes a property that is text, and leaves any other.
fn take_text<'a>(property: &mut Option<&'a [u8]>) -> Option<&'a str> {
    let text = str::from_utf8((*property)?).ok()?;
    *property = None;
    Some(text)
}

/// As [`take_text`], for a property that AMQP 1.0 holds as a symbol, which must be ASCII.
fn take_ascii<'a>(property: &mut Option<&'a [u8]>) -> Option<&'a str> {
    if !(*property)?.is_ascii() {
        return None;
    }
    take_text(property)
}

/// Returns the address for a reply-to. One that could be mistaken for an address with a prefix also
/// stays in the property, so that consumers get it unchanged.
fn take_reply_to<'a>(property: &mut Option<&'a [u8]>) -> Option<&'a str> {
    let key = take_text(property)?;
    let queue = queue_of(key);
    if queue != key && Temporary::parse(queue).is_some() {
        return Some(queue);
    }

    if key.starts_with("/queues/") || key.starts_with("queue://") {
        *property = Some(key.as_bytes());
    }
    Some(key)
}

/// Returns whether a header can be an application property.
fn is_simple(value: Value<'_>) -> bool {
    match value {
        Value::Table(_) | Value::Array(_) | Value::Decimal(..) => false,
        Value::String(_) => value.as_text().is_some(),
        Value::Timestamp(seconds) => seconds_to_millis(seconds).is_some(),
        _ => true,
    }
}

fn put_simple(out: &mut Vec<u8>, value: Value<'_>) {
    match value {
        Value::Bool(value) => codec::put_boolean(out, value),
        Value::I8(value) => codec::put_byte(out, value),
        Value::U8(value) => codec::put_ubyte(out, value),
        Value::I16(value) => codec::put_short(out, value),
        Value::U16(value) => codec::put_ushort(out, value),
        Value::I32(value) => codec::put_int(out, value),
        Value::U32(value) => codec::put_uint(out, value),
        Value::I64(value) => codec::put_long(out, value),
        Value::F32(value) => codec::put_float(out, value),
        Value::F64(value) => codec::put_double(out, value),
        Value::Bytes(value) => codec::put_binary(out, value),

        Value::Timestamp(seconds) if let Some(at_ms) = seconds_to_millis(seconds) => {
            codec::put_timestamp(out, at_ms)
        }
        _ if let Some(text) = value.as_text() => codec::put_string(out, text),
        _ => codec::put_null(out),
    }
}

/// Writes the message annotations: the envelope, `extras`, and then `others`. If `extras` is
/// `None`, those in `others` are kept.
pub(super) fn put_annotations(
    out: &mut Vec<u8>,
    to: Envelope<'_>,
    extras: Option<&[u8]>,
    others: Option<codec::Map<'_>>,
) {
    message::write_annotations(out, |map| {
        for (name, text) in [(EXCHANGE, to.exchange), (ROUTING_KEY, to.key)] {
            codec::put_symbol(map.next(), name);
            codec::put_string(map.next(), text);
        }
        if let Some(extras) = extras {
            codec::put_symbol(map.next(), EXTRAS);
            codec::put_binary(map.next(), extras);
        }
        copy_entries(map, others, |name| {
            let is_replaced =
                name == EXCHANGE || name == ROUTING_KEY || (name == EXTRAS && extras.is_some());
            !is_replaced
        });
    });
}

/// Returns AMQP 1.0 content with the envelope that its address stands for.
pub fn readdress(content: &[u8], to: Envelope<'_>) -> Vec<u8> {
    let view = MessageView::stored(content);

    let mut out = Vec::new();
    put_annotations(&mut out, to, None, view.message_annotations());
    out.extend_from_slice(&content[view.layout().bare_start()..]);
    out
}

impl Incoming<'_> {
    /// A time to live of 0 asks for delivery only to a consumer that is ready. This is how long
    /// that may take.
    pub const IMMEDIATE_MS: u64 = 100;

    /// Replaces `out` with the content that precedes the bytes of the body.
    pub fn encode(&self, buffers: &mut Buffers, out: &mut Vec<u8>) -> Result<Arrival, Error> {
        let head = self.head()?;
        self.put_fields(buffers, is_simple, out);

        let mut duplicate_id = None;
        if let Some(headers) = self.properties.headers
            && !headers.0.is_empty()
        {
            match MessageView::parse(out, &Limits::default()) {
                Ok(view) => duplicate_id = amqp10::duplicate_id(&view)?,
                // Unlike application properties, a table may repeat a name. Then all headers go
                // into the extras.
                Err(_) => self.put_fields(buffers, |_| false, out),
            }
        }

        codec::put_descriptor(out, Section::Data.code().into());
        out.push(BINARY32);
        out.extend_from_slice(&self.length.to_be_bytes());
        Ok(Arrival { head, duplicate_id })
    }

    fn head(&self) -> Result<Head, Error> {
        let is_persistent = self.properties.delivery_mode == Some(2);
        let mut head = amqp10::opaque_head(0, is_persistent, self.broker_ms);
        if head.persistent() {
            head.flags = head.flags.with(HeadFlags::DURABLE_SAID);
        }
        if let Some(priority) = self.properties.priority {
            head.priority = priority;
            head.flags = head.flags.with(HeadFlags::PRIORITY_SAID);
        }

        if let Some(text) = self.properties.expiration.map(String::from_utf8_lossy) {
            let ttl_ms = match text.parse() {
                Ok(0) => Incoming::IMMEDIATE_MS,
                Ok(ttl_ms) if ttl_ms <= MAX_DURATION_MS => ttl_ms,
                _ => {
                    let text = format!(
                        "invalid expiration '{text:.40}': must be 0 to {MAX_DURATION_MS} milliseconds"
                    );
                    return Err(Error::new(ErrorKind::Invalid, text));
                }
            };
            head.expire_at(head.arrived_ms + ttl_ms);
        }

        Ok(head)
    }

    /// Replaces `out` with the sections before the body. Headers that pass `is_mapped` become
    /// application properties, and the others go into the extras.
    fn put_fields(
        &self,
        Buffers { table, other }: &mut Buffers,
        is_mapped: fn(Value<'_>) -> bool,
        out: &mut Vec<u8>,
    ) {
        table.clear();
        other.clear();
        out.clear();

        if let Some(headers) = self.properties.headers
            && headers.get("BCC").is_some()
        {
            keys::put_hidden(out, headers);
        }

        let headers = || {
            self.properties
                .headers
                .unwrap_or_default()
                .iter()
                .filter(|(name, _)| *name != "BCC")
        };
        for (name, value) in headers() {
            if !is_mapped(value) {
                value.put_entry(name, table);
            }
        }

        // Each property that AMQP 1.0 can hold is taken out of the extras.
        let mut extras = Properties {
            headers: self.properties.headers.and(Some(Table(table))),
            ..self.properties
        };
        let creation_time = extras.timestamp.and_then(seconds_to_millis);
        if creation_time.is_some() {
            extras.timestamp = None;
        }
        let mut binary_id = Vec::new();
        let properties = codec::Properties {
            message_id: take_text(&mut extras.message_id).map(MessageId::String),
            user_id: extras.user_id.take(),
            subject: take_text(&mut extras.message_type),
            reply_to: take_reply_to(&mut extras.reply_to),
            correlation_id: take_text(&mut extras.correlation_id)
                .map(|text| correlation_id(text, &mut binary_id)),
            content_type: take_ascii(&mut extras.content_type),
            content_encoding: take_ascii(&mut extras.content_encoding),
            creation_time,
            ..Default::default()
        };

        extras.encode(other);
        put_annotations(out, self.envelope, Some(other), None);
        properties.encode(out);

        let mut mapped = headers().filter(|(_, value)| is_mapped(*value)).peekable();
        if mapped.peek().is_some() {
            codec::put_descriptor(out, Section::ApplicationProperties.code().into());
            ValueWriter::map(out, |map| {
                for (name, value) in mapped {
                    codec::put_string(map.next(), name);
                    put_simple(map.next(), value);
                }
            });
        }
    }
}
