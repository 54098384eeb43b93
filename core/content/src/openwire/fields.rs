//! The fields of a stored OpenWire message, with the values that selectors see on ActiveMQ Classic.

use super::{delivery_time, target, user_id, values};
use crate::view::Target;
use packhorse_openwire::{Map, Message, Primitive, Text};
use packhorse_selector::{Field, Value};

pub(crate) struct MessageFields<'a> {
    /// Decoded again for each header, because most selectors read only properties and a decoded
    /// message is large.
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
        let message = Message::from_stored(self.start).ok()?;
        if message.original_destination.is_some() {
            return None;
        }
        target(message.destination)
    }

    fn property(&self, name: &str) -> Value<'a> {
        match self.properties.get(name) {
            None | Some(Primitive::Null) => Value::Null,
            Some(Primitive::Boolean(value)) => Value::Bool(value),
            Some(Primitive::Float(number)) => Value::Float(number),
            Some(Primitive::Double(number)) => Value::Double(number),
            Some(value) if let Some(number) = value.as_integer() => Value::Integer(number),
            Some(value) => Value::Text(values::display(value)),
        }
    }

    fn header(&self, read: fn(Message<'a>) -> Value<'a>) -> Value<'a> {
        Message::from_stored(self.start).map_or(Value::Null, read)
    }

    /// Returns a field of the content. Fields that come from the head or the queue are null.
    pub(crate) fn get(&self, field: Field<'_>) -> Value<'a> {
        match field {
            Field::Property(name) => self.property(name),
            Field::MessageId => self.header(|message| displayed(message.message_id)),
            Field::CorrelationId => self.header(|message| text(message.correlation_id)),
            Field::Timestamp => self.header(|message| Value::Integer(message.timestamp)),
            Field::DeliveryTime => self.header(|message| Value::Integer(delivery_time(&message))),
            Field::Type => self.header(|message| text(message.jms_type)),
            Field::Expiration => self.header(|message| Value::Integer(message.expiration)),
            Field::Destination => self.header(|message| {
                displayed(message.original_destination.unwrap_or(message.destination))
            }),
            Field::ReplyTo => {
                self.header(|message| message.reply_to.map_or(Value::Null, displayed))
            }
            Field::GroupId => self.header(|message| text(message.group_id)),
            Field::GroupSequence => {
                self.header(|message| Value::Integer(message.group_sequence.into()))
            }
            Field::UserId => self
                .header(|message| text(user_id(&message).and_then(|id| Text::from_bytes(id).ok()))),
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
