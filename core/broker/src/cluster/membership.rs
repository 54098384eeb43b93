//! Derives the members of the cluster, and the path to each, from the catalog and the sessions.

use super::circuits::Hop;
use super::legacy::Legacy;
use super::progress::PeerProgress;
use super::send;
use packhorse_catalog::Mode;
use packhorse_engine::context::Context;
use packhorse_engine::mail::{
    ClusterMail, KnownNodes, Member, Members, NodeSession, Path, ServiceEvent, SessionRef, hex,
};
use packhorse_lane::wire::{ClusterFrame, Neighbor};
use packhorse_model::{BrokerId, SortedMap};
use std::sync::Arc;

#[derive(Debug, Default)]
pub(super) struct Membership {
    pub(super) known: KnownNodes,
    sessions: SortedMap<SessionRef, ConnectedNode>,
}

/// The node at the other end of a session.
#[derive(Debug)]
struct ConnectedNode {
    peer: NodeSession,
    /// The nodes to which this peer has sessions, and can therefore relay.
    neighbors: Vec<Neighbor>,
}

impl Membership {
    pub(super) fn insert(&mut self, cx: &mut Context, session: SessionRef, node: NodeSession) {
        let connected = ConnectedNode {
            peer: node,
            neighbors: Vec::new(),
        };
        self.sessions.insert(session, connected);
        self.announce(cx);
    }

    pub(super) fn remove(&mut self, cx: &mut Context, session: SessionRef) {
        if self.sessions.remove(&session).is_some() {
            self.announce(cx);
        }
    }

    pub(super) fn set_neighbors(&mut self, session: SessionRef, nodes: Vec<Neighbor>) {
        if let Some(connected) = self.sessions.get_mut(&session) {
            connected.neighbors = nodes;
        }
    }

    /// Finds a session by the connection number that this node has announced for it.
    pub(super) fn session(&self, connection: u64) -> Option<SessionRef> {
        self.peers()
            .map(|(session, _)| session)
            .find(|session| session.connection.0 == connection)
    }

    fn peers(&self) -> impl Iterator<Item = (SessionRef, NodeSession)> {
        self.sessions
            .iter()
            .map(|(session, connected)| (*session, connected.peer))
    }

    /// Returns the relay of a hop and the node at its far end, or `None` if the session on either
    /// side of the relay has ended.
    pub(super) fn along(&self, hop: Hop) -> Option<(BrokerId, BrokerId)> {
        let relay = self.sessions.get(&hop.session)?;
        let far_end = relay
            .neighbors
            .iter()
            .find(|neighbor| neighbor.connection == hop.connection)?;
        Some((relay.peer.node, far_end.broker))
    }

    /// Tells each neighbor which nodes it can reach through this one.
    fn announce(&self, cx: &mut Context) {
        let neighbors = Vec::from_iter(self.peers().map(|(session, peer)| Neighbor {
            broker: peer.node,
            incarnation: peer.incarnation,
            connection: session.connection.0,
        }));

        for (session, _) in self.peers() {
            send(cx, session, ClusterFrame::Neighbors(neighbors.clone()));
        }
    }

    /// Tells all shards if the members have changed, and returns whether they have.
    pub(super) fn publish(
        &self,
        cx: &mut Context,
        progress: &PeerProgress,
        legacy: &Legacy,
    ) -> bool {
        let members = if cx.network.cluster.is_some() {
            self.derive(cx, progress, legacy)
        } else {
            Members::default()
        };

        let has_changed = *cx.members != members;
        if has_changed {
            let members = Arc::new(members);
            cx.outbox
                .send_to_others(|| ClusterMail::Members(members.clone()).into());
            install(cx, members);
        }
        has_changed
    }

    /// Computes the members from four sources. Each overrides the ones before it.
    fn derive(&self, cx: &Context, progress: &PeerProgress, legacy: &Legacy) -> Members {
        let named = |node| Member {
            name: self
                .known
                .names
                .get(&node)
                .cloned()
                .unwrap_or_else(|| hex(node)),
            ..Member::default()
        };
        let mut others = SortedMap::new();

        // 1. Handshakes, until there is a log.
        if cx.catalog.state().log_id() == 0 {
            let met = self
                .known
                .names
                .keys()
                .filter(|node| !legacy.is_removed(**node));
            others.extend(met.map(|node| (*node, named(*node))));
        }

        // 2. The catalog.
        for (node, name) in cx.catalog.state().members() {
            let member = Member {
                name: name.to_owned(),
                ..Member::default()
            };
            others.insert(node, member);
        }

        // 3. Paths through a relay. The order is reversed so that the first session wins.
        for (&session, relay) in self.sessions.iter().rev() {
            for &Neighbor {
                broker,
                incarnation,
                connection,
            } in &relay.neighbors
            {
                let member = others.entry(broker).or_insert_with(|| named(broker));
                member.path = Some(Path {
                    session,
                    relay: Some((relay.peer.node, connection)),
                    incarnation,
                });
            }
        }

        // 4. This node's own sessions.
        for (&session, connected) in self.sessions.iter() {
            let direct = &connected.peer;
            let member = others
                .entry(direct.node)
                .or_insert_with(|| named(direct.node));
            member.path = Some(Path {
                session,
                relay: None,
                incarnation: direct.incarnation,
            });
            member.advertised = self.known.advertised.get(&direct.node).cloned();

            member.is_synchronizing = match cx.mode() {
                Mode::Upgrading => legacy.is_synchronizing(session),
                _ => progress.is_synchronizing(session),
            };
            if let Some(reported) = progress.received(session) {
                member.log_id = reported.log_id;
                member.has_lapsed = !reported.is_current;
                member.is_silent = reported.is_current
                    && cx.mode() == Mode::Log
                    && cx.is_current()
                    && !cx.log.may_be_current(direct.node, cx.now.mono_ms());
            }
        }

        others.remove(&cx.storage.broker_id());
        Members {
            others,
            is_complete: self.known.has_joined && cx.catalog.was_in_force(),
        }
    }
}

/// Replaces this shard's copy of the members, and tells its services.
pub(super) fn install(cx: &mut Context, members: Arc<Members>) {
    cx.catalog.set_stored();
    let before = std::mem::replace(&mut cx.members, members);
    cx.tell_services(|| ServiceEvent::MembersChanged(before.clone()));
}
