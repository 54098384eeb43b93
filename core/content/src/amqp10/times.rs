//! The delivery and expiry times that a message states. They become broker time on arrival, so that
//! later changes of the wall clock do not affect them.

use crate::schedule;
use crate::{Error, ErrorKind};
use packhorse_amqp10::codec::{Data, Map};
use packhorse_amqp10::message::MessageView;
use packhorse_model::{Head, HeadFlags};

pub(crate) const DELIVERY_TIME: &str = "x-opt-delivery-time";
pub(super) const DELIVERY_DELAY: &str = "x-opt-delivery-delay";

/// Adds the message's absolute expiry time and its delay to the head that it got at the wall-clock
/// time `wall_ms`.
#[inline]
pub fn read_times(view: &MessageView<'_>, head: &mut Head, wall_ms: i64) -> Result<(), Error> {
    if view.layout().has_expiry_time() {
        read_expiry(view, head, wall_ms);
    }

    let has_key = |map: Option<Map<'_>>, prefix: &str| {
        let Some(map) = map else { return false };
        let has_prefix = |key: &str| key.starts_with(prefix);

        // A map that is shorter than the prefix needs no search.
        map.items().len() > prefix.len()
            && map
                .iter()
                .any(|(key, _)| key.as_text().is_some_and(has_prefix))
    };
    if has_key(view.message_annotations(), schedule::ANNOTATION_PREFIX)
        || has_key(view.application_properties(), schedule::PREFIX)
    {
        let delay_ms = delay_ms(view, wall_ms)?;
        head.delay_by(u64::try_from(delay_ms).unwrap_or(0));
    }

    Ok(())
}

/// Returns how long a message that is sent at `wall_ms` asks to be delayed. Annotations override
/// the property.
#[cold]
fn delay_ms(view: &MessageView<'_>, wall_ms: i64) -> Result<i64, Error> {
    let schedule = schedule::Schedule::of_amqp10(view)?;
    let delay_ms = match millis(view, DELIVERY_TIME)? {
        Some(at_ms) => at_ms.saturating_sub(wall_ms),
        None => millis(view, DELIVERY_DELAY)?.unwrap_or(schedule.delay_ms.cast_signed()),
    };

    // The broker notices a repeating message by its delay, so it must have one.
    Ok(if schedule.repeats() {
        delay_ms.max(1)
    } else {
        delay_ms
    })
}

/// Returns `JMSDeliveryTime` for a message with this timestamp.
pub(crate) fn delivery_time(view: &MessageView<'_>, timestamp: i64) -> i64 {
    timestamp.saturating_add(delay_ms(view, timestamp).unwrap_or(0))
}

#[inline]
pub(super) fn read_expiry(view: &MessageView<'_>, head: &mut Head, wall_ms: i64) {
    let stated_ms = view.properties().absolute_expiry_time.unwrap_or(0);
    expire_at(head, stated_ms, wall_ms);
}

/// Applies an expiry time that the content states. Clients send 0 for a message that never expires.
#[inline]
pub(crate) fn expire_at(head: &mut Head, stated_ms: i64, wall_ms: i64) {
    if stated_ms <= 0 {
        return;
    }

    let remaining_ms = stated_ms.saturating_sub(wall_ms).max(0);
    let at_ms = head.arrived_ms.saturating_add_signed(remaining_ms);

    head.flags = head.flags.with(HeadFlags::ABSOLUTE_EXPIRY);
    if head.ttl_ms == 0 {
        head.flags = head.flags.with(HeadFlags::TTL_IMPLIED);
    }

    // If the header has a time to live too, the earlier time applies.
    head.expire_at(head.expires_ms().map_or(at_ms, |by_ttl| by_ttl.min(at_ms)));
}

/// Reads an annotation that is a number of milliseconds.
fn millis(view: &MessageView<'_>, annotation: &str) -> Result<Option<i64>, Error> {
    let Some(value) = view
        .message_annotation(annotation)
        .filter(|value| !value.is_null())
    else {
        return Ok(None);
    };

    let millis = match value.data() {
        Data::Double(millis) if millis.is_finite() => Some(millis.ceil() as i64),
        Data::String(text) => text.trim().parse().ok(),
        _ => value
            .as_integer()
            .map(|millis| i64::try_from(millis).unwrap_or(i64::MAX)),
    };
    if millis.is_some() {
        return Ok(millis);
    }

    let value = format!("{value:?}");
    let text = format!(
        "message annotation {annotation} must be a number of milliseconds, got {value:.60}"
    );
    Err(Error::new(ErrorKind::Invalid, text))
}

/// Returns the `ttl` for the header of a delivery. It is at least 1, because 0 would mean that it
/// never expires.
#[inline]
pub(super) fn remaining_ttl(head: &Head, now_ms: u64) -> Option<u32> {
    let at_ms = head.expires_ms()?;
    if head.flags.has(HeadFlags::TTL_IMPLIED) {
        return None;
    }

    let remaining_ms = at_ms.saturating_sub(now_ms).max(1);
    Some(u32::try_from(remaining_ms).unwrap_or(u32::MAX))
}

/// Returns whether the content states an expiry time that no longer applies. Clients would discard
/// such a dead letter.
#[inline]
pub(crate) fn has_stale_expiry(head: &Head) -> bool {
    head.flags.has(HeadFlags::ABSOLUTE_EXPIRY) && head.ttl_ms == 0
}
