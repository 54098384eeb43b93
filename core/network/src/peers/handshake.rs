//! The start of a session. Each side sends `Hello`, answers the other's with `Welcome`, records the
//! peer, and says `Ready` when that is durable. The side that was dialed reveals its token only
//! after it has checked the other's.
//!
//! A *token* is a number that a broker gives a peer when they first meet, and repeats in each later
//! handshake. A changed token shows that the broker has abandoned the peer.

use super::connection::{Connection, Stage};
use super::dials::DialKey;
use super::records::KnownPeer;
use super::{Peers, bridges, hex, node_flags, removal};
use packhorse_engine::command::Stall;
use packhorse_engine::context::Context;
use packhorse_engine::io::Level;
use packhorse_engine::mail::{
    AbandonCause, Body, ClusterMail, DialPlan, LanesMail, NodeSession, Opened, SessionRef,
    cluster_terms,
};
use packhorse_engine::options::{Bridge, BridgeProtocol};
use packhorse_lane::wire::{
    ClusterFrame, Control, Frame, Hello, MIN_NODE_VERSION, MIN_RELEASE, MIN_VERSION, Terms,
    VERSION, Wire,
};
use packhorse_model::{BrokerId, Planted, Seed, planted};
use packhorse_sasl::scram::hmac;
use packhorse_store::MetaKind;
use std::hash::BuildHasher;

const HANDSHAKE_MS: u64 = 30_000;
/// How long a connected broker has to show that it is alive, when another run with its id connects.
const CONTEST_MS: u64 = 5_000;
/// How many incarnations of a peer are remembered as having run on a copy of its data directory.
const MAX_COPIES: usize = 64;
/// Limit on known peers and on connections. Beyond it, bridges that peers dial are refused.
pub(super) const MAX_PEERS: usize = 4096;

/// Sends a control frame once all earlier writes are durable, so that the peer never learns of an
/// incarnation that a crash could erase.
pub(super) fn send(cx: &mut Context, session: SessionRef, control: Control) {
    cx.send_when_durable(session.shard, session.frame(&Frame::Control(control)));
}

pub(super) fn protocol_error(text: &str) -> Stall {
    Stall::new("protocol-error", text)
}

fn remedy(cx: &Context, peer: BrokerId) -> String {
    format!(
        "to accept it, run `packhorse cluster abandon-peer {}` on broker \"{}\"",
        hex(peer),
        cx.config.broker_name
    )
}

pub(super) fn removed() -> Stall {
    Stall::new(
        "node-removed",
        "the node was removed from the cluster, and can join again only with an empty store",
    )
}

/// Refuses a node or bridge peer whose lane protocol is too old. Both brokers log the text, so it
/// names both.
fn check_version(cx: &Context, connection: &Connection) -> Result<(), Stall> {
    let version = connection.version();
    let minimum = if connection.is_node() {
        MIN_NODE_VERSION
    } else {
        MIN_VERSION
    };
    if version >= minimum {
        return Ok(());
    }

    let peer = connection.node();
    let step = if connection.is_node() {
        Stall::UPGRADE_STEP.into()
    } else {
        format!("upgrade \"{peer}\" to {MIN_RELEASE} or later")
    };
    let text = format!(
        "broker \"{peer}\" speaks lane protocol {version}, but broker \"{}\" requires at least {minimum}; {step}",
        cx.config.broker_name
    );
    Err(Stall::new("node-outdated", text))
}

/// Enters a node's cluster and address in its record.
fn record_membership(cx: &Context, connection: &Connection, known: &mut KnownPeer) {
    let cluster = cx.network.cluster.as_ref();
    known.cluster = cluster.map(|cluster| cluster.name.clone());

    // A relayed connection may not reveal the address. The stored one then stays.
    let address = connection.advertised_address();
    if address.is_some() || !connection.opened.session.is_circuit() {
        known.address = address;
    }
}

impl Peers {
    /// Registers a new connection and begins its handshake, unless it is no longer wanted or
    /// exceeds the limit.
    pub(super) fn on_opened(&mut self, cx: &mut Context, opened: Opened) {
        let session = opened.session;
        let is_plain = opened.plain.is_some();
        let dial = opened.dial.and_then(|token| self.dials.by_token(token));
        let is_dropped = opened.dial.is_some() && dial.is_none();
        let terms = match dial.map(|(_, dial)| &dial.plan) {
            Some(DialPlan::Bridge(bridge)) => Some(bridges::terms(bridge)),
            _ if opened.member.is_some() => Some(cluster_terms()),
            // A bridge that the peer has dialed sends its terms in its hello.
            _ => None,
        };

        let connection = Connection {
            opened,
            dial: dial.map(|(key, _)| key.clone()),
            stage: if is_plain {
                Stage::AwaitingReady
            } else {
                Stage::AwaitingHello
            },
            deadline_ms: Some(cx.now.mono_ms() + HANDSHAKE_MS),
            members: Vec::new(),
            standing: None,
            is_caught_up: false,
            bridges: Vec::new(),
            sent_bridges: Vec::new(),
            terms,
            hello: None,
            peer_token: None,
            summary: None,
            sent_summary: None,
            application: Default::default(),
        };
        self.connections.insert(session, connection);

        if is_dropped {
            self.end(cx, session);
        } else if self.connections.len() > MAX_PEERS
            && self.connections[&session].is_inbound_bridge()
        {
            self.close(
                cx,
                session,
                Stall::new(
                    "limit",
                    format!("at most {MAX_PEERS} brokers can be connected"),
                ),
            );
        } else if is_plain {
            self.accept_plain(cx, session);
        } else {
            self.send_hello(cx, session);
        }
    }

    /// Accepts a plain AMQP peer without a handshake. It has no broker id, so one is derived from
    /// the bridge's name.
    fn accept_plain(&mut self, cx: &mut Context, session: SessionRef) {
        let connection = &self.connections[&session];
        let Some(DialKey::Bridge(name)) = &connection.dial else {
            unreachable!("only bridges speak plain AMQP")
        };
        let digest = hmac(b"plain", name.as_bytes());
        let accepted = connection.session(BrokerId(std::array::from_fn(|at| digest[at])));
        cx.outbox
            .send_to_all(|| Body::Lanes(LanesMail::Up(accepted.clone())));
        self.on_up(cx, session);
    }

    fn send_hello(&mut self, cx: &mut Context, session: SessionRef) {
        if self.lineage.current() != cx.incarnation() {
            self.lineage.begin(cx.incarnation());
            cx.storage
                .set_meta(MetaKind::Lineage, Vec::new(), Some(self.lineage.encode()));
        }

        // Nodes of a cluster exchange their addresses. A bridge sends its terms instead.
        let Connection { opened, terms, .. } = &self.connections[&session];
        let is_node = opened.member.is_some();
        let advertised = match &cx.network.cluster {
            Some(cluster) if is_node => cluster.advertise.clone(),
            _ => None,
        };
        let hello = Hello {
            version: VERSION,
            broker: cx.storage.broker_id(),
            lineage: self.lineage.clone(),
            node: cx.config.broker_name.clone(),
            serial: opened.dial.unwrap_or(0),
            address: advertised.map(|address| (address.host, address.port)),
            terms: if is_node { None } else { terms.clone() },
        };
        send(cx, session, Control::Hello(Box::new(hello)));
    }

    /// Handles a control frame. Closes the connection if the frame is unexpected or the peer is
    /// refused.
    pub(super) fn on_control(&mut self, cx: &mut Context, session: SessionRef, control: Control) {
        let Some(connection) = self.connections.get_mut(&session) else {
            return;
        };
        let is_node = connection.is_node();

        let result = match control {
            Control::Hello(hello) if connection.stage == Stage::AwaitingHello => {
                self.on_hello(cx, session, hello)
            }
            Control::Welcome { token }
                if connection.hello.is_some() && connection.peer_token.is_none() =>
            {
                connection.peer_token = Some(token);
                if connection.stage == Stage::AwaitingToken {
                    self.contest(cx, session)
                } else {
                    self.try_accept(cx, session)
                }
            }
            Control::Members(members) if is_node && members.len() <= MAX_PEERS => {
                connection.members = members;
                Ok(())
            }
            Control::Bridges(hashes) if is_node => {
                connection.bridges = hashes;
                Ok(())
            }
            Control::Attach {
                incarnation,
                serial,
            } if is_node
                && connection.stage == Stage::AwaitingHello
                && connection.opened.dial.is_none() =>
            {
                let Connection { opened, .. } =
                    self.connections.remove(&session).expect("found above");
                self.control
                    .accept(cx, &self.connections, &opened, incarnation, serial);
                Ok(())
            }
            Control::Cluster(frame) if is_node && connection.is_accepted() => {
                if matches!(*frame, ClusterFrame::Log(_)) && self.control.on_log_message(connection)
                {
                    self.wake();
                }
                cx.outbox.post(ClusterMail::Frame(session, *frame).into());
                Ok(())
            }
            Control::Joining(payload) if is_node && connection.hello.is_some() => {
                self.on_join_frame(cx, session, &payload)
            }
            Control::Ping => {
                let pong = session.frame(&Frame::Control(Control::Pong));
                cx.outbox.send(session.shard, pong);
                Ok(())
            }
            Control::Pong if connection.is_accepted() => {
                self.refuse_copies(cx, session);
                Ok(())
            }
            _ => Err(protocol_error("received an unexpected handshake frame")),
        };

        if let Err(why) = result {
            self.close(cx, session, why);
        }
    }

    /// Checks and stores the peer's `Hello`, and continues the handshake.
    fn on_hello(
        &mut self,
        cx: &mut Context,
        session: SessionRef,
        mut hello: Box<Hello>,
    ) -> Result<(), Stall> {
        let Some(connection) = self.connections.get_mut(&session) else {
            return Ok(());
        };

        // A bridge that the peer has dialed gets its terms from the hello.
        let is_valid = |terms: &Terms| {
            terms.bridge.is_some() && (1..=Bridge::MAX_WINDOW).contains(&terms.window)
        };
        let offered = hello.terms.take().filter(is_valid);
        if connection.terms.is_none() {
            connection.terms = offered.map(Terms::reversed);
        }

        let hello = connection.hello.insert(hello);
        let contradicts_login = connection
            .opened
            .member
            .is_some_and(|member| member != hello.broker);
        if connection.terms.is_none() || contradicts_login {
            return Err(protocol_error(
                "the hello names no valid bridge, or another broker than the login",
            ));
        }
        if hello.broker == cx.storage.broker_id() {
            let is_same_run = hello.lineage.current() == cx.incarnation();
            return Err(Stall::same_broker(is_same_run));
        }

        if let Some(token) = connection.opened.dial
            && let Some(dial) = self.dials.by_token_mut(token)
        {
            dial.broker = Some(hello.broker);
        }
        check_version(cx, connection)?;

        // A peer that has dialed a bridge must show its token first.
        connection.stage = Stage::AwaitingToken;
        if connection.is_inbound_bridge() {
            Ok(())
        } else {
            self.contest(cx, session)
        }
    }

    /// Checks that a bridge that claims a known peer's broker id is that peer. Any user can claim
    /// an id, so the bridge must also present the peer's token or log in as the same user.
    fn authenticate(&self, cx: &Context, connection: &Connection) -> Result<(), Stall> {
        let Some(peer) = connection.peer() else {
            return Ok(());
        };
        let Some(known) = self.known.get(&peer) else {
            return Ok(());
        };

        let is_same_login = connection
            .login()
            .is_none_or(|user| known.user.as_deref() == Some(user));
        if is_same_login || connection.peer_token == Some(known.peer_token) || cx.access.is_open() {
            return Ok(());
        }

        Err(Stall::new(
            "login-refused",
            format!(
                "a known broker starts over as another user; {}",
                remedy(cx, peer)
            ),
        ))
    }

    /// Welcomes the peer, unless another run with the same broker id is connected. That run is
    /// pinged first: if it answers, the new peer is a copy.
    fn contest(&mut self, cx: &mut Context, session: SessionRef) -> Result<(), Stall> {
        self.authenticate(cx, &self.connections[&session])?;
        self.set_stage(
            session,
            Stage::Contested,
            Some(cx.now.mono_ms() + CONTEST_MS),
        );

        let rivals = self.rivals(session);
        if rivals.is_empty() {
            return self.welcome(cx, session);
        }
        for rival in rivals {
            let ping = rival.frame(&Frame::Control(Control::Ping));
            cx.outbox.send(rival.shard, ping);
        }
        Ok(())
    }

    /// Returns the accepted connections of other runs with the same broker id. Either the peer has
    /// restarted and those are dead, or one run uses a copy of the other's data directory.
    fn rivals(&self, session: SessionRef) -> Vec<SessionRef> {
        let new = &self.connections[&session];
        self.select(&|connection| {
            connection.is_accepted()
                && connection.peer() == new.peer()
                && connection.incarnation() != new.incarnation()
        })
    }

    /// Refuses the new connections that claim the broker id of `alive`, which has answered a ping.
    /// Their runs are stored as copies, so that they are also refused while the original is down.
    fn refuse_copies(&mut self, cx: &mut Context, alive: SessionRef) {
        let Some(original) = self.connections[&alive].hello.clone() else {
            return;
        };

        let contenders = self.select(&|other| {
            other.stage == Stage::Contested && other.peer() == Some(original.broker)
        });
        for session in contenders {
            if let Some(copy) = self.connections[&session].incarnation()
                && !original.lineage.descends_from(copy)
                && let Some(known) = self.known.get_mut(&original.broker)
                && !known.copies.contains(&copy)
            {
                known.copies.insert(0, copy);
                known.copies.truncate(MAX_COPIES);
                cx.storage.set_meta(
                    MetaKind::Peer,
                    original.broker.encode(),
                    Some(known.encode()),
                );
            }

            let is_same_run = false;
            self.close(cx, session, Stall::same_broker(is_same_run));
        }
    }

    /// Welcomes a contested peer once its rivals have disconnected, or have not answered in time.
    pub(super) fn resolve_contest(&mut self, cx: &mut Context, session: SessionRef, is_late: bool) {
        let has_won = is_late || self.rivals(session).is_empty();
        if has_won && let Err(why) = self.welcome(cx, session) {
            self.close(cx, session, why);
        }
    }

    /// Verifies the peer and welcomes it. Two nodes compare their logs first.
    fn welcome(&mut self, cx: &mut Context, session: SessionRef) -> Result<(), Stall> {
        let new = &self.connections[&session];
        if !new.is_node() {
            return self.send_welcome(cx, session);
        }

        self.verify(cx, new)?;
        self.set_stage(
            session,
            Stage::Comparing,
            Some(cx.now.mono_ms() + HANDSHAKE_MS),
        );
        self.wake();
        Ok(())
    }

    /// Verifies the peer and sends it this broker's token.
    pub(super) fn send_welcome(
        &mut self,
        cx: &mut Context,
        session: SessionRef,
    ) -> Result<(), Stall> {
        let new = &self.connections[&session];
        let known_token = self.verify(cx, new)?;

        let key = self
            .token_key
            .get_or_insert_with(|| Seed(cx.random(), cx.random()));
        let token = known_token.unwrap_or_else(|| key.hash_one(new.peer()));
        self.set_stage(
            session,
            Stage::Welcomed(token),
            Some(cx.now.mono_ms() + HANDSHAKE_MS),
        );
        send(cx, session, Control::Welcome { token });
        self.try_accept(cx, session)
    }

    /// Checks that the peer may connect, and that its run descends from the last one seen here.
    /// Returns this broker's token for the peer, if the peer is known.
    fn verify(&self, cx: &Context, connection: &Connection) -> Result<Option<u64>, Stall> {
        let hello = connection.hello.as_ref().expect("the peer has said hello");
        self.authenticate(cx, connection)?;

        if connection.is_node() {
            if let Some(stall) = self.apart_stall(cx) {
                return Err(stall);
            }
            self.check_name(cx, connection)?;
            if removal::is_complete(cx, hello.broker) {
                return Err(removed());
            }
            if self.node_flags.has(node_flags::FORGOTTEN) {
                return Err(Stall::new("closing", "the node has left the cluster"));
            }
        }
        if self.abandoning.contains(&hello.broker) {
            return Err(Stall::new("closing", "old lanes are being closed"));
        }

        let descends = |run: &u64| hello.lineage.descends_from(*run);
        match self.known.get(&hello.broker) {
            Some(known) if descends(&known.incarnation) && !known.copies.iter().any(descends) => {
                Ok(Some(known.own_token))
            }
            Some(_) => Err(Stall::new(
                "forked-or-restored",
                format!(
                    "the data directory of broker \"{}\" is a copy or was restored from a backup, so it could forward \
                     messages twice; {}",
                    connection.node(),
                    remedy(cx, hello.broker)
                ),
            )),
            None if self.known.len() >= MAX_PEERS && connection.is_inbound_bridge() => {
                Err(Stall::new(
                    "limit",
                    format!("a broker remembers at most {MAX_PEERS} peers; abandon unused ones"),
                ))
            }
            None => Ok(None),
        }
    }

    /// Refuses a node that is no member yet, if a running node has its name.
    fn check_name(&self, cx: &Context, new: &Connection) -> Result<(), Stall> {
        let name = new.node();
        let is_known = |peer| cx.catalog.state().is_member(peer) || self.known.contains_key(&peer);
        let is_same_name =
            |other: &Connection| other.is_node() && other.is_accepted() && other.node() == name;

        // A node that is joining cannot tell which of two others was first.
        let is_member = cx.catalog.state().is_member(cx.storage.broker_id());
        let is_taken =
            name == cx.config.broker_name || (is_member && !self.select(&is_same_name).is_empty());
        if !is_taken || new.peer().is_some_and(is_known) {
            return Ok(());
        }

        let text = format!(
            "a running node is named \"{name}\" already; give the new node its own --node, or stop the one that it replaces"
        );
        Err(Stall::new("duplicate-name", text))
    }

    /// Records the peer, once each side has welcomed the other.
    pub(super) fn try_accept(
        &mut self,
        cx: &mut Context,
        session: SessionRef,
    ) -> Result<(), Stall> {
        let Some(connection) = self.connections.get(&session) else {
            return Ok(());
        };
        let (Stage::Welcomed(own_token), Some(peer_token), Some(hello)) =
            (connection.stage, connection.peer_token, &connection.hello)
        else {
            return Ok(());
        };

        // Another connection may have recorded the peer since this one was welcomed.
        let known_token = self.verify(cx, connection)?;
        if known_token.is_some_and(|token| token != own_token) {
            return Err(Stall::superseded());
        }

        let peer = hello.broker;
        let before = self.known.get(&peer);
        let user = connection
            .login()
            .map(String::from)
            .or_else(|| before?.user.clone());
        if before.is_some_and(|known| known.peer_token != peer_token) {
            let text = format!(
                "{} has abandoned this broker, so its lanes start over",
                connection.describe()
            );
            cx.outbox.warn(text);
            self.abandon(cx, peer, AbandonCause::NewToken(session, peer_token));
            return Ok(());
        }

        let accepted = connection.session(peer);
        let mut known = KnownPeer {
            node: connection.node(),
            incarnation: hello.lineage.current(),
            own_token,
            peer_token,
            user,
            ..before.cloned().unwrap_or_default()
        };
        if let Some(bridge) = &accepted.label.bridge {
            known.bridge = Some((bridge.clone(), accepted.label.is_local));
        } else {
            record_membership(cx, connection, &mut known);
        }

        self.supersede(cx, session)?;
        self.restored.remove(&peer);
        cx.storage
            .set_meta(MetaKind::Peer, peer.encode(), Some(known.encode()));
        self.known.insert(peer, known);

        self.set_stage(
            session,
            Stage::AwaitingReady,
            Some(cx.now.mono_ms() + HANDSHAKE_MS),
        );
        cx.send_when_durable(session.shard, Body::Lanes(LanesMail::Accepted(accepted)));
        Ok(())
    }

    /// Closes the connections that a new one replaces. Fails if the new one has to give way
    /// instead.
    fn supersede(&mut self, cx: &mut Context, session: SessionRef) -> Result<(), Stall> {
        let new = &self.connections[&session];
        let own = cx.storage.broker_id();
        let mut old = self.select(&|connection| {
            connection.is_accepted()
                && connection.incarnation() == new.incarnation()
                && connection.duplicates(new)
        });
        if old
            .iter()
            .any(|other| self.connections[other].rank(own) > new.rank(own))
        {
            return Err(Stall::superseded());
        }

        old.extend(self.rivals(session));
        if !old.is_empty() && !planted(Planted::AcceptOldEpoch) {
            for replaced in old {
                self.close(cx, replaced, Stall::superseded());
            }
        }
        Ok(())
    }

    /// Marks a session as established and logs that. If the peer is a node, tells the cluster layer
    /// and the other nodes.
    pub(super) fn on_up(&mut self, cx: &mut Context, session: SessionRef) {
        self.set_stage(session, Stage::Up, None);
        let Some(connection) = self.connections.get(&session) else {
            return;
        };

        let (protocol, guarantee) = match connection.opened.plain {
            Some(_) => (
                BridgeProtocol::Amqp,
                " over plain AMQP, which delivers at least once",
            ),
            None => (BridgeProtocol::Lanes, ""),
        };
        if let Some(token) = connection.opened.dial
            && let Some(dial) = self.dials.by_token_mut(token)
        {
            dial.succeed(connection.node(), protocol);
        }

        let peer = connection.describe();
        self.refusal.take_if(|(text, _)| text.starts_with(&peer));
        cx.outbox.log(
            Level::Info,
            session.socket(),
            format!("connected to {peer}{guarantee}"),
        );

        if let Some(node) = connection.opened.member {
            let KnownPeer {
                incarnation,
                own_token,
                peer_token,
                ..
            } = self.known[&node];
            let up = NodeSession {
                node,
                incarnation,
                token: own_token ^ peer_token,
            };
            cx.outbox.post(ClusterMail::Up(session, up).into());
            self.announce_members(cx);
            self.on_accepted_by_node(cx);
        }
    }

    fn set_stage(&mut self, session: SessionRef, stage: Stage, deadline_ms: Option<u64>) {
        if let Some(connection) = self.connections.get_mut(&session) {
            connection.stage = stage;
            connection.deadline_ms = deadline_ms;
        }
    }
}
