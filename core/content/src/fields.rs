//! Reads the fields of a stored message of either format.

use super::amqp091::has_died_in;
use super::artemis::{ORIGINAL_ADDRESS, ORIGINAL_QUEUE};
use super::derived::{self, FAILURE_CAUSE, ORIGINAL_EXPIRATION};
use super::replay::{REPLAYED, REPLAYED_FOR_JMS};
use super::view::Target;
use super::{amqp10, openwire};
use packhorse_amqp10::Limits;
use packhorse_amqp10::message::MessageView;
use packhorse_artemis::{ANYCAST, MULTICAST, property};
use packhorse_model::{
    BrokerId, ContentFormat, DuplicateId, EntryKey, FullName, Head, Overlay, QueueKind, QueueName,
};
use packhorse_openwire::Message;
use packhorse_selector::{Field, Fields, Value};

/// Where and when a message is examined.
#[derive(Clone, Copy, Debug)]
pub struct Location<'a> {
    /// The broker that has the message.
    pub broker: BrokerId,
    /// The message's entry.
    pub entry: EntryKey,
    /// The name of the entry's queue.
    pub queue: &'a QueueName,
    /// Turns broker time into wall-clock time.
    pub wall_offset_ms: i64,
}

/// A message as selectors and groups see it.
pub struct MessageFields<'a> {
    stored: Stored<'a>,
    head: Head,
    deliveries: u32,
    overlay: Option<&'a Overlay>,
    location: Option<Location<'a>>,
}

enum Stored<'a> {
    Amqp10(MessageView<'a>),
    OpenWire(openwire::MessageFields<'a>),
}

impl<'a> MessageFields<'a> {
    /// `start` is the first part of `whole` bytes of stored content. Fields that it lacks are null.
    #[inline]
    pub fn new(head: &Head, start: &'a [u8], whole: u64) -> Self {
        let stored = match head.format {
            ContentFormat::Amqp10 => {
                let has_sections = !head.is_opaque() && whole > 0;
                Stored::Amqp10(MessageView::stored(if has_sections { start } else { &[] }))
            }
            ContentFormat::OpenWire => Stored::OpenWire(openwire::MessageFields::new(start)),
        };

        MessageFields {
            stored,
            head: *head,
            deliveries: 0,
            overlay: None,
            location: None,
        }
    }

    /// Adds the number of earlier deliveries, and what was added to the message since it was
    /// stored.
    #[inline]
    pub fn with_history(self, deliveries: u32, overlay: Option<&'a Overlay>) -> Self {
        MessageFields {
            deliveries,
            overlay,
            ..self
        }
    }

    /// Adds the fields that a consumer sees although the content lacks them.
    #[inline]
    pub fn at(self, location: Location<'a>) -> Self {
        MessageFields {
            location: Some(location),
            ..self
        }
    }

    #[inline]
    fn stored(&self, field: Field<'_>) -> Value<'_> {
        match &self.stored {
            Stored::Amqp10(view) => amqp10::field(view, field),
            Stored::OpenWire(fields) => fields.get(field),
        }
    }

    fn stated_expiration(&self) -> i64 {
        if let Value::Integer(at_ms) = self.stored(Field::Expiration) {
            at_ms
        } else {
            0
        }
    }

    /// Returns a property that the overlay adds. A dead letter has its history under the names of
    /// OpenWire, Core and AMQP.
    #[cold]
    fn added_property(&self, overlay: &'a Overlay, name: &str) -> Option<Value<'_>> {
        if let Some(letter) = overlay.dead_letter.as_deref() {
            let value = match name {
                FAILURE_CAUSE => Some(Value::Text(derived::failure_cause(letter).into())),
                ORIGINAL_EXPIRATION => Some(Value::Integer(self.stated_expiration())),
                ORIGINAL_ADDRESS => {
                    let target =
                        derived::sent_to(letter.address.as_str(), self.stated_destination());
                    Some(Value::Text(target.name.into()))
                }
                ORIGINAL_QUEUE => Some(Value::Text(letter.address.as_str().into())),
                _ => amqp10::letter_annotation(letter, name),
            };
            if value.is_some() {
                return value;
            }
        }

        let name = if name == REPLAYED_FOR_JMS {
            REPLAYED
        } else {
            name
        };
        let annotation = amqp10::added_annotation(Some(overlay), name)?;
        if name.starts_with("x-") {
            Some(annotation)
        } else {
            None
        }
    }

    /// Returns an application property, or else the header that Core shows under this name.
    #[inline]
    fn property(&self, name: &str) -> Value<'_> {
        match self.stored(Field::Property(name)) {
            Value::Null if name.starts_with("_AMQ_") => self.core_header(name),
            value => value,
        }
    }

    #[cold]
    fn core_header(&self, name: &str) -> Value<'_> {
        match name {
            property::GROUP_ID => self.stored(Field::GroupId),
            property::USER_ID => self.stored(Field::UserId),
            property::CONTENT_TYPE => self.stored(Field::Property(amqp10::CONTENT_TYPE)),
            property::ROUTING_TYPE => Value::Integer(self.routing_type().into()),
            // Unlike the JMS headers, these two are null unless the producer has set them.
            property::GROUP_SEQUENCE if self.has_group_sequence() => {
                self.stored(Field::GroupSequence)
            }
            property::DELIVERY_TIME => match (
                self.stored(Field::DeliveryTime),
                self.stored(Field::Timestamp),
            ) {
                (Value::Integer(due_ms), Value::Integer(sent_ms)) if due_ms != sent_ms => {
                    Value::Integer(due_ms)
                }
                _ => Value::Null,
            },
            _ => Value::Null,
        }
    }

    fn has_group_sequence(&self) -> bool {
        match &self.stored {
            Stored::Amqp10(view) => view.properties().group_sequence.is_some(),
            Stored::OpenWire(fields) => {
                !matches!(fields.get(Field::GroupSequence), Value::Integer(0))
            }
        }
    }

    fn routing_type(&self) -> i8 {
        let is_dead_letter = self
            .overlay
            .is_some_and(|overlay| overlay.dead_letter.is_some());
        let is_topic =
            |name: &str| name.starts_with("topic://") || name.starts_with("temp-topic://");
        match self.destination() {
            Value::Text(name) if is_topic(&name) && !is_dead_letter => MULTICAST,
            _ => ANYCAST,
        }
    }

    fn stated_destination(&self) -> Option<Target<'_>> {
        match &self.stored {
            Stored::Amqp10(view) => {
                derived::annotated_topic(self.overlay).or(amqp10::destination(view))
            }
            Stored::OpenWire(fields) => fields.destination(),
        }
    }

    /// Returns `JMSDestination`. As in ActiveMQ Classic, it is where the message was first sent,
    /// also for a dead letter.
    fn destination(&self) -> Value<'_> {
        let stated = self.stated_destination();
        // For OpenWire, `None` means a temporary or an original destination, which is shown as is.
        if stated.is_none() && matches!(self.stored, Stored::OpenWire(_)) {
            return self.stored(Field::Destination);
        }

        let letter = self
            .overlay
            .and_then(|overlay| overlay.dead_letter.as_deref());
        let target = match (letter, self.location) {
            (Some(letter), _) => Some(derived::sent_to(letter.address.as_str(), stated)),
            (None, Some(Location { entry, queue, .. })) => match entry.queue.kind() {
                QueueKind::Topic | QueueKind::Forwarder => Some(Target {
                    name: queue.as_str(),
                    is_topic: true,
                }),
                _ => Some(derived::sent_to(queue.as_str(), stated)),
            },
            (None, None) => stated,
        };
        target.map_or(Value::Null, |target| Value::Text(target.jms_name().into()))
    }
}

impl Fields for MessageFields<'_> {
    fn get(&self, field: Field<'_>) -> Value<'_> {
        match field {
            Field::Property(name) => self
                .overlay
                .and_then(|overlay| self.added_property(overlay, name))
                .unwrap_or_else(|| self.property(name)),

            Field::DeliveryMode => {
                let is_persistent = self.head.persistent() || self.head.says_durable();
                let mode = if is_persistent {
                    "PERSISTENT"
                } else {
                    "NON_PERSISTENT"
                };
                Value::Text(mode.into())
            }

            Field::Priority => Value::Integer(self.head.shown_priority().min(9).into()),
            Field::Redelivered => Value::Bool(self.deliveries > 0),
            Field::DeliveryCount => Value::Integer(i64::from(self.deliveries) + 1),
            Field::Destination => self.destination(),

            Field::Expiration if let Some(location) = self.location => {
                Value::Integer(derived::expiration(
                    &self.head,
                    self.stated_expiration(),
                    location.wall_offset_ms,
                ))
            }

            Field::MessageId => match (self.stored(field), self.location) {
                (Value::Null, Some(Location { broker, entry, .. })) => {
                    let mut buffer = String::new();
                    let id = derived::generated_id(broker, entry, &self.head, &mut buffer);
                    Value::Text(id.to_string().into())
                }
                (id, _) => id,
            },

            _ => self.stored(field),
        }
    }

    fn has_returned(&self) -> bool {
        let (Stored::Amqp10(view), Some(location)) = (&self.stored, self.location) else {
            return false;
        };
        has_died_in(view, FullName::parse(location.queue.as_str()).local())
    }
}

/// Returns the length of what precedes the body, if `start` reaches that. The formats differ in
/// their first byte.
pub fn fields_length(start: &[u8]) -> Option<usize> {
    match Message::from_stored(start) {
        Ok(message) => Some(start.len() - message.content.unwrap_or_default().len()),
        Err(_) => {
            let layout = *MessageView::stored(start).layout();
            layout.body_kind().map(|_| layout.body_start())
        }
    }
}

/// Returns the duplicate id that the application gave a stored message. `start` is the first part
/// of its content, at least up to the body.
pub fn stored_duplicate_id(head: &Head, start: &[u8]) -> Option<DuplicateId> {
    read_duplicate_id(head, start).ok()?
}

/// Returns whether a stored message may have passed a delayed exchange, which leaves its header in
/// the message. `start` is as for [`stored_duplicate_id`].
pub fn may_have_been_delayed(head: &Head, start: &[u8]) -> bool {
    if head.format != ContentFormat::Amqp10 || head.is_opaque() {
        return true;
    }

    let name = crate::amqp091::DELAY_HEADER;
    let view = MessageView::stored(start);
    view.application_property(name).is_some() || view.message_annotation(name).is_some()
}

/// As [`stored_duplicate_id`], but fails if the id has the wrong type or is too long.
pub fn read_duplicate_id(head: &Head, start: &[u8]) -> Result<Option<DuplicateId>, crate::Error> {
    match head.format {
        ContentFormat::Amqp10 if head.is_opaque() => Ok(None),
        ContentFormat::Amqp10 => amqp10::duplicate_id(&MessageView::stored(start)),
        ContentFormat::OpenWire => match Message::from_stored(start) {
            Ok(message) => openwire::duplicate_id(&message),
            Err(_) => Ok(None),
        },
    }
}

/// Returns the user id in stored content, which is empty if there is none. `start` is the first
/// part of `whole` bytes. Returns `None` if `start` is too short or cannot be parsed.
pub fn stored_user_id<'m>(head: &Head, start: &'m [u8], whole: u64) -> Option<&'m [u8]> {
    let limits = &Limits::default();
    let user_id = match head.format {
        ContentFormat::Amqp10 if head.is_opaque() || whole == 0 => {
            amqp10::opaque_user_id(start, limits)
        }
        ContentFormat::Amqp10 => {
            let view = MessageView::parse_prefix(start, Some(whole), limits).ok()??;
            view.properties().user_id
        }
        ContentFormat::OpenWire => openwire::user_id(&Message::from_stored(start).ok()?),
    };
    Some(user_id.unwrap_or_default())
}
