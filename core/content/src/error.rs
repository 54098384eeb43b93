//! The error for a message that cannot be stored or converted.

/// Why a message was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// The message is malformed.
    Invalid,
    /// The message is too large for the consumer's protocol.
    Limit,
    /// The message uses a feature that the broker lacks.
    NotImplemented,
}

/// An error with a description for the peer and the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    /// The cause.
    pub kind: ErrorKind,
    /// The description.
    pub text: String,
}

impl Error {
    pub(crate) fn new(kind: ErrorKind, text: impl Into<String>) -> Error {
        Error {
            kind,
            text: text.into(),
        }
    }
}

impl From<packhorse_stomp::HeaderError> for Error {
    fn from(error: packhorse_stomp::HeaderError) -> Error {
        Error::new(ErrorKind::Invalid, error.to_string())
    }
}
