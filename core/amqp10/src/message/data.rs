//! Extracts the bytes of a body of data sections that arrives in pieces.

use alloc::vec::Vec;
use bytes::{Buf, Bytes};

use super::{MessageView, Section};
use crate::codec::cursor::{BINARY8, BINARY32, is_wide};
use crate::codec::{DecodeError, Fault};

/// Larger than any section descriptor together with its length.
const MAX_PREFIX_BYTES: usize = 64;

/// Decodes a message from [`Layout::body_start`](super::Layout::body_start) on. It skips the
/// footer.
#[derive(Debug, Default)]
pub struct DataDecoder {
    /// The beginning of the next section, up to its length.
    prefix: Vec<u8>,
    /// Bytes left in the current section.
    remaining: usize,
    is_footer: bool,
}

impl DataDecoder {
    /// Takes up to `max` bytes of the body from `input`. Returns none only if `input` is used up or
    /// `max` is 0.
    ///
    /// # Errors
    /// A section is neither data nor a footer.
    pub fn decode(&mut self, input: &mut Bytes, max: usize) -> Result<Bytes, DecodeError> {
        while !input.is_empty() {
            if self.remaining == 0 {
                self.prefix.push(input.get_u8());
                self.read_prefix()?;
                continue;
            }

            let limit = if self.is_footer { usize::MAX } else { max };
            let count = self.remaining.min(input.len()).min(limit);
            let bytes = input.split_to(count);
            self.remaining -= count;
            if !self.is_footer {
                return Ok(bytes);
            }
        }
        Ok(Bytes::new())
    }

    /// Starts the next section if `prefix` now has its descriptor, constructor and length.
    /// Otherwise it waits for another byte.
    fn read_prefix(&mut self) -> Result<(), DecodeError> {
        if self.prefix.len() > MAX_PREFIX_BYTES {
            return Err(DecodeError::UnknownSection { code: None });
        }
        let Some(next) = MessageView::next_section(&self.prefix, 0, false)? else {
            return Ok(());
        };
        let Some((&constructor, length)) = self.prefix[next.value..].split_first() else {
            return Ok(());
        };

        next.section.follows(Some(Section::Data))?;
        self.is_footer = next.section == Section::Footer;
        if !self.is_footer && !matches!(constructor, BINARY8 | BINARY32) {
            return Err(DecodeError::Value {
                what: "data",
                fault: Fault::WrongType {
                    expected: "binary",
                    constructor,
                },
            });
        }

        let length_bytes = if is_wide(constructor) { 4 } else { 1 };
        if length.len() == length_bytes {
            self.remaining = length
                .iter()
                .fold(0, |sum, byte| sum << 8 | usize::from(*byte));
            self.prefix.clear();
        }
        Ok(())
    }

    /// Checks the end of the message.
    ///
    /// # Errors
    /// The last section is incomplete.
    pub fn finish(&self) -> Result<(), DecodeError> {
        if self.remaining == 0 && self.prefix.is_empty() {
            return Ok(());
        }
        Err(DecodeError::Value {
            what: "data",
            fault: Fault::Truncated {
                needed: self.remaining.max(1) as u64,
                left: 0,
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::{ValueWriter, put_binary, put_descriptor, put_symbolic_descriptor};
    use crate::message::{write_data, write_value};

    fn decode(encoded: &[u8], piece: usize) -> Result<Vec<u8>, DecodeError> {
        let mut decoder = DataDecoder::default();
        let mut body = Vec::new();
        for mut input in encoded.chunks(piece).map(Bytes::copy_from_slice) {
            while !input.is_empty() {
                body.extend(decoder.decode(&mut input, 7)?);
            }
        }
        decoder.finish().map(|()| body)
    }

    #[test]
    fn sections_are_joined_wherever_the_input_is_cut() {
        let mut encoded = Vec::new();
        write_data(&mut encoded, &[1; 300]);
        write_data(&mut encoded, &[]);
        put_symbolic_descriptor(&mut encoded, "amqp:data:binary");
        put_binary(&mut encoded, &[2; 3]);
        put_descriptor(&mut encoded, Section::Footer.code().into());
        ValueWriter::map(&mut encoded, |_| {});
        for piece in 1..40 {
            assert_eq!(
                decode(&encoded, piece),
                Ok([&[1; 300][..], &[2; 3]].concat())
            );
        }
        assert!(decode(&encoded[..100], 9).is_err() && decode(&encoded[..2], 9).is_err());
        write_value(&mut encoded, |out| put_binary(out, &[3]));
        assert!(decode(&encoded, 9).is_err());
    }
}
