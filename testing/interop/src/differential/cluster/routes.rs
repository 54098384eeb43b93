//! Which nodes the messages of a script pass.

use std::collections::BTreeSet;

use serde_json::Value as Json;

use super::super::compare::Difference;
use super::super::script::Script;

/// Returns the node at which a step of a Core session runs.
pub(super) fn node_of(steps: &[Json], step: &Json) -> Option<u64> {
    let session = find(steps, "open-session", "session", &step["session"])?;
    find(steps, "connect", "connection", &session["connection"])?["node"].as_u64()
}

fn find<'a>(steps: &'a [Json], verb: &str, field: &str, value: &Json) -> Option<&'a Json> {
    steps
        .iter()
        .find(|step| step["do"] == verb && step[field] == *value)
}

/// Recognizes that a message of AMQP 0-9-1 has overtaken one that took another route.
pub(super) fn amqp091_has_overtaken(script: &Script, difference: &Difference) -> bool {
    let Some((expected, got)) = first_swap(&difference.peer, &difference.ours) else {
        return false;
    };
    let [Some(expected), Some(got)] = [expected, got].map(|body| find_publish(script, body)) else {
        return false;
    };

    // A channel's name begins with the letter of its connection.
    let nodes = &script.steps[0]["nodes"];
    let node_of = |step: &Json| nodes[step["on"].as_str()?.get(..1)?].as_u64();
    let mut receivers = BTreeSet::new();
    for step in script.steps.iter().take(difference.position + 1) {
        if step["do"] == "consume" || step["do"] == "get" {
            receivers.insert(node_of(step));
        }
    }

    // The client collects what is left over its first connection.
    if difference.position == script.steps.len() {
        receivers.insert(nodes["a"].as_u64());
    }
    node_of(expected) != node_of(got) || receivers.len() > 1
}

/// Returns the step that has published a body such as `m7`, which may be padded with dots.
fn find_publish<'a>(script: &'a Script, body: &Json) -> Option<&'a Json> {
    let number: u64 = body.as_str()?.trim_matches(['m', '.']).parse().ok()?;
    script.steps.iter().find(|step| {
        let count = step["count"].as_u64().unwrap_or(1);
        step["first"]
            .as_u64()
            .is_some_and(|first| (first..first + count).contains(&number))
    })
}

/// Recognizes that a message of Core has overtaken one that took another route.
pub(super) fn core_has_overtaken(script: &Script, difference: &Difference) -> bool {
    let Some((expected, got)) = first_swap(&difference.peer, &difference.ours) else {
        return false;
    };
    let steps = &script.steps[..difference.position];
    let [Some(expected), Some(got)] = [expected, got].map(|body| find(steps, "send", "body", body))
    else {
        return false;
    };

    let mut senders = BTreeSet::from([node_of(steps, expected), node_of(steps, got)]);
    let mut receivers = BTreeSet::new();
    for step in steps {
        if step["do"] == "retry-dead-letter" {
            senders.insert(node_of(steps, step));
        } else if step["do"] == "consume" && step["from"] == expected["to"] {
            receivers.insert(node_of(steps, step));
        }
    }

    // The client collects what is left at the node of its latest connection.
    if difference.position == script.steps.len() {
        let latest = steps.iter().rfind(|step| step["do"] == "connect");
        receivers.insert(latest.and_then(|step| step["node"].as_u64()));
    }
    senders.len() > 1 || receivers.len() > 1
}

/// Returns the two bodies if the first difference is another message in a list of the same length.
fn first_swap<'a>(peer: &'a Json, ours: &'a Json) -> Option<(&'a Json, &'a Json)> {
    if peer["body"] != ours["body"] {
        return Some((&peer["body"], &ours["body"]));
    }

    match (peer, ours) {
        (Json::Array(peer), Json::Array(ours)) if peer.len() == ours.len() => {
            let (peer, ours) = peer.iter().zip(ours).find(|(peer, ours)| peer != ours)?;
            first_swap(peer, ours)
        }
        (Json::Object(fields), Json::Object(_)) => {
            let (name, peer) = fields
                .iter()
                .find(|(name, peer)| ours[name.as_str()] != **peer)?;
            first_swap(peer, &ours[name])
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn explains_a_swap(nodes: [u8; 2]) -> bool {
        let mut steps = Vec::new();
        for (name, node) in ["x", "y"].into_iter().zip(nodes) {
            steps.push(json!({"do": "connect", "connection": name, "node": node}));
            steps.push(json!({"do": "open-session", "session": name, "connection": name}));
            steps.push(json!({"do": "send", "session": name, "to": "queue1", "body": name}));
        }

        let difference = Difference {
            position: steps.len(),
            step: Json::Null,
            peer: json!({"queue1": [{"body": "x"}, {"body": "y"}]}),
            ours: json!({"queue1": [{"body": "y"}, {"body": "x"}]}),
            lost: Vec::new(),
        };
        core_has_overtaken(&Script::new(steps), &difference)
    }

    #[test]
    fn messages_on_one_route_must_keep_their_order() {
        assert!(explains_a_swap([0, 1]));
        assert!(!explains_a_swap([1, 1]));
    }
}
