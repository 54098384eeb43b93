//! What the registry knows about one connection to another broker.

use super::admission::ReceivedApplication;
use super::dials::DialKey;
use super::frames::LogSummary;
use packhorse_engine::mail::{Label, Opened, Session};
use packhorse_lane::wire::{Hello, Member, Standing, Terms};
use packhorse_model::BrokerId;
use std::sync::Arc;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    AwaitingHello,
    /// The peer has dialed a bridge, and must send its token before this broker reveals its own.
    AwaitingToken,
    /// Another incarnation of the peer is connected, and has been pinged.
    Contested,
    /// The peer is a verified node, which is welcomed once both are in the same log.
    Comparing,
    /// This broker has sent `Welcome` with the given token.
    Welcomed(u64),
    AwaitingReady,
    Up,
    /// The session is closing its lanes.
    Ending {
        /// The number of shards that still have open lanes.
        shards: u16,
    },
}

/// Decides which of two duplicate connections is kept. The fields are compared in order, and both
/// brokers get the same result.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    /// The connection is not relayed through a third node.
    is_direct: bool,
    is_dialed_by_lower_id: bool,
    /// The number of the dialer's attempt, so that the newer connection wins.
    serial: u64,
}

#[derive(Debug)]
pub(super) struct Connection {
    pub(super) opened: Opened,
    pub(super) dial: Option<DialKey>,
    pub(super) stage: Stage,
    pub(super) deadline_ms: Option<u64>,
    /// The nodes that the peer is connected to.
    pub(super) members: Vec<Member>,
    /// How far the node has got in joining the cluster. Known once it has sent its subscriptions.
    pub(super) standing: Option<Standing>,
    /// Whether the node's definitions are in force here.
    pub(super) is_caught_up: bool,
    /// The hashes of the peer's static bridges.
    pub(super) bridges: Vec<u64>,
    /// The hashes of this node's static bridges, as last sent to the peer.
    pub(super) sent_bridges: Vec<u64>,
    pub(super) terms: Option<Terms>,
    pub(super) hello: Option<Box<Hello>>,
    pub(super) peer_token: Option<u64>,
    /// What the node has last said about its log.
    pub(super) summary: Option<LogSummary>,
    pub(super) sent_summary: Option<LogSummary>,
    pub(super) application: ReceivedApplication,
}

impl Connection {
    pub(super) fn peer(&self) -> Option<BrokerId> {
        self.hello.as_ref().map(|hello| hello.broker)
    }

    /// Returns whether the peer has logged in as a node of this broker's cluster.
    pub(super) fn is_node(&self) -> bool {
        self.opened.member.is_some()
    }

    /// Returns whether this connection is a bridge that the peer has dialed.
    pub(super) fn is_inbound_bridge(&self) -> bool {
        self.opened.dial.is_none() && !self.is_node()
    }

    /// If the peer has dialed a bridge to this broker, returns the user that it logged in as. A
    /// guest's name is empty.
    pub(super) fn login(&self) -> Option<&str> {
        if !self.is_inbound_bridge() {
            return None;
        }
        Some(self.opened.principal.user().map_or("", |user| user))
    }

    /// Returns the peer's version of the lane protocol, or 0 before its hello.
    pub(super) fn version(&self) -> u16 {
        self.hello.as_ref().map_or(0, |hello| hello.version)
    }

    /// Returns whether the peer is a verified node.
    pub(super) fn takes_summaries(&self) -> bool {
        let is_verified = matches!(
            self.stage,
            Stage::Comparing | Stage::Welcomed(_) | Stage::AwaitingReady | Stage::Up
        );
        is_verified && self.is_node()
    }

    /// Returns whether the peer is a node that has yet to say which log it has.
    pub(super) fn awaits_summary(&self) -> bool {
        self.is_node() && self.summary.is_none()
    }

    /// Returns how far the node has got in joining, once its subscriptions and definitions have
    /// arrived.
    pub(super) fn heard(&self) -> Option<Standing> {
        if self.is_caught_up {
            self.standing
        } else {
            None
        }
    }

    pub(super) fn is_accepted(&self) -> bool {
        matches!(
            self.stage,
            Stage::AwaitingReady | Stage::Up | Stage::Ending { .. }
        )
    }

    pub(super) fn incarnation(&self) -> Option<u64> {
        self.hello.as_ref().map(|hello| hello.lineage.current())
    }

    /// Returns the name that the peer gave itself, made safe for logs.
    pub(super) fn node(&self) -> String {
        let name = self
            .hello
            .as_ref()
            .map(|hello| hello.node.as_str())
            .or(self.opened.plain.as_deref());
        name.unwrap_or_default()
            .chars()
            .filter(|c| !c.is_control())
            .take(255)
            .collect()
    }

    fn host(&self) -> &str {
        let address = &*self.opened.address;
        address
            .rsplit_once(':')
            .map_or(address, |(host, _)| host)
            .trim_matches(['[', ']'])
    }

    /// Returns the address at which the peer can be dialed. If it advertises no host, that of the
    /// socket is used, which a relayed connection does not have.
    pub(super) fn advertised_address(&self) -> Option<(String, u16)> {
        let (host, port) = self.hello.as_ref()?.address.as_ref()?;
        if host.is_empty() && self.opened.session.is_circuit() {
            return None;
        }

        let host = if host.is_empty() { self.host() } else { host };
        Some((host.into(), *port))
    }

    pub(super) fn describe(&self) -> String {
        if self.opened.session.is_circuit() {
            return format!("broker \"{}\" {}", self.node(), self.opened.address);
        }
        let peer = format!("broker \"{}\" at {}", self.node(), self.host());
        match self.terms.as_ref().and_then(|terms| terms.bridge.as_ref()) {
            Some(bridge) => format!("{peer} (bridge \"{bridge}\")"),
            None => peer,
        }
    }

    /// Returns whether both connections are to the same peer, for the same bridge or for the
    /// cluster.
    pub(super) fn duplicates(&self, other: &Connection) -> bool {
        let purpose = |connection: &Connection| {
            let bridge = connection.terms.as_ref()?.bridge.clone()?;
            let is_dialed_here = connection.opened.dial.is_some();
            Some((bridge, is_dialed_here))
        };
        self.peer() == other.peer() && purpose(self) == purpose(other)
    }

    /// Returns the connection's rank among its duplicates, of which the highest is kept.
    pub(super) fn rank(&self, own: BrokerId) -> Rank {
        let serial = self
            .opened
            .dial
            .or(self.hello.as_ref().map(|hello| hello.serial));
        let is_dialed_here = self.opened.dial.is_some();
        let has_lower_id = Some(own) < self.peer();
        Rank {
            is_direct: !self.opened.session.is_circuit(),
            is_dialed_by_lower_id: is_dialed_here == has_lower_id,
            serial: serial.unwrap_or(0),
        }
    }

    /// Describes the accepted connection for the lanes.
    pub(super) fn session(&self, peer: BrokerId) -> Arc<Session> {
        let terms = self
            .terms
            .clone()
            .expect("the terms are known before a peer is accepted");
        let is_local = matches!(self.dial, Some(DialKey::Bridge(_)));
        let label = Arc::new(Label {
            peer,
            node: self.node(),
            bridge: terms.bridge.clone(),
            is_local,
        });

        Arc::new(Session {
            id: self.opened.session,
            label,
            terms,
            principal: self.opened.principal.clone(),
            plain: self.opened.plain.is_some(),
            address: self.opened.address.to_string(),
        })
    }
}
