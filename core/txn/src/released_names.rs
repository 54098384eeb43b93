//! The names that earlier releases have for items of this crate.

/// See [`Coordinator`](crate::Coordinator).
#[deprecated(note = "use `Coordinator`")]
pub type Home<P> = crate::Coordinator<P>;

/// See [`OperatorAction`](crate::OperatorAction).
#[deprecated(note = "use `OperatorAction`")]
pub type Act = crate::OperatorAction;
