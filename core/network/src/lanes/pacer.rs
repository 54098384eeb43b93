//! Keeps one shard's messages from filling the buffers of a slow link, where every other frame
//! would wait behind them.
//!
//! The shard puts probes between its frames, and the peer echoes each on arrival. The window is
//! what the link has been measured to carry in one idle round trip plus [`TARGET_DELAY_MS`]. Each
//! shard measures only its own share of the link, so together they cause the same delay as one.

use packhorse_store::Ticket;
use std::collections::VecDeque;

/// How long frames may wait in the link's buffers.
const TARGET_DELAY_MS: u64 = 100;
/// The window before the first measurement, and after [`IDLE_MS`].
const INITIAL_WINDOW_BYTES: u64 = 256 << 10;
/// Exceeds [`PROBE_BYTES`], so that a full window always has a probe.
const MIN_WINDOW_BYTES: u64 = 32 << 10;
/// Minimum bytes between two probes.
const PROBE_BYTES: u64 = 16 << 10;
/// After this time without a probe, the link may have become slower.
const IDLE_MS: u64 = 2_000;
/// If even the smallest window is late for this long, the round trip itself has become longer.
const LATE_MS: u64 = 2_000;
/// By how much at most. Two senders on one link would otherwise take each other's frames for a
/// longer route, again and again.
const MAX_DETOUR_MS: u64 = 200;
/// Only a peer that reads without echoing reaches this limit.
const MAX_PROBES: usize = 4096;

#[derive(Debug)]
struct Probe {
    /// The bytes that were written before the probe.
    offset: u64,
    /// The probe leaves when this batch is durable.
    ticket: Ticket,
    departure: Option<Departure>,
}

#[derive(Clone, Copy, Debug)]
struct Departure {
    at_ms: u64,
    /// The bytes that were on their way then, up to the probe.
    bytes_ahead: u64,
}

#[derive(Debug)]
pub(super) struct Pacer {
    window: u64,
    /// Bytes that were written, that precede the latest probe, and that the peer has echoed.
    written: u64,
    probed: u64,
    received: u64,
    probes: VecDeque<Probe>,
    /// The shortest round trip on the present route.
    min_round_trip_ms: Option<u64>,
    /// The shortest on any route.
    record_round_trip_ms: u64,
    /// Since when all echoes have been late, with the smallest window.
    late_since_ms: Option<u64>,
    last_echo_ms: u64,
    /// The flush that is being timed, and when it began.
    timed_flush: Option<(Ticket, u64)>,
    flush_ms: u64,
}

impl Pacer {
    pub(super) fn new() -> Pacer {
        Pacer {
            window: INITIAL_WINDOW_BYTES,
            written: 0,
            probed: 0,
            received: 0,
            probes: VecDeque::new(),
            min_round_trip_ms: None,
            record_round_trip_ms: u64::MAX,
            late_since_ms: None,
            last_echo_ms: 0,
            timed_flush: None,
            flush_ms: 0,
        }
    }

    /// Returns how many more bytes may be written.
    pub(super) fn capacity(&self) -> u64 {
        self.window.saturating_sub(self.written - self.received)
    }

    /// Returns how many bytes one turn may prepare, beside `held` ones that wait for the window.
    /// Together they fill the link for the time of a flush.
    pub(super) fn allowance(&self, held: u64) -> u64 {
        let allowed_ms = self.min_round_trip_ms.unwrap_or(0) + TARGET_DELAY_MS;
        let per_flush = self.window.saturating_mul(self.flush_ms) / allowed_ms;
        let total = (self.window + per_flush).saturating_sub(self.written - self.received + held);

        // A turn's frames leave together, so they must not exceed the window by much.
        let capacity = if held == 0 { self.capacity() } else { 0 };
        total.min(capacity.max(self.window / 4))
    }

    /// Notes that frames begin to wait for a flush.
    pub(super) fn time_flush(&mut self, ticket: Ticket, now_ms: u64) {
        self.timed_flush.get_or_insert((ticket, now_ms));
    }

    /// Forgets a measurement that is too old to rely on.
    pub(super) fn restart_if_idle(&mut self, now_ms: u64) {
        if self.probes.is_empty() && self.last_echo_ms + IDLE_MS <= now_ms {
            self.window = self.window.min(INITIAL_WINDOW_BYTES);
        }
    }

    /// Counts bytes that leave once `ticket` is durable. Returns the offset of the probe that must
    /// follow them, if one is due. The first bytes always get one, which measures the idle link.
    pub(super) fn on_written(&mut self, bytes: u64, ticket: Ticket) -> Option<u64> {
        self.written += bytes;
        let is_due = self.probed == 0 || self.written - self.probed >= PROBE_BYTES;
        if !is_due || self.probes.len() >= MAX_PROBES {
            return None;
        }

        self.probed = self.written;
        self.probes.push_back(Probe {
            offset: self.written,
            ticket,
            departure: None,
        });
        Some(self.written)
    }

    /// Notes which probes have left. Their wait for the disk says nothing about the link.
    pub(super) fn on_durable(&mut self, durable: Ticket, now_ms: u64) {
        if let Some((_, began_ms)) = self.timed_flush.take_if(|(ticket, _)| *ticket <= durable) {
            self.flush_ms = now_ms - began_ms;
        }

        let first_waiting = self
            .probes
            .partition_point(|probe| probe.departure.is_some());
        for probe in self.probes.range_mut(first_waiting..) {
            if durable < probe.ticket {
                break;
            }
            probe.departure = Some(Departure {
                at_ms: now_ms,
                bytes_ahead: probe.offset - self.received,
            });
        }
    }

    pub(super) fn on_echo(&mut self, offset: u64, now_ms: u64) {
        while let Some(probe) = self.probes.pop_front_if(|probe| probe.offset <= offset) {
            self.received = probe.offset;
            self.last_echo_ms = now_ms;
            if let Some(departure) = probe.departure {
                let round_trip_ms = now_ms - departure.at_ms;
                self.adjust_window(departure.bytes_ahead, round_trip_ms);
                self.follow_longer_route(round_trip_ms, now_ms);
            }
        }
    }

    fn follow_longer_route(&mut self, round_trip_ms: u64, now_ms: u64) {
        self.record_round_trip_ms = self.record_round_trip_ms.min(round_trip_ms);

        let allowed_ms = self.min_round_trip_ms.unwrap_or(0) + TARGET_DELAY_MS;
        if self.window > MIN_WINDOW_BYTES || round_trip_ms <= allowed_ms {
            self.late_since_ms = None;
        } else if *self.late_since_ms.get_or_insert(now_ms) + LATE_MS <= now_ms {
            let limit_ms = self.record_round_trip_ms + MAX_DETOUR_MS;
            self.min_round_trip_ms = Some(round_trip_ms.min(limit_ms));
        }
    }

    /// Takes in that the link has carried `bytes` within `round_trip_ms`.
    fn adjust_window(&mut self, bytes: u64, round_trip_ms: u64) {
        let min_round_trip_ms = self.min_round_trip_ms.get_or_insert(round_trip_ms);
        *min_round_trip_ms = round_trip_ms.min(*min_round_trip_ms);

        let allowed_ms = *min_round_trip_ms + TARGET_DELAY_MS;
        let fitting = bytes.saturating_mul(allowed_ms) / round_trip_ms.max(1);
        if round_trip_ms > allowed_ms {
            self.window = self.window.min(fitting).max(MIN_WINDOW_BYTES);
        } else {
            // A short burst can pass faster than the link's lasting rate.
            self.window = self.window.max(fitting.min(bytes * 2));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BATCH_BYTES: u64 = 64 << 10;

    struct Outcome {
        /// The share of the link's rate that was used, in percent.
        utilization: u64,
        /// The longest wait in the link's buffer after the first two seconds.
        max_delay_ms: u64,
    }

    /// Lets `shards` send as much as they may over one link, for a minute. On the longest and fastest
    /// link, the window takes 5 s of that to grow.
    fn saturate(shards: usize, bytes_per_ms: u64, round_trip_ms: u64) -> Outcome {
        const DURATION_MS: u64 = 60_000;
        let mut pacers = Vec::from_iter((0..shards).map(|_| Pacer::new()));
        let mut echoes = VecDeque::new();
        let mut buffered = 0;
        let mut carried = 0;
        let mut max_delay_ms = 0;

        // The first frames of a session meet an idle link.
        for pacer in &mut pacers {
            let offset = pacer.on_written(100, Ticket(0)).unwrap();
            pacer.on_durable(Ticket(0), 0);
            pacer.on_echo(offset, round_trip_ms);
        }

        for now_ms in 0..DURATION_MS {
            for (shard, pacer) in pacers.iter_mut().enumerate() {
                while pacer.capacity() > 0 {
                    let bytes = pacer.capacity().min(BATCH_BYTES);
                    buffered += bytes;
                    if let Some(offset) = pacer.on_written(bytes, Ticket(0)) {
                        let due_ms = now_ms + buffered / bytes_per_ms + round_trip_ms;
                        echoes.push_back((due_ms, shard, offset));
                    }
                }
                pacer.on_durable(Ticket(0), now_ms);
            }

            carried += buffered.min(bytes_per_ms);
            buffered = buffered.saturating_sub(bytes_per_ms);
            if now_ms >= 2_000 {
                max_delay_ms = max_delay_ms.max(buffered / bytes_per_ms);
            }
            while let Some((_, shard, offset)) = echoes.pop_front_if(|echo| echo.0 <= now_ms) {
                pacers[shard].on_echo(offset, now_ms);
            }
        }

        Outcome {
            utilization: carried * 100 / (bytes_per_ms * DURATION_MS),
            max_delay_ms,
        }
    }

    #[test]
    fn a_link_stays_busy_and_its_buffer_short() {
        for shards in [1, 4] {
            for bytes_per_ms in [2_500, 12_500, 125_000] {
                for round_trip_ms in [1, 60, 300] {
                    let outcome = saturate(shards, bytes_per_ms, round_trip_ms);

                    let case = format!("{shards} shards, {bytes_per_ms} kB/s, {round_trip_ms} ms");
                    assert!(outcome.utilization >= 85, "{case}: {}", outcome.utilization);
                    assert!(
                        outcome.max_delay_ms <= 400,
                        "{case}: {}",
                        outcome.max_delay_ms
                    );
                }
            }
        }
    }

    #[test]
    fn the_window_recovers_after_the_round_trip_has_grown() {
        let mut pacer = Pacer::new();
        let mut now_ms = 0;
        for round_trip_ms in [1].into_iter().chain([250; 24]) {
            let offset = pacer.on_written(pacer.capacity(), Ticket(0)).unwrap();
            pacer.on_durable(Ticket(0), now_ms);
            now_ms += round_trip_ms;
            pacer.on_echo(offset, now_ms);
        }
        assert!(pacer.capacity() > 2 * MIN_WINDOW_BYTES);
    }

    #[test]
    fn a_crowded_link_is_not_taken_for_an_ever_longer_route() {
        let mut pacer = Pacer::new();
        let mut now_ms = 0;
        for round_trip_ms in [1].into_iter().chain([500; 24]) {
            let offset = pacer.on_written(pacer.capacity(), Ticket(0)).unwrap();
            pacer.on_durable(Ticket(0), now_ms);
            now_ms += round_trip_ms;
            pacer.on_echo(offset, now_ms);
        }
        assert_eq!(pacer.capacity(), MIN_WINDOW_BYTES);
    }

    #[test]
    fn a_slow_flush_allows_as_many_windows_as_it_lasts() {
        let mut pacer = Pacer::new();
        let window = pacer.capacity();
        pacer.on_written(window, Ticket(1));
        assert_eq!(pacer.allowance(0), 0);

        pacer.time_flush(Ticket(1), 0);
        pacer.on_durable(Ticket(1), 10 * TARGET_DELAY_MS);
        assert_eq!(pacer.allowance(9 * window), window / 4);
        assert_eq!(pacer.allowance(10 * window), 0);
    }

    #[test]
    fn a_slow_flush_does_not_shrink_the_window() {
        let mut pacer = Pacer::new();
        for (round, start_ms) in [(1, 0), (2, 1_000)] {
            let offset = pacer.on_written(pacer.capacity(), Ticket(round)).unwrap();
            pacer.on_durable(Ticket(round - 1), start_ms);
            pacer.on_durable(Ticket(round), start_ms + 990);
            pacer.on_echo(offset, start_ms + 1_000);
        }
        assert_eq!(pacer.capacity(), 4 * INITIAL_WINDOW_BYTES);

        pacer.restart_if_idle(2_000 + IDLE_MS);
        assert_eq!(pacer.capacity(), INITIAL_WINDOW_BYTES);
    }
}
