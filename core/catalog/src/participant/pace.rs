//! How long a lease must be on this machine. A lease that is too short for the node's disk or links
//! runs out between two renewals, and one that is too long delays changes after a failure.

use crate::Lease;
use std::collections::VecDeque;

/// A lease lasts this many renewal times: its own, the next one's, and as much again for an election.
const RENEWALS_PER_LEASE: u64 = 4;
/// The longest lease that measurements lead to.
pub(super) const MAX_MEASURED_MS: u64 = 4 * Lease::CURRENT_MS;
/// The renewals that are remembered. Two of them must be slow for a longer lease, because a single
/// one has usually waited for an election.
const SAMPLES: usize = 16;

#[derive(Debug)]
pub(super) struct Pace {
    /// The operator's factor for all times.
    pub(super) scale: u64,
    /// The milliseconds from sending each of the latest proposals until it was in force.
    renewal_times: VecDeque<u64>,
    /// A version of the catalog that is not in force yet, and when it was applied.
    awaited: Option<(u64, u64)>,
    /// For how long that version has been awaited.
    lag_ms: u64,
}

impl Default for Pace {
    fn default() -> Pace {
        Pace {
            scale: 1,
            renewal_times: VecDeque::new(),
            awaited: None,
            lag_ms: 0,
        }
    }
}

impl Pace {
    pub(super) fn on_renewal(&mut self, elapsed_ms: u64) {
        if self.renewal_times.len() == SAMPLES {
            self.renewal_times.pop_front();
        }
        self.renewal_times.push_back(elapsed_ms);
    }

    /// Notes an extension. A fast one says nothing about the disk, which a change would need.
    pub(super) fn on_extension(&mut self, elapsed_ms: u64) {
        if elapsed_ms > self.current_ms() / RENEWALS_PER_LEASE {
            self.on_renewal(elapsed_ms);
        }
    }

    /// Notes how far the node is with its changes. That shows a slow disk before a renewal has ended.
    pub(super) fn on_progress(&mut self, needed: u64, in_force: u64, now_ms: u64) {
        self.awaited.take_if(|(version, _)| *version <= in_force);
        if in_force < needed {
            self.awaited.get_or_insert((needed, now_ms));
        }
        self.lag_ms = self.awaited.map_or(0, |(_, since_ms)| now_ms - since_ms);
    }

    /// Returns whether further renewals like the latest one would lead to a shorter lease.
    pub(super) fn may_shorten(&self) -> bool {
        let current_ms = self.current_ms();
        let is_fast = |elapsed_ms: &u64| *elapsed_ms <= current_ms / 2 / RENEWALS_PER_LEASE;
        current_ms > Lease::CURRENT_MS * self.scale
            && self.renewal_times.back().is_some_and(is_fast)
    }

    /// Returns for how long the next lease keeps the node current. It changes only by doubling,
    /// because every node stores each change of a lease.
    pub(super) fn current_ms(&self) -> u64 {
        let mut measured_ms = Lease::CURRENT_MS;
        while measured_ms < MAX_MEASURED_MS && self.is_too_short(measured_ms) {
            measured_ms *= 2;
        }
        measured_ms.max(Lease::CURRENT_MS * self.scale)
    }

    /// Returns the lease that further renewals like the latest one would lead to.
    pub(super) fn expected_ms(&self) -> u64 {
        let latest_ms = self.renewal_times.back().copied().unwrap_or(0);
        let latest_ms = latest_ms.max(self.lag_ms);

        let mut lease_ms = self.current_ms();
        while lease_ms < MAX_MEASURED_MS && latest_ms > lease_ms / RENEWALS_PER_LEASE {
            lease_ms *= 2;
        }
        lease_ms
    }

    /// Returns how long a change may take to come into force, or 0 if the node is not slow. Renewals
    /// wait that long too, so two of them must fit into the time of its claims.
    pub(super) fn slow_work_ms(&self) -> u64 {
        let expected_ms = self.expected_ms();
        if expected_ms > Lease::CURRENT_MS * self.scale {
            (expected_ms / 2).min(self.claims_ms() / 3)
        } else {
            0
        }
    }

    /// Returns for how long the next lease keeps the node's claims.
    pub(super) fn claims_ms(&self) -> u64 {
        self.current_ms() + (Lease::CLAIMS_MS - Lease::CURRENT_MS) * self.scale
    }

    fn is_too_short(&self, lease_ms: u64) -> bool {
        let is_slow = |elapsed_ms: &&u64| **elapsed_ms > lease_ms / RENEWALS_PER_LEASE;
        self.renewal_times.iter().filter(is_slow).count() >= 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lease_after(pace: &mut Pace, renewal_times: &[u64]) -> (u64, u64) {
        for &elapsed_ms in renewal_times {
            pace.on_renewal(elapsed_ms);
        }
        (pace.current_ms(), pace.claims_ms())
    }

    #[test]
    fn a_lease_follows_repeated_slow_renewals_and_not_a_single_one() {
        let mut pace = Pace::default();
        assert_eq!(lease_after(&mut pace, &[5, 60_000, 5]), (2_400, 7_000));
        assert_eq!(lease_after(&mut pace, &[700]), (4_800, 9_400));
        assert_eq!(lease_after(&mut pace, &[30_000]), (9_600, 14_200));
        assert_eq!(lease_after(&mut pace, &[5; SAMPLES]), (2_400, 7_000));

        assert_eq!(lease_after(&mut pace, &[3_000]), (2_400, 7_000));
        assert_eq!(pace.expected_ms(), 9_600);

        pace.scale = 3;
        assert_eq!(lease_after(&mut pace, &[]), (7_200, 21_000));
    }
}
