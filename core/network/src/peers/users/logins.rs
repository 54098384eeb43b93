//! Decides whose requests to the management API a node serves while it may lack a revocation.

use super::records;
use packhorse_access::Users;
use packhorse_engine::command::{Refusal, RefusalKind, UserCommand};
use packhorse_engine::context::Context;
use packhorse_model::SortedMap;

/// The users that were added to the file of this running node since it was last current.
///
/// Only a current node proposes its offline edits, so no other node has heard of these users. They
/// are not stored, because a backup could bring them back after their removal.
#[derive(Debug, Default)]
pub(super) struct LocalUsers {
    ids: SortedMap<String, u32>,
}

impl LocalUsers {
    /// Takes in an offline edit that has turned the users `before` into `after`.
    pub(super) fn on_edit(&mut self, before: Option<&Users>, after: &Users) {
        self.ids.retain(|name, _| after.get(name).is_some());

        for (name, user) in after.iter() {
            let old = before.and_then(|users| users.get(name));
            if old.is_none_or(|old| old.id != user.id) {
                self.ids.insert(name.to_owned(), user.id);
            }
        }
    }

    pub(super) fn check(&self, cx: &Context, name: &str, id: u32) -> Result<(), Refusal> {
        if self.ids.get(name) == Some(&id) {
            Ok(())
        } else {
            Err(not_current(cx))
        }
    }
}

pub(super) fn check_current(cx: &Context) -> Result<(), Refusal> {
    if cx.is_current() {
        return Ok(());
    }
    if let Some(closure) = cx.cluster.closure() {
        return Err(closure.refusal());
    }

    let mut refusal = not_current(cx);
    if cx.may_await_read_lease() {
        refusal.code = UserCommand::CATCHING_UP;
    }
    Err(refusal)
}

fn not_current(cx: &Context) -> Refusal {
    let advice = if cx.network.shares_database {
        "check its database"
    } else {
        "run `packhorse user add NAME --role admin --data DIR` on its machine while it is running, \
         and log in as that new user"
    };

    Refusal {
        kind: RefusalKind::Unavailable,
        code: UserCommand::NOT_CURRENT,
        detail: format!(
            "this node is cut off from its cluster or has not joined it, so it cannot tell whether \
             a login was revoked, and shows only its status; use another node, or {advice}"
        ),
    }
}

/// Allows a change without a login only if the cluster is known to require none. A node that is not
/// current cannot know that, and refuses changes that grant access.
pub(super) fn check_guest(cx: &Context, grants_access: bool) -> Result<(), Refusal> {
    // The node of a database has read the users before it serves, and again before it adds one.
    if cx.network.shares_database {
        return Ok(());
    }

    let has_caught_up = cx.members.is_complete && (cx.is_current() || !grants_access);
    if has_caught_up && !records::requires_login(cx) {
        return Ok(());
    }

    let detail = "this node has not caught up with its cluster, which may require a login for this change; try again \
                  when `packhorse cluster status` shows the other nodes as up, or add a user with --data DIR";
    Err(Refusal {
        kind: RefusalKind::Unavailable,
        code: "not-joined",
        detail: detail.into(),
    })
}
