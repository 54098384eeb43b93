//! A static bridge forwards only its own node's messages. So a draining node keeps the queues of a
//! bridge that the other nodes lack, until the bridge has delivered their messages.

use super::connection::Stage;
use super::{Peers, bridges};
use packhorse_catalog::stable_hash;
use packhorse_engine::context::Context;
use packhorse_engine::mail::{Body, LanesMail, Survey};
use packhorse_engine::options::{Bridge, BridgeDirection, BridgeMode};
use packhorse_lane::wire::{Control, Frame, Wire};
use std::sync::Arc;

/// Hashes a bridge's address and patterns. Bridges with the same hash take the same queues to the
/// same place.
fn hash(bridge: &Bridge) -> u64 {
    let address = (bridge.peer.host.as_str(), bridge.peer.port);
    let patterns = (bridge.include.clone(), bridge.exclude.clone());
    stable_hash(&(address, patterns).encode())
}

impl Peers {
    /// Tells the other nodes which static bridges this node has. During a drain, also tells the
    /// lanes which queues must stay here because another node lacks their bridge.
    pub(super) fn compare_bridges(&mut self, cx: &mut Context) {
        let mut own = self.bridges.all(cx);
        own.retain(|_, bridge| {
            bridge.mode == BridgeMode::Static && bridge.direction != BridgeDirection::Pull
        });
        let hashes: Vec<_> = own.values().map(hash).collect();

        let shared = self.announce_bridges(cx, &hashes);

        let lacking = own
            .values()
            .zip(shared)
            .filter(|(_, is_shared)| self.draining && !is_shared)
            .map(|(bridge, _)| bridge);
        // A connected two-way bridge retains nothing. The messages that it leaves here came from
        // its peer and cannot go back, so they must move to another node.
        let retains = |bridge: &&Bridge| {
            bridge.direction == BridgeDirection::Push || !self.is_bridge_up(bridge)
        };
        let retaining: Arc<[_]> = lacking.filter(retains).map(bridges::terms).collect();
        if std::mem::replace(&mut self.retaining, retaining.clone()) != retaining {
            cx.outbox
                .send_to_all(|| Body::Lanes(LanesMail::Retaining(retaining.clone())));
        }
    }

    /// Sends the hashes of this node's static bridges to the nodes that lack the current list.
    /// Returns, for each hash, whether all connected nodes have that bridge too.
    fn announce_bridges(&mut self, cx: &mut Context, hashes: &[u64]) -> Vec<bool> {
        let mut shared = vec![true; hashes.len()];
        for node in self
            .connections
            .values_mut()
            .filter(|connection| connection.stage == Stage::Up && connection.is_node())
        {
            if node.sent_bridges != hashes {
                hashes.clone_into(&mut node.sent_bridges);
                let session = node.opened.session;
                cx.outbox.send(
                    session.shard,
                    session.frame(&Frame::Control(Control::Bridges(hashes.to_vec()))),
                );
            }

            // A bridge is shared only if every connected node has it too.
            for (is_shared, hash) in shared.iter_mut().zip(hashes) {
                *is_shared &= node.bridges.contains(hash);
            }
        }

        shared
    }

    /// Says which retained messages or replays keep a drain from finishing.
    pub(super) fn retention_obstacle(&self, survey: &Survey) -> Option<String> {
        if self.draining && self.running_jobs > 0 {
            return Some(format!(
                "{} replays or restores are running; wait for them or cancel them",
                self.running_jobs
            ));
        }
        (survey.retained > 0).then(|| format!("{} retained messages have yet to move to another node, which waits while a replay reads them", survey.retained))
    }

    /// Names a bridge that keeps a drain from finishing.
    pub(super) fn drain_obstacle(&self, survey: &Survey) -> Option<String> {
        let mut waiting = survey
            .backlogs
            .iter()
            .filter(|(terms, backlog)| *backlog > 0 && self.retaining.contains(terms));
        let (terms, backlog) = waiting.next()?;
        Some(format!(
            "{backlog} messages wait for bridge \"{}\", which is not connected and which the other nodes lack; connect \
             it, add it to every node, or remove it",
            terms.bridge.as_ref()?
        ))
    }
}
