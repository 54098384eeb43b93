//! The names that earlier releases have for items of this crate.

use crate::{ShardPoll, shard_polls};
use std::io;

/// See [`ShardPoll`](crate::ShardPoll).
#[deprecated(note = "use `ShardPoll`")]
pub type Door = crate::ShardPoll;

/// See [`shard_polls`].
///
/// # Errors
///
/// The same as there.
#[deprecated(note = "use `shard_polls`")]
pub fn doors(shards: u16) -> io::Result<Vec<ShardPoll>> {
    shard_polls(shards)
}
