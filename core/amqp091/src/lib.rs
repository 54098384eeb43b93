//! A codec for AMQP 0-9-1 with RabbitMQ's extensions and field types, for both roles.
//!
//! It does no I/O. Decoded values borrow their input, and nothing allocates but the caller's output
//! buffer.
//!
//! Start at [`Frame::decode`]. A [`Frame`] carries a [`Method`], a content header with
//! [`Properties`], or a part of a body. Arguments and headers are a [`Table`] of [`Value`]s.
//! Methods, properties and value types are each one list in their module, from which a macro
//! generates the type and its codec.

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
pub enum Error {
    /// A frame is too large. Has the frame's size, then the limit.
    #[error("a frame must have at most {1} bytes (frame_max), got {0}")]
    FrameTooLarge(usize, usize),
    /// A frame ends with this byte instead of the frame-end marker.
    #[error("a frame must end with the byte 206, got {0}")]
    FrameEnd(u8),
    /// A frame starts with this unknown type.
    #[error("unknown frame type {0}")]
    FrameType(u8),
    /// A field ends beyond its frame or table, or bytes follow the last one.
    #[error("the length of a frame or table does not match its fields")]
    Length,
    /// A short string, such as a name or a routing key, is not UTF-8.
    #[error("a name or routing key must be UTF-8")]
    Text,
    /// A value in a table has this unknown tag.
    #[error("unknown field type {0}")]
    FieldType(u8),
    /// Tables and arrays are nested deeper than [`MAX_DEPTH`].
    #[error("tables and arrays must be nested at most {MAX_DEPTH} deep")]
    Depth,
    /// A method is not supported. Has the class id, then the method id.
    #[error("method {0}.{1} is not supported")]
    Method(u16, u16),
    /// A content header has this class instead of `basic`.
    #[error("content must be of class 60, got {0}")]
    Class(u16),
}

impl Error {
    /// Returns the code with which the connection closes.
    pub fn reply_code(self) -> u16 {
        const FRAME_ERROR: u16 = 501;
        const SYNTAX_ERROR: u16 = 502;
        const UNEXPECTED_FRAME: u16 = 505;
        const NOT_IMPLEMENTED: u16 = 540;

        match self {
            Error::Text | Error::FieldType(_) | Error::Depth => SYNTAX_ERROR,
            Error::Class(_) => UNEXPECTED_FRAME,
            Error::Method(..) => NOT_IMPLEMENTED,
            _ => FRAME_ERROR,
        }
    }
}

/// Checks that each frame in `input` keeps its value when it is encoded and decoded again.
pub fn fuzz(mut input: &[u8]) {
    while let Ok(Some((channel, frame))) = Frame::decode(&mut input, MIN_FRAME_BYTES) {
        let mut encoded = Vec::new();
        frame.encode(channel, &mut encoded);

        let decoded = Frame::decode(&mut &encoded[..], MIN_FRAME_BYTES);
        assert_eq!(decoded, Ok(Some((channel, frame))));
    }
}
