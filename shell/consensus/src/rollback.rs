//! Detects files that have gone back in place, as with a snapshot of the volume.
//!
//! Such files look valid, but may lack votes and entries that others rely on. So each replica tells
//! its peers how far its files have got, and they store that and tell it back. After a start, a
//! replica makes and answers no call of Raft with a peer until it has checked what that peer saw.

use crate::codec::Codec;
use crate::struct_codec;
use crate::types::ReplicaId;
use bytes::Bytes;

/// How far a replica's files are durable. It rises with each write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Watermark {
    /// Rises whenever the log continues in another file.
    pub epoch: u64,
    /// The end of the log in that file.
    pub offset: u64,
}
struct_codec!(Watermark { epoch, offset });

/// A watermark that a replica has had.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sighting {
    /// The replica.
    pub replica: ReplicaId,
    /// A random number for each start of the replica.
    pub run: u64,
    /// How far its files were durable.
    pub watermark: Watermark,
}
struct_codec!(Sighting {
    replica,
    run,
    watermark
});

impl Sighting {
    /// Returns whether an earlier run had got further than the files that `start` has found.
    pub fn proves_rollback(&self, start: &Sighting) -> bool {
        self.replica == start.replica && self.run != start.run && self.watermark > start.watermark
    }

    /// Returns whether this sighting must replace a known one of the same node.
    pub fn supersedes(&self, known: &Sighting) -> bool {
        self.replica != known.replica || self.watermark > known.watermark
    }
}
