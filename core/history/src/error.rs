//! Errors in a history itself. They say nothing about the broker, because an unreadable history is not checked.

use std::fmt;

/// A history file is malformed or inconsistent.
#[derive(Clone, Debug, PartialEq, Eq)]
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
        HistoryError { file: file.to_owned(), line, what: what.into() }
    }
}

impl fmt::Display for HistoryError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: {}", self.file, self.line, self.what)
    }
}

impl std::error::Error for HistoryError {}
