//! The two files that hold the manifest. The older one is overwritten, which needs no free space
//! unless the manifest has grown.

use super::Manifest;
use crate::disk::{self, Disk, Name};
use bytes::Bytes;
use packhorse_consensus::codec::Codec;
use packhorse_consensus::struct_codec;
use std::io::{self, ErrorKind};

const MAGIC: [u8; 8] = *b"phMIRROR";
const FORMAT: u32 = 1;
const HEADER_BYTES: u32 = 20;
/// Each file has room for a few thousand more entries than it needs.
const RESERVE_BYTES: u64 = 128 << 10;

struct Header {
    magic: [u8; 8],
    format: u32,
    length: u32,
    checksum: u32,
}
struct_codec!(Header {
    magic,
    format,
    length,
    checksum
});

#[derive(Clone, Default)]
pub(crate) struct Stored {
    /// Counts the writes. The current file has the higher one.
    pub(super) generation: u64,
    /// See [`Mirror::is_complete`](super::Mirror::is_complete).
    pub(super) complete_at: u64,
    pub(super) manifest: Manifest,
}
struct_codec!(Stored {
    generation,
    complete_at,
    manifest
});

fn name(generation: u64) -> Name {
    Name::Manifest((generation % 2) as u8)
}

/// Returns the newest manifest that is intact.
pub(super) fn load(disk: &dyn Disk) -> io::Result<Option<Stored>> {
    let both = [read(disk, name(0))?, read(disk, name(1))?];
    let intact = both.into_iter().flatten();
    Ok(intact.max_by_key(|stored| stored.generation))
}

fn read(disk: &dyn Disk, name: Name) -> io::Result<Option<Stored>> {
    let start = match disk.read(name, 0, HEADER_BYTES) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        start => start?,
    };
    let Some(header) = Header::from_bytes(start).filter(|header| header.magic == MAGIC) else {
        return Ok(None);
    };

    let body = disk.read(name, HEADER_BYTES.into(), header.length.min(1 << 30))?;
    if checksum(header.format, &body) != header.checksum {
        return Ok(None);
    }
    if header.format != FORMAT {
        return Err(disk::other_format(name, header.format, FORMAT));
    }

    // A killed process may have left it unflushed.
    disk.sync(name)?;
    Ok(Stored::from_bytes(body))
}

fn checksum(format: u32, body: &[u8]) -> u32 {
    crc32c::crc32c_append(format, body)
}

pub(super) fn save(disk: &dyn Disk, stored: &Stored) -> io::Result<()> {
    let body = stored.to_bytes();
    let header = Header {
        magic: MAGIC,
        format: FORMAT,
        length: body.len() as u32,
        checksum: checksum(FORMAT, &body),
    };
    let content = [header.to_bytes(), body].concat();

    let reserved_bytes = (content.len() as u64 + RESERVE_BYTES).next_multiple_of(RESERVE_BYTES);
    for generation in [stored.generation, stored.generation + 1] {
        match disk.allocate(name(generation), reserved_bytes) {
            Err(error) if disk::is_full(&error) => {}
            result => result?,
        }
    }

    // This also makes the names of the mirror's new files durable.
    disk.sync_names()?;
    disk.write(name(stored.generation), 0, &content)?;
    disk.sync(name(stored.generation))
}
