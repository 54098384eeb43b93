//! Measures how long a peer's frames were in transit, without comparing the two brokers' clocks.
//!
//! The peer stamps heartbeats and expiring messages with its monotonic time. Arrival time minus
//! stamp is the unknown offset of the clocks plus the time in transit. A frame whose difference
//! exceeds the smallest recent one was therefore in transit for at least that much longer. The
//! estimate is a lower bound, so no message expires early.

use packhorse_model::{Head, MAX_DURATION_MS};

/// The smallest difference is taken from the current and the previous period, so that clock drift
/// does not add up.
const PERIOD_MS: u64 = 10_000;
/// Covers rounding, and the drift of two periods.
const MARGIN_MS: u64 = 20;

#[derive(Debug, Default)]
pub(super) struct Transit {
    current: Option<i64>,
    previous: Option<i64>,
    period_end_ms: u64,
}

impl Transit {
    /// Returns the least time that a frame with this stamp, which has arrived now, was in transit.
    pub(super) fn observe(&mut self, stamp_ms: u64, now_ms: u64) -> u64 {
        if now_ms >= self.period_end_ms {
            self.previous = self.current.take();
            self.period_end_ms = now_ms + PERIOD_MS;
        }

        let difference = now_ms.wrapping_sub(stamp_ms) as i64;
        let current = self
            .current
            .map_or(difference, |least| least.min(difference));
        self.current = Some(current);

        let least = self.previous.map_or(current, |least| least.min(current));
        difference.abs_diff(least).saturating_sub(MARGIN_MS)
    }
}

/// Returns whether a message is delayed. Its `arrived_ms` is then the end of the delay.
#[inline]
fn is_delayed(head: &Head) -> bool {
    head.due_ms().is_some()
}

/// Replaces the instants in a head with durations, because the peer has a different clock.
///
/// The result reuses `arrived_ms` for a duration: the remaining delay of a delayed message, or the
/// age of any other. Its time to live is the time that is left.
pub(super) fn relative(head: &Head, now_ms: u64) -> Head {
    if is_delayed(head) {
        return Head {
            arrived_ms: head.arrived_ms.saturating_sub(now_ms),
            ..*head
        };
    }

    // The time to live counts from `arrived_ms`. Moving the arrival to now, with the same expiry,
    // therefore leaves the remaining time to live.
    let mut from_now = Head {
        arrived_ms: now_ms,
        ..*head
    };
    if let Some(at_ms) = head.expires_ms() {
        from_now.expire_at(at_ms);
    }

    // Only then can the age take the place of the arrival.
    Head {
        arrived_ms: now_ms.saturating_sub(head.arrived_ms),
        ..from_now
    }
}

/// Adds the time in transit to the age in a [`relative`] head, and deducts it from the remaining
/// delay or time to live.
pub(super) fn aged(head: Head, transit_ms: u64) -> Head {
    if is_delayed(&head) {
        return relative(&head, transit_ms);
    }

    let from_zero = Head {
        arrived_ms: 0,
        ..head
    };
    let left = relative(&from_zero, transit_ms);
    Head {
        arrived_ms: head.arrived_ms.saturating_add(transit_ms),
        ..left
    }
}

/// Converts a [`relative`] head to this broker's clock. The expiry is computed from now and not
/// from the arrival, because the message may be older than this clock.
pub(super) fn localize(head: Head, now_ms: u64) -> Head {
    if is_delayed(&head) {
        return Head {
            arrived_ms: now_ms + head.arrived_ms.min(MAX_DURATION_MS),
            ..head
        };
    }

    let mut local = Head {
        arrived_ms: now_ms.saturating_sub(head.arrived_ms),
        ..head
    };
    let from_now = Head {
        arrived_ms: now_ms,
        ..head
    };
    match from_now.expires_ms() {
        // A time to live of 0 means none, so an expired message travels with 1 ms.
        Some(at_ms) if at_ms == now_ms + 1 => local.expire_at(now_ms),
        Some(at_ms) => local.expire_at(at_ms),
        None => {}
    }
    local
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_offset_and_drift_do_not_count_as_transit() {
        for (offset_ms, per_million) in [(0, 999_500), (1 << 40, 1_000_500), (77, 1_000_000)] {
            let mut transit = Transit::default();
            let stamp = |ms: u64| offset_ms + ms * per_million / 1_000_000;
            assert!(
                (0..10_000)
                    .map(|beat| beat * 2_500)
                    .all(|ms| transit.observe(stamp(ms), ms + 3) == 0)
            );
            assert!((5_950..=6_000).contains(&transit.observe(stamp(25_000_000), 25_006_003)));
        }
    }
}
