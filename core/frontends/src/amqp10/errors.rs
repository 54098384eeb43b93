//! AMQP error conditions for the broker's errors.

use packhorse_amqp10::Limits;
use packhorse_amqp10::codec::{self, Map, ValueWriter};
use packhorse_amqp10::producer::{DEDUP_LOST, DEDUP_UNDECIDED};
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_session::session::clip;

/// An error for the peer.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{condition}: {description}")]
pub(super) struct Refused {
    condition: &'static str,
    pub(super) description: String,
    /// The error's `info` field as an encoded map. Empty if there is none.
    info: Box<[u8]>,
}

impl Refused {
    pub(super) fn new(condition: &'static str, description: impl Into<String>) -> Refused {
        Refused {
            condition,
            description: description.into(),
            info: Box::default(),
        }
    }

    pub(super) fn with_info(self, key: &str, put_value: impl FnOnce(&mut Vec<u8>)) -> Refused {
        let mut info = Vec::new();
        ValueWriter::map(&mut info, |map| {
            codec::put_symbol(map.next(), key);
            put_value(map.next());
        });
        Refused {
            info: info.into(),
            ..self
        }
    }

    pub(super) fn error(&self) -> codec::Error<'_> {
        let info = Map::from_encoded(&self.info, &Limits::default()).ok();
        codec::Error {
            condition: self.condition,
            description: Some(&self.description),
            info,
        }
    }
}

impl From<packhorse_content::Error> for Refused {
    fn from(error: packhorse_content::Error) -> Refused {
        Error::from(error).into()
    }
}

impl From<Error> for Refused {
    fn from(error: Error) -> Refused {
        let condition = match error.kind {
            ErrorKind::NotFound => "amqp:not-found",
            ErrorKind::Deleted | ErrorKind::Lapsed => "amqp:resource-deleted",
            ErrorKind::Full | ErrorKind::DiskFull | ErrorKind::Limit => {
                "amqp:resource-limit-exceeded"
            }
            ErrorKind::Unauthorized => "amqp:unauthorized-access",
            ErrorKind::Invalid => "amqp:invalid-field",
            ErrorKind::NotImplemented => "amqp:not-implemented",
            ErrorKind::NotJoined => "amqp:precondition-failed",
            ErrorKind::Locked => "amqp:resource-locked",
            ErrorKind::Stolen => "amqp:link:stolen",
            ErrorKind::DuplicateUnknown => DEDUP_LOST,
            ErrorKind::DuplicateUndecided => DEDUP_UNDECIDED,
            //= amqp10 4.5.9
            ErrorKind::UnknownTransaction => "amqp:transaction:unknown-id",
            ErrorKind::RolledBack | ErrorKind::Duplicate => "amqp:transaction:rollback",
            ErrorKind::TimedOut => "amqp:transaction:timeout",
        };
        Refused::new(condition, error.text)
    }
}

impl From<codec::DecodeError> for Refused {
    fn from(error: codec::DecodeError) -> Refused {
        Refused::new(error.condition(), error.to_string())
    }
}

/// Formats a peer's error for the log.
pub(super) fn describe(error: &codec::Error<'_>) -> String {
    match error.description {
        Some(description) => format!("{}: {}", clip(error.condition), clip(description)),
        None => clip(error.condition).into(),
    }
}
