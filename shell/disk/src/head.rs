//! Keeps the `HEAD` file up to date.

use memmap2::MmapRaw;
use packhorse_journal::{DiskOp, LogHead};
use std::fs::File;
use std::os::unix::fs::FileExt;

#[derive(Debug, Default)]
pub(crate) struct HeadFile {
    /// The block that the file names.
    block: u64,
    mapped: Option<MmapRaw>,
}

impl HeadFile {
    /// Maps the file, so that later records need no system call. Does nothing if a record could
    /// need space, because a write to mapped memory cannot report a full disk.
    pub(crate) fn map(&mut self, file: &File) {
        if !packhorse_os::may_copy_on_write(file) {
            self.mapped = MmapRaw::map_raw(file).ok();
        }
    }

    /// Records the durable end of the log, unless a later one is recorded. After a failure the
    /// older record stands, which is still true.
    #[expect(
        unsafe_code,
        reason = "another process could change a mapped file, so no reference to it is made"
    )]
    pub(crate) fn record(&mut self, file: &File, head: LogHead) {
        let DiskOp::Write {
            offset: 0, pieces, ..
        } = head.write()
        else {
            unreachable!("the record is the whole file")
        };
        let [record] = &pieces[..] else {
            unreachable!("the record is one piece")
        };

        if head.block() <= self.block {
            return;
        }

        if let Some(mapped) = &self.mapped
            && mapped.len() >= record.len()
        {
            // SAFETY: the mapping is writable and long enough, and `&mut self` excludes the other
            // threads.
            unsafe {
                mapped
                    .as_mut_ptr()
                    .copy_from_nonoverlapping(record.as_ptr(), record.len());
            }
        } else if file.write_all_at(record, 0).is_err() {
            return;
        }

        self.block = head.block();
    }
}
