//! Estimates for the steps of a sweep, in nanoseconds. They bound a slice without a clock.

/// The work of one turn.
pub(in crate::topology) const SLICE: usize = 250_000;
/// Looking at a queue or an exchange.
pub(in crate::topology) const VISIT: usize = 500;
/// Comparing a name with the literal start of a pattern.
pub(super) const COMPARISON: usize = 10;
/// Matching a name against a pattern.
pub(super) const MATCH: usize = 500;
/// A match that has run into its limit on backtracking.
pub(super) const FAILED_MATCH: usize = 250_000;
/// Deriving a queue's settings, and the queue's dispatch with them.
pub(in crate::topology) const REFRESH: usize = 10_000;
/// Compiling a regular expression.
pub(super) const COMPILATION: usize = 125_000;
