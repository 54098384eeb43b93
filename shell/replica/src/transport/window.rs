//! How many bytes may be on their way to another member. Entries and relays each have a window.
//!
//! Heartbeats have their own connection, but share the buffers of the link. So the window shrinks
//! while they take longer than usual. Entries that wait for the follower's disk have left the link,
//! and do not count: a slow disk would otherwise get one small window per flush.

use std::time::Duration;

const MIN_BYTES: usize = 64 << 10;
const INITIAL_BYTES: usize = 256 << 10;
const MAX_BYTES: usize = 8 << 20;
/// A heartbeat may take this much longer than the fastest.
const TOLERATED_DELAY: Duration = Duration::from_millis(50);
/// The fastest round trip is raised by this much per heartbeat, so that it follows a new route.
const DRIFT: Duration = Duration::from_micros(200);

/// The size of the requests that await their responses.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct InFlightBytes {
    pub(crate) unanswered: usize,
    /// The part that is not known to have arrived.
    pub(crate) on_link: usize,
}

#[derive(Debug)]
pub(crate) struct Window {
    bytes: usize,
    fastest: Option<Duration>,
    /// The window has held bytes back since the last heartbeat.
    was_limiting: bool,
}

impl Default for Window {
    fn default() -> Window {
        Window {
            bytes: INITIAL_BYTES,
            fastest: None,
            was_limiting: false,
        }
    }
}

impl Window {
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Lets the window grow at the next fast heartbeat.
    pub(crate) fn on_limit_reached(&mut self) {
        self.was_limiting = true;
    }

    /// Returns whether another append may be sent.
    pub(crate) fn admits(&mut self, in_flight: InFlightBytes) -> bool {
        let has_room = in_flight.on_link < self.bytes;
        if !has_room {
            self.on_limit_reached();
        }
        has_room && in_flight.unanswered < MAX_BYTES
    }

    /// Takes the time that a heartbeat or a greeting has needed.
    pub(crate) fn on_round_trip(&mut self, round_trip: Duration) {
        let fastest = self
            .fastest
            .map_or(round_trip, |fastest| round_trip.min(fastest + DRIFT));
        self.fastest = Some(fastest);

        if round_trip > fastest + TOLERATED_DELAY {
            self.bytes = (self.bytes / 2).max(MIN_BYTES);
        } else if self.was_limiting {
            self.bytes = (self.bytes + self.bytes / 2).min(MAX_BYTES);
        }
        self.was_limiting = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the longest heartbeat and the final window on a link that queues the whole window.
    fn simulate(bytes_per_ms: usize, base_ms: u64) -> (u64, usize) {
        let mut window = Window::default();
        window.on_round_trip(Duration::from_millis(base_ms));

        let mut longest_ms = 0;
        for _ in 0..200 {
            assert!(!window.admits(InFlightBytes {
                unanswered: MAX_BYTES,
                on_link: MAX_BYTES,
            }));
            let round_trip_ms = base_ms.max((window.bytes / bytes_per_ms) as u64);
            longest_ms = longest_ms.max(round_trip_ms);
            window.on_round_trip(Duration::from_millis(round_trip_ms));
        }
        (longest_ms, window.bytes)
    }

    #[test]
    fn entries_that_wait_for_a_flush_count_only_toward_the_maximum() {
        let awaiting_flush = |unanswered| InFlightBytes {
            unanswered,
            on_link: 0,
        };

        let mut window = Window::default();
        assert!(window.admits(awaiting_flush(MAX_BYTES - 1)));
        assert!(!window.admits(awaiting_flush(MAX_BYTES)));
    }

    #[test]
    fn the_window_fills_a_fast_link_and_spares_the_heartbeats_on_a_slow_one() {
        assert_eq!(simulate(1_000_000, 1).1, MAX_BYTES);

        let (longest_ms, _) = simulate(2_500, 30);
        assert!(longest_ms < 200, "{longest_ms}");
    }
}
