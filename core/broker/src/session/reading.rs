//! Decides whether a connection's socket is read.

use super::{Pause, Turn};
use crate::links::{Broker, LARGE_FROM_BYTES, Producer};
use crate::mail::LinkRef;
use packhorse_model::{ConnectionId, SortedSet};

/// How often a paused connection checks whether there is memory again for large or unflushed messages.
const MEMORY_RETRY_MS: u64 = 5;

#[derive(Debug, Default)]
pub(super) struct Reading {
    /// The generations of the producers that buffer too much.
    congested: SortedSet<u32>,
    credited_producers: u32,
    /// The connection has published without credit, so only a pause can slow it down.
    is_uncredited: bool,
    /// The connection has a share of the shard's budget for large messages.
    uses_budget: bool,
}

impl Reading {
    pub(super) fn add_credited_producer(&mut self) {
        self.credited_producers += 1;
    }

    pub(super) fn remove_producer(&mut self, link: LinkRef, was_credited: bool) {
        self.congested.remove(&link.generation);
        self.credited_producers -= u32::from(was_credited);
    }

    /// Takes in a change of what a producer buffers.
    #[inline]
    pub(super) fn observe(&mut self, producer: &Producer, uses_credit: bool) {
        self.is_uncredited |= !uses_credit;
        let link = producer.producer_state().link.generation;
        let was_congested = !self.congested.is_empty() && self.congested.remove(&link);
        if producer.pauses_reading(was_congested) {
            self.congested.insert(link);
        }
    }

    /// Returns the pause, and when to decide again if no event will say so.
    pub(super) fn decide(
        &mut self,
        broker: &mut Broker<'_>,
        connection: ConnectionId,
        turn: &Turn,
    ) -> (Option<Pause>, Option<u64>) {
        let is_large = turn.buffered_bytes > LARGE_FROM_BYTES;
        let asks_budget = std::mem::replace(&mut self.uses_budget, is_large) || is_large;
        let lacks_memory = asks_budget && !broker.may_buffer_input(connection, turn.buffered_bytes)
            || self.is_uncredited && broker.pressure().withholds_credit;
        let by_broker = lacks_memory
            || !self.congested.is_empty()
            || self.credited_producers > 0 && broker.pressure().pauses_reading
            || self.is_uncredited && broker.pauses_connection(connection);
        (by_broker.then_some(Pause::Broker).or(turn.pause), lacks_memory.then(|| broker.mono_ms() + MEMORY_RETRY_MS))
    }

    pub(super) fn release_budget(&mut self, broker: &mut Broker<'_>, connection: ConnectionId) {
        if std::mem::take(&mut self.uses_budget) {
            broker.may_buffer_input(connection, 0);
        }
    }
}
