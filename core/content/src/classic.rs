//! The messages that the broker writes itself where ActiveMQ Classic does: scheduled copies,
//! statistics and advisories.

use crate::amqp10::{self, DUPLICATE_ID};
use crate::openwire;
use crate::schedule::{ANNOTATION_PREFIX, JOB_ID, PREFIX};
use crate::view::Target;
use packhorse_amqp10::codec::{self, Properties, ValueWriter};
use packhorse_amqp10::message::{self, BodySection, MessageView, Section};
use packhorse_model::{ContentFormat, Head, HeadFlags};
use packhorse_openwire::{
    Destination, DestinationKind, MapWriter, Message, MessageId, MessageKind, ProducerId,
};

pub use packhorse_openwire::Primitive;

/// The `JMSType` of advisories and of replies.
pub const ADVISORY_TYPE: &str = "Advisory";

/// The identity and the time of a new message.
#[derive(Clone, Copy, Debug)]
pub struct Stamp<'a> {
    /// The start of the message id.
    pub sender: &'a str,
    /// Differs among the sender's messages.
    pub number: u64,
    /// Broker time, in milliseconds.
    pub broker_ms: u64,
    /// Milliseconds since the Unix epoch.
    pub wall_ms: i64,
}

impl<'a> Stamp<'a> {
    /// Returns the message id. The Java client's duplicate detection needs sequence numbers below
    /// 2^31.
    pub fn message_id(&self) -> MessageId<'a> {
        let high = (self.number >> 30).cast_signed();
        let low = (self.number % (1 << 30)).cast_signed();

        let producer_id = ProducerId {
            connection_id: self.sender.into(),
            session_id: 1,
            value: high,
        };
        MessageId {
            producer_id,
            producer_sequence_id: low + 1,
            ..MessageId::default()
        }
    }
}

/// Why a scheduled message is copied.
#[derive(Clone, Copy, Debug)]
pub enum Purpose<'a> {
    /// It is due. The copy has no schedule, and lives as long as the original would have from its
    /// send.
    Delivery {
        /// 0 for no limit.
        ttl_ms: u64,
    },
    /// A client browses the schedules, and this is the message's destination. The copy is not
    /// persistent.
    Browse(Target<'a>),
}

/// Returns a new message that is a copy of a scheduled one, and names its job.
pub fn copy_scheduled(
    head: &Head,
    content: &[u8],
    job: &str,
    stamp: Stamp<'_>,
    purpose: Purpose<'_>,
) -> Option<(Head, Vec<u8>)> {
    let mut kept_flags = HeadFlags::PRIORITY_SAID.with(HeadFlags::GROUPED);
    let mut expiration = None;
    let mut browsed = None;
    match purpose {
        Purpose::Delivery { ttl_ms } => {
            kept_flags = kept_flags
                .with(HeadFlags::PERSISTENT)
                .with(HeadFlags::DURABLE_SAID);
            if ttl_ms > 0 {
                expiration = Some(stamp.wall_ms.saturating_add_unsigned(ttl_ms));
            }
        }
        Purpose::Browse(target) => browsed = Some(target),
    }

    // Only a browser sees the scheduling properties.
    let is_browse = browsed.is_some();
    let is_kept = |name: &str| {
        ![JOB_ID, DUPLICATE_ID].contains(&name) && (is_browse || !name.starts_with(PREFIX))
    };
    let message_id = stamp.message_id();
    // The time to live counts from the timestamp, so a copy that expires gets a new one.
    let timestamp = if expiration.is_some() {
        Some(stamp.wall_ms)
    } else {
        None
    };

    let mut out = Vec::new();
    match head.format {
        ContentFormat::OpenWire => {
            let message = Message::from_stored(content).ok()?;

            let mut properties = Vec::new();
            let mut writer = MapWriter::new(&mut properties);
            writer.copy_from(message.properties().ok()?, |name| is_kept(&name.to_str()));
            writer.put(JOB_ID, Primitive::String(job.into()));

            let copy = Message {
                message_id,
                producer_id: message_id.producer_id,
                transaction_id: None,
                persistent: message.persistent && !is_browse,
                expiration: expiration.unwrap_or(0),
                timestamp: timestamp.unwrap_or(message.timestamp),
                content: message.content.filter(|content| !content.is_empty()),
                marshalled_properties: Some(&properties),
                ..message
            };
            copy.store(&mut out);
        }
        ContentFormat::Amqp10 => {
            let view = MessageView::stored(content);
            let id = message_id.to_string();

            message::write_annotations(&mut out, |map| {
                copy_entries(map, view.message_annotations(), |name| {
                    !name.starts_with(ANNOTATION_PREFIX)
                })
            });

            let old = view.properties();
            Properties {
                message_id: Some(codec::MessageId::String(&id)),
                to: old.to.or(browsed.map(|target| target.name)),
                creation_time: timestamp.or(old.creation_time),
                absolute_expiry_time: expiration,
                ..old
            }
            .encode(&mut out);

            codec::put_descriptor(&mut out, Section::ApplicationProperties.code().into());
            ValueWriter::map(&mut out, |map| {
                copy_entries(map, view.application_properties(), is_kept);
                codec::put_string(map.next(), JOB_ID);
                codec::put_string(map.next(), job);
            });

            out.extend_from_slice(content.get(view.layout().body_start()..)?);
        }
    }

    // The key of a producer depends on a flag that the copy may lose.
    let head = head.without_producer();
    let mut head = Head {
        arrived_ms: stamp.broker_ms,
        ttl_ms: 0,
        flags: HeadFlags(head.flags.0 & kept_flags.0),
        ..head
    };
    amqp10::expire_at(&mut head, expiration.unwrap_or(0), stamp.wall_ms);
    Some((head, out))
}

/// Copies the entries of a map whose keys pass `is_kept`, and those whose keys are not text.
pub(crate) fn copy_entries(
    to: &mut ValueWriter<'_>,
    from: Option<codec::Map<'_>>,
    is_kept: impl Fn(&str) -> bool,
) {
    for (key, value) in from.unwrap_or_default().iter() {
        if key.as_text().is_none_or(&is_kept) {
            codec::put_value(to.next(), &key);
            codec::put_value(to.next(), &value);
        }
    }
}

/// Returns whether the sender has asked for a delay. A queue can also delay messages by its
/// settings.
pub fn states_delay(head: &Head, start: &[u8]) -> bool {
    match head.format {
        ContentFormat::OpenWire => Message::from_stored(start)
            .is_ok_and(|message| openwire::delivery_time(&message) > message.timestamp),
        ContentFormat::Amqp10 => {
            !head.is_opaque() && amqp10::delivery_time(&MessageView::stored(start), 0) > 0
        }
    }
}

/// Returns the address of a stored message's reply-to.
pub fn reply_address(head: &Head, start: &[u8]) -> Option<String> {
    let address = |to: Target<'_>| {
        let scheme = if to.is_topic { "topic" } else { "queue" };
        format!("{scheme}://{}", to.name)
    };

    match head.format {
        ContentFormat::Amqp10 => amqp10::reply_to(&MessageView::stored(start)).map(address),
        ContentFormat::OpenWire => {
            let message = Message::from_stored(start).ok()?;
            if let Some(name) = openwire::temporary_reply_to(&message) {
                return Some(name.to_string());
            }
            openwire::target(message.reply_to?).map(address)
        }
    }
}

/// Returns a non-persistent map message.
pub fn map_message<'a>(
    stamp: Stamp<'_>,
    to: &str,
    correlation_id: Option<&str>,
    entries: impl Iterator<Item = (&'a str, Primitive<'a>)>,
) -> (Head, Vec<u8>) {
    let message_id = stamp.message_id();

    let mut body = Vec::new();
    let mut writer = MapWriter::new(&mut body);
    for (name, value) in entries {
        writer.put(name, value);
    }

    let message = Message {
        kind: MessageKind::Map,
        message_id,
        producer_id: message_id.producer_id,
        destination: Destination {
            kind: DestinationKind::Queue,
            name: Target::parse(to, false).name.into(),
        },
        correlation_id: correlation_id.map(Into::into),
        jms_type: Some(ADVISORY_TYPE.into()),
        priority: 4,
        timestamp: stamp.wall_ms,
        content: Some(&body),
        ..Message::default()
    };
    let mut content = Vec::new();
    message.store(&mut content);

    let head = openwire::head(&message, stamp.broker_ms, stamp.wall_ms);
    (head, content)
}

/// Returns AMQP content with these properties for operators, and `data` as its body.
pub fn envelope(properties: &[(&str, &str)], data: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    codec::put_descriptor(&mut out, Section::ApplicationProperties.code().into());
    ValueWriter::map(&mut out, |map| {
        for (name, value) in properties {
            codec::put_string(map.next(), name);
            codec::put_string(map.next(), value);
        }
    });

    codec::put_descriptor(&mut out, Section::Data.code().into());
    codec::put_binary(&mut out, data);
    out
}

/// Returns the data of an [`envelope`].
pub fn open_envelope(content: &[u8]) -> Option<&[u8]> {
    let view = MessageView::parse(content, &crate::lenient_limits()).ok()?;
    match view.body().next()? {
        BodySection::Data(data) => Some(data),
        _ => None,
    }
}
