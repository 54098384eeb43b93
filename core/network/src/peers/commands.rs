//! Operators' commands about bridges and the cluster.

use super::connection::Stage;
use super::handshake::MAX_PEERS;
use super::records::KnownPeer;
use super::{DialKey, Peers, bridges, facts, hex, placement};
use packhorse_catalog::{Change, Kind};
use packhorse_engine::command::{
    NetworkCommand, NetworkReply, Refusal, Reply, Stall, conflict, invalid, missing,
};
use packhorse_engine::context::Context;
use packhorse_engine::mail::{
    AbandonCause, Abandonment, Body, BridgeRemoval, CommandStep, Due, LanesMail, LinksMail,
    REGISTRY, Subject, parse_hex,
};
use packhorse_engine::options::{Bridge, NetworkOptions};
use packhorse_lane::wire::Wire;
use packhorse_model::BrokerId;
use packhorse_store::MetaKind;
use std::sync::Arc;

impl Peers {
    pub(super) fn on_command(&mut self, cx: &mut Context, id: u64, command: NetworkCommand) {
        if let Err(refusal) = self.execute(cx, id, command) {
            cx.outbox.reply(id, Reply::Refused(refusal));
        }
    }

    #[deny(clippy::wildcard_enum_match_arm)]
    fn execute(
        &mut self,
        cx: &mut Context,
        id: u64,
        command: NetworkCommand,
    ) -> Result<(), Refusal> {
        // Reports do not wait for the store, so that they work while it is stuck.
        let is_change = matches!(
            command,
            NetworkCommand::BridgePut(_) | NetworkCommand::BridgeEnable { .. }
        );
        let subject = match command {
            NetworkCommand::Configure(options) => return self.configure(cx, id, *options),
            NetworkCommand::BridgeRemove(name) => return self.remove_bridge(cx, id, name, false),
            NetworkCommand::BridgeForceRemove(name) => {
                return self.remove_bridge(cx, id, name, true);
            }
            NetworkCommand::DiscardStranded => {
                cx.outbox.post(Body::Lanes(LanesMail::DiscardStranded(id)));
                return Ok(());
            }
            NetworkCommand::AbandonPeer(name) => return self.abandon_named(cx, id, &name),
            NetworkCommand::Forwarded(request) => {
                cx.outbox
                    .post(Body::Links(LinksMail::Forwarded { id, request }));
                return Ok(());
            }
            NetworkCommand::Users(command) => {
                self.users.execute(cx, id, command);
                return Ok(());
            }
            NetworkCommand::CheckReady => {
                return self
                    .check_ready(cx)
                    .map(|()| cx.outbox.reply(id, Reply::Network(NetworkReply::Done)));
            }
            NetworkCommand::RemoveNode(name) => {
                return self.removal.request(
                    cx,
                    id,
                    &name,
                    self.facts.has(super::facts::FORGOTTEN),
                );
            }
            NetworkCommand::AwaitVerification { has_messages } => {
                self.readiness.waiters.push((id, has_messages));
                return Ok(());
            }
            NetworkCommand::BridgeList => Subject::LocalBridges,
            NetworkCommand::ClusterBridges => Subject::Bridges,
            NetworkCommand::BridgeGet(name) => Subject::Bridge { name, new: false },
            NetworkCommand::BridgePut(bridge) => self.put_bridge(cx, *bridge)?,
            NetworkCommand::BridgeEnable { name, enabled } => {
                if !self.has_bridge(cx, &name) {
                    return Err(no_bridge(&name));
                }
                if self.shares_bridges() && bridges::configured(cx, &name).is_none() {
                    placement::switch(cx, &name, enabled);
                } else {
                    self.bridges.switch(cx, &name, enabled);
                }
                self.set_started(cx, &name, enabled);
                self.dials.retry_now();
                cx.outbox.info(format!(
                    "bridge \"{name}\" {}",
                    if enabled { "started" } else { "stopped" }
                ));
                Subject::Bridge { name, new: false }
            }
            NetworkCommand::LaneList(filter) => Subject::Lanes(filter),
            NetworkCommand::Catalog
            | NetworkCommand::Management(_)
            | NetworkCommand::ResolveConflicts { .. } => {
                unreachable!("`Executor` runs it")
            }
            NetworkCommand::ClusterStatus => Subject::Cluster,
            NetworkCommand::ClusterDrain(draining) => self.drain(cx, draining)?,
            _ => unreachable!("every NetworkCommand has an arm"),
        };
        self.update(cx);
        let survey = Body::Lanes(LanesMail::Survey(Box::new(self.survey(cx, id, subject))));
        if is_change {
            cx.when_defined(Due::mail(REGISTRY, survey));
        } else {
            cx.outbox.post(survey);
        }
        Ok(())
    }

    fn configure(
        &mut self,
        cx: &mut Context,
        id: u64,
        options: NetworkOptions,
    ) -> Result<(), Refusal> {
        options
            .check()
            .map_err(|error| invalid("invalid-setting", error.to_string()))?;
        let identity = |of: &NetworkOptions| {
            of.cluster
                .clone()
                .map(|c| (c.name, c.secret, c.advertise, c.tls))
        };
        if identity(&options) != identity(&cx.network) {
            self.select(&|c| c.opened.member.is_some())
                .into_iter()
                .for_each(|session| self.end(cx, session));
        }
        if options.cluster.as_ref().map(|c| &c.name) != cx.network.cluster.as_ref().map(|c| &c.name)
        {
            self.set_draining(cx, false);
        }
        self.bridges.before_reload(cx, &options.bridges);
        let options = Arc::new(options);
        cx.outbox
            .send_to_all(|| Body::Lanes(LanesMail::Configure(options.clone())));
        cx.outbox.reply(id, Reply::Network(NetworkReply::Done));
        Ok(())
    }

    fn put_bridge(&mut self, cx: &mut Context, bridge: Bridge) -> Result<Subject, Refusal> {
        bridge
            .check()
            .map_err(|error| invalid("invalid-bridge", error.to_string()))?;
        check_not_configured(cx, &bridge.name)?;
        let (name, new) = (bridge.name.clone(), !self.has_bridge(cx, &bridge.name));
        if new && self.bridges.len().max(placement::list(cx, None).len()) >= MAX_PEERS {
            return Err(conflict(
                "bridge-limit",
                format!("a broker has at most {MAX_PEERS} bridges; remove one first"),
            ));
        }
        cx.outbox.info(format!(
            "bridge \"{name}\" to {} {}",
            bridge.peer,
            if new { "added" } else { "replaced" }
        ));
        self.set_started(cx, &name, true);
        if self.shares_bridges() {
            placement::put(cx, bridge);
        } else {
            self.bridges.put(cx, bridge);
        }
        Ok(Subject::Bridge { name, new })
    }

    fn remove_bridge(
        &mut self,
        cx: &mut Context,
        id: u64,
        name: String,
        force: bool,
    ) -> Result<(), Refusal> {
        if !self.has_bridge(cx, &name) {
            return Err(no_bridge(&name));
        }
        check_not_configured(cx, &name)?;
        let is_peer = |peer: &KnownPeer| matches!(&peer.bridge, Some((bridge, true)) if bridge.as_str() == name);
        let peers = self
            .known
            .iter()
            .filter(|(_, peer)| is_peer(peer))
            .map(|(id, _)| *id)
            .collect();
        cx.outbox.post(Body::Lanes(LanesMail::RemoveBridge(Box::new(
            BridgeRemoval {
                id,
                name,
                force,
                peers,
            },
        ))));
        Ok(())
    }

    pub(super) fn on_bridge_released(
        &mut self,
        cx: &mut Context,
        removal: &BridgeRemoval,
        discarded: u64,
    ) {
        self.bridges.remove(cx, &removal.name);
        placement::remove(cx, &removal.name);
        self.set_started(cx, &removal.name, false);
        cx.outbox
            .info(format!("bridge \"{}\" removed", removal.name));
        let reply = if removal.force {
            NetworkReply::Discarded(discarded)
        } else {
            NetworkReply::Done
        };
        reply_when_replicated(cx, removal.id, reply);
    }

    fn drain(&mut self, cx: &mut Context, draining: bool) -> Result<Subject, Refusal> {
        if draining && cx.network.cluster.is_none() {
            let detail =
                "this broker is in no cluster, so there is no node to move its messages to".into();
            return Err(conflict("not-clustered", detail));
        }
        if !draining && cx.network.cluster.is_some() && self.facts.has(facts::REMOVED) {
            return Err(conflict("node-removed", super::handshake::removed().text));
        }
        self.set_draining(cx, draining);
        Ok(Subject::Cluster)
    }

    pub(super) fn set_draining(&mut self, cx: &mut Context, draining: bool) {
        self.removal.departure.take_if(|_| !draining);
        if std::mem::replace(&mut self.draining, draining) != draining {
            cx.outbox.info(
                if draining {
                    "draining: all messages move to other nodes"
                } else {
                    "drain canceled"
                }
                .into(),
            );
            self.compare_bridges(cx);
            cx.outbox
                .send_to_all(|| Body::Lanes(LanesMail::Draining(draining)));
        }
    }

    /// A name may match several peers, for example a lost node and its replacement. Connected ones are left alone.
    fn abandon_named(&mut self, cx: &mut Context, id: u64, name: &str) -> Result<(), Refusal> {
        let by_id = parse_hex(name);
        let by_bridge = self
            .dials
            .get(&DialKey::Bridge(name.into()))
            .and_then(|dial| dial.broker);
        let is_named = |&(id, peer): &(&BrokerId, &KnownPeer)| {
            let bridge = peer.bridge.as_ref().map(|(bridge, _)| bridge.as_str());
            peer.node == name || bridge == Some(name) || [by_id, by_bridge].contains(&Some(*id))
        };
        let mut peers: Vec<_> = self
            .known
            .iter()
            .filter(is_named)
            .map(|(id, _)| *id)
            .collect();
        if peers.is_empty() {
            let detail = format!(
                "no peer {name:?} has connected; give a node name, bridge name or broker id"
            );
            return Err(missing("peer-not-found", detail));
        }
        peers.retain(|peer| {
            let is_up = self
                .connections
                .values()
                .any(|c| c.stage == Stage::Up && c.peer() == Some(*peer));
            (!is_up || self.conflicts.contains(peer)) && !self.abandoning.contains(peer)
        });
        if peers.is_empty() {
            let detail = format!(
                "peer {name:?} is connected, and abandoning it could deliver messages twice; stop it first"
            );
            return Err(conflict("peer-connected", detail));
        }
        let [peer] = peers[..] else {
            let ids: Vec<_> = peers.iter().take(20).map(|peer| hex(*peer)).collect();
            let detail = format!(
                "{} disconnected peers match {name:?}; give one broker id: {}",
                peers.len(),
                ids.join(", ")
            );
            return Err(conflict("peer-ambiguous", detail));
        };
        self.abandon(cx, peer, AbandonCause::Command(Some(id)));
        Ok(())
    }

    pub(super) fn abandon(&mut self, cx: &mut Context, peer: BrokerId, cause: AbandonCause) {
        for session in self.select(&|c| c.peer() == Some(peer)) {
            if !matches!(cause, AbandonCause::NewToken(kept, _) if kept == session) {
                self.close(
                    cx,
                    session,
                    Stall::new("closing", "the lanes between the brokers start over"),
                );
            }
        }
        self.abandoning.insert(peer);
        cx.outbox
            .post(Body::Lanes(LanesMail::Abandon(Box::new(Abandonment {
                peer,
                cause,
                lanes: 0,
                messages: 0,
            }))));
    }

    pub(super) fn on_abandoned(&mut self, cx: &mut Context, done: &Abandonment) {
        self.abandoning.remove(&done.peer);
        self.conflicts.remove(&done.peer);
        match done.cause {
            AbandonCause::Command(id) => {
                if let Some(known) = self.known.remove(&done.peer) {
                    cx.storage
                        .set_meta(MetaKind::Peer, done.peer.encode(), None);
                    if known.cluster.is_some() && id.is_some() {
                        cx.define(Kind::Node, &hex(done.peer), None, Change::Explicit);
                    }
                    cx.outbox.info(format!(
                        "peer \"{}\" {}",
                        known.node,
                        if id.is_some() { "abandoned" } else { "removed" }
                    ));
                }
                (self.token_key, self.refusal) = (None, None);
                self.dials.retry_now();
                let Some(id) = id else {
                    return cx.catalog.release();
                };
                reply_when_durable(
                    cx,
                    id,
                    NetworkReply::Abandoned {
                        lanes: done.lanes,
                        messages: done.messages,
                    },
                );
            }
            AbandonCause::NewToken(session, token) => {
                if let Some(known) = self.known.get_mut(&done.peer) {
                    known.peer_token = token;
                }
                self.try_accept(cx, session)
                    .unwrap_or_else(|why| self.close(cx, session, why));
            }
        }
    }
}

pub(super) fn reply_when_durable(cx: &mut Context, id: u64, reply: NetworkReply) {
    cx.send_when_durable(REGISTRY, CommandStep::Reply(Reply::Network(reply)).of(id));
}

pub(super) fn reply_when_replicated(cx: &mut Context, id: u64, reply: NetworkReply) {
    cx.when_defined(Due::mail(
        REGISTRY,
        CommandStep::Reply(Reply::Network(reply)).of(id),
    ));
}

fn check_not_configured(cx: &Context, name: &str) -> Result<(), Refusal> {
    let detail = || {
        format!(
            "bridge \"{name}\" is defined in the configuration file; change it there and reload"
        )
    };
    bridges::configured(cx, name).map_or(Ok(()), |_| Err(conflict("bridge-in-config", detail())))
}

pub(super) fn no_bridge(name: &str) -> Refusal {
    missing("bridge-not-found", format!("there is no bridge {name:?}"))
}
