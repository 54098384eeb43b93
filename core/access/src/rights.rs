//! Roles and rights, and their names.

use crate::{Error, ErrorKind};
use std::fmt;
use std::str::FromStr;

/// A user's role, which either fixes its rights or leaves them to its permissions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    /// Has the rights that its permissions grant.
    #[default]
    User,
    /// May read the metrics and the broker's status, and has no right on any address.
    Monitor,
    /// May browse every queue and read the broker's state.
    Viewer,
    /// May do everything.
    Admin,
}

impl Role {
    /// Returns whether the role rules out every change.
    pub fn is_read_only(self) -> bool {
        matches!(self, Role::Monitor | Role::Viewer)
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Role::User => "user",
            Role::Monitor => "monitor",
            Role::Viewer => "viewer",
            Role::Admin => "admin",
        })
    }
}

impl FromStr for Role {
    type Err = Error;

    fn from_str(text: &str) -> Result<Role, Error> {
        match text.trim().to_ascii_lowercase().as_str() {
            "user" => Ok(Role::User),
            "monitor" | "monitoring" => Ok(Role::Monitor),
            "viewer" => Ok(Role::Viewer),
            "admin" | "administrator" => Ok(Role::Admin),
            _ => Err(ErrorKind::Invalid.error(format!(
                "a role must be admin, viewer, monitor or user, got {text:?}"
            ))),
        }
    }
}

/// Something that a user may do with an address. No right implies another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Right {
    /// Publish messages.
    Send,
    /// Consume messages.
    Receive,
    /// Read messages without consuming them.
    Browse,
    /// Create the queue, explicitly or by first use.
    Create,
    /// Delete the queue.
    Delete,
    /// Purge or change the queue, and decide other users' XA branches in it.
    Manage,
    /// Publish to the exchange of this name, and bind the queue or exchange. [`Right::Send`] allows
    /// that too.
    Route,
}

impl Right {
    /// The rights that `all` stands for. They allow everything, so they need not include
    /// [`Right::Route`].
    pub const ALL: &[Right] = &[
        Right::Send,
        Right::Receive,
        Right::Browse,
        Right::Create,
        Right::Delete,
        Right::Manage,
    ];

    /// Returns every right, including those that `all` leaves out.
    fn known() -> impl Iterator<Item = Right> {
        Right::ALL.iter().copied().chain([Right::Route])
    }

    /// Returns the bit that stands for this right in [`Rights`].
    fn bit(self) -> u8 {
        1 << self as u8
    }

    /// Returns the name that operators use.
    pub fn name(self) -> &'static str {
        match self {
            Right::Send => "send",
            Right::Receive => "receive",
            Right::Browse => "browse",
            Right::Create => "create",
            Right::Delete => "delete",
            Right::Manage => "manage",
            Right::Route => "route",
        }
    }
}

/// A set of rights.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rights(u8);

impl Rights {
    /// Every right, including those that `all` leaves out.
    pub(crate) const EVERY: Rights = Rights(u8::MAX);

    /// Returns the set of these rights.
    pub fn of(rights: &[Right]) -> Rights {
        Rights(rights.iter().fold(0, |set, right| set | right.bit()))
    }

    /// Returns whether the set has `right`.
    pub fn contains(self, right: Right) -> bool {
        self.0 & right.bit() != 0
    }

    /// Returns whether the set has no right.
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Returns the names of the rights.
    pub fn names(self) -> Vec<String> {
        Right::known()
            .filter(|right| self.contains(*right))
            .map(|right| right.name().into())
            .collect()
    }

    pub(crate) fn with(self, other: Rights) -> Rights {
        Rights(self.0 | other.0)
    }

    /// Returns what a revocation of these rights removes. `send` allows all that `route` does, so
    /// revoking it leaves neither.
    pub(crate) fn revoked(self) -> Rights {
        if self.contains(Right::Send) {
            self.with(Rights::of(&[Right::Route]))
        } else {
            self
        }
    }

    pub(crate) fn without(self, other: Rights) -> Rights {
        Rights(self.0 & !other.0)
    }
}

impl fmt::Display for Rights {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.names().join(","))
    }
}

impl FromStr for Rights {
    type Err = Error;

    /// Parses one or more names, separated by commas or spaces. `all` stands for every right.
    fn from_str(text: &str) -> Result<Rights, Error> {
        let all = Rights::of(Right::ALL);
        let invalid = |word| {
            ErrorKind::Invalid.error(format!(
                "rights must be among {all},route or all, got {word:?}"
            ))
        };

        let mut rights = Rights::default();
        for word in text.split(',').flat_map(str::split_whitespace) {
            let named = Right::known().find(|right| word.eq_ignore_ascii_case(right.name()));
            rights = match named {
                Some(right) => rights.with(Rights::of(&[right])),
                None if word.eq_ignore_ascii_case("all") => rights.with(all),
                None => return Err(invalid(word)),
            };
        }

        if rights.is_empty() {
            Err(invalid(text))
        } else {
            Ok(rights)
        }
    }
}
