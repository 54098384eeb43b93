//! Keeps the time to live of a message that can be restored. The head of its copy has no space for
//! that, so it goes into an annotation (`docs/formats/replay.md`).

use super::annotation;
use packhorse_model::{Head, HeadFlags, Overlay};

const NAME: &[u8] = b"x-opt-packhorse-ttl";
/// The flags that belong to the time to live.
const FLAGS: u8 = HeadFlags::TTL_IMPLIED.0 | HeadFlags::TTL_IN_SECONDS.0;

/// Returns a message's `own` overlay with its time to live, or `None` if it has none.
///
/// The value counts from the arrival, so consecutive messages can still be retained by one operation.
pub fn mark_ttl(head: &Head, own: Option<&Overlay>) -> Option<Overlay> {
    if head.ttl_ms == 0 {
        return None;
    }

    let mut overlay = own.cloned().unwrap_or_default();
    let parts: [&[u8]; 2] = [&head.ttl_ms.to_be_bytes(), &[head.flags.0 & FLAGS]];
    overlay.annotations = annotation::append(&overlay.annotations, NAME, &parts)?;
    Some(overlay)
}

/// Returns a retained message's head with the time to live in the `value` of its annotation.
pub fn with_marked_ttl(mut head: Head, value: &[u8]) -> Option<Head> {
    let (ttl_ms, rest) = value.split_first_chunk()?;
    head.ttl_ms = u32::from_be_bytes(*ttl_ms);
    head.flags = head.flags.with(HeadFlags(rest.first()? & FLAGS));
    Some(head)
}
