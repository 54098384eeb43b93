//! The names that earlier releases have for items of this module.

use crate::Route;
use packhorse_model::{BrokerId, QueueId};

/// See [`OrderReport`](super::OrderReport).
#[deprecated(note = "use `OrderReport`")]
pub type CustodyReport = super::OrderReport;

// Unlike a type alias, this lets a program import the variants.
pub use super::SubscriberSet as Audience;

impl Route {
    /// See [`Self::is_origin`].
    #[deprecated(note = "use `is_origin`")]
    pub fn is_home(&self, broker: BrokerId, queue: QueueId) -> bool {
        self.is_origin(broker, queue)
    }
}
