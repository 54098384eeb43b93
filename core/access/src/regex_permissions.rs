//! Permissions whose names are selected by a regular expression.

use crate::{Error, ErrorKind, Right, Rights};
use packhorse_model::{FullName, Host};
use packhorse_regex::{MatchError, Regex};
use std::collections::BTreeMap;

/// Maximum expressions of one user in one virtual host, which bounds the time of a check.
const MAX_PER_HOST: usize = 32;

/// A user's rights by regular expression. An expression applies in one virtual host, to the names
/// without that host's prefix.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RegexPermissions {
    /// Keyed by the prefix of the host. No inner map is empty.
    by_host: BTreeMap<String, BTreeMap<Regex, Rights>>,
}

/// One of a user's [`RegexPermissions`].
#[derive(Clone, Copy, Debug)]
pub struct RegexPermission<'a> {
    /// The virtual host.
    pub host: Host<'a>,
    /// Selects names in the host.
    pub regex: &'a Regex,
    /// The rights on those names.
    pub rights: Rights,
}

impl RegexPermissions {
    /// Returns whether there is no permission.
    pub fn is_empty(&self) -> bool {
        self.by_host.is_empty()
    }

    /// Returns the permissions in the order of their hosts and expressions.
    pub fn iter(&self) -> impl Iterator<Item = RegexPermission<'_>> {
        self.by_host
            .keys()
            .flat_map(|prefix| self.in_host(Host::of(prefix)))
    }

    /// Returns the permissions in one virtual host.
    pub fn in_host<'a>(&'a self, host: Host<'a>) -> impl Iterator<Item = RegexPermission<'a>> {
        let all = self.by_host.get(host.prefix()).into_iter().flatten();
        all.map(move |(regex, rights)| RegexPermission {
            host,
            regex,
            rights: *rights,
        })
    }

    /// Returns those of the `wanted` rights that an expression gives on an address. A match that
    /// exceeds its limit gives none.
    pub(crate) fn rights(&self, address: &str, wanted: Rights) -> Rights {
        if self.is_empty() {
            return Rights::default();
        }

        let name = FullName::parse(address);
        let mut missing = wanted;
        for permission in self.in_host(name.host()) {
            let rest = missing.without(permission.rights);
            if rest != missing && covers(permission.regex, name.local()) == Ok(true) {
                missing = rest;
            }
        }
        wanted.without(missing)
    }

    /// Returns whether an expression for `right` matches a name in which wildcards stand for
    /// themselves. Any other name gives `false`, because [`RegexPermissions::rights`] decides it.
    pub(crate) fn matches_literally(&self, name: &str, right: Right) -> bool {
        let name = FullName::parse(name);
        if before_wildcard(name.local()).is_none() {
            return false;
        }

        self.in_host(name.host())
            .filter(|permission| permission.rights.contains(right))
            .any(|permission| permission.regex.is_match(name.local()) == Ok(true))
    }

    /// Describes an expression for `right` whose match against the address has no result.
    pub(crate) fn describe_failure(&self, address: &str, right: Right) -> Option<String> {
        let name = FullName::parse(address);
        self.in_host(name.host())
            .filter(|permission| permission.rights.contains(right))
            .find_map(|RegexPermission { regex, .. }| {
                let error = covers(regex, name.local()).err()?;
                Some(format!(
                    "the regular expression \"{:.100}\" does not count, because {error}",
                    regex.as_str()
                ))
            })
    }

    #[expect(
        clippy::mutable_key_type,
        reason = "an expression compares by its text, which never changes"
    )]
    pub(crate) fn grant(
        &mut self,
        host: Host<'_>,
        regex: Regex,
        rights: Rights,
    ) -> Result<(), Error> {
        if regex.as_str().is_empty() {
            return Err(ErrorKind::Invalid
                .error("a regular expression must not be empty; .* matches every name"));
        }

        let in_host = self.by_host.entry(host.prefix().into()).or_default();
        if in_host.len() >= MAX_PER_HOST && !in_host.contains_key(&regex) {
            return Err(ErrorKind::Limit.error(format!(
                "a user can have at most {MAX_PER_HOST} regular expressions in a virtual host; \
                 join some with |"
            )));
        }

        let granted = in_host.entry(regex).or_default();
        *granted = granted.with(rights);
        Ok(())
    }

    /// Removes rights from an expression. Returns whether it had any of them.
    pub(crate) fn revoke(&mut self, host: Host<'_>, regex: &Regex, rights: Rights) -> bool {
        let Some(in_host) = self.by_host.get_mut(host.prefix()) else {
            return false;
        };
        let Some(granted) = in_host.get_mut(regex) else {
            return false;
        };

        let before = *granted;
        *granted = before.without(rights);
        let has_changed = *granted != before;

        in_host.retain(|_, rights| !rights.is_empty());
        if in_host.is_empty() {
            self.clear_host(host);
        }
        has_changed
    }

    pub(crate) fn clear_host(&mut self, host: Host<'_>) {
        self.by_host.remove(host.prefix());
    }
}

/// Returns whether an expression matches every name that `address` can stand for.
fn covers(regex: &Regex, address: &str) -> Result<bool, MatchError> {
    // The empty name stands for the host itself.
    if address.is_empty() {
        return Ok(false);
    }

    match before_wildcard(address) {
        Some(prefix) => regex.covers_prefix(prefix),
        None => regex.is_match(address),
    }
}

/// If an address has wildcards, returns what all names that it stands for begin with.
fn before_wildcard(address: &str) -> Option<&str> {
    let mut start = 0;
    for segment in address.split('.') {
        // The queue of a subscription is named `PATTERN::SUFFIX`.
        match segment.split("::").next() {
            Some("*") => return Some(&address[..start]),
            // These may stand for no segment, and then the dot before them is missing too.
            Some("#" | ">") => return Some(&address[..start.saturating_sub(1)]),
            _ => start += segment.len() + 1,
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use crate::{Access, ErrorKind, Policy, Right, Role, User, Users};
    use packhorse_model::{Host, PRIVATE_DEAD_LETTER_QUEUE, REROUTING_QUEUE};
    use packhorse_regex::Regex;

    fn user_with(prefix: &str, expression: &str) -> User {
        let mut user = User::default();
        let regex = Regex::new(expression).unwrap();
        user.grant_regex(Host::of(prefix), regex, "receive".parse().unwrap())
            .unwrap();
        user
    }

    fn may_receive(user: &User, address: &str) -> bool {
        user.rights(address).contains(Right::Receive)
    }

    #[test]
    fn an_expression_applies_to_the_local_names_of_one_host() {
        let in_shop = user_with("vhost:shop.", r"^(?!amq\.).*");
        assert_eq!(in_shop.rights("vhost:shop.orders").to_string(), "receive");
        for address in ["vhost:shop.amq.topic", "vhost:other.orders", "orders"] {
            assert!(in_shop.rights(address).is_empty(), "{address}");
        }

        let in_default = user_with("", ".*");
        assert!(may_receive(&in_default, "orders"));
        for address in ["vhost:shop.q", REROUTING_QUEUE, PRIVATE_DEAD_LETTER_QUEUE] {
            assert!(in_default.rights(address).is_empty(), "{address}");
        }
    }

    #[test]
    fn a_wildcard_is_covered_only_if_all_its_names_are() {
        for (expression, address, expected) in [
            ("^(?!secret)", "#", false),
            ("^(?!secret)", ">", false),
            ("^(?!secret)", "*::client/name", false),
            ("public", "#.public", false),
            (r"^a\..$", "a.*", false),
            (r"^a\.", "a.#", false),
            (r"^a\.", "a.*.#", true),
            ("^a", "a.#::client/name", true),
            ("^.*$", "#", true),
            (r"^(?!amq\.).*", "svc.*.events", true),
            (r"^(?!amq\.|(secret|b\d)).*$", "svc.#", true),
            (r"^(?!amq\.).*", "amq.#", false),
            (r"^(?!amq\.).*", "*.events", false),
            (r"^(?!amq|svc\.secret)", "svc.*", false),
            (r"^(?!a?svc\.secret)", "svc.*", false),
            (r"(?i)^(?!SVC\.secret)", "svc.*", false),
            (r"^(?!(?i:SVC)\.secret)", "svc.*", false),
            (r"^(?!.*secret)", "svc.*", false),
            (r"^(?!amq)svc\.$", "svc.*", false),
            (r"^svc\.(?!amq)", "svc.*", false),
        ] {
            let user = user_with("", expression);
            assert_eq!(
                may_receive(&user, address),
                expected,
                "{expression} {address}"
            );
        }
    }

    #[test]
    fn a_match_that_exceeds_its_limit_denies_and_says_so() {
        let mut users = Users::new([0; 32]);
        *users.add("ann", 0).unwrap() = user_with("", "^(((?!b)a|(?!c)aa)+(?!a)b|a+)");
        let access = Access::default().updated(Some(users), Policy::default());
        let ann = access.principal("ann").unwrap();

        assert_eq!(access.authorize(&ann, Right::Receive, "aaa"), Ok(()));
        let error = access
            .authorize(&ann, Right::Receive, &"a".repeat(200))
            .unwrap_err();
        assert_eq!(error.kind, ErrorKind::Denied);
        assert!(error.text.contains("backtracking steps"), "{error}");
    }

    #[test]
    fn expressions_end_with_a_revocation_and_do_not_add_to_a_role() {
        let mut user = user_with("", "^a");
        user.role = Role::Viewer;
        assert!(!may_receive(&user, "a"));

        user.role = Role::User;
        let regex = Regex::new("^a").unwrap();
        let mut revoke = || user.revoke_regex(Host::DEFAULT, &regex, "all".parse().unwrap());
        assert_eq!(revoke(), Ok(()));
        assert_eq!(revoke().unwrap_err().kind, ErrorKind::NotFound);
        assert!(user.regex_permissions().is_empty());
        assert!(user.rights("a").is_empty());
    }

    #[test]
    fn the_expressions_in_a_host_are_limited() {
        let mut user = User::default();
        let mut grant = |number: usize| {
            let regex = Regex::stored(&number.to_string());
            user.grant_regex(Host::DEFAULT, regex, "send".parse().unwrap())
        };

        for number in 0..32 {
            assert_eq!(grant(number), Ok(()));
        }
        assert_eq!(grant(0), Ok(()));
        assert_eq!(grant(32).unwrap_err().kind, ErrorKind::Limit);
    }
}
