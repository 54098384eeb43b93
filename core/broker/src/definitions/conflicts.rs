//! Definitions that are older than the catalog and differ between nodes, and the command that chooses among them.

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

fn describe(
    cx: &Context,
    Definition {
        kind, name, values, ..
    }: &Definition,
) -> CatalogConflict {
    let mut groups = SortedMap::<_, Vec<_>>::new();
    values
        .iter()
        .for_each(|(node, value)| groups.entry(value).or_default().push(node_name(cx, *node)));
    let kind = Kind::from_number(*kind).map_or("unknown", Kind::name);
    let mut conflict = CatalogConflict::default();
    conflict.kind = kind;
    conflict.name = name.clone();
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
    (count > 0 && cx.network.cluster.is_some()).then(|| Alarm {
        code: "catalog-conflict",
        text: format!(
            "the nodes disagree on {count} of their definitions, and each keeps its own; list them with `packhorse \
             cluster catalog`, and choose with `packhorse cluster resolve --from NODE`"
        ),
    })
}

/// Gives all nodes the values that one node has, for all conflicts or for those of one name.
pub(crate) fn resolve(cx: &mut Context, from: &str, only: Option<&str>) -> Result<(), Refusal> {
    let is_named = |node: BrokerId| parse_hex(from) == Some(node) || node_name(cx, node) == from;
    if !cx
        .catalog
        .list(Kind::Node, "")
        .filter_map(|node| parse_hex(&node.name))
        .any(is_named)
    {
        let detail =
            format!("the cluster has no node {from:?}; `packhorse cluster status` lists the nodes");
        return Err(missing("node-not-found", detail));
    }
    let choose = |Definition {
                      kind, name, values, ..
                  }: &Definition| {
        let (kind, (_, value)) = (
            Kind::from_number(*kind)?,
            values.iter().find(|(node, _)| is_named(*node))?,
        );
        // Other filters would discard a subscription's messages, so its client's next attach decides on those.
        let binding = value
            .as_ref()
            .filter(|_| kind == Kind::Subscription)
            .and_then(|it| Record::decode(it).ok()?.binding);
        let is_chosen =
            only.is_none_or(|only| only == name) && binding.is_none_or(|it| is_uniform(cx, &it));
        is_chosen.then(|| (kind, name.clone(), value.as_deref().map(Vec::from)))
    };
    let chosen = Vec::from_iter(cx.catalog.conflicts().filter_map(choose));
    if let Some(name) = only.filter(|_| chosen.is_empty()) {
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
