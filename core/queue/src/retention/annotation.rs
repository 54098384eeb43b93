//! Adds a binary annotation to the overlay of a retained copy.

use alloc::vec::Vec;
use bytes::Bytes;

//= amqp10 1.6
const MAP8: u8 = 0xc1;
const MAP32: u8 = 0xd1;
const SYMBOL8: u8 = 0xa3;
const BINARY8: u8 = 0xa0;

/// Returns `annotations` with one more, whose value is the concatenation of `parts`. Returns `None`
/// if they are invalid.
pub(super) fn append(annotations: &[u8], name: &[u8], parts: &[&[u8]]) -> Option<Bytes> {
    let (count, entries) = match annotations {
        [] => (0, annotations),
        [MAP8, _, count, entries @ ..] => (u32::from(*count), entries),
        [MAP32, _, _, _, _, rest @ ..] => {
            let (count, entries) = rest.split_first_chunk()?;
            (u32::from_be_bytes(*count), entries)
        }
        _ => return None,
    };

    let value_bytes: usize = parts.iter().map(|part| part.len()).sum();
    let before_value: [&[u8]; 5] = [
        &count.checked_add(2)?.to_be_bytes(),
        entries,
        &[SYMBOL8, u8::try_from(name.len()).ok()?],
        name,
        &[BINARY8, u8::try_from(value_bytes).ok()?],
    ];
    let size = before_value.iter().map(|part| part.len()).sum::<usize>() + value_bytes;

    let mut map = Vec::with_capacity(1 + size_of::<u32>() + size);
    map.push(MAP32);
    map.extend_from_slice(&u32::try_from(size).ok()?.to_be_bytes());
    for part in before_value.iter().chain(parts) {
        map.extend_from_slice(part);
    }
    Some(map.into())
}
