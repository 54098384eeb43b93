//! Decides whether stored content can go to a consumer as it is, and converts it whole if not.

use crate::{Error, openwire};
use bytes::Bytes;
use packhorse_model::{ContentFormat, Head};

/// Returns whether AMQP 1.0 and STOMP consumers get the message only by way of [`to_amqp10`] or a
/// [`Converter`](crate::stream::Converter).
#[inline]
pub fn needs_conversion(head: &Head) -> bool {
    head.format != ContentFormat::Amqp10
}

/// Returns whether the content consists of the sections of AMQP 1.0.
pub fn is_standard(head: &Head) -> bool {
    !needs_conversion(head) && !head.is_opaque()
}

/// Converts all of a message's content. The result is AMQP content for the same head, or `None` if
/// the body inflates so far that it must be streamed. Content that needs no conversion is copied.
pub fn to_amqp10(head: &Head, content: &[u8]) -> Result<Option<Bytes>, Error> {
    match head.format {
        ContentFormat::Amqp10 => Ok(Some(Bytes::copy_from_slice(content))),
        ContentFormat::OpenWire => openwire::to_amqp10(content),
    }
}
