//! Field tables. They stay encoded, and are checked once when they are decoded.

use crate::Error;
use crate::field::Field;

/// How deep tables and arrays may be nested.
pub const MAX_DEPTH: usize = 32;

/// Encoded entries, as [`Value::put_entry`] writes them. Iteration ends at the first malformed one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Table<'a>(pub &'a [u8]);

/// Encoded values, as [`Value::put`] writes them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Array<'a>(pub &'a [u8]);

/// Generates [`Value`] and its codec from one row per simple type: the tag on the wire, the variant
/// and its content.
macro_rules! values {
    ($($(#[$doc:meta])* $tag:literal $name:ident($type:ty),)*) => {
        /// A value in a table or an array.
        #[derive(Clone, Copy, Debug, PartialEq)]
        #[expect(missing_docs, reason = "the variants are named after their types")]
        pub enum Value<'a> {
            $($(#[$doc])* $name($type),)*
            /// The number of decimal places, and the digits.
            Decimal(u8, u32),
            Table(Table<'a>),
            Array(Array<'a>),
            Void,
        }

        impl<'a> Value<'a> {
            /// Reads one value, without validating the content of a table or an array.
            fn read(input: &mut &'a [u8]) -> Result<Value<'a>, Error> {
                Ok(match u8::read(input)? {
                    $($tag => Value::$name(Field::read(input)?),)*
                    b'L' => Value::I64(Field::read(input)?),
                    b'D' => Value::Decimal(Field::read(input)?, Field::read(input)?),
                    b'F' => Value::Table(Table(Field::read(input)?)),
                    b'A' => Value::Array(Array(Field::read(input)?)),
                    b'V' => Value::Void,
                    tag => return Err(Error::FieldType(tag)),
                })
            }

            /// Appends the value to an array.
            pub fn put(self, out: &mut Vec<u8>) {
                match self {
                    $(Value::$name(value) => put_tagged($tag, &value, out),)*
                    Value::Decimal(places, digits) => {
                        put_tagged(b'D', &places, out);
                        digits.write(out);
                    }
                    Value::Table(table) => put_tagged(b'F', &table.0, out),
                    Value::Array(array) => put_tagged(b'A', &array.0, out),
                    Value::Void => out.push(b'V'),
                }
            }
        }
    };
}

values! {
    b't' Bool(bool),
    b'b' I8(i8),
    b'B' U8(u8),
    b's' I16(i16),
    b'u' U16(u16),
    b'I' I32(i32),
    b'i' U32(u32),
    b'l' I64(i64),
    b'f' F32(f32),
    b'd' F64(f64),
    /// Seconds since 1970.
    b'T' Timestamp(u64),
    /// A long string, which need not be UTF-8.
    b'S' String(&'a [u8]),
    b'x' Bytes(&'a [u8]),
}

fn put_tagged<'a>(tag: u8, value: &impl Field<'a>, out: &mut Vec<u8>) {
    out.push(tag);
    value.write(out);
}

impl<'a> From<&'a str> for Value<'a> {
    fn from(text: &'a str) -> Value<'a> {
        Value::String(text.as_bytes())
    }
}

impl<'a> Value<'a> {
    /// Appends the value to a table.
    pub fn put_entry(self, name: &str, out: &mut Vec<u8>) {
        name.write(out);
        self.put(out);
    }

    /// Returns a string that is UTF-8.
    pub fn as_text(self) -> Option<&'a str> {
        if let Value::String(bytes) = self {
            str::from_utf8(bytes).ok()
        } else {
            None
        }
    }

    /// Returns an integer of any width.
    pub fn as_integer(self) -> Option<i64> {
        Some(match self {
            Value::I8(number) => number.into(),
            Value::U8(number) => number.into(),
            Value::I16(number) => number.into(),
            Value::U16(number) => number.into(),
            Value::I32(number) => number.into(),
            Value::U32(number) => number.into(),
            Value::I64(number) => number,
            _ => return None,
        })
    }

    /// Returns the values of an array. Anything else has none.
    pub fn items(self) -> impl Iterator<Item = Value<'a>> {
        let mut rest = if let Value::Array(array) = self {
            array.0
        } else {
            &[]
        };
        std::iter::from_fn(move || Value::read(&mut rest).ok())
    }

    /// Validates the content of a table or an array, which may nest `levels_left` deep, counting
    /// itself.
    fn check(self, levels_left: usize) -> Result<(), Error> {
        let (Value::Table(Table(mut rest)) | Value::Array(Array(mut rest))) = self else {
            return Ok(());
        };
        let levels_left = levels_left.checked_sub(1).ok_or(Error::Depth)?;

        while !rest.is_empty() {
            if let Value::Table(_) = self {
                let _name = <&str>::read(&mut rest)?;
            }
            Value::read(&mut rest)?.check(levels_left)?;
        }
        Ok(())
    }
}

impl<'a> Table<'a> {
    /// Returns the entries in their order.
    pub fn iter(mut self) -> impl Iterator<Item = (&'a str, Value<'a>)> {
        std::iter::from_fn(move || {
            let name = Field::read(&mut self.0).ok()?;
            let value = Value::read(&mut self.0).ok()?;
            Some((name, value))
        })
    }

    /// Returns the first value with this name.
    pub fn get(self, name: &str) -> Option<Value<'a>> {
        self.iter()
            .find(|(key, _)| *key == name)
            .map(|(_, value)| value)
    }

    /// Returns the bytes of a table with these entries.
    pub fn encode(entries: impl IntoIterator<Item = (&'a str, Value<'a>)>) -> Vec<u8> {
        let mut out = Vec::new();
        for (name, value) in entries {
            value.put_entry(name, &mut out);
        }
        out
    }
}

impl<'a> Field<'a> for Table<'a> {
    fn read(input: &mut &'a [u8]) -> Result<Self, Error> {
        let table = Table(Field::read(input)?);
        Value::Table(table).check(MAX_DEPTH)?;
        Ok(table)
    }

    fn write(&self, out: &mut Vec<u8>) {
        self.0.write(out);
    }
}
