//! The names that earlier releases have for items of this crate.

/// See [`PartTotals`](crate::PartTotals).
#[deprecated(note = "use `PartTotals`")]
pub type Figures = crate::PartTotals;
