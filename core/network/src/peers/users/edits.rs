//! Offline edits of the users file that the log does not have yet.
//!
//! They apply on their node at once, so that an operator can get in while there is no majority. Each
//! names only what has changed, so it undoes nothing that the cluster has decided meanwhile.
//!
//! The edits of a node are numbered, and the catalog records the last number that it has. So an edit
//! applies only once, even if a crash or a restore makes the node find it again. A restored node
//! may use a number twice, which the hashes of the latest edits reveal.

use super::{fields, records};
use bytes::Bytes;
use packhorse_access::Users;
use packhorse_catalog::{Command, Kind, hex, stable_hash};
use packhorse_engine::command::StoredUsers;
use packhorse_engine::context::Context;
use packhorse_lane::wire::Wire;
use packhorse_lane::{wire_enum, wire_struct};

/// How many hashes of its edits the catalog keeps for a node.
const MAX_HASHES: usize = 256;

wire_enum! {
    /// A change of one user. An `id_hash` keeps it from reaching a later user of the same name.
    pub(super) enum Change {
        /// Adds the user, unless the name is taken.
        1 => Add(record: Bytes),
        /// Adds the administrator from the settings, unless there is an administrator.
        2 => AddFirstAdmin(record: Bytes),
        /// Adds or replaces the user.
        3 => Put(record: Bytes),
        4 => Remove { id_hash: u64 },
        5 => SetFields { id_hash: u64, fields: Vec<(String, Option<Bytes>)> },
    }
}

impl Change {
    /// Returns the part of the change that takes access away.
    fn revocations(&self) -> Option<Change> {
        match self {
            Change::Remove { .. } => Some(self.clone()),
            Change::SetFields { id_hash, fields } => {
                // The removal of a limit is a grant.
                let mut fields = fields.clone();
                fields.retain(|(field, value)| value.is_none() && !field.starts_with("max_"));
                (!fields.is_empty()).then_some(Change::SetFields {
                    id_hash: *id_hash,
                    fields,
                })
            }
            Change::Add(_) | Change::AddFirstAdmin(_) | Change::Put(_) => None,
        }
    }

    fn apply(&self, users: &mut Users, name: &str) {
        let actual_hash = users.get(name).map(|user| stable_hash(&user.id.encode()));
        match self {
            Change::AddFirstAdmin(_) if users.has_admin() => {}
            Change::Add(record) | Change::AddFirstAdmin(record) => {
                records::insert(users, name, &records::decode(record))
            }
            Change::Put(record) => {
                let _ = users.remove(name);
                records::insert(users, name, &records::decode(record));
            }

            Change::Remove { id_hash } | Change::SetFields { id_hash, .. }
                if actual_hash != Some(*id_hash) => {}
            Change::Remove { .. } => drop(users.remove(name)),
            Change::SetFields { fields: edited, .. } => {
                let user = users.get_mut(name).expect("the user has this id");
                let mut all = fields::split(user);
                for (field, value) in edited {
                    match value {
                        Some(value) => all.insert(field.clone(), value.clone()),
                        None => all.remove(field),
                    };
                }
                if let Some(changed) = fields::join(&all) {
                    *user = changed;
                }
            }
        }
    }
}

wire_struct! {
    /// What has changed in the file between two syncs.
    struct Edit {
        number: u64,
        /// The file's secret, for a cluster that requires no login yet.
        secret: [u8; 32],
        changes: Vec<(String, Change)>,
    }
}

wire_struct! {
    #[derive(Default)]
    pub(super) struct PendingEdits {
        edits: Vec<Edit>,
    }
}

/// Returns the name of the record with the number of this node's last edit.
fn counter_name(cx: &Context) -> String {
    format!(":edits:{}", hex(cx.storage.broker_id()))
}

fn last_entered(cx: &Context) -> u64 {
    let value = cx.catalog.value(Kind::User, &counter_name(cx));
    value.and_then(|value| u64::decode(value).ok()).unwrap_or(0)
}

/// Returns the hashes of this node's latest edits in the catalog, the oldest first.
fn entered_hashes(cx: &Context) -> Vec<u64> {
    let value = cx.catalog.value(Kind::User, &counter_name(cx));
    let (_, hashes) = value
        .and_then(|value| <(u64, Vec<u64>)>::decode(value).ok())
        .unwrap_or_default();
    hashes
}

impl Edit {
    fn digest(&self) -> u64 {
        stable_hash(&self.encode())
    }
}

impl PendingEdits {
    fn remaining(&self, cx: &Context) -> impl Iterator<Item = &Edit> {
        let entered = last_entered(cx);
        self.edits.iter().filter(move |edit| edit.number > entered)
    }

    pub(super) fn is_empty(&self, cx: &Context) -> bool {
        self.remaining(cx).next().is_none()
    }

    pub(super) fn push(&mut self, cx: &Context, file: &Users, changes: Vec<(String, Change)>) {
        let last = self.edits.last().map_or(0, |edit| edit.number);
        self.edits.push(Edit {
            number: last.max(last_entered(cx)) + 1,
            secret: *file.secret(),
            changes,
        });
    }

    /// Forgets the edits that the catalog has.
    ///
    /// If it has another edit under the same number, this node was restored. The edit may then come
    /// from the backup, and grant what was revoked since. So only its revocations are kept.
    pub(super) fn prune(&mut self, cx: &mut Context) {
        let entered = last_entered(cx);
        let hashes = entered_hashes(cx);
        let mut passed = Vec::from_iter(self.edits.extract_if(.., |edit| edit.number <= entered));
        passed.retain(|edit| !hashes.contains(&edit.digest()));

        for edit in passed {
            let mut revocations = Vec::new();
            for (name, change) in edit.changes {
                let kept = change.revocations();
                if kept.as_ref() != Some(&change) {
                    cx.outbox.warn(format!(
                        "the offline change of user {name:?} was made to a restored users file, so only its removals \
                         apply; repeat the rest now"
                    ));
                }
                if let Some(kept) = kept {
                    revocations.push((name, kept));
                }
            }

            if !revocations.is_empty() {
                self.push(cx, &Users::new(edit.secret), revocations);
            }
        }
    }

    /// Returns the users that apply on this node: the catalog's, with the pending edits.
    pub(super) fn users(&self, cx: &Context) -> Option<Users> {
        let mut users = records::read(cx);
        for edit in self.remaining(cx) {
            let users = users.get_or_insert_with(|| Users::new(edit.secret));
            for (name, change) in &edit.changes {
                change.apply(users, name);
            }
        }
        users
    }

    /// Returns the command that gives the cluster these users, which include the pending edits.
    pub(super) fn command(&self, cx: &Context, users: &Users) -> Command {
        let command = records::replacement(cx, users);
        let Some(last) = self.remaining(cx).last() else {
            return command;
        };

        let mut hashes = entered_hashes(cx);
        let excess = hashes.len().saturating_sub(MAX_HASHES);
        hashes.drain(..excess);
        hashes.extend(self.remaining(cx).map(Edit::digest));
        command.put(
            Kind::User,
            &counter_name(cx),
            (last.number, hashes).encode(),
        )
    }

    /// Enters the edits in a catalog with which this broker will found or join a cluster.
    ///
    /// The administrator from the settings stays pending, because that cluster may have another.
    pub(super) fn apply_locally(&mut self, cx: &mut Context) {
        let Some(mut users) = self.users(cx) else {
            return;
        };
        self.edits.clear();

        let first_admin = users.iter().find(|(name, user)| {
            user.id == StoredUsers::FIRST_ADMIN_ID && cx.catalog.get(Kind::User, name).is_none()
        });
        if let Some((name, user)) = first_admin {
            let name = name.to_owned();
            let change = Change::AddFirstAdmin(records::encode(user));

            let mut others = users.clone();
            others.remove(&name).expect("the user was just found");
            if !others.has_admin() {
                self.push(cx, &users, vec![(name, change)]);
                if others.is_empty() && !records::requires_login(cx) {
                    return;
                }
                users = others;
            }
        }

        if records::read(cx).as_ref() != Some(&users) {
            let command = records::replacement(cx, &users);
            for key in cx
                .apply_locally(&command)
                .expect("the conditions describe this catalog")
            {
                cx.catalog.reapply(key.kind, &key.name);
            }
        }
    }
}
