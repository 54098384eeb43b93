//! Lets the shards agree on when the XA clients of a node that shuts down have finished. A branch
//! needs the registry and the shards of its queues, so no shard may stop before that.

use super::ClusterXa;
use packhorse_engine::mail::XaMail;

#[derive(Debug, Default)]
pub(super) struct Finishing {
    /// An OpenWire or Core client of any shard has begun a branch in this run.
    pub(super) is_needed: bool,
    pub(super) finished_shards: usize,
}

impl ClusterXa<'_> {
    /// Notes that an OpenWire or Core client begins a branch.
    pub fn note_use(&mut self) {
        if !self.state.finishing.is_needed {
            self.state.finishing.is_needed = true;
            self.branches
                .cx
                .outbox
                .send_to_others(|| XaMail::InUse.into());
        }
    }

    /// Returns whether a shutdown must wait for the XA clients of any shard.
    pub fn has_unfinished_shards(&self) -> bool {
        let finishing = &self.state.finishing;
        finishing.is_needed
            && finishing.finished_shards < usize::from(self.branches.cx.config.shards)
    }

    /// Tells all shards that this one has closed its XA clients. Call it once.
    pub fn finish_shard(&mut self) {
        self.state.finishing.finished_shards += 1;
        self.branches
            .cx
            .outbox
            .send_to_others(|| XaMail::ShardFinished.into());
    }
}
