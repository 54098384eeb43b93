//! Takes one publish to queues on any shard, with one record and one confirm
//! (`docs/decisions/0021-topics.md`).
//!
//! A copy for a queue of the publishing shard is enqueued at once and never gets here. The others
//! take four steps:
//!
//! 1. The publishing shard puts a placeholder for each persistent copy into its batch, and holds
//!    the batch back. At the end of the turn, [`Rounds`] mails each target shard its copies as one
//!    *round*.
//! 2. [`Intake`] on that shard reserves a position for each of those copies, where no consumer sees
//!    it, and reports the sequence numbers.
//! 3. When all shards have reported, the batch is complete and goes to the store. It has the body
//!    once, and every copy. A crash keeps all of it or none.
//! 4. When the batch is durable, the target shards release their positions, and the producer gets
//!    its confirm.
//!
//! A report never waits for the disk, so a batch is held for one exchange of mail. A copy that
//! needs no record is enqueued in step 2, unless it would overtake a reserved one.

mod intake;
mod rounds;

pub(crate) use intake::{Intake, Targets};
pub(crate) use rounds::{RemoteCopy, RemoteQueue, Rounds};

use packhorse_model::Head;

/// Returns whether the publishing shard records a copy. A file is always recorded, because the
/// store counts its users.
#[inline]
fn is_recorded(head: &Head, is_large: bool) -> bool {
    head.persistent() || is_large
}
