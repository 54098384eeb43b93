//! The names that earlier releases have for items of this crate.

/// See [`QueueStatistics`](crate::QueueStatistics).
#[deprecated(note = "use `QueueStatistics`")]
pub type QueueFigures = crate::QueueStatistics;

// A type alias would lack the constructor.
pub use crate::TxStatistics as TxFigures;

// Unlike a type alias, this lets a program import the variants.
pub use crate::OperatorAction as Act;
