//! Which messages may go to a peer: hop limits, and the delays that keep messages from going back
//! and forth.

use super::Env;
use super::restrictions::SendPolicy;
use bytes::Bytes;
use packhorse_engine::options::LaneOptions;
use packhorse_lane::Route;
use packhorse_lane::wire::Wire;
use packhorse_model::{BrokerId, Origin, Sequence, SortedSet};
use packhorse_queue::LaneCursor;

/// How long a queue must be idle before a message moves that has reached its limit of bounces. Each
/// further bounce doubles the time.
const BOUNCE_HOLD_MS: u64 = 1_000;
const MAX_BOUNCE_HOLD_MS: u64 = 60_000;
/// The return delay after [`Local::Finished`].
const FINISHED_DELAY_MS: u64 = 100;
/// How long messages that the peer has rejected are passed over. Its permissions may change
/// meanwhile.
const EXCLUSION_MS: u64 = 30_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Rules {
    pub(super) own: BrokerId,
    pub(super) peer: BrokerId,
    /// The most bridges that a message may have crossed when it reaches the peer. `None` within a
    /// cluster, where moves are not counted.
    pub(super) max_hops: Option<u8>,
    pub(super) max_bytes: u64,
    /// Messages go without a return delay, for example because this node is draining.
    pub(super) evacuates: bool,
    /// Messages that are not due yet go too.
    pub(super) takes_delayed: bool,
    pub(super) local: Local,
    /// The peer's consumers have come after the last local one left.
    pub(super) has_successor: bool,
    /// The peer is a node, and messages may expire or be dropped while they wait here.
    pub(super) is_urgent: bool,
    pub(super) send_policy: SendPolicy,
    pub(super) options: LaneOptions,
}

/// The consumers of the source queue, as they matter to another node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Local {
    /// The queue has consumers, or had some a moment ago.
    Present,
    #[default]
    Absent,
    /// The consumers acknowledged something before they left, so the remaining messages are not
    /// circling.
    Finished,
}

impl Rules {
    /// Returns whether the peer is a node of this broker's cluster.
    #[inline]
    pub(super) fn is_within_cluster(&self) -> bool {
        self.max_hops.is_none()
    }

    /// Returns how many bridges from its first broker a message is once it has reached the peer.
    pub(super) fn hops(&self, route: &Route) -> u8 {
        let so_far = route.hops_to(self.own).unwrap_or(0);
        if self.is_within_cluster() {
            so_far
        } else {
            so_far.saturating_add(1)
        }
    }

    /// Returns how long the local consumers must have been idle before a message may go, or `None`
    /// if it never may.
    fn delay_ms(&self, route: &Route) -> Option<u64> {
        let is_new_to_peer = route.hops_to(self.peer).is_none();
        if is_new_to_peer || self.evacuates {
            let is_in_reach = self.max_hops.is_none_or(|max| self.hops(route) <= max);
            return is_in_reach.then_some(0);
        }

        // The message has been at the peer before. From `max_bounces` transfers on, each further
        // one doubles its wait.
        let excess = route.transfers().checked_sub(self.options.max_bounces);
        let hold_ms = excess.map_or(1, |excess| {
            (BOUNCE_HOLD_MS << excess.min(6)).min(MAX_BOUNCE_HOLD_MS)
        });
        let delay_ms = self.options.return_delay_ms;
        let is_delay_raised = delay_ms > LaneOptions::default().return_delay_ms;
        let is_bouncing = excess.is_some();
        if (self.has_successor || self.is_urgent) && !is_bouncing && !is_delay_raised {
            return Some(0);
        }

        Some(match self.local {
            Local::Present => delay_ms.max(hold_ms),
            Local::Absent => delay_ms.max(1),
            // An operator who has raised the delay wants messages to wait for their consumer's
            // return.
            Local::Finished if is_delay_raised => delay_ms,
            Local::Finished => delay_ms.clamp(1, FINISHED_DELAY_MS),
        })
    }
}

/// A search through a queue, which remembers what it has passed over.
#[derive(Debug, Default)]
pub(super) struct Selection {
    cursor: LaneCursor,
    rules: Option<Rules>,
    /// The shortest delay among the messages that were passed over.
    shortest_delay_ms: Option<u64>,
    excluded: SortedSet<Sequence>,
    excluded_until_ms: u64,
}

impl Selection {
    /// Excludes the messages that the peer has rejected. All exclusions end [`EXCLUSION_MS`] after
    /// the latest rejection.
    pub(super) fn exclude(&mut self, env: &mut Env<'_>, rejected: impl Iterator<Item = Sequence>) {
        for sequence in rejected {
            self.excluded.insert(sequence);
            self.excluded_until_ms = env.now_ms() + EXCLUSION_MS;
        }

        // Excluded messages may have been consumed here. Start over when the set far outgrows the
        // queue.
        let is_stale = self.excluded.len() as u64 > 2 * env.ready();
        if is_stale || !self.excluded.is_empty() && env.has_reached(self.excluded_until_ms) {
            *self = Selection::default();
        }
    }

    /// Returns the cursor and the filter for a queue whose consumers have been idle for `idle_ms`.
    pub(super) fn prepare(
        &mut self,
        rules: Rules,
        idle_ms: u64,
    ) -> (
        &mut LaneCursor,
        impl FnMut(Sequence, u64, Option<&Origin>) -> bool,
    ) {
        // The search starts over if a message that it has passed over may go now.
        if self.rules != Some(rules) || self.shortest_delay_ms.is_some_and(|delay| delay <= idle_ms)
        {
            self.cursor = LaneCursor::default();
            self.rules = Some(rules);
            self.shortest_delay_ms = None;
        }

        let shortest = &mut self.shortest_delay_ms;
        let excluded = &self.excluded;
        // Consecutive messages usually have the same route, so its delay is cached.
        let mut last_route = Bytes::new();
        let mut last_delay_ms = Some(0);
        let filter = move |sequence, length, origin: Option<&Origin>| {
            let is_acceptable = length <= rules.max_bytes
                && !excluded.contains(&sequence)
                && rules.send_policy.includes(rules.own, sequence, origin);
            let Some(Origin { route, .. }) = origin else {
                return is_acceptable;
            };

            if last_route != *route {
                // Within a cluster, a lent message gets no delay, because the rest of its group
                // would overtake it.
                let rules = Rules {
                    evacuates: rules.evacuates
                        || rules.is_within_cluster() && Origin::lender(route).is_some(),
                    ..rules
                };
                last_route = route.clone();
                last_delay_ms =
                    Route::decode(route).map_or(Some(0), |route| rules.delay_ms(&route));
            }

            let Some(delay_ms) = last_delay_ms else {
                return false;
            };
            if delay_ms > idle_ms {
                *shortest = Some(shortest.map_or(delay_ms, |known| known.min(delay_ms)));
                return false;
            }
            is_acceptable
        };
        (&mut self.cursor, filter)
    }

    pub(super) fn shortest_delay_ms(&self) -> Option<u64> {
        self.shortest_delay_ms
    }
}
