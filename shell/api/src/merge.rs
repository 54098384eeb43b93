//! How the statistics of several nodes combine into those of their cluster.
//!
//! The rules are applied to JSON, so that the fields of a newer node stay in its answer. They have
//! no rule here, and so get no value for the cluster.

use serde_json::{Map, Value};

/// How the values that the nodes have for one field combine.
#[derive(Clone, Copy, Debug)]
pub enum Rule {
    /// The field is no statistic, or describes only its node.
    Own,
    /// Each node has its part.
    Sum,
    /// A count of what all nodes share. Some may not have it all yet, so it is the maximum.
    Shared,
    /// The greatest age or the latest time.
    Max,
    /// The earliest time.
    Min,
    /// True if it is on any node.
    Any,
    /// The value of the first node that has one.
    First,
    /// The fields of another type, which are among those of this one.
    Flattened(Rules),
}

impl Rule {
    /// Returns the value for a node that lacks the object.
    pub fn absent(self) -> Value {
        match self {
            Rule::Sum | Rule::Shared => 0.into(),
            Rule::Any => false.into(),
            Rule::Own | Rule::Max | Rule::Min | Rule::First | Rule::Flattened(_) => Value::Null,
        }
    }

    /// Combines a node's value with those before it. Returns `None` if it changes nothing.
    pub fn combine(self, before: Option<&Value>, value: &Value) -> Option<Value> {
        let total = before.and_then(Value::as_u64);
        let combined = match self {
            Rule::Own | Rule::Flattened(_) => return None,
            Rule::Sum => total.unwrap_or(0).saturating_add(value.as_u64()?).into(),
            Rule::Shared | Rule::Max => total.unwrap_or(0).max(value.as_u64()?).into(),
            Rule::Min => total.unwrap_or(u64::MAX).min(value.as_u64()?).into(),
            Rule::Any => (value.as_bool()? || before == Some(&Value::Bool(true))).into(),
            Rule::First if before.is_some() || value.is_null() => return None,
            Rule::First => value.clone(),
        };
        Some(combined)
    }
}

/// The rule for each field of a type.
#[derive(Clone, Copy, Debug)]
pub struct Rules(pub(crate) &'static [(&'static str, Rule)]);

impl Rules {
    /// Returns the rule for a field of the JSON object, unless this version does not know the field.
    pub fn of(self, field: &str) -> Option<Rule> {
        self.0.iter().find_map(|&(name, rule)| match rule {
            Rule::Flattened(inner) => inner.of(field),
            _ if name == field => Some(rule),
            _ => None,
        })
    }

    /// Adds one node's `object` to the statistics of the cluster.
    pub fn merge(self, cluster: &mut Map<String, Value>, object: &Value) {
        for (field, value) in object.as_object().into_iter().flatten() {
            if let Some(rule) = self.of(field)
                && let Some(combined) = rule.combine(cluster.get(field), value)
            {
                cluster.insert(field.clone(), combined);
            }
        }
    }
}

/// A response with statistics. Implement it with `merge_rules!`, which needs a rule for every field.
pub trait Merge {
    const RULES: Rules;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::queues::Queue;
    use serde_json::json;

    fn merged(queues: &[Value]) -> Value {
        let mut cluster = Map::new();
        for queue in queues {
            Queue::RULES.merge(&mut cluster, queue);
        }
        cluster.into()
    }

    #[test]
    fn each_statistic_of_a_queue_follows_its_rule() {
        let cluster = merged(&[
            json!({"shard": 1, "depth": 2, "oldest_age_ms": 9, "full": false, "full_limit": null}),
            json!({"shard": 2, "depth": 3, "oldest_age_ms": 4, "full": true, "full_limit": "bytes"}),
            json!({"shard": 3, "depth": 0, "oldest_age_ms": null, "full": false, "full_limit": null}),
        ]);

        let expected = json!({"depth": 5, "oldest_age_ms": 9, "full": true, "full_limit": "bytes"});
        assert_eq!(cluster, expected);
    }

    #[test]
    fn a_number_that_only_a_newer_node_knows_is_not_summed() {
        let cluster = merged(&[json!({"depth": 1}), json!({"depth": 1, "port": 5672})]);

        assert_eq!(cluster, json!({"depth": 2}));
    }
}
