//! Derives the members of the cluster, and the path to each, from the catalog and the sessions.

use super::circuits::Hop;
use super::send;
use packhorse_catalog::{Change, Kind};
use packhorse_engine::context::Context;
use packhorse_engine::mail::{
    ClusterMail, KnownNodes, Member, Members, NodeSession, Path, Service, ServiceEvent, SessionRef,
    hex, parse_hex,
};
use packhorse_lane::wire::{ClusterFrame, Neighbor, Wire};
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
        self.relayable_sessions()
            .map(|(session, _)| session)
            .find(|session| session.connection.0 == connection)
    }

    /// Returns the sessions to nodes whose release understands relayed frames.
    fn relayable_sessions(&self) -> impl Iterator<Item = (SessionRef, NodeSession)> {
        self.sessions
            .iter()
            .map(|(session, connected)| (*session, connected.peer))
            .filter(|(_, peer)| !peer.is_legacy)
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
        let neighbors = Vec::from_iter(self.relayable_sessions().map(|(session, peer)| Neighbor {
            broker: peer.node,
            incarnation: peer.incarnation,
            connection: session.connection.0,
        }));

        for (session, _) in self.relayable_sessions() {
            send(cx, session, ClusterFrame::Neighbors(neighbors.clone()));
        }
    }

    /// Tells all shards if the members have changed, and returns whether they have.
    pub(super) fn publish(
        &self,
        cx: &mut Context,
        is_synchronizing: &dyn Fn(SessionRef) -> bool,
    ) -> bool {
        let members = if cx.network.cluster.is_some() {
            self.derive(cx, is_synchronizing)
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
    fn derive(&self, cx: &Context, is_synchronizing: &dyn Fn(SessionRef) -> bool) -> Members {
        // 1. Handshakes. A node that no other source lists runs a release without a catalog.
        let named = |node| Member {
            name: self
                .known
                .names
                .get(&node)
                .cloned()
                .unwrap_or_else(|| hex(node)),
            is_legacy: true,
            ..Member::default()
        };
        let mut others =
            SortedMap::from_iter(self.known.names.keys().map(|node| (*node, named(*node))));

        // 2. The catalog, in which a tombstone removes a node.
        for definition in cx.catalog.list(Kind::Node, "") {
            // A member's record is named by its broker id. Skip others, such as `removed:ID`.
            let Some(node) = parse_hex(&definition.name) else {
                continue;
            };
            if let Some(value) = cx.catalog.value_of(definition)
                && let Ok(name) = String::decode(value)
            {
                let member = Member {
                    name,
                    ..Member::default()
                };
                others.insert(node, member);
            } else {
                others.remove(&node);
            }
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
                member.is_legacy = false;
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
            member.is_legacy = direct.is_legacy;
            member.is_synchronizing = is_synchronizing(session);
            member.advertised = self.known.advertised.get(&direct.node).cloned();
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
    for service in Service::ALL {
        cx.outbox
            .post(service.event(ServiceEvent::MembersChanged(before.clone())));
    }
}

/// Writes this node's record to the catalog if it is missing or has another name. A node that was
/// abandoned thus becomes a member again, but one that was removed does not.
pub(super) fn define_own_node(cx: &mut Context) {
    let id = hex(cx.storage.broker_id());
    let value = cx.config.broker_name.encode();
    let is_removed = cx
        .catalog
        .value(Kind::Node, &format!("removed:{id}"))
        .is_some();

    if is_removed {
        return;
    }

    let stored = cx.catalog.value(Kind::Node, &id);
    if stored.is_none_or(|stored| *stored != value) {
        cx.define(Kind::Node, &id, Some(value), Change::Implicit);
    }
}
