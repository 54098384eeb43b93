//! Writes message-annotations: new ones, or a message's own merged with those of a `modified` outcome.

use alloc::vec::Vec;
use core::cmp::Reverse;

use super::Section;
use super::keys::Key;
use crate::codec::{Map, ValueWriter, put_descriptor};

/// Writes a message-annotations section. `fill` writes keys (symbols) and values alternately.
pub fn write_annotations(out: &mut Vec<u8>, fill: impl FnOnce(&mut ValueWriter<'_>)) {
    put_descriptor(out, u64::from(Section::MessageAnnotations.code()));
    ValueWriter::map(out, fill);
}

/// Writes a message-annotations section that merges `changes` into `current`. A key in both keeps its position and
/// takes the new value. New keys follow in the order of `changes`.
//= amqp10 3.4.5
pub fn merge_annotations(out: &mut Vec<u8>, current: Option<Map<'_>>, changes: &Map<'_>) {
    let current = current.unwrap_or_default();
    // The changes are sorted for look-up, because the peer controls the size of both maps. The flag marks a change that
    // has been written. If `changes` has a key twice, the last one wins.
    let mut sorted: Vec<_> = changes
        .iter()
        .enumerate()
        .map(|(index, (key, _))| (Key::of(key), Reverse(index), false))
        .collect();
    sorted.sort_unstable();
    sorted.dedup_by_key(|change| change.0);
    let values: Vec<_> = changes.iter().map(|(_, value)| value).collect();
    write_annotations(out, |map| {
        for (key, value) in current.iter() {
            let change = sorted
                .binary_search_by(|probe| probe.0.cmp(&Key::of(key)))
                .ok();
            let change = change.and_then(|at| sorted.get_mut(at));
            let value = match change {
                Some((_, Reverse(index), written)) => {
                    *written = true;
                    values[*index]
                }
                None => value,
            };
            map.next().extend_from_slice(key.as_bytes());
            map.next().extend_from_slice(value.as_bytes());
        }
        for (index, (key, value)) in changes.iter().enumerate() {
            if sorted
                .binary_search(&(Key::of(key), Reverse(index), false))
                .is_ok()
            {
                map.next().extend_from_slice(key.as_bytes());
                map.next().extend_from_slice(value.as_bytes());
            }
        }
    });
}
