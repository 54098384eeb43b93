//! The output queue. Small pieces are copied into one buffer, and large ones are kept by reference.
//!
//! It keeps the bytes in order and tracks how many are written. [`super::frame`] builds the frames
//! in it.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use bytes::Bytes;

/// Pieces of at least this many bytes are kept by reference instead of being copied.
pub const SHARE_FROM_BYTES: usize = 4096;

/// The least and the most capacity that an oversized buffer shrinks to.
const KEEP_BYTES: usize = 16 * 1024;
const MAX_KEEP_BYTES: usize = 512 * 1024;

/// A queue of bytes with one write end and one read end.
#[derive(Debug, Default)]
pub(crate) struct Output {
    /// Copied bytes. Those before `head` have been written to the socket.
    copied: Vec<u8>,
    head: usize,
    /// Shared pieces, each with the position in `copied` at which it is inserted.
    shared: VecDeque<(usize, Bytes)>,
    /// Sum of the lengths in `shared`.
    shared_len: usize,
    /// The most bytes that `copied` has held lately. It decays each time the output empties.
    recent_peak: usize,
}

impl Output {
    /// Bytes not yet written.
    pub(crate) fn len(&self) -> usize {
        self.copied.len() - self.head + self.shared_len
    }

    /// Returns the position of the next copied byte, for [`Self::patch_u32`]. [`Self::advance`]
    /// invalidates it.
    pub(crate) fn position(&self) -> usize {
        self.copied.len()
    }

    /// The copied bytes as a vector, for encoders that append. They must only append.
    pub(crate) fn tail(&mut self) -> &mut Vec<u8> {
        &mut self.copied
    }

    /// Overwrites four bytes at `position` with `value`, in big-endian order.
    pub(crate) fn patch_u32(&mut self, position: usize, value: u32) {
        self.copied[position..position + 4].copy_from_slice(&value.to_be_bytes());
    }

    /// Discards the copied bytes from `position` on, to undo a frame that cannot be completed.
    pub(crate) fn truncate(&mut self, position: usize) {
        debug_assert!(self.shared.back().is_none_or(|(at, _)| *at <= position));
        self.copied.truncate(position);
    }

    /// Appends bytes by copy.
    pub(crate) fn copy(&mut self, bytes: &[u8]) {
        self.copied.extend_from_slice(bytes);
    }

    /// Appends bytes by reference if they are large, and by copy otherwise.
    pub(crate) fn share(&mut self, bytes: Bytes) {
        if bytes.len() < SHARE_FROM_BYTES {
            self.copy(&bytes);
        } else {
            self.shared_len += bytes.len();
            self.shared.push_back((self.copied.len(), bytes));
        }
    }

    /// The bytes not yet written, in order, as chunks that are never empty.
    pub(crate) fn chunks(&self) -> Chunks<'_> {
        Chunks {
            out: self,
            at: self.head,
            next_shared: 0,
        }
    }

    /// Removes the first `n` bytes, after they were written.
    ///
    /// # Panics
    ///
    /// If fewer than `n` bytes are waiting.
    pub(crate) fn advance(&mut self, mut n: usize) {
        assert!(n <= self.len(), "more bytes written than there were");

        while n > 0 {
            // The copied bytes up to the next shared piece come first, and then that piece.
            let border = self.shared.front().map_or(self.copied.len(), |(at, _)| *at);
            let copied = border - self.head;
            if copied > 0 {
                let step = copied.min(n);
                self.head += step;
                n -= step;
                continue;
            }

            let Some((_, bytes)) = self.shared.front_mut() else {
                break;
            };
            let step = bytes.len().min(n);
            self.shared_len -= step;
            n -= step;
            if step == bytes.len() {
                self.shared.pop_front();
            } else {
                // `split_off` shares the allocation and copies nothing.
                *bytes = bytes.split_off(step);
            }
        }

        self.reclaim_written();
    }

    /// Frees the buffers if they are empty. Otherwise they shrink as soon as all is written.
    pub(crate) fn shrink_to_fit(&mut self) {
        if self.len() == 0 {
            *self = Self::default();
        } else {
            self.recent_peak = 0;
        }
    }

    /// Frees the space of the copied bytes that have been written.
    #[inline]
    fn reclaim_written(&mut self) {
        if self.head == self.copied.len() && self.shared.is_empty() {
            self.reset();
        } else if self.head >= KEEP_BYTES && self.head * 2 >= self.copied.len() {
            // Compaction moves at most one byte per byte written, and bounds the buffer even if it
            // never empties.
            self.copied.drain(..self.head);
            for (at, _) in &mut self.shared {
                *at -= self.head;
            }
            self.head = 0;
        }
    }

    /// Empties the buffer, and shrinks it if it is much larger than earlier writes have needed.
    ///
    /// A single burst thus leaves no memory behind, while a busy connection does not have to grow
    /// its buffer for every write, which would copy the output a second time.
    fn reset(&mut self) {
        let needed = self.recent_peak.clamp(KEEP_BYTES, MAX_KEEP_BYTES);
        let decayed = needed - needed / 8;
        self.recent_peak = decayed.max(self.copied.len());

        self.copied.clear();
        self.head = 0;
        if self.copied.capacity() > 4 * needed {
            self.copied = Vec::with_capacity(needed);
        }
    }
}

/// Iterates over the unwritten output in order. Returned by [`super::Connection::output`].
#[derive(Clone, Debug)]
pub struct Chunks<'a> {
    out: &'a Output,
    at: usize,
    next_shared: usize,
}

impl<'a> Iterator for Chunks<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        let end = match self.out.shared.get(self.next_shared) {
            Some((at, bytes)) if *at == self.at => {
                self.next_shared += 1;
                return Some(bytes);
            }
            Some((at, _)) => *at,
            None => self.out.copied.len(),
        };

        let start = core::mem::replace(&mut self.at, end);
        (start < end).then(|| &self.out.copied[start..end])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all(out: &Output) -> Vec<u8> {
        let mut bytes = Vec::new();
        for chunk in out.chunks() {
            assert!(!chunk.is_empty());
            bytes.extend_from_slice(chunk);
        }
        assert_eq!(bytes.len(), out.len());
        bytes
    }

    #[test]
    fn order_is_kept_between_copied_and_shared_and_any_write_length() {
        let big: Vec<u8> = (0..SHARE_FROM_BYTES + 7)
            .map(|i| u8::try_from(i % 251).unwrap())
            .collect();
        for step in [1usize, 3, 100, 4096, 5000, 1 << 20] {
            let mut out = Output::default();
            let mut want = Vec::new();
            let mut got = Vec::new();
            for round in 0..20u8 {
                out.copy(&[round; 5]);
                want.extend_from_slice(&[round; 5]);
                out.share(Bytes::from(big.clone()));
                out.share(Bytes::from(big.clone()));
                want.extend_from_slice(&big);
                want.extend_from_slice(&big);
                out.share(Bytes::from_static(b"small"));
                want.extend_from_slice(b"small");
                let n = step.min(out.len());
                got.extend_from_slice(&all(&out)[..n]);
                out.advance(n);
            }
            got.extend_from_slice(&all(&out));
            out.advance(out.len());
            assert_eq!(out.len(), 0);
            assert!(out.chunks().next().is_none());
            assert!(got == want);
        }
    }

    #[test]
    fn memory_stays_bounded_when_the_reader_never_quite_catches_up() {
        let mut out = Output::default();
        out.copy(&[0; 100]);
        for _ in 0..100_000 {
            out.copy(&[1; 100]);
            out.advance(100);
        }
        assert_eq!(out.len(), 100);
        assert!(
            out.copied.capacity() < 4 * KEEP_BYTES,
            "{}",
            out.copied.capacity()
        );
    }

    #[test]
    fn a_large_buffer_is_kept_only_while_writes_need_it() {
        let mut out = Output::default();
        let mut capacity_after = |len: usize| {
            out.copy(&alloc::vec![0; len]);
            out.advance(len);
            out.copied.capacity()
        };

        assert_eq!(capacity_after(300_000), KEEP_BYTES);
        assert!(capacity_after(300_000) >= 300_000);
        assert!(capacity_after(100) >= 300_000);

        for _ in 0..2 {
            assert!(capacity_after(8 << 20) <= MAX_KEEP_BYTES);
        }

        for _ in 0..30 {
            capacity_after(100);
        }
        assert!(capacity_after(100) <= 4 * KEEP_BYTES);
    }

    #[test]
    fn a_patch_and_a_truncation_touch_only_what_is_named() {
        let mut out = Output::default();
        out.copy(b"keep");
        let at = out.position();
        out.copy(&[0; 4]);
        out.patch_u32(at, 0x0102_0304);
        assert_eq!(all(&out), *b"keep\x01\x02\x03\x04");
        out.truncate(at);
        assert_eq!(all(&out), b"keep");
    }
}
