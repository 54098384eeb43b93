//! The disk of an inspection. It absorbs writes, reads around bad sectors and reports progress.

use super::{Progress, content};
use crate::io::{BlockingDisk, Dir, DiskOp, FileName, IoDone, IoError, IoResult};
use bytes::Bytes;
use packhorse_model::SortedMap;

pub(super) struct Source<'a> {
    disk: &'a mut dyn BlockingDisk,
    report: &'a mut dyn FnMut(Progress),
    pub(super) progress: Progress,
    /// The first read error of each file, with its offset.
    pub(super) unreadable: SortedMap<FileName, (u64, String)>,
    /// The file, offset and bytes of each absorbed write. Later reads must reflect them, because
    /// recovery corrects a wrong bit with a write and then reads the block again.
    writes: Vec<(FileName, u64, Vec<u8>)>,
}

impl<'a> Source<'a> {
    pub(super) fn new(
        disk: &'a mut dyn BlockingDisk,
        report: &'a mut dyn FnMut(Progress),
    ) -> Source<'a> {
        Source {
            disk,
            report,
            progress: Progress::default(),
            unreadable: SortedMap::new(),
            writes: Vec::new(),
        }
    }

    /// See [`content::read_around_errors`].
    pub(super) fn read(&mut self, name: FileName, offset: u64, length: u32) -> Bytes {
        let (bytes, error) = content::read_around_errors(self.disk, name, offset, length);
        if let Some(error) = error {
            self.unreadable.entry(name).or_insert(error);
        }
        self.progress.read_bytes += bytes.len() as u64;
        (self.report)(self.progress);
        bytes
    }

    /// Reads part of a file as it would be if the absorbed writes had reached the disk.
    fn read_with_writes(&mut self, name: FileName, offset: u64, length: u32) -> Bytes {
        let mut bytes = self.read(name, offset, length);
        for (file, write_offset, written) in &self.writes {
            if *file != name {
                continue;
            }

            let mut patched = bytes.to_vec();
            for (position, byte) in (*write_offset..).zip(written) {
                if let Some(at) = position.checked_sub(offset)
                    && let Some(old) = patched.get_mut(at as usize)
                {
                    *old = *byte;
                }
            }
            bytes = patched.into();
        }
        bytes
    }
}

impl BlockingDisk for Source<'_> {
    fn list(&mut self, dir: Dir) -> Result<Vec<(FileName, u64)>, IoError> {
        self.disk.list(dir)
    }

    fn run(&mut self, op: DiskOp) -> IoResult {
        match op {
            DiskOp::Read {
                name,
                offset,
                length,
            } => {
                return Ok(IoDone::Read(self.read_with_writes(name, offset, length)));
            }
            DiskOp::Write {
                name,
                offset,
                pieces,
                ..
            } => self.writes.push((name, offset, pieces.concat())),
            _ => {}
        }
        Ok(IoDone::Done)
    }
}
