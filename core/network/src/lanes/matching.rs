//! Selectors and groups over lanes: what a queue tells its peers about its consumers, and what it
//! lets each peer have.

use super::Env;
use super::pairing::Pairing;
use super::queue_lanes::QueueLanes;
use super::restrictions::Flow;
use packhorse_model::{BrokerId, QueueKind};
use packhorse_queue::Queue;

/// Limits of the selectors in one advert. A queue with more asks for all messages.
const MAX_SELECTORS: usize = 16_384;
const MAX_SELECTOR_BYTES: usize = 1 << 20;
/// The pause between renewals of a list of selectors is one millisecond per this many selectors.
const SELECTORS_PER_MS: usize = 32;
/// How long groups stay with a peer after its consumers have gone, beyond the configured delays.
const MIN_GROUP_GRACE_MS: u64 = 1_000;
/// The grace period while the peer reports messages that could still return.
const MAX_GROUP_GRACE_MS: u64 = 30_000;

/// The selector text of a consumer that takes all messages.
const NO_SELECTOR: &str = "";

/// Selectors with their credit. An empty list, like an empty selector, stands for all messages.
pub(super) type Selectors = Vec<(String, u64)>;

/// Returns the selectors if they fit into an advert, or else the empty list, which asks for all
/// messages.
pub(super) fn within_limits(selectors: Selectors) -> Selectors {
    let bytes: usize = selectors.iter().map(|(text, _)| text.len()).sum();
    if selectors.len() <= MAX_SELECTORS && bytes <= MAX_SELECTOR_BYTES {
        selectors
    } else {
        Vec::new()
    }
}

/// Returns whether `wide` asks for all messages that `narrow` does. Both are sorted.
pub(super) fn covers(wide: &Selectors, narrow: &Selectors) -> bool {
    let has = |text: &str| {
        wide.binary_search_by(|(other, _)| other.as_str().cmp(text))
            .is_ok()
    };
    if wide.is_empty() || has(NO_SELECTOR) {
        return true;
    }
    !narrow.is_empty() && narrow.iter().all(|(text, _)| has(text))
}

impl QueueLanes {
    /// Renews the selectors that a peer is told: those of the consumers here, and those that are
    /// relayed.
    pub(super) fn renew_selectors(&mut self, env: &mut Env<'_>, at: usize) {
        let upstream = &self.pairings[at];
        let is_selective = env
            .queue()
            .is_some_and(|queue| queue.backlog_view().has_selector_demand())
            || self
                .downstreams(upstream)
                .any(|downstream| !downstream.remote.selectors.is_empty());
        if !is_selective
            || self.is_temporary()
            || env.id.kind() != QueueKind::Queue
            || !upstream.session.terms.on_demand
        {
            self.pairings[at].selectors.clear();
            return;
        }

        let due_ms = upstream.selectors_ms + (upstream.selectors.len() / SELECTORS_PER_MS) as u64;
        if self.activity.polls || env.has_reached(due_ms) {
            let selectors = self.collect_selectors(env, upstream);
            self.pairings[at].selectors = selectors;
            self.pairings[at].selectors_ms = env.now_ms();
        }
    }

    /// Returns the selectors to advertise to `upstream`, each with its credit. They come from the
    /// local consumers and from the peers whose demand is relayed.
    fn collect_selectors(&self, env: &Env<'_>, upstream: &Pairing) -> Selectors {
        let local = env.queue().and_then(|queue| {
            queue
                .backlog_view()
                .selector_demand(self.prefetches_for_poll(env, upstream))
        });
        let wants_all = local.is_none() && self.activity.demand.consumers > 0;
        let mut demand = local.unwrap_or_default();
        if wants_all {
            demand.insert(NO_SELECTOR, self.activity.demand.credit);
        }

        for downstream in self.downstreams(upstream) {
            let selectors = &downstream.remote.selectors;
            // One consumer may be reachable over several paths, so credit is not added up.
            let mut raise_credit = |text, credit: u64| {
                demand
                    .entry(text)
                    .and_modify(|known| *known = credit.max(*known))
                    .or_insert(credit);
            };

            if selectors.is_empty() {
                raise_credit(NO_SELECTOR, self.relayed_credit(downstream));
            }
            for (text, credit) in selectors {
                raise_credit(text.as_str(), *credit);
            }
        }

        // Rounding down to a power of two saves an advert for most deliveries.
        let rounded = |credit: u64| credit.checked_ilog2().map_or(0, |bits| 1 << bits);
        within_limits(
            demand
                .into_iter()
                .map(|(text, credit)| (text.into(), rounded(credit)))
                .collect(),
        )
    }

    /// Tells the queue which peers take only some of its messages, because of selectors or message
    /// groups. Clears the demand of the other peers, and frees their groups once no earlier message
    /// can come back.
    pub(super) fn restrict_peers(&self, env: &mut Env<'_>) {
        let Some(queue) = env.queue() else { return };
        if env.id.kind() == QueueKind::Forwarder || self.is_temporary() {
            return;
        }

        let has_groups = queue.indexed().has_groups();
        let known = Vec::from_iter(queue.indexed().peers());
        let now_ms = env.now_ms();

        // The peers that remain in `former` after this loop lose their demand.
        let mut former = known.clone();
        for (at, pairing) in self.pairings.iter().enumerate() {
            let peer = pairing.session.peer();
            let has_selectors = !pairing.pushes() && !pairing.remote.selectors.is_empty();
            // A peer that gets no messages must not keep its groups, or they would wait forever.
            let takes_some =
                pairing.pushes() || (pairing.has_demand() && !self.is_bypassed(env, pairing));
            if (has_groups || has_selectors)
                && takes_some
                && !pairing.evacuates
                && self.route_to(env, peer) == Some(at)
            {
                let all = [(String::new(), u64::MAX)];
                let is_confirmed = self.moving_to(peer) == Some(0);
                let demand = if has_selectors {
                    &pairing.remote.selectors[..]
                } else {
                    &all
                };
                env.update_peer(|queue| {
                    queue
                        .indexed_mut()
                        .set_peer_demand(peer, demand, is_confirmed, now_ms);
                    queue
                        .indexed_mut()
                        .set_peer_borrows(peer, pairing.restrictions.send_policy.lends);
                });
                former.retain(|other| *other != peer);
            }
        }

        for peer in former {
            env.update_peer(|queue| clear_peer_demand(queue, peer, now_ms));
        }
        for peer in known {
            if !self.awaits_groups(env, peer) {
                env.update_peer(|queue| queue.indexed_mut().release_orphaned_groups(peer));
            }
        }
    }

    /// Returns how many messages are on their way to a peer, if there is a lane.
    pub(super) fn moving_to(&self, peer: BrokerId) -> Option<u64> {
        self.outgoing
            .iter()
            .filter(|lane| lane.id.peer == peer)
            .map(|lane| lane.moving())
            .reduce(|a, b| a + b)
    }

    /// Returns whether earlier messages of orphaned groups may still come back from a peer.
    fn awaits_groups(&self, env: &mut Env<'_>, peer: BrokerId) -> bool {
        let since_ms = env
            .queue()
            .and_then(|queue| queue.indexed().orphaned_groups_ms(peer));
        let Some(since_ms) = since_ms else {
            return false;
        };
        let Some(moving) = self.moving_to(peer) else {
            return false;
        };

        let is_relay = self
            .pairings
            .iter()
            .any(|to| to.session.peer() == peer && to.is_relay());
        if let Some(ordering) = &self.ordering
            && let Some(is_loan_open) = ordering.loans.is_open(peer)
        {
            if is_loan_open {
                // Schedule the next visit, which recalls the lent messages.
                env.revisit_at(since_ms + 1);
                return true;
            }
            if !is_relay {
                return false;
            }
        }

        // No loan says where the messages are, so wait for as long as their return could take.
        let has_supply = self
            .pairings
            .iter()
            .any(|pairing| pairing.session.peer() == peer && pairing.remote.supply > 0);
        let network = &env.cx.network;
        let redistribution_ms = network
            .cluster
            .as_ref()
            .map_or(0, |cluster| cluster.redistribution_delay_ms);
        let grace_ms = if has_supply {
            MAX_GROUP_GRACE_MS
        } else {
            MIN_GROUP_GRACE_MS
        };
        let delay_ms = network.lanes.return_delay_ms + redistribution_ms + grace_ms;
        moving > 0 || !env.has_reached(since_ms + delay_ms)
    }

    /// Returns whether the queue's messages are for an exclusive consumer that is not behind this
    /// pairing.
    pub(super) fn is_exclusive_elsewhere(&self, env: &Env<'_>, pairing: &Pairing) -> bool {
        if pairing.restrictions.is_homed {
            return pairing.restrictions.flow == Flow::Bypassed;
        }
        let Some(queue) = env.queue() else {
            return false;
        };

        // A local exclusive consumer comes first. Among peers, the oldest demand wins.
        let seniority =
            |pairing: &Pairing| (pairing.remote_demand_since_ms, pairing.session.peer());
        let is_ahead = |other: &Pairing| {
            let is_rival = other.may_send
                && other.has_demand()
                && other.session.peer() != pairing.session.peer();
            is_rival && seniority(other) < seniority(pairing)
        };
        queue.indexed().exclusive_consumer().is_some()
            || queue.policy().exclusive && self.pairings.iter().any(is_ahead)
    }
}

/// Makes the queue stop matching messages for a peer.
#[inline]
fn clear_peer_demand(queue: &mut Queue, peer: BrokerId, now_ms: u64) {
    let is_confirmed = true;
    queue
        .indexed_mut()
        .set_peer_demand(peer, &[], is_confirmed, now_ms);
}

impl Env<'_> {
    /// Frees the groups of a peer that has none of their messages.
    pub(super) fn release_groups(&mut self, peer: BrokerId) {
        let now_ms = self.now_ms();
        self.update_peer(|queue| {
            clear_peer_demand(queue, peer, now_ms);
            queue.indexed_mut().release_orphaned_groups(peer);
        });
    }

    fn update_peer(&mut self, update: impl FnOnce(&mut Queue)) {
        self.queues
            .lend_with_contents(self.cx, self.id, |queue, _, _, _| update(queue));
    }
}
