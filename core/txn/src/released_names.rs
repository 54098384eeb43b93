//! The names that earlier releases have for items of this crate.

/// See [`Coordinator`](crate::Coordinator).
#[deprecated(note = "use `Coordinator`")]
pub type Home<P> = crate::Coordinator<P>;

// Unlike a type alias, this lets a program import the variants.
pub use crate::OperatorAction as Act;
