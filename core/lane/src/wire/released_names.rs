//! The names that earlier releases have for items of this module.

use crate::Route;
use packhorse_model::{BrokerId, QueueId};

/// See [`OrderReport`](super::OrderReport).
#[deprecated(note = "use `OrderReport`")]
pub type CustodyReport = super::OrderReport;

/// See [`SubscriberSet`](super::SubscriberSet).
#[deprecated(note = "use `SubscriberSet`")]
pub type Audience = super::SubscriberSet;

impl Route {
    /// See [`Self::is_origin`].
    #[deprecated(note = "use `is_origin`")]
    pub fn is_home(&self, broker: BrokerId, queue: QueueId) -> bool {
        self.is_origin(broker, queue)
    }
}
