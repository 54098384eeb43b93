//! The bytes that wait for the socket.

use packhorse_stomp::{Command, FrameWriter, Version};
use std::collections::VecDeque;

/// A larger buffer is freed once it is written.
const KEEP_BYTES: usize = 2 << 20;

#[derive(Default)]
pub(super) struct Output {
    pub(super) version: Version,
    bytes: Vec<u8>,
    written: usize,
    /// Over WebSocket: where each unwritten frame begins, because each must be a message of its own.
    boundaries: Option<VecDeque<usize>>,
}

impl Output {
    pub(super) fn new(separates_frames: bool) -> Output {
        Output { boundaries: separates_frames.then(VecDeque::new), ..Output::default() }
    }

    pub(super) fn len(&self) -> usize {
        self.bytes.len() - self.written
    }

    pub(super) fn frame(&mut self, command: Command) -> FrameWriter<'_> {
        if let Some(boundaries) = self.boundaries.as_mut().filter(|_| !self.bytes.is_empty()) {
            boundaries.push_back(self.bytes.len());
        }
        FrameWriter::new(&mut self.bytes, self.version, command)
    }

    pub(super) fn append(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
    }

    /// Returns the bytes to write next.
    pub(super) fn front(&self) -> &[u8] {
        let boundary = self.boundaries.as_ref().and_then(VecDeque::front);
        &self.bytes[self.written..boundary.map_or(self.bytes.len(), |end| *end)]
    }

    pub(super) fn advance(&mut self, count: usize) {
        self.written += count;
        if let Some(boundaries) = &mut self.boundaries {
            boundaries.pop_front_if(|end| *end <= self.written);
        }
        if self.written >= self.len() {
            let dropped = std::mem::take(&mut self.written);
            self.bytes.drain(..dropped);
            self.bytes.shrink_to(KEEP_BYTES);
            self.boundaries.iter_mut().flatten().for_each(|end| *end -= dropped);
        }
    }

    pub(super) fn shrink(&mut self) {
        self.bytes.shrink_to_fit();
    }
}
