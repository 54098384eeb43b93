//! AMQP 1.0 messages: what the broker reads on arrival, and what it puts in front of the content on delivery.
//!
//! The header and delivery annotations last one hop. Everything after them is content and is stored unchanged.

mod fields;
mod operator;
mod stamp;
mod times;

pub(crate) use fields::{FIELDS_BYTES, MessageFields, fields_length};
pub(super) use fields::{added_annotation, jms_correlation_id, jms_message_id, typed_id, uuid};
pub(crate) use stamp::Stamp;
pub(crate) use times::read_times;
pub(super) use times::{expire_at, has_stale_expiry};

use crate::error::{Error, ErrorKind};
use bytes::Bytes;
use packhorse_amqp10::Limits;
use packhorse_amqp10::codec::{self, Data, Map, ValueWriter};
use packhorse_amqp10::message::{self, Header, MessageView};
use packhorse_model::{ContentFormat, DuplicateId, Head, HeadFlags, Overlay};

/// The application property that carries a duplicate id (`docs/formats/duplicate-ids.md`).
pub(super) const DUPLICATE_ID: &str = "_AMQ_DUPL_ID";
const DUPLICATE_ID_BYTES: usize = 255;
const DEFAULT_PRIORITY: u8 = 4;

/// Returns the head of a message of format 0, and the offset at which its content starts.
#[inline]
pub(crate) fn read(view: &MessageView<'_>, default_durable: bool, arrived_ms: u64) -> (Head, usize) {
    let (header, layout) = (view.header(), view.layout());
    // The JMS mapping omits a header of defaults, so there a missing header means non-persistent.
    let is_jms = || view.message_annotation("x-opt-jms-msg-type").is_some();
    let persistent = header.durable.unwrap_or_else(|| default_durable && (layout.has_header || !is_jms()));
    let mut head = opaque_head(0, persistent, arrived_ms);
    head.ttl_ms = header.ttl.unwrap_or(0);
    if header.durable == Some(true) {
        head.flags = head.flags.with(HeadFlags::DURABLE_SAID);
    }
    if layout.has_group() {
        head.flags = head.flags.with(HeadFlags::GROUPED);
    }
    if let Some(priority) = header.priority {
        (head.priority, head.flags) = (priority, head.flags.with(HeadFlags::PRIORITY_SAID));
    }
    let annotations = layout.message_annotations();
    (head, if annotations.is_empty() { layout.bare_start() } else { annotations.start })
}

/// Returns whether a JMS client says that the message's `to` is a topic or a temporary topic, if it says anything.
pub(crate) fn is_for_topic(view: &MessageView<'_>) -> Option<bool> {
    Some(matches!(view.message_annotation("x-opt-jms-dest")?.as_integer()?, 1 | 3))
}

/// Returns the head of a message whose bytes the broker does not interpret.
pub(crate) fn opaque_head(message_format: u32, persistent: bool, arrived_ms: u64) -> Head {
    let flags = if persistent { HeadFlags::PERSISTENT } else { HeadFlags::default() };
    Head { arrived_ms, ttl_ms: 0, message_format, priority: DEFAULT_PRIORITY, flags, format: ContentFormat::Amqp10 }
}

/// Returns the `user-id` in a message of another format, or in its first part, if it reads like a standard message.
pub(crate) fn opaque_user_id<'m>(bytes: &'m [u8], limits: &Limits) -> Option<&'m [u8]> {
    let prefix = || MessageView::parse_prefix(bytes, None, limits).ok()?;
    MessageView::parse(bytes, limits).ok().or_else(prefix)?.properties().user_id
}

/// See [`super::stored_user_id`].
pub(super) fn stored_user_id<'m>(head: &Head, start: &'m [u8], whole: u64) -> Option<&'m [u8]> {
    if head.message_format != 0 || whole == 0 {
        return Some(opaque_user_id(start, &Limits::default()).unwrap_or_default());
    }
    Some(
        MessageView::parse_prefix(start, Some(whole), &Limits::default())
            .ok()??
            .properties()
            .user_id
            .unwrap_or_default(),
    )
}

/// Returns the message's duplicate id. Fails if that has the wrong type or is too long.
#[inline]
pub(crate) fn duplicate_id(view: &MessageView<'_>) -> Result<Option<DuplicateId>, Error> {
    let Some(value) = view.application_properties().and_then(|properties| properties.get(DUPLICATE_ID)) else {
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
pub(super) fn checked_duplicate_id(bytes: Option<&[u8]>) -> Result<Option<DuplicateId>, Error> {
    let invalid =
        |rule: &str| Error::new(ErrorKind::Invalid, format!("application property {DUPLICATE_ID} must {rule}"));
    let bytes = bytes.ok_or_else(|| invalid("be a string or a binary"))?;
    if bytes.len() > DUPLICATE_ID_BYTES {
        return Err(invalid(&format!("have at most {DUPLICATE_ID_BYTES} bytes, got {} bytes", bytes.len())));
    }
    Ok(Some(DuplicateId::of(bytes)))
}

/// What the front of a message is made from, beside its content.
#[derive(Clone, Debug)]
pub(crate) struct Front {
    pub(crate) head: Head,
    pub(crate) deliveries: u32,
    pub(crate) overlay: Option<Box<Overlay>>,
    pub(crate) stamp: Option<Box<Stamp>>,
}

/// Appends what goes out in front of a message's content, and tells how much of the content it replaces: a header, and the
/// annotations and properties if they have changed. `content` may be the first part of `whole` bytes. `None`: more of it is needed,
/// which cannot be with [`Limits::message_head_bytes`] of it.
pub(crate) fn put_front(
    out: &mut Vec<u8>,
    front @ Front { head, deliveries, overlay, stamp }: &Front,
    content: &[u8],
    whole: u64,
    now_ms: u64,
    limits: &Limits,
) -> Option<usize> {
    let deliveries = *deliveries;
    if head.message_format != 0 {
        return Some(0);
    }
    if let Some(stamp) = stamp {
        return stamp.put(out, front, content, whole, now_ms, limits);
    }
    let header = Header {
        durable: head.flags.has(HeadFlags::DURABLE_SAID).then_some(true),
        priority: head.flags.has(HeadFlags::PRIORITY_SAID).then_some(head.priority),
        ttl: times::remaining_ttl(head, now_ms),
        first_acquirer: None,
        delivery_count: (deliveries > 0).then_some(deliveries),
    };
    let added = overlay.as_deref().map(overlay_annotations).filter(|map| !map.is_empty());
    let added = added.as_ref().and_then(|map| Map::from_encoded(map, limits).ok());
    if added.is_none() && !has_stale_expiry(head) {
        // A message of nothing but a header has no content; its payload must not be empty.
        if whole == 0 || header != Header::default() {
            header.encode(out);
        }
        return Some(0);
    }
    // Content was checked when it came; where there is none, there are no annotations either.
    let current = match whole {
        0 => None,
        _ => Some(MessageView::parse_prefix(content, Some(whole), limits).ok()??),
    };
    if header != Header::default() {
        header.encode(out);
    }
    match added {
        Some(added) => message::merge_annotations(out, current.and_then(|view| view.message_annotations()), &added),
        None => out.extend_from_slice(current.map_or(&[], |view| view.message_annotations_bytes())),
    }
    if let Some(view) = current.filter(|view| has_stale_expiry(head) && view.layout().has_expiry_time()) {
        return Some(times::put_properties(out, &view));
    }
    Some(current.map_or(0, |view| view.layout().message_annotations().end))
}

/// Annotations added before, with later ones merged over them: both and the answer are encoded maps.
pub(crate) fn merge_annotations(earlier: &[u8], later: &[u8]) -> Bytes {
    let limits = Limits::default();
    let (Ok(old), Ok(new)) = (Map::from_encoded(earlier, &limits), Map::from_encoded(later, &limits)) else {
        return Bytes::copy_from_slice(later);
    };
    let mut section = Vec::new();
    message::merge_annotations(&mut section, Some(old), &new);
    // The section's descriptor is not part of the map.
    let mut descriptor = Vec::new();
    codec::put_descriptor(&mut descriptor, u64::from(message::Section::MessageAnnotations.code()));
    Bytes::from(section).slice(descriptor.len()..)
}

/// The annotations that an overlay adds, as an encoded map; empty = none.
fn overlay_annotations(overlay: &Overlay) -> Bytes {
    let Some(letter) = &overlay.dead_letter else { return overlay.annotations.clone() };
    let mut out = Vec::new();
    ValueWriter::map(&mut out, |map| {
        let mut pair = |key: &str, put: &dyn Fn(&mut Vec<u8>)| {
            codec::put_symbol(map.next(), key);
            put(map.next());
        };
        pair("x-opt-packhorse-reason", &|out| codec::put_string(out, letter.reason.as_str()));
        if !letter.detail.is_empty() {
            pair("x-opt-packhorse-detail", &|out| codec::put_string(out, &letter.detail));
        }
        pair("x-opt-packhorse-original-address", &|out| codec::put_string(out, letter.address.as_str()));
        pair("x-opt-packhorse-original-sequence", &|out| codec::put_ulong(out, letter.sequence));
        pair("x-opt-packhorse-deliveries", &|out| codec::put_uint(out, letter.deliveries));
    });
    if overlay.annotations.is_empty() { Bytes::from(out) } else { merge_annotations(&overlay.annotations, &out) }
}
