//! AMQP 1.0 messages: what the broker reads on arrival, and what it puts in front of the content on
//! delivery.
//!
//! The header and delivery annotations last one hop. Everything after them is content and is stored
//! unchanged.

mod fields;
mod operator;
mod stamp;
mod times;

pub use fields::FIELDS_BYTES;
pub(crate) use fields::{
    added_annotation, field, jms_correlation_id, jms_message_id, typed_id, uuid,
};
pub use stamp::Stamp;
pub use times::read_times;
pub(crate) use times::{DELIVERY_TIME, delivery_time, expire_at, has_stale_expiry};

use super::view::Target;
use crate::amqp091::retried;
use crate::replay::{put_jms_property, replay_of};
use crate::{Error, ErrorKind};
use bytes::Bytes;
use packhorse_amqp10::Limits;
use packhorse_amqp10::codec::{self, Data, Map, Properties, ValueWriter};
use packhorse_amqp10::message::{self, Header, MessageView};
use packhorse_model::{ContentFormat, DeadLetter, DuplicateId, Head, HeadFlags, Overlay};
use packhorse_selector::Value;

/// The application property that carries a duplicate id (`docs/guides/duplicate-ids.md`).
pub(crate) const DUPLICATE_ID: &str = "_AMQ_DUPL_ID";
const DUPLICATE_ID_BYTES: usize = 255;
pub(crate) const DEFAULT_PRIORITY: u8 = 4;
/// The property under which OpenWire consumers and selectors see the content type.
pub(crate) const CONTENT_TYPE: &str = "content-type";
/// The content types that JMS clients set for every bytes and object message.
pub(crate) const OCTET_STREAM: &str = "application/octet-stream";
pub(crate) const JAVA_OBJECT: &str = "application/x-java-serialized-object";
/// The annotations of a dead letter.
const REASON: &str = "x-opt-packhorse-reason";
const DETAIL: &str = "x-opt-packhorse-detail";
const ORIGINAL_ADDRESS: &str = "x-opt-packhorse-original-address";
const ORIGINAL_SEQUENCE: &str = "x-opt-packhorse-original-sequence";
const DELIVERIES: &str = "x-opt-packhorse-deliveries";

/// The values of `x-opt-jms-dest` and `x-opt-jms-reply-to` for topics.
const JMS_TOPIC: i128 = 1;
const JMS_TEMPORARY_TOPIC: i128 = 3;

/// Returns the head of a message of format 0, and the offset at which its content starts.
#[inline]
pub fn read(view: &MessageView<'_>, default_durable: bool, arrived_ms: u64) -> (Head, usize) {
    let header = view.header();
    let layout = view.layout();

    // The JMS mapping omits a header of defaults, so there a missing header means non-persistent.
    let is_jms = || view.message_annotation("x-opt-jms-msg-type").is_some();
    let persistent = header
        .durable
        .unwrap_or_else(|| default_durable && (layout.has_header || !is_jms()));

    let mut head = opaque_head(0, persistent, arrived_ms);
    head.ttl_ms = header.ttl.unwrap_or(0);
    if header.durable == Some(true) {
        head.flags = head.flags.with(HeadFlags::DURABLE_SAID);
    }
    if layout.has_group() {
        head.flags = head.flags.with(HeadFlags::GROUPED);
    }
    if let Some(priority) = header.priority {
        head.priority = priority;
        head.flags = head.flags.with(HeadFlags::PRIORITY_SAID);
    }

    let annotations = layout.message_annotations();
    let content_start = if annotations.is_empty() {
        layout.bare_start()
    } else {
        annotations.start
    };
    (head, content_start)
}

/// Returns whether a JMS client says that the message's `to` is a topic or a temporary topic, if it
/// says anything.
#[inline]
pub fn is_for_topic(view: &MessageView<'_>) -> Option<bool> {
    let kind = view.message_annotation("x-opt-jms-dest")?.as_integer()?;
    Some(matches!(kind, JMS_TOPIC | JMS_TEMPORARY_TOPIC))
}

/// Returns what the message's `to` names.
pub(crate) fn destination<'m>(view: &MessageView<'m>) -> Option<Target<'m>> {
    let address = view.properties().to.filter(|to| !to.is_empty())?;
    Some(Target::parse(address, is_for_topic(view) == Some(true)))
}

pub(crate) fn reply_to<'m>(view: &MessageView<'m>) -> Option<Target<'m>> {
    let address = view.properties().reply_to.filter(|to| !to.is_empty())?;
    Some(Target::parse(address, replies_to_topic(view)))
}

fn replies_to_topic(view: &MessageView<'_>) -> bool {
    view.message_annotation("x-opt-jms-reply-to")
        .and_then(|kind| kind.as_integer())
        == Some(JMS_TOPIC)
}

/// Returns the content type, unless it only repeats the JMS type of the message.
pub(crate) fn shown_content_type<'m>(view: &MessageView<'m>) -> Option<&'m str> {
    view.properties()
        .content_type
        .filter(|text| ![OCTET_STREAM, JAVA_OBJECT].contains(text))
}

/// Returns the head of a message whose bytes the broker does not interpret.
#[inline]
pub fn opaque_head(message_format: u32, persistent: bool, arrived_ms: u64) -> Head {
    let flags = if persistent {
        HeadFlags::PERSISTENT
    } else {
        HeadFlags::default()
    };
    Head {
        arrived_ms,
        ttl_ms: 0,
        message_format,
        priority: DEFAULT_PRIORITY,
        flags,
        format: ContentFormat::Amqp10,
    }
}

/// Returns the `user-id` in a message of another format, or in its first part, if it reads like a
/// standard message.
pub fn opaque_user_id<'m>(bytes: &'m [u8], limits: &Limits) -> Option<&'m [u8]> {
    let view = match MessageView::parse(bytes, limits) {
        Ok(view) => view,
        Err(_) => MessageView::parse_prefix(bytes, None, limits).ok()??,
    };
    view.properties().user_id
}

/// Returns the duplicate id that the application gave the message. Fails if that has the wrong type
/// or is too long.
#[inline]
pub fn duplicate_id(view: &MessageView<'_>) -> Result<Option<DuplicateId>, Error> {
    let Some(value) = view
        .application_properties()
        .and_then(|properties| properties.get(DUPLICATE_ID))
    else {
        return Ok(None);
    };

    match value.data() {
        Data::Null => Ok(None),
        Data::String(text) | Data::Symbol(text) => checked_duplicate_id(Some(text.as_bytes())),
        _ => checked_duplicate_id(value.as_binary()),
    }
}

/// Makes a duplicate id from the property's bytes. `None` stands for a value of the wrong type.
#[inline]
pub(crate) fn checked_duplicate_id(bytes: Option<&[u8]>) -> Result<Option<DuplicateId>, Error> {
    let invalid = |rule: &str| {
        Error::new(
            ErrorKind::Invalid,
            format!("application property {DUPLICATE_ID} must {rule}"),
        )
    };

    let bytes = bytes.ok_or_else(|| invalid("be a string or a binary"))?;
    if bytes.len() > DUPLICATE_ID_BYTES {
        return Err(invalid(&format!(
            "have at most {DUPLICATE_ID_BYTES} bytes, got {} bytes",
            bytes.len()
        )));
    }

    // An unset variable must not make all messages duplicates of each other.
    if bytes.is_empty() {
        return Ok(None);
    }
    Ok(Some(DuplicateId::of(bytes)))
}

/// The state of a delivery from which [`put_front`] writes the sections in front of the content.
#[derive(Clone, Debug)]
pub struct Front {
    /// The message's head.
    pub head: Head,
    /// Earlier deliveries.
    pub deliveries: u32,
    /// What was added to the message since it was stored.
    pub overlay: Option<Box<Overlay>>,
    /// Set if a plain bridge forwards the message.
    pub stamp: Option<Box<Stamp>>,
    /// The consumer ignores the annotations of the JMS mapping, so a reply-to must say itself that
    /// it is a topic.
    pub qualifies_reply_to: bool,
    /// The consumer's application sees no annotations, so the mark of a replay must be a property.
    pub adds_replay_property: bool,
}

/// Returns the header of a delivery. It states only the fields that differ from the defaults or
/// that the producer has stated.
#[inline]
fn delivery_header(head: &Head, deliveries: u32, now_ms: u64) -> Header {
    Header {
        durable: if head.says_durable() {
            Some(true)
        } else {
            None
        },
        priority: head.stated_priority(),
        ttl: times::remaining_ttl(head, now_ms),
        first_acquirer: None,
        delivery_count: if deliveries > 0 {
            Some(deliveries)
        } else {
            None
        },
    }
}

/// Appends the sections that precede a message's content in a delivery: a header, and the
/// annotations and properties if they have changed. Returns how many bytes at the start of the
/// content they replace.
///
/// `content` may be the first part of `whole` bytes. Returns `None` if that part is too short,
/// which cannot happen with [`Limits::message_head_bytes`] of it.
#[inline]
pub fn put_front(
    out: &mut Vec<u8>,
    front @ Front {
        head,
        deliveries,
        overlay,
        stamp,
        qualifies_reply_to,
        adds_replay_property,
    }: &Front,
    content: &[u8],
    whole: u64,
    now_ms: u64,
    limits: &Limits,
) -> Option<usize> {
    if head.is_opaque() {
        return Some(0);
    }
    if let Some(stamp) = stamp {
        return stamp.put(out, front, content, whole, now_ms, limits);
    }

    let header = delivery_header(head, *deliveries, now_ms);

    let encoded_added = overlay
        .as_deref()
        .map(|overlay| retried::resolve_mark(overlay_annotations(overlay), overlay, content))
        .filter(|map| !map.is_empty());
    let added = encoded_added
        .as_ref()
        .and_then(|map| Map::from_encoded(map, limits).ok());
    // These bytes are the descriptor of the message annotations.
    let has_annotations = || matches!(content, [0x00, 0x53, 0x72, ..]);
    let reply_to = if *qualifies_reply_to && has_annotations() {
        qualified_reply_to(content)
    } else {
        None
    };

    // Usually the content goes out unchanged, and need not be parsed.
    if added.is_none()
        && !has_stale_expiry(head)
        && reply_to.is_none()
        && !crate::amqp091::keys::has_hidden(content)
    {
        // A message of nothing but a header has no content; its payload must not be empty.
        if whole == 0 || header != Header::default() {
            header.encode(out);
        }
        return Some(0);
    }

    // The content was validated on arrival. Empty content has no annotations.
    let current = match whole {
        0 => None,
        _ => Some(MessageView::parse_prefix(content, Some(whole), limits).ok()??),
    };
    if header != Header::default() {
        header.encode(out);
    }

    match added {
        Some(added) => message::merge_annotations(
            out,
            current.and_then(|view| view.message_annotations()),
            &added,
        ),
        None => out.extend_from_slice(current.map_or(&[], |view| view.message_annotations_bytes())),
    }

    let Some(view) = current else {
        return Some(0);
    };
    let mut replaced = view.layout().message_annotations().end;

    // Write the properties anew if their expiry time or reply-to changes.
    let drops_expiry = has_stale_expiry(head) && view.layout().has_expiry_time();
    if drops_expiry || reply_to.is_some() {
        let stored = view.properties();
        let absolute_expiry_time = if drops_expiry {
            None
        } else {
            stored.absolute_expiry_time
        };
        Properties {
            absolute_expiry_time,
            reply_to: reply_to.as_deref().or(stored.reply_to),
            ..stored
        }
        .encode(out);

        // The stored content resumes with the section after the properties.
        let next = view.layout().application_properties();
        replaced = if next.is_empty() {
            view.layout().body_start()
        } else {
            next.start
        };
    }

    if *adds_replay_property && let Some(replay) = replay_of(overlay.as_deref()) {
        replaced = put_jms_property(out, content, &view, replaced, replay);
    }
    Some(replaced)
}

/// Returns the address of a topic that the reply-to names only with the help of an annotation.
#[inline(never)]
fn qualified_reply_to(content: &[u8]) -> Option<String> {
    let view = MessageView::stored(content);
    if !replies_to_topic(&view) {
        return None;
    }

    let name = view.properties().reply_to?;
    let has_prefix = || Target::parse(name, true).name != name;
    if name.is_empty() || has_prefix() {
        return None;
    }

    Some(format!("topic://{name}"))
}

/// Returns one of the annotations that an AMQP consumer sees on a dead letter.
pub(crate) fn letter_annotation<'a>(letter: &'a DeadLetter, name: &str) -> Option<Value<'a>> {
    Some(match name {
        REASON => Value::Text(letter.reason.as_str().into()),
        DETAIL if !letter.detail.is_empty() => Value::Text(letter.detail.as_str().into()),
        ORIGINAL_ADDRESS => Value::Text(letter.address.as_str().into()),
        ORIGINAL_SEQUENCE => Value::Integer(letter.sequence.cast_signed()),
        DELIVERIES => Value::Integer(letter.deliveries.into()),
        _ => return None,
    })
}

/// Merges the `later` annotations over the `earlier` ones. The arguments and the result are encoded
/// maps.
pub fn merge_annotations(earlier: &[u8], later: &[u8]) -> Bytes {
    let limits = Limits::default();
    let (Ok(old), Ok(new)) = (
        Map::from_encoded(earlier, &limits),
        Map::from_encoded(later, &limits),
    ) else {
        return Bytes::copy_from_slice(later);
    };

    let mut section = Vec::new();
    message::merge_annotations(&mut section, Some(old), &new);

    // The section's descriptor is not part of the map.
    let mut descriptor = Vec::new();
    codec::put_descriptor(
        &mut descriptor,
        u64::from(message::Section::MessageAnnotations.code()),
    );
    Bytes::from(section).slice(descriptor.len()..)
}

/// Returns the annotations that an overlay adds, as an encoded map, or no bytes if it adds none.
fn overlay_annotations(overlay: &Overlay) -> Bytes {
    let shown = crate::replay::shown_annotations(overlay);
    let Some(letter) = &overlay.dead_letter else {
        return shown;
    };

    let mut out = Vec::new();
    ValueWriter::map(&mut out, |map| {
        codec::put_symbol(map.next(), REASON);
        codec::put_string(map.next(), letter.reason.as_str());

        if !letter.detail.is_empty() {
            codec::put_symbol(map.next(), DETAIL);
            codec::put_string(map.next(), &letter.detail);
        }

        codec::put_symbol(map.next(), ORIGINAL_ADDRESS);
        codec::put_string(map.next(), letter.address.as_str());

        codec::put_symbol(map.next(), ORIGINAL_SEQUENCE);
        codec::put_ulong(map.next(), letter.sequence);

        codec::put_symbol(map.next(), DELIVERIES);
        codec::put_uint(map.next(), letter.deliveries);
    });

    if shown.is_empty() {
        Bytes::from(out)
    } else {
        merge_annotations(&shown, &out)
    }
}
