//! SASL mechanisms without I/O: ANONYMOUS, PLAIN, SCRAM-SHA-256 and EXTERNAL.
//! A server starts with [`parse`], a client with [`Negotiator`].
//!
//! Must not know: the broker's model, sockets, any protocol's frames. Whether a mechanism may be offered on a connection is
//! the caller's decision.
#![no_std]

extern crate alloc;

mod client;
pub mod scram;

pub use client::{ClientError, Credentials, Negotiator};

use alloc::string::String;
use core::fmt;

/// A mechanism by its registered name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mechanism {
    /// RFC 4505: no credentials, an optional trace.
    Anonymous,
    /// RFC 4616: a name and a password in clear.
    Plain,
    /// RFC 7677: both sides prove that they know the password, without sending it.
    ScramSha256,
    /// RFC 4422, appendix A: the identity of the client certificate.
    External,
}

impl Mechanism {
    /// Every mechanism, strongest first, as AMQP 1.0 part 5, 5.3.3.1 wants them offered.
    pub const SUPPORTED: &[Mechanism] = &[
        Mechanism::External,
        Mechanism::ScramSha256,
        Mechanism::Plain,
        Mechanism::Anonymous,
    ];

    /// All mechanisms that work without stored credentials, strongest first.
    pub const ALL: [Mechanism; 2] = [Mechanism::Plain, Mechanism::Anonymous];

    /// The registered name.
    pub fn name(self) -> &'static str {
        match self {
            Mechanism::Anonymous => "ANONYMOUS",
            Mechanism::Plain => "PLAIN",
            Mechanism::ScramSha256 => "SCRAM-SHA-256",
            Mechanism::External => "EXTERNAL",
        }
    }

    /// The mechanism of that name.
    pub fn by_name(name: &str) -> Option<Mechanism> {
        Mechanism::SUPPORTED
            .iter()
            .copied()
            .find(|m| m.name() == name)
    }
}

/// What a peer claimed in its login. Whether it is true is for the caller to say.
#[derive(Clone, PartialEq, Eq)]
pub enum Claim {
    /// Nobody in particular.
    Anonymous,
    /// A name with a password.
    Password {
        /// Who the password belongs to.
        user: String,
        /// The password.
        password: String,
    },
    /// A name whose password the peer offers to prove.
    Scram(scram::ClientFirst),
    /// The identity of the client certificate.
    External {
        /// The user that the peer expects to be, if it says so.
        user: Option<String>,
    },
}

impl fmt::Debug for Claim {
    /// Never shows a password.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Claim::Anonymous => f.write_str("Anonymous"),
            Claim::Password { user, .. } => write!(f, "Password {{ user: {user:?} }}"),
            Claim::Scram(first) => write!(f, "Scram {{ user: {:?} }}", first.user()),
            Claim::External { user } => write!(f, "External {{ user: {user:?} }}"),
        }
    }
}

/// A login that is not of its mechanism's form.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    /// PLAIN is `authorization NUL user NUL password`.
    #[error("a PLAIN response must have exactly 2 NUL bytes, got {nuls}")]
    Parts {
        /// NUL bytes found; there must be two.
        nuls: usize,
    },
    /// A part is not UTF-8.
    #[error("a PLAIN response must be UTF-8")]
    NotUtf8,
    /// The user's name is empty.
    #[error("the user name is empty")]
    NoUser,
    /// An authorization identity other than the user itself.
    #[error("the authorization identity must be empty or equal the user name")]
    ActingForAnother,
    /// A part has more than [`PART_LIMIT_BYTES`].
    #[error("a user name or password must have at most {PART_LIMIT_BYTES} bytes, got {bytes}")]
    TooLong {
        /// Bytes of the part.
        bytes: usize,
    },
    /// A SCRAM message breaks this rule.
    #[error("SCRAM: {0}")]
    Scram(&'static str),
}

/// Longest user name or password, in bytes (RFC 4616 says 255 characters at least for each).
pub const PART_LIMIT_BYTES: usize = 1024;
/// The limit for a password that is a JSON Web Token. The encoding of its header begins with `ey`.
pub const TOKEN_LIMIT_BYTES: usize = 32 << 10;

/// Parses the first message of a client. An absent initial response of ANONYMOUS is an empty trace.
pub fn parse(mechanism: Mechanism, response: &[u8]) -> Result<Claim, Malformed> {
    match mechanism {
        Mechanism::Anonymous => Ok(Claim::Anonymous),
        Mechanism::Plain => plain(response),
        Mechanism::ScramSha256 => scram::ClientFirst::parse(response).map(Claim::Scram),
        Mechanism::External if response.len() > PART_LIMIT_BYTES => Err(Malformed::TooLong {
            bytes: response.len(),
        }),
        Mechanism::External => Ok(Claim::External {
            user: (!response.is_empty()).then(|| String::from_utf8_lossy(response).into()),
        }),
    }
}

fn plain(response: &[u8]) -> Result<Claim, Malformed> {
    let nuls = response.iter().filter(|b| **b == 0).count();
    if nuls != 2 {
        return Err(Malformed::Parts { nuls });
    }
    let mut parts = response.split(|b| *b == 0).enumerate().map(|(at, part)| {
        let is_token = at == 2 && part.starts_with(b"ey");
        if part.len()
            > if is_token {
                TOKEN_LIMIT_BYTES
            } else {
                PART_LIMIT_BYTES
            }
        {
            return Err(Malformed::TooLong { bytes: part.len() });
        }
        core::str::from_utf8(part).map_err(|_| Malformed::NotUtf8)
    });
    let mut part = || parts.next().unwrap_or(Err(Malformed::Parts { nuls }));
    let (acting, user, password) = (part()?, part()?, part()?);
    // A token names its user.
    if user.is_empty() && !password.starts_with("ey") {
        return Err(Malformed::NoUser);
    }
    if !acting.is_empty() && acting != user {
        return Err(Malformed::ActingForAnother);
    }
    Ok(Claim::Password {
        user: user.into(),
        password: password.into(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::format;

    fn login(user: &str, password: &str) -> Result<Claim, Malformed> {
        Ok(Claim::Password {
            user: user.into(),
            password: password.into(),
        })
    }

    #[test]
    fn plain_has_three_parts() {
        assert_eq!(
            parse(Mechanism::Plain, b"\0guest\0secret"),
            login("guest", "secret")
        );
        assert_eq!(
            parse(Mechanism::Plain, b"guest\0guest\0"),
            login("guest", "")
        );
        assert_eq!(
            parse(Mechanism::Plain, b"guest"),
            Err(Malformed::Parts { nuls: 0 })
        );
        assert_eq!(
            parse(Mechanism::Plain, b"\0\0\0"),
            Err(Malformed::Parts { nuls: 3 })
        );
        assert_eq!(
            parse(Mechanism::Plain, b"\0\0secret"),
            Err(Malformed::NoUser)
        );
        assert_eq!(
            parse(Mechanism::Plain, b"root\0guest\0x"),
            Err(Malformed::ActingForAnother)
        );
        assert_eq!(
            parse(Mechanism::Plain, b"\0\xff\0x"),
            Err(Malformed::NotUtf8)
        );
        let long = format!("\0{}\0x", "u".repeat(PART_LIMIT_BYTES + 1));
        assert_eq!(
            parse(Mechanism::Plain, long.as_bytes()),
            Err(Malformed::TooLong {
                bytes: PART_LIMIT_BYTES + 1
            })
        );
        let longest = format!("\0{}\0x", "u".repeat(PART_LIMIT_BYTES));
        assert!(parse(Mechanism::Plain, longest.as_bytes()).is_ok());
    }

    #[test]
    fn anonymous_takes_any_trace() {
        assert_eq!(
            parse(Mechanism::Anonymous, b"\xff trace"),
            Ok(Claim::Anonymous)
        );
        assert_eq!(parse(Mechanism::Anonymous, b""), Ok(Claim::Anonymous));
    }

    #[test]
    fn mechanisms_are_known_by_their_exact_names() {
        assert_eq!(Mechanism::by_name("PLAIN"), Some(Mechanism::Plain));
        assert_eq!(Mechanism::by_name("plain"), None);
    }

    #[test]
    fn a_password_is_never_shown() {
        assert!(!format!("{:?}", parse(Mechanism::Plain, b"\0guest\0secret")).contains("secret"));
    }
}
