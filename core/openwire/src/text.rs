//! Strings in Java's modified UTF-8, which encodes each UTF-16 unit separately and U+0000 in two
//! bytes.

use crate::Error;
use crate::wire::{Field, Nullable, Reader, write_sized};
use std::borrow::Cow;
use std::fmt;

/// A borrowed string, either from the wire or made from a `&str` with `into()`.
///
/// A field holds 65,535 encoded bytes. A longer string is cut when it is encoded, see
/// [`Text::fits_field`].
#[derive(Clone, Copy, Default, Eq)]
pub struct Text<'a>(&'a [u8]);

impl<'a> Text<'a> {
    /// Accepts modified and standard UTF-8. Clients in other languages than Java send either.
    ///
    /// # Errors
    /// [`Error::InvalidText`] if the bytes are neither.
    #[inline]
    pub fn from_bytes(bytes: &'a [u8]) -> Result<Self, Error> {
        let is_valid = bytes.is_ascii()
            || str::from_utf8(bytes).is_ok()
            || units(bytes).all(|unit| unit.is_some());
        if is_valid {
            Ok(Text(bytes))
        } else {
            Err(Error::InvalidText)
        }
    }

    /// Returns the bytes as they were given.
    pub fn as_bytes(self) -> &'a [u8] {
        self.0
    }

    /// Returns the string. An unpaired surrogate becomes U+FFFD.
    pub fn to_str(self) -> Cow<'a, str> {
        match str::from_utf8(self.0) {
            Ok(text) => Cow::Borrowed(text),
            Err(_) => char::decode_utf16(units(self.0).flatten())
                .map(|decoded| decoded.unwrap_or(char::REPLACEMENT_CHARACTER))
                .collect(),
        }
    }

    /// Returns whether a string field or a map key can hold all of the text.
    pub fn fits_field(self) -> bool {
        // In modified UTF-8, NUL grows from one byte to two, and a character of four bytes to six.
        let growth_at = |&byte: &u8| usize::from(byte == 0) + 2 * usize::from(byte >= 0xf0);
        let growth: usize = self.0.iter().map(growth_at).sum();

        self.0.len() + growth <= u16::MAX.into()
    }

    /// Appends the text behind a 32-bit length, which is the content of a text message.
    pub fn encode_long(self, out: &mut Vec<u8>) {
        write_sized(out, |out| self.encode_modified(out));
    }

    /// Appends the text behind a 16-bit length, as a map key.
    pub fn encode_short(self, out: &mut Vec<u8>) {
        self.write_value(out);
    }

    /// Appends the text in modified UTF-8, without a length.
    #[inline]
    pub fn encode_modified(self, out: &mut Vec<u8>) {
        // Only NUL and characters of four bytes differ between the two encodings.
        // Without an early exit, the compiler vectorizes the scan.
        let is_unchanged = self
            .0
            .iter()
            .fold(true, |same, byte| same & matches!(byte, 1..0xf0));
        if is_unchanged {
            out.extend_from_slice(self.0);
            return;
        }

        let continuation = |bits: u16| 0x80 | (bits & 0x3f) as u8;
        for unit in self.to_str().encode_utf16() {
            match unit {
                1..0x80 => out.push(unit as u8),
                0 | 0x80..0x800 => out.extend([0xc0 | (unit >> 6) as u8, continuation(unit)]),
                _ => out.extend([
                    0xe0 | (unit >> 12) as u8,
                    continuation(unit >> 6),
                    continuation(unit),
                ]),
            }
        }
    }
}

/// Decodes UTF-16 units as `DataInput.readUTF` does. `None` stands for an invalid byte.
fn units(mut bytes: &[u8]) -> impl Iterator<Item = Option<u16>> {
    let bits = |byte: u8, mask: u8| u16::from(byte & mask);
    std::iter::from_fn(move || {
        let (unit, length) = match *bytes {
            [] => return None,
            [a @ ..0x80, ..] => (Some(a.into()), 1),
            [a @ 0xc0..0xe0, b @ 0x80..0xc0, ..] => {
                let unit = (bits(a, 0x1f) << 6) | bits(b, 0x3f);
                (Some(unit), 2)
            }
            [a @ 0xe0..0xf0, b @ 0x80..0xc0, c @ 0x80..0xc0, ..] => {
                let unit = (bits(a, 0x0f) << 12) | (bits(b, 0x3f) << 6) | bits(c, 0x3f);
                (Some(unit), 3)
            }
            _ => (None, 1),
        };
        bytes = &bytes[length..];
        Some(unit)
    })
}

impl<'a> Nullable<'a> for Text<'a> {
    const NAME: &'static str = "string";

    #[inline]
    fn read_value(reader: &mut Reader<'a>) -> Result<Self, Error> {
        let length: u16 = reader.read()?;
        let text = Text::from_bytes(reader.take(length.into())?)?;

        // Standard UTF-8 can double in length when it is encoded again, and must still fit in a
        // field then.
        if length <= u16::MAX / 2 || text.fits_field() {
            Ok(text)
        } else {
            Err(Error::InvalidText)
        }
    }

    #[inline]
    fn write_value(&self, out: &mut Vec<u8>) {
        0u16.write(out);
        let start = out.len();
        self.encode_modified(out);

        // Truncate to what the length can state, but not before a continuation byte.
        let mut end = out.len().min(start + usize::from(u16::MAX));
        while matches!(out.get(end), Some(0x80..0xc0)) {
            end -= 1;
        }
        out.truncate(end);

        let length = (end - start) as u16;
        out[start - 2..start].copy_from_slice(&length.to_be_bytes());
    }
}

impl<'a> From<&'a str> for Text<'a> {
    fn from(text: &'a str) -> Self {
        Text(text.as_bytes())
    }
}

impl PartialEq for Text<'_> {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        if self.0 == other.0 {
            return true;
        }

        // Different bytes can be the same text in the two encodings, unless both are ASCII.
        let are_ascii = self.0.is_ascii() && other.0.is_ascii();
        !are_ascii && self.to_str() == other.to_str()
    }
}

impl PartialEq<&str> for Text<'_> {
    #[inline]
    fn eq(&self, other: &&str) -> bool {
        *self == Text::from(*other)
    }
}

impl fmt::Display for Text<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.to_str())
    }
}

impl fmt::Debug for Text<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.to_str(), f)
    }
}
