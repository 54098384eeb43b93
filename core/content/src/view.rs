//! The view of a message that the protocols and the broker share.

mod ids;
mod outgoing;
mod target;

pub(crate) use ids::correlation_id;
pub(crate) use outgoing::Kind;
pub use outgoing::{Delivery, Outgoing};
pub use target::Target;
pub(crate) use target::escaped_queue_name;

use packhorse_model::{DuplicateId, Head};

/// What the broker needs to know about a message beside its content.
#[derive(Clone, Copy, Debug)]
pub struct Arrival {
    /// The message's head.
    pub head: Head,
    /// The duplicate id that the producer gave it.
    pub duplicate_id: Option<DuplicateId>,
}
