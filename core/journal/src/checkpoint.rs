//! A checkpoint stores the state that replaying the log up to one covered block would give. This
//! module has its format and builds it from the live index
//! (`docs/formats/journal.md`, "Checkpoints").
//!
//! A checkpoint is written in slices while the log keeps growing. Each slice records a queue's
//! current state, so later slices may reflect blocks beyond the covered one. That is safe because
//! recovery replays all blocks after the covered one, and replaying a record sets the resulting
//! state regardless of the previous state.
//!
//! The exception is Relocate, which needs the body of the entry that it moves. During a checkpoint,
//! the index remembers those bodies, and each is written as a Moved item.
//!
//! This module must not know about files or when a checkpoint is due.

mod header;
mod item;
mod lanes;
#[cfg(test)]
mod tests;
mod transactions;
mod walk;

use crate::bytes_io::{Reader, crc};

pub(crate) use header::{Header, LogPosition};
pub(crate) use item::{HeldSegment, Item, Items, put_segments};
pub(crate) use walk::Walk;

/// The size of a section's header: its length and checksum.
pub(crate) const SECTION_HEADER: usize = 8;

/// Writes the header of a section whose items begin at [`SECTION_HEADER`]. `sum` is the previous
/// section's checksum. Returns this section's checksum, which seeds the next one.
pub(crate) fn finish_section(section: &mut [u8], sum: u32) -> u32 {
    let items = &section[SECTION_HEADER..];
    let length = items.len() as u32;
    let sum = crc(sum, items);
    section[..4].copy_from_slice(&length.to_le_bytes());
    section[4..8].copy_from_slice(&sum.to_le_bytes());
    sum
}

/// Splits `bytes` into sections. Returns `None` if their lengths or checksums do not match the
/// header.
pub(crate) fn sections<'a>(header: &Header, mut bytes: &'a [u8]) -> Option<Vec<&'a [u8]>> {
    let mut sum = header.salt;
    let mut sections = Vec::new();
    if bytes.len() as u64 != header.length {
        return None;
    }

    while !bytes.is_empty() {
        let mut reader = Reader::new(bytes);
        let length = reader.u32().ok()? as usize;
        let expected = reader.u32().ok()?;
        let items = reader.take(length).ok()?;
        sum = crc(sum, items);
        if sum != expected {
            return None;
        }
        sections.push(items);
        bytes = &bytes[SECTION_HEADER + length..];
    }

    if sum != header.sum {
        return None;
    }
    Some(sections)
}
