//! The failures of a client.

use packhorse_amqp091::Method;
use std::io;

/// Why a request has failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The socket has failed, ended or timed out.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The broker has sent a malformed frame.
    #[error(transparent)]
    Frame(#[from] packhorse_amqp091::Error),
    /// The broker has closed the connection.
    #[error("the broker closed the connection with code {code}: {text}")]
    ConnectionClosed {
        /// The reply code.
        code: u16,
        /// The broker's reason.
        text: String,
    },
    /// The broker has closed the channel.
    #[error("the broker closed the channel with code {code}: {text}")]
    ChannelClosed {
        /// The reply code.
        code: u16,
        /// The broker's reason.
        text: String,
    },
    /// The broker has answered the publish with this sequence number with `basic.nack`.
    #[error("the broker refused message {0}")]
    Refused(u64),
    /// The broker has cancelled a consumer.
    #[error("the broker cancelled a consumer")]
    Cancelled,
    /// `basic.get` has found no message.
    #[error("the queue is empty")]
    Empty,
}

impl Error {
    /// Returns the failure that a method of the broker reports, if any.
    pub(crate) fn reported_by(method: Method<'_>) -> Option<Error> {
        match method {
            Method::Close { code, text, .. } => Some(Error::ConnectionClosed {
                code,
                text: text.into(),
            }),
            Method::ChannelClose { code, text, .. } => Some(Error::ChannelClosed {
                code,
                text: text.into(),
            }),
            Method::Nack { tag, .. } => Some(Error::Refused(tag)),
            Method::Cancel { .. } => Some(Error::Cancelled),
            Method::GetEmpty => Some(Error::Empty),
            _ => None,
        }
    }
}

impl From<Error> for io::Error {
    fn from(error: Error) -> io::Error {
        match error {
            Error::Io(error) => error,
            other => io::Error::other(other),
        }
    }
}
