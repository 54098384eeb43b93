//! From AMQP content to the headers and the body of a `MESSAGE` frame.

use super::json_map::{self, TRANSFORMATION, TRANSFORMATION_ERROR};
use super::{Target, is_reserved};
use crate::amqp10::{self, CONTENT_TYPE, jms_correlation_id};
use crate::amqp091::{EXCHANGE, ROUTING_KEY};
use crate::derived::{self, FAILURE_CAUSE, ORIGINAL_EXPIRATION};
use crate::openwire::property_text;
use crate::stream::Outline;
use packhorse_amqp10::Limits;
use packhorse_amqp10::codec::{MessageId, Properties};
use packhorse_amqp10::message::{BodySection, MessageView, Section};
use packhorse_model::{Head, HeadFlags, Overlay};
use packhorse_openwire::MessageKind;
use packhorse_stomp::FrameWriter;
use std::borrow::Cow;

/// The content type of a body that is neither text nor bytes, and so keeps its encoding.
const ENCODED: &str = "application/amqp";

/// How the body is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Text,
    Bytes,
    Encoded,
}

/// The state of a delivery from which a `MESSAGE` frame is made, in addition to the content.
#[derive(Clone, Copy, Debug)]
pub struct Delivery<'a> {
    /// The message's head.
    pub head: &'a Head,
    /// Earlier deliveries.
    pub deliveries: u32,
    /// What was added to the message since it was stored.
    pub overlay: Option<&'a Overlay>,
}

/// A stored message as a STOMP consumer sees it.
pub struct Outgoing<'a> {
    pub(crate) delivery: Delivery<'a>,
    pub(crate) view: MessageView<'a>,
    pub(crate) properties: Properties<'a>,
    kind: Kind,
    /// The header that reports a transformation or its failure.
    transformed: Option<(&'static str, String)>,
    /// The body, except for its last `unread` bytes.
    pub body: Cow<'a, [u8]>,
    /// Bytes of the body that follow in chunks.
    pub unread: u64,
}

impl<'a> Outgoing<'a> {
    /// Describes a message, given all of its content in the AMQP 1.0 format.
    pub fn whole(delivery: Delivery<'a>, content: &'a [u8]) -> Outgoing<'a> {
        let (view, (kind, body)) = if delivery.head.message_format == 0
            && let Ok(view) = MessageView::stored_whole(content, &Limits::default())
        {
            (view, read_body(&view))
        } else {
            (MessageView::stored(&[]), (Kind::Bytes, content.into()))
        };

        Outgoing {
            delivery,
            view,
            properties: view.properties(),
            kind,
            transformed: None,
            body,
            unread: 0,
        }
    }

    /// Describes a message without its body, given the first part of its content. Only AMQP 1.0
    /// content has fields.
    pub fn fields(head: &'a Head, start: &'a [u8]) -> Outgoing<'a> {
        let view = MessageView::stored(if crate::is_standard(head) { start } else { &[] });
        let delivery = Delivery {
            head,
            deliveries: 0,
            overlay: None,
        };
        Outgoing {
            delivery,
            view,
            properties: view.properties(),
            kind: Kind::Bytes,
            transformed: None,
            body: Cow::default(),
            unread: 0,
        }
    }

    /// Describes a message whose body follows in chunks.
    pub fn streamed(delivery: Delivery<'a>, outline: &'a Outline) -> Outgoing<'a> {
        let kind = match outline.kind {
            MessageKind::Plain | MessageKind::Text => Kind::Text,
            MessageKind::Map | MessageKind::Stream => Kind::Encoded,
            MessageKind::Bytes | MessageKind::Object | MessageKind::Blob => Kind::Bytes,
        };
        let view = MessageView::stored(&outline.fields);
        Outgoing {
            delivery,
            view,
            properties: view.properties(),
            kind,
            transformed: None,
            body: Cow::default(),
            unread: outline.length,
        }
    }

    /// Applies the transformation that the subscription or else the message asks for. Text and
    /// bytes stay as they are.
    pub fn transform(&mut self, wanted: Option<&str>) {
        if self.kind != Kind::Encoded && self.properties.content_type != Some(amqp10::JAVA_OBJECT) {
            return;
        }
        let Some(name) =
            wanted.or_else(|| self.view.application_property(TRANSFORMATION)?.as_text())
        else {
            return;
        };

        if matches!(name, json_map::NAME | "jms-json")
            && self.unread == 0
            && let Some(BodySection::Value(value)) = self.view.body().next()
            && let Some(json) = value.as_map().and_then(json_map::write)
        {
            self.kind = Kind::Text;
            self.body = json.into_bytes().into();
            self.transformed = Some((TRANSFORMATION, json_map::NAME.into()));
        } else {
            self.transformed = Some((TRANSFORMATION_ERROR, json_map::unsupported(name)));
        }
    }

    /// Returns the message's id, if every version of STOMP can repeat it in an `ACK`.
    pub fn message_id(&self) -> Option<Cow<'a, str>> {
        let is_plain =
            |id: &str| !id.is_empty() && id.trim() == id && !id.contains(char::is_control);
        self.properties
            .message_id
            .map(id_text)
            .filter(|id| is_plain(id))
    }

    /// Returns the topic of a message that was published to one.
    pub fn topic(&self) -> Option<Target<'a>> {
        self.destination().map(|target| Target {
            is_topic: true,
            ..target
        })
    }

    /// Returns the routing key as a topic, if the message was published to this exchange.
    pub fn topic_at(&self, exchange: &str) -> Option<Target<'a>> {
        let annotation = |name| self.view.message_annotation(name)?.as_text();
        if annotation(EXCHANGE)? != exchange {
            return None;
        }
        Some(Target {
            name: annotation(ROUTING_KEY)?,
            is_topic: true,
        })
    }

    /// Returns whether the message is a dead letter.
    pub fn is_dead_letter(&self) -> bool {
        self.delivery
            .overlay
            .is_some_and(|overlay| overlay.dead_letter.is_some())
    }

    /// Returns where the message says that it was sent.
    pub fn destination(&self) -> Option<Target<'a>> {
        derived::annotated_topic(self.delivery.overlay).or_else(|| amqp10::destination(&self.view))
    }

    pub(crate) fn content_type(&self) -> Option<&'a str> {
        if self.kind == Kind::Encoded {
            Some(ENCODED)
        } else {
            self.properties.content_type
        }
    }

    /// Returns where replies go.
    pub fn reply_to(&self) -> Option<Target<'a>> {
        // The parsed properties spare most messages the search of the annotations.
        self.properties.reply_to?;
        amqp10::reply_to(&self.view)
    }

    /// Writes the headers that do not depend on the connection. `wall_offset_ms` turns broker time
    /// into wall-clock time.
    pub fn put_headers(&self, frame: &mut FrameWriter<'_>, wall_offset_ms: i64) {
        let Delivery {
            head,
            deliveries,
            overlay,
        } = self.delivery;
        let properties = &self.properties;
        let stated_expiry = properties.absolute_expiry_time.unwrap_or(0).max(0);
        let letter = overlay.and_then(|overlay| overlay.dead_letter.as_ref());

        // Clients take a body without a length for text, which ends at the first NUL.
        let needs_length = self.kind != Kind::Text || self.unread > 0 || self.body.contains(&0);
        if needs_length {
            frame.header("content-length", self.body.len() as u64 + self.unread);
            if self.kind == Kind::Text {
                frame.header("amq-msg-type", "text");
            }
        }

        let content_type = self.content_type();
        let is_persistent = head.persistent() || head.flags.has(HeadFlags::DURABLE_SAID);
        let expires = derived::expiration(head, stated_expiry, wall_offset_ms);
        frame
            .optional("content-type", content_type)
            .header("persistent", is_persistent)
            .header("priority", head.shown_priority().min(9))
            .header("timestamp", properties.creation_time.unwrap_or(0))
            .header("expires", expires);
        if deliveries > 0 {
            frame
                .header("redelivered", true)
                .header("JMSXDeliveryCount", u64::from(deliveries) + 1);
        }

        // A message in a group always has a sequence number.
        let group_sequence = properties
            .group_sequence
            .or(properties.group_id.and(Some(0)));
        let user_id = properties.user_id.filter(|id| !id.is_empty());
        frame
            .optional("correlation-id", properties.correlation_id.map(id_text))
            .optional("type", properties.subject)
            .optional("JMSXGroupID", properties.group_id)
            .optional("JMSXGroupSeq", group_sequence.map(u32::cast_signed))
            .optional("JMSXUserID", user_id.map(String::from_utf8_lossy));

        if let Some(letter) = letter {
            frame.header(
                "original-destination",
                derived::sent_to(letter.address.as_str(), self.destination()),
            );
            frame
                .header(FAILURE_CAUSE, derived::failure_cause(letter))
                .header(ORIGINAL_EXPIRATION, stated_expiry);
        }
        if let Some((name, value)) = &self.transformed {
            frame.header(name, value);
        }

        // Application properties must not repeat or replace the headers above.
        let transformation_header = self.transformed.as_ref().map(|(name, _)| *name);
        let is_written = |name: &str| match name {
            _ if transformation_header == Some(name) => true,
            CONTENT_TYPE => content_type.is_some(),
            "original-destination" | FAILURE_CAUSE | ORIGINAL_EXPIRATION => letter.is_some(),
            _ => name.is_empty() || is_reserved(name),
        };
        for (name, value) in self
            .view
            .application_properties()
            .unwrap_or_default()
            .iter()
        {
            if let Some(name) = name.as_text().filter(|name| !is_written(name.trim())) {
                frame.optional(name, property_text(value.data()));
            }
        }
    }
}

fn id_text(id: MessageId<'_>) -> Cow<'_, str> {
    if let MessageId::String(text) = id {
        text.into()
    } else {
        jms_correlation_id(id)
    }
}

fn read_body<'a>(view: &MessageView<'a>) -> (Kind, Cow<'a, [u8]>) {
    let mut joined = Cow::Borrowed(&[][..]);
    for section in view.body() {
        match section {
            BodySection::Data(bytes) if joined.is_empty() => joined = bytes.into(),
            BodySection::Data(bytes) => joined.to_mut().extend_from_slice(bytes),
            BodySection::Value(value) if value.is_null() => {}
            BodySection::Value(value) if let Some(text) = value.as_text() => {
                return (Kind::Text, text.as_bytes().into());
            }
            BodySection::Value(value) if let Some(bytes) = value.as_binary() => {
                return (Kind::Bytes, bytes.into());
            }
            _ => {
                let encoded = &view.bytes()[view.layout().body_start()..];
                return (Kind::Encoded, encoded.into());
            }
        }
    }

    let has_data = view.layout().body_kind() == Some(Section::Data);
    let kind = if has_data { Kind::Bytes } else { Kind::Text };
    (kind, joined)
}
