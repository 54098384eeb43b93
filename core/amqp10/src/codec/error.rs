//! Decoding errors, each with a description for people and the standard's error condition for
//! programs. Nothing here allocates: text is formatted only when an error is displayed.

use core::fmt;

/// What is wrong with one encoded value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The input ends inside a value: it needs `needed` more bytes, and `left` remain.
    Truncated {
        /// Bytes the value needs at this point.
        needed: u64,
        /// Bytes that are left.
        left: u64,
    },
    /// No type of the standard has this constructor.
    UnknownConstructor(u8),
    /// A value whose type differs from that of its field.
    WrongType {
        /// The type the field has.
        expected: &'static str,
        /// The constructor received.
        constructor: u8,
    },
    /// A mandatory field is null or left out.
    Missing,
    /// A field of a restricted type has a value that is not one of its choices.
    BadChoice {
        /// The restricted type.
        expected: &'static str,
    },
    /// A string that is not UTF-8.
    BadUtf8,
    /// A symbol with a byte outside ASCII.
    BadSymbol,
    /// A boolean whose byte is neither 0 nor 1.
    BadBoolean(u8),
    /// A char that is not a Unicode scalar value.
    BadChar(u32),
    /// A list, map or array whose size is too small for its count field.
    SizeTooSmall {
        /// The size as sent.
        size: u32,
    },
    /// A list, map or array whose count exceeds its number of bytes.
    CountTooLarge {
        /// The count as sent.
        count: u32,
        /// Bytes available for the elements.
        bytes: u64,
    },
    /// A list, map or array whose elements do not fill its size.
    SizeMismatch,
    /// A map with a key that has no value.
    OddMap {
        /// The count as sent.
        count: u32,
    },
    /// A map key of a type that this map does not allow.
    BadKey {
        /// The constructor of the key.
        constructor: u8,
    },
    /// A map that has one key twice.
    DuplicateKey,
    /// An array of zero-width elements whose count exceeds our limit.
    ZeroWidthArray {
        /// The count as sent.
        count: u32,
        /// The maximum count.
        limit: u32,
    },
    /// The nesting exceeds our depth limit.
    TooDeep {
        /// The maximum depth.
        limit: u8,
    },
    /// A descriptor that is neither ulong nor symbol.
    BadDescriptor {
        /// The constructor received.
        constructor: u8,
    },
    /// A described value whose descriptor is not allowed here.
    UnknownDescriptor {
        /// The expected type.
        expected: &'static str,
        /// The numeric descriptor; none if it was a symbol.
        code: Option<u64>,
    },
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Truncated { needed, left } => {
                write!(f, "truncated value: expected {needed} bytes, got {left}")
            }
            Self::UnknownConstructor(code) => write!(f, "unknown type constructor 0x{code:02x}"),
            Self::WrongType {
                expected,
                constructor,
            } => {
                write!(
                    f,
                    "expected type {expected}, got constructor 0x{constructor:02x}"
                )
            }

            Self::Missing => f.write_str("mandatory value is null or missing"),
            Self::BadChoice { expected } => write!(f, "invalid value for {expected}"),
            Self::BadUtf8 => f.write_str("string is not valid UTF-8"),
            Self::BadSymbol => f.write_str("symbol is not valid ASCII"),
            Self::BadBoolean(byte) => write!(f, "boolean must be 0 or 1, got {byte}"),
            Self::BadChar(value) => {
                write!(f, "char must be a Unicode scalar value, got 0x{value:x}")
            }

            Self::SizeTooSmall { size } => {
                write!(
                    f,
                    "compound value of size {size} is too small to hold its element count"
                )
            }
            Self::CountTooLarge { count, bytes } => {
                write!(
                    f,
                    "compound value declares {count} elements but has only {bytes} bytes"
                )
            }
            Self::SizeMismatch => {
                f.write_str("compound value has unused bytes after its last element")
            }
            Self::OddMap { count } => {
                write!(f, "map must have an even number of elements, got {count}")
            }
            Self::BadKey { constructor } => {
                write!(
                    f,
                    "map key has the wrong type (constructor 0x{constructor:02x})"
                )
            }
            Self::DuplicateKey => f.write_str("map has a duplicate key"),
            Self::ZeroWidthArray { count, limit } => {
                write!(
                    f,
                    "array must have at most {limit} zero-width elements, got {count}"
                )
            }
            Self::TooDeep { limit } => write!(f, "values are nested deeper than {limit} levels"),

            Self::BadDescriptor { constructor } => {
                write!(
                    f,
                    "descriptor must be a ulong or symbol, got constructor 0x{constructor:02x}"
                )
            }
            Self::UnknownDescriptor {
                expected,
                code: Some(code),
            } => {
                write!(f, "expected {expected}, got descriptor 0x{code:x}")
            }
            Self::UnknownDescriptor {
                expected,
                code: None,
            } => {
                write!(f, "expected {expected}, got another symbolic descriptor")
            }
        }
    }
}

/// Why bytes from a peer could not be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// A frame size below the eight bytes of its header.
    #[error("frame size must be at least 8 bytes, got {size}")]
    FrameTooSmall {
        /// The size as sent.
        size: u32,
    },
    /// A frame that exceeds our size limit.
    #[error("frame size must be at most {limit} bytes, got {size}")]
    FrameTooLarge {
        /// The size as sent.
        size: u32,
        /// The maximum size.
        limit: u32,
    },
    /// A data offset inside the frame header, or past the end of the frame.
    #[error("data offset must be at least 2 and within the frame of {size} bytes, got {doff}")]
    BadDataOffset {
        /// The offset as sent, in units of four bytes.
        doff: u8,
        /// The size of the frame.
        size: u32,
    },
    /// A frame whose type is not allowed at this point.
    #[error("expected frame type {expected}, got {kind}")]
    WrongFrameType {
        /// The type as sent.
        kind: u8,
        /// The expected type.
        expected: u8,
    },
    /// An empty frame where a performative is required.
    #[error("frame must have a body")]
    EmptyBody,
    /// Bytes after a performative that takes no payload.
    #[error("{composite} must not have a payload, got {bytes} bytes")]
    TrailingBytes {
        /// The performative.
        composite: &'static str,
        /// The number of extra bytes.
        bytes: u32,
    },
    /// A frame body that is not a performative of this layer.
    #[error("{} is not a valid performative for this frame type", descriptor_text(*.code))]
    UnknownPerformative {
        /// The numeric descriptor; none if it was a symbol.
        code: Option<u64>,
    },
    /// A fault in a field of a composite type.
    #[error("{composite}, field {field}: {fault}")]
    Field {
        /// The composite type.
        composite: &'static str,
        /// The field.
        field: &'static str,
        /// What is wrong with it.
        fault: Fault,
    },
    /// An error in a value that is not a field.
    #[error("{what}: {fault}")]
    Value {
        /// What the value is.
        what: &'static str,
        /// What is wrong with it.
        fault: Fault,
    },
    /// A message section that the standard does not define.
    #[error("{} is not a message section", descriptor_text(*.code))]
    UnknownSection {
        /// The numeric descriptor; none if it was a symbol.
        code: Option<u64>,
    },
    /// A message section that is out of order or repeated.
    #[error("message section {section} must not follow {after}")]
    SectionOrder {
        /// The section.
        section: &'static str,
        /// The section before it.
        after: &'static str,
    },
    /// A message of zero bytes.
    #[error("message has no sections")]
    EmptyMessage,
    /// The sections before the body exceed our size limit.
    #[error("message sections before the body exceed {limit} bytes")]
    HeadTooLarge {
        /// The maximum size in bytes.
        limit: u32,
    },
}

impl DecodeError {
    /// The standard's error condition for it.
    //= amqp10 2.8.16, 2.8.15
    #[must_use]
    pub fn condition(&self) -> &'static str {
        match self {
            Self::FrameTooSmall { .. }
            | Self::FrameTooLarge { .. }
            | Self::BadDataOffset { .. }
            | Self::WrongFrameType { .. } => "amqp:connection:framing-error",
            Self::UnknownPerformative { .. } => "amqp:not-implemented",
            Self::Field { fault, .. } | Self::Value { fault, .. } => match fault {
                Fault::UnknownDescriptor { .. } => "amqp:not-implemented",
                Fault::BadChoice { .. } => "amqp:invalid-field",
                _ => "amqp:decode-error",
            },
            Self::HeadTooLarge { .. } => "amqp:resource-limit-exceeded",
            Self::EmptyBody
            | Self::TrailingBytes { .. }
            | Self::UnknownSection { .. }
            | Self::SectionOrder { .. }
            | Self::EmptyMessage => "amqp:decode-error",
        }
    }
}

fn descriptor_text(code: Option<u64>) -> impl fmt::Display {
    fmt::from_fn(move |f| match code {
        Some(code) => write!(f, "descriptor 0x{code:x}"),
        None => f.write_str("symbolic descriptor"),
    })
}
