//! The bytes of a page: each entry as its difference from the one before
//! (`docs/formats/journal.md`, "Index pages").

use super::Paged;
use crate::bytes_io::{Malformed, Reader, put_u32, put_varint};
use crate::index::{Entry, Note, Place};
use crate::record::{self, put_overlay, unzigzag, zigzag};
use packhorse_model::{ContentFormat, Head, HeadFlags, Overlay, Sequence};
use std::sync::Arc;

/// Bits of an entry's first byte, which say what follows its fixed fields.
const SEGMENT: u8 = 1;
const HEAD: u8 = 2;
const COUNTS: u8 = 4;
const OVERLAY: u8 = 8;
const SIMILAR_OVERLAY: u8 = 16;
const KNOWN_FLAGS: u8 = SEGMENT | HEAD | COUNTS | OVERLAY | SIMILAR_OVERLAY;

/// What the first entry is compared with.
const ORIGIN: Entry = Entry {
    sequence: 0,
    place: Place {
        segment: 0,
        offset: 0,
    },
    length: 0,
    crc: 0,
    head: Head {
        arrived_ms: 0,
        ttl_ms: 0,
        message_format: 0,
        priority: 0,
        flags: HeadFlags(0),
        format: ContentFormat::DEFAULT,
    },
};

/// Encodes ascending entries that are neither large nor suspects.
pub(crate) struct Encoder<'a> {
    pub(crate) bytes: Vec<u8>,
    previous: Entry,
    overlay: Option<&'a Overlay>,
}

impl Default for Encoder<'_> {
    fn default() -> Self {
        Encoder {
            bytes: Vec::new(),
            previous: ORIGIN,
            overlay: None,
        }
    }
}

impl<'a> Encoder<'a> {
    /// Appends an entry, encoded as its difference from the previous one.
    pub(crate) fn push(&mut self, entry: &Entry, note: Option<&'a Note>) {
        let entry = entry.without_flags();
        let previous = std::mem::replace(&mut self.previous, entry);
        let head = entry.head;
        let arrival_delta = head.arrived_ms.wrapping_sub(previous.head.arrived_ms) as i64;
        let offset_delta = entry.place.offset.wrapping_sub(end_of(&previous)) as i32;

        // The first byte holds the flags. Each optional field sets its own.
        let start = self.bytes.len();
        let out = &mut self.bytes;
        out.push(0);
        put_varint(out, entry.sequence - previous.sequence);
        put_varint(out, zigzag(arrival_delta));
        put_varint(out, zigzag(offset_delta.into()));
        put_varint(out, entry.length.into());
        put_u32(out, entry.crc);

        if entry.place.segment != previous.place.segment {
            out[start] |= SEGMENT;
            put_varint(out, entry.place.segment.into());
        }
        let predicted_head = Head {
            arrived_ms: head.arrived_ms,
            ..previous.head
        };
        if head != predicted_head {
            out[start] |= HEAD;
            put_varint(out, head.ttl_ms.into());
            put_varint(out, head.message_format.into());
            out.extend_from_slice(&[head.priority, head.flags.0, head.format as u8]);
        }

        let Some(note) = note else { return };
        out[start] |= COUNTS;
        put_varint(out, note.deliveries.into());
        put_varint(out, note.attempts.into());

        let Some(overlay) = note.overlay.as_deref() else {
            return;
        };
        let previous_overlay = self.overlay.replace(overlay);
        if previous_overlay.is_some_and(|previous| is_similar(previous, overlay)) {
            out[start] |= SIMILAR_OVERLAY;
            let letter = overlay.dead_letter.as_ref();
            put_varint(out, letter.map_or(0, |letter| letter.sequence));
        } else {
            out[start] |= OVERLAY;
            put_overlay(out, overlay);
        }
    }
}

fn end_of(entry: &Entry) -> u32 {
    entry.place.offset.wrapping_add(entry.length)
}

/// Returns whether two overlays differ at most in the dead letter's former sequence.
fn is_similar<'a>(a: &'a Overlay, b: &'a Overlay) -> bool {
    let rest = |overlay: &'a Overlay| {
        let letter = overlay.dead_letter.as_deref()?;
        Some((
            letter.reason,
            &letter.detail,
            &letter.address,
            letter.deliveries,
            letter.leaving,
        ))
    };
    std::ptr::eq(a, b) || (a.annotations == b.annotations && rest(a) == rest(b))
}

/// Decodes the entries that are `wanted`.
pub(crate) fn decode(
    bytes: &[u8],
    wanted: impl Fn(&Entry) -> bool,
) -> Result<Vec<Paged>, Malformed> {
    let mut reader = Reader::new(bytes);
    let mut entries: Vec<Paged> = Vec::new();
    // Each entry is stored as a difference, so these two carry over from one to the next, even
    // across entries that are not wanted.
    let mut entry = ORIGIN;
    let mut overlay = Overlay::default();

    while !reader.is_empty() {
        let flags = reader.u8()?;
        advance(&mut entry, flags, &mut reader)?;
        let counts = if flags & COUNTS == 0 {
            None
        } else {
            Some((reader.varint32()?, reader.varint32()?))
        };
        if flags & OVERLAY != 0 {
            overlay = record::read_overlay(&mut reader)?;
        } else if flags & SIMILAR_OVERLAY != 0 {
            let sequence: Sequence = reader.varint()?;
            if let Some(letter) = &mut overlay.dead_letter {
                letter.sequence = sequence;
            }
        }

        if wanted(&entry) {
            let has_overlay = flags & (OVERLAY | SIMILAR_OVERLAY) != 0;
            let previous = entries.last().and_then(|paged| paged.note.as_ref());
            let note = counts.map(|(deliveries, attempts)| {
                share_note(
                    previous,
                    deliveries,
                    attempts,
                    has_overlay.then_some(&overlay),
                )
            });
            entries.push(Paged { entry, note });
        }
    }
    Ok(entries)
}

/// Returns the previous entry's note if it says the same, and otherwise a new one.
fn share_note(
    previous: Option<&Arc<Note>>,
    deliveries: u32,
    attempts: u32,
    overlay: Option<&Overlay>,
) -> Arc<Note> {
    if let Some(note) = previous
        && note.deliveries == deliveries
        && note.attempts == attempts
        && note.overlay.as_deref() == overlay
    {
        return Arc::clone(note);
    }

    Arc::new(Note {
        deliveries,
        attempts,
        overlay: overlay.cloned().map(Box::new),
        ..Note::default()
    })
}

/// Turns the previous entry into the next one.
#[inline]
fn advance(entry: &mut Entry, flags: u8, reader: &mut Reader<'_>) -> Result<(), Malformed> {
    if flags & !KNOWN_FLAGS != 0 {
        return Err(Malformed);
    }

    entry.sequence = entry
        .sequence
        .checked_add(reader.varint()?)
        .ok_or(Malformed)?;
    entry.head.arrived_ms = entry
        .head
        .arrived_ms
        .wrapping_add_signed(unzigzag(reader.varint()?));
    entry.place.offset = end_of(entry).wrapping_add(unzigzag(reader.varint()?) as u32);
    entry.length = reader.varint32()?;
    entry.crc = reader.u32()?;

    if flags & SEGMENT != 0 {
        entry.place.segment = reader.varint32()?;
    }
    if flags & HEAD != 0 {
        let head = &mut entry.head;
        head.ttl_ms = reader.varint32()?;
        head.message_format = reader.varint32()?;
        head.priority = reader.u8()?;
        head.flags = HeadFlags(reader.u8()?);
        head.format = ContentFormat::from_code(reader.u8()?).ok_or(Malformed)?;
    }
    Ok(())
}
