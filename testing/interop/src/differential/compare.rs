//! Compares what a client observed on the two brokers.

use std::collections::BTreeSet;
use std::{fmt, slice};

use serde_json::Value as Json;

use super::import::{Importer, Review};
use super::intended::{Handling, Intended};
use super::script::Script;

/// A field in which a client tells the rules what it has done with a message. It is not compared.
pub(super) const HISTORY: &str = "history";

/// The observations of one script: one for each step, and a last one of what was left in the queues.
pub(super) struct Observed {
    pub(super) peer: Vec<Json>,
    pub(super) ours: Vec<Json>,
    /// What the import reported about the script's installation.
    pub(super) report: Vec<String>,
}

pub(super) enum Verdict {
    Agree,
    /// The comparison has met only intended differences, most recently this one, and Packhorse lost nothing.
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
    let lost: Vec<String> = bodies(&observed.peer)
        .difference(&bodies(&observed.ours))
        .cloned()
        .collect();
    let mut verdict = Verdict::Agree;

    for (position, (peer, ours)) in observed.peer.iter().zip(&observed.ours).enumerate() {
        if without(peer, &[HISTORY]) == without(ours, &[HISTORY]) {
            continue;
        }

        let difference = Difference {
            position,
            step: script
                .steps
                .get(position)
                .cloned()
                .unwrap_or_else(|| "the end".into()),
            peer: peer.clone(),
            ours: ours.clone(),
            lost: lost.clone(),
        };

        if let Some(importer) = importer {
            match (importer.review)(script, observed, &difference) {
                Review::WidenedRight => return Verdict::Differ(difference),
                Review::Reported(kind) => return Verdict::Reported(kind),
                Review::Unreported => {}
            }
        }

        match intended
            .iter()
            .find(|rule| rule.explains(script, &difference))
        {
            Some(rule)
                if matches!(rule.handling, Handling::Isolated(_)) && bodies_agree(&difference) =>
            {
                verdict = Verdict::Intended(rule.name);
            }
            // No rule excuses a lost message.
            Some(rule) if lost.is_empty() => return Verdict::Intended(rule.name),
            _ => return Verdict::Differ(difference),
        }
    }
    verdict
}

fn bodies_agree(difference: &Difference) -> bool {
    bodies(slice::from_ref(&difference.peer)) == bodies(slice::from_ref(&difference.ours))
}

/// Returns `value` without the fields of these names, at any depth.
pub(super) fn without(value: &Json, names: &[&str]) -> Json {
    match value {
        Json::Array(items) => items.iter().map(|item| without(item, names)).collect(),
        Json::Object(fields) => fields
            .iter()
            .filter(|(name, _)| !names.contains(&name.as_str()))
            .map(|(name, field)| (name.clone(), without(field, names)))
            .collect(),
        _ => value.clone(),
    }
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
    fn the_comparison_continues_after_an_isolated_difference() {
        let rules = [Intended {
            name: "first",
            handling: Handling::Isolated(|_, difference| difference.position == 0),
        }];
        let observed = Observed {
            peer: vec![json!(1), json!(1)],
            ours: vec![json!(2), json!(2)],
            report: Vec::new(),
        };

        let verdict = judge(&Script::new(Vec::new()), &observed, &rules, None);

        assert!(matches!(
            verdict,
            Verdict::Differ(Difference { position: 1, .. })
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
