//! The rights that open transactions depend on, as far as their parts do not show them. A part names
//! only the queue that stores a message, and not what its sender has addressed.

use super::relay::{Addressee, Recipient};
use super::{Broker, TxnWork};
use packhorse_access::Right;
use packhorse_engine::mail::{Body, LinksMail, Principal, Requirement, TxnDependency, TxnHandle};
use packhorse_model::{FullName, QueueId, QueueName, SortedMap, TxnId};
use packhorse_txn::{Cause, Input};

/// Minimum new transactions between two removals of those that have ended.
const CLEANUP_INTERVAL: usize = 64;

/// This is kept at each transaction's coordinator, because an XA branch can outlast its connection.
#[derive(Debug, Default)]
pub(super) struct TxnDependencies {
    by_txn: SortedMap<TxnId, Vec<TxnDependency>>,
    /// The size of `by_txn` at which the transactions that have ended are removed.
    cleanup_size: usize,
}

/// A queue or topic that a message is sent to, before rules or a schedule take it elsewhere.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Source {
    Id(QueueId),
    Name(QueueName),
}

impl Broker<'_> {
    /// Makes a transaction depend on its user's right to publish to an exchange.
    pub(super) fn note_exchange(&mut self, txns: &mut TxnWork, handle: TxnHandle, exchange: &str) {
        // The default exchange needs a right on each queue instead.
        if txns.user.user().is_none() || FullName::parse(exchange).local().is_empty() {
            return;
        }
        let Some(txn) = txns.add_exchange(handle, exchange) else {
            return;
        };

        self.add_dependency(txn, &txns.user, Requirement::Exchange(exchange.into()));
    }

    /// Makes a transaction depend on its user's right to send to the addresses of a message.
    pub(super) fn note_sources(&mut self, txns: &mut TxnWork, handle: TxnHandle, to: &Addressee) {
        if txns.user.user().is_none() {
            return;
        }

        match to {
            Addressee::One(Recipient::Found(route)) | Addressee::Qualified(route) => {
                self.note_source(txns, handle, Source::Id(route.queue));
            }
            Addressee::One(Recipient::Missing(address) | Recipient::Creating(address)) => {
                self.note_source(txns, handle, Source::Name(address.name().clone()));
            }
            Addressee::Several(addresses) => {
                for address in addresses {
                    self.note_source(txns, handle, Source::Name(address.name().clone()));
                }
            }
            Addressee::Routed(routes) => {
                for route in routes {
                    self.note_source(txns, handle, Source::Id(route.queue));
                }
            }
            _ => {}
        }
    }

    fn note_source(&mut self, txns: &mut TxnWork, handle: TxnHandle, source: Source) {
        let Some(txn) = txns.add_source(handle, &source) else {
            return;
        };
        let name = match source {
            Source::Name(name) => Some(name),
            Source::Id(id) => {
                let queue = self.topology.directory().by_id(id);
                queue.and_then(|queue| QueueName::new(queue.address()).ok())
            }
        };

        // A publisher need not have a right on a queue that an exchange has chosen.
        if let Some(name) = name
            && self.may_send_to_source(&txns.user, &name)
        {
            self.add_dependency(txn, &txns.user, Requirement::Source(name));
        }
    }

    /// Makes an XA branch depend on the groups of an identity provider's user, whose rights cannot
    /// be looked up by name. A local transaction needs none of this: it ends with its connection.
    pub(super) fn note_groups(&mut self, txns: &TxnWork, handle: TxnHandle) {
        if matches!(txns.user, Principal::External(_))
            && let Some(state) = txns.txn_state(handle)
            && state.is_branch
        {
            self.add_dependency(state.txn, &txns.user, Requirement::Groups);
        }
    }

    fn add_dependency(&mut self, txn: TxnId, user: &Principal, requirement: Requirement) {
        let dependency = TxnDependency {
            user: user.clone(),
            requirement,
        };
        if txn.home == self.cx.shard() {
            self.on_dependency(txn, dependency);
        } else {
            let mail = LinksMail::TxnDependency(txn, Box::new(dependency));
            self.cx.outbox.send(txn.home, Body::Links(mail));
        }
    }

    pub(super) fn on_dependency(&mut self, txn: TxnId, dependency: TxnDependency) {
        // A revocation may have overtaken the mail.
        if self.is_revoked(&dependency) {
            return self.fail_unauthorized(txn);
        }

        let TxnDependencies {
            by_txn,
            cleanup_size,
        } = &mut self.links.txn_dependencies;
        if by_txn.len() >= *cleanup_size {
            let coordinator = self.transactions.coordinator();
            by_txn.retain(|txn, _| coordinator.view(*txn, self.cx.broker_ms()).is_some());
            *cleanup_size = 2 * by_txn.len() + CLEANUP_INTERVAL;
        }

        // Two logins of one user are equal even if their groups differ.
        let is_same = |known: &TxnDependency| {
            known.requirement == dependency.requirement
                && known.user.for_other_node() == dependency.user.for_other_node()
        };
        let dependencies = by_txn.entry(txn).or_default();
        if !dependencies.iter().any(is_same) {
            dependencies.push(dependency);
        }
    }

    /// Checks the dependencies of a local transaction against the renewed login of its connection.
    pub(super) fn reauthorize_dependencies(&mut self, txn: TxnId, renewed: &Principal) {
        let dependencies = self.links.txn_dependencies.by_txn.remove(&txn);
        for mut dependency in dependencies.unwrap_or_default() {
            dependency.user = renewed.clone();
            self.on_dependency(txn, dependency);
        }
    }

    /// Marks the transactions rollback-only whose user has lost one of their
    /// dependencies. Prepared ones are unaffected.
    pub(super) fn fail_revoked_dependents(&mut self) {
        let mut revoked = Vec::new();
        for (txn, dependencies) in self.links.txn_dependencies.by_txn.iter() {
            if dependencies
                .iter()
                .any(|dependency| self.is_revoked(dependency))
            {
                revoked.push(*txn);
            }
        }

        for txn in revoked {
            self.links.txn_dependencies.by_txn.remove(&txn);
            self.fail_unauthorized(txn);
        }
    }

    fn is_revoked(&self, dependency: &TxnDependency) -> bool {
        let user = &dependency.user;
        match &dependency.requirement {
            Requirement::Exchange(name) => self.cx.access.authorize_route(user, name).is_err(),
            Requirement::Source(name) => !self.may_send_to_source(user, name),
            Requirement::Groups => self.cx.access.account(user).is_err(),
        }
    }

    fn may_send_to_source(&self, user: &Principal, name: &QueueName) -> bool {
        let is_topic = self.topology.directory().topic(name.as_str()).is_some();
        let scope = self.topology.scope(name.as_str(), is_topic);
        if self
            .topology
            .allows_declared(&self.cx.access, user, Right::Send, scope)
        {
            return true;
        }

        self.addresses()
            .check_known_right(user, Right::Send, name)
            .is_ok()
    }

    fn fail_unauthorized(&mut self, txn: TxnId) {
        let cause = Cause::OperationFailed;
        self.transactions
            .submit(self.cx, self.queues, Input::Failed { txn, cause });
    }
}
