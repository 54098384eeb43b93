//! The encodings of single fields.

use std::fmt;

/// Why input cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The input ends inside a field.
    #[error("the packet ends inside a field")]
    Truncated,
    /// A frame exceeds the caller's limit.
    #[error("a packet must have at most {limit} bytes, got {length}")]
    TooLarge {
        /// The stated length.
        length: usize,
        /// The caller's limit.
        limit: usize,
    },
    /// A list exceeds the codec's limit.
    #[error("a list must have at most {MAX_ITEMS} items, got {0}")]
    TooMany(u32),
    /// A string is not in the encoding that its length calls for.
    #[error("a string is malformed")]
    InvalidText,
    /// A value has an unknown type code.
    #[error("there is no value type {0}")]
    UnknownType(u8),
}

/// Maximum items in a list.
const MAX_ITEMS: u32 = 1 << 16;

/// A field with an encoding.
pub trait Wire<'a>: Sized {
    /// Decodes the field, and advances `input`.
    ///
    /// # Errors
    /// The input is malformed.
    fn get(input: &mut &'a [u8]) -> Result<Self, Error>;

    /// Appends the field.
    fn put(&self, out: &mut Vec<u8>);
}

/// Takes `length` bytes off the front of `input`.
#[inline]
pub(crate) fn take<'a>(input: &mut &'a [u8], length: usize) -> Result<&'a [u8], Error> {
    input.split_off(..length).ok_or(Error::Truncated)
}

/// Appends a 32-bit length and then the output of `write`. Returns the size of both together.
#[inline]
pub(crate) fn put_sized(out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) -> usize {
    let start = out.len();
    0u32.put(out);
    write(out);

    let size = out.len() - start;
    out[start..start + 4].copy_from_slice(&(size as u32 - 4).to_be_bytes());
    size
}

macro_rules! numbers {
    ($($type:ty),*) => {$(
        impl Wire<'_> for $type {
            #[inline]
            fn get(input: &mut &[u8]) -> Result<Self, Error> {
                let (bytes, rest) = input.split_first_chunk().ok_or(Error::Truncated)?;
                *input = rest;
                Ok(<$type>::from_be_bytes(*bytes))
            }

            #[inline]
            fn put(&self, out: &mut Vec<u8>) {
                out.extend_from_slice(&self.to_be_bytes());
            }
        }
    )*};
}
numbers!(u8, i8, u16, i16, u32, i32, i64, u128, f32, f64);

impl Wire<'_> for bool {
    #[inline]
    fn get(input: &mut &[u8]) -> Result<Self, Error> {
        Ok(u8::get(input)? != 0)
    }

    #[inline]
    fn put(&self, out: &mut Vec<u8>) {
        out.push((*self).into());
    }
}

impl<'a> Wire<'a> for &'a [u8] {
    #[inline]
    fn get(input: &mut &'a [u8]) -> Result<Self, Error> {
        let length = u32::get(input)?;
        take(input, length as usize)
    }

    #[inline]
    fn put(&self, out: &mut Vec<u8>) {
        put_sized(out, |out| out.extend_from_slice(self));
    }
}

impl<'a, T: Wire<'a>> Wire<'a> for Option<T> {
    fn get(input: &mut &'a [u8]) -> Result<Self, Error> {
        let is_present = bool::get(input)?;
        if is_present {
            T::get(input).map(Some)
        } else {
            Ok(None)
        }
    }

    fn put(&self, out: &mut Vec<u8>) {
        self.is_some().put(out);
        if let Some(value) = self {
            value.put(out);
        }
    }
}

/// Reads the number of items in a list.
fn item_count(input: &mut &[u8]) -> Result<u32, Error> {
    let count = u32::get(input)?;
    if count > MAX_ITEMS {
        return Err(Error::TooMany(count));
    }
    Ok(count)
}

impl<'a, T: Wire<'a>> Wire<'a> for Vec<T> {
    fn get(input: &mut &'a [u8]) -> Result<Self, Error> {
        let count = item_count(input)?;
        (0..count).map(|_| T::get(input)).collect()
    }

    fn put(&self, out: &mut Vec<u8>) {
        (self.len() as u32).put(out);
        for item in self {
            item.put(out);
        }
    }
}

/// A last field that the sender may leave out.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Trailing<T>(pub Option<T>);

impl<'a, T: Wire<'a>> Wire<'a> for Trailing<T> {
    fn get(input: &mut &'a [u8]) -> Result<Self, Error> {
        if input.is_empty() {
            return Ok(Trailing(None));
        }

        Ok(Trailing(Some(T::get(input)?)))
    }

    fn put(&self, out: &mut Vec<u8>) {
        if let Some(value) = &self.0 {
            value.put(out);
        }
    }
}

/// A `SimpleString`: UTF-16 with the low byte first. An unpaired surrogate reads as U+FFFD.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct Text<'a>(&'a [[u8; 2]]);

impl<'a> Text<'a> {
    /// Encodes `text` into `buffer`.
    pub fn new(text: &str, buffer: &'a mut Vec<u8>) -> Text<'a> {
        buffer.clear();
        Text::encode(text, buffer);
        Text(buffer.as_chunks().0)
    }

    /// Returns the text that consists of these code units, unless the last one is incomplete.
    #[inline]
    pub fn from_units(bytes: &'a [u8]) -> Option<Text<'a>> {
        let (units, rest) = bytes.as_chunks();
        rest.is_empty().then_some(Text(units))
    }

    /// Appends the code units of `text`, without a length.
    pub fn encode(text: &str, out: &mut Vec<u8>) {
        if !text.is_ascii() {
            out.extend(text.encode_utf16().flat_map(u16::to_le_bytes));
            return;
        }

        // Fast path: each ASCII byte is one code unit.
        let start = out.len();
        out.resize(start + 2 * text.len(), 0);
        let (units, _) = out[start..].as_chunks_mut();
        for (unit, byte) in units.iter_mut().zip(text.bytes()) {
            *unit = [byte, 0];
        }
    }

    fn units(self) -> impl Iterator<Item = u16> + 'a {
        self.0.iter().map(|unit| u16::from_le_bytes(*unit))
    }

    /// Returns the number of code units.
    pub fn count_units(self) -> usize {
        self.0.len()
    }

    /// Returns whether this is the ASCII string `name`.
    #[inline]
    pub fn is(self, name: &str) -> bool {
        self.0.len() == name.len() && self.units().eq(name.bytes().map(u16::from))
    }

    /// Appends the text as UTF-8. Returns false if a surrogate was replaced.
    pub fn append_to(self, out: &mut Vec<u8>) -> bool {
        let is_ascii = self.units().fold(0, |bits, unit| bits | unit) < 0x80;
        if is_ascii {
            out.extend(self.0.iter().map(|unit| unit[0]));
            return true;
        }

        let mut is_exact = true;
        for decoded in char::decode_utf16(self.units()) {
            is_exact &= decoded.is_ok();
            let character = decoded.unwrap_or(char::REPLACEMENT_CHARACTER);
            out.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
        }
        is_exact
    }

    /// Decodes the text into `buffer`.
    pub fn read(self, buffer: &mut Vec<u8>) -> &str {
        buffer.clear();
        self.append_to(buffer);
        str::from_utf8(buffer).unwrap_or_default()
    }
}

impl fmt::Display for Text<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.read(&mut Vec::new()))
    }
}

impl fmt::Debug for Text<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.to_string())
    }
}

impl<'a> Wire<'a> for Text<'a> {
    #[inline]
    fn get(input: &mut &'a [u8]) -> Result<Self, Error> {
        Text::from_units(Wire::get(input)?).ok_or(Error::InvalidText)
    }

    #[inline]
    fn put(&self, out: &mut Vec<u8>) {
        self.0.as_flattened().put(out);
    }
}

/// Appends the concatenation of `parts` as a [`Text`].
pub fn put_text(out: &mut Vec<u8>, parts: &[&str]) {
    put_sized(out, |out| {
        for part in parts {
            Text::encode(part, out);
        }
    });
}

/// The number of code units from which a `String` is encoded as modified UTF-8.
const MODIFIED_UTF8_FROM: u32 = 9;
/// The number of code units from which a `String` is encoded as a [`Text`].
const TEXT_FROM: u32 = 0xfff;

/// A Java `String`: its number of UTF-16 code units, then one of three encodings that depends on
/// that number.
///
/// A short string is its code units with the high byte first, a medium one is modified UTF-8, and a
/// long one is a [`Text`].
impl Wire<'_> for String {
    fn get(input: &mut &[u8]) -> Result<Self, Error> {
        let count = u32::get(input)?;
        let units: Vec<u16> = match count {
            ..MODIFIED_UTF8_FROM => (0..count)
                .map(|_| u16::get(input))
                .collect::<Result<_, _>>()?,
            MODIFIED_UTF8_FROM..TEXT_FROM => get_modified_utf8(input)?,
            _ => Text::get(input)?.units().collect(),
        };

        String::from_utf16(&units).map_err(|_| Error::InvalidText)
    }

    fn put(&self, out: &mut Vec<u8>) {
        let count = self.encode_utf16().count() as u32;
        count.put(out);

        match count {
            ..MODIFIED_UTF8_FROM => self.encode_utf16().for_each(|unit| unit.put(out)),
            MODIFIED_UTF8_FROM..TEXT_FROM => put_modified_utf8(self, out),
            _ => put_text(out, &[self]),
        }
    }
}

/// Appends a 16-bit length and Java's modified UTF-8, which encodes each surrogate separately and
/// NUL as two bytes.
fn put_modified_utf8(text: &str, out: &mut Vec<u8>) {
    let mut bytes = Vec::new();
    for unit in text.encode_utf16() {
        let continuation = |shift: u32| 0x80 | ((unit >> shift) as u8 & 0x3f);
        match unit {
            1..0x80 => bytes.push(unit as u8),
            0x800.. => bytes.extend([0xe0 | (unit >> 12) as u8, continuation(6), continuation(0)]),
            _ => bytes.extend([0xc0 | (unit >> 6) as u8, continuation(0)]),
        }
    }

    (bytes.len() as u16).put(out);
    out.extend(bytes);
}

/// Reads what [`put_modified_utf8`] writes, as UTF-16 code units.
fn get_modified_utf8(input: &mut &[u8]) -> Result<Vec<u16>, Error> {
    let length = u16::get(input)?;
    let mut bytes = take(input, length.into())?;

    let mut units = Vec::new();
    while !bytes.is_empty() {
        units.push(get_modified_unit(&mut bytes)?);
    }
    Ok(units)
}

/// Reads one code unit, which takes one to three bytes.
fn get_modified_unit(input: &mut &[u8]) -> Result<u16, Error> {
    let (high_bits, continuation_bytes) = match u8::get(input)? {
        byte @ ..0x80 => (byte, 0),
        byte @ 0xc0..0xe0 => (byte & 0x1f, 1),
        byte @ 0xe0..0xf0 => (byte & 0x0f, 2),
        _ => return Err(Error::InvalidText),
    };

    let mut unit = u16::from(high_bits);
    for byte in take(input, continuation_bytes)? {
        unit = (unit << 6) | u16::from(byte & 0x3f);
    }
    Ok(unit)
}

/// Defines structs whose encoding is that of their fields in order.
macro_rules! records {
    ($($(#[$doc:meta])* $name:ident $(<$life:lifetime>)? { $($(#[$note:meta])* $field:ident: $type:ty),* $(,)? })*) => {$(
        $(#[$doc])*
        #[derive(Clone, Debug, Default, PartialEq)]
        pub struct $name $(<$life>)? {
            $(#[doc = concat!("The field `", stringify!($field), "`.")] $(#[$note])* pub $field: $type),*
        }

        impl<'a> Wire<'a> for $name $(<$life>)? {
            #[inline]
            fn get(input: &mut &'a [u8]) -> Result<Self, Error> {
                Ok($name { $($field: Wire::get(input)?),* })
            }

            #[inline]
            fn put(&self, out: &mut Vec<u8>) {
                $(self.$field.put(out);)*
            }
        }
    )*};
}
pub(crate) use records;
