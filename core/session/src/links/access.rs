//! Permissions and per-user limits. A link is checked when it opens, and again whenever the users
//! or its queue's address change.

use super::{Addresses, Broker, Event, Producer, TxnWork, XaMode};
use packhorse_access::{Access, Permit, Resource, Right};
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::mail::{Answer, LinkRef, Principal};
use packhorse_model::{Address, ConnectionId, QueueName};
use packhorse_txn::Cause;
use std::sync::Arc;

/// The right that a user's link depends on.
#[derive(Debug)]
pub(super) struct Grant {
    pub(super) user: Principal,
    right: Right,
    /// `None` for a producer without an address, whose messages are checked one by one.
    queue: Option<Address>,
    /// See [`Broker::tie_to_exchange`].
    exchange: Option<String>,
    _permit: Permit,
}

impl TxnWork {
    /// Marks the connection's local transactions rollback-only if they have used a right that its
    /// `renewed` login lacks.
    pub(crate) fn reauthorize(&self, broker: &mut Broker<'_>, renewed: &Principal) {
        for handle in self.active() {
            let Some((txn, _)) = self.get(handle) else {
                continue;
            };

            broker.reauthorize_dependencies(txn, renewed);
            if broker
                .branches()
                .has_used_lost_right(txn, &self.user, renewed)
            {
                self.fail_txn(broker, handle, Cause::OperationFailed);
            }
        }
    }

    /// Binds the connection to its user, and counts it against the user's limit until it is closed.
    pub(crate) fn admit(
        &mut self,
        broker: &Broker<'_>,
        user: &Principal,
        xa_mode: XaMode,
    ) -> Result<(), Error> {
        self.xa_mode = xa_mode;
        self.user = user.clone();
        if self.permit.is_none() {
            self.permit = Some(broker.cx.access.acquire(user, Resource::Connection)?);
        }
        Ok(())
    }
}

/// Fails if `host` names a virtual host other than `/`. A lane tunnel cannot enter one, and its
/// bridge would otherwise end up in `/` without noticing.
pub fn check_no_virtual_host(broker: &Broker<'_>, host: Option<&str>) -> Result<(), Error> {
    let prefix = packhorse_model::host_prefix(host.unwrap_or("/"));
    if prefix.is_empty() || !broker.topology.hosts().by_prefix().contains_key(&prefix) {
        return Ok(());
    }

    let text = format!(
        "a bridge cannot enter a virtual host; connect to /, and use names such as \"{prefix}orders\""
    );
    Err(Error::new(ErrorKind::NotImplemented, text))
}

impl Producer {
    /// Makes the rights of a renewed login apply to the producer's further messages.
    pub fn set_user(&mut self, user: &Principal) {
        self.user = user.clone();
    }
}

impl Addresses<'_> {
    /// Checks a user's right on a destination. A temporary destination that the user may use needs
    /// no further right.
    pub(super) fn authorize(
        &self,
        user: &Principal,
        right: Right,
        queue: &QueueName,
    ) -> Result<(), Error> {
        self.check_known_right(user, right, queue)
            .map_err(|denial| self.cx.denied(denial))
    }

    /// As [`Addresses::authorize`], for a destination that is known to be a queue or a topic.
    pub(super) fn authorize_address(
        &self,
        user: &Principal,
        right: Right,
        address: &Address,
    ) -> Result<(), Error> {
        self.check_address_right(user, right, address)
            .map_err(|denial| self.cx.denied(denial))
    }

    fn check_address_right(
        &self,
        user: &Principal,
        right: Right,
        address: &Address,
    ) -> Result<(), packhorse_access::Error> {
        let result = self.check_known_right(user, right, address.name());
        if result.is_err()
            && let Address::Queue(name) = address
            && self.topology.allows_declared(
                &self.cx.access,
                user,
                right,
                self.topology.queue_scope(name.as_str()),
            )
        {
            return Ok(());
        }
        result
    }

    pub(super) fn check_known_right(
        &self,
        user: &Principal,
        right: Right,
        queue: &QueueName,
    ) -> Result<(), packhorse_access::Error> {
        if self.cx.may_use_temporary(user, queue) {
            return Ok(());
        }

        if right == Right::Send {
            let is_topic = || {
                self.topology
                    .directory()
                    .by_address(&Address::Topic(queue.clone()))
                    .is_some()
            };
            self.cx
                .access
                .authorize_send(user, queue.as_str(), is_topic)?;
        } else {
            self.cx.access.authorize(user, right, queue.as_str())?;
        }

        self.topology.forwarding().authorize_on_address(
            &self.cx.access,
            user,
            right,
            queue.as_str(),
        )
    }
}

impl Broker<'_> {
    pub(crate) fn access(&self) -> &Access {
        &self.cx.access
    }

    /// Fails if the login is no longer valid. The front end must then close the connection.
    pub(crate) fn check_login(&self, user: &Principal) -> Result<(), Error> {
        if let Some(closure) = self.cx.cluster.closure()
            && *user != Principal::System
        {
            return Err(Error::new(ErrorKind::NotJoined, closure.refusal().detail));
        }
        self.cx.access.account(user)?;
        Ok(())
    }

    /// Returns whether the user of a connection must wait until this node is current.
    #[inline]
    pub fn is_paused(&self, txns: &TxnWork) -> bool {
        self.cx.is_user_paused(&txns.user)
    }

    /// Lets the consumers of stored users withdraw or renew their credit, after the node has ceased
    /// to be current or has become so.
    pub fn follow_pause(&mut self, mut deliver: impl FnMut(&mut Self, ConnectionId, Event)) {
        let mut consumers = Vec::new();
        for (link, grant) in self.links.grants.iter() {
            if matches!(grant.right, Right::Receive | Right::Browse)
                && matches!(grant.user, Principal::User { .. })
            {
                consumers.push(*link);
            }
        }

        for link in consumers {
            deliver(
                self,
                link.connection,
                Event::Link(link, Answer::PauseChanged),
            );
        }
    }

    /// Authorizes a link, counts it against its user's limit, and records the right for later
    /// checks. A guest's links are not recorded, because a guest that loses access loses its whole
    /// connection.
    pub(super) fn admit_link(
        &mut self,
        link: LinkRef,
        user: Principal,
        right: Right,
        queue: Option<Address>,
        exchange: Option<String>,
    ) -> Result<(), Error> {
        if user.user().is_none() || self.links.grants.contains_key(&link) {
            return Ok(());
        }

        if let Some(queue) = &queue {
            self.addresses().authorize_address(&user, right, queue)?;
        }
        if let Some(exchange) = &exchange {
            self.cx
                .authorize_exchange(&user, Right::Receive, exchange)?;
        }

        let _permit = self.cx.access.acquire(&user, Resource::Link)?;
        let grant = Grant {
            user,
            right,
            queue,
            exchange,
            _permit,
        };
        self.links.grants.insert(link, grant);
        Ok(())
    }

    /// Gives the links of the connection `origin` the rights of its renewed login, and ends those
    /// that have lost their right.
    pub(crate) fn reauthorize_links(&mut self, origin: LinkRef, user: &Principal) {
        let first = LinkRef {
            link: 0,
            generation: 0,
            ..origin
        };
        let last = LinkRef {
            link: u32::MAX,
            generation: u32::MAX,
            ..origin
        };
        let links = Vec::from_iter(self.links.grants.range(first..=last).map(|(link, _)| *link));

        for link in links {
            let grant = self
                .links
                .grants
                .get_mut(&link)
                .expect("it was just listed");
            grant.user = user.clone();
            let right = grant.right;
            if let Some(queue) = grant.queue.clone()
                && let Err(error) = self.addresses().authorize_address(user, right, &queue)
            {
                self.cx.outbox.answer(link, Answer::Ended(error));
            }
        }
    }

    /// Replaces the users, and ends the links and transactions that depend on a revoked right.
    pub fn set_access(
        &mut self,
        access: Arc<Access>,
        deliver: impl FnMut(&mut Self, ConnectionId, Event),
    ) {
        let before = std::mem::replace(&mut self.cx.access, access);
        self.topology.record_rights_of_declarers(self.cx);
        self.topology.follow_rights_of_policymakers(self.cx);

        self.end_revoked_links(None, deliver);
        self.branches().fail_revoked_work(&before);
        self.fail_revoked_dependents();
    }

    /// Ends the links that have lost their right: those of one queue, or of all.
    pub(super) fn end_revoked_links(
        &mut self,
        only: Option<&QueueName>,
        mut deliver: impl FnMut(&mut Self, ConnectionId, Event),
    ) {
        let mut revoked = Vec::new();
        for (link, grant) in self.links.grants.iter() {
            if only.is_some() && grant.queue.as_ref().map(Address::name) != only {
                continue;
            }

            if let Some(queue) = &grant.queue
                && let Err(error) =
                    self.addresses()
                        .check_address_right(&grant.user, grant.right, queue)
            {
                revoked.push((*link, error.into()));
            } else if let Some(exchange) = &grant.exchange
                && let Err(error) =
                    self.cx
                        .access
                        .authorize_literal(&grant.user, Right::Receive, exchange)
            {
                revoked.push((*link, error.into()));
            }
        }

        // The links end now and not with the turn, so that no further message gets through.
        for (link, error) in revoked {
            deliver(
                self,
                link.connection,
                Event::Link(link, Answer::Ended(error)),
            );
        }
    }
}
