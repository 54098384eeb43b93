//! Passes the [shared definitions](crate::shared) from the registry to the other shards.

use super::Topology;
use super::exchanges::Exchanges;
use super::forwarding::RuleTable;
use super::policies::stored::Table;
use super::virtual_hosts::VirtualHosts;
use crate::context::Context;
use crate::mail::{Binding, Body, REGISTRY, TopologyMail};
use crate::shared::SharedDefinitions;
use packhorse_model::{QueueId, SortedMap};
use std::any::Any;
use std::sync::Arc;

type ParsedSubscriptions = SortedMap<QueueId, Arc<Binding>>;

#[derive(Debug)]
pub(super) struct Sharing {
    /// The definitions have changed since the last snapshot.
    pub(super) has_changes: bool,
    /// This shard has a snapshot, and so applies no routing records itself.
    pub(super) follows_registry: bool,
    /// The registry's subscriptions whose records this shard has yet to recover.
    pub(super) subscriptions: ParsedSubscriptions,
}

/// The content of [`SharedDefinitions`].
struct Snapshot {
    exchanges: Exchanges,
    hosts: VirtualHosts,
    rules: RuleTable,
    policies: Table,
    cluster_name: Option<String>,
    /// Only for recovery. Later subscriptions are shared through the mail that announces them.
    subscriptions: ParsedSubscriptions,
}

impl Topology {
    /// Registry only: takes the snapshot with which all other shards must recover.
    pub fn snapshot_shared(&mut self) -> SharedDefinitions {
        let subscriptions = self
            .subscriptions
            .iter()
            .map(|(id, binding)| (id, binding.clone()))
            .collect();
        self.take_snapshot(subscriptions)
    }

    fn take_snapshot(&mut self, subscriptions: ParsedSubscriptions) -> SharedDefinitions {
        self.sharing.has_changes = false;
        SharedDefinitions(Arc::new(Snapshot {
            exchanges: self.exchanges.clone(),
            hosts: self.hosts.clone(),
            rules: self.forwarding.table.clone(),
            policies: self.policy_table().clone(),
            cluster_name: self.cluster_name.clone(),
            subscriptions,
        }))
    }

    /// Returns whether this shard has adopted a snapshot.
    pub fn follows_registry(&self) -> bool {
        self.sharing.follows_registry
    }

    /// Replaces this shard's shared definitions by a snapshot of the registry.
    pub fn adopt_shared(&mut self, shared: &SharedDefinitions) {
        let content: &dyn Any = &*shared.0;
        let snapshot: &Snapshot = content
            .downcast_ref()
            .expect("only this module makes snapshots");

        self.exchanges = snapshot.exchanges.clone();
        self.hosts = snapshot.hosts.clone();
        self.forwarding.table = snapshot.rules.clone();
        self.adopt_policies(&snapshot.policies);
        self.cluster_name.clone_from(&snapshot.cluster_name);

        self.sharing
            .subscriptions
            .clone_from(&snapshot.subscriptions);
        self.sharing.follows_registry = true;
    }

    /// Mails one snapshot for all changes since the last. Call this before taking the effects.
    #[inline]
    pub fn share_changes(&mut self, cx: &mut Context) {
        if self.sharing.has_changes {
            self.mail_snapshot(cx);
        }
    }

    #[cold]
    fn mail_snapshot(&mut self, cx: &mut Context) {
        if cx.shard() != REGISTRY {
            self.sharing.has_changes = false;
            return;
        }

        // The waiting effects may include the answer to a change, which must not overtake it.
        let shared = self.take_snapshot(ParsedSubscriptions::new());
        cx.outbox
            .send_to_others_first(|| Body::Topology(TopologyMail::Shared(shared.clone())));
    }
}
