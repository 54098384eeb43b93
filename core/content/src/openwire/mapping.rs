//! The names and codes of the AMQP JMS mapping, which both directions of the conversion share.

use packhorse_openwire::{DestinationKind, MessageKind};

pub(super) const MESSAGE_TYPE: &str = "x-opt-jms-msg-type";
pub(super) const DESTINATION_TYPE: &str = "x-opt-jms-dest";
pub(super) const REPLY_TO_TYPE: &str = "x-opt-jms-reply-to";

/// The index is the value of [`MESSAGE_TYPE`].
pub(super) const MESSAGE_KINDS: [MessageKind; 6] = [
    MessageKind::Plain,
    MessageKind::Object,
    MessageKind::Map,
    MessageKind::Bytes,
    MessageKind::Stream,
    MessageKind::Text,
];

/// The index is the value of [`DESTINATION_TYPE`] and [`REPLY_TO_TYPE`].
pub(super) const DESTINATION_KINDS: [DestinationKind; 4] = [
    DestinationKind::Queue,
    DestinationKind::Topic,
    DestinationKind::TempQueue,
    DestinationKind::TempTopic,
];
