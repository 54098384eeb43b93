//! Writes message-annotations: new ones, or a message's own merged with those of a `modified`
//! outcome.

use alloc::vec::Vec;
use core::cmp::Reverse;

use super::Section;
use super::keys::Key;
use crate::codec::{Map, Value, ValueWriter, put_descriptor};

/// One key of the map of changes.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Change<'a> {
    key: Key<'a>,
    /// Its position in that map. Of equal keys, the last sorts first.
    index: Reverse<usize>,
    is_written: bool,
}

impl<'a> Change<'a> {
    fn unwritten(key: Value<'a>, index: usize) -> Self {
        Self {
            key: Key::of(key),
            index: Reverse(index),
            is_written: false,
        }
    }
}

/// Writes a message-annotations section. `fill` writes keys (symbols) and values alternately.
pub fn write_annotations(out: &mut Vec<u8>, fill: impl FnOnce(&mut ValueWriter<'_>)) {
    put_descriptor(out, u64::from(Section::MessageAnnotations.code()));
    ValueWriter::map(out, fill);
}

/// Writes a message-annotations section that merges `changes` into `current`. A key in both keeps
/// its position and takes the new value. New keys follow in the order of `changes`.
//= amqp10 3.4.5
pub fn merge_annotations(out: &mut Vec<u8>, current: Option<Map<'_>>, changes: &Map<'_>) {
    let current = current.unwrap_or_default();

    // The changes are sorted for look-up, because the peer controls the size of both maps. If
    // `changes` has a key twice, the last one wins.
    let mut sorted: Vec<_> = changes
        .iter()
        .enumerate()
        .map(|(index, (key, _))| Change::unwritten(key, index))
        .collect();
    sorted.sort_unstable();
    sorted.dedup_by_key(|change| change.key);
    let values: Vec<_> = changes.iter().map(|(_, value)| value).collect();

    write_annotations(out, |map| {
        for (key, mut value) in current.iter() {
            if let Ok(at) = sorted.binary_search_by_key(&Key::of(key), |change| change.key) {
                sorted[at].is_written = true;
                value = values[sorted[at].index.0];
            }
            map.next().extend_from_slice(key.as_bytes());
            map.next().extend_from_slice(value.as_bytes());
        }

        for (index, (key, value)) in changes.iter().enumerate() {
            // The search also compares the index and `is_written`. So it finds only the last
            // occurrence of a key, and only if the first loop has not written that key.
            let is_new_key = sorted.binary_search(&Change::unwritten(key, index)).is_ok();
            if is_new_key {
                map.next().extend_from_slice(key.as_bytes());
                map.next().extend_from_slice(value.as_bytes());
            }
        }
    });
}
