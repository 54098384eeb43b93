//! Bounds the memory of large frames that a shard's connections must receive whole.

use super::{Broker, LARGE_FROM_BYTES};
use packhorse_model::ConnectionId;
use std::collections::BTreeMap;

/// Incomplete large frames may use this fraction of `limits.memory_bytes`, apart from the two largest.
const MEMORY_DIVISOR: u64 = 4;

/// The bytes that each connection has received of its current large frame.
pub(super) type InputBudget = BTreeMap<ConnectionId, u64>;

impl Broker<'_> {
    /// Records how much input a connection has buffered, and returns whether it may read more. If not, ask again later.
    ///
    /// The two largest frames always continue, so that some frame completes even if one peer has stalled.
    pub(crate) fn may_buffer_input(&mut self, connection: ConnectionId, bytes: usize) -> bool {
        let buffered = &mut self.links.input_budget;
        if bytes <= LARGE_FROM_BYTES {
            buffered.remove(&connection);
            return true;
        }
        buffered.insert(connection, bytes as u64);
        // Sizes are rounded, or frames that grow in step would each seem the largest right after their read.
        let rank = |bytes: u64, id: ConnectionId| (bytes / LARGE_FROM_BYTES as u64, id);
        let budget = self.cx.config.memory_bytes / MEMORY_DIVISOR / u64::from(self.cx.config.shards);
        buffered.values().sum::<u64>() <= budget
            || buffered.iter().filter(|(id, other)| rank(**other, **id) > rank(bytes as u64, connection)).count() < 2
    }
}
