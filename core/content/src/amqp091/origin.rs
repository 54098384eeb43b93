//! Where a message came from that a dead-letter exchange has routed.
//!
//! Any client can write an `x-death` header, so it must not decide where an operator's retry sends
//! the message. The broker keeps its own record in the hidden section of [`super::keys`].

use super::{deaths, keys, structured_headers};
use packhorse_amqp10::message::MessageView;
use packhorse_amqp091::Value;
use packhorse_model::{DeadLetter, Host, QueueName, Reason};

/// Returns AMQP 1.0 content, or its first part, with a record of its latest death.
pub fn record_origin(content: &[u8], letter: &DeadLetter) -> Vec<u8> {
    let view = MessageView::stored(content);
    let detail = format!("{:.200}", letter.detail);
    let record = [
        ("origin", Value::from(letter.address.as_str())),
        ("reason", letter.reason.as_str().into()),
        ("detail", detail.as_str().into()),
        ("sequence", Value::I64(letter.sequence.cast_signed())),
        ("deliveries", Value::U32(letter.deliveries)),
    ];

    let mut out = Vec::new();
    keys::put_hidden_with(&mut out, keys::in_force(&view), &record);
    out.extend_from_slice(view.message_annotations_bytes());
    out.extend_from_slice(&content[view.layout().bare_start()..]);
    out
}

/// Returns what [`record_origin`] has stored.
pub fn recorded_origin(content: &[u8]) -> Option<DeadLetter> {
    let record = keys::hidden(&MessageView::stored(content))?;
    let text = |name| record.get(name)?.as_text();
    let number = |name| record.get(name)?.as_integer();

    let reason = text("reason")?;
    Some(DeadLetter {
        reason: *Reason::ALL.iter().find(|known| known.as_str() == reason)?,
        detail: text("detail")?.into(),
        address: QueueName::new(text("origin")?).ok()?,
        sequence: number("sequence")?.cast_unsigned(),
        deliveries: number("deliveries")?.try_into().ok()?,
        leaving: false,
    })
}

/// Returns the latest death in the header `x-death`, for a message in this virtual host.
pub fn claimed_origin(content: &[u8], host: Host<'_>) -> Option<DeadLetter> {
    let headers = structured_headers(&MessageView::stored(content));
    let (queue, reason, _) = deaths(headers).next()?;
    Some(DeadLetter {
        reason: match reason {
            "expired" => Reason::Expired,
            "maxlen" => Reason::Overflow,
            "delivery_limit" => Reason::DeliveryLimit,
            _ => Reason::Rejected,
        },
        detail: String::new(),
        address: QueueName::new(&host.qualify(queue)).ok()?,
        sequence: 0,
        deliveries: 0,
        leaving: false,
    })
}
