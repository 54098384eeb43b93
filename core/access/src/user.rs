//! One user: credentials, permissions and limits.

use crate::{Error, ErrorKind, Regex, RegexPermissions, Right, Rights, Role};
use packhorse_model::{FullName, Host, NAME_LIMIT_BYTES, Pattern, holds_private_letters};
use packhorse_sasl::scram::{self, Key, Verifier};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// What a user with the default permissions may do on every address of the virtual host `/`.
const DEFAULT_RIGHTS: &[Right] = &[Right::Send, Right::Receive, Right::Browse, Right::Create];
/// The default exchange of AMQP 0-9-1, which leads to every queue of its virtual host.
const DEFAULT_EXCHANGE: &str = "amq.default";
/// Users can create their own tokens, so the number needs a limit.
const MAX_TOKENS: usize = 100;
const MAX_TAGS: usize = 16;
const MAX_EXCLUDED_HOSTS: usize = 1_000;

/// What is stored instead of a password.
#[derive(Clone, PartialEq, Eq)]
pub struct PasswordHash {
    /// An Argon2id hash in PHC format, or an [imported](PasswordHash::IMPORTED) one.
    pub argon2id: String,
    /// The verifier for SCRAM-SHA-256.
    pub scram: Verifier,
}

impl PasswordHash {
    /// The prefix of a hash that was imported from RabbitMQ, which follows in base64. Its SCRAM
    /// verifier matches nothing.
    pub const IMPORTED: &str = "$rabbitmq$";

    /// Begins an Argon2 salt whose next three bytes are a check value of the user's name and
    /// password.
    pub const CHECKED_SALT: [u8; 3] = *b"tag";

    /// Returns whether the hash was [imported](PasswordHash::IMPORTED).
    pub fn is_imported(&self) -> bool {
        self.argon2id.starts_with(PasswordHash::IMPORTED)
    }

    /// Returns whether two hashes of one user are known to be of the same password. They are if
    /// they are equal, or if both have the same [check value](PasswordHash::CHECKED_SALT).
    pub fn has_same_password(&self, other: &PasswordHash) -> bool {
        self == other
            || self
                .check_value()
                .is_some_and(|own| Some(own) == other.check_value())
    }

    fn check_value(&self) -> Option<&str> {
        /// [`PasswordHash::CHECKED_SALT`] in base64, where three bytes take four characters.
        const PREFIX: &str = "dGFn";

        let salt = self.argon2id.rsplit('$').nth(1)?;
        salt.strip_prefix(PREFIX)?.get(..PREFIX.len())
    }
}

impl fmt::Debug for PasswordHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PasswordHash").finish_non_exhaustive()
    }
}

/// What is stored instead of a bearer token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Token {
    /// The result of [`Token::digest`].
    pub digest: Key,
    /// When the token expires, in milliseconds since 1970.
    pub expires_ms: Option<i64>,
}

impl Token {
    /// Hashes a token. Tokens are random, so a fast hash is enough.
    pub fn digest(token: &str) -> Key {
        scram::hmac(b"packhorse token", token.as_bytes())
    }
}

/// The most that one user may have on a broker. `None` means no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    /// AMQP connections.
    pub connections: Option<u32>,
    /// Producers and consumers on all connections.
    pub links: Option<u32>,
    /// Existing queues that the user created.
    pub queues: Option<u32>,
    /// Channels on all connections of AMQP 0-9-1.
    pub channels: Option<u32>,
}

/// A user.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct User {
    /// Distinguishes this user from a removed one of the same name.
    pub id: u32,
    /// The role.
    pub role: Role,
    /// `None` for a user who logs in by certificate or token only.
    pub password: Option<PasswordHash>,
    /// The permissions for [`Role::User`]. `None` stands for the default ones, which only guests and
    /// users who were stored without permissions have.
    pub permissions: Option<BTreeMap<Pattern, Rights>>,
    /// These add to `permissions`, and count only if those are not the default ones.
    pub(crate) regex_permissions: RegexPermissions,
    pub(crate) tags: Vec<String>,
    /// The prefixes of the virtual hosts in which [`Role::Admin`] gives no rights.
    pub(crate) excluded_hosts: BTreeSet<String>,
    /// The limits.
    pub limits: Limits,
    /// Bearer tokens by name.
    pub tokens: BTreeMap<String, Token>,
}

impl User {
    /// Returns the rights that the role gives on every address, and the permissions that add to
    /// them.
    fn base_rights_and_permissions(&self) -> (Rights, Option<&BTreeMap<Pattern, Rights>>) {
        match (self.role, &self.permissions) {
            (Role::Admin, _) => (Rights::of(Right::ALL), None),
            (Role::Viewer, _) => (Rights::of(&[Right::Browse]), None),
            (Role::Monitor, _) => (Rights::default(), None),
            (Role::User, None) => (Rights::of(DEFAULT_RIGHTS), None),
            (Role::User, Some(permissions)) => (Rights::default(), Some(permissions)),
        }
    }

    /// Returns the user's rights on an address.
    ///
    /// `send` that is granted for exactly `amq.default` applies to every queue of that virtual
    /// host.
    pub fn rights(&self, address: &str) -> Rights {
        let by_pattern = self.rights_by_pattern(address);
        let by_regex = self.rights_by_regex(address, Rights::EVERY.without(by_pattern));

        let granted = by_pattern.with(by_regex);
        if !granted.contains(Right::Send) && self.sends_by_default_exchange(address) {
            return granted.with(Rights::of(&[Right::Send]));
        }
        granted
    }

    /// Returns whether [`User::rights`] has `right`. This runs as few regular expressions as
    /// possible.
    pub(crate) fn has_right(&self, right: Right, address: &str) -> bool {
        self.rights_by_pattern(address).contains(right)
            || (right == Right::Send && self.sends_by_default_exchange(address))
            || self.has_right_by_regex(right, address)
    }

    /// Returns whether the role, a pattern or a regular expression gives `right` on the address
    /// itself.
    pub(crate) fn is_granted(&self, right: Right, address: &str) -> bool {
        self.rights_by_pattern(address).contains(right) || self.has_right_by_regex(right, address)
    }

    fn has_right_by_regex(&self, right: Right, address: &str) -> bool {
        self.rights_by_regex(address, Rights::of(&[right]))
            .contains(right)
    }

    /// Returns those of the `wanted` rights that a regular expression gives.
    fn rights_by_regex(&self, address: &str, wanted: Rights) -> Rights {
        if !self.regexes_apply_to(address) {
            return Rights::default();
        }
        self.regex_permissions.rights(address, wanted)
    }

    /// See [`crate::Access::matches_literally`].
    pub(crate) fn matches_literally(&self, right: Right, name: &str) -> bool {
        self.regexes_apply_to(name) && self.regex_permissions.matches_literally(name, right)
    }

    fn regexes_apply_to(&self, address: &str) -> bool {
        !self.regex_permissions.is_empty()
            && self.has_own_permissions()
            && !packhorse_model::is_system_queue(address)
            && !holds_private_letters(address)
    }

    /// Returns whether `send` on the default exchange of the address's virtual host lets the user
    /// send to the address.
    fn sends_by_default_exchange(&self, address: &str) -> bool {
        let (Role::User, Some(permissions)) = (self.role, &self.permissions) else {
            return false;
        };

        let host = Host::of(address);
        let is_granted = permissions.iter().any(|(pattern, rights)| {
            let granted = FullName::parse(pattern.as_str());
            rights.contains(Right::Send)
                && granted.host() == host
                && granted.local() == DEFAULT_EXCHANGE
        });
        is_granted && !packhorse_model::is_system_queue(address) && !holds_private_letters(address)
    }

    /// Returns the rights that the role and the matching patterns give.
    fn rights_by_pattern(&self, address: &str) -> Rights {
        if !self.excluded_hosts.is_empty() && self.is_excluded_from(Host::of(address)) {
            return Rights::default();
        }
        if self.role != Role::Admin && holds_private_letters(address) {
            return self.rights_by_exact_name(address);
        }

        // Whoever can write to a system queue can send anywhere.
        if self.role == Role::User && packhorse_model::is_system_queue(address) {
            return Rights::default();
        }
        if self.has_default_permissions() && !Host::of(address).is_default() {
            return Rights::default();
        }

        let (mut granted, permissions) = self.base_rights_and_permissions();
        for (pattern, rights) in permissions.into_iter().flatten() {
            if pattern.covers(address) {
                granted = granted.with(*rights);
            }
        }
        granted
    }

    /// Returns the rights that were granted on this very name, without a wildcard.
    fn rights_by_exact_name(&self, name: &str) -> Rights {
        let (_, permissions) = self.base_rights_and_permissions();
        let mut permissions = permissions.into_iter().flatten();

        permissions
            .find(|(pattern, _)| pattern.as_str() == name)
            .map_or_else(Rights::default, |(_, rights)| *rights)
    }

    /// Returns the permissions in force, including those that come from the role.
    pub fn effective_permissions(&self) -> BTreeMap<Pattern, Rights> {
        match self.base_rights_and_permissions() {
            (_, Some(permissions)) => permissions.clone(),
            (base_rights, None) if base_rights.is_empty() => BTreeMap::new(),
            (base_rights, None) => [(Pattern::any(), base_rights)].into(),
        }
    }

    /// Changes the role. What was granted stays, but no change of role leads to the default
    /// permissions.
    pub fn set_role(&mut self, role: Role) {
        if role != self.role {
            self.permissions.get_or_insert_default();
        }
        self.role = role;
    }

    /// Returns whether the role is `user`, and nothing is granted.
    pub(crate) fn lacks_permissions(&self) -> bool {
        self.role == Role::User
            && self.permissions.as_ref().is_some_and(BTreeMap::is_empty)
            && self.regex_permissions.is_empty()
    }

    /// Returns whether the default permissions are in force.
    pub fn has_default_permissions(&self) -> bool {
        self.role == Role::User && self.permissions.is_none()
    }

    /// Returns whether the user's rights are those that were granted to it.
    pub fn has_own_permissions(&self) -> bool {
        self.role == Role::User && self.permissions.is_some()
    }

    /// Returns the permissions by regular expression. They are in force if the user
    /// [has its own permissions](User::has_own_permissions).
    pub fn regex_permissions(&self) -> &RegexPermissions {
        &self.regex_permissions
    }

    /// Adds rights. The first grant replaces the default permissions, which would otherwise make it
    /// meaningless.
    pub fn grant(&mut self, pattern: Pattern, rights: Rights) -> Result<(), Error> {
        self.check_takes_permissions()?;

        let permissions = self.permissions.get_or_insert_default();
        let granted = permissions.entry(pattern).or_default();
        *granted = granted.with(rights);
        Ok(())
    }

    /// Removes rights that were granted under exactly this pattern. Fails if that would change
    /// nothing.
    pub fn revoke(&mut self, pattern: &Pattern, rights: Rights) -> Result<(), Error> {
        self.check_takes_permissions()?;

        let revoked = rights.revoked();
        let mut permissions = self.effective_permissions();
        let changes_anything = |granted: &&mut Rights| granted.without(revoked) != **granted;
        let Some(granted) = permissions.get_mut(pattern).filter(changes_anything) else {
            return Err(ErrorKind::NotFound.error(format!(
                "none of {rights} is granted under the pattern \"{pattern}\"; use a pattern that \
                 `packhorse permission list` shows"
            )));
        };

        *granted = granted.without(revoked);
        permissions.retain(|_, rights| !rights.is_empty());
        self.permissions = Some(permissions);
        Ok(())
    }

    /// As [`User::grant`], for the names in `host` that match a regular expression.
    pub fn grant_regex(
        &mut self,
        host: Host<'_>,
        regex: Regex,
        rights: Rights,
    ) -> Result<(), Error> {
        self.check_takes_permissions()?;

        self.regex_permissions.grant(host, regex, rights)?;
        self.permissions.get_or_insert_default();
        Ok(())
    }

    /// As [`User::revoke`], for rights that were granted under exactly this regular expression.
    pub fn revoke_regex(
        &mut self,
        host: Host<'_>,
        regex: &Regex,
        rights: Rights,
    ) -> Result<(), Error> {
        self.check_takes_permissions()?;

        if self.regex_permissions.revoke(host, regex, rights.revoked()) {
            return Ok(());
        }
        Err(ErrorKind::NotFound.error(format!(
            "none of {rights} is granted under the regular expression \"{:.100}\" in the virtual \
             host {:?}; use one that `packhorse permission list` shows",
            regex.as_str(),
            host.name()
        )))
    }

    /// Removes all permissions, including the default ones.
    pub fn clear_permissions(&mut self) {
        self.permissions = Some(BTreeMap::new());
        self.regex_permissions = RegexPermissions::default();
    }

    /// Removes what was granted in one virtual host, and any exclusion from it. Default
    /// permissions stay.
    pub fn clear_permissions_in(&mut self, host: Host<'_>) {
        if let Some(permissions) = &mut self.permissions {
            permissions.retain(|pattern, _| Host::of(pattern.as_str()) != host);
        }
        self.regex_permissions.clear_host(host);
        self.excluded_hosts.remove(host.prefix());
    }

    /// Takes away the rights that the role admin gives on the queues and exchanges of a virtual
    /// host. The user can still manage the host.
    pub fn exclude_from(&mut self, host: Host<'_>) -> Result<(), Error> {
        let is_new = !self.excluded_hosts.contains(host.prefix());
        if is_new && self.excluded_hosts.len() >= MAX_EXCLUDED_HOSTS {
            return Err(ErrorKind::Limit.error(format!(
                "a user can be excluded from at most {MAX_EXCLUDED_HOSTS} virtual hosts"
            )));
        }

        self.excluded_hosts.insert(host.prefix().into());
        Ok(())
    }

    /// Ends all [exclusions](User::exclude_from).
    pub fn clear_exclusions(&mut self) {
        self.excluded_hosts.clear();
    }

    /// Returns the [exclusions](User::exclude_from), which are in force while the role is admin.
    pub fn excluded_hosts(&self) -> impl Iterator<Item = Host<'_>> {
        self.excluded_hosts.iter().map(|prefix| Host::of(prefix))
    }

    /// Returns whether the user is an administrator without rights in a virtual host.
    pub fn is_excluded_from(&self, host: Host<'_>) -> bool {
        self.role == Role::Admin && self.excluded_hosts.contains(host.prefix())
    }

    /// Returns the user's tags, which are labels as in RabbitMQ.
    pub fn tags(&self) -> &[String] {
        &self.tags
    }

    /// Replaces the tags.
    pub fn set_tags(&mut self, tags: Vec<String>) -> Result<(), Error> {
        if tags.len() > MAX_TAGS {
            return Err(ErrorKind::Invalid.error(format!(
                "a user can have at most {MAX_TAGS} tags, got {}",
                tags.len()
            )));
        }
        for tag in &tags {
            check_name("tag", tag)?;
        }

        self.tags = tags;
        Ok(())
    }

    fn check_takes_permissions(&self) -> Result<(), Error> {
        match self.role {
            Role::User => Ok(()),
            role => Err(ErrorKind::Conflict.error(format!(
                "the role {role} has fixed rights; permissions need the role user (`packhorse user set NAME --role user`)"
            ))),
        }
    }

    /// Adds a token under a new name.
    pub fn add_token(&mut self, name: &str, token: Token) -> Result<(), Error> {
        check_name("token", name)?;
        if self.tokens.contains_key(name) {
            return Err(ErrorKind::Conflict.error(format!(
                "token {name:?} exists; revoke it or choose another name"
            )));
        }
        if self.tokens.len() >= MAX_TOKENS {
            return Err(ErrorKind::Limit.error(format!(
                "a user can have at most {MAX_TOKENS} tokens; revoke one"
            )));
        }

        self.tokens.insert(name.into(), token);
        Ok(())
    }
}

/// Checks that every mechanism can carry the name of a user, token or tag, as `kind` says.
///
/// The error omits the name, which may be `NAME:PASSWORD`.
pub(crate) fn check_name(kind: &str, name: &str) -> Result<(), Error> {
    let rule = if !(1..=NAME_LIMIT_BYTES).contains(&name.len()) {
        format!("have 1 to {NAME_LIMIT_BYTES} bytes, got {}", name.len())
    } else if let Some(forbidden) = name.chars().find(|c| c.is_control() || *c == ':') {
        format!("not contain {forbidden:?}")
    } else if name.trim() != name {
        "not begin or end with a space".into()
    } else if scram::normalize(name) != name {
        "be in Unicode normalization form KC, without invisible characters".into()
    } else {
        return Ok(());
    };
    Err(ErrorKind::Invalid.error(format!("a {kind} name must {rule}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_grant_replaces_the_default_and_the_last_revocation_does_not_restore_it() {
        let mut user = User::default();
        let orders = Pattern::new("orders.#").unwrap();
        assert_eq!(
            user.rights("other").to_string(),
            "send,receive,browse,create"
        );
        assert_eq!(
            user.revoke(&orders, "send".parse().unwrap())
                .unwrap_err()
                .kind,
            ErrorKind::NotFound
        );

        user.grant(orders.clone(), "Send, create".parse().unwrap())
            .unwrap();
        assert_eq!(user.rights("orders.eu").to_string(), "send,create");
        assert!(user.rights("other").is_empty());

        user.revoke(&orders, "all".parse().unwrap()).unwrap();
        assert!(user.rights("orders.eu").is_empty());
    }

    #[test]
    fn a_stored_administrator_has_no_rights_after_a_demotion() {
        let mut user = User {
            role: Role::Admin,
            ..User::default()
        };
        user.set_role(Role::User);
        assert!(user.rights("orders").is_empty());
    }

    #[test]
    fn names_must_work_with_every_mechanism() {
        for name in ["j2ee", "ann@example.org", "Zoë Smith", "a,b=c"] {
            assert_eq!(check_name("user", name), Ok(()));
        }
        for name in ["", "a:b", "a\n", " a", "a\u{ad}b", &"n".repeat(256)] {
            assert!(check_name("user", name).is_err(), "{name:?}");
        }
    }
}
