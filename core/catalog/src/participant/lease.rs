//! This node's lease. It counts from when a proposal or a request for an extension was first sent,
//! which is before any other node can have seen it.

use super::doubt::Doubt;
use super::pace::Pace;
use crate::Lease;
use std::collections::VecDeque;

/// Until when a node may rely on its catalog, in monotonic milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReadLease {
    /// Before this time, no change is acknowledged that is not in force on the node.
    pub current_until_ms: u64,
    /// Before this time, no other node gets the node's claims.
    pub claims_until_ms: u64,
    /// The node has lost the majority, and has not read the log to its end since. Even while it is
    /// current, it may then lack a change that was committed but never acknowledged.
    pub is_in_doubt: bool,
    /// The node has never been current, so it knows none of its cluster's definitions.
    pub has_never_joined: bool,
    /// Changes when the log ends the node's claims.
    pub lease_end_revision: u64,
    /// How much longer requests wait, because the slowest node has a long lease.
    pub slowness_ms: u64,
}

impl ReadLease {
    /// The read lease of a broker that needs no renewals.
    pub const UNLIMITED: ReadLease = ReadLease {
        current_until_ms: u64::MAX,
        claims_until_ms: u64::MAX,
        is_in_doubt: false,
        has_never_joined: false,
        lease_end_revision: 0,
        slowness_ms: 0,
    };

    fn of(lease: Lease, start_ms: u64) -> ReadLease {
        match lease {
            Lease::None => ReadLease {
                current_until_ms: start_ms,
                claims_until_ms: start_ms,
                ..ReadLease::default()
            },
            Lease::Limited {
                current_ms,
                claims_ms,
            } => ReadLease {
                current_until_ms: start_ms.saturating_add(current_ms),
                claims_until_ms: start_ms.saturating_add(claims_ms),
                ..ReadLease::default()
            },
            Lease::Unlimited => ReadLease::UNLIMITED,
        }
    }
}

/// A renewal that counts once this version of the catalog is in force.
#[derive(Debug)]
struct Renewal {
    version: u64,
    sent_ms: u64,
    until_ms: u64,
    is_extension: bool,
}

#[derive(Debug, Default)]
pub(super) struct OwnLease {
    read_lease: ReadLease,
    renewals: VecDeque<Renewal>,
    pub(super) doubt: Doubt,
    pub(super) pace: Pace,
}

impl OwnLease {
    pub(super) fn read_lease(&self) -> ReadLease {
        ReadLease {
            is_in_doubt: self.doubt != Doubt::Resolved,
            ..self.read_lease
        }
    }

    pub(super) fn is_unlimited(&self) -> bool {
        self.read_lease.claims_until_ms == u64::MAX
    }

    /// Takes in a proposal that was first sent at `sent_ms`, and applied at this version.
    pub(super) fn renew(&mut self, lease: Lease, sent_ms: u64, version: u64) {
        let granted = ReadLease::of(lease, sent_ms);
        self.read_lease.claims_until_ms =
            self.read_lease.claims_until_ms.max(granted.claims_until_ms);

        self.renewals
            .retain(|renewal| renewal.version < version && renewal.until_ms > sent_ms);
        self.renewals.push_back(Renewal {
            version,
            sent_ms,
            until_ms: granted.current_until_ms,
            is_extension: false,
        });
    }

    /// Takes in an extension that was asked for at `asked_ms`, and completed at this version.
    pub(super) fn extend(&mut self, lease: Lease, asked_ms: u64, version: u64) {
        self.renew(lease, asked_ms, version);
        if let Some(renewal) = self.renewals.back_mut() {
            renewal.is_extension = true;
        }
    }

    pub(super) fn on_in_force(&mut self, version: u64, now_ms: u64) {
        self.doubt.on_in_force(version);
        while let Some(renewal) = self
            .renewals
            .pop_front_if(|renewal| renewal.version <= version)
        {
            self.read_lease.current_until_ms =
                self.read_lease.current_until_ms.max(renewal.until_ms);

            let elapsed_ms = now_ms.saturating_sub(renewal.sent_ms);
            if renewal.is_extension {
                self.pace.on_extension(elapsed_ms);
            } else {
                self.pace.on_renewal(elapsed_ms);
            }
        }
    }

    /// Gives up whatever exceeds a `lease` that starts now. This must precede proposing that lease,
    /// because it replaces the earlier ones as soon as another node applies it.
    pub(super) fn limit(&mut self, lease: Lease, now_ms: u64) {
        let limit = ReadLease::of(lease, now_ms);
        let read_lease = &mut self.read_lease;
        read_lease.current_until_ms = read_lease.current_until_ms.min(limit.current_until_ms);
        read_lease.claims_until_ms = read_lease.claims_until_ms.min(limit.claims_until_ms);

        for renewal in &mut self.renewals {
            renewal.until_ms = renewal.until_ms.min(limit.current_until_ms);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_renewal_counts_from_its_sending_and_only_once_earlier_changes_are_in_force() {
        let mut lease = OwnLease::default();
        lease.renew(Lease::DEFAULT, 1_000, 5);
        lease.renew(Lease::DEFAULT, 1_500, 6);

        lease.on_in_force(4, 1_600);
        assert_eq!(lease.read_lease().current_until_ms, 0);
        assert_eq!(lease.read_lease().claims_until_ms, 8_500);

        lease.on_in_force(5, 1_600);
        assert_eq!(lease.read_lease().current_until_ms, 3_400);
    }

    #[test]
    fn a_limit_also_applies_to_a_renewal_that_does_not_count_yet() {
        let mut lease = OwnLease::default();
        lease.renew(Lease::Unlimited, 0, 1);
        lease.limit(Lease::DEFAULT, 100);
        lease.on_in_force(1, 100);

        assert_eq!(lease.read_lease, ReadLease::of(Lease::DEFAULT, 100));
    }
}
