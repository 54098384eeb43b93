//! Which lease a node takes, and when it proposes although it has no commands.

use super::lease::OwnLease;
use crate::log::LogStatus;
use crate::{Catalog, Lease};
use packhorse_model::BrokerId;

const MIN_RENEWAL_MS: u64 = 500;
const MAX_RENEWAL_MS: u64 = 2_000;
const RENEWALS_PER_LEASE: u64 = 5;
/// A node that needs no renewals still proposes when the state remembers this many deletions for it.
const MAX_UNREPORTED_DELETIONS: usize = 64;

pub(super) struct RenewalPolicy<'a> {
    pub(super) node: BrokerId,
    pub(super) catalog: &'a Catalog,
    pub(super) status: &'a LogStatus,
    pub(super) lease: &'a OwnLease,
    pub(super) has_entered: bool,
    pub(super) is_extending: bool,
    /// When the latest proposal was first sent.
    pub(super) sent_ms: u64,
}

impl RenewalPolicy<'_> {
    pub(super) fn wanted_lease(&self) -> Lease {
        // One of two voters is needed for every change anyway, so waiting for it costs nothing.
        let members = self.catalog.state().members().count();
        let is_voter = self.has_entered && self.status.voters.contains(&self.node);
        if members <= 2 && (is_voter || self.lease.is_unlimited()) {
            return Lease::Unlimited;
        }

        // An outage may begin just before a renewal.
        let is_sole_member = members == 1 && self.has_entered;
        let interval_ms = if is_sole_member {
            MAX_RENEWAL_MS
        } else {
            MIN_RENEWAL_MS
        };
        let tolerated_ms = self.status.tolerated_outage_ms + interval_ms;

        let pace = &self.lease.pace;
        let current_ms = if is_sole_member {
            pace.current_ms().max(tolerated_ms)
        } else {
            pace.current_ms()
        };
        Lease::Limited {
            current_ms,
            claims_ms: pace.claims_ms().max(tolerated_ms),
        }
    }

    pub(super) fn must_renew(&self, wanted: Lease, now_ms: u64) -> bool {
        if !self.has_entered {
            return true;
        }
        let state = self.catalog.state();
        let Some(node) = state.node(self.node) else {
            return true;
        };

        let has_other_lease =
            node.lease != wanted || (wanted == Lease::Unlimited && !self.lease.is_unlimited());

        let mut unreported = 0;
        if node.applied < self.catalog.position_in_force() {
            unreported = state.unapplied_deletions(self.node);
        }
        let has_reason = !self.is_extending || unreported > 0 || self.lease.pace.may_shorten();
        let is_due = renewal_ms(wanted, self.sent_ms).is_some_and(|at_ms| at_ms <= now_ms);

        let cannot_wait = has_other_lease
            || self.lease.doubt.needs_proposal()
            || unreported >= MAX_UNREPORTED_DELETIONS;
        (cannot_wait || (has_reason && is_due)) && state.is_member(self.node)
    }
}

/// Returns when to renew a lease that was proposed at `sent_ms`.
pub(super) fn renewal_ms(lease: Lease, sent_ms: u64) -> Option<u64> {
    let Lease::Limited { current_ms, .. } = lease else {
        return None;
    };
    let interval_ms = (current_ms / RENEWALS_PER_LEASE).clamp(MIN_RENEWAL_MS, MAX_RENEWAL_MS);
    Some(sent_ms + interval_ms)
}
