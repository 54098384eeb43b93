//! Lists the conflicts that keep a broker out of its cluster, and lets an operator resolve them.
//!
//! `cluster resolve` runs on the side that gives way. So the administrator of one side cannot
//! overwrite the definitions of the other.

use super::Admission;
use crate::peers::frames::Conflict;
use packhorse_catalog::Key;
use packhorse_engine::command::{
    Alarm, CatalogConflict, Hazard, Refusal, Stall, conflict, missing,
};
use packhorse_engine::context::Context;
use packhorse_engine::mail::parse_hex;
use packhorse_model::{BrokerId, SortedMap, SortedSet};

/// The code of the refusal, of the alarm and of readiness.
pub(in crate::peers) const CONFLICT: &str = "definition-conflict";
/// How many conflicts a refusal names. The log has more.
const MAX_NAMED: usize = 8;
/// How long a member remembers a joining broker that has stopped applying.
const MEMORY_MS: u64 = 60_000;

/// The conflicts between a joining broker and a cluster, as one side has them.
#[derive(Debug, Default)]
pub(super) struct Dispute {
    /// The nodes of the other side that took part in a comparison.
    pub(super) others: SortedMap<BrokerId, String>,
    pub(super) conflicts: Vec<Conflict>,
    /// The names for which an operator has chosen the other side's version.
    pub(super) conceded: SortedSet<Key>,
    /// The time of the latest comparison, in monotonic milliseconds.
    pub(super) compared_ms: u64,
}

fn is_named(wanted: &str, node: BrokerId, name: &str) -> bool {
    name == wanted || parse_hex(wanted) == Some(node)
}

impl Dispute {
    pub(super) fn is_recent(&self, cx: &Context) -> bool {
        cx.now.mono_ms() < self.compared_ms + MEMORY_MS
    }

    fn unresolved(&self) -> impl Iterator<Item = &Conflict> {
        self.conflicts
            .iter()
            .filter(|conflict| !conflict.is_resolvable || !self.conceded.contains(&conflict.key))
    }

    /// Lists the unresolved conflicts, each with its `hazard` to this side.
    fn list(&self, cx: &Context, hazard: fn(&Conflict) -> &Option<Hazard>) -> Vec<CatalogConflict> {
        let describe = |conflict: &Conflict| CatalogConflict {
            kind: conflict.key.kind.name(),
            name: conflict.key.name.clone(),
            nodes: vec![
                vec![cx.config.broker_name.clone()],
                self.others.values().cloned().collect(),
            ],
            hazard: if conflict.is_resolvable {
                hazard(conflict).clone()
            } else {
                None
            },
        };
        self.unresolved().map(describe).collect()
    }

    pub(super) fn refusal(&self) -> Stall {
        let named = self.conflicts.iter().take(MAX_NAMED);
        let mut list = Vec::from_iter(named.map(Conflict::describe)).join("; ");
        if self.conflicts.len() > MAX_NAMED {
            list += &format!("; and {} more in its log", self.conflicts.len() - MAX_NAMED);
        }

        let text = format!(
            "the joining broker stays out until these are changed or removed, or `packhorse cluster resolve` decides: \
             {list}"
        );
        Stall::new(CONFLICT, text)
    }

    /// Chooses the other side's version of one name, or of all.
    fn concede(&mut self, cx: &mut Context, from: &str, only: Option<&str>) -> Result<(), Refusal> {
        let chosen = Vec::from_iter(self.conflicts.iter().filter(|conflict| {
            conflict.is_resolvable && only.is_none_or(|only| only == conflict.key.name)
        }));
        if let Some(name) = only
            && chosen.is_empty()
        {
            return Err(no_conflict(from, name));
        }

        for Conflict { key, .. } in chosen {
            cx.outbox.info(format!(
                "{} {:?}: the definition of node {from:?} applies after the join",
                key.kind.name(),
                key.name
            ));
            self.conceded.insert(key.clone());
        }
        Ok(())
    }
}

fn no_conflict(from: &str, name: &str) -> Refusal {
    let detail = format!(
        "node {from:?} cannot resolve a conflict named {name:?}; see `packhorse cluster catalog`"
    );
    missing("conflict-not-found", detail)
}

impl Admission {
    /// Returns whether conflicts keep this broker out of its cluster.
    pub(in crate::peers) fn stays_out(&self) -> bool {
        !self.join_attempts.dispute.conflicts.is_empty()
    }

    pub(in crate::peers) fn alarm(&self) -> Option<Alarm> {
        self.stays_out().then(|| Alarm {
            code: CONFLICT,
            text: self.join_attempts.dispute.refusal().text,
        })
    }

    pub(in crate::peers) fn list_conflicts(&self, cx: &Context) -> Vec<CatalogConflict> {
        let refused = self
            .refused
            .values()
            .filter(|dispute| dispute.is_recent(cx));
        let mut list = Vec::new();
        for dispute in refused {
            list.extend(dispute.list(cx, |conflict| &conflict.hazard_to_cluster));
        }

        let own = &self.join_attempts.dispute;
        list.extend(own.list(cx, |conflict| &conflict.hazard_to_joiner));
        list.truncate(super::MAX_CONFLICTS);
        list
    }

    /// Resolves conflicts in favor of the node `from`, which is a name or a broker id. With `only`,
    /// resolves just the conflicts of that name. The choice takes effect with the next application.
    pub(in crate::peers) fn resolve(
        &mut self,
        cx: &mut Context,
        from: &str,
        only: Option<&str>,
    ) -> Result<(), Refusal> {
        self.refused.retain(|_, dispute| dispute.is_recent(cx));
        for dispute in self
            .refused
            .values_mut()
            .chain([&mut self.join_attempts.dispute])
        {
            if dispute
                .others
                .iter()
                .any(|(node, name)| is_named(from, *node, name))
            {
                return dispute.concede(cx, from, only);
            }
        }

        let is_on_this_side = is_named(from, cx.storage.broker_id(), &cx.config.broker_name)
            || cx
                .catalog
                .state()
                .members()
                .any(|(node, name)| is_named(from, node, name));
        if !is_on_this_side {
            let detail = format!(
                "the cluster has no node {from:?}; `packhorse cluster status` lists the nodes"
            );
            return Err(missing("node-not-found", detail));
        }

        if let Some(open) = self.list_conflicts(cx).first() {
            let detail = format!(
                "conflicts are resolved on the side that gives way; run `packhorse cluster resolve --from {}` on node {}",
                packhorse_access::shell_word(&cx.config.broker_name),
                open.nodes[1].join(" or ")
            );
            return Err(conflict("resolve-elsewhere", detail));
        }
        only.map_or(Ok(()), |name| Err(no_conflict(from, name)))
    }
}
