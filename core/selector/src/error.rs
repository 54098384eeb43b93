//! Why a selector is refused.

use alloc::string::String;

/// An invalid selector: what is wrong, and where.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid selector at position {position}: {reason}")]
pub struct SyntaxError {
    position: usize,
    reason: String,
}

impl SyntaxError {
    /// `offset` counts bytes of `text`. The error reports it as a position in characters.
    pub(crate) fn new(text: &str, offset: usize, reason: impl Into<String>) -> SyntaxError {
        let before = text
            .char_indices()
            .take_while(|(at, _)| *at < offset)
            .count();
        SyntaxError {
            position: before + 1,
            reason: reason.into(),
        }
    }

    /// The position of the offending character, counted from 1.
    pub fn position(&self) -> usize {
        self.position
    }
}
