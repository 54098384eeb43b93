//! Operators' commands about bridges and the cluster.

use super::connection::Stage;
use super::founding::{Abandoning, Request};
use super::handshake::MAX_PEERS;
use super::proposals::{Purpose, takes_commands};
use super::readiness::Waiter;
use super::records::KnownPeer;
use super::{DialKey, Peers, bridges, hex, node_flags, placement};
use packhorse_catalog::{Command, Mode, Unavailable};
use packhorse_engine::command::{
    NetworkCommand, NetworkReply, Refusal, Reply, Stall, conflict, invalid, missing,
};
use packhorse_engine::context::Context;
use packhorse_engine::error::Error;
use packhorse_engine::mail::{
    AbandonCause, Abandonment, Body, BridgeRemoval, ClusterMail, CommandStep, Due, HoldRound,
    LanesMail, LinksMail, REGISTRY, Subject, parse_hex,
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

    fn execute(
        &mut self,
        cx: &mut Context,
        id: u64,
        command: NetworkCommand,
    ) -> Result<(), Refusal> {
        let subject = match command {
            NetworkCommand::Configure(options) => return self.configure(cx, id, *options),
            NetworkCommand::BridgeRemove(name) => {
                let force = false;
                return self.remove_bridge(cx, id, name, force);
            }
            NetworkCommand::BridgeForceRemove(name) => {
                let force = true;
                return self.remove_bridge(cx, id, name, force);
            }
            NetworkCommand::DiscardStranded => {
                cx.outbox.post(Body::Lanes(LanesMail::DiscardStranded(id)));
                return Ok(());
            }
            NetworkCommand::Hold(request) => {
                let round = Box::new(HoldRound {
                    command: id,
                    request: *request,
                    moving: 0,
                    refusal: None,
                });
                cx.outbox.post(Body::Lanes(LanesMail::Hold(round)));
                return Ok(());
            }
            NetworkCommand::AbandonPeer(name) => {
                let force = false;
                return self.abandon_named(cx, id, &name, force);
            }
            NetworkCommand::ForceAbandonPeer(name) => {
                let force = true;
                return self.abandon_named(cx, id, &name, force);
            }
            NetworkCommand::Bootstrap => return self.bootstrap(cx, id),
            NetworkCommand::ResolveConflicts { from, name } if cx.mode() == Mode::Upgrading => {
                cx.outbox
                    .post(ClusterMail::Resolve { id, from, name }.into());
                return Ok(());
            }
            NetworkCommand::ResolveConflicts { from, name } => {
                self.admission.resolve(cx, &from, name.as_deref())?;
                self.dials.retry_now();
                cx.outbox.post(ClusterMail::Report(id).into());
                return Ok(());
            }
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
                self.check_ready(cx)?;
                cx.outbox.reply(id, Reply::Network(NetworkReply::Done));
                return Ok(());
            }
            NetworkCommand::RemoveNode(name) => {
                let is_forgotten = self.node_flags.has(node_flags::FORGOTTEN);
                return self.removal.request(cx, id, &name, is_forgotten);
            }
            NetworkCommand::AwaitVerification { has_messages } => {
                self.readiness.waiters.push(Waiter { id, has_messages });
                return Ok(());
            }
            NetworkCommand::BridgeList => Subject::LocalBridges,
            NetworkCommand::ClusterBridges => Subject::Bridges,
            NetworkCommand::BridgeGet(name) => Subject::Bridge { name, new: false },
            NetworkCommand::BridgePut(bridge) => return self.put_bridge(cx, id, bridge),
            NetworkCommand::BridgeEnable { name, enabled } => {
                return self.switch_bridge(cx, id, name, enabled);
            }
            NetworkCommand::LaneList(filter) => Subject::Lanes(filter),
            NetworkCommand::Catalog => {
                cx.outbox.post(ClusterMail::Report(id).into());
                return Ok(());
            }
            NetworkCommand::ClusterStatus => Subject::Cluster,
            NetworkCommand::ClusterDrain(draining) => self.drain(cx, draining)?,
        };

        // The remaining commands reply with a report, for which all shards are surveyed. It does
        // not wait for the store, so that it works while that is stuck.
        self.update(cx);
        let survey = self.survey(cx, id, subject);
        cx.outbox
            .post(Body::Lanes(LanesMail::Survey(Box::new(survey))));
        Ok(())
    }

    fn switch_bridge(
        &mut self,
        cx: &mut Context,
        id: u64,
        name: String,
        enabled: bool,
    ) -> Result<(), Refusal> {
        if !self.has_bridge(cx, &name) {
            return Err(no_bridge(&name));
        }

        let is_new = false;
        let command = NetworkCommand::BridgeEnable {
            name: name.clone(),
            enabled,
        };
        if self.shares_bridges() && bridges::configured(cx, &name).is_none() {
            let change = placement::switch(cx, &name, enabled);
            self.proposals.propose(
                cx,
                change,
                Purpose::Bridge {
                    id,
                    command,
                    is_new,
                },
            );
        } else {
            self.bridges.switch(cx, &name, enabled);
            self.on_bridge_changed(cx, id, command, is_new);
        }
        Ok(())
    }

    /// Completes a command that has added, replaced, started or stopped a bridge.
    pub(super) fn on_bridge_changed(
        &mut self,
        cx: &mut Context,
        id: u64,
        command: NetworkCommand,
        is_new: bool,
    ) {
        let name = match command {
            NetworkCommand::BridgePut(bridge) => {
                let action = if is_new { "added" } else { "replaced" };
                cx.outbox.info(format!(
                    "bridge \"{}\" to {} {action}",
                    bridge.name, bridge.peer
                ));
                self.set_started(cx, &bridge.name, true);
                bridge.name
            }
            NetworkCommand::BridgeEnable { name, enabled } => {
                let action = if enabled { "started" } else { "stopped" };
                cx.outbox.info(format!("bridge \"{name}\" {action}"));
                self.set_started(cx, &name, enabled);
                self.dials.retry_now();
                name
            }
            _ => unreachable!("no other command changes a bridge"),
        };

        self.update(cx);
        let survey = self.survey(cx, id, Subject::Bridge { name, new: is_new });
        cx.send_when_durable(REGISTRY, Body::Lanes(LanesMail::Survey(Box::new(survey))));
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

        // Sessions to other nodes were established with these settings, and end if one changes.
        let identity = |options: &NetworkOptions| {
            let cluster = options.cluster.clone()?;
            Some((
                cluster.name,
                cluster.secret,
                cluster.advertise,
                cluster.tls,
                cluster.encryption,
            ))
        };
        if identity(&options) != identity(&cx.network) {
            for session in self.select(&|connection| connection.is_node()) {
                self.end(cx, session);
            }
        }

        let old_name = cx.network.cluster.as_ref().map(|cluster| &cluster.name);
        let new_name = options.cluster.as_ref().map(|cluster| &cluster.name);
        if new_name != old_name {
            self.set_draining(cx, false);
        }

        self.bridges.before_reload(cx, &options.bridges);
        let options = Arc::new(options);
        cx.outbox
            .send_to_all(|| Body::Lanes(LanesMail::Configure(options.clone())));
        cx.outbox.reply(id, Reply::Network(NetworkReply::Done));
        Ok(())
    }

    fn put_bridge(
        &mut self,
        cx: &mut Context,
        id: u64,
        bridge: Box<Bridge>,
    ) -> Result<(), Refusal> {
        bridge
            .check()
            .map_err(|error| invalid("invalid-bridge", error.to_string()))?;
        check_not_configured(cx, &bridge.name)?;

        let is_new = !self.has_bridge(cx, &bridge.name);
        if is_new && self.bridges.len().max(placement::list(cx, None).len()) >= MAX_PEERS {
            return Err(conflict(
                "bridge-limit",
                format!("a broker has at most {MAX_PEERS} bridges; remove one first"),
            ));
        }

        let command = NetworkCommand::BridgePut(bridge.clone());
        if self.shares_bridges() {
            let change = placement::put(cx, *bridge);
            self.proposals.propose(
                cx,
                change,
                Purpose::Bridge {
                    id,
                    command,
                    is_new,
                },
            );
        } else {
            self.bridges.put(cx, *bridge);
            self.on_bridge_changed(cx, id, command, is_new);
        }
        Ok(())
    }

    /// Begins the removal of a bridge by asking the lanes to release it. Without `force`, they
    /// refuse while topic messages wait for the bridge.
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

        // The lanes release the bridge before the log decides, and cannot take that back.
        if self.shares_bridges() && !takes_commands(cx) {
            let why = if cx.mode() == Mode::Upgrading {
                Unavailable::Upgrading
            } else {
                Unavailable::NotSent
            };
            return Err(Error::from(why).into());
        }

        let peers = self
            .known
            .iter()
            .filter(|(_, peer)| peer.is_behind(&name))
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

    /// Completes the removal of a bridge, after the lanes have released it.
    pub(super) fn on_bridge_released(
        &mut self,
        cx: &mut Context,
        removal: &BridgeRemoval,
        discarded: u64,
    ) {
        self.set_started(cx, &removal.name, false);
        cx.outbox
            .info(format!("bridge \"{}\" removed", removal.name));

        let reply = if removal.force {
            NetworkReply::Discarded(discarded)
        } else {
            NetworkReply::Done
        };
        let id = removal.id;
        if self.shares_bridges() {
            self.proposals.remove_bridge(cx, &removal.name, id, reply);
        } else {
            self.bridges.remove(cx, &removal.name);
            reply_when_durable(cx, id, reply);
        }
    }

    fn drain(&mut self, cx: &mut Context, draining: bool) -> Result<Subject, Refusal> {
        if draining && cx.network.cluster.is_none() {
            let detail =
                "this broker is in no cluster, so there is no node to move its messages to".into();
            return Err(conflict("not-clustered", detail));
        }
        if !draining && cx.network.cluster.is_some() && self.node_flags.has(node_flags::REMOVED) {
            return Err(conflict("node-removed", super::handshake::removed().text));
        }
        self.set_draining(cx, draining);
        Ok(Subject::Cluster)
    }

    pub(super) fn set_draining(&mut self, cx: &mut Context, draining: bool) {
        if !draining {
            self.removal.departure = None;
        }
        if self.draining == draining {
            return;
        }
        self.draining = draining;

        let text = if draining {
            "draining: all messages move to other nodes"
        } else {
            "drain canceled"
        };
        cx.outbox.info(text.into());
        self.compare_bridges(cx);
        cx.outbox
            .send_to_all(|| Body::Lanes(LanesMail::Draining(draining)));
    }

    /// Abandons the peer with this name. If it is a member that is not connected, it first leaves
    /// the log, or the log is replaced by one without it.
    fn abandon_named(
        &mut self,
        cx: &mut Context,
        id: u64,
        name: &str,
        force: bool,
    ) -> Result<(), Refusal> {
        let node = self.find_abandonable(cx, name)?;
        let state = cx.catalog.state();
        if !state.is_member(node) || node_flags::is_reachable(cx, node) {
            self.abandon(cx, node, AbandonCause::Command(Some(id)));
            return Ok(());
        }

        // Of two voters, neither can change the log without the other.
        let status = cx.log.status();
        let needs_its_vote =
            !status.has_majority || (status.voters.len() == 2 && status.voters.contains(&node));
        let is_survivor = state.members().count() == 2 && cx.is_current();

        let abandoning = Abandoning { id, node };
        if cx.mode() != Mode::Log || cx.network.shares_database || !needs_its_vote {
            let command = abandoning.add_to(cx, Command::new());
            self.proposals
                .propose(cx, command, Purpose::Abandon(abandoning));
        } else if force || is_survivor {
            self.refound(cx, Request::Abandon(abandoning))?;
        } else if self.restored.contains(&node) {
            // The node runs, and helps to regain the majority once it is accepted.
            self.abandon(cx, node, AbandonCause::Command(Some(id)));
        } else {
            let detail = "this node reaches no majority of its cluster, which may go on without it; start more nodes, \
                          or make sure that all unreachable ones are stopped and repeat the command with --force \
                          (force=true)";
            return Err(conflict("no-majority", detail.into()));
        }
        Ok(())
    }

    /// Finds the peer with this node name, bridge name or broker id.
    ///
    /// A name may match several peers, such as a lost node and its replacement. Connected peers are
    /// skipped unless their lanes are in conflict, and exactly one peer must remain.
    fn find_abandonable(&self, cx: &Context, name: &str) -> Result<BrokerId, Refusal> {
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
        // A member may have been lost before this node ever met it.
        for (node, member) in cx.catalog.state().members() {
            let is_other = node != cx.storage.broker_id() && !peers.contains(&node);
            if is_other && (member == name || by_id == Some(node)) {
                peers.push(node);
            }
        }
        if peers.is_empty() {
            let detail = format!(
                "no peer {name:?} has connected; give a node name, bridge name or broker id"
            );
            return Err(missing("peer-not-found", detail));
        }

        peers.retain(|peer| {
            let is_up = self.connections.values().any(|connection| {
                connection.stage == Stage::Up && connection.peer() == Some(*peer)
            });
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
        Ok(peer)
    }

    /// Closes the connections to a peer, and makes all shards forget their lanes to it. A session
    /// whose handshake caused this stays open.
    pub(super) fn abandon(&mut self, cx: &mut Context, peer: BrokerId, cause: AbandonCause) {
        for session in self.select(&|connection| connection.peer() == Some(peer)) {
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

    /// Continues the command or handshake that abandoned a peer, once all shards have forgotten its
    /// lanes.
    pub(super) fn on_abandoned(&mut self, cx: &mut Context, done: &Abandonment) {
        self.abandoning.remove(&done.peer);
        self.conflicts.remove(&done.peer);

        match done.cause {
            AbandonCause::Command(id) => self.forget_abandoned(cx, done, id),
            AbandonCause::NewToken(session, token) => {
                if let Some(known) = self.known.get_mut(&done.peer) {
                    known.peer_token = token;
                }
                if let Err(why) = self.try_accept(cx, session) {
                    self.close(cx, session, why);
                }
            }
        }
    }

    /// Deletes the record of an abandoned peer. `id` is the operator's command to reply to, or
    /// `None` if the peer was removed through the catalog.
    fn forget_abandoned(&mut self, cx: &mut Context, done: &Abandonment, id: Option<u64>) {
        let is_by_operator = id.is_some();
        if let Some(known) = self.known.remove(&done.peer) {
            cx.storage
                .set_meta(MetaKind::Peer, done.peer.encode(), None);
            cx.outbox.info(format!(
                "peer \"{}\" {}",
                known.node,
                if is_by_operator {
                    "abandoned"
                } else {
                    "removed"
                }
            ));
        }

        // A new key gives the peer a new token, by which it notices that it was abandoned.
        self.token_key = None;
        self.refusal = None;
        self.dials.retry_now();

        // For a removal through the catalog, `on_node_defined` has put the catalog on hold.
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
    if bridges::configured(cx, name).is_none() {
        return Ok(());
    }
    let detail = format!(
        "bridge \"{name}\" is defined in the configuration file; change it there and reload"
    );
    Err(conflict("bridge-in-config", detail))
}

pub(super) fn no_bridge(name: &str) -> Refusal {
    missing("bridge-not-found", format!("there is no bridge {name:?}"))
}
