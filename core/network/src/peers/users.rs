//! Shares the users of a journal node through the catalog.
//!
//! The catalog has the users, and the shell keeps a copy in the users file. A change through the API
//! goes to the log first, with [`UserCommand::Replace`]. The shell passes the file in with
//! [`UserCommand::Exchange`] for a *sync*, which finds its offline edits and returns what it should
//! now hold.

mod edits;
mod fields;
mod file;
mod records;

pub(super) use records::is_equivalent;

use super::commands::reply_when_durable;
use file::FileState;
use packhorse_access::Users;
use packhorse_catalog::{Command, Decision, LogPhase, Mode};
use packhorse_engine::command::{
    NetworkReply, Refusal, RefusalKind, Reply, StoredUsers, UserCommand,
};
use packhorse_engine::context::Context;
use packhorse_engine::error::Error;
use packhorse_engine::mail::{Service, ServiceEvent};
use packhorse_lane::wire::Wire;
use packhorse_store::MetaKind;

#[derive(Debug, Default)]
pub(super) struct SharedUsers {
    pub(super) file: FileState,
    /// The pending [`UserCommand::Watch`].
    watcher: Option<u64>,
    /// The catalog has changed since the last sync.
    is_stale: bool,
    /// The catalog is on hold: its changes count as in force only when the shell has applied the
    /// users.
    is_holding: bool,
    /// A command with the pending edits has yet to be decided.
    is_proposing: bool,
}

/// Returns whether the catalog is still this broker's own, with which it founds or joins a cluster.
fn has_own_catalog(cx: &Context) -> bool {
    let is_outside_log = cx.mode() == Mode::Alone
        || (cx.mode() == Mode::Log && cx.log.phase() != LogPhase::Following);
    cx.catalog.state().log_id() == 0 && is_outside_log
}

impl SharedUsers {
    pub(super) fn on_event(&mut self, cx: &mut Context, event: &ServiceEvent) {
        if !cx.network.shares_users {
            return;
        }

        let has_users = !cx.access.is_open() || records::requires_login(cx);
        match event {
            ServiceEvent::Started | ServiceEvent::Defined(..) if has_users => self.request_sync(cx),
            ServiceEvent::Decided { .. } => {
                self.is_proposing = false;
                self.propose_edits(cx);
            }
            ServiceEvent::LogChanged => self.propose_edits(cx),
            _ => {}
        }
    }

    /// Tells the shell that the users file is outdated.
    fn request_sync(&mut self, cx: &mut Context) {
        self.is_stale = true;

        // A change of users takes effect only when the shell has applied it. Until then, the hold
        // keeps this node from acknowledging the change to other nodes.
        if !self.is_holding {
            self.is_holding = true;
            cx.catalog.hold();
        }
        self.wake_watcher(cx);
    }

    /// Makes command `id` wait for the next change of users. The shell sends it after it has
    /// applied the last change, so it also ends the hold on the catalog.
    fn watch(&mut self, cx: &mut Context, id: u64) {
        // Only one command can wait, so an earlier one is answered.
        self.wake_watcher(cx);
        self.watcher = Some(id);

        if self.is_stale {
            self.wake_watcher(cx);
        } else if std::mem::take(&mut self.is_holding) {
            cx.catalog.release();
        }
    }

    fn wake_watcher(&mut self, cx: &mut Context) {
        if let Some(id) = self.watcher.take() {
            cx.outbox.reply(id, Reply::Network(NetworkReply::Done));
        }
    }

    #[deny(clippy::wildcard_enum_match_arm)]
    pub(super) fn execute(&mut self, cx: &mut Context, id: u64, command: UserCommand) {
        let is_shared = cx.network.shares_users && cx.network.cluster.is_some();
        let reads_catalog = matches!(command, UserCommand::Exchange(_) | UserCommand::Read);
        if !is_shared || reads_catalog {
            self.is_stale = false;
        }

        let result = match command {
            UserCommand::Watch => return self.watch(cx, id),
            _ if !is_shared => None,
            UserCommand::AwaitReplication => {
                return propose(cx, id, Command::new(), |_| NetworkReply::Done);
            }
            UserCommand::Replace { before, after } => {
                return self.replace(cx, id, before.as_deref(), &after);
            }
            UserCommand::CheckGuest { grants_access } => match check_guest(cx, grants_access) {
                Ok(()) => None,
                Err(refusal) => return cx.outbox.reply(id, Reply::Refused(refusal)),
            },
            UserCommand::Read => self.file.pending.users(cx).map(|users| StoredUsers {
                users,
                revision: None,
            }),
            UserCommand::Exchange(file) => match self.sync_file(cx, file.as_deref()) {
                // The new revision must be durable before it is written to the file. After a crash,
                // a file with an unknown revision would be taken for another node's.
                Some(new) if Some(&new) != file.as_deref() => {
                    return reply_when_durable(cx, id, NetworkReply::Users(Box::new(new)));
                }
                unchanged => unchanged,
            },
            _ => unreachable!("every UserCommand has an arm"),
        };

        let reply = match result {
            Some(users) => NetworkReply::Users(Box::new(users)),
            None => NetworkReply::Done,
        };
        cx.outbox.reply(id, Reply::Network(reply));
    }

    fn replace(&self, cx: &mut Context, id: u64, before: Option<&Users>, after: &Users) {
        if self.file.pending.users(cx).as_ref() != before {
            return cx.outbox.reply(id, Reply::Refused(outdated()));
        }

        let command = self.file.pending.command(cx, after);
        propose(cx, id, command, |behind| NetworkReply::Acknowledged {
            behind,
        });
    }

    /// Takes in the file's edits. Returns what the file should hold, or `None` if there are no users.
    fn sync_file(&mut self, cx: &mut Context, file: Option<&StoredUsers>) -> Option<StoredUsers> {
        let before = self.file.clone();
        self.file.pending.prune(cx);
        if let Some(file) = file {
            self.file.record_edits(cx, file);
        }

        if has_own_catalog(cx) {
            self.file.pending.apply_locally(cx);
        } else {
            self.propose_edits(cx);
        }

        let users = self.file.pending.users(cx)?;
        let revision = self.file.revision_for(cx, &users);
        if self.file != before {
            cx.storage
                .set_meta(MetaKind::UsersFile, Vec::new(), Some(self.file.encode()));
        }
        Some(StoredUsers { users, revision })
    }

    fn propose_edits(&mut self, cx: &mut Context) {
        let pending = &self.file.pending;
        if self.is_proposing || !cx.log.has_entered() || pending.is_empty(cx) {
            return;
        }

        let users = pending.users(cx).expect("an edit makes a login necessary");
        let command = pending.command(cx, &users);
        cx.register(Service::Users, 0, command);
        self.is_proposing = true;
    }
}

/// Proposes a command, and answers the request `id`. `success` gets the nodes that are behind.
fn propose(cx: &mut Context, id: u64, command: Command, success: fn(Vec<String>) -> NetworkReply) {
    cx.propose_then(command, move |cx, decision| {
        let reply = match decision {
            Decision::Acknowledged { behind } => Reply::Network(success(behind)),
            Decision::Rejected(_) => Reply::Refused(outdated()),
            Decision::Unavailable(why) => Reply::Refused(Error::from(why).into()),
        };
        cx.outbox.reply(id, reply);
    });
}

fn outdated() -> Refusal {
    Refusal {
        kind: RefusalKind::Conflict,
        code: "users-changed",
        detail: "the users have changed meanwhile; try again".into(),
    }
}

/// Allows a change without a login only if the cluster is known to require none. A node that is not
/// current cannot know that, and refuses changes that grant access.
fn check_guest(cx: &Context, grants_access: bool) -> Result<(), Refusal> {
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
