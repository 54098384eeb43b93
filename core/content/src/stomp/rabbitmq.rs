//! The headers that RabbitMQ's STOMP plugin maps to properties of AMQP 0-9-1.

use crate::amqp091::extras;
use crate::view::Outgoing;
use packhorse_amqp091::Properties;
use packhorse_stomp::{Frame, FrameWriter};

const APP_ID: &str = "app-id";
pub(super) const CONTENT_ENCODING: &str = "content-encoding";
const MESSAGE_ID: &str = "amqp-message-id";
const USER_ID: &str = "user-id";

/// Returns whether a header of a `SEND` is stored as a field. A value that does not fit its field
/// stays an application property.
pub(super) fn is_field(name: &str, value: &str) -> bool {
    let is_short = value.len() <= usize::from(u8::MAX);
    match name {
        MESSAGE_ID | USER_ID => true,
        APP_ID => is_short,
        CONTENT_ENCODING => is_short && value.is_ascii(),
        _ => false,
    }
}

/// Returns the value of a header that is stored as a field.
pub(super) fn field<'a>(frame: &'a Frame, name: &str) -> Option<&'a str> {
    frame.get(name).filter(|value| is_field(name, value))
}

/// Returns the properties that AMQP 1.0 lacks, if a `SEND` has one.
pub(super) fn extras_of(
    frame: &Frame,
    durable: bool,
    priority: Option<u8>,
) -> Option<Properties<'_>> {
    Some(Properties {
        app_id: Some(field(frame, APP_ID)?.as_bytes()),
        delivery_mode: Some(if durable { 2 } else { 1 }),
        priority,
        ..Properties::default()
    })
}

fn app_id<'a>(message: &Outgoing<'a>) -> Option<&'a [u8]> {
    extras(&message.view)?.app_id
}

/// Writes the headers of a `MESSAGE` that differ from ActiveMQ's.
pub(super) fn put_headers(message: &Outgoing<'_>, frame: &mut FrameWriter<'_>) {
    let properties = &message.properties;
    let user_id = properties.user_id.filter(|id| !id.is_empty());
    frame
        .optional(
            "timestamp",
            properties.creation_time.map(|at_ms| at_ms / 1000),
        )
        .optional(
            MESSAGE_ID,
            properties.message_id.map(|id| message.id_text(id)),
        )
        .optional(CONTENT_ENCODING, properties.content_encoding)
        .optional(APP_ID, app_id(message).map(String::from_utf8_lossy))
        .optional(USER_ID, user_id.map(String::from_utf8_lossy));

    if message.delivery.deliveries == 0 {
        frame.header("redelivered", false);
    }
}

/// Returns whether [`put_headers`] takes the place of the application property with this name.
pub(super) fn replaces(message: &Outgoing<'_>, name: &str) -> bool {
    match name {
        MESSAGE_ID => message.properties.message_id.is_some(),
        CONTENT_ENCODING => message.properties.content_encoding.is_some(),
        APP_ID => app_id(message).is_some(),
        // Consumers trust this header, and the broker has checked only the field.
        USER_ID => true,
        _ => false,
    }
}
