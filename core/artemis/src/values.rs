//! Typed values, and the maps of them that are properties and the bodies of map messages.

use crate::{Error, Text, Wire, put_text};

/// Generates [`Value`] and its codec from each type's code, variant and content.
macro_rules! values {
    ($($code:literal $name:ident($type:ty)),*) => {
        /// The value of a property, or an item of a map or stream message.
        #[derive(Clone, Copy, Debug, PartialEq)]
        pub enum Value<'a> {
            /// Java's `null`.
            Null,
            $(#[doc = concat!("The type with the code ", $code, ".")] $name($type)),*
        }

        impl<'a> Wire<'a> for Value<'a> {
            fn get(input: &mut &'a [u8]) -> Result<Self, Error> {
                match u8::get(input)? {
                    0 => Ok(Value::Null),
                    $($code => Wire::get(input).map(Value::$name),)*
                    code => Err(Error::UnknownType(code)),
                }
            }

            fn put(&self, out: &mut Vec<u8>) {
                match self {
                    Value::Null => out.push(0),
                    $(Value::$name(value) => {
                        out.push($code);
                        value.put(out);
                    })*
                }
            }
        }
    };
}
values!(
    2 Boolean(bool), 3 Byte(i8), 4 Bytes(&'a [u8]), 5 Short(i16), 6 Int(i32), 7 Long(i64), 8 Float(f32), 9 Double(f64),
    10 Text(Text<'a>), 11 Char(u16)
);

impl<'a> Value<'a> {
    /// The type code of a string. In a stream message, an `Option<String>` follows it.
    pub const TEXT: u8 = 10;
    /// The type code of bytes.
    pub const BYTES: u8 = 4;

    /// Returns the value if it is a string.
    pub fn as_text(self) -> Option<Text<'a>> {
        if let Value::Text(text) = self {
            Some(text)
        } else {
            None
        }
    }

    /// Returns an integer, or the one that a string spells.
    pub fn as_integer(self) -> Option<i64> {
        match self {
            Value::Byte(number) => Some(number.into()),
            Value::Short(number) => Some(number.into()),
            Value::Int(number) => Some(number.into()),
            Value::Long(number) => Some(number),
            _ => self.as_text()?.to_string().trim().parse().ok(),
        }
    }
}

/// An encoded map that is known to be well-formed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Properties<'a> {
    count: u32,
    entries: &'a [u8],
}

impl<'a> Properties<'a> {
    /// Returns the entries in their order on the wire.
    pub fn iter(self) -> impl Iterator<Item = (Text<'a>, Value<'a>)> {
        let mut rest = self.entries;
        std::iter::from_fn(move || {
            let name = Text::get(&mut rest).ok()?;
            let value = Value::get(&mut rest).ok()?;
            Some((name, value))
        })
    }

    /// Returns the value under an ASCII name.
    pub fn find(self, name: &str) -> Option<Value<'a>> {
        self.iter()
            .find(|(key, _)| key.is(name))
            .map(|(_, value)| value)
    }
}

impl<'a> Wire<'a> for Properties<'a> {
    fn get(input: &mut &'a [u8]) -> Result<Self, Error> {
        let count = Option::<u32>::get(input)?.unwrap_or(0);

        // Decoding each entry validates it and finds the end of the map.
        let start = *input;
        for _ in 0..count {
            Text::get(input)?;
            Value::get(input)?;
        }

        let length = start.len() - input.len();
        Ok(Properties {
            count,
            entries: &start[..length],
        })
    }

    fn put(&self, out: &mut Vec<u8>) {
        // An empty map is encoded as an absent one.
        let count = if self.count > 0 {
            Some(self.count)
        } else {
            None
        };
        count.put(out);
        out.extend_from_slice(self.entries);
    }
}

/// Builds [`Properties`] in a buffer.
pub struct PropertyWriter<'a> {
    count: u32,
    buffer: &'a mut Vec<u8>,
}

impl<'a> PropertyWriter<'a> {
    /// Starts an empty map, discarding what `buffer` holds.
    pub fn new(buffer: &'a mut Vec<u8>) -> PropertyWriter<'a> {
        buffer.clear();
        PropertyWriter { count: 0, buffer }
    }

    /// Writes the name of a new entry, and returns the buffer to which its value must be appended.
    fn entry(&mut self, name: &str) -> &mut Vec<u8> {
        self.count += 1;
        put_text(self.buffer, &[name]);
        self.buffer
    }

    /// Adds an entry.
    pub fn put(&mut self, name: &str, value: Value<'_>) {
        value.put(self.entry(name));
    }

    /// Adds the concatenation of `parts` as a string.
    pub fn put_text(&mut self, name: &str, parts: &[&str]) {
        self.entry(name).push(Value::TEXT);
        put_text(self.buffer, parts);
    }

    /// Returns the map.
    pub fn finish(self) -> Properties<'a> {
        Properties {
            count: self.count,
            entries: self.buffer,
        }
    }
}
