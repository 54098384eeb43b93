//! What the registry knows about one connection to another broker.

use super::admission::Comparison;
use super::dials::DialKey;
use packhorse_engine::mail::{Label, Opened, Session};
use packhorse_lane::wire::{
    CATALOG_VERSION, Hello, Member, STANDING_VERSION, Standing, TOPICS_VERSION, Terms,
};
use packhorse_model::BrokerId;
use std::sync::Arc;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    AwaitingHello,
    AwaitingToken,
    /// Another incarnation of the peer is connected, and has been pinged.
    Contested,
    /// This broker reads the peer's definitions before it joins.
    Comparing,
    /// This token was sent.
    Welcomed(u64),
    AwaitingReady,
    Up,
    /// So many shards have not closed their lanes yet.
    Ending {
        shards: u16,
    },
}

#[derive(Debug)]
pub(super) struct Connection {
    pub(super) opened: Opened,
    pub(super) dial: Option<DialKey>,
    pub(super) stage: Stage,
    pub(super) deadline_ms: Option<u64>,
    /// The nodes that the peer is connected to.
    pub(super) members: Vec<Member>,
    /// Known once a node has sent its subscriptions.
    pub(super) standing: Option<Standing>,
    /// Whether the node's definitions are in force here.
    pub(super) is_caught_up: bool,
    /// The hashes of the node's static bridges, and those that it was last sent.
    pub(super) bridges: Vec<u64>,
    pub(super) sent_bridges: Vec<u64>,
    pub(super) terms: Option<Terms>,
    pub(super) hello: Option<Box<Hello>>,
    pub(super) peer_token: Option<u64>,
    pub(super) comparison: Comparison,
}

impl Connection {
    pub(super) fn peer(&self) -> Option<BrokerId> {
        self.hello.as_ref().map(|hello| hello.broker)
    }

    /// Returns the user of a bridge that the peer has dialed, which is empty for a guest.
    pub(super) fn login(&self) -> Option<&str> {
        let Opened {
            dial,
            member,
            principal,
            ..
        } = &self.opened;
        (dial.is_none() && member.is_none()).then(|| principal.user().map_or("", |user| user))
    }

    /// Returns whether the peer's version has no catalog.
    pub(super) fn is_legacy(&self) -> bool {
        self.hello
            .as_ref()
            .is_none_or(|hello| hello.version < CATALOG_VERSION)
    }

    /// Returns the node's standing, once its subscriptions and definitions have arrived.
    pub(super) fn heard(&self) -> Option<Standing> {
        self.standing
            .filter(|_| self.is_caught_up || self.is_legacy())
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

    pub(super) fn advertised_address(&self) -> Option<(String, u16)> {
        let (host, port) = self.hello.as_ref()?.address.as_ref()?;
        if host.is_empty() && self.opened.session.is_circuit() {
            return None;
        }
        Some((
            if host.is_empty() { self.host() } else { host }.into(),
            *port,
        ))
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

    /// Returns whether both connections are to the same peer, for the same bridge or for the cluster.
    pub(super) fn duplicates(&self, other: &Connection) -> bool {
        let purpose = |c: &Connection| {
            c.terms
                .as_ref()?
                .bridge
                .clone()
                .map(|name| (name, c.opened.dial.is_some()))
        };
        self.peer() == other.peer() && purpose(self) == purpose(other)
    }

    /// Of duplicate connections, both sides keep the highest: the newest socket that the lower broker id dialed.
    pub(super) fn rank(&self, own: BrokerId) -> (bool, bool, u64) {
        let serial = self
            .opened
            .dial
            .or(self.hello.as_ref().map(|hello| hello.serial));
        (
            !self.opened.session.is_circuit(),
            self.opened.dial.is_some() == (Some(own) < self.peer()),
            serial.unwrap_or(0),
        )
    }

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
        let Opened {
            session,
            principal,
            plain,
            member,
            ..
        } = &self.opened;
        Arc::new(Session {
            id: *session,
            label,
            terms,
            principal: principal.clone(),
            plain: plain.is_some(),
            reports_standing: member
                .and(self.hello.as_ref())
                .is_some_and(|hello| hello.version >= STANDING_VERSION),
            lane_version: self.hello.as_ref().map_or(0, |hello| hello.version),
            carries_topics: self
                .hello
                .as_ref()
                .is_some_and(|hello| hello.version >= TOPICS_VERSION),
            address: self.opened.address.to_string(),
        })
    }
}
