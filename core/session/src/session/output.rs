//! The encoded frames that wait for the socket.

use std::collections::VecDeque;

/// A buffer shrinks to this capacity after a large frame.
pub const KEPT_BYTES: usize = 4 << 20;

/// A step in writing a frame whose body arrives in chunks.
pub enum Piece<'a> {
    /// The latest frame is incomplete, and will end with these bytes.
    Open {
        /// The bytes that follow the body.
        trailer: Vec<u8>,
    },
    /// Continues the body of the open frame.
    Chunk {
        /// The next bytes of the body.
        bytes: &'a [u8],
        /// These bytes complete the body.
        is_last: bool,
    },
}

/// How full the output is.
#[derive(Clone, Copy, Debug)]
pub struct Fill {
    pub is_empty: bool,
    /// Less than `limits.max_output_bytes` waits.
    pub has_space: bool,
    /// A frame is incomplete, and further frames wait behind it.
    pub is_mid_frame: bool,
    /// There is space, and no frame is incomplete.
    pub is_ready: bool,
}

/// The encoded frames that wait for the socket.
#[derive(Debug, Default)]
pub struct Output {
    bytes: Vec<u8>,
    written: usize,
    limit: usize,
    /// Set while a frame's body is being streamed. It holds the end of that frame and any later
    /// frames, until the body is complete.
    trailer: Option<Vec<u8>>,
    /// Where each unwritten frame begins, if each must be a WebSocket message of its own.
    boundaries: Option<VecDeque<usize>>,
}

impl Output {
    /// Creates an empty buffer that counts as full at `limit` bytes.
    pub fn with_limit(limit: usize, separates_frames: bool) -> Output {
        Output {
            bytes: Vec::new(),
            written: 0,
            limit,
            trailer: None,
            boundaries: separates_frames.then(VecDeque::new),
        }
    }

    /// Returns how many bytes are ready for the socket.
    #[inline]
    pub fn unwritten_bytes(&self) -> usize {
        self.bytes.len() - self.written
    }

    /// Returns how full the buffer is.
    #[inline]
    pub fn fill(&self) -> Fill {
        let length = self.unwritten_bytes();
        let is_mid_frame = self.trailer.is_some();
        let has_space = length < self.limit;
        Fill {
            is_empty: length == 0,
            has_space,
            is_mid_frame,
            is_ready: has_space && !is_mid_frame,
        }
    }

    /// Returns the buffer to which the next frame is to be appended.
    #[inline]
    pub fn next_frame(&mut self) -> &mut Vec<u8> {
        if let Some(trailer) = &mut self.trailer {
            return trailer;
        }

        if let Some(boundaries) = self.boundaries.as_mut()
            && !self.bytes.is_empty()
        {
            boundaries.push_back(self.bytes.len());
        }
        &mut self.bytes
    }

    /// Appends a piece of a frame whose body arrives in chunks.
    pub fn stream(&mut self, piece: Piece<'_>) {
        match piece {
            Piece::Open { trailer } => self.trailer = Some(trailer),
            Piece::Chunk { bytes, is_last } => {
                self.bytes.extend_from_slice(bytes);
                if is_last && let Some(trailer) = self.trailer.take() {
                    self.bytes.extend(trailer);
                }
            }
        }
    }

    /// Returns the bytes to write next.
    pub fn unwritten(&self) -> &[u8] {
        let boundary = self.boundaries.as_ref().and_then(VecDeque::front);
        &self.bytes[self.written..boundary.map_or(self.bytes.len(), |end| *end)]
    }

    /// Drops bytes that the socket has taken. Returns true if the buffer was full and no longer is.
    pub fn consume(&mut self, count: usize) -> bool {
        let was_full = !self.fill().has_space;
        self.written += count;
        if let Some(boundaries) = &mut self.boundaries {
            boundaries.pop_front_if(|end| *end <= self.written);
        }

        // Compact only when half is written, so that no more bytes are moved than dropped.
        if self.written * 2 >= self.bytes.len() {
            let dropped = std::mem::take(&mut self.written);
            self.bytes.drain(..dropped);
            self.bytes.shrink_to(KEPT_BYTES);
            for end in self.boundaries.iter_mut().flatten() {
                *end -= dropped;
            }
        }

        was_full && self.fill().has_space
    }

    /// Frees the buffer's spare capacity.
    pub fn free_spare(&mut self) {
        self.bytes.shrink_to_fit();
    }
}
