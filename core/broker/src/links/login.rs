//! The server's side of a login, for any protocol. The shell hashes passwords and throttles failures.

use super::Broker;
use crate::error::{Error, ErrorKind};
use crate::io::{Effect, LoginCheck};
use crate::mail::Principal;
use packhorse_access::{Attempt, Channel, Proof, Verdict};
use packhorse_model::ConnectionId;
use packhorse_sasl::scram::{self, ClientFirst};
use packhorse_sasl::{Claim, Mechanism};
use std::sync::Arc;

/// One connection's login. Dropping it cancels a pending check.
pub(crate) struct Login {
    connection: ConnectionId,
    channel: Channel,
    secret: u64,
    state: State,
}

#[derive(Default)]
enum State {
    #[default]
    Idle,
    AwaitsFirstMessage(Mechanism),
    AwaitsProof(Box<(scram::Server, Attempt)>),
    AwaitsVerdict {
        attempt: Arc<Attempt>,
        final_data: Option<Vec<u8>>,
    },
    /// The result is known, and waits for the throttle.
    Throttled {
        _attempt: Arc<Attempt>,
        result: Box<Result<LoginStep, Error>>,
    },
}

/// What a front end must do next.
#[derive(Debug)]
pub(crate) enum LoginStep {
    /// Send this challenge, and pass the response to [`Broker::continue_login`].
    Challenge(Vec<u8>),
    /// Wait for [`super::Event::Login`].
    Pending,
    /// Report success, with the mechanism's final data.
    Accepted(Principal, Option<Vec<u8>>),
}

impl Login {
    pub(crate) fn is_encrypted(&self) -> bool {
        self.channel.encrypted
    }

    /// `secret` must be unique to the connection and unknown to peers.
    pub(crate) fn new(connection: ConnectionId, channel: Channel, secret: u64) -> Login {
        Login { connection, channel, secret, state: State::Idle }
    }
}

/// The text is for the log only: it tells unknown users from known ones.
fn refusal(text: impl Into<String>) -> Error {
    Error::new(ErrorKind::Unauthorized, text)
}

impl Broker<'_> {
    /// Returns the mechanisms to offer, strongest first.
    pub(crate) fn mechanisms(&self, login: &Login) -> Vec<Mechanism> {
        Mechanism::SUPPORTED.iter().copied().filter(|m| self.cx.access.offers(*m, &login.channel)).collect()
    }

    /// Begins a login. `response` is the client's first message, if it has sent one.
    pub(crate) fn authenticate(
        &mut self,
        login: &mut Login,
        mechanism: Mechanism,
        response: Option<&[u8]>,
    ) -> Result<LoginStep, Error> {
        let access = &self.cx.access;
        if !access.offers(mechanism, &login.channel) {
            return Err(self.not_offered(mechanism, &login.channel));
        }
        if response.is_none() && matches!(mechanism, Mechanism::Plain | Mechanism::ScramSha256) {
            // RFC 4422, section 5: an empty challenge asks for the missing initial response.
            login.state = State::AwaitsFirstMessage(mechanism);
            return Ok(LoginStep::Challenge(Vec::new()));
        }
        let claim = packhorse_sasl::parse(mechanism, response.unwrap_or_default());
        let principal = match claim.map_err(|malformed| refusal(malformed.to_string()))? {
            Claim::Anonymous => Principal::Guest(None),
            Claim::Password { user, .. } if access.admits_guest(&login.channel) && access.user(&user).is_none() => {
                Principal::Guest(Some(user.into()))
            }
            Claim::Password { user, password } => {
                let attempt = access.attempt(&login.channel, &user, Proof::Password(password));
                return Ok(self.submit_attempt(login, attempt, None));
            }
            Claim::Scram(first) => return Ok(self.challenge(login, first)),
            Claim::External { user } => {
                let identity = login.channel.identity.as_deref().filter(|name| user.is_none_or(|user| user == *name));
                let principal = identity.and_then(|name| access.principal(name));
                principal.ok_or_else(|| refusal("the client asked to be another user than its certificate names"))?
            }
        };
        Ok(LoginStep::Accepted(principal, None))
    }

    /// Begins a login for a protocol without SASL. A client that gives no password may be known by its certificate.
    pub(crate) fn authenticate_password(
        &mut self,
        login: &mut Login,
        user: Option<&str>,
        password: Option<&str>,
    ) -> Result<LoginStep, Error> {
        let (access, channel) = (&self.cx.access, &login.channel);
        match (user.unwrap_or_default(), password.unwrap_or_default()) {
            (user, "") if access.offers(Mechanism::External, channel) => {
                self.authenticate(login, Mechanism::External, Some(user.as_bytes()))
            }
            ("", _) => self.authenticate(login, Mechanism::Anonymous, None),
            _ if !access.is_open() && !access.admits_secrets(channel) => {
                Err(refusal("a password from beyond loopback needs TLS, unless auth.allow_plaintext is set"))
            }
            (user, password) => {
                self.authenticate(login, Mechanism::Plain, Some(format!("\0{user}\0{password}").as_bytes()))
            }
        }
    }

    fn not_offered(&self, mechanism: Mechanism, channel: &Channel) -> Error {
        let access = &self.cx.access;
        let why = match (mechanism, &channel.identity) {
            _ if access.is_open() => "without a configured user, only ANONYMOUS and PLAIN from loopback are accepted",
            (Mechanism::Anonymous, _) => {
                "users are configured, so the client needs a name and password or a certificate"
            }
            (Mechanism::Plain, _) if !access.admits_secrets(channel) => {
                "use TLS or SCRAM-SHA-256, or set auth.allow_plaintext"
            }
            (Mechanism::External, None) => "the client presented no certificate",
            (Mechanism::External, Some(name)) if access.user(name).is_none() => {
                &format!("the certificate names {name:?}, and there is no such user")
            }
            _ => "see auth.mechanisms and auth.anonymous",
        };
        refusal(format!("mechanism \"{}\" is not offered: {why}", mechanism.name()))
    }

    fn challenge(&self, login: &mut Login, first: ClientFirst) -> LoginStep {
        let attempt = self.cx.access.attempt(&login.channel, first.user(), Proof::Checked(false));
        let nonce = scram::hmac(&login.secret.to_le_bytes(), &self.cx.now.wall_ms.to_le_bytes());
        let (server, challenge) = first.challenge(attempt.hash.scram.clone(), &nonce[..18]);
        login.state = State::AwaitsProof(Box::new((server, attempt)));
        LoginStep::Challenge(challenge)
    }

    /// Takes the client's response to a challenge.
    pub(crate) fn continue_login(&mut self, login: &mut Login, response: &[u8]) -> Result<LoginStep, Error> {
        match std::mem::take(&mut login.state) {
            State::AwaitsFirstMessage(mechanism) => self.authenticate(login, mechanism, Some(response)),
            State::AwaitsProof(exchange) => {
                let (server, mut attempt) = *exchange;
                let final_data = server.finish(response);
                attempt.proof = Proof::Checked(final_data.is_some());
                Ok(self.submit_attempt(login, attempt, final_data))
            }
            State::Idle | State::AwaitsVerdict { .. } | State::Throttled { .. } => {
                Err(refusal("a response without a challenge"))
            }
        }
    }

    fn submit_attempt(&mut self, login: &mut Login, attempt: Attempt, final_data: Option<Vec<u8>>) -> LoginStep {
        login.state = State::AwaitsVerdict { attempt: self.request_check(login, attempt), final_data };
        LoginStep::Pending
    }

    /// Holds back the result of a node's login, so that the cluster secret is as slow to guess as a password.
    pub(crate) fn throttle_node_login(&mut self, login: &mut Login, result: Result<LoginStep, Error>) -> LoginStep {
        // No user's name contains a colon.
        let attempt = self.cx.access.attempt(&login.channel, ":cluster", Proof::Checked(result.is_ok()));
        login.state = State::Throttled { _attempt: self.request_check(login, attempt), result: Box::new(result) };
        LoginStep::Pending
    }

    fn request_check(&mut self, login: &Login, attempt: Attempt) -> Arc<Attempt> {
        let attempt = Arc::new(attempt);
        self.effect(Effect::CheckLogin(LoginCheck { connection: login.connection, attempt: Arc::downgrade(&attempt) }));
        attempt
    }

    /// Handles [`super::Event::Login`]. An error of kind `Limit` is temporary.
    pub(crate) fn finish_login(&mut self, login: &mut Login, verdict: Verdict) -> Result<LoginStep, Error> {
        match std::mem::take(&mut login.state) {
            _ if verdict == Verdict::Busy => Err(Error::new(ErrorKind::Limit, "too many logins are waiting")),
            State::Throttled { result, .. } => *result,
            State::AwaitsVerdict { attempt, final_data } => match self.cx.access.conclude(&attempt, verdict) {
                Some(principal) => Ok(LoginStep::Accepted(principal, final_data)),
                None => Err(refusal(self.cx.access.describe_failure(&attempt))),
            },
            _ => unreachable!("each check is answered at most once"),
        }
    }
}
