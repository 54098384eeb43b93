//! Derives the decoder and encoder of a type from its declaration.
//!
//! The derived functions are inherent items, so callers need not import a trait. They hold no rules
//! of the protocol.

/// Declares a composite type, given its name in the specification and its numeric and symbolic
/// descriptors.
///
/// The fields are in wire order. Each has a rule, whose `name` appears in errors and whose `kind`
/// names a method of `Fields` and a function of [`put`]:
///
/// | rule | value | null or omitted |
/// |---|---|---|
/// | `optional(name, kind)` | a `kind` | `None` |
/// | `required(name, kind)` | a `kind` | an error |
/// | `default(name, kind, value)` | a `kind` | `value`, which is also written as null |
/// | `multiple(name)` | a symbol or an array of symbols | no symbols |
/// | `at_least_one(name)` | as `multiple`, but not empty | an error |
/// | `nested(name, Type)` | a composite | `None` |
/// | `one_of(name, Type)` | a union of composites | `None` |
macro_rules! composite {
    (
        $(#[$meta:meta])*
        pub struct $name:ident $(<$a:lifetime>)? ($wire:literal, $code:literal, $symbol:literal) {
            $($(#[$doc:meta])* pub $field:ident: $type:ty = $rule:ident $args:tt,)+
        }
    ) => {
        $(#[$meta])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub struct $name $(<$a>)? {
            $($(#[$doc])* pub $field: $type,)+
        }

        impl $(<$a>)? Default for $name $(<$a>)? {
            #[inline]
            fn default() -> Self {
                Self { $($field: $crate::codec::derive::field_default!($rule $args),)+ }
            }
        }

        impl $(<$a>)? $name $(<$a>)? {
            $crate::codec::derive::composite_items!($wire, $code, $symbol $(, $a)?);

            /// Reads the list that follows the descriptor.
            pub(crate) fn read_fields<'input $(: $a)?>(
                cursor: &mut $crate::codec::cursor::Cursor<'input>,
                bounds: $crate::codec::cursor::Bounds,
            ) -> Result<Self, $crate::codec::DecodeError> {
                use $crate::codec::fields::{Fields, at};
                let mut fields = Fields::open(cursor, bounds, Self::NAME)?;
                let value = Self { $($field: $crate::codec::derive::read_field!(fields, bounds, $rule $args),)+ };
                fields.finish(Self::NAME)?;
                Ok(value)
            }

            /// Appends it to `out`, in its shortest form.
            pub fn encode(&self, out: &mut alloc::vec::Vec<u8>) {
                let mut fields = $crate::codec::encode::FieldsWriter::begin(out, Self::CODE);
                $($crate::codec::derive::write_field!(fields, self.$field, $rule $args);)+
                fields.finish();
            }
        }
    };
    ($(#[$meta:meta])* pub struct $name:ident($wire:literal, $code:literal, $symbol:literal);) => {
        $(#[$meta])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub struct $name;

        impl $name {
            $crate::codec::derive::composite_items!($wire, $code, $symbol);

            /// Reads the list that follows the descriptor.
            pub(crate) fn read_fields(
                cursor: &mut $crate::codec::cursor::Cursor<'_>,
                bounds: $crate::codec::cursor::Bounds,
            ) -> Result<Self, $crate::codec::DecodeError> {
                $crate::codec::fields::Fields::open(cursor, bounds, Self::NAME)?.finish(Self::NAME)?;
                Ok(Self)
            }

            /// Appends it to `out`, in its shortest form.
            pub fn encode(&self, out: &mut alloc::vec::Vec<u8>) {
                $crate::codec::encode::FieldsWriter::begin(out, Self::CODE).finish();
            }
        }
    };
}

/// Declares the constants and `decode` of a composite. A type that borrows from its input also
/// passes its lifetime.
macro_rules! composite_items {
    ($name:literal, $code:literal, $symbol:literal) => {
        $crate::codec::derive::composite_items!($name, $code, $symbol, 'input, <'input>);
    };
    ($name:literal, $code:literal, $symbol:literal, $input:lifetime $(, <$generic:lifetime>)?) => {
        /// Its name in the specification.
        pub const NAME: &'static str = $name;
        /// Its numeric descriptor.
        pub const CODE: u64 = $code;
        /// Its symbolic descriptor.
        pub const SYMBOL: &'static str = $symbol;

        /// Decodes it from the start of `bytes`; returns what follows it too.
        ///
        /// # Errors
        /// The bytes are invalid. The error names the field.
        pub fn decode$(<$generic>)?(
            bytes: &$input [u8],
            limits: &$crate::Limits,
        ) -> Result<(Self, &$input [u8]), $crate::codec::DecodeError> {
            let mut cursor = $crate::codec::cursor::Cursor::new(bytes);
            $crate::codec::fields::described(&mut cursor, Self::CODE, Self::SYMBOL, Self::NAME)?;
            let value = Self::read_fields(&mut cursor, $crate::codec::cursor::Bounds::parsed(limits))?;
            Ok((value, cursor.rest()))
        }
    };
}

macro_rules! field_default {
    (default($name:literal, $kind:ident, $default:expr)) => {
        $default
    };
    ($rule:ident $args:tt) => {
        Default::default()
    };
}

/// The expression for one field in `read_fields`.
macro_rules! read_field {
    ($fields:ident, $bounds:ident, optional($name:literal, $kind:ident)) => {
        $fields.$kind().map_err(at(Self::NAME, $name))?
    };
    ($fields:ident, $bounds:ident, required($name:literal, $kind:ident)) => {
        $fields
            .$kind()
            .and_then($crate::codec::fields::required)
            .map_err(at(Self::NAME, $name))?
    };
    ($fields:ident, $bounds:ident, default($name:literal, $kind:ident, $default:expr)) => {
        $fields
            .$kind()
            .map_err(at(Self::NAME, $name))?
            .unwrap_or($default)
    };
    ($fields:ident, $bounds:ident, multiple($name:literal)) => {
        $fields.symbols().map_err(at(Self::NAME, $name))?
    };
    ($fields:ident, $bounds:ident, at_least_one($name:literal)) => {
        $fields
            .symbols()
            .and_then($crate::codec::fields::required_symbols)
            .map_err(at(Self::NAME, $name))?
    };
    ($fields:ident, $bounds:ident, nested($name:literal, $type:ident)) => {
        match $fields.composite().map_err(at(Self::NAME, $name))? {
            Some(cursor) => {
                $crate::codec::fields::described(cursor, $type::CODE, $type::SYMBOL, $type::NAME)?;
                Some($type::read_fields(cursor, $bounds)?)
            }
            None => None,
        }
    };
    ($fields:ident, $bounds:ident, one_of($name:literal, $type:ident)) => {
        match $fields.composite().map_err(at(Self::NAME, $name))? {
            Some(cursor) => {
                // Reading from a copy lets the position of `$fields` stay in registers.
                let mut copy = *cursor;
                let value = $type::read(&mut copy, $bounds)?;
                *cursor = copy;
                Some(value)
            }
            None => None,
        }
    };
}

/// The statement for one field in `encode`.
macro_rules! write_field {
    ($fields:ident, $value:expr, optional($name:literal, $kind:ident)) => {
        $fields.option($value, $crate::codec::derive::put::$kind)
    };
    ($fields:ident, $value:expr, required($name:literal, $kind:ident)) => {
        $crate::codec::derive::put::$kind($fields.field(), $value)
    };
    ($fields:ident, $value:expr, default($name:literal, $kind:ident, $default:expr)) => {
        $fields.unless($value, $default, $crate::codec::derive::put::$kind)
    };
    ($fields:ident, $value:expr, multiple($name:literal)) => {
        $fields.symbols(&$value)
    };
    ($fields:ident, $value:expr, at_least_one($name:literal)) => {
        $crate::codec::put_symbols($fields.field(), &$value)
    };
    ($fields:ident, $value:expr, $nested_or_one_of:ident($name:literal, $type:ident)) => {
        $fields.option($value.as_ref(), |out, value| value.encode(out))
    };
}

/// Declares a restricted type, given its name in the specification and the kind and Rust type of
/// its wire values.
macro_rules! choice {
    (
        $(#[$meta:meta])*
        pub enum $name:ident($wire:literal, $kind:ident: $type:ty) {
            $($(#[$doc:meta])* $variant:ident = $value:literal,)+
        }
    ) => {
        $(#[$meta])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
        pub enum $name {
            $($(#[$doc])* $variant,)+
        }

        impl $name {
            /// The value on the wire.
            #[must_use]
            pub fn wire(self) -> $type {
                match self {
                    $(Self::$variant => $value,)+
                }
            }
        }

        impl $crate::codec::fields::Choice for $name {
            #[inline(always)]
            fn read(fields: &mut $crate::codec::fields::Fields<'_>) -> Result<Option<Self>, $crate::codec::Fault> {
                Ok(match fields.$kind()? {
                    None => None,
                    $(Some(value) if value == $value => Some(Self::$variant),)+
                    Some(_) => return Err($crate::codec::Fault::BadChoice { expected: $wire }),
                })
            }

            #[inline]
            fn encode(self, out: &mut alloc::vec::Vec<u8>) {
                $crate::codec::derive::put::$kind(out, self.wire());
            }
        }
    };
}

/// Declares the union of the composites that a frame body can hold. Each variant has the name of
/// its type.
macro_rules! performatives {
    ($(#[$meta:meta])* pub enum $name:ident<$a:lifetime> { $($(#[$doc:meta])* $variant:ident($type:ty),)+ }) => {
        $(#[$meta])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $name<$a> {
            $($(#[$doc])* $variant($type),)+
        }

        impl<$a> $name<$a> {
            /// Its name in the standard.
            #[must_use]
            pub fn name(&self) -> &'static str {
                match self {
                    $(Self::$variant(_) => $variant::NAME,)+
                }
            }

            /// Reads it by its descriptor.
            pub(crate) fn read(
                cursor: &mut $crate::codec::cursor::Cursor<$a>,
                bounds: $crate::codec::cursor::Bounds,
            ) -> Result<Self, $crate::codec::DecodeError> {
                Ok(match $crate::codec::fields::performative_code(cursor, Self::code_of)? {
                    $(Some($variant::CODE) => Self::$variant($variant::read_fields(cursor, bounds)?),)+
                    code => return Err($crate::codec::DecodeError::UnknownPerformative { code }),
                })
            }

            /// Appends it to `out`, in its shortest form.
            pub fn encode(&self, out: &mut alloc::vec::Vec<u8>) {
                match self {
                    $(Self::$variant(value) => value.encode(out),)+
                }
            }

            /// The numeric descriptor of a symbolic one.
            #[must_use]
            pub fn code_of(symbol: &str) -> Option<u64> {
                match symbol {
                    $($variant::SYMBOL => Some($variant::CODE),)+
                    _ => None,
                }
            }
        }

        $(impl<$a> From<$type> for $name<$a> {
            fn from(value: $type) -> Self {
                Self::$variant(value)
            }
        })+
    };
}

pub(crate) use {
    choice, composite, composite_items, field_default, performatives, read_field, write_field,
};

/// The writer of each kind of field, under the name of its reader in `Fields`.
pub(crate) mod put {
    use alloc::vec::Vec;

    use crate::codec::fields::Choice;
    use crate::codec::{List, Map, Value, put_list, put_map, put_value};

    pub(crate) use crate::codec::{
        put_binary as binary, put_boolean as boolean, put_int as int, put_message_id as message_id,
        put_string as string, put_symbol as symbol, put_timestamp as timestamp, put_ubyte as ubyte,
        put_uint as uint, put_ulong as ulong, put_ushort as ushort, put_uuid as uuid,
    };

    #[inline]
    pub(crate) fn choice(out: &mut Vec<u8>, choice: impl Choice) {
        choice.encode(out);
    }

    pub(crate) fn list(out: &mut Vec<u8>, list: List<'_>) {
        put_list(out, &list);
    }

    pub(crate) fn map(out: &mut Vec<u8>, map: Map<'_>) {
        put_map(out, &map);
    }

    pub(crate) fn value(out: &mut Vec<u8>, value: Value<'_>) {
        put_value(out, &value);
    }
}
