//! The encoded frames that wait for the socket.

use std::collections::VecDeque;

/// A buffer shrinks to this capacity after a large frame.
pub(crate) const KEPT_BYTES: usize = 4 << 20;

/// A step in writing a frame whose body arrives in chunks.
pub(crate) enum Piece<'a> {
    /// The latest frame is incomplete, and will end with these bytes.
    Open {
        trailer: Vec<u8>,
    },
    Chunk {
        bytes: &'a [u8],
        is_last: bool,
    },
}

/// How full the output is.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fill {
    pub(crate) is_empty: bool,
    /// Less than `limits.max_output_bytes` waits.
    pub(crate) has_space: bool,
    /// A frame is incomplete, and further frames wait behind it.
    pub(crate) is_mid_frame: bool,
    /// There is space, and no frame is incomplete.
    pub(crate) is_ready: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Output {
    bytes: Vec<u8>,
    written: usize,
    limit: usize,
    /// While a frame is incomplete: all that follows its body.
    trailer: Option<Vec<u8>>,
    /// Where each unwritten frame begins, if each must be a WebSocket message of its own.
    boundaries: Option<VecDeque<usize>>,
}

impl Output {
    pub(crate) fn with_limit(limit: usize, separates_frames: bool) -> Output {
        Output {
            bytes: Vec::new(),
            written: 0,
            limit,
            trailer: None,
            boundaries: separates_frames.then(VecDeque::new),
        }
    }

    #[inline]
    pub(crate) fn fill(&self) -> Fill {
        let length = self.bytes.len() - self.written;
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
    pub(crate) fn next_frame(&mut self) -> &mut Vec<u8> {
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

    pub(crate) fn stream(&mut self, piece: Piece<'_>) {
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
    pub(crate) fn unwritten(&self) -> &[u8] {
        let boundary = self.boundaries.as_ref().and_then(VecDeque::front);
        &self.bytes[self.written..boundary.map_or(self.bytes.len(), |end| *end)]
    }

    /// Drops bytes that the socket has taken. Returns whether that has made space.
    pub(crate) fn consume(&mut self, count: usize) -> bool {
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

    pub(crate) fn free_spare(&mut self) {
        self.bytes.shrink_to_fit();
    }
}
