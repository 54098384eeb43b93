//! The fields of a stored OpenWire message, with the values that selectors see on ActiveMQ Classic.

use super::{delivery_time, target, user_id, values};
use crate::stomp::Target;
use packhorse_openwire::{Map, Message, Primitive, Text};
use packhorse_selector::{Field, Value};

pub(crate) struct MessageFields<'a> {
    /// Decoded again for each header, because most selectors read only properties and a decoded message is large.
    start: &'a [u8],
    properties: Map<'a>,
}

impl<'a> MessageFields<'a> {
    pub(crate) fn new(start: &'a [u8]) -> Self {
        let properties = Message::from_stored(start)
            .and_then(|message| message.properties())
            .unwrap_or_default();
        MessageFields { start, properties }
    }

    /// Returns the destination, unless it is temporary or the message names an earlier one.
    pub(crate) fn destination(&self) -> Option<Target<'a>> {
        target(
            Message::from_stored(self.start)
                .ok()
                .filter(|message| message.original_destination.is_none())?
                .destination,
        )
    }

    fn property(&self, name: &str) -> Value<'a> {
        match self.properties.get(name) {
            None | Some(Primitive::Null) => Value::Null,
            Some(Primitive::Boolean(value)) => Value::Bool(value),
            Some(Primitive::Float(number)) => Value::Float(number),
            Some(Primitive::Double(number)) => Value::Double(number),
            Some(value) => value
                .as_integer()
                .map_or_else(|| Value::Text(values::display(value)), Value::Integer),
        }
    }

    fn header(&self, read: fn(Message<'a>) -> Value<'a>) -> Value<'a> {
        Message::from_stored(self.start).map_or(Value::Null, read)
    }

    /// Returns what the content says. It is null for the fields that come from elsewhere.
    pub(crate) fn get(&self, field: Field<'_>) -> Value<'a> {
        match field {
            Field::Property(name) => self.property(name),
            Field::MessageId => self.header(|m| displayed(m.message_id)),
            Field::CorrelationId => self.header(|m| text(m.correlation_id)),
            Field::Timestamp => self.header(|m| Value::Integer(m.timestamp)),
            Field::DeliveryTime => self.header(|m| Value::Integer(delivery_time(&m))),
            Field::Type => self.header(|m| text(m.jms_type)),
            Field::Expiration => self.header(|m| Value::Integer(m.expiration)),
            Field::Destination => {
                self.header(|m| displayed(m.original_destination.unwrap_or(m.destination)))
            }
            Field::ReplyTo => self.header(|m| m.reply_to.map_or(Value::Null, displayed)),
            Field::GroupId => self.header(|m| text(m.group_id)),
            Field::GroupSequence => self.header(|m| Value::Integer(m.group_sequence.into())),
            Field::UserId => {
                self.header(|m| text(user_id(&m).and_then(|id| Text::from_bytes(id).ok())))
            }
            Field::DeliveryMode | Field::Priority | Field::Redelivered | Field::DeliveryCount => {
                Value::Null
            }
        }
    }
}

fn text(text: Option<Text<'_>>) -> Value<'_> {
    text.map_or(Value::Null, |text| Value::Text(text.to_str()))
}

fn displayed<'a>(value: impl ToString) -> Value<'a> {
    Value::Text(value.to_string().into())
}
