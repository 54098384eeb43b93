//! Marks a retained message that came over a lane with its position in its first queue, by which a
//! replay orders the messages of several nodes (`docs/formats/replay.md`).

use alloc::vec::Vec;
use bytes::Bytes;

const NAME: &[u8] = b"x-opt-packhorse-origin";
/// A route begins with the ids of the first broker and queue.
const IDS_BYTES: usize = 24;
const VALUE_BYTES: usize = 1 + IDS_BYTES + size_of::<u64>();

//= amqp10 1.6
const MAP8: u8 = 0xc1;
const MAP32: u8 = 0xd1;
const SYMBOL8: u8 = 0xa3;
const BINARY8: u8 = 0xa0;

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
    let (count, entries) = match annotations {
        [] => (0, annotations),
        [MAP8, _, count, entries @ ..] => (u32::from(*count), entries),
        [MAP32, _, _, _, _, rest @ ..] => {
            let (count, entries) = rest.split_first_chunk()?;
            (u32::from_be_bytes(*count), entries)
        }
        _ => return None,
    };

    let content: [&[u8]; 7] = [
        &count.checked_add(2)?.to_be_bytes(),
        entries,
        &[SYMBOL8, NAME.len() as u8],
        NAME,
        &[BINARY8, VALUE_BYTES as u8, kind as u8],
        route.get(..IDS_BYTES)?,
        &offset.to_be_bytes(),
    ];
    let size: usize = content.iter().map(|part| part.len()).sum();

    let mut map = Vec::with_capacity(1 + size_of::<u32>() + size);
    map.push(MAP32);
    map.extend_from_slice(&u32::try_from(size).ok()?.to_be_bytes());
    for part in content {
        map.extend_from_slice(part);
    }
    Some(map.into())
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
