//! The outcome of a delivery, independent of the protocol. `docs/protocols/amqp.md` maps AMQP's
//! outcomes to it.

use alloc::string::String;
use bytes::Bytes;

/// How a delivery ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Removes the entry.
    Acknowledge,
    /// Requeues the entry with its counts unchanged, because the application did not see it.
    ReturnUnseen,
    /// Requeues the entry, and counts a delivery and a failed attempt.
    ReturnSeen {
        /// This consumer must not get the entry again.
        undeliverable_here: bool,
        /// Annotations to merge over the message's own, encoded map; empty = none.
        annotations: Bytes,
    },
    /// Requeues the entry after an abrupt disconnect, and counts a delivery
    /// (`docs/getting-started/guarantees.md`).
    ReturnLost {
        /// The application may have crashed on this message, so the queue may count a failed
        /// attempt.
        attempted: bool,
    },
    /// Requeues the entry with its counts unchanged, and applies the consumer's modifications.
    ReturnModified {
        /// This consumer must not get the entry again.
        undeliverable_here: bool,
        /// Annotations to merge over the message's own, encoded map; empty = none.
        annotations: Bytes,
    },
    /// The consumer gives up. A queue with a redelivery delay tries again, up to its delivery
    /// limit. Otherwise as `Reject`.
    Fail {
        /// The consumer's reason, may be empty.
        detail: String,
        /// A rollback has charged the attempt already.
        is_charged: bool,
    },
    /// Moves the entry to the dead-letter queue at once.
    Reject {
        /// The consumer's reason, may be empty.
        detail: String,
    },
}
