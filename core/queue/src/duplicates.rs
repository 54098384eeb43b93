//! Recognizes a message that is sent twice, by its producer's number or by its duplicate id.

mod ids;
mod producers;

pub use ids::IdBounds;
pub(crate) use ids::Ids;
pub use producers::Known;
pub(crate) use producers::Producers;
