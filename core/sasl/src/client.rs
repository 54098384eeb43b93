//! The client's side of a login: chooses a mechanism and answers challenges.

use crate::Mechanism;
use crate::scram::{self, Key, MIN_ITERATIONS, Prover};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

/// What a client can log in with. The default is an anonymous login.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    /// A user name and its password. With these, the client never falls back to another identity.
    pub password: Option<(String, String)>,
    /// The transport has presented a client certificate.
    pub certificate: bool,
    /// The password itself may be sent. Set this for TLS and loopback.
    pub allow_plain: bool,
    /// The only mechanism to consider.
    pub mechanism: Option<Mechanism>,
    /// The most SCRAM iterations that a server may ask for. They run on the caller's thread.
    pub max_iterations: u32,
}

impl Default for Credentials {
    fn default() -> Credentials {
        Credentials {
            password: None,
            certificate: false,
            allow_plain: false,
            mechanism: None,
            max_iterations: 1_000_000,
        }
    }
}

impl Credentials {
    /// Returns the credentials of a user with a password.
    pub fn password(user: impl Into<String>, password: impl Into<String>) -> Credentials {
        Credentials {
            password: Some((user.into(), password.into())),
            ..Credentials::default()
        }
    }

    fn can_use(&self, mechanism: Mechanism) -> bool {
        if self.mechanism.is_some_and(|only| only != mechanism) {
            return false;
        }

        // A client with a password logs in as another identity only if it names the mechanism.
        let may_skip_password = self.password.is_none() || self.mechanism.is_some();
        match mechanism {
            Mechanism::ScramSha256 => self.password.is_some(),
            Mechanism::Plain => self.password.is_some() && self.allow_plain,
            Mechanism::External => self.certificate && may_skip_password,
            Mechanism::Anonymous => may_skip_password,
        }
    }

    /// Returns the strongest of the `offered` mechanisms that these credentials can use.
    fn strongest_mechanism(&self, offered: &[&str]) -> Option<Mechanism> {
        Mechanism::SUPPORTED
            .iter()
            .copied()
            .find(|mechanism| offered.contains(&mechanism.name()) && self.can_use(*mechanism))
    }

    /// Explains why these credentials can use none of the `offered` mechanisms.
    fn no_mechanism_error(&self, offered: &[&str]) -> ClientError {
        let with_plain = Credentials {
            allow_plain: true,
            ..self.clone()
        };
        if with_plain.strongest_mechanism(offered).is_some() {
            ClientError::PlainNotAllowed
        } else {
            ClientError::NoMechanism {
                offered: offered.join(", "),
            }
        }
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials")
            .field("user", &self.password.as_ref().map(|(user, _)| user))
            .finish_non_exhaustive()
    }
}

/// Why the client gave up a login.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClientError {
    /// The credentials suit none of the server's mechanisms.
    #[error(
        "the server requires a login with one of its SASL mechanisms ({}); give a user and password, or a client \
         certificate",
        .offered.escape_debug()
    )]
    NoMechanism {
        /// The server's mechanisms, separated by commas.
        offered: String,
    },
    /// Only PLAIN would work, and [`Credentials::allow_plain`] forbids it.
    #[error("the server requires SASL PLAIN, which would send the password unencrypted; use TLS")]
    PlainNotAllowed,
    /// A challenge is malformed or unexpected.
    #[error("the server sent an invalid SASL challenge")]
    InvalidChallenge,
    /// The server's SCRAM iteration count is out of range.
    #[error("the server's SCRAM iteration count must be {MIN_ITERATIONS} to {max}, got {asked}")]
    Iterations {
        /// The server's count.
        asked: u32,
        /// [`Credentials::max_iterations`].
        max: u32,
    },
    /// The server reported success without proving that it knows the password.
    #[error("the server did not prove that it knows the password")]
    ServerNotAuthenticated,
}

enum State {
    /// SCRAM: the first message is sent.
    AwaitsChallenge { prover: Prover, max_iterations: u32 },
    /// SCRAM: the proof is sent, and the server must answer with this signature.
    AwaitsSignature(Key),
    /// The client has nothing more to send or to verify.
    Complete,
}

/// One login in progress.
pub struct Negotiator {
    mechanism: Mechanism,
    state: State,
}

impl Negotiator {
    /// Chooses the strongest usable mechanism and returns its initial response. `nonce` must be
    /// random.
    pub fn start<'a>(
        credentials: &Credentials,
        offered: impl IntoIterator<Item = &'a str>,
        nonce: [u8; 16],
    ) -> Result<(Negotiator, Vec<u8>), ClientError> {
        let offered: Vec<_> = offered.into_iter().collect();
        let Some(mechanism) = credentials.strongest_mechanism(&offered) else {
            return Err(credentials.no_mechanism_error(&offered));
        };

        let (state, response) = match (mechanism, &credentials.password) {
            (Mechanism::ScramSha256, Some((user, password))) => {
                let (prover, first) = Prover::new(user, password, &nonce);
                let state = State::AwaitsChallenge {
                    prover,
                    max_iterations: credentials.max_iterations,
                };
                (state, first)
            }
            (Mechanism::Plain, Some((user, password))) => {
                (State::Complete, format!("\0{user}\0{password}").into())
            }
            _ => (State::Complete, Vec::new()),
        };
        Ok((Negotiator { mechanism, state }, response))
    }

    /// Returns the chosen mechanism.
    pub fn mechanism(&self) -> Mechanism {
        self.mechanism
    }

    /// Returns the response to a challenge.
    pub fn respond(&mut self, challenge: &[u8]) -> Result<Vec<u8>, ClientError> {
        match &self.state {
            State::AwaitsChallenge {
                prover,
                max_iterations,
            } => {
                let (response, signature) = prover.prove(challenge, *max_iterations)?;
                self.state = State::AwaitsSignature(signature);
                Ok(response)
            }
            // Some servers send their signature as a challenge instead of with the outcome.
            State::AwaitsSignature(_) => {
                self.finish(Some(challenge))?;
                self.state = State::Complete;
                Ok(Vec::new())
            }
            State::Complete if challenge.is_empty() => Ok(Vec::new()),
            State::Complete => Err(ClientError::InvalidChallenge),
        }
    }

    /// Checks the additional data of a successful outcome. After an error, the connection must not
    /// be used.
    pub fn finish(&self, additional_data: Option<&[u8]>) -> Result<(), ClientError> {
        match (&self.state, additional_data) {
            (State::Complete, _) => Ok(()),
            (State::AwaitsSignature(expected), Some(data)) if scram::is_signed(data, expected) => {
                Ok(())
            }
            _ => Err(ClientError::ServerNotAuthenticated),
        }
    }
}

impl fmt::Debug for Negotiator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Negotiator")
            .field("mechanism", &self.mechanism)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scram::{ClientFirst, Verifier};

    fn choice(credentials: &Credentials, offered: &str) -> Result<Mechanism, ClientError> {
        Negotiator::start(credentials, offered.split(' '), [7; 16])
            .map(|(login, _)| login.mechanism())
    }

    #[test]
    fn the_strongest_mechanism_for_the_credentials_is_chosen() {
        let all = "ANONYMOUS PLAIN SCRAM-SHA-256 EXTERNAL";
        let password = Credentials::password("ann", "secret");
        assert!(!format!("{password:?}").contains("secret"));
        assert_eq!(choice(&password, all), Ok(Mechanism::ScramSha256));
        assert_eq!(
            choice(&password, "ANONYMOUS PLAIN"),
            Err(ClientError::PlainNotAllowed)
        );
        assert_eq!(
            choice(&password, "ANONYMOUS"),
            Err(ClientError::NoMechanism {
                offered: "ANONYMOUS".into()
            })
        );
        assert_eq!(
            choice(
                &Credentials {
                    allow_plain: true,
                    ..password
                },
                "PLAIN"
            ),
            Ok(Mechanism::Plain)
        );
        assert_eq!(
            choice(&Credentials::default(), all),
            Ok(Mechanism::Anonymous)
        );
        assert_eq!(
            choice(
                &Credentials {
                    certificate: true,
                    ..Credentials::default()
                },
                all
            ),
            Ok(Mechanism::External)
        );
    }

    #[test]
    fn a_scram_server_must_prove_itself() {
        let credentials = Credentials::password("ann", "secret");
        let (mut login, first) =
            Negotiator::start(&credentials, ["SCRAM-SHA-256"], [7; 16]).unwrap();
        assert_eq!(login.finish(None), Err(ClientError::ServerNotAuthenticated));
        let (server, challenge) = ClientFirst::parse(&first)
            .unwrap()
            .challenge(Verifier::new("secret", [1; 16]), b"n");
        assert_eq!(
            login.respond(b"r=other,s=AAAA,i=4096"),
            Err(ClientError::InvalidChallenge)
        );
        assert!(matches!(
            login.respond(&[&challenge[..], b"000"].concat()),
            Err(ClientError::Iterations { .. })
        ));
        let signature = server.finish(&login.respond(&challenge).unwrap()).unwrap();
        assert_eq!(login.finish(None), Err(ClientError::ServerNotAuthenticated));
        assert_eq!(login.finish(Some(&signature)), Ok(()));
        assert_eq!(login.respond(&signature), Ok(Vec::new()));
        assert_eq!(login.finish(None), Ok(()));
    }
}
