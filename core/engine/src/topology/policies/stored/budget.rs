//! Limits what the patterns of one virtual host's policies cost together.
//!
//! Every shard matches a new name against all of them at once, while the other hosts wait. Only a
//! change that adds cost is refused. A stored policy always applies, because a queue may depend on it.

use super::policy::{Matcher, StoredPolicy};
use super::table::Table;
use crate::command::{PolicyDefinition, PolicyId};
use crate::context::Context;
use packhorse_catalog::{Command, Condition, Kind};
use packhorse_model::SortedMap;
use packhorse_regex::Regex;

/// The budget, in the steps of [`Regex::cost`]. Operator policies have one of their own, so that a
/// policymaker cannot keep them out.
const MAX_STEPS: usize = 3_000_000;
/// Changes that add at most this many steps may pass each other in a cluster.
const MAX_CONCURRENT_STEPS: usize = 3_000;

fn cost_of_wildcards(pattern: &str) -> usize {
    const MAX_SEGMENTS: usize = 128;

    // What follows a `#` is tried again at each segment of the name.
    let retried = pattern.split('.').skip_while(|segment| *segment != "#");
    MAX_SEGMENTS * retried.count().max(1)
}

fn cost_of_stored(policy: &StoredPolicy) -> usize {
    match &policy.matcher {
        Matcher::Wildcards(pattern) => cost_of_wildcards(pattern.as_str()),
        Matcher::Regex(regex) => regex.cost(),
    }
}

fn cost_of_new(definition: &PolicyDefinition) -> usize {
    if definition.is_regex {
        Regex::stored(&definition.pattern).cost()
    } else {
        cost_of_wildcards(&definition.pattern)
    }
}

/// Checks that policies fit into the budgets of their hosts. Returns the start of the command that
/// stores them.
pub(super) fn check(
    cx: &Context,
    table: &Table,
    definitions: &[PolicyDefinition],
) -> Result<Command, String> {
    // The records that share a budget have names with the same prefix.
    let mut by_prefix: SortedMap<String, Vec<&PolicyDefinition>> = SortedMap::new();
    for definition in definitions {
        let id = &definition.id;
        let prefix = PolicyId::new(&id.vhost, "", id.is_operator).key();
        by_prefix.entry(prefix).or_default().push(definition);
    }

    let mut command = Command::new();
    for (prefix, changed) in by_prefix {
        let mut costs = recorded_costs(cx, table, &prefix);
        let before = total(&costs);
        for definition in &changed {
            costs.insert(definition.id.key(), cost_of_new(definition));
        }

        let after = total(&costs);
        if after > MAX_STEPS && after > before {
            let costliest = changed
                .iter()
                .max_by_key(|definition| costs.get(&definition.id.key()));
            return Err(format!(
                "cannot set {}: the patterns of a virtual host's policies must cost at most \
                 {MAX_STEPS} steps together, got {after}; begin expressions with ^, and avoid \
                 look-arounds after repetitions",
                costliest.expect("a prefix has a policy").id
            ));
        }
        if after.saturating_sub(before) > MAX_CONCURRENT_STEPS {
            command = exclude_concurrent(command, cx, prefix);
        }
    }
    Ok(command)
}

fn total(costs: &SortedMap<String, usize>) -> usize {
    costs.values().copied().fold(0, usize::saturating_add)
}

/// Returns the cost of each record with this prefix. The catalog can be ahead of the table.
fn recorded_costs(cx: &Context, table: &Table, prefix: &str) -> SortedMap<String, usize> {
    let mut costs = SortedMap::new();
    for (key, record) in cx.catalog.state().list(Kind::Policy, prefix) {
        let cost = if table.value(key) == Some(&record.value) {
            table.get(key).map(cost_of_stored)
        } else {
            StoredPolicy::decode(key, &record.value)
                .as_ref()
                .map(cost_of_stored)
        };
        costs.insert(key.to_owned(), cost.unwrap_or(0));
    }
    costs
}

/// Makes commands that were checked against the same state conflict, so that all but one are checked
/// again. Each requires the revision of the first policy, and raises it by storing the same value.
fn exclude_concurrent(command: Command, cx: &Context, prefix: String) -> Command {
    if let Some((key, record)) = cx.catalog.state().list(Kind::Policy, &prefix).next() {
        return command
            .require(cx.catalog.unchanged(Kind::Policy, key))
            .put(Kind::Policy, key, record.value.clone());
    }

    command.require(Condition::FewerThan {
        kind: Kind::Policy,
        prefix,
        limit: 1,
    })
}
