//! Binary annotations in which the broker keeps what it needs to route a message later.

use super::keys;
use crate::classic::copy_entries;
use crate::merge_annotations;
use bytes::Bytes;
use packhorse_amqp10::codec::{self, Data, Map, ValueWriter};
use packhorse_amqp10::message::{self, MessageView, Section};
use packhorse_model::Overlay;

/// The header with which a publisher asks a delayed exchange for a delay, in milliseconds.
pub const DELAY_HEADER: &str = "x-delay";

/// The purpose of an annotation. Its value is up to the broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mark {
    /// The route of a dead letter, in its overlay.
    DeadLetterRoute,
    /// The queues to which the broker has sent a dead letter.
    Recipients,
    /// The exchanges that route a delayed message when it is due.
    DelayedRoute,
    /// The retained message that a replayed one is a copy of, in its overlay.
    ReplayOriginal,
    /// Where and when a retained message left, in its overlay, once a drain has moved it.
    HandedOver,
    /// The removal that a restore has undone, in the overlay. Consumers do not get it.
    Restored,
    /// A retained message's position in the queue that it was published to, in its overlay.
    Origin,
    /// An operator has retried the message, in its overlay. Consumers do not get it.
    Retried,
    /// A bridge has pulled the message from RabbitMQ, which may have converted it from AMQP 0-9-1.
    Pulled,
    /// The time to live that a restorable message had in its queue, in its overlay.
    TimeToLive,
    /// When a message that an operator has put into a last-value queue was first sent, in its
    /// overlay. Consumers do not get it.
    FirstSent,
}

impl Mark {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Mark::DeadLetterRoute => "x-opt-packhorse-dead-letter-route",
            Mark::Recipients => "x-opt-packhorse-recipients",
            Mark::DelayedRoute => "x-opt-packhorse-delayed-route",
            Mark::ReplayOriginal => "x-opt-packhorse-replay-of",
            Mark::HandedOver => "x-opt-packhorse-handed-over",
            Mark::Restored => "x-opt-packhorse-restored",
            Mark::Origin => "x-opt-packhorse-origin",
            Mark::Retried => "x-opt-packhorse-retried",
            Mark::Pulled => "x-opt-packhorse-from-rabbitmq",
            Mark::TimeToLive => "x-opt-packhorse-ttl",
            Mark::FirstSent => "x-opt-packhorse-first-sent",
        }
    }

    /// Returns the value in AMQP 1.0 content, or in its first part.
    pub fn read(self, content: &[u8]) -> Option<&[u8]> {
        MessageView::stored(content)
            .message_annotation(self.name())?
            .as_binary()
    }

    /// Returns AMQP 1.0 content, or its first part, with another value or without one.
    pub fn replace(self, content: &[u8], value: Option<&[u8]>) -> Vec<u8> {
        let view = MessageView::stored(content);
        let mut out = Vec::new();

        if let Some(hidden) = keys::hidden(&view) {
            keys::put_hidden(&mut out, hidden);
        }
        message::write_annotations(&mut out, |map| {
            copy_entries(map, view.message_annotations(), |name| name != self.name());
            if let Some(value) = value {
                codec::put_symbol(map.next(), self.name());
                codec::put_binary(map.next(), value);
            }
        });
        out.extend_from_slice(&content[view.layout().bare_start()..]);
        out
    }

    /// Returns the value in an overlay.
    pub fn read_overlay(self, overlay: &Overlay) -> Option<&[u8]> {
        Map::from_encoded(&overlay.annotations, &crate::lenient_limits())
            .ok()?
            .get(self.name())?
            .as_binary()
    }

    /// Returns the annotations of an overlay with another value.
    pub fn add_to_overlay(self, overlay: &Overlay, value: &[u8]) -> Bytes {
        let mut added = Vec::new();
        ValueWriter::map(&mut added, |map| {
            codec::put_symbol(map.next(), self.name());
            codec::put_binary(map.next(), value);
        });
        merge_annotations(&overlay.annotations, &added)
    }
}

/// Returns the content of a delayed message, or its first part, as its consumers get it.
///
/// As RabbitMQ's plugin does, it negates [`DELAY_HEADER`], so that no exchange delays the message
/// again.
pub fn end_delay(content: &[u8], delay_ms: u64) -> Vec<u8> {
    let content = Mark::DelayedRoute.replace(content, None);
    let view = MessageView::stored(&content);
    let header = view.application_property(DELAY_HEADER);
    let Some(header) = header.or(view.message_annotation(DELAY_HEADER)) else {
        return content;
    };

    let section_start = view.layout().body_start() - view.layout().application_properties().len();
    let mut out = content[..section_start].to_vec();
    codec::put_descriptor(&mut out, Section::ApplicationProperties.code().into());
    ValueWriter::map(&mut out, |map| {
        copy_entries(map, view.application_properties(), |name| {
            name != DELAY_HEADER
        });

        let negated = 0i64.saturating_sub_unsigned(delay_ms);
        codec::put_string(map.next(), DELAY_HEADER);
        // A long stays a long. Any other type becomes an int if the number fits.
        match i32::try_from(negated) {
            Ok(short) if !matches!(header.data(), Data::Long(_)) => {
                codec::put_int(map.next(), short)
            }
            _ => codec::put_long(map.next(), negated),
        }
    });
    out.extend_from_slice(&content[view.layout().body_start()..]);
    out
}
