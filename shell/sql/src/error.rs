//! Errors, classified by what the caller must do. No text contains a password.

use std::error::Error as _;
use std::io;

/// What an error means for the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// The URL, the login, the role's rights or the server's settings are wrong.
    Config,
    /// The stored data cannot be used: it is newer, incomplete or rewound.
    Data,
    /// Another process holds the node.
    InUse,
    /// A statement failed, and would fail again.
    Failed,
    /// The statement may or may not have taken effect. Try again.
    Unavailable,
    /// The database's disk is full. Try again.
    Full,
    /// This process no longer holds the node.
    Fenced,
}

/// An error with one sentence for the operator.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct Error {
    /// What it means for the process.
    pub kind: ErrorKind,
    /// What happened, and what to do.
    pub text: String,
    /// Whether one of the server's time limits ended the statement, which then had no effect.
    pub(crate) hit_time_limit: bool,
}

impl ErrorKind {
    /// Returns an error of this kind.
    pub fn error(self, text: impl Into<String>) -> Error {
        Error {
            kind: self,
            text: text.into(),
            hit_time_limit: false,
        }
    }

    /// Classifies a SQLSTATE by its code or by its class, which is the first two characters. Codes
    /// that begin with `PH` come from the functions of the schema `packhorse`.
    fn of_sql_state(code: &str) -> ErrorKind {
        let class = code.get(..2).unwrap_or_default();
        match (code, class) {
            ("PH001", _) => ErrorKind::Fenced,
            ("53100", _) => ErrorKind::Full,
            // A missing privilege, a refused login or an unknown database.
            ("42501", _) | (_, "28" | "3D") => ErrorKind::Config,
            // Read-only, timeouts and locks; then connections, deadlocks, resources, and cancels or
            // shutdowns.
            ("PH002" | "25006" | "25P03" | "25P04" | "55P03", _)
            | (_, "08" | "40" | "53" | "57") => ErrorKind::Unavailable,
            _ => ErrorKind::Failed,
        }
    }
}

impl Error {
    /// Returns whether another attempt may succeed.
    pub fn is_transient(&self) -> bool {
        matches!(self.kind, ErrorKind::Unavailable | ErrorKind::Full)
    }

    /// Returns the exit code of a process that ends with this error.
    pub fn exit_code(&self) -> u8 {
        match self.kind {
            ErrorKind::Config => 64,
            ErrorKind::Data => 65,
            ErrorKind::InUse | ErrorKind::Fenced => 66,
            ErrorKind::Failed | ErrorKind::Unavailable | ErrorKind::Full => 70,
        }
    }
}

impl From<tokio_postgres::Error> for Error {
    fn from(error: tokio_postgres::Error) -> Error {
        // The detail of a server error is left out, because it can quote stored values.
        if let Some(error) = error.as_db_error() {
            let code = error.code().code();
            // A pooler has switched to a replica, which calls `BEGIN READ WRITE` unsupported.
            if code == "0A000" && error.routine() == Some("call_bool_check_hook") {
                return ErrorKind::Unavailable.error(error.message());
            }

            // The timeouts for statements, locks, transactions and idle sessions.
            let hit_time_limit = matches!(code, "57014" | "55P03" | "25P04" | "57P05");
            return Error {
                hit_time_limit,
                ..ErrorKind::of_sql_state(code).error(error.message())
            };
        }

        let Some(cause) = error.source() else {
            return ErrorKind::Unavailable.error(error.to_string());
        };
        match cause.downcast_ref::<io::Error>() {
            Some(cause) => ErrorKind::Unavailable.error(packhorse_tls::explain(cause)),
            None => ErrorKind::Failed.error(format!("{error}: {cause}")),
        }
    }
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Error {
        ErrorKind::Failed.error(format!(
            "{error}; check the resource limits of this process (ulimit -a)"
        ))
    }
}
