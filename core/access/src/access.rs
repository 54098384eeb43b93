//! A snapshot of the users that decides what a principal may do.

use crate::{
    Error, ErrorKind, PasswordHash, Policy, Principal, Provider, Right, Rights, Role, User, Users,
    shell_word,
};
use packhorse_model::{FullName, Host, Pattern};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

const EXCLUSION_ADVICE: &str = "this administrator is excluded from the virtual host; see `packhorse user set --excluded-vhosts`";

/// The tag that adds what [`Role::Monitor`] may read to a user's own rights.
pub const MONITORING_TAG: &str = "monitoring";

/// Something of which a user may hold a limited number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource {
    /// An AMQP connection.
    Connection,
    /// A producer or consumer.
    Link,
    /// A channel of AMQP 0-9-1.
    Channel,
}

/// One user's count of each [`Resource`]. All shards and snapshots share it, which makes the limits
/// exact.
type Usage = Arc<[AtomicU32; 3]>;

/// One resource of a user. It counts against the user's limit until it is dropped.
#[derive(Debug)]
pub struct Permit(Option<(Usage, Resource)>);

impl Drop for Permit {
    fn drop(&mut self) {
        if let Some((usage, resource)) = &self.0 {
            usage[*resource as usize].fetch_sub(1, Ordering::Relaxed);
        }
    }
}

/// The users and the policy at one moment. The default is an open broker.
#[derive(Debug, Default)]
pub struct Access {
    users: Option<Users>,
    policy: Policy,
    /// The resources in use, by user name.
    usage: BTreeMap<String, Usage>,
    /// Some login can only be checked with the password itself.
    pub(crate) needs_passwords: bool,
    /// The prefixes of the hosts in which a regular expression gives some user `receive`.
    hosts_with_regex_readers: BTreeSet<String>,
}

impl Access {
    /// Returns the snapshot that follows this one. `None` keeps the users, so a broker never
    /// becomes open again.
    #[must_use]
    pub fn updated(&self, users: Option<Users>, policy: Policy) -> Access {
        let users = users.or_else(|| self.users.clone());
        let all_users = || users.iter().flat_map(Users::iter);

        // A user keeps its counters, so that the permits of earlier snapshots still count.
        let usage = all_users()
            .map(|(name, _)| {
                let counters = self.usage.get(name).cloned().unwrap_or_default();
                (name.into(), counters)
            })
            .collect();

        let needs_passwords = !policy.providers.is_empty()
            || all_users()
                .flat_map(|(_, user)| &user.password)
                .any(PasswordHash::is_imported);

        let hosts_with_regex_readers = all_users()
            .flat_map(|(_, user)| user.regex_permissions.iter())
            .filter(|permission| permission.rights.contains(Right::Receive))
            .map(|permission| permission.host.prefix().to_owned())
            .collect();

        Access {
            users,
            policy,
            usage,
            needs_passwords,
            hosts_with_regex_readers,
        }
    }

    /// Returns whether no user was ever configured, so that loopback peers may do everything.
    #[inline]
    pub fn is_open(&self) -> bool {
        self.users.is_none()
    }

    /// Returns the users, unless the broker is open.
    pub fn users(&self) -> Option<&Users> {
        self.users.as_ref()
    }

    /// Returns the login settings.
    pub fn policy(&self) -> &Policy {
        &self.policy
    }

    /// Looks up a user.
    pub fn user(&self, name: &str) -> Option<&User> {
        self.users()?.get(name)
    }

    /// Returns the principal of a user whose identity the caller has verified.
    pub fn principal(&self, name: &str) -> Option<Principal> {
        self.user(name).map(|user| Principal::User {
            name: name.into(),
            id: user.id,
        })
    }

    pub(crate) fn has_guests(&self) -> bool {
        self.is_open() || self.policy.loopback_guests
    }

    /// Returns the principal's account, if it has one. That of an identity provider's user has the
    /// grants of its groups. Fails if the login is no longer valid.
    pub fn account<'a>(&'a self, principal: &'a Principal) -> Result<Option<&'a User>, Error> {
        match principal {
            Principal::System => Ok(None),
            Principal::Guest(_) if self.has_guests() => Ok(None),
            Principal::Guest(_) => {
                Err(ErrorKind::Denied.error("the broker now requires a login as a configured user"))
            }
            Principal::External(user) => user.account(&self.policy.groups).map(Some),
            Principal::User { name, id } => match self.user(name) {
                Some(user) if user.id == *id => Ok(Some(user)),
                _ => Err(ErrorKind::Denied.error(format!("user {name:?} was removed"))),
            },
        }
    }

    /// Returns the principal's role, unless its login is no longer valid.
    #[inline]
    pub fn role(&self, principal: &Principal) -> Option<Role> {
        if self.is_open() || *principal == Principal::System {
            return Some(Role::Admin);
        }

        let account = self.account(principal).ok()?;
        Some(account.map_or(Role::User, |user| user.role))
    }

    /// Returns the password of the principal's stored account, for [`Access::check_not_reset`].
    pub fn password<'a>(&'a self, principal: &'a Principal) -> Option<&'a PasswordHash> {
        self.account(principal).ok()??.password.as_ref()
    }

    /// Fails if the principal's password is no longer the one that it had at its login, whatever
    /// that login was proved with.
    pub fn check_not_reset(
        &self,
        principal: &Principal,
        at_login: Option<&PasswordHash>,
    ) -> Result<(), Error> {
        self.account(principal)?;

        match (self.password(principal), at_login) {
            (None, None) => Ok(()),
            (Some(current), Some(at_login)) if current.has_same_password(at_login) => Ok(()),
            _ => Err(ErrorKind::Denied.error(format!(
                "the password of user {:?} was changed; log in again",
                principal.name()
            ))),
        }
    }

    /// Returns whether the principal may read the metrics and the broker's status.
    pub fn may_monitor(&self, principal: &Principal) -> bool {
        let role = self.role(principal);
        matches!(role, Some(Role::Admin | Role::Viewer | Role::Monitor))
            || self.has_tag(principal, MONITORING_TAG)
    }

    /// Returns whether the principal may create temporary destinations, and send to those whose
    /// names it knows. Any permission allows that, unless the role is read-only.
    pub fn may_use_temporaries(&self, principal: &Principal) -> bool {
        match self.account(principal) {
            Ok(Some(user)) => !user.role.is_read_only() && !user.lacks_permissions(),
            Ok(None) => true,
            Err(_) => self.is_open(),
        }
    }

    /// Returns whether the principal's account has this [tag](User::tags).
    pub fn has_tag(&self, principal: &Principal, tag: &str) -> bool {
        let account = self.account(principal).ok().flatten();
        account.is_some_and(|user| user.tags.iter().any(|own| own == tag))
    }

    /// Returns whether a tag lets the principal see the definitions and statistics of the virtual
    /// host with this prefix. As in RabbitMQ, it also needs a permission there, if only an empty one.
    pub fn may_inspect_host(&self, principal: &Principal, prefix: &str) -> bool {
        let tags = ["management", "policymaker", MONITORING_TAG];
        tags.iter().any(|tag| self.has_tag(principal, tag))
            && self.authorize_host(principal, prefix).is_ok()
    }

    /// Returns whether a regular expression gives some user `receive` in a virtual host.
    pub fn has_regex_readers(&self, host: Host<'_>) -> bool {
        self.hosts_with_regex_readers.contains(host.prefix())
    }

    /// Returns whether a check of the principal's rights may run a regular expression.
    pub fn has_regex_permissions(&self, principal: &Principal) -> bool {
        let account = self.account(principal).ok().flatten();
        account.is_some_and(|user| !user.regex_permissions.is_empty())
    }

    /// Returns the principal's rights on an address. Beside configured users, a guest has the
    /// default permissions.
    pub fn rights(&self, principal: &Principal, address: &str) -> Rights {
        match (self.account(principal), self.role(principal)) {
            (Ok(Some(user)), _) => user.rights(address),
            (Ok(None), Some(role)) => {
                let without_account = User {
                    role,
                    ..User::default()
                };
                without_account.rights(address)
            }
            _ => Rights::default(),
        }
    }

    /// Checks one right. The error says how to grant it.
    pub fn authorize(
        &self,
        principal: &Principal,
        right: Right,
        address: &str,
    ) -> Result<(), Error> {
        let has_right = match self.account(principal) {
            Ok(Some(user)) => user.has_right(right, address),
            _ => self.rights(principal, address).contains(right),
        };
        if has_right {
            return Ok(());
        }

        let account = self.account(principal)?;
        let failed_match =
            account.and_then(|user| user.regex_permissions.describe_failure(address, right));

        let name = principal.name();
        let right = right.name();
        let grant = format!(
            "an administrator can run: packhorse permission grant {}",
            shell_word(name)
        );
        let advice = match account {
            None => "log in as a user who has it".into(),
            Some(user) if user.role == Role::Viewer => "the role viewer is read-only".into(),
            Some(user) if user.role == Role::Monitor => {
                "the role monitor can only read the metrics and the status".into()
            }
            Some(user) if user.is_excluded_from(Host::of(address)) => EXCLUSION_ADVICE.into(),
            Some(_) if let Some(failure) = failed_match => failure,
            Some(_) if matches!(principal, Principal::External(_)) => {
                "an administrator can add it to a [[group]]".into()
            }
            // A narrower grant would take the default permissions away.
            Some(user) if user.has_default_permissions() && Host::of(address).is_default() => {
                format!("{grant} '#' {},{right}", user.rights(address))
            }
            Some(_) => format!("{grant} {} {right}", shell_word(address)),
        };

        Err(ErrorKind::Denied.error(format!(
            "user {name:?} lacks the {right} permission on {address:?}; {advice}"
        )))
    }

    /// Returns whether `name` has a segment `*`, `#` or `>`, and a regular expression for `right`
    /// matches it as it is written. The other checks read such a name as a pattern.
    ///
    /// This gives the right only on something that the caller knows to stand for no other name.
    pub fn matches_literally(&self, principal: &Principal, right: Right, name: &str) -> bool {
        let account = self.account(principal).ok().flatten();
        account.is_some_and(|user| user.matches_literally(right, name))
    }

    /// As [`Access::authorize`], for a name that stands only for itself, such as an exchange's.
    pub fn authorize_literal(
        &self,
        principal: &Principal,
        right: Right,
        name: &str,
    ) -> Result<(), Error> {
        match self.authorize(principal, right, name) {
            Err(_) if self.matches_literally(principal, right, name) => Ok(()),
            result => result,
        }
    }

    /// Checks that the principal may publish to the exchange `name`, or make `name` the destination
    /// of a binding.
    pub fn authorize_route(&self, principal: &Principal, name: &str) -> Result<(), Error> {
        let matches = |right| self.matches_literally(principal, right, name);
        match self.authorize_route_to_pattern(principal, name) {
            Err(_) if matches(Right::Send) || matches(Right::Route) => Ok(()),
            result => result,
        }
    }

    /// As [`Access::authorize_route`], for a name whose wildcards stand for other names.
    #[inline]
    pub fn authorize_route_to_pattern(
        &self,
        principal: &Principal,
        name: &str,
    ) -> Result<(), Error> {
        if self.is_granted(principal, Right::Send, name)
            || self.is_granted(principal, Right::Route, name)
        {
            return Ok(());
        }
        self.authorize_send(principal, name, || true)
    }

    /// Checks the right to send. A permission on `amq.default` suffices only for a queue.
    ///
    /// `is_no_queue` is called only if that permission is all that the principal has.
    pub fn authorize_send(
        &self,
        principal: &Principal,
        name: &str,
        is_no_queue: impl FnOnce() -> bool,
    ) -> Result<(), Error> {
        if self.is_granted(principal, Right::Send, name) {
            return Ok(());
        }

        self.authorize(principal, Right::Send, name)?;
        if is_no_queue() {
            return Err(ErrorKind::Denied.error(format!(
                "user {:?} lacks the send permission on {name:?}; its permission on amq.default only allows sending to queues",
                principal.name()
            )));
        }
        Ok(())
    }

    /// Returns whether the role or a permission that matches `name` gives the right.
    fn is_granted(&self, principal: &Principal, right: Right, name: &str) -> bool {
        match self.account(principal) {
            Ok(Some(user)) => user.is_granted(right, name),
            _ => self.rights(principal, name).contains(right),
        }
    }

    /// Checks that the principal has any right in the virtual host with this prefix.
    pub fn authorize_host(&self, principal: &Principal, prefix: &str) -> Result<(), Error> {
        let account = self.account(principal)?;
        if account.is_some_and(|user| user.is_excluded_from(Host::of(prefix))) {
            return Err(ErrorKind::Denied.error(format!(
                "access to vhost '{}' refused for user '{}'; {EXCLUSION_ADVICE}",
                Host::of(prefix).name(),
                principal.name()
            )));
        }

        let mut permissions = account
            .into_iter()
            .flat_map(|user| user.permissions.iter().flatten());
        let is_in_host = |pattern: &Pattern| FullName::parse(pattern.as_str()).is_in(prefix);
        let has_regex = |user: &User| {
            let mut in_host = user.regex_permissions.in_host(Host::of(prefix));
            in_host.next().is_some()
        };
        if !self.rights(principal, prefix).is_empty()
            || account.is_some_and(has_regex)
            || permissions.any(|(pattern, _)| is_in_host(pattern))
        {
            return Ok(());
        }

        let name = principal.name();
        let host = Host::of(prefix).name();
        let pattern = shell_word(&format!("{prefix}#"));
        let grant = format!(
            "packhorse permission grant {} {pattern} all",
            shell_word(name)
        );
        Err(ErrorKind::Denied.error(format!(
            "access to vhost '{host}' refused for user '{name}'; an administrator can run: {grant}"
        )))
    }

    /// Checks the sender that a message names: a user may name only itself, and a guest may name no
    /// user.
    pub fn check_user_id(&self, principal: &Principal, user_id: &[u8]) -> Result<(), Error> {
        // An external user may leave out its provider's prefix, unless the rest names somebody
        // else.
        if let Principal::External(user) = principal
            && user_id == user.name_at_provider().as_bytes()
            && !self.is_reserved_name(user_id)
        {
            return Ok(());
        }

        let rule = if let Some(name) = principal.user()
            && !user_id.is_empty()
            && user_id != name.as_bytes()
        {
            format!("must be absent or the authenticated user {name:?}")
        } else if matches!(principal, Principal::Guest(_)) && self.is_reserved_name(user_id) {
            "must not name a user without that user's login".into()
        } else {
            return Ok(());
        };

        let shown = String::from_utf8_lossy(&user_id[..user_id.len().min(64)]);
        Err(ErrorKind::Denied.error(format!("the user-id of a message {rule}, got {shown:?}")))
    }

    /// Returns whether `user_id` names an account, or has the prefix of a configured identity
    /// provider.
    fn is_reserved_name(&self, user_id: &[u8]) -> bool {
        let Ok(name) = str::from_utf8(user_id) else {
            return false;
        };
        if self.user(name).is_some() {
            return true;
        }

        let provider = name
            .split_once(':')
            .and_then(|(prefix, _)| Provider::by_name(prefix));
        provider.is_some_and(|provider| self.policy.providers.contains(&provider))
    }

    /// Counts one more resource for the principal. Fails at the user's limit.
    pub fn acquire(&self, principal: &Principal, resource: Resource) -> Result<Permit, Error> {
        // Only stored accounts have counters and limits.
        let Some(user) = self.account(principal)? else {
            return Ok(Permit(None));
        };
        let Some(usage) = self.usage.get(principal.name()) else {
            return Ok(Permit(None));
        };

        let (what, limit) = match resource {
            Resource::Connection => ("connections", user.limits.connections),
            Resource::Link => ("links", user.limits.links),
            Resource::Channel => ("channels", user.limits.channels),
        };
        let limit = limit.unwrap_or(u32::MAX);

        let increment = |count: u32| if count < limit { Some(count + 1) } else { None };
        usage[resource as usize]
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, increment)
            .map_err(|count| limit_reached(principal.name(), what, count, limit))?;
        Ok(Permit(Some((usage.clone(), resource))))
    }

    /// Checks that a user who has created `count` existing queues may create another.
    pub fn check_queue_limit(&self, name: &str, count: u32) -> Result<(), Error> {
        match self.user(name).and_then(|user| user.limits.queues) {
            Some(limit) if count >= limit => Err(limit_reached(name, "queues", count, limit)),
            _ => Ok(()),
        }
    }
}

fn limit_reached(name: &str, what: &str, count: u32, limit: u32) -> Error {
    ErrorKind::Limit.error(format!(
        "user {name:?} has {count} {what} and max_{what} is {limit}; an administrator can run: packhorse user set {} \
         --max-{what} N",
        shell_word(name)
    ))
}
