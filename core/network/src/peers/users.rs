//! Shares the users of a node through the catalog.
//!
//! On journal nodes, the catalog has the users, and the shell keeps a copy in the users file. A
//! change through the API goes to the log first, with [`UserCommand::Replace`]. The shell passes the
//! file in with [`UserCommand::Exchange`] for a *sync*, which finds its offline edits and returns
//! what it should now hold.
//!
//! The nodes of a database have their users in a table. After a change, the log gets a *barrier*,
//! which is in force on a node once its shell has read the table again.

mod edits;
mod fields;
mod file;
mod logins;
mod records;

pub(super) use records::is_equivalent;

use super::commands::reply_when_durable;
use file::FileState;
use logins::LocalUsers;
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
    /// The shell has read the users in this run, so any further edit of the file is a new one.
    has_synced: bool,
    local: LocalUsers,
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

        // Only the shell can tell whether a database has users.
        let has_users =
            cx.network.shares_database || !cx.access.is_open() || records::requires_login(cx);
        match event {
            ServiceEvent::Started | ServiceEvent::Defined(..) if has_users => self.request_sync(cx),
            _ if cx.network.shares_database => {}
            ServiceEvent::ReadLeaseChanged if cx.is_current() => self.local = LocalUsers::default(),
            ServiceEvent::Decided { .. } => {
                self.is_proposing = false;
                self.propose_edits(cx);
            }
            ServiceEvent::LogChanged => self.propose_edits(cx),
            _ => {}
        }
    }

    /// Tells the shell that its users are outdated.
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
        self.has_synced = true;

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
            UserCommand::Barrier if cx.mode() != Mode::Log => None,
            UserCommand::Barrier => {
                let barrier = records::barrier(cx);
                return propose(cx, id, barrier, acknowledged);
            }

            UserCommand::CheckGuest { grants_access } => {
                let outcome = logins::check_guest(cx, grants_access);
                return answer_check(cx, id, outcome);
            }
            UserCommand::CheckCurrent => {
                let outcome = logins::check_current(cx);
                return answer_check(cx, id, outcome);
            }
            UserCommand::CheckLocalUser { name, id: user_id } => {
                let outcome = self.local.check(cx, &name, user_id);
                return answer_check(cx, id, outcome);
            }

            UserCommand::Read | UserCommand::Exchange(_) if cx.network.shares_database => None,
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
        propose(cx, id, command, acknowledged);
    }

    /// Takes in the file's edits. Returns what the file should hold, or `None` if there are no users.
    fn sync_file(&mut self, cx: &mut Context, file: Option<&StoredUsers>) -> Option<StoredUsers> {
        let before = self.file.clone();
        self.file.pending.prune(cx);
        if let Some(file) = file {
            self.record_edits(cx, file);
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

    fn record_edits(&mut self, cx: &mut Context, file: &StoredUsers) {
        if cx.is_current() || !self.has_synced {
            return self.file.record_edits(cx, file);
        }

        let before = self.file.pending.users(cx);
        self.file.record_edits(cx, file);
        if let Some(after) = self.file.pending.users(cx) {
            self.local.on_edit(before.as_ref(), &after);
        }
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

fn answer_check(cx: &mut Context, id: u64, outcome: Result<(), Refusal>) {
    let reply = match outcome {
        Ok(()) => Reply::Network(NetworkReply::Done),
        Err(refusal) => Reply::Refused(refusal),
    };
    cx.outbox.reply(id, reply);
}

fn acknowledged(behind: Vec<String>) -> NetworkReply {
    NetworkReply::Acknowledged { behind }
}

fn outdated() -> Refusal {
    Refusal {
        kind: RefusalKind::Conflict,
        code: "users-changed",
        detail: "the users have changed meanwhile; try again".into(),
    }
}
