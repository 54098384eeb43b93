//! SASL mechanisms without I/O: ANONYMOUS, PLAIN, SCRAM-SHA-256 and EXTERNAL.
//!
//! A server starts with [`parse`], which turns a client's first message into a [`Claim`] that the
//! server must then verify. A client starts with [`Negotiator`], which chooses a [`Mechanism`] for
//! its [`Credentials`]. [`scram`] has both sides of SCRAM.
//!
//! This crate knows nothing of the broker's model, of sockets or of any protocol's frames. The
//! caller decides which mechanisms a connection is offered.
#![no_std]

extern crate alloc;

mod client;
pub mod scram;

pub use client::{ClientError, Credentials, Negotiator};

use alloc::string::String;
use core::fmt;

/// A SASL mechanism.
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
    /// Every mechanism, strongest first. AMQP 1.0 (5.3.3.1) asks a server to offer them in order of
    /// preference.
    pub const SUPPORTED: &[Mechanism] = &[
        Mechanism::External,
        Mechanism::ScramSha256,
        Mechanism::Plain,
        Mechanism::Anonymous,
    ];

    /// All mechanisms that work without stored credentials, strongest first.
    pub const ALL: [Mechanism; 2] = [Mechanism::Plain, Mechanism::Anonymous];

    /// Returns the name that is registered with IANA.
    pub fn name(self) -> &'static str {
        match self {
            Mechanism::Anonymous => "ANONYMOUS",
            Mechanism::Plain => "PLAIN",
            Mechanism::ScramSha256 => "SCRAM-SHA-256",
            Mechanism::External => "EXTERNAL",
        }
    }

    /// Returns the mechanism with exactly this name.
    pub fn by_name(name: &str) -> Option<Mechanism> {
        Mechanism::SUPPORTED
            .iter()
            .copied()
            .find(|mechanism| mechanism.name() == name)
    }
}

/// The identity that a peer claims in its login. The caller must verify it.
#[derive(Clone, PartialEq, Eq)]
pub enum Claim {
    /// No identity.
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

/// Why a client's first message is not valid for its mechanism.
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
/// Longest password that is a JSON Web Token, in bytes.
pub const TOKEN_LIMIT_BYTES: usize = 32 << 10;

/// How a JSON Web Token starts: its header is a JSON object in Base64.
const TOKEN_PREFIX: &str = "ey";

/// Parses the first message of a client. An absent initial response of ANONYMOUS is an empty trace.
pub fn parse(mechanism: Mechanism, response: &[u8]) -> Result<Claim, Malformed> {
    match mechanism {
        Mechanism::Anonymous => Ok(Claim::Anonymous),
        Mechanism::Plain => parse_plain(response),
        Mechanism::ScramSha256 => scram::ClientFirst::parse(response).map(Claim::Scram),
        Mechanism::External => parse_external(response),
    }
}

/// Parses the optional authorization identity of EXTERNAL.
fn parse_external(response: &[u8]) -> Result<Claim, Malformed> {
    if response.len() > PART_LIMIT_BYTES {
        return Err(Malformed::TooLong {
            bytes: response.len(),
        });
    }
    if response.is_empty() {
        return Ok(Claim::External { user: None });
    }

    let user = String::from_utf8_lossy(response).into();
    Ok(Claim::External { user: Some(user) })
}

/// Parses `authorization NUL user NUL password`.
fn parse_plain(response: &[u8]) -> Result<Claim, Malformed> {
    let mut parts = response.split(|byte| *byte == 0);
    let (Some(authorization), Some(user), Some(password), None) =
        (parts.next(), parts.next(), parts.next(), parts.next())
    else {
        let nuls = response.iter().filter(|byte| **byte == 0).count();
        return Err(Malformed::Parts { nuls });
    };

    let is_token = password.starts_with(TOKEN_PREFIX.as_bytes());
    let password_limit = if is_token {
        TOKEN_LIMIT_BYTES
    } else {
        PART_LIMIT_BYTES
    };
    let authorization = decode_part(authorization, PART_LIMIT_BYTES)?;
    let user = decode_part(user, PART_LIMIT_BYTES)?;
    let password = decode_part(password, password_limit)?;

    // A token names its own user.
    if user.is_empty() && !is_token {
        return Err(Malformed::NoUser);
    }
    if !authorization.is_empty() && authorization != user {
        return Err(Malformed::ActingForAnother);
    }

    Ok(Claim::Password {
        user: user.into(),
        password: password.into(),
    })
}

fn decode_part(part: &[u8], limit_bytes: usize) -> Result<&str, Malformed> {
    if part.len() > limit_bytes {
        return Err(Malformed::TooLong { bytes: part.len() });
    }
    core::str::from_utf8(part).map_err(|_| Malformed::NotUtf8)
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
