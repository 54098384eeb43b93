//! The types of method arguments and properties.

use crate::Error;

/// A type with an AMQP 0-9-1 encoding. `read` advances its input, and `write` appends to its
/// output.
pub(crate) trait Field<'a>: Sized {
    fn read(input: &mut &'a [u8]) -> Result<Self, Error>;
    fn write(&self, out: &mut Vec<u8>);
}

macro_rules! numbers {
    ($($type:ty)*) => {$(
        impl Field<'_> for $type {
            #[inline]
            fn read(input: &mut &[u8]) -> Result<Self, Error> {
                let (bytes, rest) = input.split_first_chunk().ok_or(Error::Length)?;
                *input = rest;
                Ok(Self::from_be_bytes(*bytes))
            }

            #[inline]
            fn write(&self, out: &mut Vec<u8>) {
                out.extend_from_slice(&self.to_be_bytes());
            }
        }
    )*};
}

numbers!(u8 i8 u16 i16 u32 i32 u64 i64 f32 f64);

/// Reads a short string: one byte of length, then that many bytes.
#[inline]
pub(crate) fn read_short<'a>(input: &mut &'a [u8]) -> Result<&'a [u8], Error> {
    let length = u8::read(input)?.into();
    input.split_off(..length).ok_or(Error::Length)
}

/// Writes a short string, truncated to 255 bytes.
#[inline]
pub(crate) fn write_short(bytes: &[u8], out: &mut Vec<u8>) {
    let length = u8::try_from(bytes.len()).unwrap_or(u8::MAX);
    out.push(length);
    out.extend_from_slice(&bytes[..length.into()]);
}

/// A short string.
impl<'a> Field<'a> for &'a str {
    fn read(input: &mut &'a [u8]) -> Result<Self, Error> {
        str::from_utf8(read_short(input)?).map_err(|_| Error::Text)
    }

    fn write(&self, out: &mut Vec<u8>) {
        // Truncate between characters, so that the result is still UTF-8.
        let length = self.floor_char_boundary(u8::MAX.into());
        write_short(&self.as_bytes()[..length], out);
    }
}

/// A long string.
impl<'a> Field<'a> for &'a [u8] {
    fn read(input: &mut &'a [u8]) -> Result<Self, Error> {
        let length = u32::read(input)? as usize;
        input.split_off(..length).ok_or(Error::Length)
    }

    fn write(&self, out: &mut Vec<u8>) {
        (self.len() as u32).write(out);
        out.extend_from_slice(self);
    }
}

/// A boolean in a table, where it takes a whole byte. The flags of a method are packed into bits
/// instead.
impl Field<'_> for bool {
    fn read(input: &mut &[u8]) -> Result<bool, Error> {
        Ok(u8::read(input)? != 0)
    }

    fn write(&self, out: &mut Vec<u8>) {
        out.push((*self).into());
    }
}
