//! A login checks the credentials, fences an older socket of the same connection, and claims the client id.

use super::Connection;
use super::connection::Phase;
use super::replies::Expects;
use crate::error::{Error, ErrorKind};
use crate::frontend::clip;
use crate::io::{Endpoint, Level, Security};
use crate::links::{Broker, Login, LoginStep, XaMode};
use crate::mail::{ClientIdEvent, Exclusivity, Principal};
use packhorse_access::Channel;
use packhorse_model::ConnectionId;
use packhorse_openwire::{Command, ConnectionInfo, Text};
use std::sync::Arc;

/// How long a login waits for an id in use, whose holder may have just lost its socket.
const GRACE_MS: u64 = 500;
/// How long a refused connection stays open, so that a failover client reads the refusal before it reconnects.
const REFUSED_MS: u64 = 1_000;
const MAX_ID_BYTES: usize = 1024;
/// More dispatches than a connection can make in a millisecond.
const SEQUENCES_PER_MS: i64 = 4096;

/// What is known about the other end of a connection.
pub(super) struct Peer {
    pub(super) address: Arc<str>,
    pub(super) broker_url: String,
    pub(super) login: Login,
    pub(super) user: Principal,
    pub(super) client_id: Arc<str>,
    pub(super) has_logged_in: bool,
    /// The peer is a network connector.
    pub(super) is_broker: bool,
    /// The peer resends unconfirmed messages after a failure.
    pub(super) resends: bool,
    pub(super) has_reconnected: bool,
    claims: Vec<Arc<str>>,
    expects: Expects,
}

impl Peer {
    pub(super) fn new(id: ConnectionId, endpoint: Endpoint, security: Security, secret: u64) -> Peer {
        let Security { encrypted, identity, .. } = security;
        let channel = Channel { peer: endpoint.peer.into(), loopback: endpoint.loopback, encrypted, identity };
        Peer {
            address: channel.peer.clone(),
            broker_url: format!("{}://{}", if encrypted { "ssl" } else { "tcp" }, endpoint.local),
            login: Login::new(id, channel, secret),
            user: Principal::Guest(None),
            client_id: Arc::default(),
            has_logged_in: false,
            is_broker: false,
            resends: false,
            has_reconnected: false,
            claims: Vec::new(),
            expects: Expects::Nothing,
        }
    }
}

fn read_id(what: &str, id: Text<'_>) -> Result<Arc<str>, Error> {
    match id.as_bytes().len() {
        1..=MAX_ID_BYTES => Ok(id.to_str().into()),
        bytes => {
            Err(Error::new(ErrorKind::Invalid, format!("a {what} must have 1 to {MAX_ID_BYTES} bytes, got {bytes}")))
        }
    }
}

impl Connection {
    pub(super) fn log_in(&mut self, broker: &mut Broker<'_>, info: &ConnectionInfo<'_>) -> Result<(), Error> {
        self.output.connection_id = read_id("connection id", info.connection_id.value)?;
        self.peer.client_id = read_id("client id", info.client_id.unwrap_or(info.connection_id.value))?;
        self.peer.has_reconnected = info.failover_reconnect;
        self.peer.resends = info.fault_tolerant || info.failover_reconnect || self.peer.is_broker;
        self.peer.expects = self.replies.take_over();
        self.transactions = Default::default();
        self.txns.reset();
        self.txns.set_xa_mode(if info.failover_reconnect { XaMode::Replaying } else { XaMode::Implicit });
        if info.failover_reconnect {
            // A consumer remembers the last number that it saw on the old socket, which must cover nothing here.
            self.output.sequence = broker.wall_ms().saturating_mul(SEQUENCES_PER_MS);
        }
        let (user, password) = (info.user_name.map(Text::to_str), info.password.map(|secret| secret.0.to_str()));
        let step = broker.authenticate_password(&mut self.peer.login, user.as_deref(), password.as_deref());
        self.advance_login(broker, step);
        Ok(())
    }

    pub(super) fn advance_login(&mut self, broker: &mut Broker<'_>, step: Result<LoginStep, Error>) {
        match step {
            Ok(LoginStep::Accepted(user, _)) => {
                self.peer.user = user;
                // The prefix keeps connection ids apart from client ids.
                self.claim(broker, format!("\0{}", self.output.connection_id).into(), Exclusivity::CloseOld);
                self.enter(Phase::Fencing, None);
            }
            Ok(LoginStep::Pending | LoginStep::Challenge(_)) => self.enter(Phase::Authenticating, None),
            Err(error) if error.kind == ErrorKind::Limit => self.refuse_login(broker, &error, &error),
            Err(error) => {
                let text = "the login was refused; check the user name and password, or see the broker's log";
                self.refuse_login(broker, &error, &Error::new(ErrorKind::Unauthorized, text));
            }
        }
    }

    fn refuse_login(&mut self, broker: &mut Broker<'_>, logged: &Error, told: &Error) {
        broker.log(Level::Warn, self.id, format!("login from {} refused: {}", self.peer.address, logged.text));
        self.output.error(self.peer.expects.command(), told);
        self.release_claims(broker);
        self.enter(Phase::Refused, Some(broker.mono_ms() + REFUSED_MS));
    }

    fn claim(&mut self, broker: &mut Broker<'_>, id: Arc<str>, exclusivity: Exclusivity) {
        broker.claim_client_id(self.id, id.clone(), &self.peer.user, Some(exclusivity));
        self.peer.claims.push(id);
    }

    /// The client id goes first, so that it is free when a successor gets the connection id.
    pub(super) fn release_claims(&mut self, broker: &mut Broker<'_>) {
        self.peer.claims.drain(..).rev().for_each(|id| broker.release_client_id(self.id, id));
    }

    pub(super) fn on_client_id(&mut self, broker: &mut Broker<'_>, event: ClientIdEvent) {
        match (event, self.phase) {
            _ if self.peer.claims.is_empty() => {}
            (ClientIdEvent::Granted, Phase::Fencing) => {
                self.claim(broker, self.peer.client_id.clone(), Exclusivity::RefuseNew);
                self.enter(Phase::Claiming, None);
            }
            (ClientIdEvent::Granted, Phase::Claiming) => self.finish_login(broker),
            (ClientIdEvent::InUse, Phase::Fencing | Phase::Claiming) => {
                self.phase_deadline_ms.get_or_insert(broker.mono_ms() + GRACE_MS);
            }
            (ClientIdEvent::Granted | ClientIdEvent::InUse, _) => {}
            (ClientIdEvent::Contested, _) => self.output.send(Command::KeepAliveInfo),
            (ClientIdEvent::Evicted, _) => self
                .fail(broker, &Error::new(ErrorKind::Stolen, "a newer connection of the same client has taken over")),
        }
    }

    /// The user's connection limit applies only now, when a fenced connection no longer counts.
    fn finish_login(&mut self, broker: &mut Broker<'_>) {
        let Peer { user, client_id, address, .. } = &self.peer;
        if let Err(error) = broker.check_login(user).and_then(|()| broker.admit(&mut self.txns, user)) {
            return self.refuse_login(broker, &error, &error);
        }
        let text = format!("opened by OpenWire client {:?} as {} from {address}", clip(client_id), user.name());
        broker.log(Level::Debug, self.id, text);
        self.peer.has_logged_in = true;
        self.enter(Phase::Open, None);
        self.reply(broker, self.peer.expects, Ok(()));
    }

    pub(super) fn refuse_id_in_use(&mut self, broker: &mut Broker<'_>) {
        let (what, id) = match self.phase {
            Phase::Fencing => ("connection id", &self.output.connection_id),
            _ => ("client id", &self.peer.client_id),
        };
        let text =
            format!("the {what} {:?} is in use by another connection; close that or choose another id", clip(id));
        broker.log(Level::Warn, self.id, format!("login from {} refused: {text}", self.peer.address));
        self.output.jms_error(self.peer.expects.command(), "InvalidClientIDException", &text);
        self.release_claims(broker);
        // A client that did not wait for the refusal, such as a replaying one, tries again only on a new socket.
        if self.peer.has_reconnected || self.phase == Phase::Fencing || self.input.buffered() > 0 {
            self.enter(Phase::Refused, Some(broker.mono_ms() + REFUSED_MS));
        } else {
            self.enter(Phase::LoggedOut, None);
        }
    }
}
