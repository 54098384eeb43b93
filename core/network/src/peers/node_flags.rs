//! The flags that a node stores about its own membership in the cluster, and the catalog records
//! that tell all nodes that one of them is draining or removed.

use packhorse_catalog::Kind;
use packhorse_engine::context::Context;
use packhorse_engine::mail::hex;
use packhorse_lane::wire::Wire;
use packhorse_model::{BrokerId, SortedMap};
use packhorse_store::MetaKind;

/// This node was removed from its cluster. `shell/sql/src/other_nodes.rs` reads this key.
pub(super) const REMOVED: &str = "removed";
/// The log has this node's removal and goes on without it, so this node no longer connects.
pub(super) const FORGOTTEN: &str = "forgotten";
/// The broker has served on its own, and no node has accepted it since. `shell/sql` reads this key
/// too.
pub(super) const ALONE: &str = "alone";
/// The broker had no definitions when it first tried to join, and has not joined yet.
pub(super) const NEW: &str = "new";
/// The store was restored, and the local copy of the log has not been dropped since.
pub(super) const STALE_LOG: &str = "stale-log";
/// Another node has refused this data directory as a copy.
pub(super) const COPY: &str = "copy";
/// A short hash of the last secret that another node accepted.
pub(super) const SECRET: &str = "secret";
/// The stored bridges are in the catalog.
pub(super) const BRIDGES_IMPORTED: &str = "bridges";

/// Prefixes of a broker id in the names of [`Kind::Node`] records.
pub(super) const REMOVED_NODE: &str = "removed:";
pub(super) const DRAINING_NODE: &str = "draining:";

#[derive(Debug, Default)]
pub(super) struct NodeFlags(SortedMap<String, u16>);

impl NodeFlags {
    pub(super) fn recover(&mut self, key: &[u8], value: u16) {
        self.0.insert(String::from_utf8_lossy(key).into(), value);
    }

    pub(super) fn get(&self, name: &str) -> Option<u16> {
        self.0.get(name).copied()
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    /// Returns what follows `prefix` in the name of the first flag that begins with it.
    pub(super) fn value_of(&self, prefix: &str) -> Option<&str> {
        self.0.keys().find_map(|name| name.strip_prefix(prefix))
    }

    /// Removes the flags that begin with `prefix`, and adds one for `value`.
    pub(super) fn replace(&mut self, cx: &mut Context, prefix: &str, value: Option<&str>) {
        let names = self.0.keys().filter(|name| name.starts_with(prefix));
        for name in Vec::from_iter(names.cloned()) {
            self.remove(cx, &name);
        }
        if let Some(value) = value {
            self.insert(cx, &format!("{prefix}{value}"));
        }
    }

    /// Adds a flag of which only the presence matters.
    pub(super) fn insert(&mut self, cx: &mut Context, name: &str) {
        self.set(cx, name, Some(1));
    }

    pub(super) fn remove(&mut self, cx: &mut Context, name: &str) {
        self.set(cx, name, None);
    }

    /// Sets a flag, or removes it if `value` is `None`. Only a change is written to the store.
    pub(super) fn set(&mut self, cx: &mut Context, name: &str, value: Option<u16>) {
        if self.0.remove(name) != value {
            cx.storage.set_meta(
                MetaKind::NodeFlag,
                name.as_bytes().to_vec(),
                value.map(|value| value.encode()),
            );
        }
        if let Some(value) = value {
            self.0.insert(name.into(), value);
        }
    }
}

/// Returns the name of the catalog record that marks `node`.
pub(super) fn mark(prefix: &str, node: BrokerId) -> String {
    format!("{prefix}{}", hex(node))
}

/// Returns the name of the catalog record that says that a node of this name was abandoned.
pub(super) fn abandoned(name: &str) -> String {
    format!("abandoned:{name}")
}

pub(super) fn is_marked(cx: &Context, prefix: &str, node: BrokerId) -> bool {
    cx.catalog.value(Kind::Node, &mark(prefix, node)).is_some()
}

pub(super) fn is_reachable(cx: &Context, node: BrokerId) -> bool {
    let member = cx.members.others.get(&node);
    member.is_some_and(|member| member.path.is_some())
}

/// Returns the other nodes that can take over from a draining one.
pub(super) fn active_nodes(cx: &Context) -> impl Iterator<Item = BrokerId> {
    let reachable = cx
        .members
        .others
        .iter()
        .filter(|(_, member)| member.path.is_some());
    reachable
        .map(|(node, _)| *node)
        .filter(|node| !is_marked(cx, DRAINING_NODE, *node))
}
