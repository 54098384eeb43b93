//! Compares the definitions of a joining broker with those of its cluster.

use crate::peers::users::records::{self, IMPORTERS};
use bytes::Bytes;
use packhorse_catalog::{Change, DeclaredQueue, Exchange, Kind, change_of, is_tombstone};
use packhorse_engine::context::Context;
use packhorse_engine::mail::parse_hex;
use packhorse_engine::topology::Record;
use packhorse_lane::wire::{Definition, Wire};
use packhorse_model::{BrokerId, PolicyPatch, SortedMap};

/// The cluster's records that are needed for the comparison: its nodes, and those with a name that
/// this broker also defines.
#[derive(Debug, Default)]
pub(super) struct Overlap(SortedMap<(Kind, String), Definition>);

/// What must happen to a record that both sides have.
#[derive(PartialEq, Eq)]
enum Verdict {
    /// The usual merge harms neither side.
    Merge,
    /// The cluster's record applies, even if this broker's is newer.
    TakeTheirs,
    /// This broker's record applies, although the cluster has deleted one of its name.
    KeepOwn,
    /// The broker cannot join. The text says why, and is printed after the record's name.
    Conflict(&'static str),
}

fn is_imported(record: &Definition) -> bool {
    change_of(record) == Change::Imported
}

/// Returns the user that a record of an account or an amendment belongs to.
fn user_of(record_name: &str) -> &str {
    record_name.split(':').next().unwrap_or_default()
}

fn describe(kind: Kind, name: &str, difference: &str) -> String {
    format!("{} {name:?} {difference}", kind.name())
}

impl Overlap {
    /// Adds those records of a page of the cluster's catalog that the comparison needs.
    pub(super) fn extend(&mut self, cx: &Context, page: Vec<Definition>) {
        for record in page {
            let Some(kind) = Kind::from_number(record.kind) else {
                continue;
            };
            let has = |kind, name: &str| cx.catalog.get(kind, name).is_some();
            let is_relevant = match kind {
                Kind::Node => true,
                Kind::User => record.name == IMPORTERS || has(Kind::User, user_of(&record.name)),
                Kind::DeclaredQueue => has(kind, &record.name) || has(Kind::Queue, &record.name),
                _ => has(kind, &record.name),
            };
            if is_relevant {
                self.0.insert((kind, record.name.clone()), record);
            }
        }
    }

    fn get(&self, kind: Kind, name: &str) -> Option<&Definition> {
        self.0.get(&(kind, name.to_owned()))
    }

    fn amendments(&self, user: &str) -> impl Iterator<Item = &Definition> {
        // `;` follows `:` in ASCII, so this range covers all names that begin with `user:`.
        let names = (Kind::User, format!("{user}:"))..(Kind::User, format!("{user};"));
        self.0.range(names).map(|(_, record)| record)
    }

    /// Describes everything that keeps this broker from joining.
    pub(super) fn conflicts(&self, cx: &Context) -> Vec<String> {
        let mut conflicts = Vec::new();
        for ((kind, name), theirs) in self.0.iter() {
            if let Verdict::Conflict(difference) = self.judge(cx, *kind, theirs) {
                conflicts.push(describe(*kind, name, difference));
            }
            if *kind == Kind::Queue && self.is_declared_differently(cx, theirs) {
                conflicts.push(describe(
                    Kind::DeclaredQueue,
                    name,
                    "has other flags or arguments in the cluster",
                ));
            }
        }

        // If the cluster has imported this broker's users before, the broker runs on a backup from
        // before that join. It must not bring back users that were removed after the backup.
        let own = cx.storage.broker_id();
        let has_joined_before = self
            .get(Kind::User, IMPORTERS)
            .is_some_and(|record| record.values.iter().any(|(node, _)| *node == own));
        if has_joined_before {
            for account in records::accounts(cx).filter(|account| !is_tombstone(account)) {
                if self.get(Kind::User, &account.name).is_none() {
                    conflicts.push(describe(
                        Kind::User,
                        &account.name,
                        "was not there when this broker first joined",
                    ));
                }
            }
        }
        conflicts
    }

    /// Prepares the local catalog for the merge, so that a deletion on one side from before the
    /// join does not delete the other side's definition. Also replaces local users with their
    /// equivalents in the cluster.
    pub(super) fn reconcile(self, cx: &mut Context, node: BrokerId) {
        let wall_ms = cx.wall_ms();
        for ((kind, name), theirs) in self.0.iter() {
            match self.judge(cx, *kind, theirs) {
                Verdict::TakeTheirs => {
                    cx.catalog.forget(cx.storage.batch(), theirs.kind, name);
                    cx.catalog
                        .merge(cx.storage.batch(), wall_ms, theirs.clone(), Some(node));
                    if *kind == Kind::User {
                        for amendment in self.amendments(name) {
                            cx.catalog.merge(
                                cx.storage.batch(),
                                wall_ms,
                                amendment.clone(),
                                Some(node),
                            );
                        }
                    }
                }

                Verdict::KeepOwn => {
                    // Define the local value again, with a version that beats the cluster's
                    // tombstone.
                    let values = vec![(
                        cx.storage.broker_id(),
                        cx.catalog.value(*kind, name).cloned(),
                    )];
                    let revived = Definition {
                        version: theirs.version.saturating_add(1),
                        values,
                        ..theirs.clone()
                    };
                    cx.catalog.merge(cx.storage.batch(), wall_ms, revived, None);
                }

                Verdict::Merge | Verdict::Conflict(_) => {}
            }
        }
    }

    /// Compares one of the cluster's records with the local record of the same name. A record
    /// without a value was deleted.
    fn judge(&self, cx: &Context, kind: Kind, theirs: &Definition) -> Verdict {
        let is_amendment = kind == Kind::User && theirs.name.contains(':');
        if is_amendment || matches!(kind, Kind::Node | Kind::Home) {
            return Verdict::Merge;
        }
        let Some(own) = cx.catalog.get(kind, &theirs.name) else {
            return Verdict::Merge;
        };

        let their_values =
            Vec::from_iter(theirs.values.iter().filter_map(|(_, value)| value.as_ref()));
        match (cx.catalog.value_of(own), &their_values[..]) {
            (None, []) => Verdict::Merge,
            (None, _) => Verdict::TakeTheirs,
            (Some(_), []) if kind == Kind::User => {
                Verdict::Conflict("was removed from the cluster")
            }
            (Some(_), []) => Verdict::KeepOwn,
            (Some(account), [their_account, ..]) if kind == Kind::User => {
                self.judge_user(cx, own, theirs, account, their_account)
            }
            // Imported values do not replace each other: each node keeps its own until an operator
            // runs `cluster resolve`.
            _ if is_imported(own) && is_imported(theirs) && self.has_value_of_each_node(theirs) => {
                Verdict::Merge
            }
            (Some(value), _) => {
                let found = their_values
                    .iter()
                    .find_map(|their_value| difference(kind, value, their_value));
                found.map_or(Verdict::Merge, Verdict::Conflict)
            }
        }
    }

    /// Compares two accounts of one user name. They conflict if the merge would change the user's
    /// credentials or rights.
    fn judge_user(
        &self,
        cx: &Context,
        own: &Definition,
        theirs: &Definition,
        account: &Bytes,
        their_account: &Bytes,
    ) -> Verdict {
        const DIFFERS: Verdict =
            Verdict::Conflict("has other credentials or rights in the cluster");
        if is_imported(theirs) {
            // An imported account applies only on its own node, and replaces no other.
            let earlier = theirs
                .values
                .iter()
                .find(|(node, _)| *node == cx.storage.broker_id());
            let is_unchanged = earlier.is_none_or(|(_, earlier)| earlier.as_ref() == Some(account));
            return if is_imported(own) && is_unchanged {
                Verdict::Merge
            } else {
                DIFFERS
            };
        }

        let name = &theirs.name;
        if account == their_account
            || records::is_equivalent(cx, name, account, their_account, self.amendments(name))
        {
            Verdict::TakeTheirs
        } else {
            DIFFERS
        }
    }

    /// Returns whether every node of the cluster has imported its own value into the record.
    fn has_value_of_each_node(&self, record: &Definition) -> bool {
        // `Kind::User` follows `Kind::Node`, so this range covers all records of nodes.
        let nodes = self
            .0
            .range((Kind::Node, String::new())..(Kind::User, String::new()));
        let mut members = nodes
            .filter(|(_, node)| !is_tombstone(node))
            .filter_map(|((_, id), _)| parse_hex(id));
        members.all(|member| record.values.iter().any(|(node, _)| *node == member))
    }

    /// Returns whether both sides have the queue, but declare it differently. A declaration on only
    /// one side counts too, because it could make the other's queue exclusive, transient or
    /// short-lived.
    fn is_declared_differently(&self, cx: &Context, their_queue: &Definition) -> bool {
        let name = &their_queue.name;
        if is_tombstone(their_queue) || cx.catalog.value(Kind::Queue, name).is_none() {
            return false;
        }

        let own = cx.catalog.value(Kind::DeclaredQueue, name);
        let theirs = self
            .get(Kind::DeclaredQueue, name)
            .and_then(|record| cx.catalog.value_of(record));
        declaration(own) != declaration(theirs)
    }
}

/// Returns a declaration without its creator. A queue that has none counts as durable and without
/// arguments.
fn declaration(value: Option<&Bytes>) -> DeclaredQueue {
    match value.and_then(|value| DeclaredQueue::decode(value).ok()) {
        Some(declared) => DeclaredQueue {
            creator: None,
            ..declared
        },
        None => DeclaredQueue {
            durable: true,
            ..DeclaredQueue::default()
        },
    }
}

/// Says how two values of a definition differ in their effect, if they do.
fn difference(kind: Kind, own: &[u8], theirs: &[u8]) -> Option<&'static str> {
    match kind {
        Kind::Queue | Kind::Topic | Kind::Subscription => {
            let own = Record::decode(own).unwrap_or_default();
            let theirs = Record::decode(theirs).unwrap_or_default();
            if own
                .binding
                .as_ref()
                .is_some_and(|binding| !theirs.has_filters_of(binding))
            {
                return Some("has another topic or filter in the cluster");
            }
            (settings(&own) != settings(&theirs)).then_some("has other settings in the cluster")
        }

        Kind::Exchange => {
            let read = |value| {
                Exchange::decode(value)
                    .map(|exchange| Exchange {
                        creator: None,
                        ..exchange
                    })
                    .ok()
            };
            (read(own) != read(theirs))
                .then_some("has another type or other arguments in the cluster")
        }

        // `is_declared_differently` compares declarations.
        Kind::DeclaredQueue => None,
        _ => (own != theirs).then_some("is defined differently in the cluster"),
    }
}

fn settings(record: &Record) -> PolicyPatch {
    record.settings().map(|(own, _)| own).unwrap_or_default()
}
