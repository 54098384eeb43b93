//! A connection, its sessions and its links as operators see and close them.

use super::Connection;
use super::errors::Refused;
use super::link::{Kind, Link};
use packhorse_amqp10::engine::SessionId;
use packhorse_engine::command::{ClientId, ClientKind};
use packhorse_engine::io::Level;
use packhorse_engine::mail::CloseReason;
use packhorse_model::SortedMap;
use packhorse_session::frontend::{Inspect, Report};
use packhorse_session::links::{Broker, TxnMark};
use packhorse_session::session::{LinkEnd, LinkPart, Part, clip};
use packhorse_txn::Cause;

/// What operators see of a connection.
#[derive(Default)]
pub(super) struct Visible {
    /// The number under which operators know each session.
    sessions: SortedMap<SessionId, u32>,
    sessions_begun: u32,
    /// An operator has closed the connection, and no longer sees it.
    is_dismissed: bool,
}

impl Visible {
    pub(super) fn add_session(&mut self, session: SessionId) {
        self.sessions_begun = self.sessions_begun.wrapping_add(1);
        self.sessions.insert(session, self.sessions_begun);
    }

    pub(super) fn remove_session(&mut self, session: SessionId) {
        self.sessions.remove(&session);
    }
}

impl Connection {
    fn dismiss_session(&mut self, broker: &mut Broker<'_>, number: u32, reason: &str) {
        let Some((session, _)) = self
            .visible
            .sessions
            .extract_if(.., |_, other| *other == number)
            .next()
        else {
            return;
        };

        // A bridge would not reattach the links of an ended session, so close its whole connection.
        if self.remote.is_some() {
            return self.force_close(broker, CloseReason::Stolen, reason);
        }

        // The engine drops all further frames of this session. They may carry work for any of the
        // connection's transactions, so none of those may commit.
        self.session
            .txns
            .mark_txn(broker, TxnMark::AllFailed(Cause::OperationFailed));
        self.close_links(broker, Some(session), CloseReason::Stolen);
        let _ = self.engine.end(
            session,
            Some(&Refused::new("amqp:resource-deleted", reason).error()),
        );
        self.remove_links(broker, session);
    }

    /// Describes a link, if it is open.
    fn link_part<'a>(&self, link: &'a Link) -> Option<Part<'a>> {
        let Link {
            wire,
            kind,
            generation,
        } = link;
        let end = match kind {
            Kind::Producer(inbound) => LinkEnd::Producer(&inbound.producer, wire.owed),
            Kind::Consumer(outbound) => LinkEnd::Consumer(&outbound.pump),
            Kind::Coordinator(_) => LinkEnd::Coordinator,
            Kind::Opening(_) | Kind::Attaching | Kind::Closed => return None,
        };

        let session = self.visible.sessions.get(&wire.session).copied();
        let credit = self.engine.credit(wire.id);
        let link = LinkPart {
            end,
            session: session.unwrap_or(0),
            name: clip(&wire.name).into(),
            credit,
        };
        Some(Part {
            number: *generation,
            links: 0,
            link: Some(link),
        })
    }
}

impl Inspect for Connection {
    fn protocol_name(&self) -> &'static str {
        "amqp-1.0"
    }

    /// Returns the statistics, without the transactions that the session layer knows.
    fn report(&self) -> Report {
        let sessions = self.visible.sessions.len();
        Report {
            sessions,
            links: self.links.iter().len(),
            transactions: self.rollbacks.count(),
        }
    }

    fn parts(&self, kind: ClientKind) -> Vec<Part<'_>> {
        let sessions = &self.visible.sessions;
        let session_part = |(session, &number): (&SessionId, &u32)| Part {
            number,
            links: self.links.tokens(Some(*session)).len(),
            link: None,
        };
        match kind {
            _ if self.closed || self.visible.is_dismissed => Vec::new(),
            ClientKind::Connection => vec![Part {
                number: 0,
                links: self.links.iter().len(),
                link: None,
            }],
            ClientKind::Session => sessions.iter().map(session_part).collect(),
            ClientKind::Link => self
                .links
                .iter()
                .filter_map(|link| self.link_part(link))
                .collect(),
        }
    }

    /// Closes the connection, a session or a link. As with a takeover, no unsettled message uses a
    /// delivery attempt.
    fn dismiss(&mut self, broker: &mut Broker<'_>, kind: ClientKind, number: u32, reason: &str) {
        let subject = match kind {
            ClientKind::Connection => {
                self.visible.is_dismissed = true;
                self.force_close(broker, CloseReason::Stolen, reason);
                "connection"
            }
            ClientKind::Session => {
                self.dismiss_session(broker, number, reason);
                "session"
            }
            ClientKind::Link => {
                let has_number = |token: &u64| self.links.link_ref(*token).generation == number;
                if let Some(token) = self.links.tokens(None).into_iter().find(has_number) {
                    self.note_link_failure(broker, token, reason);
                    self.detach(
                        broker,
                        token,
                        CloseReason::Stolen,
                        &Refused::new("amqp:link:detach-forced", reason),
                    );
                }
                "link"
            }
        };

        let id = ClientId {
            connection: self.id.0,
            number,
        };
        let text = format!("{subject} {id} from {} {reason}", self.session.peer.address);
        broker.log(Level::Info, self.id, text);
    }
}
