//! Passes the [shared definitions](crate::shared) from the registry to the other shards.

use super::Topology;
use crate::context::Context;
use crate::mail::{Body, REGISTRY, TopologyMail};
use crate::shared::SharedDefinitions;

#[derive(Debug)]
pub(super) struct Sharing {
    /// The definitions have changed since the last snapshot.
    pub(super) has_changes: bool,
    /// This shard skips the records of bindings, because it gets a snapshot before its first input.
    pub(super) skips_bindings: bool,
}

impl Topology {
    /// Leaves the recovery of bindings to the registry. [`Topology::adopt_shared`] must follow.
    pub fn skip_shared(&mut self) {
        self.sharing.skips_bindings = true;
    }

    /// Registry only: takes a snapshot, which the caller must give to all other shards.
    pub fn snapshot_shared(&mut self) -> SharedDefinitions {
        self.sharing.has_changes = false;
        SharedDefinitions {
            bindings: self.exchanges.bindings.clone(),
            host_usage: self.hosts.usage.clone(),
        }
    }

    /// Replaces this shard's shared definitions by a snapshot of the registry.
    pub fn adopt_shared(&mut self, shared: SharedDefinitions) {
        self.exchanges.bindings = shared.bindings;
        self.hosts.usage = shared.host_usage;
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
        let shared = self.snapshot_shared();
        cx.outbox
            .send_to_others_first(|| Body::Topology(TopologyMail::Shared(shared.clone())));
    }
}
