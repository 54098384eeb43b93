//! The server's side of a login, for any protocol. The shell hashes passwords and throttles
//! failures.
//!
//! A node that is not current may lack a revocation, so it judges no login of a stored user. The
//! login waits as long as any other request does, and then fails with a temporary error.

use crate::links::Broker;
use packhorse_access::{Access, Attempt, Channel, PasswordHash, Proof, Provider, Verdict};
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::io::{Effect, LoginCheck};
use packhorse_engine::mail::{Body, Due, LinksMail, PeersMail, Principal, REGISTRY};
use packhorse_model::ConnectionId;
use packhorse_sasl::{Claim, Mechanism, scram};
use std::sync::Arc;

/// A login does not wait behind this many requests of its shard, because a peer that hangs up
/// leaves its place taken.
const MAX_WAITING_REQUESTS: usize = 10_000;

/// One connection's login. Dropping it cancels a pending check.
pub(super) struct Login {
    connection: ConnectionId,
    pub(super) channel: Channel,
    /// See [`Endpoint::binding`](packhorse_engine::io::Endpoint::binding).
    pub(super) binding: Option<Box<[u8; 32]>>,
    pub(super) secret: u64,
    state: State,
    /// The password that the user had when the login was accepted.
    password: Option<Box<PasswordHash>>,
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
    /// The login begins again with this message, once the node is current.
    AwaitsReadLease(Mechanism, Option<Vec<u8>>),
    /// The result of a node's login is known, but is held back until the shell's throttle releases
    /// it.
    Throttled {
        attempt: Arc<Attempt>,
        result: Box<Result<LoginStep, Error>>,
    },
}

/// What a front end must do next.
#[derive(Debug)]
pub enum LoginStep {
    /// Send this challenge, and pass the response to [`super::Session::log_in`].
    Challenge(Vec<u8>),
    /// Wait for [`super::Notice::Login`].
    Pending,
    /// Report success, with the mechanism's final data.
    Accepted(Principal, Option<Vec<u8>>),
}

impl Login {
    /// `secret` seeds the SCRAM nonce, so it must be unique to the connection and unknown to peers.
    pub(super) fn new(connection: ConnectionId, channel: Channel, secret: u64) -> Login {
        Login {
            connection,
            channel,
            binding: None,
            secret,
            state: State::Idle,
            password: None,
        }
    }

    /// Fails if the accepted login of `user` has ended, as by a removal or a new password. The front
    /// end must then close the connection.
    pub(super) fn check_valid(&self, broker: &Broker<'_>, user: &Principal) -> Result<(), Error> {
        broker.check_login(user)?;
        Ok(broker
            .access()
            .check_not_reset(user, self.password.as_deref())?)
    }

    fn accept(
        &mut self,
        access: &Access,
        user: Principal,
        final_data: Option<Vec<u8>>,
    ) -> LoginStep {
        self.password = access.password(&user).cloned().map(Box::new);
        LoginStep::Accepted(user, final_data)
    }

    /// Begins a login. `response` is the client's first message, if it has sent one.
    pub(super) fn authenticate(
        &mut self,
        broker: &mut Broker<'_>,
        mechanism: Mechanism,
        response: Option<&[u8]>,
    ) -> Result<LoginStep, Error> {
        let access = broker.access();
        if !access.offers(mechanism, &self.channel) {
            if self.may_lack_certified_user(broker) {
                return Err(not_current());
            }
            return Err(not_offered(access, mechanism, &self.channel));
        }

        if response.is_none() && matches!(mechanism, Mechanism::Plain | Mechanism::ScramSha256) {
            // RFC 4422, section 5: an empty challenge asks for the missing initial response.
            self.state = State::AwaitsFirstMessage(mechanism);
            return Ok(LoginStep::Challenge(Vec::new()));
        }

        let claim = packhorse_sasl::parse(mechanism, response.unwrap_or_default());
        let claim = claim.map_err(|malformed| refusal(malformed.to_string()))?;
        if !broker.cx.is_current() && self.depends_on_stored_users(access, &claim) {
            let state = State::AwaitsReadLease(mechanism, response.map(<[u8]>::to_vec));
            return self.await_read_lease(broker, state, Verdict::Busy);
        }

        let principal = match claim {
            Claim::Anonymous => Principal::Guest(None),
            Claim::Password { user, password } if self.is_guest(access, &user, &password) => {
                Principal::Guest(Some(user.into()))
            }
            Claim::Password { user, password } => {
                let attempt = access.attempt(&self.channel, &user, Proof::Password(password));
                return Ok(self.submit_attempt(broker, attempt, None));
            }
            Claim::Scram(first) => {
                // The attempt counts as failed until `continue_login` has checked the proof.
                let attempt = access.attempt(&self.channel, first.user(), Proof::Checked(false));
                let nonce = scram::hmac(
                    &self.secret.to_le_bytes(),
                    &broker.env().wall_ms.to_le_bytes(),
                );

                let (server, challenge) = first.challenge(attempt.hash.scram.clone(), &nonce[..18]);
                self.state = State::AwaitsProof(Box::new((server, attempt)));
                return Ok(LoginStep::Challenge(challenge));
            }
            Claim::External { user } => {
                let identity = self
                    .channel
                    .identity
                    .as_deref()
                    .filter(|name| user.is_none_or(|user| user == *name));
                let principal = identity.and_then(|name| access.principal(name));
                principal.ok_or_else(|| {
                    refusal("the client asked to be another user than its certificate names")
                })?
            }
        };
        Ok(self.accept(access, principal, None))
    }

    /// Returns whether the client's certificate may name a user that this node has yet to learn of.
    fn may_lack_certified_user(&self, broker: &Broker<'_>) -> bool {
        let is_unknown = |name| broker.access().user(name).is_none();
        !broker.cx.is_current() && self.channel.identity.as_deref().is_some_and(is_unknown)
    }

    /// Where guests are admitted, a name that no account or identity provider covers logs in as a
    /// guest.
    fn is_guest(&self, access: &Access, user: &str, password: &str) -> bool {
        access.admits_guest(&self.channel)
            && access.user(user).is_none()
            && access.provider_for(user, password).is_none()
    }

    fn depends_on_stored_users(&self, access: &Access, claim: &Claim) -> bool {
        match claim {
            Claim::Anonymous => false,
            Claim::Password { user, password } => {
                !self.is_guest(access, user, password)
                    && access.provider_for(user, password).is_none()
            }
            Claim::Scram(_) | Claim::External { .. } => true,
        }
    }

    /// Continues in `state` with `verdict` when the node is current, or requests stop waiting for
    /// that. Fails if they already have.
    fn await_read_lease(
        &mut self,
        broker: &mut Broker<'_>,
        state: State,
        verdict: Verdict,
    ) -> Result<LoginStep, Error> {
        if let Some(closure) = broker.cx.cluster.closure() {
            return Err(Error::new(ErrorKind::NotJoined, closure.refusal().detail));
        }
        let has_capacity = broker.cx.read_lease().waiting_requests() < MAX_WAITING_REQUESTS;
        if !broker.cx.may_await_read_lease() || !has_capacity {
            return Err(not_current());
        }

        self.state = state;
        let mail = LinksMail::Login {
            connection: self.connection,
            verdict,
        };
        let due = Due::mail(broker.cx.shard(), Body::Links(mail));
        broker.cx.when_current(due);
        Ok(LoginStep::Pending)
    }

    /// Begins a login for a protocol without SASL. A client that gives no password may be known by
    /// its certificate.
    pub(super) fn authenticate_password(
        &mut self,
        broker: &mut Broker<'_>,
        user: Option<&str>,
        password: Option<&str>,
    ) -> Result<LoginStep, Error> {
        let access = broker.access();
        let channel = &self.channel;

        match (user.unwrap_or_default(), password.unwrap_or_default()) {
            (user, "") if access.offers(Mechanism::External, channel) => {
                self.authenticate(broker, Mechanism::External, Some(user.as_bytes()))
            }
            (_, "") if self.may_lack_certified_user(broker) && !access.admits_guest(channel) => {
                Err(not_current())
            }
            ("", password) if access.provider_for("", password) != Some(Provider::Oidc) => {
                self.authenticate(broker, Mechanism::Anonymous, None)
            }

            _ if !access.is_open() && !access.admits_secrets(channel) => Err(refusal(
                "a password from beyond loopback needs TLS, unless auth.allow_plaintext is set",
            )),
            (user, password) => self.authenticate(
                broker,
                Mechanism::Plain,
                Some(format!("\0{user}\0{password}").as_bytes()),
            ),
        }
    }

    /// Begins to check the token that is to replace that of the login.
    pub(super) fn renew(&mut self, broker: &mut Broker<'_>, token: &str) {
        let proof = Proof::Password(token.into());
        let mut attempt = broker.access().attempt(&self.channel, "", proof);
        attempt.is_renewal = true;
        self.submit_attempt(broker, attempt, None);
    }

    /// Takes the client's response to a challenge.
    pub(super) fn continue_login(
        &mut self,
        broker: &mut Broker<'_>,
        response: &[u8],
    ) -> Result<LoginStep, Error> {
        match std::mem::take(&mut self.state) {
            State::AwaitsFirstMessage(mechanism) => {
                self.authenticate(broker, mechanism, Some(response))
            }
            State::AwaitsProof(exchange) => {
                let (server, mut attempt) = *exchange;
                let final_data = server.finish(response);
                attempt.proof = Proof::Checked(final_data.is_some());
                Ok(self.submit_attempt(broker, attempt, final_data))
            }
            _ => Err(refusal("a response without a challenge")),
        }
    }

    fn submit_attempt(
        &mut self,
        broker: &mut Broker<'_>,
        attempt: Attempt,
        final_data: Option<Vec<u8>>,
    ) -> LoginStep {
        self.state = State::AwaitsVerdict {
            attempt: self.request_check(broker, attempt),
            final_data,
        };
        LoginStep::Pending
    }

    /// Holds back the result of a node's login, so that the cluster secret is as slow to guess as a
    /// password.
    pub(super) fn throttle_node_login(
        &mut self,
        broker: &mut Broker<'_>,
        result: Result<LoginStep, Error>,
    ) -> LoginStep {
        if result.is_ok() {
            let mail = Body::Peers(PeersMail::NodeCalling);
            broker.cx.outbox.send(REGISTRY, mail);
        }

        // Throttle under a name that no user can have, since user names contain no colon.
        let attempt =
            broker
                .access()
                .attempt(&self.channel, ":cluster", Proof::Checked(result.is_ok()));
        self.state = State::Throttled {
            attempt: self.request_check(broker, attempt),
            result: Box::new(result),
        };
        LoginStep::Pending
    }

    fn request_check(&self, broker: &mut Broker<'_>, attempt: Attempt) -> Arc<Attempt> {
        let attempt = Arc::new(attempt);
        broker.effect(Effect::CheckLogin(LoginCheck {
            connection: self.connection,
            attempt: Arc::downgrade(&attempt),
        }));
        attempt
    }

    /// Handles `Event::Login`. An error of kind `Limit` or `NotJoined` is temporary.
    pub(super) fn finish_login(
        &mut self,
        broker: &mut Broker<'_>,
        verdict: Verdict,
    ) -> Result<LoginStep, Error> {
        match std::mem::take(&mut self.state) {
            State::AwaitsVerdict { attempt, .. } | State::Throttled { attempt, .. }
                if verdict == Verdict::Busy =>
            {
                Err(Error::new(ErrorKind::Limit, attempt.why_unchecked()))
            }
            State::Throttled { result, .. } => *result,
            State::AwaitsReadLease(mechanism, response) => {
                self.authenticate(broker, mechanism, response.as_deref())
            }
            // A client can draw out a login that it began while the node was current.
            State::AwaitsVerdict {
                attempt,
                final_data,
            } if attempt.provider.is_none() && !broker.cx.is_current() => {
                let state = State::AwaitsVerdict {
                    attempt,
                    final_data,
                };
                self.await_read_lease(broker, state, verdict)
            }
            State::AwaitsVerdict {
                attempt,
                final_data,
            } => match broker.access().conclude(&attempt, verdict) {
                Some(principal) => Ok(self.accept(broker.access(), principal, final_data)),
                // A name that a provider does not know may be that of a new stored user.
                None if !broker.cx.is_current() => Err(not_current()),
                None => Err(refusal(broker.access().describe_failure(&attempt))),
            },
            _ => unreachable!("each check is answered at most once"),
        }
    }
}

/// Returns the error of a failed login. Its text is for the log only, because it reveals whether a
/// user exists.
pub(super) fn refusal(text: impl Into<String>) -> Error {
    Error::new(ErrorKind::Unauthorized, text)
}

fn not_current() -> Error {
    let text = "this node is cut off from its cluster or has not joined it, so it cannot tell \
                whether a login was revoked or added; retry later or at another node";
    Error::new(ErrorKind::NotJoined, text)
}

fn not_offered(access: &Access, mechanism: Mechanism, channel: &Channel) -> Error {
    let why = match (mechanism, &channel.identity) {
        _ if access.is_open() => {
            "without a configured user, only ANONYMOUS and PLAIN from loopback are accepted"
        }
        (Mechanism::Anonymous, _) => {
            "users are configured, so the client needs a name and password or a certificate"
        }
        (Mechanism::Plain, _) if !access.admits_secrets(channel) => {
            "use TLS or SCRAM-SHA-256, or set auth.allow_plaintext"
        }
        (Mechanism::ScramSha256, _) if !access.policy().providers.is_empty() => {
            "an identity provider is configured, so use PLAIN"
        }
        (Mechanism::External, None) => "the client presented no certificate",
        (Mechanism::External, Some(name)) if access.user(name).is_none() => {
            &format!("the certificate names {name:?}, and there is no such user")
        }
        _ => "see auth.mechanisms and auth.anonymous",
    };

    refusal(format!(
        "mechanism \"{}\" is not offered: {why}",
        mechanism.name()
    ))
}
