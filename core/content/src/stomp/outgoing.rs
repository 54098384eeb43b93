//! From AMQP content to the headers and the body of a `MESSAGE` frame.

use super::json_map::{self, TRANSFORMATION, TRANSFORMATION_ERROR};
use super::{is_reserved, rabbitmq};
use crate::amqp10::{self, CONTENT_TYPE};
use crate::derived::{self, FAILURE_CAUSE, ORIGINAL_EXPIRATION};
use crate::openwire::property_text;
use crate::replay::{REPLAYED, replay_of};
use crate::view::{Delivery, Kind, Outgoing};
use packhorse_amqp10::message::BodySection;
use packhorse_stomp::FrameWriter;
use std::borrow::Cow;

impl<'a> Outgoing<'a> {
    /// Applies the transformation that the subscription or else the message asks for. Text and
    /// bytes stay as they are.
    pub fn transform(&mut self, wanted: Option<&str>) {
        let is_text_or_bytes =
            self.kind != Kind::Encoded && self.properties.content_type != Some(amqp10::JAVA_OBJECT);
        if is_text_or_bytes {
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
            .map(|id| self.id_text(id))
            .filter(|id| is_plain(id))
    }

    /// Writes the headers that do not depend on the connection. `wall_offset_ms` turns broker time
    /// into wall-clock time. With `is_rabbitmq`, the headers have RabbitMQ's meaning.
    pub fn put_headers(&self, frame: &mut FrameWriter<'_>, wall_offset_ms: i64, is_rabbitmq: bool) {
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
        let is_persistent = head.persistent() || head.says_durable();
        let expires = derived::expiration(head, stated_expiry, wall_offset_ms);
        frame
            .optional("content-type", content_type)
            .header("persistent", is_persistent)
            .header("priority", head.shown_priority().min(9));
        if is_rabbitmq {
            rabbitmq::put_headers(self, frame);
        } else {
            frame.header("timestamp", properties.creation_time.unwrap_or(0));
        }
        frame.header("expires", expires);
        if deliveries > 0 {
            frame
                .header("redelivered", true)
                .header("JMSXDeliveryCount", u64::from(deliveries) + 1);
        }

        // A message in a group always has a sequence number.
        let group_sequence = match properties.group_sequence {
            None if properties.group_id.is_some() => Some(0),
            stated => stated,
        };
        let user_id = properties.user_id.filter(|id| !id.is_empty());
        frame
            .optional(
                "correlation-id",
                properties.correlation_id.map(|id| self.id_text(id)),
            )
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
        let replay = replay_of(overlay);
        frame.optional(REPLAYED, replay);
        if let Some((name, value)) = &self.transformed {
            frame.header(name, value);
        }

        // Application properties must not repeat or replace the headers above.
        let transformation_header = self.transformed.as_ref().map(|(name, _)| *name);
        let is_written = |name: &str| match name {
            _ if transformation_header == Some(name) => true,
            _ if is_rabbitmq && rabbitmq::replaces(self, name) => true,
            CONTENT_TYPE => content_type.is_some(),
            REPLAYED => replay.is_some(),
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
