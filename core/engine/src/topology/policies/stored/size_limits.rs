//! Keeps a policymaker's `retain_bytes` from erasing what that user may not erase.
//!
//! Setting it needs the right `manage`. The right is checked again for each queue, because it can be
//! revoked, and because a node of an earlier release stores such a policy without that check.

use super::policy::StoredPolicy;
use super::precedence::{Contribution, retains_less};
use super::table::Selection;
use crate::context::Context;
use crate::topology::{Scope, Topology};
use packhorse_access::{Access, Right};

pub(in crate::topology) const SIZE_LIMIT: &str = "retain_bytes";

impl StoredPolicy {
    /// Returns whether the policy limits the size of the retained messages.
    pub(super) fn has_size_limit(&self) -> bool {
        self.setting(SIZE_LIMIT)
            .is_some_and(|limit| !limit.is_empty())
    }
}

impl Contribution<'_> {
    /// Returns whether this is a policymaker's size limit, and lower than the `ruled` one of the
    /// address rules.
    pub(in crate::topology) fn lowers_size_limit(&self, ruled: Option<&str>) -> bool {
        self.setting.name == SIZE_LIMIT
            && self.source.author.is_some()
            && retains_less(self.value, ruled.unwrap_or_default())
    }
}

impl Topology {
    /// Returns whether a queue's policy has a size limit whose author may not erase from the queue.
    pub(in crate::topology) fn has_unauthorized_size_limit(
        &self,
        access: &Access,
        policies: &Selection,
        queue: Scope<'_>,
    ) -> bool {
        let Some(policy) = policies.ordinary() else {
            return false;
        };
        let Some(author) = &policy.author else {
            return false;
        };

        policy.has_size_limit()
            && author
                .principal(access)
                .is_none_or(|author| !self.allows(access, &author, Right::Manage, queue))
    }

    /// Takes over the context's users, and updates the queues whose size limit depends on them.
    pub fn follow_rights_of_policymakers(&mut self, cx: &mut Context) {
        let before = std::mem::replace(&mut self.policies.access, cx.access.clone());

        let mut affected = Vec::new();
        for (&id, policies) in self.policies.stored.queues.iter() {
            if !policies.sets(SIZE_LIMIT) {
                continue;
            }
            let Some(queue) = self.directory.by_id(id) else {
                continue;
            };

            let scope = self.scope_of(queue);
            let was_unauthorized = self.has_unauthorized_size_limit(&before, policies, scope);
            if was_unauthorized != self.has_unauthorized_size_limit(&cx.access, policies, scope) {
                affected.push(id);
            }
        }

        for id in affected {
            self.refresh_policy(cx, id);
        }
    }
}
