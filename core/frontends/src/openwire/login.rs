//! A login checks the credentials, fences an older socket of the same connection, and claims the
//! client id.

use super::Connection;
use super::audit::Remembered;
use super::connection::Phase;
use super::replies::Expects;
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::io::Level;
use packhorse_engine::mail::{CloseReason, Exclusivity};
use packhorse_openwire::{Command, ConnectionInfo, Text};
use packhorse_session::links::{Broker, XaMode};
use packhorse_session::session::{Credentials, LoginStep, Notice, Peer, clip};
use std::sync::Arc;

/// How long a refused connection stays open, so that a failover client reads the refusal before it
/// reconnects.
const REFUSED_MS: u64 = 1_000;
const MAX_ID_BYTES: usize = 1024;
/// More dispatches than a connection can make in a millisecond.
const SEQUENCES_PER_MS: i64 = 4096;

/// What the client has said about itself, and what it is told about the broker.
#[derive(Default)]
pub(super) struct Client {
    pub(super) broker_url: String,
    /// Empty if the client has not said.
    pub(super) dialed_host: Box<str>,
    pub(super) inactivity_ms: u64,
    /// The peer is a network connector.
    pub(super) is_broker: bool,
    /// The peer resends unconfirmed messages after a failure.
    pub(super) resends: bool,
    pub(super) has_reconnected: bool,
    /// The client reports each local redelivery. Older ones omit the first of a message.
    pub(super) reports_redeliveries: bool,
    pub(super) expects: Expects,
}

impl Client {
    /// Returns whether the client may hide messages as duplicates.
    pub(super) fn has_audit(&self) -> bool {
        self.resends && !self.is_broker
    }
}

fn read_id(what: &str, id: Text<'_>) -> Result<Arc<str>, Error> {
    match id.as_bytes().len() {
        1..=MAX_ID_BYTES => Ok(id.to_str().into()),
        bytes => Err(Error::new(
            ErrorKind::Invalid,
            format!("a {what} must have 1 to {MAX_ID_BYTES} bytes, got {bytes}"),
        )),
    }
}

impl Connection {
    pub(super) fn log_in(
        &mut self,
        broker: &mut Broker<'_>,
        info: &ConnectionInfo<'_>,
    ) -> Result<(), Error> {
        self.output.connection_id = read_id("connection id", info.connection_id.value)?;
        self.session.peer.client_id = read_id(
            "client id",
            info.client_id.unwrap_or(info.connection_id.value),
        )?;
        self.client.has_reconnected = info.failover_reconnect;
        self.client.resends =
            info.fault_tolerant || info.failover_reconnect || self.client.is_broker;
        self.client.expects = self.replies.take_over();
        self.transactions = Default::default();
        if info.failover_reconnect {
            // A closing consumer reports the last sequence number that it has seen, which may be
            // from the old socket. Start above all such numbers, so that no new delivery counts as
            // seen.
            self.output.sequence = broker.env().wall_ms.saturating_mul(SEQUENCES_PER_MS);

            if self.client.has_audit() {
                let generation = self.output.sequence;
                self.output.remembered = Remembered::Redeliveries { generation };
            }
        }

        let user = info.user_name.map(Text::to_str);
        let password = info.password.map(|secret| secret.0.to_str());
        let credentials = Credentials::Password {
            user: user.as_deref(),
            password: password.as_deref(),
        };
        let step = self.session.log_in(broker, credentials);
        self.advance_login(broker, step);
        Ok(())
    }

    fn advance_login(&mut self, broker: &mut Broker<'_>, step: Result<LoginStep, Error>) {
        match step {
            Ok(LoginStep::Accepted(..)) => {
                self.session
                    .identify_process(broker, &self.output.connection_id);
                if self.client.has_reconnected {
                    self.session.txns.recovery.begin(broker);
                }

                // The prefix keeps connection ids apart from client ids.
                let id = format!("\0{}", self.output.connection_id).into();
                self.session
                    .claim_client_id(broker, id, Some(Exclusivity::CloseOld));
                self.enter(Phase::Fencing, None);
            }
            Ok(LoginStep::Pending | LoginStep::Challenge(_)) => {
                self.enter(Phase::Authenticating, None)
            }
            Err(error) if matches!(error.kind, ErrorKind::Limit | ErrorKind::NotJoined) => {
                self.refuse_login(broker, &error, &error)
            }
            Err(error) => {
                let text = "the login was refused; check the user name and password, or see the broker's log";
                self.refuse_login(broker, &error, &Error::new(ErrorKind::Unauthorized, text));
            }
        }
    }

    fn refuse_login(&mut self, broker: &mut Broker<'_>, logged: &Error, told: &Error) {
        let text = format!(
            "login from {} refused: {}",
            self.session.peer.address, logged.text
        );
        broker.log(Level::Warn, self.id, text);
        self.output.error(self.client.expects.command(), told);
        self.session.log_out(broker);
        self.enter(Phase::Refused, Some(broker.env().mono_ms + REFUSED_MS));
    }

    pub(super) fn handle_notice(&mut self, broker: &mut Broker<'_>, notice: Notice) {
        let was_stalled = self.is_stalled();

        match (notice, self.phase) {
            (_, Phase::Closed) => {}
            (Notice::Login(step), _) => self.advance_login(broker, step),
            (Notice::LoginTimeout, _) => {
                self.on_lost(broker, "the peer sent no OpenWire WireFormatInfo in time")
            }
            // An error would end a `failover:` connection for good.
            (Notice::Revoked(_), Phase::Open) if self.session.peer.is_relay_stopping => {
                self.output.send(Command::ShutdownInfo);
                self.begin_close(broker, CloseReason::Dismissed);
            }
            (Notice::Revoked(error), Phase::Open) => self.fail(broker, &error),

            (Notice::ClientIdGranted, Phase::Fencing) => {
                self.session.claim_client_id(
                    broker,
                    self.session.peer.client_id.clone(),
                    Some(Exclusivity::RefuseNew),
                );
                self.enter(Phase::Claiming, None);
            }
            (Notice::ClientIdGranted, _) => self.finish_login(broker),
            (Notice::ClientIdInUse, _) => self.refuse_id_in_use(broker),
            (Notice::ClientIdUnavailable(error), Phase::Fencing | Phase::Claiming) => {
                self.refuse_login(broker, &error, &error)
            }
            (Notice::ClientIdUnavailable(error), _) => self.fail(broker, &error),
            (Notice::Evicted, _) => {
                let text = "a newer connection of the same client has taken over";
                self.fail(broker, &Error::new(ErrorKind::Stolen, text));
            }

            // No heartbeat is sent during a large message, because it could not interrupt that
            // frame.
            (Notice::HeartbeatDue, _) if self.streams_to().is_none() => {
                self.output.send(Command::KeepAliveInfo)
            }
            (Notice::IdleTimeout, _) => {
                let text = format!("nothing was received for {} ms", self.client.inactivity_ms);
                let text = format!("{text} (wireFormat.maxInactivityDuration)");
                self.on_lost(broker, &text);
            }
            (Notice::Revoked(_) | Notice::HeartbeatDue, _) => {}
        }

        self.resume(broker, was_stalled);
    }

    /// Admits the client and answers its login. The user's connection limit is checked this late so
    /// that the client's old socket, which is closed by now, does not count.
    fn finish_login(&mut self, broker: &mut Broker<'_>) {
        let xa_mode = if self.client.has_reconnected {
            XaMode::Replaying
        } else if self.client.resends {
            XaMode::Failover
        } else {
            XaMode::Implicit
        };
        broker.name_connection(self.session.peer.origin, self.output.connection_id.clone());
        if let Err(error) = self.session.admit(broker, xa_mode) {
            return self.refuse_login(broker, &error, &error);
        }
        self.announce_servers(broker);

        let Peer {
            user,
            client_id,
            address,
            ..
        } = &self.session.peer;
        let text = format!(
            "opened by OpenWire client {:?} as {} from {address}",
            clip(client_id),
            user.name()
        );
        broker.log(Level::Debug, self.id, text);

        self.enter(Phase::Open, None);
        self.replies
            .reply(broker, &mut self.output, self.client.expects, Ok(()));
    }

    fn refuse_id_in_use(&mut self, broker: &mut Broker<'_>) {
        let (what, id) = match self.phase {
            Phase::Fencing => ("connection id", &self.output.connection_id),
            _ => ("client id", &self.session.peer.client_id),
        };
        let text = format!(
            "the {what} {:?} is in use by another connection; close that or choose another id",
            clip(id)
        );
        broker.log(
            Level::Warn,
            self.id,
            format!("login from {} refused: {text}", self.session.peer.address),
        );
        self.output.jms_error(
            self.client.expects.command(),
            "InvalidClientIDException",
            &text,
        );
        self.session.log_out(broker);

        // A client that waits for the response may try another id on this socket. One that does not
        // wait, as after a failover, retries only on a new socket, so this one is closed.
        let has_sent_more = self.input.buffered() > 0;
        if self.client.has_reconnected || self.phase == Phase::Fencing || has_sent_more {
            self.enter(Phase::Refused, Some(broker.env().mono_ms + REFUSED_MS));
        } else {
            self.enter(Phase::LoggedOut, None);
        }
    }
}
