//! Which logins a connection may try, and the attempts that the shell checks.

use crate::{Access, Error, Group, Identity, PasswordHash, Principal, Provider, Token};
use packhorse_sasl::Mechanism;
use packhorse_sasl::scram::{self, Verifier};
use std::sync::{Arc, OnceLock};

/// The settings that govern logins once users are configured.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Policy {
    /// Loopback peers may still use AMQP without an account.
    pub loopback_guests: bool,
    /// Passwords and tokens may cross the network without TLS.
    pub allow_plaintext: bool,
    /// The mechanisms that users may log in with.
    pub mechanisms: Vec<Mechanism>,
    /// The origins of web pages, besides its own, that may call the management API.
    pub allowed_origins: Vec<String>,
    /// The identity providers that are configured.
    pub providers: Vec<Provider>,
    /// What the users of those providers may do.
    pub groups: Vec<Group>,
}

impl Default for Policy {
    fn default() -> Policy {
        let mechanisms = vec![
            Mechanism::External,
            Mechanism::ScramSha256,
            Mechanism::Plain,
        ];
        Policy {
            loopback_guests: false,
            allow_plaintext: false,
            mechanisms,
            allowed_origins: Vec::new(),
            providers: Vec::new(),
            groups: Vec::new(),
        }
    }
}

/// What is known about a connection before its login.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Channel {
    /// The peer's address and port.
    pub peer: Arc<str>,
    /// The peer is on this machine.
    pub loopback: bool,
    /// The connection uses TLS.
    pub encrypted: bool,
    /// The name in the verified client certificate.
    pub identity: Option<String>,
}

/// The evidence of a login attempt.
pub enum Proof {
    /// A password, which must be hashed.
    Password(String),
    /// Whether a proof that needed no hashing was right. The answer must still be throttled.
    Checked(bool),
}

/// One attempt to log in as a user.
pub struct Attempt {
    /// The peer's address and port.
    pub peer: Arc<str>,
    /// The claimed name.
    pub user: String,
    /// The user's hash, or a decoy that costs the same to check and matches nothing.
    pub hash: PasswordHash,
    /// The evidence.
    pub proof: Proof,
    /// Who checks the password in place of the hash.
    pub provider: Option<Provider>,
    /// That provider's answer, which the shell sets before the verdict.
    pub identity: OnceLock<Result<Identity, Error>>,
    /// The proof is to replace the token of an open connection.
    pub is_renewal: bool,
}

impl Attempt {
    /// Explains [`Verdict::Busy`] to a client.
    pub fn why_unchecked(&self) -> &'static str {
        if self.provider.is_some() {
            "the identity provider is unavailable"
        } else {
            "too many logins are waiting"
        }
    }
}

/// The result of checking an [`Attempt`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The proof matches the hash.
    Right,
    /// The name or the proof is wrong.
    Wrong,
    /// Too many attempts are waiting or the provider is unavailable, so this one was not checked.
    Busy,
}

impl Access {
    /// Returns whether a peer may connect without an account.
    pub fn admits_guest(&self, channel: &Channel) -> bool {
        channel.loopback && self.has_guests()
    }

    /// Returns whether a password or token may be sent over a connection.
    pub fn admits_secrets(&self, channel: &Channel) -> bool {
        channel.loopback || channel.encrypted || self.policy().allow_plaintext
    }

    /// Returns whether to offer a mechanism. Clients pick the strongest offer and do not fall back,
    /// so one that is bound to fail is withheld: EXTERNAL for a certificate without a user, and
    /// SCRAM where any name is welcome or a provider or an imported hash may need the password.
    pub fn offers(&self, mechanism: Mechanism, channel: &Channel) -> bool {
        let is_enabled = !self.is_open() && self.policy().mechanisms.contains(&mechanism);
        match mechanism {
            Mechanism::External => {
                let names_user = |name| self.user(name).is_some();
                is_enabled && channel.identity.as_deref().is_some_and(names_user)
            }
            Mechanism::ScramSha256 => {
                let prefers_plain = self.needs_passwords && self.offers(Mechanism::Plain, channel);
                is_enabled && !prefers_plain && !self.admits_guest(channel)
            }
            Mechanism::Plain => {
                (is_enabled && self.admits_secrets(channel)) || self.admits_guest(channel)
            }
            Mechanism::Anonymous => self.admits_guest(channel),
        }
    }

    /// Begins an attempt, with the same steps for known and unknown users.
    pub fn attempt(&self, channel: &Channel, user: &str, proof: Proof) -> Attempt {
        let user = scram::normalize(user).into_owned();

        // The decoy is computed for known users too, so that timing does not reveal which users
        // exist.
        let secret = self.users().map_or(&[0; 32], |users| users.secret());
        let decoy = PasswordHash {
            argon2id: String::new(),
            scram: Verifier::decoy(secret, &user),
        };
        let stored_hash = self.user(&user).and_then(|user| user.password.as_ref());
        let hash = stored_hash.unwrap_or(&decoy).clone();

        let provider = match &proof {
            Proof::Password(password) => self.provider_for(&user, password),
            Proof::Checked(_) => None,
        };

        Attempt {
            peer: channel.peer.clone(),
            user,
            hash,
            proof,
            provider,
            identity: OnceLock::new(),
            is_renewal: false,
        }
    }

    /// Returns who has logged in. An attempt fails if the password was changed while it waited.
    pub fn conclude(&self, attempt: &Attempt, verdict: Verdict) -> Option<Principal> {
        let principal = if attempt.provider.is_some() {
            self.conclude_external(attempt)?.ok()?
        } else {
            let current_hash = self.user(&attempt.user)?.password.as_ref();
            if current_hash != Some(&attempt.hash) {
                return None;
            }
            self.principal(&attempt.user)?
        };

        match verdict {
            Verdict::Right => Some(principal),
            Verdict::Wrong | Verdict::Busy => None,
        }
    }

    /// Applies the groups to the provider's answer. Returns `None` if no provider has answered.
    fn conclude_external(&self, attempt: &Attempt) -> Option<Result<Principal, Error>> {
        let provider = attempt.provider?;
        let answer = attempt.identity.get()?.clone();
        Some(answer.and_then(|identity| self.admit_identity(provider, &identity)))
    }

    /// Describes a failed attempt for the log. An unknown name is omitted, because it may be a
    /// misplaced password.
    pub fn describe_failure(&self, attempt: &Attempt) -> String {
        if let Some(Err(error)) = self.conclude_external(attempt) {
            return error.text;
        }

        match self.user(&attempt.user) {
            Some(_) => format!("wrong password for user {:?}", attempt.user),
            None => "unknown user".into(),
        }
    }

    /// Returns the owner of an unexpired bearer token.
    pub fn token_owner(&self, token: &str, wall_ms: i64) -> Option<Principal> {
        let digest = Token::digest(token);
        let is_valid = |stored: &Token| {
            scram::keys_equal(&stored.digest, &digest)
                && stored
                    .expires_ms
                    .is_none_or(|expires_ms| wall_ms < expires_ms)
        };

        let (owner, _) = self
            .users()?
            .iter()
            .find(|(_, user)| user.tokens.values().any(is_valid))?;
        self.principal(owner)
    }
}
