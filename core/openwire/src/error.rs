//! Why bytes could not be decoded.

use crate::MAX_DEPTH;

/// A decoding error. It contains no text from the input, so it is safe to log and to send back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The input ends inside a field.
    #[error("the data ends inside a field")]
    Truncated,
    /// This many bytes follow the last field.
    #[error("{0} bytes follow the last field")]
    TrailingBytes(usize),
    /// A size or count is negative.
    #[error("a length must not be negative, got {0}")]
    NegativeLength(i32),
    /// A required value of this type is null.
    #[error("a required {0} is null")]
    Missing(&'static str),
    /// A type code is not supported. Has the kind of value that was expected, then the code.
    #[error("code {1} is not a supported {0}")]
    UnknownCode(&'static str, u8),
    /// A string is not modified UTF-8.
    #[error("a string is not valid modified UTF-8")]
    InvalidText,
    /// Values are nested deeper than [`MAX_DEPTH`].
    #[error("values are nested more than {MAX_DEPTH} levels deep")]
    TooDeep,
    /// A `WireFormatInfo` lacks the magic bytes.
    #[error("WireFormatInfo must start with \"ActiveMQ\"")]
    WrongMagic,
    /// A compressed body is damaged.
    #[error("the compressed body is not a complete zlib stream")]
    InvalidCompression,
    /// A compressed body inflates to more than this many bytes.
    #[error("the compressed body inflates to more than {0} bytes")]
    InflatedTooLarge(usize),
}
