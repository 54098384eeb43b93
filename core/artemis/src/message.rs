//! Messages. Most JMS headers travel as properties.

use crate::wire::{records, take};
use crate::{Error, Properties, Text, Wire};

/// The values of [`Header::kind`].
pub mod kind {
    /// No body in JMS, and any bytes in the Core API.
    pub const PLAIN: u8 = 0;
    /// A serialized object behind its length, or nothing.
    pub const OBJECT: u8 = 2;
    /// An `Option<Text>`.
    pub const TEXT: u8 = 3;
    /// Any bytes.
    pub const BYTES: u8 = 4;
    /// [`Properties`](crate::Properties).
    pub const MAP: u8 = 5;
    /// Consecutive [`Value`](crate::Value)s.
    pub const STREAM: u8 = 6;
}

/// The properties that have a meaning in the protocol.
pub mod property {
    macro_rules! names {
        ($($name:ident = $text:literal: $doc:literal),*) => {
            $(#[doc = $doc] pub const $name: &str = $text;)*
            /// The names of all these properties.
            pub const RESERVED: &[&str] = &[$($name),*];
        };
    }
    names!(
        CONNECTION_ID = "__AMQ_CID": "The sender's client id, or else a random id of its connection.",
        ROUTING_TYPE = "_AMQ_ROUTING_TYPE": "Whether the address is a queue or a topic.",
        CORRELATION_ID = "JMSCorrelationID": "A string or bytes.",
        REPLY_TO = "JMSReplyTo": "An address with a prefix such as `temp-queue://`.",
        TYPE = "JMSType": "A string.",
        GROUP_ID = "_AMQ_GROUP_ID": "`JMSXGroupID`.",
        GROUP_SEQUENCE = "_AMQ_GROUP_SEQUENCE": "`JMSXGroupSeq`.",
        USER_ID = "_AMQ_VALIDATED_USER": "`JMSXUserID`.",
        DELIVERY_TIME = "_AMQ_SCHED_DELIVERY": "`JMSDeliveryTime`.",
        CONTENT_TYPE = "_AMQ_CONTENT_TYPE": "A media type.",
        COMPRESSED = "_AMQ_LARGE_COMPRESSED": "Whether the body is a zlib stream.",
        LARGE_SIZE = "_AMQ_LARGE_SIZE": "The length of a large or compressed body.",
        NATIVE_ID = "NATIVE_MESSAGE_ID": "The id of a message from another protocol, if that is no UUID.",
        FORCED_DELIVERY = "_hornetq.forced.delivery.seq": "Marks the answer to a forced delivery."
    );
}

records! {
    /// All of a message but its body.
    Header<'a> {
        /// The server's number for a delivery, which acknowledgements repeat.
        id: i64,
        address: Option<Text<'a>>,
        /// The UUID in `JMSMessageID`.
        uuid: Option<u128>,
        kind: u8,
        durable: bool,
        expiration: i64,
        timestamp: i64,
        priority: u8,
        properties: Properties<'a>,
    }
}

/// A message in one packet.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Message<'a> {
    /// The body, whose layout depends on [`Header::kind`].
    pub body: &'a [u8],
    /// The header, which follows the body on the wire.
    pub header: Header<'a>,
}

/// The size of a frame's length, type and channel. The length that a message states for its body
/// includes it.
pub(crate) const FRAME_HEADER_BYTES: u32 = 13;

impl<'a> Wire<'a> for Message<'a> {
    fn get(input: &mut &'a [u8]) -> Result<Self, Error> {
        let stated_length = u32::get(input)?;
        let body_length = stated_length
            .checked_sub(FRAME_HEADER_BYTES)
            .ok_or(Error::Truncated)?;

        Ok(Message {
            body: take(input, body_length as usize)?,
            header: Header::get(input)?,
        })
    }

    fn put(&self, out: &mut Vec<u8>) {
        let stated_length = self.body.len() as u32 + FRAME_HEADER_BYTES;
        stated_length.put(out);
        out.extend_from_slice(self.body);
        self.header.put(out);
    }
}
