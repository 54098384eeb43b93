//! The layout of a log file: a header, and then one frame for each flush. Each of them begins a
//! page, so that a torn write cannot damage an earlier one.

use super::record::Record;
use crate::disk::{self, Disk, Name, PAGE_BYTES};
use bytes::Bytes;
use openraft::EntryPayload;
use packhorse_consensus::codec::Codec;
use packhorse_consensus::struct_codec;
use std::io;

const MAGIC: [u8; 8] = *b"phREPLOG";
const FORMAT: u32 = 1;
const HEADER_BYTES: u32 = 32;
/// The salt, the checksum and the length.
const FRAME_HEADER_BYTES: usize = 16;

#[derive(Clone, Copy, Debug)]
pub(super) struct Header {
    magic: [u8; 8],
    format: u32,
    /// Counts the uses of all files. The current file has the highest one.
    pub(super) epoch: u64,
    /// A random number that tells this use's frames from what the file held before.
    salt: u64,
}
struct_codec!(Header {
    magic,
    format,
    epoch,
    salt
});

/// Where an entry's record is, with a checksum for reading it alone.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Location {
    pub(super) slot: u32,
    offset: u32,
    length: u32,
    checksum: u32,
}

impl Location {
    pub(super) fn of(record: &[u8], slot: u32, offset: usize) -> Location {
        Location {
            slot,
            offset: offset as u32,
            length: record.len() as u32,
            checksum: crc32c::crc32c(record),
        }
    }

    pub(super) fn length(self) -> u64 {
        self.length.into()
    }

    #[cfg(test)]
    pub(crate) fn damage(self, disk: &crate::disk::simulated::SimulatedDisk) {
        disk.flip_bit(Name::Log(self.slot), self.offset as usize);
    }

    /// Returns `None` if the file no longer holds the record.
    pub(super) fn read(self, disk: &dyn Disk) -> io::Result<Option<Record>> {
        let bytes = disk.read(Name::Log(self.slot), self.offset.into(), self.length)?;
        if crc32c::crc32c(&bytes) != self.checksum {
            return Ok(None);
        }
        Ok(Record::from_bytes(bytes))
    }
}

impl Header {
    pub(super) fn new(epoch: u64, salt: u64) -> Header {
        Header {
            magic: MAGIC,
            format: FORMAT,
            epoch,
            salt,
        }
    }

    /// Returns `None` for a file that was never used or whose header is damaged.
    pub(super) fn read(disk: &dyn Disk, slot: u32) -> io::Result<Option<Header>> {
        let mut input = disk.read(Name::Log(slot), 0, HEADER_BYTES)?;
        let Some(header) = Header::decode(&mut input) else {
            return Ok(None);
        };
        if header.magic != MAGIC || u32::decode(&mut input) != Some(header.checksum()) {
            return Ok(None);
        }
        if header.format != FORMAT {
            return Err(disk::other_format(Name::Log(slot), header.format, FORMAT));
        }
        Ok(Some(header))
    }

    fn checksum(&self) -> u32 {
        crc32c::crc32c(&self.to_bytes())
    }

    /// Appends the first page of a file.
    pub(super) fn put_page(&self, out: &mut Vec<u8>) {
        self.encode(out);
        self.checksum().encode(out);
        pad(out);
    }

    /// Appends room for a frame's header, which [`Header::finish_frame`] fills in.
    pub(super) fn begin_frame(out: &mut Vec<u8>) {
        out.extend_from_slice(&[0; FRAME_HEADER_BYTES]);
    }

    /// Completes the frame that begins at `start`, and pads it.
    pub(super) fn finish_frame(&self, out: &mut Vec<u8>, start: usize) {
        let (head, payload) = out[start..].split_at_mut(FRAME_HEADER_BYTES);
        let checksum = crc32c::crc32c_append(self.checksum(), payload);
        head[..8].copy_from_slice(&self.salt.to_le_bytes());
        head[8..12].copy_from_slice(&checksum.to_le_bytes());
        head[12..].copy_from_slice(&(payload.len() as u32).to_le_bytes());
        pad(out);
    }

    /// Returns the payload of the frame at `offset`, if there is a valid one.
    fn payload_at(&self, content: &Bytes, offset: usize) -> Option<Bytes> {
        let mut input = content.slice(offset.min(content.len())..);
        if u64::decode(&mut input)? != self.salt {
            return None;
        }

        let checksum = u32::decode(&mut input)?;
        let payload = Bytes::decode(&mut input)?;
        if payload.is_empty() || checksum != crc32c::crc32c_append(self.checksum(), &payload) {
            return None;
        }
        Some(payload)
    }

    /// Returns the records of all valid frames of a file, and where the last of those ends. Entries
    /// lack their payloads.
    pub(super) fn scan(&self, slot: u32, content: &Bytes) -> io::Result<(Vec<Item>, usize)> {
        let mut items = Vec::new();
        let mut valid_end = PAGE_BYTES;
        let mut offset = PAGE_BYTES;

        while offset < content.len() {
            let Some(mut payload) = self.payload_at(content, offset) else {
                offset += PAGE_BYTES;
                continue;
            };

            // A frame is flushed before the next one begins, so only the last can be torn.
            if offset > valid_end {
                items.push(Item::Damage);
            }

            let end = offset + FRAME_HEADER_BYTES + payload.len();
            while !payload.is_empty() {
                let start = end - payload.len();
                let mut record = Record::decode(&mut payload).ok_or_else(|| {
                    let text = format!(
                        "replica/{} holds an unknown record; use the version that wrote it",
                        Name::Log(slot)
                    );
                    io::Error::new(io::ErrorKind::InvalidData, text)
                })?;
                if let Record::Entry(entry) = &mut record {
                    entry.payload = EntryPayload::Blank;
                }

                let bytes = &content[start..end - payload.len()];
                items.push(Item::Record(record, Location::of(bytes, slot, start)));
            }
            valid_end = end.next_multiple_of(PAGE_BYTES);
            offset = valid_end;
        }
        Ok((items, valid_end))
    }
}

/// What a scan finds in a file.
pub(super) enum Item {
    Record(Record, Location),
    /// Invalid frames that a valid one follows.
    Damage,
}

fn pad(out: &mut Vec<u8>) {
    let padding = out.len().next_multiple_of(PAGE_BYTES) - out.len();
    out.extend_from_slice(&[0; PAGE_BYTES][..padding]);
}
