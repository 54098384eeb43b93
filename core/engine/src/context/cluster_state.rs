//! What all modules of a shard know about this node's place among other brokers.

use crate::mail::{Closure, SubscriptionKey};
use packhorse_model::SortedSet;

/// This node's state in its cluster, as far as the catalog does not have it.
#[derive(Debug, Default)]
pub struct ClusterState {
    closure: Option<Closure>,
    has_peers: bool,
    disputed_users: SortedSet<String>,
    disputed_subscriptions: SortedSet<SubscriptionKey>,
}

impl ClusterState {
    /// Returns why this node refuses clients, or `None` while it accepts them.
    #[inline]
    pub fn closure(&self) -> Option<Closure> {
        self.closure
    }

    /// Sets what [`ClusterState::closure`] returns. The caller tells the connections.
    pub fn set_closure(&mut self, closure: Option<Closure>) {
        self.closure = closure;
    }

    /// Returns whether this broker has ever had a session with another.
    #[inline]
    pub fn has_peers(&self) -> bool {
        self.has_peers
    }

    /// Notes a session with another broker, of this run or an earlier one.
    pub fn note_peer(&mut self) {
        self.has_peers = true;
    }

    /// Registry only: returns whether the nodes of an upgrading cluster define a user differently.
    pub fn is_user_disputed(&self, name: &str) -> bool {
        self.disputed_users.contains(name)
    }

    /// Replaces the users for which [`ClusterState::is_user_disputed`] holds.
    pub fn set_disputed_users(&mut self, names: SortedSet<String>) {
        self.disputed_users = names;
    }

    /// Returns whether a durable subscription has other filters on some node of an upgrading cluster.
    pub fn is_subscription_disputed(&self, key: &SubscriptionKey) -> bool {
        self.disputed_subscriptions.contains(key)
    }

    /// Replaces the disputed subscriptions. Returns whether they have changed.
    pub fn set_disputed_subscriptions(&mut self, keys: SortedSet<SubscriptionKey>) -> bool {
        let has_changed = self.disputed_subscriptions != keys;
        self.disputed_subscriptions = keys;
        has_changed
    }
}
