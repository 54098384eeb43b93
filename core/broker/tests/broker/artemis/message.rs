//! The messages of the scripted Core client.

use crate::world::Msg;
use packhorse_artemis::{
    ANYCAST, Header, MULTICAST, PropertyWriter, Text, Value, Wire, kind, property,
};

/// The owned form of a property's value.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Property {
    Text(String),
    Bytes(Vec<u8>),
    Scalar(Value<'static>),
}

impl From<&str> for Property {
    fn from(text: &str) -> Property {
        Property::Text(text.into())
    }
}

impl From<Value<'_>> for Property {
    fn from(value: Value<'_>) -> Property {
        let scalar = match value {
            Value::Text(text) => return Property::Text(text.to_string()),
            Value::Bytes(bytes) => return Property::Bytes(bytes.into()),
            Value::Null => Value::Null,
            Value::Boolean(value) => Value::Boolean(value),
            Value::Byte(number) => Value::Byte(number),
            Value::Short(number) => Value::Short(number),
            Value::Int(number) => Value::Int(number),
            Value::Long(number) => Value::Long(number),
            Value::Float(number) => Value::Float(number),
            Value::Double(number) => Value::Double(number),
            Value::Char(unit) => Value::Char(unit),
        };
        Property::Scalar(scalar)
    }
}

/// A message to send, or one that has arrived.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct CoreMessage {
    pub(crate) address: String,
    pub(crate) uuid: Option<u128>,
    pub(crate) kind: u8,
    pub(crate) durable: bool,
    pub(crate) expiration: i64,
    pub(crate) timestamp: i64,
    pub(crate) priority: u8,
    pub(crate) properties: Vec<(String, Property)>,
    pub(crate) body: Vec<u8>,
}

/// Returns a durable bytes message with the body of [`Msg`]. `to` is a queue, or `topic://NAME`.
pub(crate) fn message(to: &str, number: u64) -> CoreMessage {
    let (address, routing) = match to.strip_prefix("topic://") {
        Some(topic) => (topic, MULTICAST),
        None => (to, ANYCAST),
    };
    let message = CoreMessage {
        address: address.into(),
        uuid: None,
        kind: kind::BYTES,
        durable: true,
        expiration: 0,
        timestamp: 0,
        priority: 4,
        properties: Vec::new(),
        body: number.to_be_bytes().into(),
    };
    message.with(property::ROUTING_TYPE, Value::Byte(routing))
}

impl CoreMessage {
    /// Sets a property to a `&str` or a [`Value`].
    pub(crate) fn with(mut self, name: &str, value: impl Into<Property>) -> CoreMessage {
        self.properties.retain(|(existing, _)| existing != name);
        self.properties.push((name.into(), value.into()));
        self
    }

    pub(crate) fn non_durable(self) -> CoreMessage {
        CoreMessage {
            durable: false,
            ..self
        }
    }

    /// Extends the body to `length` bytes that depend on its number.
    pub(crate) fn length(self, length: usize) -> CoreMessage {
        let mut encoded = Msg::new(self.number()).length(length).bytes();
        let body = encoded.split_off(encoded.len() - length);
        CoreMessage { body, ..self }
    }

    /// Replaces the body with that of a text message.
    pub(crate) fn text(self, text: &str) -> CoreMessage {
        let mut body = Vec::new();
        Some(Text::new(text, &mut Vec::new())).put(&mut body);
        CoreMessage {
            kind: kind::TEXT,
            body,
            ..self
        }
    }

    pub(crate) fn property(&self, name: &str) -> Option<&Property> {
        self.properties
            .iter()
            .find(|(existing, _)| existing == name)
            .map(|(_, value)| value)
    }

    pub(crate) fn number(&self) -> u64 {
        u64::from_be_bytes(
            *self
                .body
                .first_chunk()
                .expect("the body starts with a number"),
        )
    }

    /// Returns the text of a text message, and the number of any other.
    pub(crate) fn label(&self) -> String {
        if self.kind == kind::TEXT {
            let text = Option::<Text<'_>>::get(&mut &self.body[..]).unwrap();
            return text.unwrap_or_default().to_string();
        }
        if self.body.len() < 8 {
            return String::from_utf8_lossy(&self.body).into();
        }
        self.number().to_string()
    }

    /// Calls `write` with the header in its wire form.
    pub(crate) fn with_header(&self, write: impl FnOnce(Header<'_>)) {
        let mut buffer = Vec::new();
        let mut properties = PropertyWriter::new(&mut buffer);
        for (name, value) in &self.properties {
            match value {
                Property::Text(text) => properties.put_text(name, &[text]),
                Property::Bytes(bytes) => properties.put(name, Value::Bytes(bytes)),
                Property::Scalar(value) => properties.put(name, *value),
            }
        }

        write(Header {
            id: 0,
            address: Some(Text::new(&self.address, &mut Vec::new())),
            uuid: self.uuid,
            kind: self.kind,
            durable: self.durable,
            expiration: self.expiration,
            timestamp: self.timestamp,
            priority: self.priority,
            properties: properties.finish(),
        });
    }

    pub(super) fn decode(header: &Header<'_>, body: &[u8]) -> CoreMessage {
        CoreMessage {
            address: header.address.unwrap_or_default().to_string(),
            uuid: header.uuid,
            kind: header.kind,
            durable: header.durable,
            expiration: header.expiration,
            timestamp: header.timestamp,
            priority: header.priority,
            properties: header
                .properties
                .iter()
                .map(|(name, value)| (name.to_string(), value.into()))
                .collect(),
            body: body.into(),
        }
    }
}
