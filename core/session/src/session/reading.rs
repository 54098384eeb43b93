//! Decides whether a connection's socket is read.

use super::{Pause, Session, Turn};
use crate::links::{Broker, Producer};
use packhorse_engine::mail::LinkRef;
use packhorse_model::{ConnectionId, SortedSet};

/// How often a paused connection checks for a cause whose end no event announces.
const RETRY_MS: u64 = 5;
/// The same while the node is not current, which can last long and affect every connection.
const LAPSE_RETRY_MS: u64 = 100;

#[derive(Debug, Default)]
pub(super) struct Reading {
    /// The producers that buffer too much, each identified by its link's `generation`.
    congested: SortedSet<u32>,
    credited_producers: u32,
    /// The connection has published without credit, so only a pause can slow it down.
    is_uncredited: bool,
    /// Input that waits until the node knows whether the connection still has its login and its
    /// client id.
    pub(super) withheld: Vec<u8>,
    /// Set while a shutdown waits for the connection's confirms. It collects the input that was
    /// read before the pause took effect.
    held_for_shutdown: Option<Vec<u8>>,
}

impl Session {
    /// Stops taking input, so that the connection runs out of work before a shutdown closes it.
    /// Returns whether it was still taking input.
    pub fn stop_input(&mut self) -> bool {
        let was_running = self.reading.held_for_shutdown.is_none();
        self.reading.held_for_shutdown.get_or_insert_default();
        was_running
    }

    /// Keeps `bytes` back after [`Session::stop_input`]. Returns whether it has done so.
    #[inline]
    pub fn hold_if_stopped(&mut self, bytes: &[u8]) -> bool {
        let Some(held) = &mut self.reading.held_for_shutdown else {
            return false;
        };
        held.extend_from_slice(bytes);
        true
    }

    /// Undoes [`Session::stop_input`], and returns what was kept back.
    pub fn resume_input(&mut self) -> Vec<u8> {
        self.reading.held_for_shutdown.take().unwrap_or_default()
    }
}

impl Reading {
    pub(super) fn add_credited_producer(&mut self) {
        self.credited_producers += 1;
    }

    pub(super) fn remove_producer(&mut self, link: LinkRef, was_credited: bool) {
        self.congested.remove(&link.generation);
        self.credited_producers -= u32::from(was_credited);
    }

    /// Notes whether a producer now buffers so much that reading must pause.
    #[inline]
    pub(super) fn observe(&mut self, producer: &Producer, uses_credit: bool) {
        self.is_uncredited |= !uses_credit;
        let link = producer.producer_state().link.generation;
        let was_congested = !self.congested.is_empty() && self.congested.remove(&link);
        if producer.pauses_reading(was_congested) {
            self.congested.insert(link);
        }
    }

    /// Returns why reading must pause, if it must. Also returns a time to decide again, if no event
    /// will end the pause.
    pub(super) fn decide(
        &mut self,
        broker: &mut Broker<'_>,
        connection: ConnectionId,
        turn: &Turn,
    ) -> (Option<Pause>, Option<u64>) {
        let lacks_memory = self.is_uncredited && broker.pressure().withholds_credit;
        let must_retry = lacks_memory || !self.withheld.is_empty();
        let by_broker = must_retry
            || self.held_for_shutdown.is_some()
            || broker.is_spooling_behind(connection)
            || !self.congested.is_empty()
            || (self.credited_producers > 0 && broker.pressure().pauses_reading)
            || (self.is_uncredited && broker.pauses_connection(connection));

        let pause = if by_broker {
            Some(Pause::Broker)
        } else {
            turn.pause
        };
        let interval_ms = if lacks_memory || broker.cx.is_current() {
            RETRY_MS
        } else {
            LAPSE_RETRY_MS
        };
        let retry_ms = must_retry.then(|| broker.mono_ms() + interval_ms);
        (pause, retry_ms)
    }
}
