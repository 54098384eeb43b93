//! Owned AMQP values, for properties, annotations, ids and structured bodies.

use crate::{Error, ErrorKind, Result};
use packhorse_client_core::codec::{self, Data, Descriptor, ValueWriter};

/// An AMQP value. It converts from and to the matching Rust types, and an integer to any type that
/// holds it.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum Value {
    /// `null`
    Null,
    /// `boolean`
    Bool(bool),
    /// `ubyte`
    U8(u8),
    /// `ushort`
    U16(u16),
    /// `uint`
    U32(u32),
    /// `ulong`
    U64(u64),
    /// `byte`
    I8(i8),
    /// `short`
    I16(i16),
    /// `int`
    I32(i32),
    /// `long`
    I64(i64),
    /// `float`
    F32(f32),
    /// `double`
    F64(f64),
    /// `decimal32`, in IEEE 754 encoding
    Decimal32([u8; 4]),
    /// `decimal64`, in IEEE 754 encoding
    Decimal64([u8; 8]),
    /// `decimal128`, in IEEE 754 encoding
    Decimal128([u8; 16]),
    /// `char`
    Char(char),
    /// `timestamp`, in milliseconds since the Unix epoch
    Timestamp(i64),
    /// `uuid`
    Uuid([u8; 16]),
    /// `binary`
    Binary(Vec<u8>),
    /// `string`
    String(String),
    /// `symbol`. Text that is not ASCII is sent as a string.
    Symbol(String),
    /// `list`. A received `array` is also read as this.
    List(Vec<Value>),
    /// `map`, in wire order
    Map(Vec<(Value, Value)>),
    /// A descriptor, which is a `ulong` or a `symbol`, and the value that it describes
    Described(Box<(Value, Value)>),
}

/// Implements the codec, given the variants that are plain copies of those of [`Data`].
macro_rules! codec {
    ($($variant:ident $data:ident $put:ident,)*) => {
        impl Value {
            pub(crate) fn decode(data: Data<'_>) -> Value {
                let decode = |value: codec::Value<'_>| Value::decode(value.data());
                match data {
                    $(Data::$data(value) => Value::$variant(value),)*
                    Data::Null => Value::Null,
                    Data::Binary(bytes) => Value::Binary(bytes.into()),
                    Data::String(text) => Value::String(text.into()),
                    Data::Symbol(text) => Value::Symbol(text.into()),
                    Data::List(list) => Value::List(list.iter().map(decode).collect()),
                    Data::Array(array) => Value::List(array.iter().map(Value::decode).collect()),
                    Data::Map(map) => {
                        let entries = map.iter().map(|(key, value)| (decode(key), decode(value)));
                        Value::Map(entries.collect())
                    }
                    Data::Described(Descriptor::Code(code), value) => {
                        Value::Described((code.into(), decode(value)).into())
                    }
                    Data::Described(Descriptor::Symbol(name), value) => {
                        Value::Described((Value::Symbol(name.into()), decode(value)).into())
                    }
                }
            }

            pub(crate) fn encode(&self, out: &mut Vec<u8>) {
                match self {
                    $(Value::$variant(value) => codec::$put(out, *value),)*
                    Value::Null => codec::put_null(out),
                    Value::Binary(bytes) => codec::put_binary(out, bytes),
                    Value::Symbol(text) if text.is_ascii() => codec::put_symbol(out, text),
                    Value::String(text) | Value::Symbol(text) => codec::put_string(out, text),
                    Value::List(items) => ValueWriter::list(out, |list| {
                        for item in items {
                            item.encode(list.next());
                        }
                    }),
                    Value::Map(entries) => ValueWriter::map(out, |map| {
                        for (key, value) in entries {
                            key.encode(map.next());
                            value.encode(map.next());
                        }
                    }),
                    Value::Described(described) => {
                        let (descriptor, value) = &**described;
                        out.push(DESCRIBED);
                        descriptor.encode(out);
                        value.encode(out);
                    }
                }
            }
        }
    };
}

/// The constructor of a described value.
const DESCRIBED: u8 = 0;

codec! {
    Bool Boolean put_boolean,
    Char Char put_char,
    Timestamp Timestamp put_timestamp,
    Uuid Uuid put_uuid,
    U8 Ubyte put_ubyte,
    U16 Ushort put_ushort,
    U32 Uint put_uint,
    U64 Ulong put_ulong,
    I8 Byte put_byte,
    I16 Short put_short,
    I32 Int put_int,
    I64 Long put_long,
    F32 Float put_float,
    F64 Double put_double,
    Decimal32 Decimal32 put_decimal32,
    Decimal64 Decimal64 put_decimal64,
    Decimal128 Decimal128 put_decimal128,
}

impl Value {
    /// Returns the text of a string or a symbol.
    pub fn as_str(&self) -> Option<&str> {
        if let Value::String(text) | Value::Symbol(text) = self {
            Some(text)
        } else {
            None
        }
    }

    fn as_integer(&self) -> Option<i128> {
        Some(match *self {
            Value::U8(number) => number.into(),
            Value::U16(number) => number.into(),
            Value::U32(number) => number.into(),
            Value::U64(number) => number.into(),
            Value::I8(number) => number.into(),
            Value::I16(number) => number.into(),
            Value::I32(number) => number.into(),
            Value::I64(number) => number.into(),
            _ => return None,
        })
    }

    fn mismatch(&self, expected: &str) -> Error {
        Error::new(
            ErrorKind::Decode,
            format!("expected {expected}, got {self:?}"),
        )
    }
}

macro_rules! from {
    ($target:ident: $($source:ty => $variant:ident),*) => {$(
        impl From<$source> for $target {
            fn from(value: $source) -> $target {
                $target::$variant(value.into())
            }
        }
    )*};
}

macro_rules! try_into {
    (integers $($target:ty),*) => {$(
        impl TryFrom<Value> for $target {
            type Error = Error;

            fn try_from(value: Value) -> Result<$target> {
                let converted = value.as_integer().and_then(|number| number.try_into().ok());
                converted.ok_or_else(|| value.mismatch(stringify!($target)))
            }
        }
    )*};
    ($($target:ty: $($variant:ident)|+),*) => {$(
        impl TryFrom<Value> for $target {
            type Error = Error;

            fn try_from(value: Value) -> Result<$target> {
                match value {
                    $(Value::$variant(inner) => Ok(inner.into()),)+
                    other => Err(other.mismatch(stringify!($target))),
                }
            }
        }
    )*};
}

from!(Value: u8 => U8, u16 => U16, u32 => U32, u64 => U64, i8 => I8, i16 => I16, i32 => I32, i64 => I64);
from!(Value: bool => Bool, f32 => F32, f64 => F64, char => Char, Vec<Value> => List);
from!(Value: &str => String, &String => String, String => String, &[u8] => Binary, Vec<u8> => Binary);
try_into!(integers u8, u16, u32, u64, usize, i8, i16, i32, i64);
try_into!(bool: Bool, f32: F32, f64: F32 | F64, char: Char, String: String | Symbol, Vec<u8>: Binary);

/// A message id or correlation id.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum MessageId {
    /// `ulong`
    U64(u64),
    /// `uuid`
    Uuid([u8; 16]),
    /// `binary`
    Binary(Vec<u8>),
    /// `string`
    String(String),
}

from!(MessageId: u64 => U64, [u8; 16] => Uuid, Vec<u8> => Binary, &str => String, String => String);

impl MessageId {
    pub(crate) fn from_wire(id: codec::MessageId<'_>) -> MessageId {
        match id {
            codec::MessageId::Ulong(number) => number.into(),
            codec::MessageId::Uuid(bytes) => bytes.into(),
            codec::MessageId::Binary(bytes) => bytes.to_vec().into(),
            codec::MessageId::String(text) => text.into(),
        }
    }

    pub(crate) fn to_wire(&self) -> codec::MessageId<'_> {
        match self {
            MessageId::U64(number) => codec::MessageId::Ulong(*number),
            MessageId::Uuid(bytes) => codec::MessageId::Uuid(*bytes),
            MessageId::Binary(bytes) => codec::MessageId::Binary(bytes),
            MessageId::String(text) => codec::MessageId::String(text),
        }
    }
}
