//! Writes that bypass the page cache, which take a fraction of the CPU time of the others.

use super::Name;
use packhorse_disk::Descriptors;
use packhorse_os::DIRECT_ALIGNMENT;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

/// The most that one call writes, which bounds the buffer.
const BUFFER_BYTES: usize = 1 << 20;

/// Keeps the last file open.
pub(super) struct DirectWriter {
    open: Option<OpenFile>,
    buffer: Vec<u8>,
}

struct OpenFile {
    name: Name,
    file: File,
}

impl DirectWriter {
    pub(super) fn new() -> DirectWriter {
        DirectWriter {
            open: None,
            buffer: vec![0; BUFFER_BYTES + DIRECT_ALIGNMENT],
        }
    }

    /// Writes `bytes` and then zeros. All numbers must be multiples of the page size.
    pub(super) fn write(
        &mut self,
        descriptors: &Descriptors<Name>,
        name: Name,
        offset: u64,
        bytes: &[u8],
        zeros: usize,
    ) -> io::Result<()> {
        let open = match self.open.take() {
            Some(open) if open.name == name => open,
            _ => OpenFile {
                name,
                file: descriptors.open_direct(name)?,
            },
        };
        let file = &self.open.insert(open).file;

        let aligned_at = self.buffer.as_ptr().align_offset(DIRECT_ALIGNMENT);
        let total = bytes.len() + zeros;
        for start in (0..total).step_by(BUFFER_BYTES) {
            let part = &mut self.buffer[aligned_at..][..BUFFER_BYTES.min(total - start)];
            let rest = bytes.get(start..).unwrap_or_default();
            let copied = rest.len().min(part.len());

            part[..copied].copy_from_slice(&rest[..copied]);
            part[copied..].fill(0);
            file.write_all_at(part, offset + start as u64)?;
        }
        Ok(())
    }

    pub(super) fn close(&mut self, name: Name) {
        self.open.take_if(|open| open.name == name);
    }
}
