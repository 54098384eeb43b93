//! Keeps a node's messages from starving behind another node's backlog or a broken link.

use super::Env;
use super::pairing::Pairing;
use super::station::Station;
use crate::context::Context;
use packhorse_model::{BrokerId, QueueKind, SortedMap};
use packhorse_queue::{Interleaving, Queue};

/// How long a link must be broken before messages go round it. Nodes that start connect one by one, and a second route
/// would reorder their messages.
const DETOUR_DELAY_MS: u64 = 1_000;
/// How long a node's consumers may take to reconnect before its messages join another node's backlog.
const RECONNECT_MS: u64 = 250;

/// The pairs of neighbors that do not reach each other, and since when in monotonic milliseconds.
#[derive(Debug, Default)]
pub(super) struct BrokenLinks(SortedMap<(BrokerId, BrokerId), u64>);

impl BrokenLinks {
    pub(super) fn update(&mut self, cx: &Context) {
        let since_ms = |link| self.0.get(link).copied().unwrap_or(cx.now.mono_ms());
        self.0 = cx.members.broken_links.iter().map(|link| (*link, since_ms(link))).collect();
    }
}

impl Pairing {
    /// Returns whether the peer is a node on which no consumer has this selector, or takes all messages.
    fn lacks_consumer(&self, selector: &str) -> bool {
        let selectors = &self.remote.selectors;
        let has = |text: &str| selectors.binary_search_by(|(other, _)| other.as_str().cmp(text)).is_ok();
        self.is_node() && (self.remote.demand.len() != 1 || !(selectors.is_empty() || has("") || has(selector)))
    }

    /// Returns how many messages the consumers with this selector take from the peer despite their backlog.
    pub(super) fn fair_share(&self, env: &Env<'_>, selector: &str) -> u64 {
        let has_waited = self.has_demand() || env.now_ms() >= self.remote_left_ms + RECONNECT_MS;
        env.queue()
            .filter(|_| has_waited && self.lacks_consumer(selector))
            .map_or(0, |queue| Interleaving::appetite(queue, selector))
    }
}

impl Station {
    /// Notes for each node which others it reaches only through this one.
    pub(super) fn find_detours(&mut self, env: &mut Env<'_>) {
        for pairing in &mut self.pairings {
            pairing.cut_off.clear();
            if env.shared.broken_links.0.is_empty()
                || !pairing.has_demand()
                || pairing.passage.is_homed
                || env.id.kind() == QueueKind::Forwarder
            {
                continue;
            }
            let links = env.shared.broken_links.0.iter().filter(|((node, _), _)| *node == pairing.session.peer());
            for (other, since_ms) in Vec::from_iter(links.map(|((_, other), since_ms)| (*other, *since_ms))) {
                pairing.cut_off.extend(env.has_reached(since_ms + DETOUR_DELAY_MS).then_some(other));
            }
        }
    }

    /// Returns how many messages wait on other nodes to go to a peer by way of this one.
    pub(super) fn detoured_supply(&self, to: &Pairing) -> u64 {
        let sources = self.pairings.iter().filter(|from| to.cut_off.contains(&from.session.peer()));
        let served = sources.filter(|from| self.downstreams(from).any(|it| it.session.id == to.session.id));
        served.map(|from| from.remote.supply.min(u32::MAX.into())).sum()
    }

    /// Lets the messages of nodes without consumers take turns with the backlog, for as long as there is one.
    pub(super) fn interleave(&mut self, env: &mut Env<'_>, is_arriving: bool) {
        let has_backlog =
            env.ready() > 0 && !self.pairings.iter().any(|it| it.passage.is_homed) && self.reply_path.is_none();
        // A source reports no supply for a selector without credit.
        let selects = has_backlog && env.queue().is_some_and(Queue::has_selector_demand);
        let is_starving = |pairing: &&Pairing| {
            pairing.lacks_consumer("") && !pairing.remote.evacuates && (selects || pairing.remote.supply > 0)
        };
        let starving =
            self.pairings.iter().filter(|_| has_backlog && self.activity.active_ms.is_some()).filter(is_starving);
        if self.interleaves || starving.clone().next().is_some() {
            // A backlog of one is gone after each delivery, and back before the consumer has credit again.
            let is_saturated = self.activity.demand.consumers > 0 && self.activity.demand.credit == 0;
            let continues = has_backlog || is_saturated && self.pairings.iter().any(|pairing| is_starving(&pairing));
            self.interleaves = continues;
            let members = env.cx.members.clone();
            env.queues.lend(env.cx, env.id, |queue, _, _| {
                let mut interleaving = Interleaving(queue);
                for peer in starving.map(|pairing| pairing.session.peer()) {
                    interleaving.invite(peer);
                    members.reached_through(peer).for_each(|node| interleaving.invite(node));
                }
                if !continues {
                    interleaving.end();
                } else if is_arriving {
                    interleaving.on_arrival();
                }
            });
        }
    }

    /// Returns the credit that a peer gets whatever the backlog.
    pub(super) fn fair_credit(&self, env: &Env<'_>, pairing: &Pairing) -> u64 {
        match &pairing.selectors[..] {
            _ if !self.interleaves || self.activity.demand.consumers == 0 => 0,
            [] => pairing.fair_share(env, ""),
            selectors => selectors.iter().map(|(text, _)| pairing.fair_share(env, text)).sum(),
        }
    }
}
