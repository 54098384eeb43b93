//! Names the effects of policies and permissions on which both brokers have agreed.

use serde_json::Value as Json;

use super::policies::SINKS;
use super::review::{Access, restricted_user};
use crate::differential::compare::Observed;
use crate::differential::script::Script;

pub(super) fn coverage(script: &Script, observed: &Observed) -> Vec<String> {
    let pairs = observed.peer.iter().zip(&observed.ours);
    let agreed = pairs.take_while(|(peer, ours)| peer == ours);

    let mut features = Vec::new();
    for (position, (observation, _)) in agreed.enumerate() {
        match script.steps.get(position) {
            Some(step) => features.extend(of_step(script, step, observation)),
            None => features.extend(of_leftovers(script, observation)),
        }
    }
    features
}

fn of_step(script: &Script, step: &Json, observation: &Json) -> Option<String> {
    let verb = step["do"].as_str()?;
    if observation["connection"] == "refused" {
        return Some("permissions: connection refused".into());
    }
    if restricted_user(step).is_some() && !matches!(verb, "reject" | "close") {
        return match Access::of(step, observation) {
            Access::Allowed => Some(format!("permissions: {verb} allowed")),
            Access::Refused => Some(format!("permissions: {verb} refused")),
            Access::Failed => None,
        };
    }

    if verb == "change_policy" && observation["result"].as_u64()? < 300 {
        return Some("policies: changed at run time".into());
    }

    let is_rejected = observation[step["on"].as_str()?]["refused"].is_array();
    if is_rejected && lacks_argument(script, &step["key"], "x-overflow") {
        return Some("policies: publish rejected".into());
    }
    None
}

/// Names the messages that a policy has routed, among those that are left at the end.
fn of_leftovers(script: &Script, observation: &Json) -> Vec<String> {
    let mut features = Vec::new();
    for (queue, messages) in observation["a1"].as_object().into_iter().flatten() {
        for message in messages.as_array().into_iter().flatten() {
            let death = &message["headers"]["x-death"][0];
            if let Some(reason) = death["reason"].as_str() {
                if lacks_argument(script, &death["queue"], "x-dead-letter-exchange") {
                    features.push(format!("policies: dead letter, {reason}"));
                }
            } else if SINKS.contains(&queue.as_str())
                && lacks_argument(script, &message["exchange"], "alternate-exchange")
            {
                features.push("policies: alternate exchange".into());
            }
        }
    }
    features
}

/// Returns whether a queue or exchange is defined, but never with this argument.
fn lacks_argument(script: &Script, name: &Json, argument: &str) -> bool {
    let has_name = |item: &&Json| {
        ["name", "queue", "exchange"]
            .iter()
            .any(|field| item[field] == *name)
    };
    let items = script
        .steps
        .iter()
        .map(|step| step.get("item").unwrap_or(step));
    let mentions: Vec<&Json> = items.filter(has_name).collect();

    !mentions.is_empty()
        && mentions
            .iter()
            .all(|item| item["arguments"][argument].is_null())
}
