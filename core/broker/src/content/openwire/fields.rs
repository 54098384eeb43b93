//! The fields of a stored OpenWire message, with the values that selectors see on ActiveMQ Classic.

use super::{FAILURE_CAUSE, mapping, user_id, values};
use crate::content::amqp10::added_annotation;
use packhorse_model::Overlay;
use packhorse_openwire::{Map, Message, Primitive, Text};
use packhorse_selector::{Field, Fields, Value};

pub(crate) struct MessageFields<'a> {
    /// Decoded again for each header, because most selectors read only properties and a decoded message is large.
    start: &'a [u8],
    properties: Map<'a>,
    deliveries: u32,
    overlay: Option<&'a Overlay>,
}

impl<'a> MessageFields<'a> {
    pub(crate) fn new(start: &'a [u8]) -> Self {
        let properties = Message::from_stored(start).and_then(|message| message.properties()).unwrap_or_default();
        MessageFields { start, properties, deliveries: 0, overlay: None }
    }

    pub(crate) fn with_history(self, deliveries: u32, overlay: Option<&'a Overlay>) -> Self {
        MessageFields { deliveries, overlay, ..self }
    }

    fn property(&self, name: &str) -> Value<'a> {
        if let Some(letter) = self.overlay.and_then(|overlay| overlay.dead_letter.as_deref())
            && name == FAILURE_CAUSE
        {
            return Value::Text(mapping::failure_cause(letter).into());
        }
        match self.properties.get(name) {
            None if name.starts_with("x-") => added_annotation(self.overlay, name).unwrap_or(Value::Null),
            None | Some(Primitive::Null) => Value::Null,
            Some(Primitive::Boolean(value)) => Value::Bool(value),
            Some(Primitive::Float(number)) => Value::Float(number),
            Some(Primitive::Double(number)) => Value::Double(number),
            Some(value @ (Primitive::String(_) | Primitive::Char(_))) => Value::Text(values::display(value)),
            Some(value) => value.as_integer().map_or(Value::Other, Value::Integer),
        }
    }

    fn header(&self, read: fn(Message<'a>) -> Value<'a>) -> Value<'a> {
        Message::from_stored(self.start).map_or(Value::Null, read)
    }
}

impl Fields for MessageFields<'_> {
    fn get(&self, field: Field<'_>) -> Value<'_> {
        match field {
            Field::Property(name) => self.property(name),
            Field::Redelivered => Value::Bool(self.deliveries > 0),
            Field::DeliveryCount => Value::Integer(i64::from(self.deliveries) + 1),
            Field::DeliveryMode => {
                self.header(|m| Value::Text(if m.persistent { "PERSISTENT" } else { "NON_PERSISTENT" }.into()))
            }
            Field::Priority => self.header(|m| Value::Integer(m.priority.clamp(0, 9).into())),
            Field::MessageId => self.header(|m| displayed(m.message_id)),
            Field::CorrelationId => self.header(|m| text(m.correlation_id)),
            Field::Timestamp | Field::DeliveryTime => self.header(|m| Value::Integer(m.timestamp)),
            Field::Type => self.header(|m| text(m.jms_type)),
            Field::Expiration => self.header(|m| Value::Integer(m.expiration)),
            Field::Destination => self.header(|m| displayed(m.original_destination.unwrap_or(m.destination))),
            Field::ReplyTo => self.header(|m| m.reply_to.map_or(Value::Null, displayed)),
            Field::GroupId => self.header(|m| text(m.group_id)),
            Field::GroupSequence => self.header(|m| Value::Integer(m.group_sequence.into())),
            Field::UserId => self.header(|m| text(user_id(&m).and_then(|id| Text::from_bytes(id).ok()))),
        }
    }
}

fn text(text: Option<Text<'_>>) -> Value<'_> {
    text.map_or(Value::Null, |text| Value::Text(text.to_str()))
}

fn displayed<'a>(value: impl ToString) -> Value<'a> {
    Value::Text(value.to_string().into())
}
