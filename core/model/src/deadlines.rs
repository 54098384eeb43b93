//! The delivery and expiry times of a message, in broker time, as its [`Head`] encodes them.
//!
//! A delayed message counts as arriving in the last millisecond of its delay, and the time to live
//! counts from the arrival. A message that expires during its delay becomes due and expires at the
//! same instant.

use crate::{Head, HeadFlags};

/// The longest delay or time to live: 100 years.
pub const MAX_DURATION_MS: u64 = 36_525 * 86_400_000;

impl Head {
    /// Returns the time from which a delayed message may be delivered.
    pub fn due_ms(&self) -> Option<u64> {
        if self.flags.has(HeadFlags::DELAYED) {
            // A delayed message counts as arriving in the last millisecond of its delay.
            Some(self.arrived_ms.saturating_add(1))
        } else {
            None
        }
    }

    /// Returns the time from which the message is expired.
    pub fn expires_ms(&self) -> Option<u64> {
        if self.ttl_ms == 0 {
            return None;
        }

        let unit_ms = if self.flags.has(HeadFlags::TTL_IN_SECONDS) {
            1000
        } else {
            1
        };
        let ttl_ms = u64::from(self.ttl_ms) * unit_ms;
        Some(self.arrived_ms.saturating_add(ttl_ms))
    }

    /// Sets the expiry time. More than 49 days after the arrival it is rounded up to a second, and
    /// beyond [`MAX_DURATION_MS`] the message never expires.
    pub fn expire_at(&mut self, at_ms: u64) {
        // A time to live of 0 means none, so a message that has expired already is backdated.
        self.arrived_ms = self.arrived_ms.min(at_ms.saturating_sub(1));
        let ttl_ms = (at_ms - self.arrived_ms).max(1);

        self.flags = self.flags.without(HeadFlags::TTL_IN_SECONDS);
        if let Ok(ttl_ms) = u32::try_from(ttl_ms) {
            self.ttl_ms = ttl_ms;
        } else if ttl_ms > MAX_DURATION_MS {
            self.ttl_ms = 0;
            self.flags = self.flags.without(HeadFlags::ABSOLUTE_EXPIRY);
        } else {
            self.ttl_ms = ttl_ms.div_ceil(1000) as u32;
            self.flags = self.flags.with(HeadFlags::TTL_IN_SECONDS);
        }
    }

    /// Returns whether the message has a time to live, and no fixed time of expiry.
    #[inline]
    pub fn has_relative_ttl(&self) -> bool {
        self.ttl_ms != 0 && !self.flags.has(HeadFlags::ABSOLUTE_EXPIRY)
    }

    /// Makes the time to live count from `start_ms`, if that is after the arrival. The arrival time
    /// stays, because generated message ids contain it.
    pub fn restart_ttl(&mut self, start_ms: u64) {
        if let Some(at_ms) = self.expires_ms() {
            let postponed_by_ms = start_ms.saturating_sub(self.arrived_ms);
            self.expire_at(at_ms.saturating_add(postponed_by_ms));
        }
    }

    /// Delays a message that has just arrived, by at most [`MAX_DURATION_MS`]. Its expiry time
    /// stays.
    pub fn delay_by(&mut self, delay_ms: u64) {
        if delay_ms == 0 {
            return;
        }

        // A delay moves the arrival, from which the time to live counts. So the expiry is set
        // again.
        let expires_ms = self.expires_ms();
        self.arrived_ms += delay_ms.min(MAX_DURATION_MS);
        self.flags = self.flags.with(HeadFlags::DELAYED);
        if let Some(at_ms) = expires_ms {
            self.expire_at(at_ms);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ContentFormat;

    fn times(expires_ms: u64, delay_ms: u64) -> (Option<u64>, Option<u64>) {
        let flags = HeadFlags::default();
        let format = ContentFormat::Amqp10;
        let mut head = Head {
            arrived_ms: 1_000,
            ttl_ms: 0,
            message_format: 0,
            priority: 4,
            flags,
            format,
        };
        head.expire_at(expires_ms);
        head.delay_by(delay_ms);
        (head.due_ms(), head.expires_ms())
    }

    #[test]
    fn a_delay_keeps_the_expiry_time_and_ends_with_it() {
        assert_eq!(times(9_000, 0), (None, Some(9_000)));
        assert_eq!(times(9_000, 500), (Some(1_501), Some(9_000)));
        assert_eq!(times(1_200, 500), (Some(1_200), Some(1_200)));
        assert_eq!(times(1_000, 0), (None, Some(1_000)));
    }

    #[test]
    fn distant_times_neither_overflow_nor_expire_early() {
        assert_eq!(times(9_000_000_001, 0), (None, Some(9_000_001_000)));
        assert_eq!(
            times(u64::MAX, u64::MAX),
            (Some(1_001 + MAX_DURATION_MS), None)
        );
    }
}
