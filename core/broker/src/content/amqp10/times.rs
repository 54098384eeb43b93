//! The delivery and expiry times that a message states. They become broker time on arrival, so that later changes of
//! the wall clock do not affect them.

use crate::error::{Error, ErrorKind};
use packhorse_amqp10::codec::{Data, Properties};
use packhorse_amqp10::message::MessageView;
use packhorse_model::{Head, HeadFlags};

const DELIVERY_TIME: &str = "x-opt-delivery-time";
pub(super) const DELIVERY_DELAY: &str = "x-opt-delivery-delay";

/// Adds the message's absolute expiry time and its delay to the head that it got at the wall-clock time `wall_ms`.
#[inline]
pub(crate) fn read_times(view: &MessageView<'_>, head: &mut Head, wall_ms: i64) -> Result<(), Error> {
    if view.layout().has_expiry_time() {
        read_expiry(view, head, wall_ms);
    }
    if !view.layout().message_annotations().is_empty() {
        let delay_ms = match millis(view, DELIVERY_TIME)? {
            Some(at_ms) => at_ms.saturating_sub(wall_ms),
            None => millis(view, DELIVERY_DELAY)?.unwrap_or(0),
        };
        head.delay_by(u64::try_from(delay_ms).unwrap_or(0));
    }
    Ok(())
}

pub(super) fn read_expiry(view: &MessageView<'_>, head: &mut Head, wall_ms: i64) {
    expire_at(head, view.properties().absolute_expiry_time.unwrap_or(0), wall_ms);
}

/// Applies an expiry time that the content states. Clients send 0 for a message that never expires.
pub(crate) fn expire_at(head: &mut Head, stated_ms: i64, wall_ms: i64) {
    if stated_ms <= 0 {
        return;
    }
    let at_ms = head.arrived_ms.saturating_add_signed(stated_ms.saturating_sub(wall_ms).max(0));
    head.flags = head.flags.with(HeadFlags::ABSOLUTE_EXPIRY);
    if head.ttl_ms == 0 {
        head.flags = head.flags.with(HeadFlags::TTL_IMPLIED);
    }
    head.expire_at(head.expires_ms().map_or(at_ms, |by_ttl| by_ttl.min(at_ms)));
}

fn millis(view: &MessageView<'_>, annotation: &str) -> Result<Option<i64>, Error> {
    let Some(value) = view.message_annotation(annotation).filter(|value| !value.is_null()) else { return Ok(None) };
    let millis = match value.data() {
        Data::Double(millis) if millis.is_finite() => Some(millis.ceil() as i64),
        Data::String(text) => text.trim().parse().ok(),
        _ => value.as_integer().map(|millis| i64::try_from(millis).unwrap_or(i64::MAX)),
    };
    millis.map(Some).ok_or_else(|| {
        let value = format!("{value:?}");
        let text = format!("message annotation {annotation} must be a number of milliseconds, got {value:.60}");
        Error::new(ErrorKind::Invalid, text)
    })
}

/// Returns the `ttl` for the header of a delivery. It is at least 1, because 0 would mean that it never expires.
#[inline]
pub(super) fn remaining_ttl(head: &Head, now_ms: u64) -> Option<u32> {
    let at_ms = head.expires_ms().filter(|_| !head.flags.has(HeadFlags::TTL_IMPLIED))?;
    Some(u32::try_from(at_ms.saturating_sub(now_ms).max(1)).unwrap_or(u32::MAX))
}

/// Returns whether the content states an expiry time that no longer applies. Clients would discard such a dead letter.
#[inline]
pub(crate) fn has_stale_expiry(head: &Head) -> bool {
    head.flags.has(HeadFlags::ABSOLUTE_EXPIRY) && head.ttl_ms == 0
}

/// Appends the properties without their expiry time, and returns where they end in the content.
#[cold]
pub(super) fn put_properties(out: &mut Vec<u8>, view: &MessageView<'_>) -> usize {
    Properties { absolute_expiry_time: None, ..view.properties() }.encode(out);
    let next = view.layout().application_properties();
    if next.is_empty() { view.layout().body_start() } else { next.start }
}
