//! Protocol-neutral errors. Each front end maps an [`ErrorKind`] to a code of its protocol.

mod throttle;

pub use throttle::Throttle;

use crate::command::{Refusal, RefusalKind};
use packhorse_content as content;
use packhorse_model::{AddressError, QueueId, QueueName};
use packhorse_txn::{Cause, NoWork};

/// Why the broker refused a request or ended a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// What the request names does not exist.
    NotFound,
    /// The destination was deleted.
    Deleted,
    /// A transient queue was deleted, which is routine.
    Lapsed,
    /// The queue has reached one of its limits.
    Full,
    /// The store is short of space.
    DiskFull,
    /// This node has not joined its cluster, or cannot use the cluster's log for now.
    NotJoined,
    /// A limit of the broker was reached.
    Limit,
    /// The user lacks a permission.
    Unauthorized,
    /// The request is not valid.
    Invalid,
    /// The broker does not support the request.
    NotImplemented,
    /// A newer link took over the name.
    Stolen,
    /// Another consumer is using the subscription.
    Locked,
    /// The queue no longer remembers whether it stored this message.
    DuplicateUnknown,
    /// The same message is part of an undecided transaction.
    DuplicateUndecided,
    /// The transaction was rolled back, because one of its messages is a duplicate.
    Duplicate,
    /// The request names a transaction that is not known.
    UnknownTransaction,
    /// The transaction was rolled back.
    RolledBack,
    /// A time limit has passed.
    TimedOut,
}

/// An error with a description for the peer and the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    /// The category, which a front end maps to its protocol's code.
    pub kind: ErrorKind,
    /// The description for the client.
    pub text: String,
    /// The message that a full queue has refused is too large for the empty queue too.
    pub never_fits: bool,
}

impl Error {
    /// Creates an error with a description for the client.
    pub fn new(kind: ErrorKind, text: impl Into<String>) -> Error {
        Error {
            kind,
            text: text.into(),
            never_fits: false,
        }
    }

    /// The queue of an open link was deleted.
    pub fn deleted() -> Error {
        Error::new(ErrorKind::Deleted, "the queue was deleted")
    }

    /// Returns the error for a link whose queue is gone.
    pub fn deleted_queue(id: QueueId) -> Error {
        Error {
            kind: if id.is_transient() {
                ErrorKind::Lapsed
            } else {
                ErrorKind::Deleted
            },
            ..Error::deleted()
        }
    }

    /// Returns the error for a temporary destination that does not exist.
    pub fn temporary_missing(name: &QueueName) -> Error {
        let text = format!(
            "the temporary destination \"{name}\" does not exist; it ends with the link that created it"
        );
        Error::new(ErrorKind::NotFound, text)
    }

    /// The queue was deleted while a link to it was opening.
    pub fn deleted_while_opening() -> Error {
        Error {
            kind: ErrorKind::NotFound,
            ..Error::deleted()
        }
    }

    /// Returns the cause of the rollback, if this error refuses a send in a transaction.
    pub fn rollback_cause(&self) -> Cause {
        match self.kind {
            ErrorKind::DiskFull | ErrorKind::NotJoined => Cause::Unavailable,
            _ => Cause::OperationFailed,
        }
    }

    /// Returns the error for a message that the store has no space for.
    pub fn disk_full() -> Error {
        Error::new(
            ErrorKind::DiskFull,
            "the data disk is full; try again after messages are consumed or space is freed",
        )
    }
}

impl From<AddressError> for Error {
    fn from(error: AddressError) -> Error {
        let unsupported = matches!(error, AddressError::Unsupported { .. });
        let kind = if unsupported {
            ErrorKind::NotImplemented
        } else {
            ErrorKind::Invalid
        };
        Error::new(kind, format!("address: {error}"))
    }
}

impl From<packhorse_access::Error> for Error {
    fn from(error: packhorse_access::Error) -> Error {
        let is_limit = error.kind == packhorse_access::ErrorKind::Limit;
        let kind = if is_limit {
            ErrorKind::Limit
        } else {
            ErrorKind::Unauthorized
        };
        Error::new(kind, error.text)
    }
}

impl From<content::Error> for Error {
    fn from(error: content::Error) -> Error {
        let kind = match error.kind {
            content::ErrorKind::Invalid => ErrorKind::Invalid,
            content::ErrorKind::Limit => ErrorKind::Limit,
            content::ErrorKind::NotImplemented => ErrorKind::NotImplemented,
        };
        Error::new(kind, error.text)
    }
}

impl From<packhorse_stomp::HeaderError> for Error {
    fn from(error: packhorse_stomp::HeaderError) -> Error {
        content::Error::from(error).into()
    }
}

impl From<packhorse_openwire::Error> for Error {
    fn from(error: packhorse_openwire::Error) -> Error {
        content::Error::from(error).into()
    }
}

impl From<Cause> for Error {
    fn from(cause: Cause) -> Error {
        let kind = match cause {
            Cause::Timeout => ErrorKind::TimedOut,
            Cause::DuplicateId => ErrorKind::Duplicate,
            _ => ErrorKind::RolledBack,
        };
        Error::new(kind, format!("the transaction was rolled back: {cause}"))
    }
}

impl From<NoWork> for Error {
    fn from(why: NoWork) -> Error {
        match why {
            NoWork::Unknown => Error::new(
                ErrorKind::UnknownTransaction,
                "there is no such transaction",
            ),
            NoWork::RolledBack(cause) => cause.into(),
            NoWork::Limit(refusal) => Error::new(ErrorKind::Limit, refusal.to_string()),
        }
    }
}

impl From<Error> for Refusal {
    fn from(error: Error) -> Refusal {
        let (kind, code) = match error.kind {
            ErrorKind::Limit => (RefusalKind::Conflict, "queue-limit"),
            ErrorKind::Full => (RefusalKind::Conflict, "queue-full"),
            ErrorKind::Deleted => (RefusalKind::NotFound, "queue-not-found"),
            ErrorKind::Unauthorized => (RefusalKind::Forbidden, "forbidden"),
            ErrorKind::DiskFull => (RefusalKind::Unavailable, "disk-full"),
            ErrorKind::NotJoined => (RefusalKind::Unavailable, "not-joined"),
            _ => (RefusalKind::Invalid, "invalid-name"),
        };
        Refusal {
            kind,
            code,
            detail: error.text,
        }
    }
}
