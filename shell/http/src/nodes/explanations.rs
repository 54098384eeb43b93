//! Combines what each node says about a queue.

use super::answers::{NodeAnswer, cluster, failure};
use packhorse_api::nodes::{CLUSTER, NODE, items};
use packhorse_model::sort_by_key;
use serde_json::{Value, json};

const FINDING: [&str; 3] = ["cause", "stuck", "explanation"];

/// The suggested commands that act on one node.
const NODE_COMMANDS: [&str; 6] = [
    "link close",
    "message ",
    "queue resume",
    "queue retry",
    "lane show",
    "bridge start",
];

pub(super) fn combine(mut answers: Vec<NodeAnswer>) -> NodeAnswer {
    if let Some(refusal) = failure(&answers) {
        return refusal;
    }
    let (mut wide, mut findings) = (cluster(&answers, &FINDING), Vec::new());
    for (index, answer) in answers.iter().enumerate() {
        if let Some(mut body) = answer.found().cloned() {
            attribute(&mut body, &answer.node, index > 0);
            for finding in [&body]
                .into_iter()
                .chain(items(&body["also"]))
                .filter(|it| it["cause"] != "empty")
            {
                findings.push(Value::from_iter(
                    FINDING
                        .iter()
                        .chain(&[NODE])
                        .map(|&key| (key, finding[key].clone())),
                ));
            }
        } else if answer.is_unknown() {
            let explanation = format!(
                "The messages on node {} are unknown: {}.",
                answer.node,
                answer.error()
            );
            findings
                .push(json!({ "cause": "node-unknown", "stuck": true, "explanation": explanation, NODE: answer.node }));
        }
    }
    sort_by_key(&mut findings, |finding| {
        (finding["stuck"] != true, finding["cause"] == "node-unknown")
    });
    let queue = answers
        .iter()
        .find_map(NodeAnswer::found)
        .map(|body| body["queue"].clone())
        .unwrap_or_default();
    let empty = |place: &str| {
        let explanation = format!("Queue {queue} is empty on {place}.");
        json!({ "queue": queue, "cause": "empty", "stuck": false, "explanation": explanation, "also": [], "message": null })
    };
    let main = if findings.is_empty() {
        empty("all nodes")
    } else {
        findings.remove(0)
    };
    FINDING
        .iter()
        .for_each(|&field| wide[field] = main[field].clone());
    wide["also"] = findings.into();
    let mut here = answers.swap_remove(0);
    if !here.is_ok() {
        (here.status, here.body) = (200, empty("this node"));
    }
    here.body[CLUSTER] = wide;
    here
}

/// Names the node in each sentence of an explanation, and directs its commands at that node.
pub(super) fn attribute(finding: &mut Value, node: &str, is_remote: bool) {
    let Some(text) = finding["explanation"].as_str() else {
        return;
    };
    let is_plain = node
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "-._".contains(c));
    let word = if is_plain {
        node.into()
    } else {
        format!("'{}'", node.replace('\'', "'\\''"))
    };
    let direct = |piece: &str| match piece.splitn(4, ' ').collect::<Vec<_>>()[..] {
        ["packhorse", noun, verb, rest]
            if is_remote
                && NODE_COMMANDS
                    .iter()
                    .any(|command| format!("{noun} {verb}").starts_with(command)) =>
        {
            format!("packhorse {noun} {verb} --node {word} {rest}")
        }
        _ => piece.into(),
    };
    finding["explanation"] = format!(
        "On node {node}: {}",
        Vec::from_iter(text.split('`').map(direct)).join("`")
    )
    .into();
    finding[NODE] = node.into();
    for other in finding
        .get_mut("also")
        .and_then(Value::as_array_mut)
        .into_iter()
        .flatten()
    {
        attribute(other, node, is_remote);
    }
}
