//! Errors, and whether the failed call may be repeated.

use crate::{Failure, Reason};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use core::fmt;
use packhorse_amqp10::codec::{self, SaslCode};
use packhorse_amqp10::engine::Misuse;
use packhorse_amqp10::producer::{DEDUP_LOST, DEDUP_UNDECIDED};

/// The class of an [`Error`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// A URL, option or message is invalid.
    InvalidArgument,
    /// No broker could be reached.
    Unreachable,
    /// The TLS files are unusable, or the handshake was refused.
    Tls,
    /// The broker refused the login, or the user lacks a permission.
    Unauthorized,
    /// The connection ended before the call took effect.
    ConnectionLost,
    /// The broker did not answer in time, and repeating the call does no harm.
    Timeout,
    /// The broker violated the protocol.
    Protocol,
    /// The address or subscription does not exist, or was deleted.
    NotFound,
    /// A queue or disk is full, or another limit of the broker is reached.
    ResourceLimit,
    /// A message exceeds the size limit of the broker or the consumer.
    TooLarge,
    /// The broker lacks the feature.
    Unsupported,
    /// The broker refused for another reason; see [`Error::condition`].
    Rejected,
    /// Nothing in the transaction took effect, and its received messages are redelivered.
    TransactionRolledBack,
    /// The send, acknowledgement or commit may or may not have taken effect.
    InDoubt,
    /// The delivery is from before a rollback, recover or reconnect. The broker redelivers it
    /// unless it was settled.
    Stale,
    /// An XA verb failed; see [`Error::xa_code`].
    Xa,
    /// A message or its body cannot be decoded.
    Decode,
    /// The call is not allowed in this mode or at this point.
    IllegalState,
    /// The application has closed the handle, its session or its connection.
    Closed,
    /// A local I/O operation failed, such as reading the source of a streamed body.
    Io,
}

/// Why a call failed. Cloning is cheap.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}", .0.text)]
pub struct Error(Arc<Details>);

#[derive(Clone, PartialEq, Eq)]
struct Details {
    kind: ErrorKind,
    text: String,
    condition: Option<String>,
    description: Option<String>,
    xa_code: Option<i32>,
    /// The cause of this error is permanent.
    would_recur: bool,
}

impl Error {
    /// Creates an error that displays as `text`.
    pub fn new(kind: ErrorKind, text: impl Into<String>) -> Error {
        Error(Arc::new(Details {
            kind,
            text: text.into(),
            condition: None,
            description: None,
            xa_code: None,
            would_recur: false,
        }))
    }

    /// Returns the class of the error.
    pub fn kind(&self) -> ErrorKind {
        self.0.kind
    }

    /// Returns whether repeating the call, or the whole transaction, may succeed and cannot apply
    /// it twice.
    ///
    /// This is false for [`ErrorKind::InDoubt`], where a retry may duplicate, and for errors that
    /// would only recur.
    pub fn is_retry_safe(&self) -> bool {
        match self.kind() {
            ErrorKind::Unreachable
            | ErrorKind::ConnectionLost
            | ErrorKind::Timeout
            | ErrorKind::ResourceLimit => true,
            ErrorKind::TransactionRolledBack => !self.0.would_recur,
            ErrorKind::InDoubt => false,
            _ => {
                self.condition() == Some(DEDUP_UNDECIDED)
                    || self.xa_code() == Some(super::xa::XA_RETRY)
            }
        }
    }

    /// Returns the broker's AMQP error condition, such as `amqp:not-found`.
    pub fn condition(&self) -> Option<&str> {
        self.0.condition.as_deref()
    }

    /// Returns the broker's explanation of the condition.
    pub fn broker_description(&self) -> Option<&str> {
        self.0.description.as_deref()
    }

    /// Returns the XA return code of a failed XA verb, such as -4 for `XAER_NOTA`.
    pub fn xa_code(&self) -> Option<i32> {
        self.0.xa_code
    }

    /// Returns an error of `kind` that names this one as its cause, and keeps its condition.
    #[must_use]
    pub fn context(&self, kind: ErrorKind, what: &str) -> Error {
        let would_recur = !self.is_retry_safe() && self.kind() != ErrorKind::InDoubt;
        Error(Arc::new(Details {
            kind,
            would_recur,
            text: format!("{what}: {self}"),
            ..Details::clone(&self.0)
        }))
    }

    pub(super) fn rolled_back(&self) -> Error {
        self.context(
            ErrorKind::TransactionRolledBack,
            "the transaction was rolled back",
        )
    }

    pub(super) fn in_doubt(&self, what: &str) -> Error {
        if self.kind() == ErrorKind::InDoubt {
            return self.clone();
        }
        self.context(
            ErrorKind::InDoubt,
            &format!("the outcome of the {what} is unknown"),
        )
    }

    pub(super) fn with_xa_code(mut self, code: i32) -> Error {
        Arc::make_mut(&mut self.0).xa_code = Some(code);
        self
    }

    pub(super) fn closed(what: &str) -> Error {
        Error::new(ErrorKind::Closed, format!("the {what} is closed"))
    }

    pub(super) fn stale() -> Error {
        let text =
            "the delivery is from before a rollback, recover or reconnect; wait for its redelivery";
        Error::new(ErrorKind::Stale, text)
    }

    pub(super) fn rejected(error: Option<codec::Error<'_>>) -> Error {
        let Some(error) = error else {
            return Error::new(ErrorKind::Rejected, "the broker refused without a reason");
        };
        let kind = match error.condition {
            "amqp:not-found" | "amqp:resource-deleted" => ErrorKind::NotFound,
            "amqp:unauthorized-access" => ErrorKind::Unauthorized,
            "amqp:resource-limit-exceeded" => ErrorKind::ResourceLimit,
            "amqp:link:message-size-exceeded" => ErrorKind::TooLarge,
            "amqp:not-implemented" => ErrorKind::Unsupported,
            "amqp:transaction:rollback" | "amqp:transaction:timeout" => {
                ErrorKind::TransactionRolledBack
            }
            DEDUP_LOST => ErrorKind::InDoubt,
            _ => ErrorKind::Rejected,
        };

        Error(Arc::new(Details {
            kind,
            text: Reason::Peer(error)
                .to_string()
                .replace(char::is_control, " "),
            condition: Some(error.condition.into()),
            description: error.description.map(String::from),
            xa_code: None,
            would_recur: false,
        }))
    }

    pub(super) fn ended(reason: &Reason<'_>) -> Error {
        match reason {
            Reason::None => Error::new(ErrorKind::Rejected, "ended by the broker without a reason"),
            Reason::Peer(error) => Error::rejected(Some(*error)),
            Reason::Fault(fault) => Error::protocol(fault),
        }
    }

    pub(super) fn protocol(what: impl fmt::Display) -> Error {
        Error::new(
            ErrorKind::Protocol,
            format!("the broker violated AMQP 1.0: {what}"),
        )
    }

    pub(super) fn failure(failure: &Failure) -> Error {
        match failure {
            Failure::Fault(fault) => Error::protocol(fault),
            Failure::LoginRefused {
                code: SaslCode::SysTemp,
            } => Error::new(ErrorKind::Unreachable, failure.to_string()),
            _ => Error::new(ErrorKind::Unauthorized, failure.to_string()),
        }
    }

    pub(super) fn misuse(misuse: Misuse) -> Error {
        let kind = match misuse {
            Misuse::Full => ErrorKind::ResourceLimit,
            Misuse::TooLarge | Misuse::FrameTooSmall => ErrorKind::TooLarge,
            _ => ErrorKind::IllegalState,
        };
        Error::new(kind, misuse.to_string())
    }
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {self}", self.kind())
    }
}
