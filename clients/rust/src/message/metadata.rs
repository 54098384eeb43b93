//! A message's header, standard fields, application properties and annotations.

use super::{DUPLICATE_ID, Message};
use crate::{Error, ErrorKind, MessageId, Result, Value, invalid};
use bytes::Bytes;
use packhorse_client_core::Limits;
use packhorse_client_core::codec::{
    self, Map, Properties, ValueWriter, put_descriptor, put_string, put_symbol, put_value,
};
use packhorse_client_core::message::Section;
use packhorse_client_core::session::POSSIBLE_DUPLICATE;
use std::time::Duration;

const DEFAULT_PRIORITY: u8 = 4;

/// Defines the getter and the builder method of standard fields. `ascii` marks those that are
/// symbols.
macro_rules! fields {
    ($($field:ident $setter:ident: $type:ty, $($ascii:ident)? $what:literal;)*) => {$(
        #[doc = concat!("Returns ", $what, ".")]
        pub fn $field(&self) -> Option<$type> {
            self.fields().$field
        }

        #[doc = concat!("Sets ", $what, ".")]
        #[must_use]
        pub fn $setter(self, $field: $type) -> Message {
            $(if let Err(problem) = $ascii(stringify!($field), $field) {
                return Message { problem: Some(problem), ..self };
            })?
            Message { fields: encode(Properties { $field: Some($field), ..self.fields() }), ..self }
        }
    )*};
}

/// Metadata. A builder method's invalid argument makes the send fail with
/// [`ErrorKind::InvalidArgument`].
impl Message {
    fn fields(&self) -> Properties<'_> {
        Properties::decode(&self.fields, &Limits::default())
            .map(|(fields, _)| fields)
            .unwrap_or_default()
    }

    /// Returns whether the header marks the message as durable.
    pub fn is_durable(&self) -> bool {
        self.header.durable == Some(true)
    }

    /// Sets whether the message survives a restart of the broker.
    #[must_use]
    pub fn with_durable(mut self, durable: bool) -> Message {
        self.header.durable = Some(durable);
        self
    }

    /// Returns the priority, which is 4 by default.
    pub fn priority(&self) -> u8 {
        self.header.priority.unwrap_or(DEFAULT_PRIORITY)
    }

    /// Sets the priority. Most brokers distinguish 0 (lowest) to 9.
    #[must_use]
    pub fn with_priority(mut self, priority: u8) -> Message {
        self.header.priority = Some(priority);
        self
    }

    /// Returns the time to live.
    pub fn ttl(&self) -> Option<Duration> {
        self.header.ttl.map(|ms| Duration::from_millis(ms.into()))
    }

    /// Sets the time to live, in whole milliseconds and at most 49 days.
    #[must_use]
    pub fn with_ttl(mut self, ttl: Duration) -> Message {
        match ttl.as_millis().try_into() {
            Ok(ms) => self.header.ttl = Some(ms),
            Err(_) => {
                self.problem = Some(invalid(format!(
                    "a time to live must be at most {} ms, got {ttl:?}",
                    u32::MAX
                )))
            }
        }
        self
    }

    /// Keeps the message from consumers until `delay` after the send, as measured by the sender's
    /// clock.
    #[must_use]
    pub fn with_delay(self, delay: Duration) -> Message {
        Message { delay, ..self }
    }

    /// Returns the message id.
    pub fn id(&self) -> Option<MessageId> {
        self.fields().message_id.map(MessageId::from_wire)
    }

    /// Sets the message id.
    #[must_use]
    pub fn with_id(self, id: impl Into<MessageId>) -> Message {
        let fields = encode(Properties {
            message_id: Some(id.into().to_wire()),
            ..self.fields()
        });
        Message { fields, ..self }
    }

    /// Returns the id that relates a reply to its request.
    pub fn correlation_id(&self) -> Option<MessageId> {
        self.fields().correlation_id.map(MessageId::from_wire)
    }

    /// Sets the id that relates a reply to its request.
    #[must_use]
    pub fn with_correlation_id(self, id: impl Into<MessageId>) -> Message {
        let fields = encode(Properties {
            correlation_id: Some(id.into().to_wire()),
            ..self.fields()
        });
        Message { fields, ..self }
    }

    fields! {
        subject with_subject: &str, "the subject, which is `JMSType` in JMS";
        to with_to: &str, "the destination that the message names, which does not affect where a producer sends it";
        reply_to with_reply_to: &str, "the address for replies";
        content_type with_content_type: &str, ascii "the body's MIME type, in ASCII";
        content_encoding with_content_encoding: &str, ascii "the body's encoding, such as `gzip`, in ASCII";
        user_id with_user_id: &[u8], "the sender's user name, which a broker may verify";
        group_id with_group_id: &str, "the message group";
        group_sequence with_group_sequence: u32, "the position in the message group";
        reply_to_group_id with_reply_to_group_id: &str, "the message group for replies";
        creation_time with_creation_time: i64, "the creation time, in milliseconds since the Unix epoch";
        absolute_expiry_time with_absolute_expiry_time: i64, "the expiry time, in milliseconds since the Unix epoch";
    }

    /// Returns an application property.
    pub fn property(&self, name: &str) -> Option<Value> {
        map(&self.properties)?
            .get(name)
            .map(|value| Value::decode(value.data()))
    }

    /// Returns an application property as a Rust type, or `None` if it is absent or null.
    ///
    /// # Errors
    /// [`ErrorKind::Decode`] if it has another type or is out of range.
    pub fn property_as<T: TryFrom<Value, Error = Error>>(&self, name: &str) -> Result<Option<T>> {
        let value = self.property(name).filter(|value| *value != Value::Null);
        value
            .map(T::try_from)
            .transpose()
            .map_err(|error| error.context(ErrorKind::Decode, &format!("property {name:?}")))
    }

    /// Returns all application properties.
    pub fn properties(&self) -> impl Iterator<Item = (&str, Value)> {
        entries(&self.properties)
    }

    /// Sets an application property, which must not be a list or a map.
    #[must_use]
    pub fn with_property(self, name: &str, value: impl Into<Value>) -> Message {
        let value = value.into();
        if matches!(value, Value::List(_) | Value::Map(_) | Value::Described(_)) {
            let problem = invalid(format!("the property {name:?} must have a simple type"));
            return Message {
                problem: Some(problem),
                ..self
            };
        }

        let section = Section::ApplicationProperties;
        let properties = edit(&self.properties, section, name, Some(value));
        Message { properties, ..self }
    }

    /// Removes an application property.
    #[must_use]
    pub fn without_property(self, name: &str) -> Message {
        Message {
            properties: edit(&self.properties, Section::ApplicationProperties, name, None),
            ..self
        }
    }

    /// Sets the id by which Packhorse and Artemis drop a repeated message, even one from another
    /// process.
    ///
    /// On Packhorse a producer reattaches between messages with and without an id, so alternating
    /// them is slow.
    #[must_use]
    pub fn with_duplicate_id(self, id: &str) -> Message {
        self.with_property(DUPLICATE_ID, id)
    }

    /// Returns a message annotation, such as the `x-opt-packhorse-reason` of a dead letter.
    pub fn annotation(&self, name: &str) -> Option<Value> {
        map(&self.annotations)?
            .get(name)
            .map(|value| Value::decode(value.data()))
    }

    /// Returns all message annotations that have a name.
    pub fn annotations(&self) -> impl Iterator<Item = (&str, Value)> {
        entries(&self.annotations)
    }

    /// Sets a message annotation. Its name must be ASCII, and usually starts with `x-opt-`.
    #[must_use]
    pub fn with_annotation(self, name: &str, value: impl Into<Value>) -> Message {
        if let Err(problem) = ascii("the name of an annotation", name) {
            return Message {
                problem: Some(problem),
                ..self
            };
        }

        let section = Section::MessageAnnotations;
        let annotations = edit(&self.annotations, section, name, Some(value.into()));
        Message {
            annotations,
            ..self
        }
    }

    /// Returns whether the producer resent this message to a broker that could not check it against
    /// the first copy.
    pub fn is_possible_duplicate(&self) -> bool {
        self.annotation(POSSIBLE_DUPLICATE) == Some(Value::Bool(true))
    }
}

fn ascii(what: &str, text: &str) -> Result<()> {
    if text.is_ascii() {
        Ok(())
    } else {
        Err(invalid(format!("{what} must be ASCII, got {text:?}")))
    }
}

fn encode(fields: Properties<'_>) -> Bytes {
    let mut section = Vec::with_capacity(64);
    fields.encode(&mut section);
    section.into()
}

/// Returns the map in an encoded section.
fn map(section: &[u8]) -> Option<Map<'_>> {
    if section.is_empty() {
        return None;
    }

    let described = codec::Value::from_encoded(section, &Limits::default()).ok()?;
    let (_descriptor, value) = described.as_described()?;
    value.as_map()
}

fn entries(section: &[u8]) -> impl Iterator<Item = (&str, Value)> {
    map(section)
        .unwrap_or_default()
        .iter()
        .filter_map(|(key, value)| Some((key.as_text()?, Value::decode(value.data()))))
}

/// Returns a map section in which the entry `name` is set or removed.
fn edit(section: &[u8], kind: Section, name: &str, value: Option<Value>) -> Bytes {
    let mut edited = Vec::with_capacity(section.len() + name.len() + 48);
    put_descriptor(&mut edited, kind.code().into());
    ValueWriter::map(&mut edited, |out| {
        for (key, value) in map(section).unwrap_or_default().iter() {
            if key.as_text() != Some(name) {
                put_value(out.next(), &key);
                put_value(out.next(), &value);
            }
        }

        if let Some(value) = value {
            let put_key = if kind == Section::MessageAnnotations {
                put_symbol
            } else {
                put_string
            };
            put_key(out.next(), name);
            value.encode(out.next());
        }
    });
    edited.into()
}
