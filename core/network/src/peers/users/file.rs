//! Finds the offline edits of the users file.
//!
//! The node remembers hashes of what the file has held, under the revision number that the file
//! names. So an outdated file is never mistaken for an edited one.

use super::edits::{Change, PendingEdits};
use super::{fields, records};
use bytes::Bytes;
use packhorse_access::{Role, User, Users};
use packhorse_catalog::stable_hash;
use packhorse_engine::command::StoredUsers;
use packhorse_engine::context::Context;
use packhorse_lane::wire::{Malformed, Wire};
use packhorse_lane::wire_struct;
use packhorse_model::{BrokerId, SortedMap};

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

    /// Returns the changes that lead from the summarized file to `users`. A new user replaces the
    /// cluster's user of that name, except at a node's first sync.
    fn changes_to(&self, users: &Users, is_first_sync: bool) -> Vec<(String, Change)> {
        let mut old = SortedMap::new();
        for (name, hashes) in &self.users {
            old.insert(name.as_str(), SortedMap::from_iter(hashes.iter().cloned()));
        }

        // The settings add an administrator only to a file that has no other.
        let admins = users
            .iter()
            .filter(|(_, user)| user.role == Role::Admin)
            .count();

        let mut changes = Vec::new();
        for (name, user) in users.iter() {
            let hashes = old.remove(name).unwrap_or_default();
            let id_hash = stable_hash(&user.id.encode());

            let change = if hashes.get(fields::ID) == Some(&id_hash) {
                let fields = changed_fields(hashes, user);
                if fields.is_empty() {
                    continue;
                }
                Change::SetFields { id_hash, fields }
            } else if user.id == StoredUsers::FIRST_ADMIN_ID && admins == 1 {
                Change::AddFirstAdmin(records::encode(user))
            } else if is_first_sync {
                Change::Add(records::encode(user))
            } else {
                Change::Put(records::encode(user))
            };
            changes.push((name.to_owned(), change));
        }

        // The users that are left were removed. That comes first, as it may leave no administrator.
        let removals = old.into_iter().map(|(name, hashes)| {
            let id_hash = hashes[fields::ID];
            (name.to_owned(), Change::Remove { id_hash })
        });
        removals.chain(changes).collect()
    }
}

/// Returns the new value of each field that differs from its hash, or `None` for a removed field.
fn changed_fields(mut hashes: SortedMap<String, u64>, user: &User) -> Vec<(String, Option<Bytes>)> {
    let mut changed = Vec::new();
    for (field, value) in fields::split(user) {
        if hashes.remove(&field) != Some(stable_hash(&value)) {
            changed.push((field, Some(value)));
        }
    }

    changed.extend(hashes.keys().map(|field| (field.clone(), None)));
    changed
}

/// What a node stores about its users file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::peers) struct FileState {
    /// The node whose imported users apply in the catalog of version 0.2.0. The upgrade reads it
    /// from the store.
    source: Option<BrokerId>,
    /// The file at the last sync.
    seen: Summary,
    /// The latest contents that the shell was asked to write to the file.
    offered: Summary,
    pub(super) pending: PendingEdits,
}

impl Wire<'_> for FileState {
    fn put(&self, out: &mut Vec<u8>) {
        self.source.put(out);
        self.seen.put(out);
        self.offered.put(out);
        self.pending.put(out);
    }

    fn get(input: &mut &[u8]) -> Result<FileState, Malformed> {
        let mut state = FileState {
            source: Wire::get(input)?,
            seen: Wire::get(input)?,
            offered: Wire::get(input)?,
            pending: PendingEdits::default(),
        };
        // Version 0.2.0 stored no edits.
        if !input.is_empty() {
            state.pending = Wire::get(input)?;
        }
        Ok(state)
    }
}

impl FileState {
    /// Returns the revision under which the shell should write `users`. Reuses that of the file, or
    /// of a pending offer, if it has exactly these users.
    pub(super) fn revision_for(&mut self, cx: &mut Context, users: &Users) -> Option<u64> {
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

    /// Adds what has changed in the file since the last sync to the pending edits.
    pub(super) fn record_edits(&mut self, cx: &mut Context, file: &StoredUsers) {
        let new = Summary::of(&file.users, file.revision);
        let has_users = records::requires_login(cx) || !self.pending.is_empty(cx);

        // The revision identifies the contents that the edits were made to.
        let old = match file.revision {
            _ if !has_users => &Summary::default(),
            None if new.secret == self.seen.secret => &self.seen,
            // The file was deleted and created again. Users that it lacks were not removed.
            None => &Summary::default(),
            revision if revision == self.seen.revision => &self.seen,
            revision if revision == self.offered.revision => &self.offered,
            _ => {
                let text = "users.toml is an older copy or that of another node, and is replaced by the cluster's users";
                return cx.outbox.warn(text.into());
            }
        };

        let is_first_sync = self.offered.revision.is_none();
        let changes = old.changes_to(&file.users, is_first_sync);
        if !changes.is_empty() || !has_users {
            self.pending.push(cx, &file.users, changes);
        }
        self.seen = new;
    }
}
