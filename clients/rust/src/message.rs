//! Messages and their bodies.
//!
//! A message keeps its sections encoded. Receiving decodes only what the application reads, and
//! forwarding preserves the bytes of every section that was not changed.

mod metadata;

use crate::{Error, ErrorKind, Result, Value, invalid};
use bytes::Bytes;
use packhorse_client_core::codec::{Data, Header, Properties, put_descriptor};
use packhorse_client_core::message::{Layout, Section, write_value};
use packhorse_client_core::session::Outgoing;
use packhorse_client_core::{BodySection, Limits, MessageView};
use std::fmt;
use std::time::{Duration, SystemTime};

const DELIVERY_TIME: &str = "x-opt-delivery-time";
const DUPLICATE_ID: &str = "_AMQ_DUPL_ID";
/// The constructors of a binary and a string with a 32-bit length.
const BINARY32: u8 = 0xb0;
const STRING32: u8 = 0xb1;
/// An upper bound for the size of a section's descriptor.
const DESCRIPTOR_BYTES: usize = 30;
/// The space to reserve for a header and the beginning of a body.
const FRAMING_BYTES: usize = 48;

/// A body with its metadata. Cloning copies no bytes.
///
/// Strings convert to text messages, and bytes to binary messages. A new message is durable.
///
/// ```
/// # use packhorse_client::Message;
/// let message = Message::new("2 anvils").with_subject("order").with_priority(7).with_property("weight", 120);
/// assert_eq!(message.text()?, "2 anvils");
/// assert_eq!(message.property_as::<u64>("weight")?, Some(120));
/// # Ok::<(), packhorse_client::Error>(())
/// ```
#[derive(Clone)]
pub struct Message {
    header: Header,
    /// The encoded message annotations.
    annotations: Bytes,
    /// The encoded properties section, which has the standard fields.
    fields: Bytes,
    /// The encoded application properties.
    properties: Bytes,
    /// The bytes of a text or binary body. It is empty for any other body.
    payload: Bytes,
    encoding: Encoding,
    delay: Duration,
    /// An invalid argument of a builder method, which is reported when the message is sent.
    problem: Option<Error>,
}

/// How the payload is sent.
#[derive(Clone)]
enum Encoding {
    Data,
    Text,
    /// As these encoded sections: the body and any footer.
    Sections(Bytes),
    /// The body was not kept.
    Streamed,
}

impl Message {
    /// Creates a message from a string or from bytes.
    pub fn new(body: impl Into<Message>) -> Message {
        body.into()
    }

    fn with_payload(payload: Bytes, encoding: Encoding) -> Message {
        let header = Header {
            durable: Some(true),
            ..Header::default()
        };
        Message {
            header,
            annotations: Bytes::new(),
            fields: Bytes::new(),
            properties: Bytes::new(),
            payload,
            encoding,
            delay: Duration::ZERO,
            problem: None,
        }
    }

    /// Decodes AMQP message sections. Sending the result reproduces them, except for what concerns
    /// one delivery.
    ///
    /// # Errors
    /// [`Decode`](ErrorKind::Decode) if they are malformed.
    pub fn from_encoded(bytes: impl Into<Bytes>) -> Result<Message> {
        let bytes = bytes.into();
        let view = MessageView::parse(&bytes, &Limits::default())
            .map_err(|why| undecodable("malformed message", why))?;
        Ok(Message::from_layout(&bytes, view.layout()))
    }

    pub(crate) fn from_layout(bytes: &Bytes, layout: &Layout) -> Message {
        // The application properties are what follows the standard fields.
        let bare = &bytes[layout.bare_start()..layout.body_start()];
        let properties =
            Properties::decode(bare, &Limits::default()).map_or(bare, |(_, rest)| rest);
        let (payload, encoding) = if layout.is_whole() {
            let payload = payload(bytes, layout);
            let sections = bytes.slice(layout.body_start()..);
            (payload, Encoding::Sections(sections))
        } else {
            (Bytes::new(), Encoding::Streamed)
        };

        Message {
            header: Header {
                delivery_count: None,
                first_acquirer: None,
                ..layout.header
            },
            annotations: bytes.slice(layout.message_annotations()),
            fields: bytes.slice_ref(&bare[..bare.len() - properties.len()]),
            properties: bytes.slice_ref(properties),
            payload,
            encoding,
            delay: Duration::ZERO,
            problem: None,
        }
    }

    /// Replaces the body, and keeps the metadata.
    #[must_use]
    pub fn with_body(self, body: impl Into<Message>) -> Message {
        let Message {
            payload,
            encoding,
            problem,
            ..
        } = body.into();
        Message {
            payload,
            encoding,
            problem: self.problem.or(problem),
            ..self
        }
    }

    /// Returns the bytes of a binary or text body. They are empty for a
    /// [structured](Message::value) or streamed body.
    pub fn body(&self) -> &Bytes {
        &self.payload
    }

    /// Returns a text body, or a binary body as text.
    ///
    /// # Errors
    /// [`Decode`](ErrorKind::Decode) if the body is structured, streamed or not UTF-8.
    pub fn text(&self) -> Result<&str> {
        if self.is_structured()? {
            return Err(undecodable(
                "the body is not text",
                "read it with Message::value",
            ));
        }
        std::str::from_utf8(&self.payload).map_err(|why| undecodable("the body is not text", why))
    }

    /// Returns whether the body is a value other than text, binary or null. Fails if it is
    /// streamed.
    fn is_structured(&self) -> Result<bool> {
        // Only text and binary bodies fill the payload, so they need no decoding.
        if !self.payload.is_empty() {
            return Ok(false);
        }

        let is_empty_body = matches!(
            self.value()?,
            Value::Null | Value::String(_) | Value::Binary(_)
        );
        Ok(!is_empty_body)
    }

    /// Returns the body as an AMQP value, such as the map of a JMS `MapMessage`.
    ///
    /// # Errors
    /// [`Decode`](ErrorKind::Decode) if the body is streamed.
    pub fn value(&self) -> Result<Value> {
        let encoded = match &self.encoding {
            Encoding::Data => return Ok(self.payload.to_vec().into()),
            Encoding::Text => {
                return Ok(String::from_utf8_lossy(&self.payload).into_owned().into());
            }
            Encoding::Streamed => {
                return Err(undecodable(
                    "the body is streamed",
                    "read it with Delivery::body_reader",
                ));
            }
            Encoding::Sections(encoded) => encoded,
        };

        let mut items = None;
        let view = MessageView::parse(encoded, &Limits::default());
        for section in view.iter().flat_map(MessageView::body) {
            match section {
                BodySection::Data(_) => return Ok(self.payload.to_vec().into()),
                BodySection::Value(value) => return Ok(Value::decode(value.data())),
                BodySection::Sequence(list) => {
                    items
                        .get_or_insert_with(Vec::new)
                        .extend(list.iter().map(|item| Value::decode(item.data())));
                }
            }
        }
        Ok(items.map_or(Value::Null, Value::List))
    }

    /// Creates a message with a JSON body and the content type `application/json`.
    ///
    /// ```
    /// let message = packhorse_client::Message::from_json(&("anvil", 2))?;
    /// assert_eq!(message.json::<(&str, u32)>()?, ("anvil", 2));
    /// # Ok::<(), packhorse_client::Error>(())
    /// ```
    ///
    /// # Errors
    /// [`InvalidArgument`](ErrorKind::InvalidArgument) if JSON cannot represent the value.
    #[cfg(feature = "serde")]
    pub fn from_json(value: &(impl serde::Serialize + ?Sized)) -> Result<Message> {
        let body = serde_json::to_vec(value)
            .map_err(|why| invalid(format!("cannot encode the body as JSON: {why}")))?;
        Ok(Message::new(body).with_content_type("application/json"))
    }

    /// Decodes a JSON body.
    ///
    /// # Errors
    /// [`Decode`](ErrorKind::Decode) if the body is not JSON of that shape.
    #[cfg(feature = "serde")]
    pub fn json<'a, T: serde::Deserialize<'a>>(&'a self) -> Result<T> {
        serde_json::from_str(self.text()?)
            .map_err(|why| undecodable("cannot decode the body as JSON", why))
    }

    /// Encodes the message as a head and a body, without copying the payload.
    pub(crate) fn into_outgoing(mut self) -> Outgoing {
        let mut body = std::mem::take(&mut self.payload);
        let encoding = std::mem::replace(&mut self.encoding, Encoding::Data);
        let length = u32::try_from(body.len());

        let mut outgoing = match (encoding, length) {
            (Encoding::Sections(sections), _) if !sections.is_empty() => {
                // The head must include the descriptor of the body.
                body = sections;
                let descriptor = body.split_to(body.len().min(DESCRIPTOR_BYTES));
                self.into_head(|out| out.extend_from_slice(&descriptor))
            }
            (Encoding::Data | Encoding::Sections(_), Ok(length)) => {
                self.into_head(|out| put_data_prefix(out, length))
            }
            (Encoding::Text, Ok(length)) => {
                self.into_head(|out| put_prefix(out, Section::Value, STRING32, length))
            }
            (Encoding::Streamed, _) | (_, Err(_)) => {
                self.problem = Some(invalid(
                    "a body that is streamed or has 4 GiB or more must be sent with send_stream",
                ));
                self.into_head(|_| {})
            }
        };

        outgoing.body = body;
        outgoing
    }

    /// Encodes the sections before the body, followed by what `begin_body` appends.
    pub(crate) fn into_head(mut self, begin_body: impl FnOnce(&mut Vec<u8>)) -> Outgoing {
        let mut outgoing = Outgoing {
            has_duplicate_id: self.property(DUPLICATE_ID).is_some(),
            is_delayed: !self.delay.is_zero(),
            ..Outgoing::default()
        };
        if outgoing.is_delayed {
            let due = SystemTime::UNIX_EPOCH
                .elapsed()
                .unwrap_or_default()
                .saturating_add(self.delay);
            let due_ms = i64::try_from(due.as_millis()).unwrap_or(i64::MAX);
            self = self.with_annotation(DELIVERY_TIME, due_ms);
        }

        let sections = [&self.annotations, &self.fields, &self.properties];
        let section_bytes: usize = sections.iter().map(|section| section.len()).sum();
        let mut head = Vec::with_capacity(FRAMING_BYTES + section_bytes);
        self.header.encode(&mut head);
        for section in sections {
            head.extend_from_slice(section);
        }
        begin_body(&mut head);

        outgoing.head = head;
        outgoing.problem = self.problem;
        outgoing
    }
}

/// Returns the bytes of a binary or text body. They are copied only if there are several sections.
fn payload(bytes: &Bytes, layout: &Layout) -> Bytes {
    let mut parts = layout
        .view(bytes)
        .body()
        .filter_map(|section| match section {
            BodySection::Data(data) => Some(data),
            BodySection::Value(value) => match value.data() {
                Data::Binary(data) => Some(data),
                Data::String(text) | Data::Symbol(text) => Some(text.as_bytes()),
                _ => None,
            },
            BodySection::Sequence(_) => None,
        });

    let first = parts.next().unwrap_or_default();
    let Some(second) = parts.next() else {
        return bytes.slice_ref(first);
    };
    let all: Vec<_> = [first, second].into_iter().chain(parts).collect();
    all.concat().into()
}

/// Appends the beginning of a data section of `length` bytes.
pub(crate) fn put_data_prefix(out: &mut Vec<u8>, length: u32) {
    put_prefix(out, Section::Data, BINARY32, length);
}

fn put_prefix(out: &mut Vec<u8>, section: Section, constructor: u8, length: u32) {
    put_descriptor(out, section.code().into());
    out.push(constructor);
    out.extend_from_slice(&length.to_be_bytes());
}

fn undecodable(what: &str, why: impl fmt::Display) -> Error {
    Error::new(ErrorKind::Decode, format!("{what}: {why}"))
}

impl Default for Message {
    fn default() -> Message {
        Bytes::new().into()
    }
}

macro_rules! from_body {
    ($($source:ty => $encoding:ident $convert:expr,)*) => {$(
        impl From<$source> for Message {
            fn from(body: $source) -> Message {
                Message::with_payload($convert(body), Encoding::$encoding)
            }
        }
    )*};
}

from_body! {
    Bytes => Data Bytes::from,
    Vec<u8> => Data Bytes::from,
    &[u8] => Data copy,
    String => Text Bytes::from,
    &String => Text copy,
    &str => Text copy,
}

fn copy(bytes: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(bytes.as_ref())
}

impl<const N: usize> From<&[u8; N]> for Message {
    fn from(body: &[u8; N]) -> Message {
        copy(body).into()
    }
}

impl From<&Message> for Message {
    fn from(message: &Message) -> Message {
        message.clone()
    }
}

impl From<Value> for Message {
    fn from(value: Value) -> Message {
        let mut body = Vec::new();
        write_value(&mut body, |out| value.encode(out));
        match Message::from_encoded(body) {
            Ok(message) => message.with_durable(true),
            Err(error) => Message {
                problem: Some(invalid(error.to_string())),
                ..Message::default()
            },
        }
    }
}

impl fmt::Debug for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Message")
            .field("id", &self.id())
            .field("properties", &self.properties().collect::<Vec<_>>())
            .field("body_bytes", &self.payload.len())
            .field(
                "body_start",
                &self.payload.slice(..self.payload.len().min(64)),
            )
            .finish_non_exhaustive()
    }
}
