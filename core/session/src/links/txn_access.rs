//! Who may act on a transaction. The client name stored with a transaction includes the user who
//! owns it, so these checks need no state of their own.

use super::Branches;
use packhorse_access::{Access, Right, Role, split_client};
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::mail::{
    Body, CoordinatorInput, LinksMail, Principal, REGISTRY, TransactionsMail, TxnAnswer,
};
use packhorse_model::{ConnectionId, QueueId, QueueKind, TxnId, Xid};
use packhorse_txn::{Cause, Input, Page, Part, Reply, Scan, View};

/// Branches read from the coordinator at a time.
const SCAN_CHUNK: usize = 256;

impl Branches<'_> {
    /// Sends an XA request of a user who is no administrator to the registry, which knows the
    /// branches.
    pub(super) fn submit_restricted(
        &mut self,
        connection: ConnectionId,
        user: Principal,
        input: CoordinatorInput,
    ) {
        self.transactions
            .prepare_request(self.cx, self.queues, connection);
        if self.cx.shard() == REGISTRY {
            self.on_restricted(&user, input);
        } else {
            self.cx.outbox.send(
                REGISTRY,
                Body::Links(LinksMail::Restricted {
                    user,
                    input: Box::new(input),
                }),
            );
        }
    }

    /// Runs an XA request of a user who is no administrator, limited to the branches that the user
    /// may decide.
    pub(crate) fn on_restricted(&mut self, user: &Principal, input: CoordinatorInput) {
        let answer = match &input {
            Input::Recover {
                to,
                scan: Scan::After(after),
                max,
            } => TxnAnswer::Reply {
                to: *to,
                reply: Reply::Xids(Box::new(self.recoverable(user, after.clone(), *max))),
            },

            // Deny instead of answering with an XA code. From a code, a transaction manager with
            // the wrong login would conclude that the branch is finished.
            Input::Xa { to, xid, .. } if self.is_foreign(user, xid) => TxnAnswer::Denied {
                to: *to,
                error: not_owner(user, xid),
            },

            _ => {
                return self.transactions.on_mail(
                    self.cx,
                    self.queues,
                    TransactionsMail::Coordinator(input),
                );
            }
        };

        self.cx.outbox.answer_txn(answer);
    }

    /// Returns whether the branch exists and `user` may not decide it.
    pub(crate) fn is_foreign(&self, user: &Principal, xid: &Xid) -> bool {
        self.transactions
            .coordinator()
            .branch(xid, self.cx.broker_ms())
            .is_some_and(|branch| !self.may_decide(user, &branch))
    }

    /// Returns the next page of a recovery scan: up to `max` branches after `after` that `user` may
    /// decide.
    pub(crate) fn recoverable(&self, user: &Principal, mut after: Option<Xid>, max: u32) -> Page {
        let chunks = std::iter::from_fn(|| {
            let chunk = self.transactions.coordinator().branches(
                after.as_ref(),
                SCAN_CHUNK,
                self.cx.broker_ms(),
            );
            after = chunk.last()?.xid.clone();
            Some(chunk)
        });

        let is_admin = self.cx.access.role(user) == Some(Role::Admin);
        let mut listed = chunks
            .flatten()
            .filter(|branch| branch.state.listed() && (is_admin || self.may_decide(user, branch)))
            .fuse();

        let xids = listed
            .by_ref()
            .filter_map(|branch| branch.xid)
            .take(max.max(1) as usize)
            .collect();
        Page {
            xids,
            more: listed.next().is_some(),
        }
    }

    /// Returns whether a user who is no administrator may commit or roll back a branch.
    fn may_decide(&self, user: &Principal, branch: &View) -> bool {
        let (owner, _) = split_client(&branch.client);
        let has_owners_name = owner == user.user().map(|name| &**name);
        if has_owners_name && !user.is_other_account(&branch.client) {
            return true;
        }

        // A branch has no owner left if it began before users were configured, or if its account
        // was deleted and created again. So that it can still be recovered, a user with the rights
        // to do its work may adopt it.
        let may_adopt = owner.is_none() || has_owners_name;
        let may_decide_part = |(queue, part): &(QueueId, Part)| {
            let has = |right| self.has_right(user, right, *queue);
            has(Right::Manage) || (may_adopt && rights_for(part).all(has))
        };
        !branch.parts.is_empty() && branch.parts.iter().all(may_decide_part)
    }

    fn has_right(&self, user: &Principal, right: Right, queue: QueueId) -> bool {
        let queue = self.topology.directory().by_id(queue);
        let scope = queue.map(|queue| self.topology.scope_of(queue));
        scope.is_some_and(|scope| self.topology.allows(&self.cx.access, user, right, scope))
    }

    /// Returns the names on which work in a queue needs rights. The loss of one counts even if the
    /// user never had the other, because the queue may have got its address after the work.
    fn names_with_rights(&self, queue: QueueId) -> impl Iterator<Item = &str> {
        let own = self
            .topology
            .directory()
            .by_id(queue)
            .map(|queue| queue.address());
        let anycast = own.and_then(|name| self.topology.forwarding().address_of_queue(name));
        own.into_iter()
            .chain(anycast.map(|address| address.as_str()))
    }

    /// Returns whether a user has a right on one of a queue's [names](Self::names_with_rights).
    fn allows(
        &self,
        access: &Access,
        user: &Principal,
        right: Right,
        queue: QueueId,
        name: &str,
    ) -> bool {
        if access.rights(user, name).contains(right) {
            return true;
        }

        let rules = self.topology.forwarding();
        queue.kind() == QueueKind::Queue && rules.allows_literally(access, user, right, name)
    }

    /// Returns whether a transaction has used a right that the `old` login has and the `new` lacks.
    pub(super) fn has_used_lost_right(&self, txn: TxnId, old: &Principal, new: &Principal) -> bool {
        let Some(view) = self
            .transactions
            .coordinator()
            .view(txn, self.cx.broker_ms())
        else {
            return false;
        };

        let access = &self.cx.access;
        let is_lost = |right, queue| {
            self.names_with_rights(queue).any(|name| {
                self.allows(access, old, right, queue, name)
                    && !self.allows(access, new, right, queue, name)
            })
        };
        view.parts
            .iter()
            .any(|(queue, part)| rights_for(part).any(|right| is_lost(right, *queue)))
    }

    /// Marks transactions rollback-only if their owner has lost a right that they used. Prepared
    /// ones are unaffected.
    pub(super) fn fail_revoked_work(&mut self, before: &Access) {
        let coordinator = self.transactions.coordinator();
        let now_ms = self.cx.broker_ms();
        let locals = coordinator.locals(None, usize::MAX, now_ms);
        let branches = coordinator.branches(None, usize::MAX, now_ms);

        for txn in locals.into_iter().chain(branches) {
            let (owner_name, _) = split_client(&txn.client);
            let Some(owner) = owner_name.and_then(|name| before.principal(name)) else {
                continue;
            };

            let is_revoked = |right, queue| {
                self.names_with_rights(queue).any(|name| {
                    self.allows(before, &owner, right, queue, name)
                        && !self.allows(&self.cx.access, &owner, right, queue, name)
                })
            };
            let used_revoked_right = txn
                .parts
                .iter()
                .any(|(queue, part)| rights_for(part).any(|right| is_revoked(right, *queue)));
            if used_revoked_right {
                self.transactions.submit(
                    self.cx,
                    self.queues,
                    Input::Failed {
                        txn: txn.txn,
                        cause: Cause::OperationFailed,
                    },
                );
            }
        }
    }
}

pub(crate) fn not_owner(user: &Principal, xid: &Xid) -> Error {
    let text = format!(
        "branch {xid} does not belong to user {:?}; this needs its owner, an administrator, or the manage permission \
         on all its queues (`packhorse permission grant`)",
        user.name()
    );
    Error::new(ErrorKind::Unauthorized, text)
}

/// Returns the rights that a transaction's work on one queue requires.
fn rights_for(part: &Part) -> impl Iterator<Item = Right> {
    [
        (part.adds > 0).then_some(Right::Send),
        (part.removes > 0).then_some(Right::Receive),
    ]
    .into_iter()
    .flatten()
}
