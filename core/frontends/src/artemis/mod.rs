//! The Artemis Core front end (`docs/decisions/0052-artemis-core.md`).
//!
//! A connection's packets run in order. If a packet needs a link, a transaction or a login, it
//! requests that and stays in the input. When the broker has answered, the packet runs again from
//! the start. The wait for durability or for a full queue only delays a response or a grant of
//! credit, and does not hold back the input.

mod anycast;
mod channel;
mod connection;
mod consumers;
mod destinations;
mod failover;
mod filters;
mod inspect;
mod login;
mod named_temporaries;
mod replies;
mod sender;
mod shared;
mod subscriber;
mod transactions;

pub use connection::Connection;

use packhorse_engine::error::{Error, ErrorKind};

/// Codes of the client's exception types that have no matching [`ErrorKind`].
const QUEUE_EXISTS: i32 = 101;
const INVALID_FILTER: i32 = 103;
const INCOMPATIBLE_VERSION: i32 = 108;
const DUPLICATE_METADATA: i32 = 114;
const SUBSCRIPTION_DIFFERS: i32 = 118;

/// Why a packet has not completed.
enum Stop {
    /// The packet stays in the input, and runs again when the connection's wait has ended.
    Again,
    /// The packet has failed, and the client gets an exception of this type.
    Failed(i32, Error),
}

/// Returns the code of the client's `ActiveMQExceptionType` for an error.
fn exception_type(error: &Error) -> i32 {
    match error.kind {
        ErrorKind::NotFound | ErrorKind::Deleted => 100,
        ErrorKind::Locked => 104,
        ErrorKind::Unauthorized => 105,
        ErrorKind::RolledBack | ErrorKind::TimedOut | ErrorKind::UnknownTransaction => 111,
        ErrorKind::Duplicate => 113,
        ErrorKind::Full | ErrorKind::DiskFull => 210,
        ErrorKind::NotImplemented => 213,
        _ => 999,
    }
}

impl From<Error> for Stop {
    fn from(error: Error) -> Stop {
        Stop::Failed(exception_type(&error), error)
    }
}

fn refuse<T>(kind: ErrorKind, text: impl Into<String>) -> Result<T, Stop> {
    Err(Error::new(kind, text).into())
}
