//! Stands in for compaction, and copies to locations from which the originals can be derived.

use super::pages::PageFile;
use crate::bytes_io::crc;
use crate::index::{Cursor, Entry, Index, Pinned, Place};
use crate::page::{Encoder, Extent};

/// Copies go to the first segment, at an offset that has the original segment above this bit.
const SEGMENT_SHIFT: u32 = 24;

fn copy_of(place: Place) -> Place {
    Place {
        segment: 1,
        offset: place.segment << SEGMENT_SHIFT | place.offset,
    }
}

pub(super) fn with_original_places(mut entries: Vec<Entry>) -> Vec<Entry> {
    for Entry { place, .. } in entries
        .iter_mut()
        .filter(|entry| entry.place.offset >> SEGMENT_SHIFT > 0)
    {
        *place = Place {
            segment: place.offset >> SEGMENT_SHIFT,
            offset: place.offset % (1 << SEGMENT_SHIFT),
        };
    }
    entries
}

/// Moves everything out of a segment, searching in slices of `looks`. Returns how much there was.
pub(super) fn empty_segment(
    index: &mut Index,
    file: &mut PageFile,
    segment: u32,
    looks: usize,
) -> u64 {
    let before = index.live_in(segment);
    let mut cursor = Cursor::default();
    while !cursor.is_done() {
        for pinned in index.find_pinned(&mut cursor, &[segment].into_iter().collect(), looks) {
            match pinned {
                Pinned::Body(reference) => {
                    index.move_body(&reference, copy_of(reference.entry.place))
                }
                Pinned::Page { queue, key, .. } => {
                    let page = index.page(queue, key).unwrap();
                    let old = page.extent;
                    let mut entries = page.read_stored(&file.read(old).unwrap()).unwrap();
                    let moved = entries
                        .iter_mut()
                        .filter(|paged| paged.entry.place.segment == segment);
                    for paged in moved {
                        paged.entry.place = copy_of(paged.entry.place);
                    }
                    let mut encoder = Encoder::default();
                    for paged in entries.iter() {
                        encoder.push(&paged.entry, paged.note.as_deref());
                    }
                    let length = encoder.bytes.len() as u32;
                    let crc = crc(0, &encoder.bytes);
                    let place = file.insert(1, encoder.bytes.clone().into());
                    index.pager.cache(place, encoder.bytes.into());
                    index.move_page(queue, key, old, Extent { place, length, crc }, &entries);
                }
            }
        }
    }
    assert_eq!(
        index.live_in(segment),
        0,
        "the search finds everything that is counted"
    );
    before
}
