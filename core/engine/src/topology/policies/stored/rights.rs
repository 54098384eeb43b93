//! Who may read and change policies.
//!
//! Besides administrators, a *policymaker* may: a user with that tag, in the virtual hosts where it
//! has any right. Its policy must do nothing that it could not do itself, so it needs its rights on
//! every name that the pattern can match, including names that do not exist yet.

use super::policy::{Matcher, StoredPolicy, Subject};
use super::restriction::Restriction;
use super::{keys, literal_start};
use crate::command::PolicyId;
use crate::context::Context;
use crate::error::{Error, ErrorKind};
use crate::mail::Principal;
use crate::topology::Topology;
use crate::topology::dead_letter_routes::StoredUser;
use crate::topology::policies::templates::Template;
use packhorse_access::{Access, Right, Role};
use packhorse_model::{Host, Pattern, QueueId, QueueName, QueueType, host_prefix};

const POLICYMAKER: &str = "policymaker";

fn is_policymaker(access: &Access, user: &Principal, prefix: &str) -> bool {
    match access.role(user) {
        Some(Role::Admin) => true,
        Some(Role::User) => {
            access.has_tag(user, POLICYMAKER) && access.authorize_host(user, prefix).is_ok()
        }
        _ => false,
    }
}

pub(super) fn may_read(access: &Access, user: &Principal, prefix: &str) -> bool {
    matches!(access.role(user), Some(Role::Admin | Role::Viewer))
        || access.may_inspect_host(user, prefix)
}

fn not_a_policymaker(user: &Principal, action: &str, vhost: &str) -> Error {
    let text = format!(
        "user {:?} may not {action} the policies of vhost {vhost:?}; that needs the role admin, or the tag \
         {POLICYMAKER} and a permission in that host",
        user.name()
    );
    Error::new(ErrorKind::Unauthorized, text)
}

pub(super) fn authorize_reading(cx: &Context, user: &Principal, vhost: &str) -> Result<(), Error> {
    if may_read(&cx.access, user, &host_prefix(vhost)) {
        return Ok(());
    }
    Err(not_a_policymaker(user, "read", vhost))
}

/// Checks that a user may change any policies of this sort in this virtual host.
pub(super) fn authorize_policymaker(
    cx: &Context,
    user: &Principal,
    id: &PolicyId,
) -> Result<(), Error> {
    if id.is_operator && cx.access.role(user) != Some(Role::Admin) {
        let text = "changing an operator policy needs the role admin";
        return Err(Error::new(ErrorKind::Unauthorized, text));
    }
    if !is_policymaker(&cx.access, user, &host_prefix(&id.vhost)) {
        return Err(not_a_policymaker(user, "change", &id.vhost));
    }
    Ok(())
}

/// Returns a wildcard pattern that covers every name that a policy can match.
fn scope_of(policy: &StoredPolicy) -> String {
    match &policy.matcher {
        Matcher::Wildcards(pattern) => pattern.to_string(),
        Matcher::Regex(regex) => match literal_start::of_regex(regex.as_str()).rsplit_once('.') {
            Some((segments, _)) => format!("{}{segments}.*.#", policy.prefix),
            None => format!("{}#", policy.prefix),
        },
    }
}

/// Checks a right on all the names that `scope` stands for.
fn authorize_all(
    cx: &Context,
    user: &Principal,
    right: Right,
    scope: &str,
    policy: &StoredPolicy,
) -> Result<(), Error> {
    cx.authorize(user, right, scope).map_err(|error| Error {
        text: format!("{} can affect all of {scope:?}: {}", policy.id, error.text),
        ..error
    })
}

/// Returns whether one of the user's regular expressions gives a right on all that a policy's
/// expression matches. That is known if the two are the same, or if the user's matches every name
/// with the literal start of the policy's.
fn is_covered_by_regex(
    access: &Access,
    user: &Principal,
    right: Right,
    policy: &StoredPolicy,
) -> bool {
    let (Matcher::Regex(regex), Ok(Some(account))) = (&policy.matcher, access.account(user)) else {
        return false;
    };

    let start = literal_start::of_regex(regex.as_str());
    let mut granted = account
        .regex_permissions()
        .in_host(Host::of(&policy.prefix));
    account.has_own_permissions()
        && granted.any(|permission| {
            permission.rights.contains(right)
                && (permission.regex == regex
                    || permission.regex.matches_all_with_prefix(&start) == Ok(true))
        })
}

/// Checks a right on every name that a policy can match.
fn authorize_matches(
    cx: &Context,
    user: &Principal,
    right: Right,
    policy: &StoredPolicy,
) -> Result<(), Error> {
    if is_covered_by_regex(&cx.access, user, right, policy) {
        return Ok(());
    }
    authorize_all(cx, user, right, &scope_of(policy), policy)
}

/// Checks the rights for deleting or replacing a policy.
///
/// Any policy decides what becomes of the messages that it matches, if only by outranking another.
pub(super) fn authorize_removal(
    cx: &Context,
    user: &Principal,
    policy: &StoredPolicy,
) -> Result<(), Error> {
    authorize_matches(cx, user, Right::Receive, policy)
}

/// Returns the name or pattern of the queues that one of a policy's targets stands for.
fn names_of_target(policy: &StoredPolicy, target: &str) -> String {
    let host = Host::of(&policy.prefix);
    let scope = scope_of(policy);
    match Template::parse(target).map(|template| template.target_of(&scope)) {
        None => host.qualify(target),
        Some(pattern) if Pattern::new(&pattern).is_ok() => pattern,
        // The template has put a wildcard inside a segment.
        Some(_) => host.qualify("#"),
    }
}

/// Fails if `policy` is an operator policy with a limit that dead-letter queues ignore.
fn check_no_operator_limit(policy: &StoredPolicy, target: &str) -> Result<(), Error> {
    if !policy.id.is_operator {
        return Ok(());
    }

    for limit in [
        "max_messages",
        "max_ttl_ms",
        "max_deliveries",
        keys::EXPIRES,
    ] {
        if policy.setting(limit).is_some() || policy.argument(limit).is_some() {
            let text = format!(
                "as a dead-letter or expiry queue, {target:?} would ignore {limit} of {}; naming it needs the role admin",
                policy.id
            );
            return Err(Error::new(ErrorKind::Unauthorized, text));
        }
    }
    Ok(())
}

/// Checks the rights for all that a new policy does.
pub(super) fn authorize_effects(
    cx: &Context,
    user: &Principal,
    policy: &StoredPolicy,
) -> Result<(), Error> {
    let host = Host::of(&policy.prefix);
    let need = |right, names: &str| authorize_all(cx, user, right, names, policy);
    authorize_matches(cx, user, Right::Receive, policy)?;

    if policy.argument(keys::EXPIRES).is_some() || policy.setting("auto_delete") == Some("true") {
        authorize_matches(cx, user, Right::Delete, policy)?;
    }

    // A size limit erases retained messages.
    if policy.has_size_limit() {
        authorize_matches(cx, user, Right::Manage, policy).map_err(|error| Error {
            text: format!("retain_bytes erases retained messages, and {}", error.text),
            ..error
        })?;
    }

    for target in &policy.targets {
        let names = names_of_target(policy, target);
        need(Right::Send, &names)?;
        need(Right::Create, &names)?;
    }

    if let Some(alternate) = policy.argument(keys::ALTERNATE_EXCHANGE)
        && policy.is_for(Subject::Exchange)
    {
        cx.authorize_route(user, &host.qualify(alternate))?;
    }

    match policy.argument(keys::DEAD_LETTER_EXCHANGE) {
        // The default exchange takes the routing key as the name of a queue.
        Some("") => {
            let key = policy.argument(keys::DEAD_LETTER_ROUTING_KEY);
            need(Right::Send, &host.qualify(key.unwrap_or("#")))
        }
        Some(exchange) => cx.authorize_route(user, &host.qualify(exchange)),
        None => Ok(()),
    }
}

impl Topology {
    /// Checks the rights for switching off the settings that a new policy's targets would lose.
    pub(super) fn authorize_target_roles(
        &self,
        cx: &Context,
        user: &Principal,
        policy: &StoredPolicy,
    ) -> Result<(), Error> {
        if cx.access.role(user) == Some(Role::Admin) {
            return Ok(());
        }

        for target in &policy.targets {
            if Template::parse(target).is_some() {
                // A template also names queues that do not exist yet.
                for other in self.policies.stored.table.in_host_of(&policy.prefix) {
                    check_no_operator_limit(other, target)?;
                }
                authorize_all(
                    cx,
                    user,
                    Right::Receive,
                    &names_of_target(policy, target),
                    policy,
                )?;
            } else if let Ok(name) = QueueName::new(&names_of_target(policy, target)) {
                self.authorize_dead_letter_role(cx, user, &name)?;
            }
        }
        Ok(())
    }

    /// Fails if a queue would escape an operator policy by becoming a dead-letter queue.
    pub(in crate::topology) fn check_operator_limits(&self, name: &str) -> Result<(), Error> {
        // The queue may be declared later, or again with another type.
        for queue_type in [QueueType::Classic, QueueType::Quorum] {
            let (selection, _) = self.policies.stored.select(
                name,
                Subject::Queue(queue_type),
                Restriction::default(),
                None,
            );
            if let Some(policy) = selection.operator() {
                check_no_operator_limit(policy, name)?;
            }
        }
        Ok(())
    }

    /// Returns a queue's ordinary policy with its author, if a policymaker has set it.
    fn author_of(&self, queue: QueueId) -> Option<(&StoredPolicy, &StoredUser)> {
        let policy = self.policies.stored.queues.get(&queue)?.ordinary()?;
        Some((policy, policy.author.as_ref()?))
    }

    /// Returns the policymaker whose rights decide whether a queue's letters may go to `target`. One
    /// who can reach neither end gains nothing from the route, and had the rights when it was set.
    fn active_author(&self, access: &Access, source: QueueId, target: &str) -> Option<Principal> {
        let (policy, author) = self.author_of(source)?;
        author
            .active_in(access, Host::of(&policy.prefix))
            .or_else(|| author.active_in(access, Host::of(target)))
    }

    /// Returns whether the author of a queue's policy could receive the queue's messages itself.
    fn may_author_receive(&self, access: &Access, author: &Principal, source: QueueId) -> bool {
        let Some(queue) = self.directory.by_id(source) else {
            return false;
        };

        self.allows(access, author, Right::Receive, self.scope_of(queue))
    }

    /// Returns whether the policymaker behind a queue's dead-letter route still has the rights for
    /// it. The route may combine the policy's routing key with the queue's own exchange.
    pub(in crate::topology) fn may_policy_route(
        &self,
        access: &Access,
        queue: &str,
        exchange: &str,
        key: Option<&str>,
    ) -> bool {
        let Some(source) = self.directory.by_name(queue) else {
            return true;
        };
        let host = Host::of(queue);
        let target = match exchange {
            "" => host.qualify(key.unwrap_or("#")),
            _ => host.qualify(exchange),
        };
        let Some(author) = self.active_author(access, source.id, &target) else {
            return true;
        };

        let may_send = if exchange.is_empty() && key.is_none() {
            // This `#` stands for all queues, even if one has that name.
            self.forwarding
                .allows(access, &author, Right::Send, &target)
        } else if exchange.is_empty() {
            self.may_send_to_queue(access, &author, &target)
        } else {
            access.authorize_route(&author, &target).is_ok()
        };
        may_send && self.may_author_receive(access, &author, source.id)
    }

    /// Returns whether a user may send to a queue, and to its address if it is an anycast queue.
    fn may_send_to_queue(&self, access: &Access, user: &Principal, queue: &str) -> bool {
        self.allows(access, user, Right::Send, self.queue_scope(queue))
    }

    /// As [`Topology::may_policy_route`], for the queue that the setting `dead_letter` or `expiry`
    /// names.
    pub(in crate::topology) fn may_policy_send(
        &self,
        access: &Access,
        source: QueueId,
        setting: &str,
        target: &str,
    ) -> bool {
        let Some((policy, _)) = self.author_of(source) else {
            return true;
        };
        if policy.settings.get(setting).is_none() {
            return true;
        }

        self.active_author(access, source, target)
            .is_none_or(|author| {
                self.may_send_to_queue(access, &author, target)
                    && self.may_author_receive(access, &author, source)
            })
    }
}
