//! Converts a stored AMQP 1.0 message to the OpenWire message that a JMS producer would have sent.

use super::mapping::*;
use super::values::{self, Scalar, Strings};
use super::{Source, USER_ID, check_destination, invalid};
use crate::Error;
use crate::amqp10::{
    CONTENT_TYPE, JAVA_OBJECT, jms_correlation_id, jms_message_id, shown_content_type,
};
use crate::derived;
use packhorse_amqp10::Limits;
use packhorse_amqp10::codec::{self, Data};
use packhorse_amqp10::message::{BodySection, MessageView};
use packhorse_model::{Address, BrokerId, HeadFlags, Temporary};
use packhorse_openwire::{
    Destination, DestinationKind, List, Map, MapWriter, Message, MessageId, MessageKind, Primitive,
    Text,
};

/// Holds the parts of a converted message that are not in the original.
#[derive(Debug, Default)]
pub(super) struct Buffers {
    producer: String,
    message_id: String,
    correlation_id: String,
    to: String,
    reply_to: String,
    properties: Vec<u8>,
    pub(super) body: Vec<u8>,
}

pub(super) fn convert<'a>(
    source: &Source<'a>,
    content: &'a [u8],
    to: &'a mut Buffers,
) -> Result<Message<'a>, Error> {
    let (head, view) = (source.head, parse(source.head.message_format, content)?);
    let fields = view.properties();
    let id = fields
        .message_id
        .map(|id| keep(&mut to.message_id, &jms_message_id(id)));
    let generated = derived::generated_id(source.broker, source.entry, head, &mut to.producer);
    let message_id = MessageId {
        text_view: field("message-id", id)?,
        ..generated
    };
    let correlation_id = fields
        .correlation_id
        .map(|id| keep(&mut to.correlation_id, &jms_correlation_id(id)));
    let address = |address: Option<&str>, annotation, buffer| {
        let hint = annotated(&view, annotation, &DESTINATION_KINDS);
        address
            .filter(|text| !text.is_empty())
            .map(|text| destination(text, hint, source.broker, buffer))
            .transpose()
    };
    let (kind, content) = body(&view, source.strings, &mut to.body);
    Ok(Message {
        kind,
        content,
        message_id,
        producer_id: message_id.producer_id,
        destination: address(fields.to, DESTINATION_TYPE, &mut to.to)
            .unwrap_or(None)
            .unwrap_or(source.destination),
        reply_to: address(fields.reply_to, REPLY_TO_TYPE, &mut to.reply_to)?,
        correlation_id: field("correlation-id", correlation_id)?,
        jms_type: field("subject", fields.subject)?,
        user_id: field(
            "user-id",
            fields
                .user_id
                .and_then(|id| str::from_utf8(id).ok())
                .filter(|id| !id.is_empty()),
        )?,
        group_id: field("group-id", fields.group_id)?,
        group_sequence: fields.group_sequence.unwrap_or(0).cast_signed(),
        persistent: head.persistent() || head.flags.has(HeadFlags::DURABLE_SAID),
        priority: head.shown_priority().min(9).cast_signed(),
        expiration: fields.absolute_expiry_time.unwrap_or(0).max(0),
        timestamp: fields.creation_time.unwrap_or(0),
        marshalled_properties: properties(&view, source.strings, &mut to.properties)?,
        ..Message::default()
    })
}

fn parse(message_format: u32, content: &[u8]) -> Result<MessageView<'_>, Error> {
    match (message_format, content) {
        (0, []) => Ok(MessageView::stored(content)),
        (0, _) => MessageView::parse(content, &Limits::default())
            .map_err(|error| invalid(error.to_string())),
        _ => Err(invalid(format!(
            "only AMQP consumers can receive the vendor's message format {message_format:#x}"
        ))),
    }
}

fn keep<'a>(buffer: &'a mut String, text: &str) -> &'a str {
    text.clone_into(buffer);
    buffer
}

fn field<'a>(name: &str, value: Option<&'a str>) -> Result<Option<Text<'a>>, Error> {
    match value {
        Some(text) if !Text::from(text).fits_field() => Err(invalid(format!(
            "a {name} of {} bytes exceeds OpenWire's limit of {}",
            text.len(),
            u16::MAX
        ))),
        _ => Ok(value.map(Text::from)),
    }
}

fn annotated<T: Copy>(view: &MessageView<'_>, annotation: &str, kinds: &[T]) -> Option<T> {
    kinds
        .get(usize::try_from(view.message_annotation(annotation)?.as_integer()?).ok()?)
        .copied()
}

/// Converts an address. Another broker's temporary destination becomes an ordinary one, because a client refuses to
/// send to a temporary destination that its own broker has not announced.
pub(super) fn destination<'a>(
    address: &str,
    hint: Option<DestinationKind>,
    broker: BrokerId,
    buffer: &'a mut String,
) -> Result<Destination<'a>, Error> {
    let parsed = Address::parse(address).ok();
    let name = keep(
        buffer,
        parsed
            .as_ref()
            .map_or(address, |parsed| parsed.name().as_str()),
    );
    let says_topic =
        matches!(parsed, Some(Address::Topic(_))) || hint == Some(DestinationKind::Topic);
    let kind = match Temporary::parse(name)
        .map_or((says_topic, false), |t| (t.is_topic, t.home == broker))
    {
        (false, false) => DestinationKind::Queue,
        (true, false) => DestinationKind::Topic,
        (false, true) => DestinationKind::TempQueue,
        (true, true) => DestinationKind::TempTopic,
    };
    let destination = Destination {
        kind,
        name: field("reply-to", Some(name))?.unwrap_or_default(),
    };
    check_destination(destination).map(|()| destination)
}

fn properties<'a>(
    view: &MessageView<'_>,
    strings: Strings,
    out: &'a mut Vec<u8>,
) -> Result<Option<&'a [u8]>, Error> {
    let map = view.application_properties().unwrap_or_default();
    let content_type = shown_content_type(view).filter(|_| map.get(CONTENT_TYPE).is_none());
    if map.is_empty() && content_type.is_none() {
        return Ok(None);
    }
    out.clear();
    let mut writer = MapWriter::new(out);
    if let Some(text) = content_type {
        writer.put(CONTENT_TYPE, Primitive::String(text.into()));
    }
    for (name, value) in map.iter() {
        // An OpenWire consumer would take this property for the user id, which the broker checks.
        if let Some(name) = field("property name", name.as_text())?.filter(|name| *name != USER_ID)
        {
            strings.put(
                &mut writer,
                name,
                values::property(value.data()).as_primitive(),
            );
        }
    }
    Ok(Some(out))
}

/// Returns the JMS type that the producer has stated.
pub(crate) fn stated_kind(view: &MessageView<'_>) -> Option<MessageKind> {
    annotated(view, MESSAGE_TYPE, &MESSAGE_KINDS)
}

/// Returns the JMS type for a body of bytes.
pub(crate) fn binary_kind(view: &MessageView<'_>) -> MessageKind {
    if view.properties().content_type == Some(JAVA_OBJECT) {
        MessageKind::Object
    } else {
        MessageKind::Bytes
    }
}

/// Returns the JMS type and content. A body that fits no type becomes bytes, in its AMQP encoding.
fn body<'a>(
    view: &MessageView<'a>,
    strings: Strings,
    out: &'a mut Vec<u8>,
) -> (MessageKind, Option<&'a [u8]>) {
    let (hint, binary) = (stated_kind(view), binary_kind(view));
    out.clear();
    let (kind, encoded) = match view.body().next() {
        None => return (hint.unwrap_or_default(), None),
        Some(BodySection::Value(value)) => match value.data() {
            _ if value.is_null() => return (hint.unwrap_or_default(), None),
            Data::Binary(bytes) => return (binary, Some(bytes)),
            Data::String(text) => (Some(put_text(out, text)), value.as_bytes()),
            Data::Map(map) => (put_map(out, map, strings), value.as_bytes()),
            Data::List(list) if hint == Some(MessageKind::Stream) => {
                (put_stream(out, list.iter()), value.as_bytes())
            }
            _ => (None, value.as_bytes()),
        },
        Some(BodySection::Sequence(_)) => {
            let lists = view.body().filter_map(|s| {
                if let BodySection::Sequence(list) = s {
                    Some(list)
                } else {
                    None
                }
            });
            (
                put_stream(out, lists.flat_map(|list| list.iter())),
                &view.bytes()[view.layout().body_start()..],
            )
        }
        Some(BodySection::Data(bytes)) if view.body().nth(1).is_none() => {
            match (hint == Some(MessageKind::Text)).then(|| str::from_utf8(bytes)) {
                Some(Ok(text)) => (Some(put_text(out, text)), bytes),
                _ => return (binary, Some(bytes)),
            }
        }
        Some(BodySection::Data(_)) => {
            let parts = view.body().filter_map(|s| {
                if let BodySection::Data(bytes) = s {
                    Some(bytes)
                } else {
                    None
                }
            });
            parts.for_each(|part| out.extend_from_slice(part));
            return (binary, Some(out));
        }
    };
    kind.map_or((MessageKind::Bytes, Some(encoded)), |kind| {
        (kind, Some(&out[..]))
    })
}

fn put_text(out: &mut Vec<u8>, text: &str) -> MessageKind {
    Text::from(text).encode_long(out);
    MessageKind::Text
}

fn put_stream<'v>(
    out: &mut Vec<u8>,
    items: impl Iterator<Item = codec::Value<'v>>,
) -> Option<MessageKind> {
    for item in items {
        put_body_value(out, item.data(), None)?;
    }
    Some(MessageKind::Stream)
}

fn put_map(out: &mut Vec<u8>, map: codec::Map<'_>, strings: Strings) -> Option<MessageKind> {
    let mut writer = MapWriter::new(out);
    for (key, value) in map.iter() {
        strings.put(
            &mut writer,
            map_key(key)?,
            map_value(value.data(), &mut Vec::new())?.as_primitive(),
        );
    }
    Some(MessageKind::Map)
}

/// Appends a value of a stream message, or of a map message with such strings. Returns `None` if it does not fit there.
pub(crate) fn put_body_value(
    out: &mut Vec<u8>,
    data: Data<'_>,
    in_map: Option<Strings>,
) -> Option<()> {
    let mut nested = Vec::new();
    match if in_map.is_some() {
        map_value(data, &mut nested)?
    } else {
        values::body_scalar(data)?
    } {
        Scalar::Text(text) if in_map == Some(Strings::Standard) => {
            Primitive::encode_utf8(&text, out)
        }
        value => value.as_primitive().encode(out),
    }
    Some(())
}

pub(crate) fn map_key(key: codec::Value<'_>) -> Option<Text<'_>> {
    key.as_text().map(Text::from).filter(|key| key.fits_field())
}

/// Converts a value in a map message, which unlike a stream message may contain maps and lists.
fn map_value<'a>(data: Data<'a>, nested: &'a mut Vec<u8>) -> Option<Scalar<'a>> {
    match data {
        Data::Map(map) => {
            put_map(nested, map, Strings::Modified)?;
            Some(Scalar::Typed(Primitive::Map(Map::decode(nested).ok()?)))
        }
        Data::List(list) => {
            for item in list.iter() {
                map_value(item.data(), &mut Vec::new())?
                    .as_primitive()
                    .encode(nested);
            }
            Some(Scalar::Typed(Primitive::List(List::decode(nested).ok()?)))
        }
        _ => values::body_scalar(data),
    }
}
