//! Connected nodes tell each other how far they have got in their log. That lets changes be
//! acknowledged at once, and tells when two nodes can rely on having the same definitions.

use super::send;
use packhorse_catalog::Mode;
use packhorse_engine::context::Context;
use packhorse_engine::mail::{Body, PeersMail, SessionRef};
use packhorse_lane::wire::{ClusterFrame, Progress};
use packhorse_model::{BrokerId, SortedMap, SortedSet};

/// How long two nodes of one log wait for each other to catch up. Without a majority they cannot,
/// and their lanes must work nevertheless.
const SYNCHRONIZATION_MS: u64 = 3_000;

/// The progress of the node at the other end of each session.
#[derive(Debug, Default)]
pub(super) struct PeerProgress {
    peers: SortedMap<SessionRef, Peer>,
}

#[derive(Debug)]
struct Peer {
    node: BrokerId,
    sent: Option<Progress>,
    received: Option<Progress>,
    stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The two nodes are not known to be in the same log.
    Unrelated,
    /// Both nodes must get this position in force.
    Synchronizing {
        position: u64,
        deadline_ms: u64,
    },
    Synchronized,
}

impl Peer {
    fn advance(&mut self, own: Progress, now_ms: u64) {
        let is_related = |theirs: &Progress| theirs.log_id == own.log_id && own.log_id != 0;
        let Some(theirs) = self.received.filter(is_related) else {
            self.stage = Stage::Unrelated;
            return;
        };

        if self.stage == Stage::Unrelated {
            self.stage = Stage::Synchronizing {
                position: own.applied.max(theirs.applied),
                deadline_ms: now_ms + SYNCHRONIZATION_MS,
            };
        }
        if let Stage::Synchronizing {
            position,
            deadline_ms,
        } = self.stage
        {
            let in_force = own.in_force.min(theirs.in_force);
            let have_started = in_force > 0;
            if position <= in_force || (have_started && deadline_ms <= now_ms) {
                self.stage = Stage::Synchronized;
            }
        }
    }
}

impl PeerProgress {
    pub(super) fn insert(&mut self, session: SessionRef, node: BrokerId) {
        let peer = Peer {
            node,
            sent: None,
            received: None,
            stage: Stage::Unrelated,
        };
        self.peers.insert(session, peer);
    }

    pub(super) fn remove(&mut self, session: SessionRef) {
        self.peers.remove(&session);
    }

    pub(super) fn on_progress(&mut self, session: SessionRef, progress: Progress) {
        if let Some(peer) = self.peers.get_mut(&session) {
            peer.received = Some(progress);
        }
    }

    pub(super) fn received(&self, session: SessionRef) -> Option<Progress> {
        self.peers.get(&session)?.received
    }

    pub(super) fn node(&self, session: SessionRef) -> Option<BrokerId> {
        Some(self.peers.get(&session)?.node)
    }

    pub(super) fn session(&self, node: BrokerId) -> Option<SessionRef> {
        let (session, _) = self.peers.iter().rfind(|(_, peer)| peer.node == node)?;
        Some(*session)
    }

    pub(super) fn nodes(&self) -> SortedSet<BrokerId> {
        self.peers.values().map(|peer| peer.node).collect()
    }

    pub(super) fn is_synchronizing(&self, session: SessionRef) -> bool {
        self.peers
            .get(&session)
            .is_some_and(|peer| peer.stage != Stage::Synchronized)
    }

    /// Returns the position that each node of this log has in force.
    pub(super) fn reports(&self, log_id: u64) -> Vec<(BrokerId, u64)> {
        let report = |peer: &Peer| {
            let progress = peer.received?;
            (progress.log_id == log_id).then_some((peer.node, progress.in_force))
        };
        self.peers.values().filter_map(report).collect()
    }

    /// Reports this node's progress, and notes who has caught up. Returns the next deadline.
    pub(super) fn update(&mut self, cx: &mut Context) -> Option<u64> {
        let now_ms = cx.now.mono_ms();
        let own = Progress {
            log_id: cx.catalog.state().log_id(),
            applied: cx.catalog.state().last_change(),
            in_force: cx.catalog.position_in_force(),
            is_current: cx.is_current(),
        };

        for (&session, peer) in self.peers.iter_mut() {
            // A change that is merely applied is not worth a frame.
            let known = peer.sent.map(|sent| Progress {
                applied: own.applied,
                ..sent
            });
            if known != Some(own) {
                peer.sent = Some(own);
                send(cx, session, ClusterFrame::Progress(own));
            }

            let was_caught_up = peer.stage == Stage::Synchronized;
            peer.advance(own, now_ms);
            let is_caught_up = peer.stage == Stage::Synchronized;
            if is_caught_up != was_caught_up && cx.mode() != Mode::Upgrading {
                cx.outbox
                    .post(Body::Peers(PeersMail::CaughtUp(session, is_caught_up)));
            }
        }

        let deadline = |peer: &Peer| match peer.stage {
            Stage::Synchronizing { deadline_ms, .. } if now_ms < deadline_ms => Some(deadline_ms),
            _ => None,
        };
        self.peers.values().filter_map(deadline).min()
    }
}
