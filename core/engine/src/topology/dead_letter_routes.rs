//! Where the dead letters of an AMQP 0-9-1 queue go, and whose permissions allow that.
//!
//! A queue's dead-letter route is allowed while any user who has declared the queue may send there.
//! For a declarer who has been removed, the last known rights apply. Removing a user therefore
//! neither blocks that user's queues nor lets them route to more destinations. A user without any
//! permission in the queue's virtual host counts as removed, because provisioning tools delete the
//! permissions first.

use super::forwarding::Rules;
use super::{Search, Topology};
use crate::context::Context;
use crate::mail::{AgentMail, Principal, REGISTRY};
use packhorse_access::{Access, Right, Role};
use packhorse_catalog::{Command, Decision, DeclaredQueue, Kind, Mode};
use packhorse_lane::wire::Wire;
use packhorse_lane::{wire_enum, wire_struct};
use packhorse_model::{FullName, Host, Pattern, QueueId, QueueType};

/// Maximum declarers per queue. A further user displaces the earliest one.
const MAX_DECLARERS: usize = 8;
/// Maximum patterns that are kept of one user's permissions.
const MAX_PATTERNS: usize = 64;

wire_struct! {
    /// A reference to a user in stored data. It does not match a later user with the same name.
    pub struct StoredUser {
        /// See [`Principal::for_other_node`].
        pub(crate) login: String,
        /// `None` for a user of an identity provider, and in data of earlier releases.
        pub(crate) id: Option<u32>,
    }
}

impl StoredUser {
    /// Returns `None` for a guest and for the broker itself.
    pub fn of(user: &Principal) -> Option<StoredUser> {
        let id = if let Principal::User { id, .. } = user {
            Some(*id)
        } else {
            None
        };
        Some(StoredUser {
            login: user.for_other_node()?,
            id,
        })
    }

    /// Returns whether the user is known to be one of the broker's own.
    pub fn is_local(&self) -> bool {
        self.id.is_some()
    }

    /// Returns the user, unless it was removed.
    pub fn principal(&self, access: &Access) -> Option<Principal> {
        match access.principal_from_node(&self.login)? {
            Principal::User { id, .. } if self.id.is_some_and(|stored| stored != id) => None,
            user => Some(user),
        }
    }

    /// Returns the user, unless it was removed or has no permission left in `host`.
    pub(super) fn active_in(&self, access: &Access, host: Host<'_>) -> Option<Principal> {
        self.principal(access)
            .filter(|user| access.authorize_host(user, host.prefix()).is_ok())
    }
}

wire_struct! {
    /// A user who has declared a queue with a dead-letter exchange, and had the rights for that
    /// route.
    pub struct Declarer {
        user: StoredUser,
        /// The patterns of the queues that the user may send to, stored for use after the user is
        /// removed. Only kept for [`DeadLetterRoute::ByRoutingKey`].
        targets: Vec<Pattern>,
    }
}

impl Declarer {
    fn new(
        access: &Access,
        user: &Principal,
        queue: &str,
        declared: &DeclaredQueue,
    ) -> Option<Declarer> {
        // With the default exchange and no fixed key, each letter's own routing key names its
        // queue.
        let is_by_routing_key = declared.dead_letter_route()? == ("", None);
        let targets = if is_by_routing_key {
            send_patterns(access, user, Host::of(queue))
        } else {
            Vec::new()
        };
        Some(Declarer {
            user: StoredUser::of(user)?,
            targets,
        })
    }

    /// As [`Declarer::may_send_to`], for a name that only looks like a pattern.
    pub fn may_send_literally(&self, access: &Access, topology: &Topology, queue: &str) -> bool {
        let rules = topology.forwarding();
        let user = self.user.active_in(access, Host::of(queue));
        user.is_some_and(|user| rules.allows_literally(access, &user, Right::Send, queue))
    }

    /// Returns whether the user may send dead letters to a queue that their routing key names.
    pub fn may_send_to(&self, access: &Access, queue: &str) -> bool {
        let host = Host::of(queue);
        match self.user.active_in(access, host) {
            Some(user) => access.rights(&user, queue).contains(Right::Send),
            None => self
                .targets
                .iter()
                .any(|pattern| Host::of(pattern.as_str()) == host && pattern.covers(queue)),
        }
    }
}

wire_struct! {
    /// The users whose permissions authorize the dead-letter route of one queue.
    pub(super) struct Declarers {
        all: Vec<Declarer>,
        /// The declarers who lacked the right for the route at the last check. This decides for a
        /// declarer who has since been removed.
        revoked: Vec<StoredUser>,
    }
}

impl Declarers {
    /// Returns whether `user` has lost the right to send to the queue's dead-letter exchange or
    /// fixed target queue. A route by routing key is never revoked, because it is checked per
    /// letter.
    fn is_revoked(
        &self,
        access: &Access,
        rules: &Rules,
        user: &StoredUser,
        queue: &str,
        declared: &DeclaredQueue,
    ) -> bool {
        let host = Host::of(queue);
        let Some(principal) = user.active_in(access, host) else {
            return self.revoked.contains(user);
        };

        // The default exchange has the empty name, and takes the routing key as a queue's name.
        match declared.dead_letter_route() {
            None | Some(("", None)) => false,
            Some(("", Some(target))) => {
                let target = host.qualify(target);
                !rules.allows(access, &principal, Right::Send, &target)
                    && !rules.allows_literally(access, &principal, Right::Send, &target)
            }
            Some((exchange, _)) => access
                .authorize_route(&principal, &host.qualify(exchange))
                .is_err(),
        }
    }

    /// Returns a copy with the present rights of the users who still exist.
    fn with_rights(
        &self,
        access: &Access,
        rules: &Rules,
        queue: &str,
        declared: &DeclaredQueue,
    ) -> Declarers {
        let mut all = self.all.clone();
        let mut revoked = Vec::new();

        for declarer in &mut all {
            if let Some(user) = declarer.user.active_in(access, Host::of(queue))
                && let Some(present) = Declarer::new(access, &user, queue, declared)
            {
                declarer.targets = present.targets;
            }
            if self.is_revoked(access, rules, &declarer.user, queue, declared) {
                revoked.push(declarer.user.clone());
            }
        }
        Declarers { all, revoked }
    }
}

/// Returns the patterns on which a user may send in a virtual host.
fn send_patterns(access: &Access, user: &Principal, host: Host<'_>) -> Vec<Pattern> {
    let Ok(Some(account)) = access.account(user) else {
        return Vec::new();
    };
    if account.is_excluded_from(host) {
        return Vec::new();
    }
    if account.role == Role::Admin {
        return Vec::from_iter(Pattern::new(&host.qualify("#")));
    }

    let mut patterns = Vec::new();
    for (pattern, rights) in account.effective_permissions() {
        let granted = FullName::parse(pattern.as_str());
        if rights.contains(Right::Send) && granted.host() == host {
            // A right on the default exchange allows sending to every queue of the host.
            if granted.local() == "amq.default" {
                return Vec::from_iter(Pattern::new(&host.qualify("#")));
            }
            patterns.push(pattern);
        }
    }

    patterns.truncate(MAX_PATTERNS);
    patterns
}

/// Decodes the declarers, which follow the declaration in a queue's record. A record of an earlier
/// release has none, and then the queue's creator is the only declarer.
pub(super) fn read_declarers(declared: &DeclaredQueue, mut rest: &[u8]) -> Declarers {
    let mut all = Vec::<Declarer>::get(&mut rest).unwrap_or_default();
    let revoked = Vec::<StoredUser>::get(&mut rest).unwrap_or_default();

    if all.is_empty()
        && let Some(login) = declared.creator.clone()
    {
        all.push(Declarer {
            user: StoredUser { login, id: None },
            targets: Vec::new(),
        });
    }
    Declarers { all, revoked }
}

wire_enum! {
    /// Where a dead letter goes. Names are those within the virtual host of its queue.
    pub enum DeadLetterRoute {
        /// This node does not know the queue's declaration or its present policies yet.
        0 => Unknown,
        /// The queue has no dead-letter exchange.
        1 => Discard,
        /// The users who declared the queue have lost the right to send there.
        2 => Denied,
        /// To this exchange. `key` replaces the letter's own routing keys if it is set.
        3 => Exchange { exchange: String, key: Option<String> },
        /// To the queues that the letter's own routing keys name, if one of these users may send
        /// there.
        4 => ByRoutingKey(declarers: Vec<Declarer>),
    }
}

wire_struct! {
    /// The routing information that is stored with a dead letter until its exchange has routed it.
    pub struct DeadLetterMark {
        /// The generation of the letter's virtual host, which keeps the letter out of a later host
        /// with the same name.
        pub host_generation: u64,
        /// Where the letter goes.
        pub route: DeadLetterRoute,
        /// The letter comes from an exclusive queue, so other users must not read it.
        pub is_exclusive: bool,
    }
}

impl Topology {
    /// Returns the route of a message that is dead-lettered from `queue` now.
    pub fn dead_letter_route(&self, access: &Access, queue: &str) -> DeadLetterRoute {
        let own = self.exchanges.queues().get(queue);
        let Some(declared) = self.queue_in_force(queue) else {
            return DeadLetterRoute::Unknown;
        };
        let Some((exchange, key)) = declared.dead_letter_route() else {
            return match own {
                Some(_) if !self.has_provisional_policies() => DeadLetterRoute::Discard,
                _ => DeadLetterRoute::Unknown,
            };
        };
        let allowed = DeadLetterRoute::Exchange {
            exchange: exchange.into(),
            key: key.map(Into::into),
        };

        let own_route = own.and_then(DeclaredQueue::dead_letter_route);
        if own_route != Some((exchange, key))
            && !self.may_policy_route(access, queue, exchange, key)
        {
            return DeadLetterRoute::Denied;
        }
        if own_route.is_none() {
            // A publisher chooses the routing key, so a policy must not let it name any queue.
            return match self.creator_as_declarer(queue, declared) {
                Some(creator) if (exchange, key) == ("", None) => {
                    DeadLetterRoute::ByRoutingKey(vec![creator])
                }
                _ => allowed,
            };
        }

        // A queue that the broker itself or a guest has declared has no declarers, so there are no
        // rights to check.
        let declarers = &self.exchanges.declarers()[queue];
        if declarers.all.is_empty() {
            return allowed;
        }

        let is_default_exchange = exchange.is_empty();
        if is_default_exchange && key.is_none() {
            return DeadLetterRoute::ByRoutingKey(declarers.all.clone());
        }
        if declarers.all.iter().all(|declarer| {
            declarers.is_revoked(access, &self.forwarding, &declarer.user, queue, declared)
        }) {
            return DeadLetterRoute::Denied;
        }
        allowed
    }

    fn creator_as_declarer(&self, queue: &str, declared: &DeclaredQueue) -> Option<Declarer> {
        let login = match &declared.creator {
            Some(login) => login.clone(),
            None => self
                .creators
                .of(self.directory.by_name(queue)?.id)?
                .to_string(),
        };
        Some(Declarer {
            user: StoredUser { login, id: None },
            targets: Vec::new(),
        })
    }

    /// Returns whether an argument or a policy gives a queue RabbitMQ's `delivery-limit`. Only such
    /// a limit has all of its effects in RabbitMQ, which can cost messages.
    pub fn has_rabbitmq_delivery_limit(&self, queue: &str) -> bool {
        let declared = self.queue_in_force(queue);
        let limit = declared.and_then(|declared| declared.effective("x-delivery-limit"));
        limit.is_some_and(|limit| !limit.starts_with('-'))
    }

    pub(crate) fn is_quorum_queue(&self, id: QueueId) -> bool {
        self.policy(id)
            .is_some_and(|policy| policy.queue_type == Some(QueueType::Quorum))
    }

    /// Returns whether the dead-letter exchange of `queue` could route a message to a quorum queue,
    /// assuming that any header binding matches. `own_keys` returns the message's routing keys, or
    /// `None` if they are unknown, in which case any queue counts as reachable.
    pub(crate) fn may_dead_letter_to_quorum_queue<'a>(
        &'a self,
        queue: &str,
        own_keys: impl FnOnce() -> Option<Vec<&'a str>>,
    ) -> bool {
        let declared = self.queue_in_force(queue);
        let Some((exchange, key)) = declared.and_then(DeclaredQueue::dead_letter_route) else {
            return false;
        };
        let Some(keys) = key.map(|key| vec![key]).or_else(own_keys) else {
            return true;
        };

        let host = Host::of(queue);
        let is_quorum = |name: &str| {
            let target = self.directory.by_name(name);
            target.is_some_and(|target| self.is_quorum_queue(target.id))
        };
        let is_default_exchange = exchange.is_empty();
        if is_default_exchange {
            return keys.iter().any(|key| is_quorum(&host.qualify(key)));
        }

        let mut is_reached = false;
        let exchange = host.qualify(exchange);
        self.exchanges
            .route(&exchange, &keys, None, &mut Search::default(), |name| {
                is_reached |= is_quorum(name)
            });
        is_reached
    }

    /// Updates the stored copy of each declarer's rights, which applies once that user is removed.
    /// Does nothing on shards other than the registry.
    pub fn record_rights_of_declarers(&mut self, cx: &mut Context) {
        // A node that is not current may have outdated users.
        if cx.shard() != REGISTRY || !cx.is_current() {
            return;
        }

        let mut command = Command::new();
        for name in self.exchanges.declarers().keys() {
            if let Some(record) = cx.catalog.state().get(Kind::DeclaredQueue, name)
                && let Some(present) =
                    with_present_rights(&cx.access, &self.forwarding, name, &record.value)
            {
                command = command
                    .if_value(Kind::DeclaredQueue, name, record.value.clone())
                    .put(Kind::DeclaredQueue, name, present);
            }
        }

        if command.operations.is_empty() {
            return;
        }
        if cx.mode() == Mode::Single {
            return self.change_routes(cx, &command);
        }
        cx.register_then(command, |cx, decision| {
            if let Decision::Rejected(_) = decision {
                cx.outbox.post(AgentMail::RecordRights.into());
            }
        });
    }
}

/// Returns the catalog's value for the declaration of a new queue. `user` must have the rights for
/// its dead-letter route.
pub fn new_declaration(
    access: &Access,
    user: &Principal,
    name: &str,
    new: &DeclaredQueue,
) -> Vec<u8> {
    let declared = DeclaredQueue {
        creator: user.for_other_node(),
        ..new.clone()
    };
    let declarers = Vec::from_iter(Declarer::new(access, user, name, new));
    (declared, declarers).encode()
}

/// Returns the value of a queue's declaration with `user` among its declarers, unless that changes
/// nothing. The caller must have checked the user's rights for the dead-letter route.
pub fn with_declarer(
    access: &Access,
    user: &Principal,
    name: &str,
    mut value: &[u8],
) -> Option<Vec<u8>> {
    let declared = DeclaredQueue::get(&mut value).ok()?;
    let new = Declarer::new(access, user, name, &declared)?;
    let mut declarers = read_declarers(&declared, value);
    // A route without declarers is allowed without any check, and stays so.
    if declarers.all.is_empty() || declarers.all.contains(&new) {
        return None;
    }

    declarers.all.retain(|old| old.user.login != new.user.login);
    if declarers.all.len() >= MAX_DECLARERS {
        declarers.all.remove(0);
    }
    declarers.all.push(new);
    Some((declared, declarers).encode())
}

/// Returns the value of a queue's declaration with its declarers' present rights, if they differ.
fn with_present_rights(
    access: &Access,
    rules: &Rules,
    name: &str,
    mut value: &[u8],
) -> Option<Vec<u8>> {
    let declared = DeclaredQueue::get(&mut value).ok()?;
    let stored = read_declarers(&declared, value);
    let present = stored.with_rights(access, rules, name, &declared);
    if present == stored {
        return None;
    }
    Some((declared, present).encode())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_without_declarers_rests_on_its_creator() {
        let declared = DeclaredQueue {
            creator: Some("ann".into()),
            ..DeclaredQueue::default()
        };
        let creator = Declarer {
            user: StoredUser {
                login: "ann".into(),
                id: None,
            },
            targets: Vec::new(),
        };
        assert_eq!(read_declarers(&declared, &[]).all, [creator]);
    }
}
