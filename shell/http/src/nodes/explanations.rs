//! Combines what each node says about a queue.

use super::answers::{NodeAnswer, cluster, failure};
use crate::messages::workers;
use packhorse_api::messages::{ConsumerRate, Explanation, Finding};
use packhorse_api::nodes::{CLUSTER, NODE};
use packhorse_api::{Response, to_json};
use packhorse_model::sort_by_key;
use serde_json::{Value, json};

const FINDING: [&str; 3] = ["cause", "stuck", "explanation"];

/// The suggested commands that act on one node.
const NODE_COMMANDS: [&str; 5] = [
    "link close",
    "message ",
    "queue retry",
    "lane show",
    "bridge start",
];

pub(super) fn combine(mut answers: Vec<NodeAnswer>) -> NodeAnswer {
    if let Some(refusal) = failure(&answers) {
        return refusal;
    }

    let mut cluster_view = cluster(&answers, &FINDING);
    let mut review = Review::of(&answers);
    cluster_view["consumers"] = to_json(&review.consumers);
    review.reconcile();
    let mut findings = Vec::from_iter(review.findings.iter().map(NodeFinding::to_json));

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
            "consumers": [],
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

/// The cause that stands for a node that has not answered.
pub(crate) const NODE_UNKNOWN: &str = "node-unknown";

struct NodeFinding {
    finding: Finding,
    /// `None` for a finding about the whole cluster.
    node: Option<String>,
    /// The node has consumers of the queue, so it can tell what they do.
    has_consumers: bool,
}

impl NodeFinding {
    fn to_json(&self) -> Value {
        let mut json = to_json(&self.finding);
        if let Some(node) = &self.node {
            json[NODE] = node.as_str().into();
        }
        json
    }
}

/// The findings and the consumers of all nodes.
#[derive(Default)]
struct Review {
    findings: Vec<NodeFinding>,
    consumers: Vec<ConsumerRate>,
}

impl Review {
    fn of(answers: &[NodeAnswer]) -> Review {
        let mut review = Review::default();
        for (index, answer) in answers.iter().enumerate() {
            let node = &answer.node;
            let mut body = answer.body.clone();
            let is_remote = index > 0;
            attribute(&mut body, node, is_remote);

            if let Ok(Explanation {
                main,
                also,
                consumers,
                ..
            }) = Explanation::from_json(&body)
            {
                for finding in [main].into_iter().chain(also) {
                    review.add(finding, Some(node), !consumers.is_empty());
                }
                review.consumers.extend(consumers);
            } else if answer.is_unknown() {
                let explanation = format!(
                    "The messages on node {node} are unknown: {}.",
                    answer.error()
                );
                let finding = Finding {
                    cause: NODE_UNKNOWN.into(),
                    stuck: true,
                    explanation,
                };
                review.add(finding, Some(node), false);
            }
        }
        review
    }

    fn add(&mut self, finding: Finding, node: Option<&String>, has_consumers: bool) {
        self.findings.push(NodeFinding {
            finding,
            node: node.cloned(),
            has_consumers,
        });
    }

    fn remove(&mut self, cause: &str) {
        self.findings.retain(|entry| entry.finding.cause != cause);
    }

    /// Corrects what a node has concluded from its own part alone, and sorts the findings: first
    /// what is stuck, then the unknown nodes, then the rest.
    fn reconcile(&mut self) {
        self.remove("empty");
        self.remove(workers::SLOW_WORKER);
        if let Some(finding) = workers::slow_worker(&self.consumers) {
            self.add(finding, None, true);
        }

        // Bindings explain only a queue that gets no messages on any node.
        let is_served = self.consumers.iter().any(workers::is_working);
        if is_served
            || self
                .findings
                .iter()
                .any(|entry| entry.finding.cause != "bindings")
        {
            self.remove("bindings");
        }
        if is_served {
            self.excuse_nodes_without_consumers();
        }

        sort_by_key(&mut self.findings, |entry| {
            (
                !entry.finding.stuck,
                entry.finding.cause == NODE_UNKNOWN,
                !entry.has_consumers,
            )
        });
        let Some(main) = self.findings.first_mut() else {
            return;
        };
        workers::name_slowest(&mut main.finding, &self.consumers);
        if main.finding.stuck {
            for entry in &mut self.findings {
                workers::withdraw_reassurance(&mut entry.finding);
            }
        }
    }

    /// A node sees only the demand of the others, which is zero while their consumers are busy.
    fn excuse_nodes_without_consumers(&mut self) {
        // Consumers that hold nothing are not busy, so something else keeps the messages away.
        let is_busy = self
            .consumers
            .iter()
            .any(|consumer| consumer.held_ms.is_some());
        for NodeFinding {
            finding,
            node,
            has_consumers,
        } in &mut self.findings
        {
            let waits_for_demand = match &*finding.cause {
                "no-credit" => true,
                "no-consumer" | "home" => is_busy,
                _ => false,
            };
            if let Some(node) = node
                && waits_for_demand
                && !*has_consumers
            {
                finding.cause = "delivering".into();
                finding.stuck = false;
                finding.explanation =
                    format!("On node {node}: Messages wait for the consumers on other nodes.");
            }
        }
    }
}

/// Names the node in each sentence of an explanation, and directs its commands at that node.
///
/// Without `--node`, a command with a sequence number would act on another node's message.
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
