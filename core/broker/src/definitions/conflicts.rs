//! Lists and resolves conflicts. A conflict is a name that nodes had defined differently before
//! they shared a catalog. Each node keeps its own definition until an operator chooses one.

use packhorse_catalog::{Change, Kind};
use packhorse_engine::command::{Alarm, CatalogConflict, Refusal, missing};
use packhorse_engine::context::Context;
use packhorse_engine::mail::{hex, parse_hex};
use packhorse_engine::topology::{Record, is_uniform};
use packhorse_lane::wire::{Definition, Wire};
use packhorse_model::{BrokerId, SortedMap};

const MAX_LISTED: usize = 1000;

fn node_name(cx: &Context, node: BrokerId) -> String {
    let stored = cx
        .catalog
        .value(Kind::Node, &hex(node))
        .and_then(|value| String::decode(value).ok());
    stored.unwrap_or_else(|| hex(node))
}

/// Describes a conflict, with the nodes grouped by the value that they have.
fn describe(cx: &Context, definition: &Definition) -> CatalogConflict {
    let mut groups = SortedMap::<_, Vec<_>>::new();
    for (node, value) in &definition.values {
        groups.entry(value).or_default().push(node_name(cx, *node));
    }

    let kind = Kind::from_number(definition.kind).map_or("unknown", Kind::name);
    let mut conflict = CatalogConflict::default();
    conflict.kind = kind;
    conflict.name = definition.name.clone();
    conflict.nodes = groups.into_values().collect();
    conflict
}

pub(crate) fn list_conflicts(cx: &Context) -> Vec<CatalogConflict> {
    cx.catalog
        .conflicts()
        .take(MAX_LISTED)
        .map(|definition| describe(cx, definition))
        .collect()
}

pub(crate) fn alarm(cx: &Context) -> Option<Alarm> {
    let count = cx.catalog.conflicts().count();
    if count == 0 || cx.network.cluster.is_none() {
        return None;
    }

    Some(Alarm {
        code: "catalog-conflict",
        text: format!(
            "the nodes disagree on {count} of their definitions, and each keeps its own; list them with `packhorse \
             cluster catalog`, and choose with `packhorse cluster resolve --from NODE`"
        ),
    })
}

/// Resolves conflicts in favor of the node `from`, which is a name or a broker id. With `only`,
/// resolves just the conflicts of that name.
pub(crate) fn resolve(cx: &mut Context, from: &str, only: Option<&str>) -> Result<(), Refusal> {
    let is_named = |node: BrokerId| parse_hex(from) == Some(node) || node_name(cx, node) == from;
    let is_member = cx
        .catalog
        .list(Kind::Node, "")
        .filter_map(|node| parse_hex(&node.name))
        .any(is_named);
    if !is_member {
        let detail =
            format!("the cluster has no node {from:?}; `packhorse cluster status` lists the nodes");
        return Err(missing("node-not-found", detail));
    }

    // Returns the kind, the name and the named node's value, for a conflict that is to be resolved.
    let choose = |conflict: &Definition| {
        let kind = Kind::from_number(conflict.kind)?;
        let (_, value) = conflict.values.iter().find(|(node, _)| is_named(*node))?;
        let binding = match value {
            Some(value) if kind == Kind::Subscription => {
                Record::decode(value).ok().and_then(|record| record.binding)
            }
            _ => None,
        };

        if only.is_some_and(|only| only != conflict.name) {
            return None;
        }
        // Changing a subscription's filters discards its messages. A conflict between filters
        // therefore stays until the subscription's client attaches again.
        if binding.is_some_and(|binding| !is_uniform(cx, &binding)) {
            return None;
        }
        Some((kind, conflict.name.clone(), value.as_deref().map(Vec::from)))
    };
    let chosen = Vec::from_iter(cx.catalog.conflicts().filter_map(choose));
    if let Some(name) = only
        && chosen.is_empty()
    {
        let detail = format!(
            "node {from:?} cannot resolve a conflict named {name:?}; see `packhorse cluster catalog`"
        );
        return Err(missing("conflict-not-found", detail));
    }

    for (kind, name, value) in chosen {
        cx.outbox.info(format!(
            "{} {name:?}: all nodes now use the definition of node {from:?}",
            kind.name()
        ));
        cx.define(kind, &name, value, Change::Explicit);
        cx.catalog.reapply(kind, &name);
    }
    Ok(())
}
