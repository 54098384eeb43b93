//! A stored message on its way to a consumer or an exchange.

use super::Target;
use crate::amqp091::{EXCHANGE, Envelope, ROUTING_KEY, retried};
use crate::stream::Outline;
use crate::{amqp10, derived};
use packhorse_amqp10::Limits;
use packhorse_amqp10::codec::Properties;
use packhorse_amqp10::message::{BodySection, MessageView, Section};
use packhorse_model::{Head, Overlay};
use packhorse_openwire::MessageKind;
use std::borrow::Cow;

/// The content type of a body that is neither text nor bytes, and so keeps its encoding.
const ENCODED: &str = "application/amqp";

/// How the body is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Text,
    Bytes,
    Encoded,
}

/// The state of a delivery that a consumer sees in addition to the content.
#[derive(Clone, Copy, Debug)]
pub struct Delivery<'a> {
    /// The message's head.
    pub head: &'a Head,
    /// Earlier deliveries.
    pub deliveries: u32,
    /// What was added to the message since it was stored.
    pub overlay: Option<&'a Overlay>,
}

/// A stored message as its fields and a flat body.
pub struct Outgoing<'a> {
    pub(crate) delivery: Delivery<'a>,
    pub(crate) view: MessageView<'a>,
    pub(crate) properties: Properties<'a>,
    pub(crate) kind: Kind,
    /// The header that reports a transformation or its failure.
    pub(crate) transformed: Option<(&'static str, String)>,
    /// The body, except for its last `unread` bytes.
    pub body: Cow<'a, [u8]>,
    /// Bytes of the body that follow in chunks.
    pub unread: u64,
}

impl<'a> Outgoing<'a> {
    /// Describes a message, given all of its content in the AMQP 1.0 format.
    pub fn whole(delivery: Delivery<'a>, content: &'a [u8]) -> Outgoing<'a> {
        let (view, (kind, body)) = if !delivery.head.is_opaque()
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

    /// Returns the topic of a message that was published to one.
    pub fn topic(&self) -> Option<Target<'a>> {
        self.destination().map(|target| Target {
            is_topic: true,
            ..target
        })
    }

    /// Adds what the message has got since it was stored.
    pub fn with_overlay(mut self, overlay: Option<&'a Overlay>) -> Outgoing<'a> {
        self.delivery.overlay = overlay;
        self
    }

    /// Returns where the message was published, by default to `queue` at the default exchange.
    #[inline]
    pub(crate) fn envelope(&self, queue: &'a str) -> Envelope<'a> {
        if let Some(overlay) = self.delivery.overlay
            && let Some(original) = retried::original_envelope(&self.view, overlay)
        {
            return original;
        }

        let text = |name| self.view.message_annotation(name)?.as_text();
        Envelope {
            exchange: text(EXCHANGE).unwrap_or_default(),
            key: text(ROUTING_KEY).unwrap_or(queue),
        }
    }

    /// Returns the routing key as a topic, if the message was published to this exchange.
    pub fn topic_at(&self, exchange: &str) -> Option<Target<'a>> {
        let envelope = self.envelope("");
        if envelope.exchange != exchange {
            return None;
        }
        Some(Target {
            name: envelope.key,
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
