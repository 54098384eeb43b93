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

    let mut cluster_view = cluster(&answers, &FINDING);
    let mut findings = collect_findings(&answers);

    let queue = answers
        .iter()
        .find_map(NodeAnswer::found)
        .map(|body| body["queue"].clone())
        .unwrap_or_default();
    let empty = |place: &str| {
        let explanation = format!("Queue {queue} is empty on {place}.");
        json!({
            "queue": queue,
            "cause": "empty",
            "stuck": false,
            "explanation": explanation,
            "also": [],
            "message": null,
        })
    };

    let main = if findings.is_empty() {
        empty("all nodes")
    } else {
        findings.remove(0)
    };

    for &field in FINDING.iter() {
        cluster_view[field] = main[field].clone();
    }

    cluster_view["also"] = findings.into();
    let mut here = answers.swap_remove(0);
    if !here.is_ok() {
        here.status = 200;
        here.body = empty("this node");
    }

    here.body[CLUSTER] = cluster_view;
    here
}

/// Returns the findings of all nodes: first what is stuck, then the unknown nodes, then the rest.
fn collect_findings(answers: &[NodeAnswer]) -> Vec<Value> {
    let mut findings = Vec::new();
    for (index, answer) in answers.iter().enumerate() {
        if let Some(mut body) = answer.found().cloned() {
            let is_remote = index > 0;
            attribute(&mut body, &answer.node, is_remote);
            for finding in std::iter::once(&body).chain(items(&body["also"])) {
                if finding["cause"] != "empty" {
                    let keys = FINDING.iter().chain(&[NODE]);
                    let fields = keys.map(|&key| (key, finding[key].clone()));
                    findings.push(Value::from_iter(fields));
                }
            }
        } else if answer.is_unknown() {
            let explanation = format!(
                "The messages on node {} are unknown: {}.",
                answer.node,
                answer.error()
            );
            findings.push(json!({
                "cause": "node-unknown",
                "stuck": true,
                "explanation": explanation,
                NODE: answer.node,
            }));
        }
    }

    sort_by_key(&mut findings, |finding| {
        (finding["stuck"] != true, finding["cause"] == "node-unknown")
    });
    findings
}

/// Names the node in each sentence of an explanation, and directs its commands at that node.
pub(super) fn attribute(finding: &mut Value, node: &str, is_remote: bool) {
    let Some(text) = finding["explanation"].as_str() else {
        return;
    };

    let text = if is_remote {
        let pieces = text.split('`').map(|piece| add_node_flag(piece, node));
        Vec::from_iter(pieces).join("`")
    } else {
        text.to_owned()
    };
    finding["explanation"] = format!("On node {node}: {text}").into();
    finding[NODE] = node.into();

    if let Some(Value::Array(others)) = finding.get_mut("also") {
        for other in others {
            attribute(other, node, is_remote);
        }
    }
}

/// Adds `--node` if `text` is one of the [`NODE_COMMANDS`].
fn add_node_flag(text: &str, node: &str) -> String {
    let words: Vec<_> = text.splitn(4, ' ').collect();
    let ["packhorse", noun, verb, rest] = words[..] else {
        return text.into();
    };

    let command = format!("{noun} {verb}");
    if !NODE_COMMANDS.iter().any(|known| command.starts_with(known)) {
        return text.into();
    }
    format!("packhorse {command} --node {} {rest}", shell_quote(node))
}

fn shell_quote(text: &str) -> String {
    let is_plain = text
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "-._".contains(c));
    if is_plain {
        text.into()
    } else {
        format!("'{}'", text.replace('\'', "'\\''"))
    }
}
