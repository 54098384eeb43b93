//! Compares what a client observed on the two brokers.

use std::collections::BTreeSet;
use std::fmt;

use serde_json::Value as Json;

use super::import::{Importer, Review};
use super::intended::Intended;
use super::script::Script;

/// The observations of one script: one for each step, and a last one of what was left in the queues.
pub(super) struct Observed {
    pub(super) peer: Vec<Json>,
    pub(super) ours: Vec<Json>,
    /// What the import reported about the script's installation.
    pub(super) report: Vec<String>,
}

pub(super) enum Verdict {
    Agree,
    /// The first difference is the intended one of this name, and Packhorse lost nothing.
    Intended(&'static str),
    /// The import announced the first difference, which is of this kind.
    Reported(&'static str),
    Differ(Difference),
}

/// The first observation on which the brokers disagree. Later ones may only be its consequences.
pub(super) struct Difference {
    /// The position of the step in its script, or the script's length for the final observation.
    pub(super) position: usize,
    pub(super) step: Json,
    pub(super) peer: Json,
    pub(super) ours: Json,
    /// The bodies that the peer delivered at some time and Packhorse never did.
    pub(super) lost: Vec<String>,
}

impl fmt::Display for Difference {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(formatter, "step {}, {}", self.position + 1, self.step)?;
        writeln!(
            formatter,
            "  peer:      {}",
            differing_fields(&self.peer, &self.ours)
        )?;
        write!(
            formatter,
            "  Packhorse: {}",
            differing_fields(&self.ours, &self.peer)
        )?;
        if !self.lost.is_empty() {
            write!(
                formatter,
                "\n  only the peer delivered: {}",
                self.lost.join(", ")
            )?;
        }
        Ok(())
    }
}

/// Returns `value` without the fields of nested objects that are equal in `other`.
fn differing_fields(value: &Json, other: &Json) -> Json {
    let (Json::Object(fields), Json::Object(_)) = (value, other) else {
        return value.clone();
    };

    let differing = fields
        .iter()
        .filter(|(name, field)| other.get(name) != Some(field));
    differing
        .map(|(name, field)| (name.clone(), differing_fields(field, &other[name])))
        .collect()
}

pub(super) fn judge(
    script: &Script,
    observed: &Observed,
    intended: &[Intended],
    importer: Option<&Importer>,
) -> Verdict {
    let mut pairs = observed.peer.iter().zip(&observed.ours);
    let Some(position) = pairs.position(|(peer, ours)| peer != ours) else {
        return Verdict::Agree;
    };

    let difference = Difference {
        position,
        step: script
            .steps
            .get(position)
            .cloned()
            .unwrap_or_else(|| "the end".into()),
        peer: observed.peer[position].clone(),
        ours: observed.ours[position].clone(),
        lost: bodies(&observed.peer)
            .difference(&bodies(&observed.ours))
            .cloned()
            .collect(),
    };

    if let Some(importer) = importer {
        match (importer.review)(script, observed, &difference) {
            Review::WidenedRight => return Verdict::Differ(difference),
            Review::Reported(kind) => return Verdict::Reported(kind),
            Review::Unreported => {}
        }
    }

    // No rule excuses a lost message.
    if difference.lost.is_empty()
        && let Some(rule) = intended
            .iter()
            .find(|rule| rule.explains(script, &difference))
    {
        return Verdict::Intended(rule.name);
    }
    Verdict::Differ(difference)
}

/// Returns the values of all fields named `body`, which identify the delivered messages.
fn bodies(observations: &[Json]) -> BTreeSet<String> {
    let mut bodies = BTreeSet::new();
    let mut pending: Vec<&Json> = observations.iter().collect();

    while let Some(value) = pending.pop() {
        match value {
            Json::Array(items) => pending.extend(items),
            Json::Object(fields) => {
                if let Some(body) = fields.get("body") {
                    bodies.insert(body.to_string());
                }
                pending.extend(fields.values());
            }
            _ => {}
        }
    }
    bodies
}

#[cfg(test)]
mod tests {
    use super::super::intended::Handling;
    use super::*;
    use serde_json::json;

    const ANYTHING: [Intended; 1] = [Intended {
        name: "anything",
        handling: Handling::Explained(|_, _| true),
    }];

    fn verdict(peer: Json, ours: Json, intended: &[Intended]) -> Verdict {
        let observed = Observed {
            peer: vec![json!("ok"), peer],
            ours: vec![json!("ok"), ours],
            report: Vec::new(),
        };
        judge(
            &Script::new(vec![json!({"do": "send"})]),
            &observed,
            intended,
            None,
        )
    }

    #[test]
    fn a_difference_needs_a_rule() {
        assert!(matches!(verdict(json!(1), json!(1), &[]), Verdict::Agree));
        assert!(matches!(
            verdict(json!(1), json!(2), &[]),
            Verdict::Differ(Difference { position: 1, .. })
        ));
        assert!(matches!(
            verdict(json!(1), json!(2), &ANYTHING),
            Verdict::Intended("anything")
        ));
    }

    #[test]
    fn no_rule_explains_a_lost_message() {
        let both = json!({"q": [{"body": "a"}, {"body": "b"}]});
        let one = json!({"q": [{"body": "a"}]});

        assert!(matches!(
            verdict(both.clone(), one.clone(), &ANYTHING),
            Verdict::Differ(_)
        ));
        assert!(matches!(
            verdict(one, both, &ANYTHING),
            Verdict::Intended(_)
        ));
    }
}
