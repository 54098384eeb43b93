//! Converts single values between the type systems of OpenWire and AMQP 1.0.

use crate::amqp10::uuid;
use packhorse_amqp10::codec::{self, Data, ValueWriter};
use packhorse_openwire::{MapWriter, Primitive, Text};
use std::borrow::Cow;

/// The encoding in which a client reads the strings of properties and map messages. The two differ
/// in U+0000 and in characters beyond U+FFFF.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Strings {
    /// What the protocol specifies. The .NET client throws an exception on anything else.
    #[default]
    Modified,
    /// The Java client decodes these strings lazily, as standard UTF-8.
    Standard,
}

impl Strings {
    pub(super) fn put<'k>(
        self,
        map: &mut MapWriter<'_>,
        key: impl Into<Text<'k>>,
        value: Primitive<'_>,
    ) {
        match (self, value) {
            (Strings::Standard, Primitive::String(text)) => map.put_utf8(key, &text.to_str()),
            _ => map.put(key, value),
        }
    }

    /// Returns whether a value is a string that the client would misread.
    pub(super) fn misreads(self, value: Primitive<'_>) -> bool {
        let Some(bytes) = value.as_text().map(Text::as_bytes) else {
            return false;
        };
        if bytes.is_ascii() {
            return false;
        }

        match self {
            // Modified UTF-8 has no sequences of four bytes.
            Strings::Modified => bytes.iter().any(|byte| *byte >= 0xf0),
            Strings::Standard => str::from_utf8(bytes).is_err(),
        }
    }
}

/// Appends an OpenWire value as the AMQP value of the same type.
pub(crate) fn put_amqp10(out: &mut Vec<u8>, value: Primitive<'_>) {
    match value {
        Primitive::Null => codec::put_null(out),
        Primitive::Boolean(value) => codec::put_boolean(out, value),
        Primitive::Byte(number) => codec::put_byte(out, number),
        Primitive::Char(unit) => codec::put_char(out, character(unit)),
        Primitive::Short(number) => codec::put_short(out, number),
        Primitive::Int(number) => codec::put_int(out, number),
        Primitive::Long(number) => codec::put_long(out, number),
        Primitive::Double(number) => codec::put_double(out, number),
        Primitive::Float(number) => codec::put_float(out, number),
        Primitive::String(text) => codec::put_string(out, &text.to_str()),
        Primitive::Bytes(bytes) => codec::put_binary(out, bytes),

        Primitive::List(list) => ValueWriter::list(out, |writer| {
            for item in list.iter() {
                put_amqp10(writer.next(), item);
            }
        }),
        Primitive::Map(map) => ValueWriter::map(out, |writer| {
            for (key, value) in map.iter() {
                codec::put_string(writer.next(), &key.to_str());
                put_amqp10(writer.next(), value);
            }
        }),
    }
}

fn character(unit: u16) -> char {
    char::from_u32(unit.into()).unwrap_or(char::REPLACEMENT_CHARACTER)
}

/// Returns an OpenWire value as text. Maps and lists look as they do in Java.
pub(crate) fn display(value: Primitive<'_>) -> Cow<'_, str> {
    Cow::Owned(match value {
        Primitive::String(text) => return text.to_str(),
        Primitive::Null => "null".into(),
        Primitive::Boolean(value) => value.to_string(),
        Primitive::Byte(number) => number.to_string(),
        Primitive::Char(unit) => character(unit).into(),
        Primitive::Short(number) => number.to_string(),
        Primitive::Int(number) => number.to_string(),
        Primitive::Long(number) => number.to_string(),
        Primitive::Double(number) => format!("{number:?}"),
        Primitive::Float(number) => format!("{number:?}"),
        Primitive::Bytes(bytes) => hex(bytes),

        Primitive::List(list) => {
            let items: Vec<_> = list.iter().map(display).collect();
            format!("[{}]", items.join(", "))
        }
        Primitive::Map(map) => {
            let entries: Vec<_> = map
                .iter()
                .map(|(key, value)| format!("{key}={}", display(value)))
                .collect();
            format!("{{{}}}", entries.join(", "))
        }
    })
}

/// An AMQP value as OpenWire can carry it.
pub(crate) enum Scalar<'a> {
    Typed(Primitive<'a>),
    Text(Cow<'a, str>),
}

impl Scalar<'_> {
    pub(super) fn as_primitive(&self) -> Primitive<'_> {
        match self {
            Scalar::Typed(value) => *value,
            Scalar::Text(text) => Primitive::String((&**text).into()),
        }
    }
}

/// Converts a value in a map or stream body. Returns `None` if it is compound.
pub(crate) fn body_scalar(data: Data<'_>) -> Option<Scalar<'_>> {
    Some(match data {
        Data::List(_) | Data::Map(_) | Data::Array(_) | Data::Described(..) => return None,
        Data::Binary(bytes) => Scalar::Typed(Primitive::Bytes(bytes)),
        Data::Char(character @ ..='\u{ffff}') => Scalar::Typed(Primitive::Char(character as u16)),
        _ => property(data),
    })
}

/// Converts the value of a property. Unsigned numbers widen, and the types that JMS lacks become
/// strings.
pub(crate) fn property(data: Data<'_>) -> Scalar<'_> {
    use Scalar::{Text, Typed};

    match data {
        Data::Null => Typed(Primitive::Null),
        Data::Boolean(value) => Typed(Primitive::Boolean(value)),
        Data::Byte(number) => Typed(Primitive::Byte(number)),
        Data::Short(number) => Typed(Primitive::Short(number)),
        Data::Int(number) => Typed(Primitive::Int(number)),
        Data::Long(number) => Typed(Primitive::Long(number)),

        // Java has no unsigned types, so these take the next wider one, if there is one.
        Data::Ubyte(number) => Typed(Primitive::Short(number.into())),
        Data::Ushort(number) => Typed(Primitive::Int(number.into())),
        Data::Uint(number) => Typed(Primitive::Long(number.into())),
        Data::Ulong(number) => match i64::try_from(number) {
            Ok(long) => Typed(Primitive::Long(long)),
            Err(_) => Text(number.to_string().into()),
        },

        Data::Float(number) => Typed(Primitive::Float(number)),
        Data::Double(number) => Typed(Primitive::Double(number)),

        Data::String(text) | Data::Symbol(text) => Text(text.into()),
        Data::Char(character) => Text(character.to_string().into()),
        Data::Timestamp(ms) => Text(ms.to_string().into()),
        Data::Uuid(bytes) => Text(uuid("", bytes)),
        Data::Binary(bytes) => Text(hex(bytes).into()),
        Data::Decimal32(bytes) => Text(decimal(&bytes, 8, 101).into()),
        Data::Decimal64(bytes) => Text(decimal(&bytes, 10, 398).into()),
        Data::Decimal128(bytes) => Text(decimal(&bytes, 14, 6176).into()),

        Data::Described(_, value) => property(value.data()),
        // AMQP does not allow these in properties.
        Data::List(list) => Text(hex(list.items()).into()),
        Data::Map(map) => Text(hex(map.items()).into()),
        Data::Array(array) => Text(format!("array of {} elements", array.len()).into()),
    }
}

/// Returns the value of an AMQP property as a JMS client would print it, unless it is null.
pub(crate) fn property_text(data: Data<'_>) -> Option<Cow<'_, str>> {
    match property(data) {
        Scalar::Typed(Primitive::Null) => None,
        Scalar::Typed(value) => Some(display(value)),
        Scalar::Text(text) => Some(text),
    }
}

fn hex(bytes: &[u8]) -> String {
    let nibbles = bytes.iter().flat_map(|byte| [byte >> 4, byte & 0xf]);
    nibbles
        .filter_map(|nibble| char::from_digit(nibble.into(), 16))
        .collect()
}

/// Formats an IEEE 754 decimal in its binary integer encoding, so that `new BigDecimal(text)` reads
/// a finite one.
fn decimal(bytes: &[u8], exponent_bits: usize, bias: i32) -> String {
    let bits = bytes
        .iter()
        .fold(0, |bits, &byte| (bits << 8) | u128::from(byte));
    let low_bits = |value: u128, count: usize| value & ((1 << count) - 1);
    let sign = if bytes[0] < 0x80 { "" } else { "-" };

    // The five bits after the sign mark a special value, or a coefficient whose highest bits are
    // implied.
    let width = 8 * bytes.len() - 1 - exponent_bits;
    let (implied, width) = match (bytes[0] >> 2) & 0b11111 {
        0b11111 => return "NaN".into(),
        0b11110 => return format!("{sign}Infinity"),
        0b11000.. => (1 << width, width - 2),
        _ => (0, width),
    };

    let coefficient = implied | low_bits(bits, width);
    let exponent = low_bits(bits >> width, exponent_bits) as i32 - bias;
    format!("{sign}{coefficient}E{exponent}")
}
