//! The typed values in properties, map messages and stream messages.

use crate::wire::{Field, Nullable, Reader, write_sized};
use crate::{Error, Text};

const NULL: u8 = 0;
const BOOLEAN: u8 = 1;
const BYTE: u8 = 2;
const CHAR: u8 = 3;
const SHORT: u8 = 4;
const INT: u8 = 5;
const LONG: u8 = 6;
const DOUBLE: u8 = 7;
const FLOAT: u8 = 8;
const STRING: u8 = 9;
const BYTES: u8 = 10;
const MAP: u8 = 11;
const LIST: u8 = 12;
const LONG_STRING: u8 = 13;

/// The length from which Java clients write a string with a 32-bit length.
const LONG_STRING_BYTES: usize = 8191;

/// A value with its Java type.
#[derive(Clone, Copy, Debug, PartialEq)]
#[expect(missing_docs, reason = "the variants are named after the Java types")]
pub enum Primitive<'a> {
    Null,
    Boolean(bool),
    Byte(i8),
    Char(u16),
    Short(i16),
    Int(i32),
    Long(i64),
    Double(f64),
    Float(f32),
    String(Text<'a>),
    Bytes(&'a [u8]),
    Map(Map<'a>),
    List(List<'a>),
}

impl<'a> Primitive<'a> {
    /// Returns the value of a byte, short, int or long.
    pub fn as_integer(self) -> Option<i64> {
        match self {
            Primitive::Byte(number) => Some(number.into()),
            Primitive::Short(number) => Some(number.into()),
            Primitive::Int(number) => Some(number.into()),
            Primitive::Long(number) => Some(number),
            _ => None,
        }
    }

    /// Returns the value of a string.
    pub fn as_text(self) -> Option<Text<'a>> {
        if let Primitive::String(text) = self {
            Some(text)
        } else {
            None
        }
    }

    /// Decodes the value at the start of `bytes`. Also returns its encoded length.
    ///
    /// # Errors
    /// Why the value is malformed or incomplete.
    pub fn decode_first(bytes: &'a [u8]) -> Result<(Self, usize), Error> {
        let mut reader = Reader::new(bytes);
        let value = Primitive::decode(&mut reader)?;
        let length = bytes.len() - reader.rest().len();
        Ok((value, length))
    }

    /// Appends a string value in standard UTF-8, which is how the Java client reads the values of
    /// an outermost map.
    ///
    /// That client writes them in modified UTF-8, which is all that the .NET and C++ clients read.
    pub fn encode_utf8(value: &str, out: &mut Vec<u8>) {
        if value.len() < LONG_STRING_BYTES {
            (value.len() as u16).write(tagged(out, STRING));
            out.extend_from_slice(value.as_bytes());
        } else {
            write_sized(tagged(out, LONG_STRING), |out| {
                out.extend_from_slice(value.as_bytes())
            });
        }
    }

    fn decode(reader: &mut Reader<'a>) -> Result<Self, Error> {
        Ok(match reader.read()? {
            NULL => Primitive::Null,
            BOOLEAN => Primitive::Boolean(reader.read()?),
            BYTE => Primitive::Byte(reader.read()?),
            CHAR => Primitive::Char(reader.read()?),
            SHORT => Primitive::Short(reader.read()?),
            INT => Primitive::Int(reader.read()?),
            LONG => Primitive::Long(reader.read()?),
            DOUBLE => Primitive::Double(reader.read()?),
            FLOAT => Primitive::Float(reader.read()?),
            STRING => Primitive::String(Text::read_value(reader)?),
            LONG_STRING => Primitive::String(Text::from_bytes(reader.sized()?)?),
            BYTES => Primitive::Bytes(reader.sized()?),
            MAP => Primitive::Map(Map::read(reader)?),
            LIST => {
                let count = reader.read()?;
                Primitive::List(List {
                    count,
                    bytes: reader.items(count, Primitive::skip)?,
                })
            }
            code => return Err(Error::UnknownCode("value type", code)),
        })
    }

    /// Validates one value and moves past it.
    fn skip(reader: &mut Reader<'a>) -> Result<(), Error> {
        Primitive::decode(reader).map(drop)
    }

    /// Appends the value with its type code. The content of a stream message is a series of these.
    pub fn encode(self, out: &mut Vec<u8>) {
        match self {
            Primitive::Null => out.push(NULL),
            Primitive::Boolean(value) => value.write(tagged(out, BOOLEAN)),
            Primitive::Byte(value) => value.write(tagged(out, BYTE)),
            Primitive::Char(value) => value.write(tagged(out, CHAR)),
            Primitive::Short(value) => value.write(tagged(out, SHORT)),
            Primitive::Int(value) => value.write(tagged(out, INT)),
            Primitive::Long(value) => value.write(tagged(out, LONG)),
            Primitive::Double(value) => value.write(tagged(out, DOUBLE)),
            Primitive::Float(value) => value.write(tagged(out, FLOAT)),
            Primitive::String(text) if text.as_bytes().len() < LONG_STRING_BYTES => {
                text.write_value(tagged(out, STRING));
            }
            Primitive::String(text) => text.encode_long(tagged(out, LONG_STRING)),
            Primitive::Bytes(bytes) => bytes.write_value(tagged(out, BYTES)),
            Primitive::Map(Map { count, bytes }) => {
                count.write(tagged(out, MAP));
                out.extend_from_slice(bytes);
            }
            Primitive::List(List { count, bytes }) => {
                count.write(tagged(out, LIST));
                out.extend_from_slice(bytes);
            }
        }
    }
}

/// The start of a value that may be too long to decode at once: its type, with its length in bytes
/// or items.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the variants are named after the Java types")]
pub enum ValueStart {
    String(u32),
    Bytes(u32),
    Map(u32),
    List(u32),
}

impl ValueStart {
    /// Decodes a type code and a 32-bit length, and advances `input` past them.
    ///
    /// # Errors
    /// [`Error::Truncated`] also for a value of another type, which is never long.
    pub fn decode(input: &mut &[u8]) -> Result<Self, Error> {
        let mut reader = Reader::new(input);
        let code: u8 = reader.read()?;
        let number: i32 = reader.read()?;
        *input = reader.rest();

        let length = u32::try_from(number).map_err(|_| Error::NegativeLength(number));
        match code {
            LONG_STRING => length.map(ValueStart::String),
            BYTES => length.map(ValueStart::Bytes),
            // A negative count is a null map, which reads as an empty one.
            MAP => Ok(ValueStart::Map(length.unwrap_or(0))),
            LIST => length.map(ValueStart::List),
            _ => Err(Error::Truncated),
        }
    }

    /// Returns the type code.
    pub fn code(self) -> u8 {
        match self {
            ValueStart::String(_) => LONG_STRING,
            ValueStart::Bytes(_) => BYTES,
            ValueStart::Map(_) => MAP,
            ValueStart::List(_) => LIST,
        }
    }
}

/// Appends a type code, and returns `out` for the value that follows it.
fn tagged(out: &mut Vec<u8>, code: u8) -> &mut Vec<u8> {
    out.push(code);
    out
}

/// A validated map from strings to values, which are decoded on demand.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Map<'a> {
    count: i32,
    bytes: &'a [u8],
}

impl<'a> Map<'a> {
    /// Decodes properties or the content of a map message. No bytes, or a null map, give an empty
    /// map.
    ///
    /// # Errors
    /// Why the map is malformed.
    #[inline]
    pub fn decode(bytes: &'a [u8]) -> Result<Self, Error> {
        if bytes.is_empty() {
            Ok(Map::default())
        } else {
            Map::read(&mut Reader::new(bytes))
        }
    }

    fn read(reader: &mut Reader<'a>) -> Result<Self, Error> {
        // A negative count is a null map.
        let count = reader.read::<i32>()?.max(0);
        let bytes = reader.items(count, |reader| {
            let _key = Text::read_value(reader)?;
            Primitive::skip(reader)
        })?;
        Ok(Map { count, bytes })
    }

    /// Returns whether the map has no entries.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Returns the entries in wire order.
    pub fn iter(&self) -> impl Iterator<Item = (Text<'a>, Primitive<'a>)> + use<'a> {
        let mut reader = Reader::new(self.bytes);
        (0..self.count).map_while(move |_| {
            let key = Text::read_value(&mut reader).ok()?;
            let value = Primitive::decode(&mut reader).ok()?;
            Some((key, value))
        })
    }

    /// Returns the value of a key. Of repeated keys the last one counts, as it does for a Java
    /// consumer.
    pub fn get(&self, key: &str) -> Option<Primitive<'a>> {
        self.iter()
            .filter(|(name, _)| *name == key)
            .last()
            .map(|(_, value)| value)
    }
}

/// Appends a map to a buffer. The map is complete after every call.
#[derive(Debug)]
pub struct MapWriter<'o> {
    out: &'o mut Vec<u8>,
    /// The offset in `out` of the map's count.
    start: usize,
    count: i32,
}

impl<'o> MapWriter<'o> {
    /// Appends an empty map.
    pub fn new(out: &'o mut Vec<u8>) -> Self {
        let start = out.len();
        0i32.write(out);
        MapWriter {
            out,
            start,
            count: 0,
        }
    }

    /// Adds an entry.
    pub fn put<'k>(&mut self, key: impl Into<Text<'k>>, value: Primitive<'_>) {
        value.encode(self.entry(key.into()));
    }

    /// Adds a string as [`Primitive::encode_utf8`] writes it.
    pub fn put_utf8<'k>(&mut self, key: impl Into<Text<'k>>, value: &str) {
        Primitive::encode_utf8(value, self.entry(key.into()));
    }

    /// Adds the entries of `map` whose keys pass `filter`. Their values keep their encoding.
    pub fn copy_from(&mut self, map: Map<'_>, filter: impl Fn(Text<'_>) -> bool) {
        let mut reader = Reader::new(map.bytes);
        while let Ok(key) = Text::read_value(&mut reader)
            && let Ok(value) = reader.items(1, Primitive::skip)
        {
            if filter(key) {
                self.entry(key).extend_from_slice(value);
            }
        }
    }

    /// Counts a new entry and writes its key. Returns the buffer to which its value must be
    /// appended.
    fn entry(&mut self, key: Text<'_>) -> &mut Vec<u8> {
        self.count += 1;
        self.out[self.start..][..4].copy_from_slice(&self.count.to_be_bytes());
        key.write_value(self.out);
        self.out
    }
}

/// A validated series of values, which are decoded on demand.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct List<'a> {
    count: i32,
    bytes: &'a [u8],
}

impl<'a> List<'a> {
    /// Decodes values up to the end of `bytes`, as in the content of a stream message.
    ///
    /// # Errors
    /// Why a value is malformed.
    pub fn decode(bytes: &'a [u8]) -> Result<Self, Error> {
        let mut reader = Reader::new(bytes);
        let mut count = 0;
        while !reader.rest().is_empty() {
            reader.items(1, Primitive::skip)?;
            count += 1;
        }
        Ok(List { count, bytes })
    }

    /// Returns the values in order.
    pub fn iter(&self) -> impl Iterator<Item = Primitive<'a>> + use<'a> {
        let mut reader = Reader::new(self.bytes);
        (0..self.count).map_while(move |_| Primitive::decode(&mut reader).ok())
    }
}
