//! Splits incoming bytes into frames, without interpreting them.
//!
//! Newly read bytes are copied only if they end in an incomplete frame.

use alloc::vec::Vec;

use crate::codec::PROTOCOL_HEADER;

/// The unparsed input of one connection. The caller owns it, so that one read buffer can serve many
/// connections.
#[derive(Debug)]
pub struct Input<'b> {
    /// Bytes left over from earlier reads. Keep one such buffer per connection, initially empty.
    /// Only the engine modifies it.
    pub partial: &'b mut Vec<u8>,
    /// The bytes just read. The engine consumes them from the front, and none are left when `next`
    /// returns `None`.
    pub fresh: &'b [u8],
}

/// The capacity that an empty `partial` may keep.
const KEEP_BYTES: usize = 4096;

/// A unit gets all of its memory once that is at most this multiple of the bytes received. A peer
/// thus cannot claim much memory with a header alone.
const MAX_RESERVE_FACTOR: usize = 16;

/// Returns the body of a complete frame whose header has been checked. Byte 4 is the data offset.
#[inline]
pub(crate) fn frame_body(frame: &[u8]) -> &[u8] {
    frame
        .get(4)
        .and_then(|doff| frame.get(usize::from(*doff) * 4..))
        .unwrap_or_default()
}

/// The location of one frame. Offsets into `partial` include the `taken` bytes at its front that
/// are already consumed.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Extent<'b> {
    Fresh(&'b [u8]),
    Partial { from: usize, to: usize },
}

impl<'b> Extent<'b> {
    /// The bytes of the frame.
    pub(crate) fn bytes<'i>(self, input: &'i Input<'b>) -> &'i [u8] {
        match self {
            Self::Fresh(bytes) => bytes,
            Self::Partial { from, to } => &input.partial[from..to],
        }
    }
}

impl<'b> Input<'b> {
    /// Removes the frame that began in an earlier read, if `fresh` completes it and it has at least
    /// `min_bytes`. The frame is not checked: pass it to the engine as `fresh`, before the rest of
    /// this input. The caller can then keep a transfer's payload without copying it.
    #[inline]
    pub fn take_split_frame(&mut self, min_bytes: usize) -> Option<Vec<u8>> {
        let size_field = self.partial.first_chunk()?;
        let size = u32::from_be_bytes(*size_field) as usize;
        if size < min_bytes || PROTOCOL_HEADER.starts_with(size_field) {
            return None;
        }

        // The engine may have consumed a complete frame already, but never an incomplete one.
        if size <= self.partial.len() {
            return None;
        }

        let (end, rest) = self.fresh.split_at_checked(size - self.partial.len())?;
        self.buffer(end, Some(size));
        self.fresh = rest;

        let mut frame = core::mem::take(self.partial);
        frame.shrink_to_fit();
        Some(frame)
    }

    /// Appends to the incomplete unit in `partial`. Knowing its `size` saves the copies of growing
    /// step by step.
    fn buffer(&mut self, bytes: &[u8], size: Option<usize>) {
        let held = self.partial.len();
        if let Some(size) = size
            && size / MAX_RESERVE_FACTOR <= held + bytes.len()
        {
            self.partial.reserve_exact(size - held);
        }
        self.partial.extend_from_slice(bytes);
    }

    /// Returns the next complete unit, or buffers an incomplete one in `partial`. `size_of` reads
    /// the size from the unit's first bytes, and returns `None` if it needs more. Its error is
    /// returned at once, so an invalid unit is never buffered.
    pub(crate) fn next_unit<E>(
        &mut self,
        taken: &mut usize,
        mut size_of: impl FnMut(&[u8]) -> Result<Option<usize>, E>,
    ) -> Result<Option<Extent<'b>>, E> {
        if *taken == self.partial.len() {
            *taken = 0;
            self.partial.clear();
            if self.partial.capacity() > KEEP_BYTES {
                *self.partial = Vec::new();
            }
        }

        // The usual case: the unit lies entirely in the new bytes, and is not copied.
        if self.partial.is_empty() {
            let size = size_of(self.fresh)?;
            if let Some(size) = size
                && size <= self.fresh.len()
            {
                let (frame, rest) = self.fresh.split_at(size);
                self.fresh = rest;
                return Ok(Some(Extent::Fresh(frame)));
            }
            self.buffer(self.fresh, size);
            self.fresh = &[];
            return Ok(None);
        }

        // Complete the buffered unit, and copy no more than it needs.
        loop {
            let held = self.partial.len() - *taken;
            let size = size_of(&self.partial[*taken..])?;
            let need = match size {
                Some(size) if size <= held => {
                    let from = *taken;
                    *taken += size;
                    return Ok(Some(Extent::Partial { from, to: *taken }));
                }
                Some(size) => size - held,
                // Eight bytes are always enough to know the size.
                None => 8usize.saturating_sub(held).max(1),
            };

            self.partial.drain(..core::mem::take(taken));
            if self.fresh.is_empty() {
                return Ok(None);
            }
            let (more, rest) = self.fresh.split_at(need.min(self.fresh.len()));
            self.buffer(more, size);
            self.fresh = rest;
        }
    }

    /// Moves `fresh` to `partial` for later, and returns the number of buffered bytes.
    pub(crate) fn buffer_all(&mut self, taken: &mut usize) -> usize {
        self.partial.drain(..core::mem::take(taken));
        self.partial.extend_from_slice(self.fresh);
        self.fresh = &[];
        self.partial.len()
    }

    /// Discards all input, because the connection reads no more.
    pub(crate) fn drop_all(&mut self, taken: &mut usize) {
        *taken = 0;
        *self.partial = Vec::new();
        self.fresh = &[];
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;

    /// Units whose first byte is their length.
    fn size_of(bytes: &[u8]) -> Result<Option<usize>, u8> {
        match bytes.first() {
            None => Ok(None),
            Some(0) => Err(0),
            Some(n) => Ok(Some(usize::from(*n))),
        }
    }

    #[test]
    fn units_are_the_same_however_the_bytes_are_cut() {
        let stream: Vec<u8> = (0..200u8)
            .flat_map(|i| vec![i % 13 + 1; usize::from(i % 13 + 1)])
            .collect();
        for step in 1..40 {
            let mut partial = Vec::new();
            let mut taken = 0;
            let mut got = Vec::new();
            let mut units = 0;
            for fresh in stream.chunks(step) {
                let mut input = Input {
                    partial: &mut partial,
                    fresh,
                };
                while let Some(extent) = input.next_unit(&mut taken, size_of).unwrap() {
                    got.extend_from_slice(extent.bytes(&input));
                    units += 1;
                }
                assert!(input.fresh.is_empty());
                assert!(partial.len() <= 13);
            }
            assert_eq!(units, 200);
            assert!(got == stream);
        }
    }

    #[test]
    fn whole_units_are_not_copied() {
        let mut partial = Vec::new();
        let mut taken = 0;
        let fresh = [2, 2, 3, 3, 3, 4];
        let mut input = Input {
            partial: &mut partial,
            fresh: &fresh,
        };
        for want in [&fresh[..2], &fresh[2..5]] {
            let extent = input.next_unit(&mut taken, size_of).unwrap().unwrap();
            assert!(core::ptr::eq(extent.bytes(&input), want));
        }
        assert!(input.next_unit(&mut taken, size_of).unwrap().is_none());
        assert_eq!(partial, [4]);
    }

    #[test]
    fn a_unit_gets_its_memory_once_enough_has_arrived() {
        let mut partial = Vec::new();
        let mut capacity_after = |fresh: &[u8]| {
            let mut input = Input {
                partial: &mut partial,
                fresh,
            };
            assert!(input.next_unit(&mut 0, size_of).unwrap().is_none());
            partial.capacity()
        };
        assert!(capacity_after(&[250]) <= MAX_RESERVE_FACTOR);
        assert_eq!(capacity_after(&[0; 20]), 250);
        assert_eq!(capacity_after(&[0; 200]), 250);
    }

    #[test]
    fn only_a_frame_that_the_fresh_bytes_complete_is_taken() {
        let stream = [0, 0, 0, 9, 2, 0, 0, 0, 7, 0, 0];
        for end in 0..=stream.len() {
            for cut in 0..=end {
                let mut input = Input {
                    partial: &mut stream[..cut].to_vec(),
                    fresh: &stream[cut..end],
                };
                assert_eq!(input.take_split_frame(10), None);

                let frame = input.take_split_frame(9).unwrap_or_default();
                let is_split = (4..9).contains(&cut) && end >= 9;
                assert_eq!(frame.len(), if is_split { 9 } else { 0 });
                assert_eq!(
                    [&frame[..], &input.partial[..], input.fresh].concat(),
                    stream[..end]
                );
            }
        }
    }

    #[test]
    fn held_bytes_are_cut_later() {
        let mut partial = Vec::new();
        let mut taken = 0;
        let mut input = Input {
            partial: &mut partial,
            fresh: &[1, 2, 2, 3, 3],
        };
        assert!(input.next_unit(&mut taken, size_of).unwrap().is_some());
        assert_eq!(input.buffer_all(&mut taken), 4);
        let extent = input.next_unit(&mut taken, size_of).unwrap().unwrap();
        assert_eq!(extent.bytes(&input), [2, 2]);
        input.fresh = &[3, 0];
        let extent = input.next_unit(&mut taken, size_of).unwrap().unwrap();
        assert_eq!(extent.bytes(&input), [3, 3, 3]);
        assert_eq!(input.next_unit(&mut taken, size_of).unwrap_err(), 0);
        input.drop_all(&mut taken);
        assert!(input.next_unit(&mut taken, size_of).unwrap().is_none());
    }
}
