//! Errors in a history itself. They say nothing about the broker, because an unreadable history is
//! not checked.

/// A history file is malformed or inconsistent.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{file}:{line}: {what}")]
pub struct HistoryError {
    /// The name under which the file was passed to the checker.
    pub file: String,
    /// The line number from 1, or 0 for the whole file. In a binary file, the record number.
    pub line: u64,
    /// What is wrong.
    pub what: String,
}

impl HistoryError {
    pub(crate) fn new(file: &str, line: u64, what: impl Into<String>) -> HistoryError {
        HistoryError {
            file: file.to_owned(),
            line,
            what: what.into(),
        }
    }
}
