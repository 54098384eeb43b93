//! Decides whether the import's report explains a script's differences.
//!
//! Every message that differs in some queue needs its own explanation: a line of the report, on the element that applies to
//! this message and this queue. Without those messages, all observations must agree.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value as Json;

use super::explanations::{Deviation, Report};
use super::model::{Model, items, text};
use crate::differential::compare::{Difference, Observed};
use crate::differential::import::Review;
use crate::differential::script::Script;

/// A message in a queue.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Entry<'a> {
    body: &'a str,
    queue: &'a str,
}

/// The deliveries of each entry, by the positions of their steps.
type Deliveries<'a> = BTreeMap<Entry<'a>, Vec<(usize, &'a Json)>>;

pub(super) fn review(script: &Script, observed: &Observed, _: &Difference) -> Review {
    match explain_all(script, observed) {
        Some(kind) => Review::Reported(kind),
        None => Review::Unreported,
    }
}

/// Returns the kind of one of the differences, if all are explained.
fn explain_all(script: &Script, observed: &Observed) -> Option<&'static str> {
    let model = Model {
        steps: &script.steps,
    };
    let mut refused = Vec::new();

    for observations in [&observed.peer, &observed.ours] {
        for (step, result) in script.steps.iter().zip(observations) {
            if result["error"].is_string() {
                refused.push(step);
            }
        }
    }

    let report = Report {
        model,
        lines: &observed.report,
        refused,
    };

    let peer = deliveries(script, &observed.peer);
    let ours = deliveries(script, &observed.ours);
    let mut differing: BTreeSet<Entry<'_>> = peer.keys().chain(ours.keys()).copied().collect();
    differing.retain(|entry| peer.get(entry) != ours.get(entry));

    let mut kinds = Vec::new();
    let mut refused_by_one = BTreeSet::new();
    for (position, (peer, ours)) in observed.peer.iter().zip(&observed.ours).enumerate() {
        let step = script.steps.get(position).unwrap_or(&Json::Null);
        if !agree_without(&differing, step, peer, ours) {
            kinds.push(report.explain_result(step, peer, ours)?);
            refused_by_one.insert(text(&step["body"]));
        }
    }

    for entry in differing {
        if !refused_by_one.contains(entry.body) {
            kinds.push(report.explain(&Deviation {
                send: model.send_of(entry.body),
                queue: entry.queue,
                is_on_peer: peer.contains_key(&entry),
                is_on_ours: ours.contains_key(&entry),
                is_kept: ours.keys().any(|other| other.body == entry.body),
            })?);
        }
    }
    kinds.first().copied()
}

fn entry<'a>(step: &'a Json, message: &'a Json) -> Entry<'a> {
    Entry {
        body: text(&message["body"]),
        queue: text(&step["queue"]),
    }
}

fn deliveries<'a>(script: &'a Script, observations: &'a [Json]) -> Deliveries<'a> {
    let mut all = Deliveries::new();
    for (position, (step, seen)) in script.steps.iter().zip(observations).enumerate() {
        for message in items(&seen["messages"]) {
            all.entry(entry(step, message))
                .or_default()
                .push((position, message));
        }
    }
    all
}

/// Compares two observations of a step, apart from these entries.
fn agree_without(entries: &BTreeSet<Entry<'_>>, step: &Json, peer: &Json, ours: &Json) -> bool {
    let (Some(on_peer), Some(on_ours)) = (peer["messages"].as_array(), ours["messages"].as_array())
    else {
        return peer == ours;
    };

    // It takes two messages to show whether a queue is exclusive.
    if on_peer.len().min(on_ours.len()) > 1 && peer["exclusive"] != ours["exclusive"] {
        return false;
    }

    let counts = |message: &&Json| !entries.contains(&entry(step, message));
    on_peer
        .iter()
        .filter(counts)
        .eq(on_ours.iter().filter(counts))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    const DROP: &str = "0: <address-full-policy>: new messages are never dropped silently";

    /// The address `a` drops at its limit, and `b` has none. The lists say in which of them a broker has the message.
    fn is_explained(report: &str, peer: &[&str], ours: &[&str]) -> bool {
        let script = Script::new(vec![
            json!({"do": "install", "match": "a", "settings": {"address-full-policy": "DROP", "max-size-messages": "1"}}),
            json!({"do": "produce", "address": "a", "body": "a"}),
            json!({"do": "produce", "address": "b", "body": "b"}),
            json!({"do": "take", "queue": "a"}),
            json!({"do": "take", "queue": "b"}),
        ]);

        let observations = |bodies: &[&str]| {
            let mut all = vec![json!("ok"); 3];
            for queue in ["a", "b"] {
                let message = bodies.contains(&queue).then(|| json!({"body": queue}));
                all.push(json!({"messages": Vec::from_iter(message)}));
            }
            all
        };

        let observed = Observed {
            peer: observations(peer),
            ours: observations(ours),
            report: vec![report.into()],
        };
        explain_all(&script, &observed).is_some()
    }

    #[test]
    fn a_difference_needs_a_report_on_its_own_element() {
        assert!(is_explained(DROP, &[], &["a"]));
        assert!(!is_explained(
            "0: <page-size-bytes>: not needed",
            &[],
            &["a"]
        ));
        assert!(!is_explained(&DROP.replace('0', "1"), &[], &["a"]));
    }

    #[test]
    fn a_report_explains_neither_its_opposite_nor_a_later_difference() {
        assert!(!is_explained(DROP, &["a"], &[]));
        assert!(!is_explained(DROP, &[], &["a", "b"]));
    }
}
