//! From a `SEND` frame to stored content.

use super::json_map::TRANSFORMATION_ERROR;
use super::{is_reserved, rabbitmq};
use crate::amqp091::EXTRAS;
use crate::view::{Arrival, Target, correlation_id};
use crate::{Error, ErrorKind};
use crate::{amqp10, schedule};
use packhorse_amqp10::Limits;
use packhorse_amqp10::codec::{self, MessageId, Properties, ValueWriter};
use packhorse_amqp10::message::{self, MessageView, Section};

use packhorse_stomp::{Frame, HeaderError};

/// The values of `x-opt-jms-msg-type`.
const MAP_MESSAGE: i8 = 2;
const BYTES_MESSAGE: i8 = 3;
const TEXT_MESSAGE: i8 = 5;
/// The AMQP constructors of a binary and a string with a 32-bit length.
const BINARY32: u8 = 0xb0;
const STRING32: u8 = 0xb1;

const MILLIS: &str = "a number of milliseconds";

/// The type and length of a body.
#[derive(Clone, Copy, Debug)]
pub struct Body {
    /// Whether it is stored as a string instead of as binary data.
    pub is_text: bool,
    /// The length in bytes.
    pub length: u32,
}

impl Body {
    /// Returns whether the frame declares its body as text.
    pub fn is_declared_text(frame: &Frame) -> Result<bool, Error> {
        match frame.get("amq-msg-type").map(str::trim) {
            None => Ok(frame.content_length().is_none()),
            Some(kind) if kind.eq_ignore_ascii_case("text") => Ok(true),
            Some(kind) if kind.eq_ignore_ascii_case("bytes") => Ok(false),
            Some(kind) => Err(HeaderError::invalid("amq-msg-type", "text or bytes", kind).into()),
        }
    }
}

/// A `SEND` frame, and what its connection adds to it.
pub struct Incoming<'a> {
    /// The frame, for its headers.
    pub frame: &'a Frame,
    /// The id that the broker gives the message.
    pub message_id: &'a str,
    /// The destination.
    pub to: Target<'a>,
    /// The reply-to, under the broker's name for it.
    pub reply_to: Option<Target<'a>>,
    /// Applies if the frame has no `persistent` header.
    pub default_durable: bool,
    /// The headers have RabbitMQ's meaning.
    pub is_rabbitmq: bool,
    /// The sender's name, if the broker has added or checked it.
    pub user: Option<&'a str>,
    /// The result of [`super::transform`], if that was applied. After a success, the body is the
    /// encoded map.
    pub transformed: Option<Result<(), String>>,
    /// Broker time, in milliseconds.
    pub broker_ms: u64,
    /// Milliseconds since the Unix epoch.
    pub wall_ms: i64,
}

/// Writes a binary whose bytes `fill` appends.
fn put_binary_with(out: &mut Vec<u8>, fill: impl FnOnce(&mut Vec<u8>)) {
    out.extend([BINARY32, 0, 0, 0, 0]);
    let start = out.len();
    fill(out);

    let length = (out.len() - start) as u32;
    out[start - 4..start].copy_from_slice(&length.to_be_bytes());
}

impl Incoming<'_> {
    /// Replaces `out` with the content that precedes the bytes of the body.
    pub fn encode(&self, body: Body, out: &mut Vec<u8>) -> Result<Arrival, Error> {
        self.encode_with_ttl(body, None, out)
    }

    /// As [`Incoming::encode`]. A time to live replaces the header `expiration`, so that a dead
    /// letter does not carry that to its next queue.
    pub fn encode_with_ttl(
        &self,
        body: Body,
        ttl_ms: Option<u64>,
        out: &mut Vec<u8>,
    ) -> Result<Arrival, Error> {
        let durable = self
            .frame
            .flag("persistent")
            .unwrap_or(self.default_durable);
        let priority = self.frame.value("priority", "a number from 0 to 9")?;
        let extras = if self.is_rabbitmq {
            rabbitmq::extras_of(self.frame, durable, priority)
        } else {
            None
        };

        out.clear();
        message::write_header(out, Some(durable), priority, None, None, None);
        self.put_annotations(body, self.delay_ms()?, extras, out);
        self.properties(&mut Vec::new())?.encode(out);
        self.put_application_properties(ttl_ms.is_some(), out);

        let view = MessageView::parse(out, &Limits::default()).map_err(|error| {
            Error::new(
                ErrorKind::Invalid,
                format!("the headers cannot be stored: {error}"),
            )
        })?;
        let (mut head, start) = amqp10::read(&view, durable, self.broker_ms);
        if let Some(ttl_ms) = ttl_ms {
            head.expire_at(self.broker_ms.saturating_add(ttl_ms));
        }
        amqp10::read_times(&view, &mut head, self.wall_ms)?;
        let duplicate_id = amqp10::duplicate_id(&view)?;
        out.drain(..start);

        let (section, constructor) = if body.is_text {
            (Section::Value, STRING32)
        } else {
            (Section::Data, BINARY32)
        };
        codec::put_descriptor(out, section.code().into());
        // A transformed body is an encoded map, which has its own constructor.
        if self.transformed != Some(Ok(())) {
            out.push(constructor);
            out.extend_from_slice(&body.length.to_be_bytes());
        }
        Ok(Arrival { head, duplicate_id })
    }

    fn put_annotations(
        &self,
        body: Body,
        delay_ms: u64,
        extras: Option<packhorse_amqp091::Properties<'_>>,
        out: &mut Vec<u8>,
    ) {
        let message_type = match self.transformed {
            Some(Ok(())) => MAP_MESSAGE,
            _ if body.is_text => TEXT_MESSAGE,
            _ => BYTES_MESSAGE,
        };

        message::write_annotations(out, |map| {
            let mut put_code = |key, code| {
                codec::put_symbol(map.next(), key);
                codec::put_byte(map.next(), code);
            };
            put_code("x-opt-jms-msg-type", message_type);
            put_code("x-opt-jms-dest", self.to.jms_kind());
            if let Some(reply_to) = self.reply_to {
                put_code("x-opt-jms-reply-to", reply_to.jms_kind());
            }

            if delay_ms > 0 {
                codec::put_symbol(map.next(), amqp10::DELIVERY_TIME);
                codec::put_long(map.next(), self.wall_ms.saturating_add_unsigned(delay_ms));
            }
            if let Some(extras) = extras {
                codec::put_symbol(map.next(), EXTRAS);
                put_binary_with(map.next(), |out| extras.encode(out));
            }
        });
    }

    /// Reads the header `timestamp`, which RabbitMQ counts in seconds.
    fn timestamp_ms(&self) -> Option<i64> {
        let timestamp: i64 = self.frame.get("timestamp")?.parse().ok()?;
        if self.is_rabbitmq {
            timestamp.checked_mul(1000)
        } else {
            Some(timestamp)
        }
    }

    fn properties<'a>(&'a self, binary_id: &'a mut Vec<u8>) -> Result<Properties<'a>, Error> {
        let frame = self.frame;
        let content_encoding = if self.is_rabbitmq {
            rabbitmq::field(frame, rabbitmq::CONTENT_ENCODING)
        } else {
            None
        };

        Ok(Properties {
            message_id: Some(MessageId::String(self.message_id)),
            user_id: self.user.map(str::as_bytes),
            to: Some(self.to.name),
            subject: frame.get("type"),
            reply_to: self.reply_to.map(|target| target.name),
            correlation_id: frame
                .get("correlation-id")
                .map(|text| correlation_id(text, binary_id)),
            content_type: frame.get("content-type").filter(|text| text.is_ascii()),
            content_encoding,
            absolute_expiry_time: frame.value("expires", MILLIS)?.filter(|at_ms| *at_ms > 0),
            creation_time: Some(self.timestamp_ms().unwrap_or(self.wall_ms)),
            group_id: frame.get("JMSXGroupID"),
            group_sequence: frame
                .value("JMSXGroupSeq", "a 32-bit integer")?
                .map(i32::cast_unsigned),
            ..Properties::default()
        })
    }

    fn put_application_properties(&self, has_ttl: bool, out: &mut Vec<u8>) {
        let is_mapped = |name, value: &str| {
            is_reserved(name)
                || name == "content-type" && value.is_ascii()
                || has_ttl && name == "expiration"
                || self.is_rabbitmq && rabbitmq::is_field(name, value)
        };
        let error = match &self.transformed {
            Some(Err(text)) if self.frame.get(TRANSFORMATION_ERROR).is_none() => {
                Some((TRANSFORMATION_ERROR, text.as_str()))
            }
            _ => None,
        };

        let mut properties = self
            .frame
            .headers()
            .filter(|&(name, value)| !is_mapped(name, value))
            .chain(error)
            .peekable();
        if properties.peek().is_some() {
            codec::put_descriptor(out, Section::ApplicationProperties.code().into());
            ValueWriter::map(out, |map| {
                for (name, value) in properties {
                    codec::put_string(map.next(), name);
                    codec::put_string(map.next(), value);
                }
            });
        }
    }

    fn delay_ms(&self) -> Result<u64, Error> {
        let is_scheduled = self
            .frame
            .headers()
            .any(|(name, _)| name.starts_with(schedule::PREFIX));
        if !is_scheduled {
            return Ok(0);
        }

        let schedule =
            schedule::Schedule::read("header", |name| self.frame.get(name).map(Into::into))?;
        Ok(schedule.head_delay_ms())
    }
}
