//! Standard output for `receive`, which must know whether a message arrived before it acknowledges
//! the message.

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{FileType, fstat};
use rustix::io::{Errno, ioctl_fionread};
use std::io::{self, Stdout};
use std::time::Duration;

/// A pipe that is ready for writing takes this many bytes without blocking.
const PIPE_BUF: usize = 4096;

/// Unbuffered standard output. Every wait is bounded, so that the caller can keep its connection
/// alive.
pub(super) struct Sink {
    out: Stdout,
    kind: FileType,
}

impl Sink {
    pub(super) fn new() -> Sink {
        let out = io::stdout();
        let kind = fstat(&out).map_or(FileType::Unknown, |stat| {
            FileType::from_raw_mode(stat.st_mode)
        });
        Sink { out, kind }
    }

    pub(super) fn is_pipe(&self) -> bool {
        self.kind == FileType::Fifo
    }

    /// Returns whether the reader has gone.
    pub(super) fn is_closed(&self) -> bool {
        self.poll(PollFlags::empty(), Duration::ZERO)
    }

    /// Writes a prefix of `bytes` and returns its length, which is 0 if no capacity became free
    /// within `timeout`.
    pub(super) fn write(&self, bytes: &[u8], timeout: Duration) -> io::Result<usize> {
        let length = match self.kind {
            FileType::RegularFile => bytes.len(),
            _ if self.poll(PollFlags::OUT, timeout) => bytes.len().min(PIPE_BUF),
            _ => return Ok(0),
        };
        match rustix::io::write(&self.out, &bytes[..length]) {
            Err(Errno::INTR | Errno::AGAIN) => Ok(0),
            result => Ok(result?),
        }
    }

    /// Returns whether the reader of the pipe has read every byte, after waiting for at most
    /// `pause`. Fails with `BrokenPipe` if the reader left bytes behind. No event signals an empty
    /// pipe, so the caller must repeat this.
    pub(super) fn is_consumed(&self, pause: Duration) -> io::Result<bool> {
        // The order matters: a reader may take the last byte and exit between the two calls.
        let closed = self.poll(PollFlags::empty(), pause);
        match ioctl_fionread(&self.out)? {
            0 => Ok(true),
            _ if closed => Err(io::ErrorKind::BrokenPipe.into()),
            _ => Ok(false),
        }
    }

    /// Returns whether one of `events`, an error or a hangup occurred within `timeout`.
    fn poll(&self, events: PollFlags, timeout: Duration) -> bool {
        let timeout = Timespec::try_from(timeout).ok();
        poll(&mut [PollFd::new(&self.out, events)], timeout.as_ref()) == Ok(1)
    }
}
