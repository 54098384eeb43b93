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
    sessions: SortedMap<SessionRef, (NodeSession, Vec<Neighbor>)>,
}

impl Membership {
    pub(super) fn insert(&mut self, cx: &mut Context, session: SessionRef, node: NodeSession) {
        self.sessions.insert(session, (node, Vec::new()));
        self.announce(cx);
    }

    pub(super) fn remove(&mut self, cx: &mut Context, session: SessionRef) {
        if self.sessions.remove(&session).is_some() {
            self.announce(cx);
        }
    }

    pub(super) fn set_neighbors(&mut self, session: SessionRef, nodes: Vec<Neighbor>) {
        self.sessions
            .entry(session)
            .and_modify(|(_, neighbors)| *neighbors = nodes);
    }

    /// Returns the session that the list of neighbors gives this number.
    pub(super) fn session(&self, connection: u64) -> Option<SessionRef> {
        let mut current = self
            .sessions
            .iter()
            .filter(|(_, (node, _))| !node.is_legacy)
            .map(|(session, _)| *session);
        current.find(|session| session.connection.0 == connection)
    }

    /// Returns the relay and the node behind it, while both sessions last.
    pub(super) fn along(&self, hop: Hop) -> Option<(BrokerId, BrokerId)> {
        let (relay, neighbors) = self.sessions.get(&hop.session)?;
        Some((
            relay.node,
            neighbors
                .iter()
                .find(|neighbor| neighbor.connection == hop.connection)?
                .broker,
        ))
    }

    fn announce(&self, cx: &mut Context) {
        let current = || {
            self.sessions
                .iter()
                .filter(|(_, (node, _))| !node.is_legacy)
        };
        let nodes = Vec::from_iter(current().map(|(session, (node, _))| Neighbor {
            broker: node.node,
            incarnation: node.incarnation,
            connection: session.connection.0,
        }));
        current()
            .for_each(|(session, _)| send(cx, *session, ClusterFrame::Neighbors(nodes.clone())));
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

    fn derive(&self, cx: &Context, is_synchronizing: &dyn Fn(SessionRef) -> bool) -> Members {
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
        for definition in cx.catalog.list(Kind::Node, "") {
            let Some(node) = parse_hex(&definition.name) else {
                continue;
            };
            match cx
                .catalog
                .value_of(definition)
                .and_then(|value| String::decode(value).ok())
            {
                Some(name) => others.insert(
                    node,
                    Member {
                        name,
                        ..Member::default()
                    },
                ),
                None => others.remove(&node),
            };
        }
        for (&session, (relay, neighbors)) in self.sessions.iter().rev() {
            for &Neighbor {
                broker,
                incarnation,
                connection,
            } in neighbors
            {
                let member = others.entry(broker).or_insert_with(|| named(broker));
                member.path = Some(Path {
                    session,
                    relay: Some((relay.node, connection)),
                    incarnation,
                });
                member.is_legacy = false;
            }
        }
        for (&session, (direct, _)) in self.sessions.iter() {
            let member = others
                .entry(direct.node)
                .or_insert_with(|| named(direct.node));
            member.path = Some(Path {
                session,
                relay: None,
                incarnation: direct.incarnation,
            });
            (member.is_legacy, member.is_synchronizing) =
                (direct.is_legacy, is_synchronizing(session));
        }
        others.remove(&cx.storage.broker_id());
        Members {
            others,
            is_complete: self.known.has_joined && cx.catalog.was_in_force(),
        }
    }
}

pub(super) fn install(cx: &mut Context, members: Arc<Members>) {
    cx.catalog.set_stored();
    let before = std::mem::replace(&mut cx.members, members);
    Service::ALL.iter().for_each(|service| {
        cx.outbox
            .post(service.event(ServiceEvent::MembersChanged(before.clone())))
    });
}

/// Enters this node in the catalog, also after a change of its name and when it returns after it was abandoned.
pub(super) fn define_own_node(cx: &mut Context) {
    let (id, value) = (hex(cx.storage.broker_id()), cx.config.broker_name.encode());
    let is_removed = cx
        .catalog
        .value(Kind::Node, &format!("removed:{id}"))
        .is_some();
    if !is_removed
        && cx
            .catalog
            .value(Kind::Node, &id)
            .is_none_or(|stored| *stored != value)
    {
        cx.define(Kind::Node, &id, Some(value), Change::Implicit);
    }
}
