//! The encoding of values: big-endian integers, and a 32-bit count before anything of variable
//! length.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use packhorse_model::{BrokerId, Pattern, QueueId, QueueName};

/// Maximum elements of a list.
const MAX_ELEMENTS: u32 = 65_536;

/// Input that is truncated or has an invalid value of the named kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid or truncated {0}")]
pub struct Malformed(pub &'static str);

/// A value with an encoding. A decoded value may borrow from its input.
pub trait Wire<'a>: Sized {
    /// Appends the encoding.
    fn put(&self, out: &mut Vec<u8>);

    /// Decodes a value and advances `input` past it.
    fn get(input: &mut &'a [u8]) -> Result<Self, Malformed>;

    /// Returns the encoding.
    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.put(&mut out);
        out
    }

    /// Decodes a value. Trailing bytes are ignored, so that later versions can append fields.
    fn decode(mut input: &'a [u8]) -> Result<Self, Malformed> {
        Self::get(&mut input)
    }
}

/// Defines a struct that is encoded as its fields, in order.
#[macro_export]
macro_rules! wire_struct {
    ($(#[$meta:meta])* $vis:vis struct $name:ident $(<$life:lifetime>)? {
        $($(#[$field_meta:meta])* $field_vis:vis $field:ident: $type:ty,)*
    }) => {
        $(#[$meta])*
        #[derive(Clone, Debug, PartialEq, Eq)]
        $vis struct $name $(<$life>)? { $($(#[$field_meta])* $field_vis $field: $type,)* }

        impl<'a> $crate::wire::Wire<'a> for $name $(<$life>)? {
            fn put(&self, out: &mut Vec<u8>) {
                $($crate::wire::Wire::put(&self.$field, out);)*
            }

            fn get(input: &mut &'a [u8]) -> Result<Self, $crate::wire::Malformed> {
                Ok($name { $($field: $crate::wire::Wire::get(input)?,)* })
            }
        }
    };
}

/// Defines an enum that is encoded as a one-byte code and the variant's fields.
#[macro_export]
macro_rules! wire_enum {
    ($(#[$meta:meta])* $vis:vis enum $name:ident $(<$life:lifetime>)? {
        $($(#[$variant_meta:meta])* $code:literal => $variant:ident
            $({ $($field:ident: $type:ty),* })? $(($inner:ident: $inner_type:ty))?,)*
    }) => {
        $(#[$meta])*
        #[derive(Clone, Debug, PartialEq, Eq)]
        $vis enum $name $(<$life>)? {
            $($(#[$variant_meta])* $variant $({ $(#[doc = "See the variant."] $field: $type),* })? $(($inner_type))?,)*
        }

        impl<'a> $crate::wire::Wire<'a> for $name $(<$life>)? {
            fn put(&self, out: &mut Vec<u8>) {
                match self {
                    $($name::$variant $({ $($field),* })? $(($inner))? => {
                        out.push($code);
                        $($($crate::wire::Wire::put($field, out);)*)?
                        $($crate::wire::Wire::put($inner, out);)?
                    })*
                }
            }

            fn get(input: &mut &'a [u8]) -> Result<Self, $crate::wire::Malformed> {
                Ok(match <u8 as $crate::wire::Wire>::get(input)? {
                    $($code => $name::$variant $({ $($field: $crate::wire::Wire::get(input)?),* })?
                        $((<$inner_type as $crate::wire::Wire>::get(input)?))?,)*
                    _ => return Err($crate::wire::Malformed(stringify!($name))),
                })
            }
        }
    };
}

/// Encodes a type as another one. A row is `TYPE as ENCODED: |value| encode, decode;`.
///
/// In `encode`, `value` is a `&TYPE`. In `decode` it is an `ENCODED`, and `None` means that it is
/// invalid.
macro_rules! wire_as {
    ($($type:ty as $inner:ty: |$value:ident| $to:expr, $from:expr;)*) => {$(
        impl<'a> Wire<'a> for $type {
            #[inline]
            fn put(&self, out: &mut Vec<u8>) {
                let $value = self;
                Wire::put(&$to, out);
            }

            #[inline]
            fn get(input: &mut &'a [u8]) -> Result<Self, Malformed> {
                let $value: $inner = Wire::get(input)?;
                $from.ok_or(Malformed(stringify!($type)))
            }
        }
    )*};
}

wire_as! {
    u8 as [u8; 1]: |value| [*value], Some(value[0]);
    u16 as [u8; 2]: |value| value.to_be_bytes(), Some(u16::from_be_bytes(value));
    u32 as [u8; 4]: |value| value.to_be_bytes(), Some(u32::from_be_bytes(value));
    u64 as [u8; 8]: |value| value.to_be_bytes(), Some(u64::from_be_bytes(value));
    bool as u8: |value| u8::from(*value), decode_bool(value);
    &'a str as &[u8]: |value| value.as_bytes(), core::str::from_utf8(value).ok();
    String as &str: |value| value.as_str(), Some(value.into());
    Bytes as &[u8]: |value| &value[..], Some(Bytes::copy_from_slice(value));
    BrokerId as [u8; 16]: |value| value.0, Some(BrokerId(value));
    QueueId as u64: |value| value.0, Some(QueueId(value));
    QueueName as &str: |value| value.as_str(), QueueName::new(value).ok();
    Pattern as &str: |value| value.as_str(), Pattern::new(value).ok();
}

#[inline]
fn decode_bool(byte: u8) -> Option<bool> {
    match byte {
        0 => Some(false),
        1 => Some(true),
        _ => None,
    }
}

impl<const N: usize> Wire<'_> for [u8; N] {
    #[inline]
    fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self);
    }

    #[inline]
    fn get(input: &mut &[u8]) -> Result<Self, Malformed> {
        let (value, rest) = input.split_first_chunk().ok_or(Malformed("field"))?;
        *input = rest;
        Ok(*value)
    }
}

impl<'a> Wire<'a> for &'a [u8] {
    #[inline]
    fn put(&self, out: &mut Vec<u8>) {
        (self.len() as u32).put(out);
        out.extend_from_slice(self);
    }

    #[inline]
    fn get(input: &mut &'a [u8]) -> Result<Self, Malformed> {
        let length = u32::get(input)? as usize;
        input.split_off(..length).ok_or(Malformed("byte string"))
    }
}

impl<'a, T: Wire<'a>> Wire<'a> for Option<T> {
    fn put(&self, out: &mut Vec<u8>) {
        self.is_some().put(out);
        if let Some(value) = self {
            value.put(out);
        }
    }

    fn get(input: &mut &'a [u8]) -> Result<Self, Malformed> {
        let is_present = bool::get(input)?;
        if is_present {
            T::get(input).map(Some)
        } else {
            Ok(None)
        }
    }
}

impl<'a, T: Wire<'a>> Wire<'a> for Vec<T> {
    fn put(&self, out: &mut Vec<u8>) {
        (self.len() as u32).put(out);
        for value in self {
            value.put(out);
        }
    }

    fn get(input: &mut &'a [u8]) -> Result<Self, Malformed> {
        let count = u32::get(input)?;
        if count > MAX_ELEMENTS {
            return Err(Malformed("list"));
        }

        (0..count).map(|_| T::get(input)).collect()
    }
}

impl<'a, T: Wire<'a>> Wire<'a> for Box<T> {
    fn put(&self, out: &mut Vec<u8>) {
        T::put(self, out);
    }

    fn get(input: &mut &'a [u8]) -> Result<Self, Malformed> {
        T::get(input).map(Box::new)
    }
}

/// Fields that are omitted if they have their default, and so can be added to an existing format.
/// They must come last in their input.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Trailing<T>(pub T);

impl<'a, T: Wire<'a> + Default + PartialEq> Wire<'a> for Trailing<T> {
    fn put(&self, out: &mut Vec<u8>) {
        if self.0 != T::default() {
            self.0.put(out);
        }
    }

    fn get(input: &mut &'a [u8]) -> Result<Self, Malformed> {
        if input.is_empty() {
            return Ok(Trailing::default());
        }
        T::get(input).map(Trailing)
    }
}

impl<'a, A: Wire<'a>, B: Wire<'a>> Wire<'a> for (A, B) {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
        self.1.put(out);
    }

    fn get(input: &mut &'a [u8]) -> Result<Self, Malformed> {
        Ok((A::get(input)?, B::get(input)?))
    }
}
