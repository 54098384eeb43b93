//! One direction of a proxied connection: the bytes that were read but not yet written, and the rule for forwarding
//! them.

use super::boundary::Boundary;
use rustix::buffer::spare_capacity;
use rustix::io::Errno;
use rustix::net::{RecvFlags, SendFlags, recv, send};
use std::collections::VecDeque;
use std::net::TcpStream;

/// Number of buffered bytes at which the pipe stops reading.
const HELD_BYTES: usize = 256 << 10;
/// Space reserved for one read.
const READ_BYTES: usize = 64 << 10;

/// How a pipe forwards bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flow {
    /// Forwards bytes as they arrive.
    Free,
    /// Neither reads nor writes.
    Held,
    /// Reads and buffers, but does not write.
    Gathered,
    /// Reads and discards.
    Dropped,
    /// Writes one byte at a time.
    Bytewise,
    /// Writes bytes this many nanoseconds after they arrived.
    Late(u64),
}

/// The state of the socket that a pipe reads from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    /// The sender may send more.
    Open,
    /// The sender has closed its stream.
    Ended,
    /// The sender has reset the connection.
    Reset,
}

/// The buffer and forwarding state of one direction.
#[derive(Debug)]
pub(super) struct Pipe {
    pub(super) flow: Flow,
    pub(super) source: Source,
    /// The receiver accepts no more bytes.
    pub(super) broken: bool,
    /// Total bytes written.
    pub(super) written: u64,
    /// Bytes that were delayed or written singly since this counter was last reset.
    pub(super) slowed: u64,
    /// If set, the next frame is cut at this position, as defined by `Fault::at`.
    pub(super) cut_frame: Option<u32>,
    /// The stream offset beyond which nothing is written.
    pub(super) limit: Option<u64>,
    held: Vec<u8>,
    start: usize,
    /// The delayed chunks in the buffer: the length of each, and when it may be written.
    due: VecDeque<(usize, u64)>,
    boundary: Boundary,
}

impl Pipe {
    pub(super) fn new() -> Pipe {
        Pipe {
            flow: Flow::Free,
            source: Source::Open,
            broken: false,
            written: 0,
            slowed: 0,
            cut_frame: None,
            limit: None,
            held: Vec::new(),
            start: 0,
            due: VecDeque::new(),
            boundary: Boundary::default(),
        }
    }

    /// Returns the number of buffered bytes.
    pub(super) fn held(&self) -> usize {
        self.held.len() - self.start
    }

    /// Returns whether the pipe wants to read.
    pub(super) fn reads(&self) -> bool {
        let has_capacity = self.held() < HELD_BYTES || self.broken || self.flow == Flow::Dropped;
        self.source == Source::Open && self.flow != Flow::Held && has_capacity
    }

    /// Returns whether the source has ended and no bytes are left to forward.
    pub(super) fn is_done(&self) -> bool {
        self.source != Source::Open && self.flow != Flow::Held && (self.held() == 0 || self.broken)
    }

    /// Returns whether the pipe has written up to its cut.
    pub(super) fn at_limit(&self) -> bool {
        self.limit == Some(self.written)
    }

    /// Reads once from the source, without blocking.
    pub(super) fn read(&mut self, from: &TcpStream, now: u64) {
        if !self.reads() {
            return;
        }
        if self.start == self.held.len() {
            self.held.clear();
            self.start = 0;
        } else if self.start >= HELD_BYTES {
            self.held.drain(..self.start);
            self.start = 0;
        }

        self.held.reserve(READ_BYTES);
        let before = self.held.len();
        match recv(from, spare_capacity(&mut self.held), RecvFlags::DONTWAIT) {
            Ok((0, _)) => self.source = Source::Ended,
            Ok((count, _)) => self.on_read(before, count, now),
            Err(Errno::AGAIN | Errno::INTR) => {}
            Err(_) => self.source = Source::Reset,
        }
    }

    fn on_read(&mut self, before: usize, count: usize, now: u64) {
        let cut = &mut self.cut_frame;
        let limit = &mut self.limit;
        self.boundary.pass(&self.held[before..], |start, size| {
            if let Some(at) = cut.take_if(|_| size > 1) {
                *limit = Some(start + 1 + u64::from(at) % (size - 1));
            }
        });
        match self.flow {
            _ if self.broken => self.forget(),
            Flow::Dropped => self.forget(),
            Flow::Late(late) => {
                self.due.push_back((count, now + late));
                self.slowed += count as u64;
            }
            _ => {}
        }
    }

    /// Discards the buffered bytes.
    pub(super) fn forget(&mut self) {
        self.held.clear();
        self.start = 0;
        self.due.clear();
    }

    /// Forwards bytes without delay from now on.
    pub(super) fn set_free(&mut self) {
        self.flow = Flow::Free;
        self.due.clear();
        self.cut_frame = None;
    }

    /// Returns the number of bytes that may be written now.
    pub(super) fn writable(&self, now: u64) -> usize {
        let count = match self.flow {
            _ if self.broken => 0,
            Flow::Free => self.held(),
            Flow::Held | Flow::Gathered | Flow::Dropped => 0,
            Flow::Bytewise => self.held().min(1),
            Flow::Late(_) => {
                // Bytes that arrived before the delay began are written immediately.
                let late: usize = self
                    .due
                    .iter()
                    .filter(|(_, due)| *due > now)
                    .map(|(count, _)| count)
                    .sum();
                self.held() - late
            }
        };
        let most = self
            .limit
            .map_or(u64::MAX, |limit| limit.saturating_sub(self.written));
        count.min(usize::try_from(most).unwrap_or(usize::MAX))
    }

    /// Returns when the next delayed chunk becomes due.
    pub(super) fn next_due(&self, now: u64) -> Option<u64> {
        match self.flow {
            Flow::Late(_) => self.due.iter().map(|(_, due)| *due).find(|due| *due > now),
            _ => None,
        }
    }

    /// Writes as many of the due bytes as the receiver accepts.
    pub(super) fn write(&mut self, to: &TcpStream, now: u64) {
        let count = self.writable(now);
        if count == 0 {
            return;
        }

        let bytes = &self.held[self.start..self.start + count];
        match send(to, bytes, SendFlags::DONTWAIT | SendFlags::NOSIGNAL) {
            Ok(written) => {
                self.start += written;
                self.written += written as u64;
                if self.flow == Flow::Bytewise {
                    self.slowed += written as u64;
                }
                self.consume_due(written);
            }
            Err(Errno::AGAIN | Errno::INTR) => {}
            Err(_) => {
                self.broken = true;
                self.forget();
            }
        }
    }

    /// Removes written bytes from the list of delayed chunks, oldest first.
    fn consume_due(&mut self, mut written: usize) {
        let late: usize = self.due.iter().map(|(count, _)| count).sum();
        // Skip the bytes that were buffered before the delay began, which are not in the list.
        written = written.saturating_sub((self.held() + written).saturating_sub(late));
        while let Some((count, _)) = self.due.front_mut().filter(|_| written > 0) {
            let gone = written.min(*count);
            *count -= gone;
            written -= gone;
            if *count == 0 {
                self.due.pop_front();
            }
        }
    }
}
