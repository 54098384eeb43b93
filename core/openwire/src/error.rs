//! Why bytes could not be decoded.

use crate::MAX_DEPTH;
use std::fmt;

/// A decoding error. It contains no text from the input, so it is safe to log and to send back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Error {
    /// The input ends inside a field.
    Truncated,
    /// This many bytes follow the last field.
    TrailingBytes(usize),
    /// A size or count is negative.
    NegativeLength(i32),
    /// A required value of this type is null.
    Missing(&'static str),
    /// The named kind of value has no such code.
    UnknownCode(&'static str, u8),
    /// A string is not modified UTF-8.
    InvalidText,
    /// Values are nested deeper than [`MAX_DEPTH`].
    TooDeep,
    /// A `WireFormatInfo` lacks the magic bytes.
    WrongMagic,
    /// A compressed body is damaged.
    InvalidCompression,
    /// A compressed body inflates to more than this many bytes.
    InflatedTooLarge(usize),
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::Truncated => write!(f, "the data ends inside a field"),
            Error::TrailingBytes(count) => write!(f, "{count} bytes follow the last field"),
            Error::NegativeLength(length) => write!(f, "a length must not be negative, got {length}"),
            Error::Missing(what) => write!(f, "a required {what} is null"),
            Error::UnknownCode(what, code) => write!(f, "code {code} is not a supported {what}"),
            Error::InvalidText => write!(f, "a string is not valid modified UTF-8"),
            Error::TooDeep => write!(f, "values are nested more than {MAX_DEPTH} levels deep"),
            Error::WrongMagic => write!(f, "WireFormatInfo must start with \"ActiveMQ\""),
            Error::InvalidCompression => write!(f, "the compressed body is not a complete zlib stream"),
            Error::InflatedTooLarge(limit) => write!(f, "the compressed body inflates to more than {limit} bytes"),
        }
    }
}

impl std::error::Error for Error {}
