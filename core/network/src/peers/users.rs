//! Shares the users of a journal node through the catalog.
//!
//! The shell owns the users file, and passes it in with [`UserCommand::Exchange`] for a *sync*. A
//! sync finds the edits in the file, enters them in the catalog, and returns what the file should
//! now hold, with a revision number. The revision in the file later shows whether that result was
//! written, so an outdated file is never mistaken for an edited one.

mod fields;
pub(super) mod records;

use super::commands::{reply_when_durable, reply_when_replicated};
use packhorse_access::Users;
use packhorse_catalog::{Change, Kind, change_of, stable_hash};
use packhorse_engine::command::{
    NetworkReply, Refusal, RefusalKind, Reply, StoredUsers, UserCommand,
};
use packhorse_engine::context::Context;
use packhorse_engine::mail::{Member, ServiceEvent};
use packhorse_lane::wire::Wire;
use packhorse_lane::wire_struct;
use packhorse_model::{BrokerId, SortedMap, SortedSet};
use packhorse_store::MetaKind;
use records::{IMPORTERS, LOGIN};

wire_struct! {
    /// Hashes of what a users file holds.
    #[derive(Default)]
    struct Summary {
        revision: Option<u64>,
        secret: u64,
        /// Each user's name, with the name and hash of each of its fields.
        users: Vec<(String, Vec<(String, u64)>)>,
    }
}

wire_struct! {
    #[derive(Default)]
    pub(super) struct FileState {
        /// The node whose imported users apply here. Once chosen it stays, so that no later import
        /// gains access.
        source: Option<BrokerId>,
        /// The file at the last sync.
        seen: Summary,
        /// The latest contents that the shell was asked to write to the file.
        offered: Summary,
    }
}

impl FileState {
    /// Returns the revision under which the shell should write `users`. Reuses that of the file, or
    /// of a pending offer, if it has exactly these users.
    fn revision_for(&mut self, cx: &mut Context, users: &Users) -> Option<u64> {
        let has_these_users = |summary: &Summary| {
            summary.revision.is_some() && *summary == Summary::of(users, summary.revision)
        };
        if has_these_users(&self.seen) {
            return self.seen.revision;
        }

        let was_offer_written = self.offered.revision == self.seen.revision;
        if was_offer_written || !has_these_users(&self.offered) {
            self.offered = Summary::of(users, Some(cx.random()));
        }
        self.offered.revision
    }
}

impl Summary {
    fn of(users: &Users, revision: Option<u64>) -> Summary {
        let hashes = |user| {
            fields::split(user)
                .into_iter()
                .map(|(name, value)| (name, stable_hash(&value)))
                .collect()
        };
        let secret = stable_hash(users.secret());
        Summary {
            revision,
            secret,
            users: users
                .iter()
                .map(|(name, user)| (name.into(), hashes(user)))
                .collect(),
        }
    }
}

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
    /// This node has caught up with another since its start.
    has_synchronized: bool,
}

fn cluster_requires_login(cx: &Context) -> bool {
    cx.catalog.get(Kind::User, LOGIN).is_some()
}

/// Returns whether a node is reachable, and its catalog is synchronized with this one's.
fn is_current(member: &&Member) -> bool {
    member.path.is_some() && !member.is_synchronizing
}

impl SharedUsers {
    /// Asks the shell to sync the users file with the catalog, if the event may have changed the
    /// users.
    pub(super) fn on_event(&mut self, cx: &mut Context, event: &ServiceEvent) {
        self.has_synchronized |= cx.members.others.values().any(|member| is_current(&member));
        let may_change_users = match event {
            ServiceEvent::Started | ServiceEvent::Defined(..) => true,
            ServiceEvent::MembersChanged(before) => cx.members.is_complete && !before.is_complete,
            _ => false,
        };

        let has_users = !cx.access.is_open() || cluster_requires_login(cx);
        if may_change_users && has_users && cx.network.shares_users {
            self.request_sync(cx);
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
                return reply_when_replicated(cx, id, NetworkReply::Done);
            }
            UserCommand::CheckGuest { grants_access } => {
                match self.check_guest(cx, grants_access) {
                    Ok(()) => None,
                    Err(refusal) => return cx.outbox.reply(id, Reply::Refused(refusal)),
                }
            }
            UserCommand::Read => records::read(cx, self.source(cx)).map(|users| StoredUsers {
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

    /// Allows a change without a login only if the cluster is known to require none. A node that is
    /// cut off cannot know that, and refuses changes that grant access.
    fn check_guest(&self, cx: &Context, grants_access: bool) -> Result<(), Refusal> {
        let others = || {
            cx.members
                .others
                .values()
                .filter(|member| !member.is_legacy)
        };
        let nodes = others().count() + 1;
        let reached = others().filter(is_current).count() + 1;
        let is_in_minority = reached * 2 < nodes;
        let is_cut_off = (nodes > 1 && !self.has_synchronized) || is_in_minority;
        if cx.members.is_complete && !cluster_requires_login(cx) && !(grants_access && is_cut_off) {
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

    /// Returns the node whose imported users apply here: the one chosen before, else the first that
    /// imported any, else this node.
    fn source(&self, cx: &Context) -> BrokerId {
        let importer = || {
            let importers = cx.catalog.get(Kind::User, IMPORTERS)?;
            let (node, _) = importers.values.first()?;
            Some(*node)
        };
        self.file
            .source
            .or_else(importer)
            .unwrap_or(cx.storage.broker_id())
    }

    /// Enters the file's edits in the catalog. Returns what the file should hold, or `None` if the
    /// cluster has no users.
    fn sync_file(&mut self, cx: &mut Context, file: Option<&StoredUsers>) -> Option<StoredUsers> {
        let before = self.file.clone();
        if let Some(file) = file {
            self.record_file(cx, file);
        }

        let source = self.source(cx);
        let mut users = records::read(cx, source)?;
        if let Some(file) = file {
            add_first_admin(cx, &file.users, &mut users);
        }

        if cx.members.is_complete {
            self.file.source = Some(source);
        }
        if self.file.source == Some(cx.storage.broker_id()) {
            decline_imports(cx, source);
        }

        let revision = self.file.revision_for(cx, &users);
        if self.file != before {
            cx.storage
                .set_meta(MetaKind::UsersFile, Vec::new(), Some(self.file.encode()));
        }
        Some(StoredUsers { users, revision })
    }

    /// Enters the file's users in the catalog: all of them at the first sync, and later only
    /// the edits.
    fn record_file(&mut self, cx: &mut Context, file: &StoredUsers) {
        let StoredUsers { users, revision } = file;
        if !cluster_requires_login(cx) {
            cx.define(
                Kind::User,
                LOGIN,
                Some(users.secret().encode()),
                Change::Implicit,
            );
        }

        let new = Summary::of(users, *revision);
        let FileState { seen, offered, .. } = &self.file;
        let is_first_sync = offered.revision.is_none();
        if is_first_sync {
            for (name, user) in users
                .iter()
                .filter(|(_, user)| user.id != StoredUsers::FIRST_ADMIN_ID)
            {
                self.file.source = Some(cx.storage.broker_id());
                cx.define(Kind::User, IMPORTERS, Some(Vec::new()), Change::Imported);
                records::create(cx, name, user, Change::Imported);
            }
        } else {
            // The revision identifies the contents that the edits were made to.
            let old = match revision {
                None if new.secret == seen.secret => seen,
                // The file was deleted and created again. Users that it lacks were not removed.
                None => &Summary::default(),
                _ if *revision == seen.revision => seen,
                _ if *revision == offered.revision => offered,
                _ => {
                    let text = "users.toml is an older copy or that of another node, and is replaced by the cluster's users";
                    return cx.outbox.warn(text.into());
                }
            };
            record_edits(cx, self.source(cx), old, users);
        }
        self.file.seen = new;
    }
}

/// Writes the differences between `old` and `users` to the catalog.
fn record_edits(cx: &mut Context, source: BrokerId, old: &Summary, users: &Users) {
    let mut old = SortedMap::from_iter(
        old.users
            .iter()
            .map(|(name, hashes)| (name.as_str(), hashes)),
    );
    for (name, user) in users.iter() {
        let hashes = SortedMap::from_iter(old.remove(name).into_iter().flatten().cloned());
        let new = fields::split(user);
        let differs = |field: &str| {
            hashes.get(field).copied() != new.get(field).map(|value| stable_hash(value))
        };

        let is_same_account = !differs(fields::ID);
        if is_same_account {
            let all_fields = hashes.keys().chain(new.keys());
            for field in SortedSet::from_iter(all_fields.filter(|field| differs(field))) {
                records::amend(cx, source, name, &new, field);
            }
        } else if user.id != StoredUsers::FIRST_ADMIN_ID {
            records::create(cx, name, user, Change::Explicit);
        }
    }

    // The users that are left in `old` were removed from the file.
    for name in old.keys() {
        cx.define(Kind::User, name, None, Change::Explicit);
    }
}

/// Adds the initial administrator from the settings to `users`, if they include no administrator.
/// It enters the catalog only once this node has caught up, and so knows that the cluster has none.
fn add_first_admin(cx: &mut Context, file: &Users, users: &mut Users) {
    if let Some((name, user)) = file
        .iter()
        .find(|(_, user)| user.id == StoredUsers::FIRST_ADMIN_ID)
        && !users.has_admin()
        && cx.catalog.get(Kind::User, name).is_none()
        && let Ok(added) = users.add(name, user.id)
    {
        added.clone_from(user);
        if cx.members.is_complete {
            records::create(cx, name, user, Change::Implicit);
        }
    }
}

/// Records which imported users this node lacks, so that operators see them as conflicts.
fn decline_imports(cx: &mut Context, own: BrokerId) {
    let imported = records::accounts(cx).filter(|record| change_of(record) == Change::Imported);
    let foreign = imported.filter(|record| record.values.iter().all(|(node, _)| *node != own));
    for name in Vec::from_iter(foreign.map(|record| record.name.clone())) {
        cx.define(Kind::User, &name, None, Change::Imported);
    }
}
