//! How fields are encoded, and the macros that derive a structure's codec from its declaration.

use crate::Error;
use std::marker::PhantomData;

/// The deepest nesting of arrays, maps and lists. No other type can contain itself.
pub const MAX_DEPTH: u8 = 16;

/// A cursor over encoded bytes.
#[derive(Debug)]
pub struct Reader<'a> {
    rest: &'a [u8],
    /// How many arrays, maps and lists enclose the cursor.
    depth: u8,
}

impl<'a> Reader<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        Reader {
            rest: bytes,
            depth: 0,
        }
    }

    pub(crate) fn rest(&self) -> &'a [u8] {
        self.rest
    }

    #[inline]
    pub(crate) fn read<T: Field<'a>>(&mut self) -> Result<T, Error> {
        T::read(self)
    }

    #[inline]
    pub(crate) fn take(&mut self, length: usize) -> Result<&'a [u8], Error> {
        self.rest.split_off(..length).ok_or(Error::Truncated)
    }

    /// Reads a 32-bit length and that many bytes.
    #[inline]
    pub(crate) fn sized(&mut self) -> Result<&'a [u8], Error> {
        let length = checked_length(self.read()?)?;
        self.take(length)
    }

    /// Validates `count` items one level deeper, and returns their bytes.
    ///
    /// `skip_item` must consume input, so that a false count ends in an error and not in a long
    /// loop.
    pub(crate) fn items(
        &mut self,
        count: i32,
        skip_item: fn(&mut Self) -> Result<(), Error>,
    ) -> Result<&'a [u8], Error> {
        if self.depth == MAX_DEPTH {
            return Err(Error::TooDeep);
        }

        let mut inner = Reader {
            rest: self.rest,
            depth: self.depth + 1,
        };
        for _ in 0..checked_length(count)? {
            skip_item(&mut inner)?;
        }

        let consumed = self.rest.len() - inner.rest.len();
        self.take(consumed)
    }

    /// Fails if any input is left.
    pub(crate) fn finish(&self) -> Result<(), Error> {
        if self.rest.is_empty() {
            Ok(())
        } else {
            Err(Error::TrailingBytes(self.rest.len()))
        }
    }
}

/// Converts a length or count from the wire, where it is signed.
pub(crate) fn checked_length(value: i32) -> Result<usize, Error> {
    usize::try_from(value).map_err(|_| Error::NegativeLength(value))
}

/// Appends a 32-bit length and then the output of `write`.
#[inline]
pub(crate) fn write_sized(out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    0i32.write(out);
    let start = out.len();
    write(out);

    let length = i32::try_from(out.len() - start).expect("callers limit sizes to less than 2 GiB");
    out[start - 4..start].copy_from_slice(&length.to_be_bytes());
}

/// A field of a structure.
pub trait Field<'a>: Sized {
    fn read(reader: &mut Reader<'a>) -> Result<Self, Error>;
    fn write(&self, out: &mut Vec<u8>);
}

/// The values of the byte that precedes a [`Nullable`].
pub(crate) const PRESENT: u8 = 1;
const ABSENT: u8 = 0;

/// A value that follows a presence byte. As a field it is required, unless it is in an `Option`.
pub trait Nullable<'a>: Sized {
    /// The type's name in errors.
    const NAME: &'static str;
    fn read_value(reader: &mut Reader<'a>) -> Result<Self, Error>;
    fn write_value(&self, out: &mut Vec<u8>);
}

impl<'a, T: Nullable<'a>> Field<'a> for T {
    #[inline]
    fn read(reader: &mut Reader<'a>) -> Result<T, Error> {
        let is_present: bool = reader.read()?;
        if is_present {
            T::read_value(reader)
        } else {
            Err(Error::Missing(T::NAME))
        }
    }

    #[inline]
    fn write(&self, out: &mut Vec<u8>) {
        out.push(PRESENT);
        self.write_value(out);
    }
}

impl<'a, T: Nullable<'a>> Field<'a> for Option<T> {
    #[inline]
    fn read(reader: &mut Reader<'a>) -> Result<Self, Error> {
        let is_present: bool = reader.read()?;
        if is_present {
            T::read_value(reader).map(Some)
        } else {
            Ok(None)
        }
    }

    #[inline]
    fn write(&self, out: &mut Vec<u8>) {
        match self {
            Some(value) => value.write(out),
            None => out.push(ABSENT),
        }
    }
}

macro_rules! numbers {
    ($($type:ty),*) => {$(
        impl Field<'_> for $type {
            #[inline]
            fn read(reader: &mut Reader<'_>) -> Result<Self, Error> {
                let (bytes, rest) = reader.rest.split_first_chunk().ok_or(Error::Truncated)?;
                reader.rest = rest;
                Ok(Self::from_be_bytes(*bytes))
            }

            #[inline]
            fn write(&self, out: &mut Vec<u8>) {
                out.extend_from_slice(&self.to_be_bytes());
            }
        }
    )*};
}
numbers!(u8, i8, u16, i16, i32, i64, f32, f64);

impl Field<'_> for bool {
    #[inline]
    fn read(reader: &mut Reader<'_>) -> Result<bool, Error> {
        Ok(reader.read::<u8>()? != 0)
    }

    #[inline]
    fn write(&self, out: &mut Vec<u8>) {
        out.push((*self).into());
    }
}

impl<'a> Nullable<'a> for &'a [u8] {
    const NAME: &'static str = "byte array";

    #[inline]
    fn read_value(reader: &mut Reader<'a>) -> Result<Self, Error> {
        reader.sized()
    }

    #[inline]
    fn write_value(&self, out: &mut Vec<u8>) {
        write_sized(out, |out| out.extend_from_slice(self));
    }
}

/// A validated array of structures, which are decoded on demand.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Array<'a, T> {
    count: i16,
    bytes: &'a [u8],
    item: PhantomData<T>,
}

impl<'a, T: Field<'a>> Array<'a, T> {
    /// Encodes the first 32,767 `items` into `buffer`. The format has no room for more.
    pub fn new(buffer: &'a mut Vec<u8>, items: impl IntoIterator<Item = T>) -> Self {
        buffer.clear();
        let mut count = 0;
        for item in items.into_iter().take(i16::MAX as usize) {
            item.write(buffer);
            count += 1;
        }
        Array {
            count,
            bytes: buffer,
            item: PhantomData,
        }
    }

    /// Returns the items in order.
    pub fn iter(&self) -> impl Iterator<Item = T> + use<'a, T> {
        let mut reader = Reader::new(self.bytes);
        std::iter::from_fn(move || reader.read().ok())
    }
}

impl<'a, T: Field<'a>> Nullable<'a> for Array<'a, T> {
    const NAME: &'static str = "array";

    fn read_value(reader: &mut Reader<'a>) -> Result<Self, Error> {
        let count: i16 = reader.read()?;
        let bytes = reader.items(count.into(), |reader| reader.read::<T>().map(drop))?;
        Ok(Array {
            count,
            bytes,
            item: PhantomData,
        })
    }

    fn write_value(&self, out: &mut Vec<u8>) {
        self.count.write(out);
        out.extend_from_slice(self.bytes);
    }
}

/// The command id and response flag, which mean nothing in a command that is nested in another.
pub(crate) const NESTED_HEADER: [u8; 5] = [0; 5];

/// Declares structures with their type codes, and their fields in wire order. `$header` is what
/// separates the code of a nested structure from its fields.
macro_rules! structures {
    ($header:expr; $(
        $(#[$meta:meta])*
        $name:ident $(<$life:lifetime>)? = $code:literal { $($(#[$doc:meta])* $field:ident: $type:ty,)* }
    )*) => {$(
        $(#[$meta])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub struct $name $(<$life>)? {
            $($(#[$doc])* pub $field: $type,)*
        }

        impl $(<$life>)? $name $(<$life>)? {
            pub(crate) const CODE: u8 = $code;

            #[inline]
            pub(crate) fn read_fields<'r $(: $life)?>(reader: &mut Reader<'r>) -> Result<Self, Error> {
                Ok($name { $($field: reader.read()?,)* })
            }

            #[inline]
            pub(crate) fn write_fields(&self, out: &mut Vec<u8>) {
                $(self.$field.write(out);)*
            }
        }

        impl<'a> Nullable<'a> for $name $(<$life>)? {
            const NAME: &'static str = stringify!($name);

            #[inline]
            fn read_value(reader: &mut Reader<'a>) -> Result<Self, Error> {
                match reader.read()? {
                    $code => {
                        reader.take($header.len())?;
                        Self::read_fields(reader)
                    }
                    code => Err(Error::UnknownCode(Self::NAME, code)),
                }
            }

            #[inline]
            fn write_value(&self, out: &mut Vec<u8>) {
                out.push(Self::CODE);
                out.extend_from_slice(&$header);
                self.write_fields(out);
            }
        }
    )*};
}

/// Declares an enum of the structures that one field may hold.
macro_rules! one_of {
    ($(#[$meta:meta])* $name:ident { $($(#[$doc:meta])* $variant:ident($type:ident),)* }) => {
        $(#[$meta])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $name<'a> {
            $($(#[$doc])* $variant($type<'a>),)*
        }

        impl<'a> Nullable<'a> for $name<'a> {
            const NAME: &'static str = stringify!($name);

            fn read_value(reader: &mut Reader<'a>) -> Result<Self, Error> {
                match reader.read()? {
                    $($type::CODE => $type::read_fields(reader).map(Self::$variant),)*
                    code => Err(Error::UnknownCode(Self::NAME, code)),
                }
            }

            fn write_value(&self, out: &mut Vec<u8>) {
                match self {
                    $(Self::$variant(value) => value.write_value(out),)*
                }
            }
        }
    };
}

/// Declares an enum that is encoded as one byte.
macro_rules! codes {
    ($(#[$meta:meta])* $name:ident { $($(#[$doc:meta])* $variant:ident = $code:literal,)* }) => {
        $(#[$meta])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum $name {
            $($(#[$doc])* $variant = $code,)*
        }

        impl TryFrom<u8> for $name {
            type Error = Error;

            #[inline]
            fn try_from(code: u8) -> Result<Self, Error> {
                match code {
                    $($code => Ok(Self::$variant),)*
                    _ => Err(Error::UnknownCode(stringify!($name), code)),
                }
            }
        }

        impl Field<'_> for $name {
            #[inline]
            fn read(reader: &mut Reader<'_>) -> Result<Self, Error> {
                reader.read::<u8>()?.try_into()
            }

            #[inline]
            fn write(&self, out: &mut Vec<u8>) {
                out.push(*self as u8);
            }
        }
    };
}
