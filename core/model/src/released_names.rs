//! The names that earlier releases have for items of this crate.

use crate::{QueueId, RetentionQueue};

// Unlike a type alias, this lets a program import the variants.
pub use crate::RetentionQueue as Companion;

impl QueueId {
    /// See [`Self::retention_queue`].
    #[deprecated(note = "use `retention_queue`")]
    pub fn companion(self, kind: RetentionQueue) -> QueueId {
        self.retention_queue(kind)
    }

    /// See [`Self::is_retention_queue`].
    #[deprecated(note = "use `is_retention_queue`")]
    pub fn is_companion(self) -> bool {
        self.is_retention_queue()
    }
}
