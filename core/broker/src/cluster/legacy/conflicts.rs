//! Lists and resolves conflicts. A conflict is a name that nodes had defined differently before they
//! shared a catalog. Each node keeps its own definition until an operator chooses one, and the log
//! waits for that choice, because it has room for only one.

use super::{members, records};
use packhorse_catalog::legacy::{OldCatalog, Rank};
use packhorse_catalog::{Kind, hex, parse_hex};
use packhorse_engine::command::{CatalogConflict, Hazard, Refusal, missing};
use packhorse_engine::context::Context;
use packhorse_engine::mail::{Body, LanesMail, SubscriptionKey};
use packhorse_engine::topology::{Record, find_hazard};
use packhorse_lane::wire::{Definition, Wire};
use packhorse_model::{BrokerId, Pattern, SortedMap, SortedSet};

const MAX_LISTED: usize = 1000;

fn node_name(old: &OldCatalog, node: BrokerId) -> String {
    let stored = old
        .value(Kind::Node, &hex(node))
        .and_then(|value| String::decode(value).ok());
    stored.unwrap_or_else(|| hex(node))
}

/// Describes a conflict, with the nodes grouped by the value that they have.
fn describe(old: &OldCatalog, kind: Kind, record: &Definition) -> CatalogConflict {
    let mut groups = SortedMap::<_, Vec<_>>::new();
    for (node, value) in &record.values {
        groups.entry(value).or_default().push(node_name(old, *node));
    }

    CatalogConflict {
        kind: kind.name(),
        name: record.name.clone(),
        nodes: groups.into_values().collect(),
        hazard: hazard(kind, record),
    }
}

/// Compares all pairs of versions, because an operator may choose any of them for all nodes.
fn hazard(kind: Kind, record: &Definition) -> Option<Hazard> {
    let versions = || {
        record
            .values
            .iter()
            .filter_map(|(_, value)| value.as_deref())
    };
    versions()
        .flat_map(|old| versions().filter_map(move |new| find_hazard(kind, old, new)))
        .min_by_key(|hazard| hazard.needs_drop_oldest)
}

pub(super) fn list(old: &OldCatalog) -> Vec<CatalogConflict> {
    old.conflicts()
        .take(MAX_LISTED)
        .map(|(kind, record)| describe(old, kind, record))
        .collect()
}

/// Returns the user names that may stand for different people on different nodes.
pub(super) fn users(old: &OldCatalog) -> SortedSet<String> {
    let users = old.conflicts().filter(|(kind, _)| *kind == Kind::User);
    users.map(|(_, record)| record.name.clone()).collect()
}

/// Returns whether a record is of a subscription that takes other messages on some node.
fn has_differing_filters(kind: Kind, record: &Definition) -> bool {
    if kind != Kind::Subscription {
        return false;
    }

    let mut versions = record
        .values
        .iter()
        .filter_map(|(_, value)| Record::decode(value.as_ref()?).ok());
    let first = versions.next().and_then(|version| version.binding);
    first.is_some_and(|first| versions.any(|other| !other.has_filters_of(&first)))
}

/// Returns the subscriptions whose filters differ between nodes.
pub(super) fn subscriptions(old: &OldCatalog) -> SortedSet<SubscriptionKey> {
    old.conflicts()
        .filter(|(kind, record)| has_differing_filters(*kind, record))
        .map(|(_, record)| SubscriptionKey::from_record_name(&record.name))
        .collect()
}

/// Has the other nodes forward topic messages for this node's version of these subscriptions.
pub(super) fn set_disputed_subscriptions(cx: &mut Context, keys: SortedSet<SubscriptionKey>) {
    let has_changed = cx.cluster.set_disputed_subscriptions(keys);
    if has_changed {
        cx.outbox
            .post(Body::Lanes(LanesMail::TopicsChanged(Pattern::any())));
    }
}

pub(super) fn alarm(old: &OldCatalog) -> Option<String> {
    let count = old.conflicts().count();
    (count > 0).then(|| {
        format!(
            "the nodes disagree on {count} of their definitions, so each keeps its own and the upgrade \
             cannot complete; list them with `packhorse cluster catalog`, and choose with `packhorse \
             cluster resolve --from NODE`"
        )
    })
}

pub(super) fn resolve(
    cx: &mut Context,
    old: &mut OldCatalog,
    from: &str,
    only: Option<&str>,
) -> Result<(), Refusal> {
    let is_named = |node: BrokerId| parse_hex(from) == Some(node) || node_name(old, node) == from;

    let mut chosen = Vec::new();
    for (kind, record) in old.conflicts() {
        if only.is_none() && has_differing_filters(kind, record) {
            cx.outbox.warn(format!(
                "subscription {:?} has different filters, and choosing one turns the messages of the others into \
                 dead letters; consume those, and then resolve this conflict by its name",
                record.name
            ));
            continue;
        }

        if only.is_none_or(|only| only == record.name)
            && let Some((_, value)) = record.values.iter().find(|(node, _)| is_named(*node))
        {
            let choice = old.draft(
                cx.wall_ms(),
                kind,
                &record.name,
                value.clone(),
                Rank::Explicit,
            );
            chosen.push((kind, choice));
        }
    }

    if chosen.is_empty() && !members(old).any(is_named) {
        let detail =
            format!("the cluster has no node {from:?}; `packhorse cluster status` lists the nodes");
        return Err(missing("node-not-found", detail));
    }
    if let Some(name) = only
        && chosen.is_empty()
    {
        let detail = format!(
            "node {from:?} cannot resolve a conflict named {name:?}; see `packhorse cluster catalog`"
        );
        return Err(missing("conflict-not-found", detail));
    }

    for (kind, choice) in chosen {
        cx.outbox.info(format!(
            "{} {:?}: all nodes now use the definition of node {from:?}",
            kind.name(),
            choice.name
        ));
        records::merge(cx, old, &choice);
    }
    Ok(())
}
