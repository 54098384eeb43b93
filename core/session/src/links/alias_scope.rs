//! Gives each user their own names for OpenWire's temporary destinations.
//!
//! A client derives such a name from its connection id, which others can read or predict. So the
//! broker puts a prefix for the user in front of it, and removes that for the user's own clients.
//! Stored messages and other nodes see only the prefixed alias.

use packhorse_engine::mail::Principal;
use packhorse_model::DuplicateId;

/// The start of a prefix. A hash of the user's name and a colon follow.
const MARKER: &str = "$user.";

/// Translates between the names that one user's clients know and the broker's aliases.
#[derive(Debug, Default)]
pub struct AliasScope {
    /// Empty for a client without an account.
    prefix: String,
}

impl AliasScope {
    /// Returns the scope of a user.
    pub fn of(user: &Principal) -> AliasScope {
        let Some(name) = user.user() else {
            return AliasScope::default();
        };

        let hash = u128::from_be_bytes(DuplicateId::of(name.as_bytes()).0);
        AliasScope {
            prefix: format!("{MARKER}{hash:032x}:"),
        }
    }

    /// Returns whether a name has the prefix of any user. No client may create such a name.
    pub fn has_prefix(name: &str) -> bool {
        name.starts_with(MARKER)
    }

    /// Returns an alias as its creator knows it.
    pub(crate) fn without_prefix(alias: &str) -> &str {
        let parts = alias
            .strip_prefix(MARKER)
            .and_then(|rest| rest.split_once(':'));
        parts.map_or(alias, |(_hash, name)| name)
    }

    /// Returns the prefix that turns a client's name into the alias. It may be empty.
    pub fn prefix_for(&self, name: &str) -> &str {
        // The names of other protocols have no colon, and cannot be predicted.
        if name.contains(':') && !AliasScope::has_prefix(name) {
            &self.prefix
        } else {
            ""
        }
    }

    /// Returns the alias for a client's name.
    pub fn alias(&self, name: &str) -> String {
        [self.prefix_for(name), name].concat()
    }

    /// Returns the name by which this user's clients reach an alias. There is none if the alias
    /// lacks a prefix, because a client without an account or a node of version 0.2 has created it.
    pub fn client_name<'a>(&self, alias: &'a str) -> Option<&'a str> {
        if !self.prefix_for(alias).is_empty() {
            return None;
        }
        Some(alias.strip_prefix(&self.prefix).unwrap_or(alias))
    }
}
