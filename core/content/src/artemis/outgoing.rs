//! From AMQP content to a Core message.

use super::body::{self, put_entry};
use super::{Buffers, ORIGINAL_ADDRESS, ORIGINAL_QUEUE, PREFIXES, RAW_KIND, parse_uuid};
use crate::amqp10::{self, jms_correlation_id, jms_message_id};
use crate::derived::{self, FAILURE_CAUSE};
use crate::openwire::{body_scalar, property as property_scalar};
use crate::replay::{REPLAYED, replay_of};
use crate::stream::Outline;
use crate::view::{Delivery, Target};
use packhorse_amqp10::Limits;
use packhorse_amqp10::codec::{self, MessageId};
use packhorse_amqp10::message::MessageView;
use packhorse_artemis::{
    ANYCAST, Header, MULTICAST, Message, PropertyWriter, Text, Value, kind, property,
};
use packhorse_model::DuplicateId;
use packhorse_openwire::MessageKind;

/// The properties of a dead letter.
const DEAD_LETTER_PROPERTIES: [&str; 3] = [ORIGINAL_ADDRESS, ORIGINAL_QUEUE, FAILURE_CAUSE];

/// The state of a delivery from which a Core message is made, in addition to the content.
pub struct Outgoing<'a> {
    /// The message's head and history.
    pub delivery: Delivery<'a>,
    /// The number by which the client acknowledges it.
    pub id: i64,
    /// What the consumer reads from, under the client's name for it.
    pub source: Target<'a>,
    /// Returns the client's name for a temporary destination.
    pub alias_of: &'a dyn Fn(&str) -> Option<&'a str>,
    /// Turns broker time into wall-clock time.
    pub wall_offset_ms: i64,
}

impl Outgoing<'_> {
    /// Converts a message, given all of its content in the AMQP 1.0 format.
    pub fn whole<'b>(
        &self,
        content: &'b [u8],
        buffers: &'b mut Buffers,
        body: &'b mut Vec<u8>,
    ) -> Message<'b> {
        let parsed = if self.delivery.head.is_opaque() {
            None
        } else {
            MessageView::stored_whole(content, &Limits::default()).ok()
        };
        let view = parsed.unwrap_or_else(|| MessageView::stored(&[]));
        let fields = view.properties();

        let (kind, body) = if parsed.is_some() {
            body::from_amqp10(&view, &fields, body)
        } else {
            (kind::BYTES, content)
        };

        Message {
            body,
            header: self.header(&view, &fields, kind, None, buffers),
        }
    }

    /// Converts a message whose body follows in chunks.
    pub fn streamed<'b>(&self, outline: &Outline, buffers: &'b mut Buffers) -> Header<'b> {
        let kind = match outline.kind {
            MessageKind::Plain => kind::PLAIN,
            MessageKind::Text => kind::TEXT,
            MessageKind::Object => kind::OBJECT,
            MessageKind::Map => kind::MAP,
            MessageKind::Stream => kind::STREAM,
            MessageKind::Bytes | MessageKind::Blob => kind::BYTES,
        };
        let view = MessageView::stored(&outline.fields);
        let fields = view.properties();
        self.header(&view, &fields, kind, Some(outline.length), buffers)
    }

    /// Makes the header. `streamed_length` is the length of a body that follows in chunks.
    fn header<'b>(
        &self,
        view: &MessageView<'_>,
        fields: &codec::Properties<'_>,
        kind: u8,
        streamed_length: Option<u64>,
        buffers: &'b mut Buffers,
    ) -> Header<'b> {
        let Delivery { head, overlay, .. } = self.delivery;

        let mut map = PropertyWriter::new(&mut buffers.properties);
        self.put_headers(view, fields, &mut map);
        self.put_properties(view, &mut map);
        if let Some(length) = streamed_length {
            map.put(property::LARGE_SIZE, Value::Long(length.cast_signed()));
        }
        let uuid = fields.message_id.map(|id| convert_message_id(id, &mut map));

        // The consumer of a wildcard subscription or queue learns the message's own address.
        let Target { name, is_topic } = self.source;
        let is_wildcard = |segment| matches!(segment, "*" | "#");
        let has_wildcard_sign = name.bytes().any(|byte| matches!(byte, b'*' | b'#' | b'>'));
        let is_pattern = has_wildcard_sign && (is_topic || name.split('.').any(is_wildcard));
        let topic = if is_pattern {
            derived::annotated_topic(overlay).or_else(|| amqp10::destination(view))
        } else {
            None
        };
        let raw_kind = if kind == kind::BYTES {
            view.message_annotation(RAW_KIND)
                .and_then(|value| value.as_integer())
        } else {
            None
        };

        Header {
            id: self.id,
            address: Some(Text::new(
                topic.unwrap_or(self.source).name,
                &mut buffers.texts[0],
            )),
            uuid,
            kind: raw_kind.map_or(kind, |kind| kind as u8),
            durable: head.persistent() || head.says_durable(),
            expiration: derived::expiration(
                head,
                fields.absolute_expiry_time.unwrap_or(0),
                self.wall_offset_ms,
            ),
            timestamp: fields.creation_time.unwrap_or(0),
            priority: head.shown_priority().min(9),
            properties: map.finish(),
        }
    }

    /// Writes the JMS headers that Core carries as reserved properties.
    fn put_headers(
        &self,
        view: &MessageView<'_>,
        fields: &codec::Properties<'_>,
        map: &mut PropertyWriter<'_>,
    ) {
        let routing_type = if self.source.is_topic {
            MULTICAST
        } else {
            ANYCAST
        };
        map.put(property::ROUTING_TYPE, Value::Byte(routing_type));

        if let Some(subject) = fields.subject {
            map.put_text(property::TYPE, &[subject]);
        }
        if let Some(group) = fields.group_id {
            map.put_text(property::GROUP_ID, &[group]);
        }
        if let Some(user) = fields.user_id
            && !user.is_empty()
            && let Ok(user) = str::from_utf8(user)
        {
            map.put_text(property::USER_ID, &[user]);
        }
        if fields.content_type.is_some()
            && let Some(content_type) = amqp10::shown_content_type(view)
        {
            map.put_text(property::CONTENT_TYPE, &[content_type]);
        }

        match fields.correlation_id {
            Some(MessageId::Binary(bytes)) => {
                map.put(property::CORRELATION_ID, Value::Bytes(bytes))
            }
            Some(MessageId::String(text)) => map.put_text(property::CORRELATION_ID, &[text]),
            Some(id) => map.put_text(property::CORRELATION_ID, &[&jms_correlation_id(id)]),
            None => {}
        }

        if let Some(address) = fields.reply_to
            && let Some(target) = amqp10::reply_to(view)
        {
            let escaped = crate::view::escaped_queue_name(address);
            let name = (self.alias_of)(target.name)
                .or(escaped.as_deref())
                .unwrap_or(target.name);
            map.put_text(
                property::REPLY_TO,
                &[PREFIXES[target.jms_kind() as usize], name],
            );
        }

        if let Some(number) = fields.group_sequence {
            map.put(property::GROUP_SEQUENCE, Value::Int(number.cast_signed()));
        }
        if let Some(at_ms) = view
            .message_annotation(amqp10::DELIVERY_TIME)
            .and_then(|value| value.as_integer())
        {
            map.put(property::DELIVERY_TIME, Value::Long(at_ms as i64));
        }
    }

    /// Writes the application properties, and for a dead letter its origin and cause.
    fn put_properties(&self, view: &MessageView<'_>, map: &mut PropertyWriter<'_>) {
        let letter = self
            .delivery
            .overlay
            .and_then(|overlay| overlay.dead_letter.as_ref());
        if let Some(letter) = letter {
            let queue = letter.address.as_str();
            let values = [
                derived::sent_to(queue, amqp10::destination(view)).name,
                queue,
                derived::failure_cause(letter),
            ];
            for (name, value) in DEAD_LETTER_PROPERTIES.into_iter().zip(values) {
                map.put_text(name, &[value]);
            }
        }

        let replay = replay_of(self.delivery.overlay);
        if let Some(replay) = replay {
            map.put_text(REPLAYED, &[replay]);
        }

        // These application properties are left out. Otherwise a producer could claim another
        // user's name, or make the client skip or misread the message.
        let is_taken = |name: &&str| {
            property::RESERVED.contains(name)
                || *name == "JMSXUserID"
                || replay.is_some() && *name == REPLAYED
                || letter.is_some() && DEAD_LETTER_PROPERTIES.contains(name)
        };
        for (name, value) in view.application_properties().unwrap_or_default().iter() {
            if let Some(name) = name.as_text().filter(|name| !is_taken(name)) {
                let value =
                    body_scalar(value.data()).unwrap_or_else(|| property_scalar(value.data()));
                put_entry(map, name, value);
            }
        }
    }
}

/// Returns the UUID by which Core identifies a message. An id that is not of the form `ID:<uuid>`
/// also goes into a property.
fn convert_message_id(id: MessageId<'_>, map: &mut PropertyWriter<'_>) -> u128 {
    if let MessageId::String(text) = id
        && let Some(uuid) = text.strip_prefix("ID:").and_then(parse_uuid)
    {
        return uuid;
    }

    let text = jms_message_id(id);
    map.put_text(property::NATIVE_ID, &[&text]);

    let bytes = match id {
        MessageId::Uuid(uuid) => uuid,
        _ => DuplicateId::of(text.as_bytes()).0,
    };
    u128::from_be_bytes(bytes)
}
