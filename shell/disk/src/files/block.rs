//! Writes a block of the log past the page cache.

use super::{flush_block, watched};
use bytes::Bytes;
use packhorse_journal::{DiskOp, FileName, IoDone, IoResult};
use packhorse_os::DIRECT_ALIGNMENT;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::sync::Arc;

/// The most that one call writes. Only a single batch makes a block much larger.
const MAX_WRITE_BYTES: usize = 1 << 20;

/// A durable write to a segment or a spare. Every operation of the flush lane is one.
pub(crate) struct Block<'a> {
    pub(crate) name: FileName,
    pub(crate) offset: u64,
    pub(crate) pieces: &'a [Bytes],
}

impl Block<'_> {
    pub(crate) fn of(op: &DiskOp) -> Block<'_> {
        let DiskOp::Write {
            name,
            offset,
            pieces,
            ..
        } = op
        else {
            unreachable!("a block is one write")
        };

        Block {
            name: *name,
            offset: *offset,
            pieces,
        }
    }

    pub(crate) fn length(&self) -> usize {
        self.pieces.iter().map(Bytes::len).sum()
    }
}

/// The open files for direct writes to one segment.
pub(crate) struct DirectSegment {
    pub(crate) name: FileName,
    pub(crate) file: File,
    pub(super) head: Option<Arc<File>>,
}

impl DirectSegment {
    /// Writes and flushes a block, and returns the result for the log. `buffer` grows as needed.
    ///
    /// # Errors
    /// The file system refuses direct I/O, and the block can still be written in the ordinary way.
    pub(crate) fn write(&self, block: &DiskOp, buffer: &mut Vec<u8>) -> io::Result<IoResult> {
        let mut is_refused = false;
        let result = watched(block, || {
            write_aligned(&self.file, &Block::of(block), buffer)
                .inspect_err(|error| is_refused = error.kind() == ErrorKind::InvalidInput)?;
            flush_block(self.name, &self.file)?;
            Ok(IoDone::Done)
        });

        if is_refused {
            return Err(ErrorKind::InvalidInput.into());
        }
        Ok(result)
    }
}

/// Copies a block to aligned memory in `buffer`, and writes that whenever it is full.
pub(super) fn write_aligned(
    file: &File,
    block: &Block<'_>,
    buffer: &mut Vec<u8>,
) -> io::Result<()> {
    let capacity = block.length().min(MAX_WRITE_BYTES);
    if buffer.len() < capacity + DIRECT_ALIGNMENT {
        *buffer = vec![0; capacity.next_power_of_two() + DIRECT_ALIGNMENT];
    }
    let start = buffer.as_ptr().align_offset(DIRECT_ALIGNMENT);
    let aligned = &mut buffer[start..start + capacity];

    let mut offset = block.offset;
    let mut filled = 0;
    for piece in block.pieces {
        let mut rest = &piece[..];
        while !rest.is_empty() {
            let count = rest.len().min(capacity - filled);
            aligned[filled..filled + count].copy_from_slice(&rest[..count]);
            rest = &rest[count..];
            filled += count;

            if filled == capacity {
                file.write_all_at(aligned, offset)?;
                offset += capacity as u64;
                filled = 0;
            }
        }
    }

    file.write_all_at(&aligned[..filled], offset)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_is_written_whole_whatever_its_size_and_pieces() {
        let mut buffer = Vec::new();
        for length in [4096, MAX_WRITE_BYTES, 2 * MAX_WRITE_BYTES + 8192, 12_288] {
            let content: Vec<u8> = (0..length).map(|at| (at % 251) as u8).collect();
            let pieces: Vec<Bytes> = content.chunks(7001).map(Bytes::copy_from_slice).collect();
            let block = Block {
                name: FileName::Segment(1),
                offset: 4096,
                pieces: &pieces,
            };

            let file = tempfile::NamedTempFile::new().unwrap();
            write_aligned(file.as_file(), &block, &mut buffer).unwrap();
            assert!(std::fs::read(file.path()).unwrap()[4096..] == content);
        }
    }
}
