//! Checks the keys of the maps before the body: their types, and that they are unique. Values are
//! only skipped.

use alloc::vec::Vec;

use super::Section;
use crate::codec::cursor::{self, Bounds, Cursor};
use crate::codec::{Data, DecodeError, Fault, Value};

/// Which keys a map may have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Keys {
    /// Symbol or ulong.
    //= amqp10 3.2.10
    Annotations,
    /// String.
    //= amqp10 3.2.5
    Properties,
    /// Symbol or ulong as in the standard, or string as rhea writes them.
    Footer,
}

/// A key for comparison by type and content, regardless of the width of its encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Key<'a> {
    /// A ulong.
    Number(u64),
    /// A symbol, its bytes.
    Symbol(&'a [u8]),
    /// A string, its bytes.
    String(&'a [u8]),
    /// Of any other type: its bytes.
    Other(&'a [u8]),
}

impl<'a> Key<'a> {
    pub(crate) fn of(value: Value<'a>) -> Self {
        match value.data() {
            Data::Ulong(number) => Self::Number(number),
            Data::Symbol(text) => Self::Symbol(text.as_bytes()),
            Data::String(text) => Self::String(text.as_bytes()),
            _ => Self::Other(value.as_bytes()),
        }
    }
}

/// Up to this many keys are compared pairwise. More are sorted, so that a large map does not take
/// quadratic time.
const PAIRWISE_KEYS: usize = 16;

/// Checks a section that must be exactly one map.
pub(crate) fn check(
    value: &[u8],
    section: Section,
    keys: Keys,
    bounds: Bounds,
) -> Result<(), DecodeError> {
    walk(value, keys, bounds).map_err(|fault| DecodeError::Value {
        what: section.name(),
        fault,
    })
}

fn walk(value: &[u8], keys: Keys, bounds: Bounds) -> Result<(), Fault> {
    let mut cursor = Cursor::new(value);
    let (count, mut body) = match cursor.u8()? {
        code @ (cursor::MAP8 | cursor::MAP32) => cursor.compound(code)?,
        constructor => {
            return Err(Fault::WrongType {
                expected: "map",
                constructor,
            });
        }
    };
    if !cursor.is_empty() {
        return Err(Fault::SizeMismatch);
    }

    let bounds = Bounds {
        depth: bounds.depth.saturating_sub(1),
        ..bounds
    };
    // Each key is compared with the first few at once. Duplicates among the others are found by
    // sorting.
    let mut few = [Key::Number(0); PAIRWISE_KEYS];
    let mut many = Vec::new();
    for index in 0..count as usize / 2 {
        let key = key(&mut body, keys)?;
        match few.get_mut(index) {
            Some(slot) => *slot = key,
            None => many.push(key),
        }
        if few.iter().take(index).any(|other| *other == key) {
            return Err(Fault::DuplicateKey);
        }
        body.value(bounds)?;
    }
    if !body.is_empty() {
        return Err(Fault::SizeMismatch);
    }

    many.sort_unstable();
    if many.windows(2).any(|pair| matches!(pair, [a, b] if a == b)) {
        return Err(Fault::DuplicateKey);
    }
    Ok(())
}

#[inline]
fn key<'a>(body: &mut Cursor<'a>, keys: Keys) -> Result<Key<'a>, Fault> {
    let constructor = body.u8()?;
    Ok(match (constructor, keys) {
        (cursor::SYMBOL8 | cursor::SYMBOL32, Keys::Annotations | Keys::Footer) => {
            let len = body.length(constructor == cursor::SYMBOL32)?;
            let bytes = body.take(len)?;
            if !bytes.is_ascii() {
                return Err(Fault::BadSymbol);
            }
            Key::Symbol(bytes)
        }
        (cursor::ULONG, Keys::Annotations | Keys::Footer) => Key::Number(body.u64()?),
        (cursor::ULONG8, Keys::Annotations | Keys::Footer) => Key::Number(body.u8()?.into()),
        (cursor::ULONG0, Keys::Annotations | Keys::Footer) => Key::Number(0),
        (cursor::STRING8 | cursor::STRING32, Keys::Properties | Keys::Footer) => {
            let len = body.length(constructor == cursor::STRING32)?;
            Key::String(cursor::utf8(body.take(len)?)?.as_bytes())
        }
        _ => return Err(Fault::BadKey { constructor }),
    })
}
