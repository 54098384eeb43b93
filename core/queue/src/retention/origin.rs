//! Marks a retained message that came over a lane with its position in its first queue, by which a
//! replay orders the messages of several nodes (`docs/formats/replay.md`).

use super::annotation;
use bytes::Bytes;

const NAME: &[u8] = b"x-opt-packhorse-origin";
/// A route begins with the ids of the first broker and queue.
const IDS_BYTES: usize = 24;

/// The first byte of a mark. Both kinds have the difference between the two sequence numbers. That
/// is the same for consecutive messages, so they can still be retained by one operation.
#[derive(Clone, Copy)]
pub(super) enum Kind {
    Relative = 1,
    /// The message was fetched from its first queue, and a restore takes it back to that node.
    Fetched = 3,
}

/// Returns an overlay's `annotations` with the mark, or `None` if they or the route are invalid.
pub(super) fn mark(annotations: &[u8], kind: Kind, route: &[u8], offset: u64) -> Option<Bytes> {
    let ids = route.get(..IDS_BYTES)?;
    annotation::append(
        annotations,
        NAME,
        &[&[kind as u8], ids, &offset.to_be_bytes()],
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROUTE: &[u8] = b"the first broker\0\0\0\0\0\0\0\x07 and its visits";
    const ENTRY: &[u8] =
        b"\xa3\x16x-opt-packhorse-origin\xa0\x21\x01the first broker\0\0\0\0\0\0\0\x07\0\0\0\0\0\0\0\x05";

    #[test]
    fn the_mark_keeps_its_format_and_the_other_annotations() {
        let mark = |annotations, route, offset| mark(annotations, Kind::Relative, route, offset);
        let alone = [b"\xd1\0\0\0\x3f\0\0\0\x02", ENTRY].concat();
        assert_eq!(mark(&[], ROUTE, 5).unwrap(), alone);

        let both = [b"\xd1\0\0\0\x43\0\0\0\x04\xa3\x01x\x41", ENTRY].concat();
        assert_eq!(mark(b"\xc1\x05\x02\xa3\x01x\x41", ROUTE, 5).unwrap(), both);
        assert_eq!(
            mark(b"\xd1\0\0\0\x08\0\0\0\x02\xa3\x01x\x41", ROUTE, 5).unwrap(),
            both
        );

        assert_eq!(mark(b"\xd1\0", ROUTE, 5), None);
        assert_eq!(mark(&[], b"short", 5), None);
    }
}
