//! The *control connections*, on which the messages of the catalog's log never wait behind lanes.
//!
//! The node that has dialed a session dials the same address again, once the session carries such
//! messages. The session remains their path while it has no control connection. The log allows for
//! the messages that a change of path loses or reorders.

use super::connection::Connection;
use super::dials::{DialKey, Dials};
use super::handshake::protocol_error;
use packhorse_engine::command::Stall;
use packhorse_engine::context::Context;
use packhorse_engine::mail::{ClusterMail, DialPlan, Opened, PeerEvent, SessionRef};
use packhorse_engine::options::HostPort;
use packhorse_lane::wire::{Control, Frame};
use packhorse_model::SortedMap;
use std::sync::Arc;

/// Keeps the tokens of these dials apart from those of sessions.
const FIRST_TOKEN: u64 = 1 << 62;
/// How long the dialed node has to answer `Attach`.
const ATTACH_MS: u64 = 10_000;

type Sessions = SortedMap<SessionRef, Connection>;

#[derive(Debug)]
struct ControlConnection {
    session: SessionRef,
    /// The token, if this node has dialed.
    dial: Option<u64>,
    /// Set until the peer has answered `Attach`.
    deadline_ms: Option<u64>,
}

#[derive(Debug)]
pub(super) struct ControlConnections {
    connections: SortedMap<SessionRef, ControlConnection>,
    /// The sessions that this node has dialed and that need a control connection.
    wanted: SortedMap<HostPort, SessionRef>,
    dials: Dials,
}

impl Default for ControlConnections {
    fn default() -> ControlConnections {
        ControlConnections {
            connections: SortedMap::new(),
            wanted: SortedMap::new(),
            dials: Dials::quiet(FIRST_TOKEN),
        }
    }
}

impl ControlConnections {
    pub(super) fn len(&self) -> usize {
        self.connections.len()
    }

    pub(super) fn contains(&self, id: SessionRef) -> bool {
        self.connections.contains_key(&id)
    }

    pub(super) fn owns_token(token: u64) -> bool {
        token >= FIRST_TOKEN
    }

    pub(super) fn plan(&self, token: u64) -> Option<DialPlan> {
        let (_, dial) = self.dials.by_token(token)?;
        Some(dial.plan.clone())
    }

    /// Returns the connection for the log's messages to the peer of a session.
    pub(super) fn path(&self, session: SessionRef) -> SessionRef {
        let attached = self
            .connections
            .iter()
            .find(|(_, control)| control.session == session && control.deadline_ms.is_none());
        attached.map_or(session, |(id, _)| *id)
    }

    /// Notes that a session has carried a message of the log. Returns whether a dial is due.
    pub(super) fn on_log_message(&mut self, session: &Connection) -> bool {
        let Some(DialKey::Node(address)) = &session.dial else {
            return false;
        };
        if self.wanted.contains_key(address) {
            return false;
        }

        self.wanted.insert(address.clone(), session.opened.session);
        true
    }

    /// Asks the peer to attach a connection that this node has dialed.
    pub(super) fn on_dialed(&mut self, cx: &mut Context, sessions: &Sessions, opened: &Opened) {
        let session = match opened.dial.and_then(|token| self.dials.by_token(token)) {
            Some((DialKey::Node(address), _)) => self.wanted.get(address),
            _ => None,
        };
        // Behind a load balancer, the same address can lead to another node.
        let session = session
            .and_then(|id| sessions.get(id))
            .filter(|session| session.opened.member == opened.member);
        let Some(session) = session else {
            return self.close(cx, opened.session, opened.dial, no_session());
        };

        let control = ControlConnection {
            session: session.opened.session,
            dial: opened.dial,
            deadline_ms: Some(cx.now.mono_ms() + ATTACH_MS),
        };
        self.connections.insert(opened.session, control);

        let attach = Control::Attach {
            incarnation: cx.incarnation(),
            serial: session.opened.dial.unwrap_or(0),
        };
        send(cx, opened.session, attach);
    }

    /// Attaches a connection that a node has dialed to its session.
    pub(super) fn accept(
        &mut self,
        cx: &mut Context,
        sessions: &Sessions,
        opened: &Opened,
        incarnation: u64,
        serial: u64,
    ) {
        let id = opened.session;
        let is_meant = |session: &&Connection| {
            session.is_accepted()
                && session.opened.member == opened.member
                && session.opened.dial.is_none()
                && session.incarnation() == Some(incarnation)
                && session.hello.as_ref().map(|hello| hello.serial) == Some(serial)
        };
        let Some(session) = sessions.values().find(is_meant) else {
            return self.close(cx, id, None, no_session());
        };

        let session = session.opened.session;
        let previous = self.path(session);
        if previous != session {
            self.close(cx, previous, None, Stall::superseded());
        }

        let control = ControlConnection {
            session,
            dial: None,
            deadline_ms: None,
        };
        self.connections.insert(id, control);

        let attach = Control::Attach {
            incarnation,
            serial,
        };
        send(cx, id, attach);
        cx.outbox.send(id.shard, id.event(PeerEvent::Ready));
    }

    pub(super) fn on_frame(&mut self, cx: &mut Context, id: SessionRef, frame: Control) {
        let Some(control) = self.connections.get_mut(&id) else {
            return;
        };

        match frame {
            Control::Cluster(frame) if frame.is_control() => {
                cx.outbox
                    .post(ClusterMail::Frame(control.session, *frame).into());
            }
            Control::Attach { .. } if control.deadline_ms.is_some() => {
                control.deadline_ms = None;
                if let Some(dial) = control
                    .dial
                    .and_then(|token| self.dials.by_token_mut(token))
                {
                    dial.failures = 0;
                }
                cx.outbox.send(id.shard, id.event(PeerEvent::Ready));
            }
            // The dialed node says this before it knows what the connection is for.
            Control::Hello(_) => {}
            _ => {
                let dial = control.dial;
                let why = protocol_error("received an unexpected frame on a control connection");
                self.close(cx, id, dial, why);
            }
        }
    }

    /// Forgets a connection that has ended, and schedules the next attempt if this node has dialed.
    pub(super) fn on_closed(
        &mut self,
        cx: &mut Context,
        id: SessionRef,
        dial: Option<u64>,
        why: Stall,
    ) {
        self.connections.remove(&id);
        if let Some(token) = dial {
            self.on_dial_failed(cx, token, why);
        }
    }

    pub(super) fn on_dial_failed(&mut self, cx: &mut Context, token: u64, why: Stall) {
        self.dials.fail(cx, token, why);
    }

    fn close(&mut self, cx: &mut Context, id: SessionRef, dial: Option<u64>, why: Stall) {
        let close = PeerEvent::Close(Box::new(why.clone()));
        cx.outbox.send(id.shard, id.event(close));
        self.on_closed(cx, id, dial, why);
    }

    /// Closes the connections whose session has ended, and dials the missing ones. Returns when
    /// that is next due.
    pub(super) fn update(
        &mut self,
        cx: &mut Context,
        sessions: &Sessions,
        may_dial: bool,
    ) -> Option<u64> {
        let now_ms = cx.now.mono_ms();
        let has_ended = |_: &SessionRef, control: &mut ControlConnection| {
            !sessions.contains_key(&control.session)
                || control.deadline_ms.is_some_and(|at_ms| at_ms <= now_ms)
        };
        for (id, control) in Vec::from_iter(self.connections.extract_if(.., has_ended)) {
            self.close(cx, id, control.dial, no_session());
        }

        self.wanted
            .retain(|_, session| may_dial && sessions.contains_key(session));
        self.plan_dials(cx);
        let is_connected = |key: &DialKey, _| {
            let DialKey::Node(address) = key else {
                return false;
            };
            let session = self.wanted.get(address);
            self.connections
                .values()
                .any(|control| Some(&control.session) == session)
        };
        let next_dial_ms = self.dials.connect(cx, is_connected);

        self.connections
            .values()
            .filter_map(|control| control.deadline_ms)
            .chain(next_dial_ms)
            .min()
    }

    fn plan_dials(&mut self, cx: &Context) {
        let mut plans = Vec::new();
        if let Some(cluster) = &cx.network.cluster {
            for address in self.wanted.keys() {
                let plan = DialPlan::Node(address.clone(), Arc::new(cluster.clone()));
                plans.push((plan, None));
            }
        }
        self.dials.replace(plans.into_iter());
    }
}

fn send(cx: &mut Context, id: SessionRef, frame: Control) {
    cx.outbox.send(id.shard, id.frame(&Frame::Control(frame)));
}

fn no_session() -> Stall {
    Stall::new("closing", "the control connection has no session")
}
