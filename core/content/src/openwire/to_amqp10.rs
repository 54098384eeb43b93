//! Converts a stored OpenWire message to the AMQP 1.0 message that a Qpid JMS producer would have
//! sent.

use super::mapping::*;
use super::outgoing::needs_job_id;
use super::values::{display, put_amqp10};
use super::{delivery_time, invalid, temporary_reply_to, user_id};
use crate::Error;
use crate::amqp10::{CONTENT_TYPE, DELIVERY_TIME, JAVA_OBJECT, OCTET_STREAM, typed_id};
use crate::schedule;
use bytes::Bytes;
use packhorse_amqp10::Limits;
use packhorse_amqp10::codec::{self, MessageId, Properties, ValueWriter};
use packhorse_amqp10::message::{
    MessageView, Section, write_annotations, write_data, write_sequence, write_value,
};
use packhorse_model::QueueName;
use packhorse_openwire::{Body, Map, Message, MessageKind, Primitive, Text};

/// The largest body that is decompressed at once for a delivery.
const MAX_INFLATED_BYTES: usize = 1 << 20;
/// The property that ActiveMQ Classic maps to the content type.
const CLASSIC_CONTENT_TYPE: &str = "JMS_AMQP_ContentType";
/// Java's serialization of `null`.
pub(crate) const NULL_OBJECT: &[u8] = b"\xac\xed\x00\x05\x70";

/// See [`crate::to_amqp10`].
pub(crate) fn to_amqp10(content: &[u8]) -> Result<Option<Bytes>, Error> {
    convert(&Message::from_stored(content)?, MAX_INFLATED_BYTES)
}

/// Converts what precedes the body.
pub(crate) fn fields_to_amqp10(message: &Message<'_>) -> Result<Bytes, Error> {
    let mut out = Vec::new();
    put_fields(&mut out, message)?;
    checked(out)
}

pub(crate) fn blob_error() -> Error {
    invalid("only OpenWire consumers can receive a blob message".into())
}

/// Converts a whole message. Returns `None` if its body inflates to more than `max_inflated_bytes`.
pub(super) fn convert(
    message: &Message<'_>,
    max_inflated_bytes: usize,
) -> Result<Option<Bytes>, Error> {
    let mut inflated = Vec::new();
    let body = match message.body(&mut inflated, max_inflated_bytes) {
        Err(packhorse_openwire::Error::InflatedTooLarge(_)) => return Ok(None),
        body => body?,
    };

    let mut out = Vec::with_capacity(message.window_size() as usize);
    put_fields(&mut out, message)?;
    match body {
        Body::Empty => {}
        Body::Bytes(bytes) => write_data(&mut out, bytes),
        Body::Object(bytes) => write_data(&mut out, bytes.unwrap_or(NULL_OBJECT)),
        Body::Text(text) => {
            write_value(&mut out, |out| {
                put_amqp10(out, text.map_or(Primitive::Null, Primitive::String))
            });
        }
        Body::Map(map) => write_value(&mut out, |out| put_amqp10(out, Primitive::Map(map))),
        Body::Stream(list) => write_sequence(&mut out, |writer| {
            for item in list.iter() {
                put_amqp10(writer.next(), item);
            }
        }),
        Body::Blob(_) => return Err(blob_error()),
    }

    checked(out).map(Some)
}

/// Validates converted content. Its readers rely on the checks that AMQP content passes on arrival,
/// such as unique keys.
fn checked(out: Vec<u8>) -> Result<Bytes, Error> {
    MessageView::parse(&out, &Limits::default())
        .map_err(|error| invalid(format!("the message is not valid in AMQP 1.0: {error}")))?;
    Ok(out.into())
}

/// Appends the sections that precede the body.
pub(super) fn put_fields(out: &mut Vec<u8>, message: &Message<'_>) -> Result<(), Error> {
    let properties = message.properties()?;
    let mut is_scheduled = false;
    let mut content_type = None;
    for (name, value) in properties.iter() {
        is_scheduled |= name.as_bytes() == schedule::DELAY.as_bytes();
        if [CONTENT_TYPE, CLASSIC_CONTENT_TYPE]
            .iter()
            .any(|known| known.as_bytes() == name.as_bytes())
        {
            content_type = value
                .as_text()
                .and_then(|text| str::from_utf8(text.as_bytes()).ok());
        }
    }

    let is_delayed = is_scheduled && needs_job_id(properties);
    let delivery_time = if is_delayed && message.timestamp != 0 {
        Some(delivery_time(message))
    } else {
        None
    };
    put_annotations(out, message, delivery_time);
    put_properties(out, message, content_type.filter(|text| text.is_ascii()));

    let job_id = if is_delayed {
        Some(message.message_id.to_string())
    } else {
        None
    };
    put_application_properties(out, properties, job_id.as_deref());
    Ok(())
}

fn put_annotations(out: &mut Vec<u8>, message: &Message<'_>, delivery_time: Option<i64>) {
    let destination_code = |kind| DESTINATION_KINDS.iter().position(|known| *known == kind);
    let kind_code = MESSAGE_KINDS
        .iter()
        .position(|known| *known == message.kind);
    let reply_to_code = message
        .reply_to
        .and_then(|reply_to| destination_code(reply_to.kind));
    let codes = [
        (MESSAGE_TYPE, kind_code),
        (DESTINATION_TYPE, destination_code(message.destination.kind)),
        (REPLY_TO_TYPE, reply_to_code),
    ];

    write_annotations(out, |map| {
        for (key, code) in codes {
            let Some(code) = code else { continue };
            codec::put_symbol(map.next(), key);
            codec::put_byte(map.next(), code as i8);
        }
        if let Some(at_ms) = delivery_time {
            codec::put_symbol(map.next(), DELIVERY_TIME);
            codec::put_long(map.next(), at_ms);
        }
    });
}

fn put_properties(out: &mut Vec<u8>, message: &Message<'_>, content_type: Option<&str>) {
    let message_id = message.message_id.to_string();
    let temporary = temporary_reply_to(message);
    let to = message.destination.name.to_str();
    let reply_to = message.reply_to.map(|reply_to| reply_to.name.to_str());
    let subject = message.jms_type.map(Text::to_str);
    let correlation_id = message.correlation_id.map(Text::to_str);
    let group_id = message.group_id.map(Text::to_str);

    let mut binary_id = Vec::new();
    let properties = Properties {
        message_id: Some(MessageId::String(&message_id)),
        user_id: user_id(message),
        to: Some(&to),
        subject: subject.as_deref(),
        reply_to: temporary
            .as_ref()
            .map(QueueName::as_str)
            .or(reply_to.as_deref()),
        correlation_id: correlation_id
            .as_deref()
            .map(|id| typed_id(id, &mut binary_id).unwrap_or(MessageId::String(id))),
        content_type: match message.kind {
            MessageKind::Object => Some(JAVA_OBJECT),
            MessageKind::Bytes => content_type.or(Some(OCTET_STREAM)),
            _ => content_type,
        },
        // OpenWire has 0 for a number that is absent.
        absolute_expiry_time: Some(message.expiration).filter(|at_ms| *at_ms > 0),
        creation_time: Some(message.timestamp).filter(|at_ms| *at_ms != 0),
        group_id: group_id.as_deref(),
        group_sequence: Some(message.group_sequence.cast_unsigned()).filter(|number| *number != 0),
        ..Properties::default()
    };
    properties.encode(out);
}

fn put_application_properties(out: &mut Vec<u8>, properties: Map<'_>, job_id: Option<&str>) {
    if properties.is_empty() {
        return;
    }

    codec::put_descriptor(out, Section::ApplicationProperties.code().into());
    ValueWriter::map(out, |map| {
        if let Some(id) = job_id {
            codec::put_string(map.next(), schedule::JOB_ID);
            codec::put_string(map.next(), id);
        }
        for (name, value) in properties.iter() {
            if job_id.is_some() && name == schedule::JOB_ID {
                continue;
            }

            codec::put_string(map.next(), &name.to_str());
            match value {
                //= amqp10 3.2.5 (values are of simple types only)
                Primitive::Map(_) | Primitive::List(_) => {
                    codec::put_string(map.next(), &display(value))
                }
                _ => put_amqp10(map.next(), value),
            }
        }
    });
}
