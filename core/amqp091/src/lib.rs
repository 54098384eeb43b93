//! A codec for AMQP 0-9-1 with RabbitMQ's extensions and field types, for both roles.
//!
//! It does no I/O. Decoded values borrow their input, and nothing allocates but the caller's output buffer.

mod field;
mod frame;
mod method;
mod properties;
mod table;
#[cfg(test)]
mod tests;

pub use frame::{FRAME_OVERHEAD, Frame, MIN_FRAME_BYTES, PROTOCOL_HEADER};
pub use method::Method;
pub use properties::Properties;
pub use table::{Array, MAX_DEPTH, Table, Value};

/// Why input cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The size of a frame, and the limit.
    #[error("a frame must have at most {1} bytes (frame_max), got {0}")]
    FrameTooLarge(usize, usize),
    /// The last byte of a frame.
    #[error("a frame must end with the byte 206, got {0}")]
    FrameEnd(u8),
    /// The first byte of a frame.
    #[error("unknown frame type {0}")]
    FrameType(u8),
    /// A field ends beyond its frame or table, or bytes follow the last one.
    #[error("the length of a frame or table does not match its fields")]
    Length,
    /// A short string that names something.
    #[error("a name or routing key must be UTF-8")]
    Text,
    /// The tag of a value in a table.
    #[error("unknown field type {0}")]
    FieldType(u8),
    /// See [`MAX_DEPTH`].
    #[error("tables and arrays must be nested at most {MAX_DEPTH} deep")]
    Depth,
    /// The ids of the class and the method.
    #[error("method {0}.{1} is not supported")]
    Method(u16, u16),
    /// The class of a content header.
    #[error("content must be of class 60, got {0}")]
    Class(u16),
}

impl Error {
    /// Returns the code with which the connection closes.
    pub fn reply_code(self) -> u16 {
        match self {
            Error::Text | Error::FieldType(_) | Error::Depth => 502,
            Error::Class(_) => 505,
            Error::Method(..) => 540,
            _ => 501,
        }
    }
}

/// Checks that each frame in `input` keeps its value when it is encoded and decoded again.
#[doc(hidden)]
pub fn fuzz(mut input: &[u8]) {
    while let Ok(Some((channel, frame))) = Frame::decode(&mut input, MIN_FRAME_BYTES) {
        let mut again = Vec::new();
        frame.encode(channel, &mut again);
        assert_eq!(
            Frame::decode(&mut &again[..], MIN_FRAME_BYTES),
            Ok(Some((channel, frame)))
        );
    }
}
