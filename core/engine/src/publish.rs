//! Stores one message in several queues, with one body, one record and one confirm
//! (`docs/decisions/0056-one-publish-path.md`).
//!
//! The targets are already resolved. They are the subscriptions of a topic, or the queues of a
//! *routed* message, which an exchange, a forwarding rule or a composite destination has chosen.
//! A topic has checked the message for all of its targets. The targets of a routed message each
//! check it themselves, and an `Outcome` combines their verdicts.
//!
//! If all targets are on the publishing shard, the copies go straight into the turn's batch, around
//! a `SharedBody`. Otherwise the messages of one turn form a *round*, which takes four steps:
//!
//! 1. At the end of the turn, [`Rounds`] offers each target shard its copies.
//! 2. Each queue reserves a position for its copy, where no consumer sees it, and votes. The
//!    `Reservations` of its shard remember that.
//! 3. With the last vote, the publishing shard has the sequence numbers for the record. A crash
//!    keeps all of that record or none.
//! 4. When the record is durable, the target shards release the positions, and the producers get
//!    their answers.
//!
//! The queues' side of these steps is in `queues/copies.rs`.

mod body;
mod draft;
mod outcome;
mod record;
mod refusing;
mod reservations;
mod rounds;

pub(crate) use body::SharedBody;
pub(crate) use draft::send_to_targets;
pub(crate) use outcome::Outcome;
pub(crate) use record::annotate;
pub(crate) use reservations::{Reservation, Reservations, ReservedEntry, ReservedRound};
pub(crate) use rounds::TopicCopy;
pub use rounds::{LastRound, Rounds};

use crate::mail::Payload;
use packhorse_model::Head;

/// Returns whether the publishing shard records a copy. A file is always recorded, because the
/// store counts its users.
#[inline]
pub(crate) fn is_recorded(head: &Head, payload: &Payload<'_>) -> bool {
    head.persistent() || payload.file().is_some()
}
