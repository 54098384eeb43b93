//! Writes protocol headers and frames to the output, within the peer's `max-frame-size`.

use alloc::vec::Vec;
use core::mem;

use super::output::{Chunks, Output, SHARE_FROM_BYTES};
use super::params::Piece;
use crate::codec::{Error, FrameHeader, FrameKind, PROTOCOL_HEADER, Transfer};

/// The frame size that every peer must accept.
pub(crate) const MIN_MAX_FRAME_SIZE: u32 = 512;

/// Upper bound for the bytes around the payload in a delivery's first frame, without its state.
pub(crate) const FIRST_OVERHEAD: usize = 96;
/// Upper bound for the bytes around the payload in each later frame.
const NEXT_OVERHEAD: usize = 32;

/// The unsent rest of a payload.
pub(crate) struct Pieces<'p> {
    pieces: &'p [Piece<'p>],
    offset: usize,
    left: usize,
}

impl<'p> Pieces<'p> {
    pub(crate) fn new(pieces: &'p [Piece<'p>]) -> Self {
        Self {
            pieces,
            offset: 0,
            left: pieces.iter().map(Piece::len).sum(),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.left
    }

    /// Moves the first `n` bytes to `out`.
    fn write(&mut self, out: &mut Output, mut n: usize) {
        self.left -= n;
        while n > 0 {
            let Some(piece) = self.pieces.first() else {
                return;
            };
            let step = (piece.len() - self.offset).min(n);
            let range = self.offset..self.offset + step;
            match piece {
                Piece::Copy(bytes) => out.copy(&bytes[range]),
                Piece::Share(bytes) if step >= SHARE_FROM_BYTES => out.share(bytes.slice(range)),
                Piece::Share(bytes) => out.copy(&bytes[range]),
            }

            n -= step;
            self.offset += step;
            if self.offset == piece.len() {
                self.pieces = &self.pieces[1..];
                self.offset = 0;
            }
        }
    }
}

/// The output of a connection.
#[derive(Debug)]
pub(crate) struct FrameWriter {
    out: Output,
    /// The peer's `max-frame-size`.
    max_frame: u32,
    header_sent: bool,
    /// Whether anything was queued since [`Self::take_wrote`].
    wrote: bool,
}

impl FrameWriter {
    pub(crate) fn new() -> Self {
        Self {
            out: Output::default(),
            max_frame: MIN_MAX_FRAME_SIZE,
            header_sent: false,
            wrote: false,
        }
    }

    pub(crate) fn max_frame(&self) -> u32 {
        self.max_frame
    }

    pub(crate) fn set_max_frame(&mut self, bytes: u32) {
        self.max_frame = bytes;
    }

    pub(crate) fn len(&self) -> usize {
        self.out.len()
    }

    pub(crate) fn chunks(&self) -> Chunks<'_> {
        self.out.chunks()
    }

    pub(crate) fn advance(&mut self, written: usize) {
        self.out.advance(written);
    }

    pub(crate) fn wrote(&self) -> bool {
        self.wrote
    }

    pub(crate) fn take_wrote(&mut self) -> bool {
        mem::take(&mut self.wrote)
    }

    pub(crate) fn shrink_to_fit(&mut self) {
        self.out.shrink_to_fit();
    }

    /// Queues a protocol header.
    pub(crate) fn header(&mut self, header: &[u8]) {
        self.out.copy(header);
        self.wrote = true;
    }

    /// Queues the AMQP protocol header, unless it has been sent.
    pub(crate) fn amqp_header(&mut self) {
        if !self.header_sent {
            self.header_sent = true;
            self.header(&PROTOCOL_HEADER);
        }
    }

    pub(crate) fn has_sent_amqp_header(&self) -> bool {
        self.header_sent
    }

    /// Queues a frame whose body `fill` appends. Returns false, and queues nothing, if it exceeds
    /// `max` bytes.
    pub(crate) fn try_within(
        &mut self,
        channel: u16,
        kind: FrameKind,
        max: u32,
        fill: impl FnOnce(&mut Vec<u8>),
    ) -> bool {
        let tail = self.out.tail();
        let start = FrameHeader::begin(tail, kind, channel);
        fill(tail);
        if tail.len() - start > max as usize {
            self.out.truncate(start);
            return false;
        }

        FrameHeader::end(tail, start);
        self.wrote = true;
        true
    }

    /// Queues a frame. Returns false, and queues nothing, if it exceeds the peer's
    /// `max-frame-size`.
    pub(crate) fn try_frame(&mut self, channel: u16, fill: impl FnOnce(&mut Vec<u8>)) -> bool {
        self.try_within(channel, FrameKind::Amqp, self.max_frame, fill)
    }

    /// Queues a frame that fits the smallest `max-frame-size`.
    pub(crate) fn frame(&mut self, channel: u16, fill: impl FnOnce(&mut Vec<u8>)) {
        let fits = self.try_frame(channel, fill);
        debug_assert!(fits, "a frame of fixed fields exceeds 512 bytes");
    }

    /// Queues a `detach`, `end` or `close`. If it is too large, the error is cut to its condition,
    /// which always fits.
    pub(crate) fn frame_with_error(
        &mut self,
        channel: u16,
        error: Option<&Error<'_>>,
        fill: impl Fn(Option<Error<'_>>, &mut Vec<u8>),
    ) {
        if !self.try_frame(channel, |out| fill(error.copied(), out)) {
            let short = error.map(|error| Error {
                condition: error.condition,
                description: None,
                info: None,
            });
            self.frame(channel, |out| fill(short, out));
        }
    }

    /// Queues a SASL frame of any size, because bearer tokens and challenges may be long. We accept
    /// such frames too.
    pub(crate) fn sasl_frame(&mut self, fill: impl FnOnce(&mut Vec<u8>)) {
        self.try_within(0, FrameKind::Sasl, u32::MAX, fill);
    }

    /// Returns an upper bound for the number of frames that a payload of `len` bytes takes.
    pub(crate) fn frames_for(&self, len: usize, first_overhead: usize) -> usize {
        let frame = self.max_frame as usize;
        let first = frame.saturating_sub(first_overhead);
        if len <= first {
            return 1;
        }
        1 + (len - first).div_ceil(frame - NEXT_OVERHEAD)
    }

    /// Queues one `transfer` with as much of `pieces` as fits, and at most `max_payload` bytes.
    ///
    /// `last` means that nothing follows `pieces`. Returns whether the frame completes the
    /// delivery, and sets `transfer.more` accordingly.
    pub(crate) fn transfer(
        &mut self,
        channel: u16,
        transfer: &mut Transfer<'_>,
        pieces: &mut Pieces<'_>,
        last: bool,
        max_payload: usize,
    ) -> bool {
        let start = self.out.position();
        let mut complete = last && pieces.left <= max_payload;

        // The space for the payload is known only after encoding. If the payload does not fit, the
        // performative is encoded again with `more`.
        let capacity = loop {
            let tail = self.out.tail();
            FrameHeader::begin(tail, FrameKind::Amqp, channel);
            transfer.more = !complete;
            transfer.encode(tail);
            let capacity = (self.max_frame as usize)
                .saturating_sub(tail.len() - start)
                .min(max_payload);
            if !complete || pieces.left <= capacity {
                break capacity;
            }

            complete = false;
            self.out.truncate(start);
        };

        let payload = pieces.left.min(capacity);
        let size = self.out.position() - start + payload;
        self.out.patch_u32(start, size as u32);
        pieces.write(&mut self.out, payload);
        self.wrote = true;
        complete
    }
}
