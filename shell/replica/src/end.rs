//! Why a member stops.

use std::io;

/// Why a member has stopped, or cannot start. The text says what happened and what to do.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub enum End {
    /// Its settings contradict those of the others.
    Config(String),
    /// Its data directory cannot take part in this set.
    Data(String),
    /// Another process has its data directory.
    InUse(String),
    /// A read, write or flush has failed.
    Storage(String),
    /// It cannot open its port.
    Listen(String),
    /// It must start again, and will then heal by itself.
    Restart(String),
    /// It has committed changes that the leader lacks. It must set its copy aside, and start again.
    #[error(
        "this member has confirmed changes that the set has lost, because another member's disk lost them while this one was away"
    )]
    Diverged,
    /// The set is dissolved, and this member's copy is to become a single broker.
    #[error("the replica set is dissolved")]
    Dissolved,
}

impl From<io::Error> for End {
    fn from(error: io::Error) -> End {
        if error.kind() == io::ErrorKind::InvalidData {
            return End::Data(error.to_string());
        }
        End::Storage(format!(
            "the replica's storage failed: {error}; check the disk and its free space, then start again"
        ))
    }
}

impl From<packhorse_disk::OpenError> for End {
    fn from(error: packhorse_disk::OpenError) -> End {
        match error.exit_code() {
            65 => End::Data(error.to_string()),
            66 => End::InUse(error.to_string()),
            _ => End::Storage(error.to_string()),
        }
    }
}
