//! The names that a link's user may send to, remembered so that no regular expression runs for each
//! message.

use packhorse_access::{Access, Principal};
use packhorse_engine::error::Error;
use packhorse_model::SortedSet;
use std::sync::{Arc, Weak};

/// Maximum names per link and kind of check.
const MAX_NAMES: usize = 64;

/// The names that have passed one kind of check since the users or the forwarding rules last
/// changed.
#[derive(Debug, Default)]
pub(in crate::links) struct AuthorizedNames {
    access: Weak<Access>,
    rules_version: u64,
    /// Whether the user has regular expressions. Other checks are as quick as a lookup here.
    is_needed: bool,
    names: SortedSet<String>,
}

impl AuthorizedNames {
    /// Runs `authorize`, unless `name` has already passed it under the same `access` and rules.
    #[inline]
    pub(in crate::links) fn check(
        &mut self,
        access: &Arc<Access>,
        rules_version: u64,
        user: &Principal,
        name: &str,
        authorize: impl FnOnce() -> Result<(), Error>,
    ) -> Result<(), Error> {
        // Only a stored account can have regular expressions.
        if !matches!(user, Principal::User { .. }) {
            return authorize();
        }

        if !std::ptr::eq(self.access.as_ptr(), Arc::as_ptr(access))
            || self.rules_version != rules_version
        {
            self.rules_version = rules_version;
            self.access = Arc::downgrade(access);
            self.is_needed = access.has_regex_permissions(user);
            self.names.clear();
        }
        if !self.is_needed {
            return authorize();
        }

        if !self.names.contains(name) {
            authorize()?;
            if self.names.len() >= MAX_NAMES {
                self.names.clear();
            }
            self.names.insert(name.into());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use packhorse_access::{Policy, Regex, Users};
    use packhorse_model::Host;

    #[test]
    fn a_name_is_checked_once_until_the_users_change() {
        let mut users = Users::new([0; 32]);
        let rights = "send".parse().unwrap();
        let ann = users.add("ann", 1).unwrap();
        ann.grant_regex(Host::DEFAULT, Regex::stored("^q"), rights)
            .unwrap();
        let first = Arc::new(Access::default().updated(Some(users), Policy::default()));
        let second = Arc::new(first.updated(None, Policy::default()));
        let ann = first.principal("ann").unwrap();

        let mut authorized = AuthorizedNames::default();
        let mut is_checked = |access: &Arc<Access>, name: &str| {
            let mut has_run = false;
            let authorize = || {
                has_run = true;
                Ok(())
            };
            authorized.check(access, 0, &ann, name, authorize).unwrap();
            has_run
        };

        assert!(is_checked(&first, "q1"));
        assert!(is_checked(&first, "q2"));
        assert!(!is_checked(&first, "q1"));
        assert!(is_checked(&second, "q2"));
        assert!(is_checked(&second, "q1"));
        assert!(!is_checked(&second, "q2"));
    }
}
