//! Durable direct writes through io_uring, one at a time.

use crate::{DIRECT_ALIGNMENT, gather_aligned};
use io_uring::{IoUring, opcode, types};
use rustix::fs::OFlags;
use rustix::io::{Errno, ReadWriteFlags};
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, RawFd};

/// The flag that opens a file for direct I/O.
pub const DIRECT: OFlags = OFlags::DIRECT;

/// An io_uring instance with one aligned buffer.
pub struct WriteRing {
    ring: Box<IoUring>,
    buffer: Vec<u8>,
    /// The kernel may read the buffer.
    is_busy: bool,
}

impl WriteRing {
    /// Creates a ring for writes of up to `capacity` bytes.
    ///
    /// # Errors
    /// The kernel is older than 5.12, or io_uring is forbidden, as it is in most containers.
    pub fn new(capacity: usize) -> io::Result<WriteRing> {
        let ring = Box::new(IoUring::new(1)?);
        if !ring.params().is_feature_native_workers() {
            return Err(io::Error::other("Linux 5.12 or later is required"));
        }

        // A filter may allow the setup and forbid this call.
        ring.submit()?;
        Ok(WriteRing {
            ring,
            buffer: vec![0; capacity + DIRECT_ALIGNMENT],
            is_busy: false,
        })
    }

    /// Returns the descriptor that is readable while a result waits.
    pub fn descriptor(&self) -> RawFd {
        self.ring.as_raw_fd()
    }

    /// Begins to write `pieces` consecutively. With `sync`, the write completes when it is durable.
    ///
    /// # Errors
    /// The kernel has not taken the write, and the ring must be dropped.
    ///
    /// # Panics
    /// If a write is running, or the pieces exceed the capacity.
    #[expect(
        unsafe_code,
        reason = "the kernel reads the buffer after the call has returned"
    )]
    pub fn write(
        &mut self,
        file: &File,
        offset: u64,
        pieces: &[impl AsRef<[u8]>],
        sync: bool,
    ) -> io::Result<()> {
        assert!(!self.is_busy, "one write runs at a time");
        self.is_busy = true;

        let buffer = gather_aligned(&mut self.buffer, pieces);
        let flags = if sync {
            ReadWriteFlags::DSYNC.bits().cast_signed()
        } else {
            0
        };
        let write = opcode::Write::new(
            types::Fd(file.as_raw_fd()),
            buffer.as_ptr(),
            buffer.len() as u32,
        );
        let entry = write.offset(offset).rw_flags(flags).build();

        // SAFETY: the buffer is neither changed nor freed while `is_busy`, which lasts until the
        // completion is taken. The kernel takes its own reference to the file in `submit`.
        unsafe { self.ring.submission().push(&entry) }.expect("the submission queue is empty");
        if self.ring.submit()? == 1 {
            Ok(())
        } else {
            Err(Errno::AGAIN.into())
        }
    }

    /// Returns the number of bytes written, once the write has ended. This makes no system call.
    pub fn take_result(&mut self) -> Option<io::Result<usize>> {
        let result = self.ring.completion().next()?.result();
        self.is_busy = false;
        Some(usize::try_from(result).map_err(|_| io::Error::from_raw_os_error(-result)))
    }

    /// Blocks until the running write has a result, or a signal arrives.
    pub fn wait(&self) {
        let _ = self.ring.submit_and_wait(self.is_busy.into());
    }
}

impl Drop for WriteRing {
    fn drop(&mut self) {
        // Closing a ring does not wait for its writes.
        if self.is_busy {
            std::mem::take(&mut self.buffer).leak();
        }
    }
}
