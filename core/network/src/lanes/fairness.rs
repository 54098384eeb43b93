//! Keeps a node's messages from starving behind another node's backlog.

use super::Env;
use super::matching::NO_SELECTOR;
use super::pairing::Pairing;
use super::queue_lanes::QueueLanes;
use packhorse_queue::Interleaving;

/// How long a node's consumers may take to reconnect before its messages join another node's
/// backlog.
const RECONNECT_MS: u64 = 250;

impl Pairing {
    /// Returns whether the peer is a node that has neither a consumer with this selector nor one
    /// without a selector.
    fn lacks_consumer(&self, selector: &str) -> bool {
        let selectors = &self.remote.selectors;
        let has = |text: &str| {
            selectors
                .binary_search_by(|(other, _)| other.as_str().cmp(text))
                .is_ok()
        };
        // The demand lists the brokers from the consumers' to the peer.
        let has_own_consumers = self.remote.demand.len() == 1;
        let serves_selector = || selectors.is_empty() || has(NO_SELECTOR) || has(selector);
        self.is_node() && !(has_own_consumers && serves_selector())
    }

    /// Returns how many messages the consumers with this selector take from the peer despite their
    /// backlog.
    pub(super) fn fair_share(&self, env: &Env<'_>, selector: &str) -> u64 {
        let has_waited = self.has_demand() || env.now_ms() >= self.remote_left_ms + RECONNECT_MS;
        if !has_waited || !self.lacks_consumer(selector) {
            return 0;
        }
        env.queue()
            .map_or(0, |queue| Interleaving::extra_demand(queue, selector))
    }
}

impl QueueLanes {
    /// Starts, continues or ends interleaving, in which messages from nodes without consumers
    /// take turns with the local backlog. Otherwise they would wait for as long as that backlog
    /// lasts.
    pub(super) fn interleave(&mut self, env: &mut Env<'_>, is_arriving: bool) {
        let has_backlog = env.ready() > 0
            && !self
                .pairings
                .iter()
                .any(|pairing| pairing.restrictions.is_homed)
            && !self.is_temporary();
        // A peer reports no supply for a selector that has no credit. So with selectors, any peer
        // may have messages that starve.
        let selects = has_backlog
            && env
                .queue()
                .is_some_and(|queue| queue.backlog_view().has_selector_demand());
        let is_starving = |pairing: &Pairing| {
            pairing.lacks_consumer(NO_SELECTOR)
                && !pairing.remote.evacuates
                && (selects || pairing.remote.supply > 0)
        };
        let has_starving_peer = || self.pairings.iter().any(is_starving);
        let invites = has_backlog && self.activity.active_ms.is_some() && has_starving_peer();
        if !self.interleaves && !invites {
            return;
        }

        // A backlog of one message disappears with each delivery, and is back before the consumer
        // has credit again. So interleaving also continues while consumers lack credit.
        let is_saturated = self.activity.demand.consumers > 0 && self.activity.demand.credit == 0;
        let continues = has_backlog || is_saturated && has_starving_peer();
        self.interleaves = continues;

        env.queues.lend(env.cx, env.id, |queue, _, _| {
            let mut interleaving = Interleaving(queue);
            for pairing in &self.pairings {
                if invites && is_starving(pairing) {
                    interleaving.invite(pairing.session.peer());
                }
            }
            if !continues {
                interleaving.end();
            } else if is_arriving {
                interleaving.on_arrival();
            }
        });
    }

    /// Returns the credit that a peer gets whatever the backlog.
    pub(super) fn fair_credit(&self, env: &Env<'_>, pairing: &Pairing) -> u64 {
        if !self.interleaves || self.activity.demand.consumers == 0 {
            return 0;
        }

        match &pairing.selectors[..] {
            [] => pairing.fair_share(env, NO_SELECTOR),
            selectors => selectors
                .iter()
                .map(|(text, _)| pairing.fair_share(env, text))
                .sum(),
        }
    }
}
