//! Who may do what: users, roles, permissions and limits (`docs/operations/users.md`).
//!
//! [`Users`] is what operators edit and what is stored. [`Access`] is an immutable snapshot of it
//! that answers the questions of shards and of the management API. Nothing here hashes a password
//! or knows a protocol.
//!
//! Start at [`Access::authorize`], which checks one [`Right`] of a [`Principal`]. A login becomes a
//! principal in two steps: [`Access::attempt`] prepares an [`Attempt`] for the shell to check, and
//! [`Access::conclude`] takes the [`Verdict`]. A user of an identity [`Provider`] has no account,
//! and gets its rights from [`Group`]s.

mod access;
mod external;
mod ldap_names;
mod login;
mod principal;
mod regex_permissions;
mod rights;
mod user;
mod users;

pub use access::{Access, MONITORING_TAG, Permit, Resource};
pub use external::{ExternalUser, Group, Identity, Provider};
pub use ldap_names::is_same_group;
pub use login::{Attempt, Channel, Policy, Proof, Verdict};
pub use packhorse_regex::{Regex, RegexError};
pub use principal::{Principal, split_client};
pub use regex_permissions::{RegexPermission, RegexPermissions};
pub use rights::{Right, Rights, Role};
pub use user::{Limits, PasswordHash, Token, User};
pub use users::Users;

/// Why a request was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// The principal lacks a right, or its login is no longer valid.
    Denied,
    /// A limit of the user was reached.
    Limit,
    /// A name or value breaks a rule.
    Invalid,
    /// There is no such user, permission or token.
    NotFound,
    /// The change contradicts the present state.
    Conflict,
    /// The users cannot be read or written.
    Storage,
    /// An identity provider cannot be asked.
    Unavailable,
}

/// A refusal. Its text never contains a secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct Error {
    /// The kind of refusal.
    pub kind: ErrorKind,
    /// What was refused, and what to do.
    pub text: String,
}

impl From<RegexError> for Error {
    fn from(error: RegexError) -> Error {
        ErrorKind::Invalid.error(error.to_string())
    }
}

impl ErrorKind {
    /// Returns an error of this kind.
    pub fn error(self, text: impl Into<String>) -> Error {
        Error {
            kind: self,
            text: text.into(),
        }
    }
}

/// Quotes a word of a suggested command, so that pasting the command into a shell runs nothing
/// else.
pub fn shell_word(text: &str) -> String {
    let is_safe = |c: char| c.is_alphanumeric() || "._-/@".contains(c);
    if text.chars().all(is_safe) {
        text.into()
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}
