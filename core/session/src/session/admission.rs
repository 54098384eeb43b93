//! From an accepted socket to an admitted client: the login, the user's connection limit and client
//! ids.

mod renewal;

use super::login::refusal;
use super::node_login::Protection;
use super::{LoginStep, MessageAddresses, Notice, PeerLogin, Session, clip, earliest};
use crate::cluster::client_ids::{claim_name, claimed_id, is_generated};
use crate::links::{Broker, XaMode};
use packhorse_access::{Permit, Resource, Verdict};
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::mail::{ClientIdEvent, Declaration, Exclusivity, Principal};
use packhorse_model::{ClientSession, host_prefix};
use packhorse_sasl::Mechanism;
use renewal::Renewal;
use std::sync::Arc;

/// How long a connection waits for a client id in use, whose holder may have just closed or lost
/// its socket.
const GRACE_MS: u64 = 500;
/// The interval at which the notice of an expired token is repeated. A front end may not act on it
/// in the middle of its handshake.
const EXPIRY_REPEAT_MS: u64 = 100;
/// A token that lasts longer ends its connection after this time.
const MAX_TOKEN_LIFE_MS: i64 = 10 * 365 * 86_400_000;

/// What a client presents in one step of a login.
pub enum Credentials<'a> {
    /// For a protocol without SASL. A client that gives no password may be known by its
    /// certificate.
    Password {
        /// The user name, if the client has sent one.
        user: Option<&'a str>,
        /// The password, if the client has sent one.
        password: Option<&'a str>,
    },
    /// A SASL mechanism, with the client's first message if it has sent one.
    Sasl(Mechanism, Option<&'a [u8]>),
    /// The response to a challenge.
    Response(&'a [u8]),
    /// The first message of another node of the cluster.
    NodeIntroduction(&'a mut PeerLogin, &'a [u8]),
    /// That node's response to the challenge. The result is throttled like that of a password.
    NodeProof(&'a mut PeerLogin, &'a [u8]),
}

/// What a client states about itself after its login.
#[derive(Default)]
pub struct Introduction {
    /// The client session to join, and the number of its next commit.
    pub client_session: Option<(ClientSession, u64)>,
    /// Whether to claim [`super::Peer::client_id`].
    pub claims_id: bool,
    /// Set if no other connection may have the same client id.
    pub exclusivity: Option<Exclusivity>,
}

/// What the connection waits for before it may work.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Wait {
    Nothing,
    Handshake,
    /// The shell is checking a password, so the handshake's deadline is suspended.
    Verdict,
    ClientId,
}

pub(super) struct Admission {
    wait: Wait,
    /// The monotonic time at which the wait fails.
    deadline_ms: Option<u64>,
    /// The monotonic time of the latest step of the login.
    login_step_ms: u64,
    /// The monotonic time at which the token of the login expires.
    expires_ms: Option<u64>,
    renewal: Option<Box<Renewal>>,
    /// The ids that the connection holds or waits for, oldest first.
    claims: Vec<Arc<str>>,
    /// One of them is exclusive, and the application has chosen it.
    pub(super) has_chosen_id: bool,
    /// The connection has asked to enter its virtual host, and so must leave it.
    has_entered_host: bool,
    is_logged_out: bool,
}

impl Admission {
    pub(super) fn new(deadline_ms: Option<u64>) -> Admission {
        Admission {
            wait: Wait::Handshake,
            deadline_ms,
            login_step_ms: 0,
            expires_ms: None,
            renewal: None,
            claims: Vec::new(),
            has_chosen_id: false,
            has_entered_host: false,
            is_logged_out: false,
        }
    }

    pub(super) fn deadline_ms(&self) -> Option<u64> {
        if self.wait == Wait::Verdict {
            return self.expires_ms;
        }
        earliest(self.deadline_ms, self.expires_ms)
    }

    pub(super) fn end_handshake(&mut self) {
        self.wait = Wait::Nothing;
        self.deadline_ms = None;
    }

    pub(super) fn poll_timeout(&mut self, now_ms: u64) -> Option<Notice> {
        if now_ms < self.deadline_ms()? {
            return None;
        }

        if self.expires_ms.is_some_and(|at_ms| at_ms <= now_ms) {
            self.expires_ms = Some(now_ms + EXPIRY_REPEAT_MS);
            return Some(Notice::Revoked(expired()));
        }

        self.deadline_ms = None;
        Some(if self.wait == Wait::ClientId {
            Notice::ClientIdInUse
        } else {
            Notice::LoginTimeout
        })
    }

    /// Turns the registry's news about a claimed client id into a notice for the front end.
    pub(super) fn on_client_id(&mut self, event: ClientIdEvent, now_ms: u64) -> Option<Notice> {
        if self.claims.is_empty() {
            return None;
        }

        match event {
            // Another connection wants the id. A write shows whether this one's socket is dead.
            ClientIdEvent::Contested => Some(Notice::HeartbeatDue),
            ClientIdEvent::Reconnected | ClientIdEvent::Recovering { .. } => None,
            ClientIdEvent::Evicted => Some(Notice::Evicted),
            ClientIdEvent::Unavailable => {
                let text = format!(
                    "the client id \"{}\" may be held on a cluster node that is unreachable; retry later or at another node",
                    clip(claimed_id(self.claims.last()?))
                );
                Some(Notice::ClientIdUnavailable(Error::new(
                    ErrorKind::NotJoined,
                    text,
                )))
            }
            ClientIdEvent::Granted | ClientIdEvent::InUse if self.wait != Wait::ClientId => None,
            ClientIdEvent::Granted => {
                self.end_handshake();
                Some(Notice::ClientIdGranted)
            }
            ClientIdEvent::InUse => {
                // The holder may be closing, so the claim fails only after a grace period.
                self.deadline_ms.get_or_insert(now_ms + GRACE_MS);
                None
            }
        }
    }
}

fn expired() -> Error {
    refusal("the token has expired; connect again with a new one")
}

impl Session {
    /// Returns whether nothing in the session keeps the connection from moving to another shard.
    pub fn is_movable(&self) -> bool {
        !self.peer.is_lost
            && !self.admission.is_logged_out
            && matches!(self.admission.wait, Wait::Nothing | Wait::Handshake)
            && self.admission.renewal.is_none()
            && self.txns.is_unused()
    }

    /// Returns the SASL mechanisms to offer, strongest first.
    pub fn sasl_mechanisms(&self, broker: &Broker<'_>) -> Vec<Mechanism> {
        Mechanism::SUPPORTED
            .iter()
            .copied()
            .filter(|mechanism| broker.access().offers(*mechanism, &self.login.channel))
            .collect()
    }

    /// Counts a channel of AMQP 0-9-1 against its user's limit, until the permit is dropped.
    pub fn admit_channel(&self, broker: &Broker<'_>) -> Result<Permit, Error> {
        Ok(broker
            .access()
            .acquire(&self.peer.user, Resource::Channel)?)
    }

    /// Takes one step of a login. If that is pending, [`Notice::Login`] follows. An error of kind
    /// `Limit` or `NotJoined` is temporary.
    pub fn log_in(
        &mut self,
        broker: &mut Broker<'_>,
        credentials: Credentials<'_>,
    ) -> Result<LoginStep, Error> {
        let login = &mut self.login;
        let step = match credentials {
            Credentials::Password { user, password } => {
                login.authenticate_password(broker, user, password)
            }
            Credentials::Sasl(mechanism, response) => {
                login.authenticate(broker, mechanism, response)
            }
            Credentials::Response(response) => login.continue_login(broker, response),
            Credentials::NodeIntroduction(node, introduction) => {
                let protection = Protection {
                    is_loopback: login.channel.loopback,
                    has_tls_listener: login.channel.encrypted,
                    binding: login.binding.clone(),
                };
                node.challenge_node(broker, introduction, protection)
            }
            Credentials::NodeProof(node, proof) => {
                Ok(login.throttle_node_login(broker, node.check_node(proof)))
            }
        };

        if std::mem::take(&mut self.admission.is_logged_out) {
            self.txns.reset();
        }
        self.admission.login_step_ms = broker.mono_ms();
        self.advance_login(step)
    }

    pub(super) fn on_verdict(
        &mut self,
        broker: &mut Broker<'_>,
        verdict: Verdict,
    ) -> Option<Notice> {
        if self.admission.renewal.is_some() {
            return self.on_renewal_verdict(broker, verdict).map(Notice::Login);
        }
        if self.admission.wait != Wait::Verdict {
            return None;
        }

        let step = self.login.finish_login(broker, verdict);

        // A slow node has kept the client waiting, which is not the client's time.
        if let Ok(LoginStep::Accepted(..)) = &step
            && let Some(deadline_ms) = &mut self.admission.deadline_ms
        {
            *deadline_ms += broker.mono_ms() - self.admission.login_step_ms;
        }
        Some(Notice::Login(self.advance_login(step)))
    }

    fn advance_login(&mut self, step: Result<LoginStep, Error>) -> Result<LoginStep, Error> {
        self.admission.wait = if let Ok(LoginStep::Pending) = step {
            Wait::Verdict
        } else {
            Wait::Handshake
        };
        if let Ok(LoginStep::Accepted(user, _)) = &step {
            self.peer.user = user.clone();
        }
        step
    }

    /// Checks that the login is still valid, and counts the connection against its user's limit
    /// until it logs out.
    ///
    /// After an error, [`Notice::LoginTimeout`] follows unless the connection is admitted or closed
    /// before that.
    pub fn admit(&mut self, broker: &mut Broker<'_>, xa_mode: XaMode) -> Result<(), Error> {
        let token_life_ms = self
            .peer
            .user
            .expires_ms()
            .map(|at| (at - broker.env().wall_ms).clamp(0, MAX_TOKEN_LIFE_MS));
        let result = if token_life_ms == Some(0) {
            Err(expired())
        } else {
            let user = &self.peer.user;
            self.login
                .check_valid(broker, user)
                .and_then(|()| self.txns.admit(broker, user, xa_mode))
        };

        self.admission.expires_ms = token_life_ms.map(|ms| broker.mono_ms() + ms as u64);
        self.peer.is_authenticated |= result.is_ok();

        // An AMQP client has no id yet at its login. It is admitted again, and recorded, once it
        // has stated one.
        if result.is_ok() && self.peer.user != Principal::System && !self.peer.client_id.is_empty()
        {
            let super::Peer {
                origin,
                client_id,
                address,
                user,
                ..
            } = &self.peer;
            broker.add_client(
                origin.connection,
                client_id.clone(),
                address.clone(),
                user.clone(),
            );
        }

        self.admission.deadline_ms = match result {
            Ok(()) => None,
            Err(_) => Some(broker.mono_ms() + u64::from(broker.config().sasl_timeout_ms)),
        };
        result
    }

    /// As [`Session::admit`] with explicit XA, and then acts on what the client has stated.
    pub fn admit_client(
        &mut self,
        broker: &mut Broker<'_>,
        client: Introduction,
    ) -> Result<(), Error> {
        self.admit(broker, XaMode::Explicit)?;
        if let Some((session, next)) = client.client_session {
            self.txns
                .join_session(broker, self.peer.origin.connection, session, next);
        }
        if client.claims_id {
            let id = self.peer.client_id.clone();
            self.identify_process(broker, &id);
            self.claim_client_id(broker, id, client.exclusivity);
        }
        Ok(())
    }

    /// Asks to enter a virtual host, which checks the user's rights and the host's limit.
    ///
    /// `Event::Declared` follows, and after an error the front end must close the connection. So
    /// must it after `Answer::Ended` for the connection's origin, which means that the host is gone.
    pub fn enter_host(&mut self, broker: &mut Broker<'_>, name: &str) {
        let prefix = host_prefix(name);
        self.peer.host_prefix = prefix.as_str().into();
        self.addresses = MessageAddresses::new(&prefix);
        self.admission.has_entered_host = true;
        broker.note_entered_host(self.peer.origin.connection, &prefix);
        broker.declare(
            self.peer.origin,
            &self.peer.user,
            Declaration::Enter(prefix),
        );
    }

    /// Asks the registry for an id. [`Notice::ClientIdGranted`] or [`Notice::ClientIdInUse`]
    /// follows.
    pub fn claim_client_id(
        &mut self,
        broker: &mut Broker<'_>,
        id: Arc<str>,
        exclusivity: Option<Exclusivity>,
    ) {
        self.admission.has_chosen_id |= exclusivity.is_some() && !is_generated(&id);

        let id = claim_name(id, self.peer.user.user().map(|name| &**name));
        broker.claim_client_id(
            self.peer.origin.connection,
            id.clone(),
            &self.peer.user,
            exclusivity,
        );
        self.admission.wait = Wait::ClientId;
        self.admission.deadline_ms = None;
        self.admission.claims.push(id);
    }

    /// Withdraws all claims, granted or not, and ends any wait. Call it after the connection's
    /// links were closed.
    ///
    /// Claims are released newest first. A successor claims the same ids in their original order,
    /// so once it has the first one, the others are already free.
    pub fn release_client_ids(&mut self, broker: &mut Broker<'_>) {
        let connection = self.peer.origin.connection;
        for id in self.admission.claims.drain(..).rev() {
            broker.release_client_id(connection, id);
        }
        self.admission.has_chosen_id = false;
        self.admission.end_handshake();
    }

    /// Leaves the virtual host, rolls back unprepared work, and then releases the client ids, for
    /// which a successor may be waiting.
    ///
    /// The connection's links must be closed. The socket may log in again.
    pub fn log_out(&mut self, broker: &mut Broker<'_>) {
        if std::mem::take(&mut self.admission.has_entered_host) {
            let request = Declaration::Leave(self.peer.host_prefix.to_string());
            broker.declare(self.peer.origin, &self.peer.user, request);
        }

        self.admission.expires_ms = None;
        self.admission.renewal = None;
        if !self.admission.is_logged_out {
            self.admission.is_logged_out = true;
            self.txns
                .close_connection(broker, self.peer.origin.connection);
        }
        self.release_client_ids(broker);
    }
}
