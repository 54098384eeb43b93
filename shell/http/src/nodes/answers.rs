//! The answer of one node, and the sums over several. In a list of answers, this node's is the first.

use crate::problem::Problem;
use axum::Json;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use packhorse_api::nodes::{CLUSTER, NODE, NODES};
use serde_json::{Map, Value, json};

const STATUS: &[&str] = &[
    "version",
    "broker_id",
    "state",
    "uptime_ms",
    "connections",
    "sessions",
    "links",
    "queues",
    "totals",
    "memory_bytes",
    "transactions",
    "blocked",
    "alarms",
];

#[derive(Clone)]
pub(super) struct NodeAnswer {
    pub(super) node: String,
    pub(super) status: u16,
    /// Always an object.
    pub(super) body: Value,
}

impl NodeAnswer {
    pub(super) async fn read(node: &str, response: Response) -> NodeAnswer {
        let status = response.status().as_u16();
        let bytes = axum::body::to_bytes(response.into_body(), usize::MAX)
            .await
            .unwrap_or_default();
        let body = serde_json::from_slice(&bytes)
            .ok()
            .filter(Value::is_object)
            .unwrap_or_else(|| json!({}));
        NodeAnswer {
            node: node.into(),
            status,
            body,
        }
    }

    pub(super) fn refusal(node: &str, problem: Problem) -> NodeAnswer {
        NodeAnswer {
            node: node.into(),
            status: problem.status.as_u16(),
            body: packhorse_api::to_json(&problem.document()),
        }
    }

    pub(super) fn unavailable(node: &str, detail: String) -> NodeAnswer {
        NodeAnswer::refusal(node, Problem::unavailable("node-unavailable", detail))
    }

    pub(super) fn is_ok(&self) -> bool {
        (200..300).contains(&self.status)
    }

    pub(super) fn is_unknown(&self) -> bool {
        !self.is_ok() && (self.status != 404 || self.body["code"] == "unknown-path")
    }

    pub(super) fn is_missing(&self) -> bool {
        self.body["code"] == "node-unavailable"
    }

    pub(super) fn detail(&self) -> &str {
        self.body["detail"].as_str().unwrap_or_default()
    }

    /// Describes a failure, with the name of the node.
    pub(super) fn error(&self) -> String {
        if self.is_missing() {
            self.detail().into()
        } else {
            format!("node {}: {}", self.node, self.detail())
        }
    }

    /// Says that a refusal holds only for this node.
    pub(super) fn with_note(mut self, note: &str) -> NodeAnswer {
        self.body["detail"] = format!("{} (on node {}; {note})", self.detail(), self.node).into();
        self
    }

    /// Names the node in the body.
    pub(super) fn labeled(mut self) -> NodeAnswer {
        if self.body["explanation"].is_string() {
            super::explanations::attribute(&mut self.body, &self.node, true);
        }
        label(&mut self.body, &self.node);
        self
    }

    /// Appends `@NODE` to the ids that would mean something else on this node.
    pub(super) fn with_qualified_ids(mut self) -> NodeAnswer {
        qualify(&mut self.body, &self.node);
        self
    }

    /// Returns this node's entry in `cluster.nodes`, given what it has of the subject.
    pub(super) fn entry(&self, subject: Option<&Value>, fields: &[&str]) -> Value {
        let Some(subject) = subject else {
            return match self.is_unknown() {
                true => json!({ NODE: self.node, "outcome": "unknown", "error": self.error() }),
                false => json!({ NODE: self.node, "outcome": "absent" }),
            };
        };
        let mut entry = json!({ NODE: self.node, "outcome": "ok" });
        fields
            .iter()
            .for_each(|&field| entry[field] = subject[field].clone());
        entry
    }

    pub(super) fn found(&self) -> Option<&Value> {
        self.is_ok().then_some(&self.body)
    }
}

impl IntoResponse for NodeAnswer {
    fn into_response(self) -> Response {
        let kind = if self.is_ok() {
            "application/json"
        } else {
            "application/problem+json"
        };
        let status = StatusCode::from_u16(self.status).unwrap_or(StatusCode::BAD_GATEWAY);
        (status, [(header::CONTENT_TYPE, kind)], Json(self.body)).into_response()
    }
}

pub(super) fn label(item: &mut Value, node: &str) {
    if item.is_object() && item[NODE].is_null() {
        item[NODE] = node.into();
    }
}

fn qualify(json: &mut Value, node: &str) {
    // No request takes the id of a queue or a transaction, and that of a lane is unique.
    let keeps_id = ["shard", "xid", "epoch"]
        .iter()
        .any(|field| json.get(field).is_some());
    match json {
        Value::String(id) => *id = format!("{id}@{node}"),
        Value::Array(items) => items.iter_mut().for_each(|item| qualify(item, node)),
        Value::Object(fields) if !keeps_id => {
            for (field, value) in fields {
                if let "id" | "sequence" | "connection" | "session" | "link" | "holder"
                | "message" | "messages" | "connections" | "sessions" | "links"
                | "operations" | "blocked" = field.as_str()
                {
                    qualify(value, node);
                }
            }
        }
        _ => {}
    }
}

/// Returns the field `cluster` with only the list of nodes.
pub(super) fn cluster(answers: &[NodeAnswer], fields: &[&str]) -> Value {
    let mut cluster = json!({ "complete": !answers.iter().any(NodeAnswer::is_unknown) });
    cluster[NODES] = answers
        .iter()
        .map(|answer| answer.entry(answer.found(), fields))
        .collect();
    cluster
}

/// Returns the refusal if this node refuses, or if no node has the subject.
pub(super) fn failure(answers: &[NodeAnswer]) -> Option<NodeAnswer> {
    let here = &answers[0];
    if !here.is_unknown() && answers.iter().any(NodeAnswer::is_ok) {
        return None;
    }
    Some(
        match answers
            .iter()
            .find(|answer| answer.is_unknown())
            .filter(|_| !here.is_unknown())
        {
            Some(other) => {
                let detail = format!(
                    "cannot tell whether it exists: the nodes that answered lack it, but {}",
                    other.error()
                );
                NodeAnswer::unavailable(&here.node, detail)
            }
            None => here.clone(),
        },
    )
}

/// Returns the answer of the node that has the subject, even if that is a conflict.
pub(super) fn locate(mut answers: Vec<NodeAnswer>) -> NodeAnswer {
    let owner = answers
        .iter()
        .position(NodeAnswer::is_ok)
        .or_else(|| answers.iter().position(|it| it.status == 409));
    match owner {
        Some(owner) => answers.swap_remove(owner).labeled(),
        None => failure(&answers).expect("no node has it"),
    }
}

pub(super) fn sum(answers: Vec<NodeAnswer>, figures: &[&str]) -> NodeAnswer {
    failure(&answers).unwrap_or_else(|| {
        let copies = answers
            .iter()
            .map(|answer| answer.found().cloned())
            .collect();
        NodeAnswer {
            node: String::new(),
            status: 200,
            body: sum_copies(&answers, copies, figures),
        }
    })
}

/// Returns this node's copy of something with the field `cluster`. `copies` has an object or nothing for each node.
pub(super) fn sum_copies(
    answers: &[NodeAnswer],
    copies: Vec<Option<Value>>,
    figures: &[&str],
) -> Value {
    let mut sums = Map::new();
    copies
        .iter()
        .flatten()
        .for_each(|copy| add(&mut sums, copy));
    let entries = answers
        .iter()
        .zip(&copies)
        .map(|(answer, copy)| answer.entry(copy.as_ref(), figures))
        .collect();
    let is_absent = copies[0].is_none();
    let mut item = copies.into_iter().flatten().next().unwrap_or_default();
    for (field, sum) in sums.iter().filter(|_| is_absent) {
        item[field] = match sum {
            _ if field.ends_with("age_ms") => Value::Null,
            Value::Bool(_) => false.into(),
            _ => 0.into(),
        };
    }
    sums.insert(
        "complete".into(),
        (!answers.iter().any(NodeAnswer::is_unknown)).into(),
    );
    sums.insert(NODES.into(), entries);
    item[CLUSTER] = sums.into();
    item
}

/// Adds the statistics of an object. Ages, and counts of what all nodes share, take the maximum.
fn add(sums: &mut Map<String, Value>, object: &Value) {
    for (field, value) in object.as_object().into_iter().flatten() {
        let before = sums.get(field).unwrap_or_default();
        let sum = match (field.as_str(), value.as_u64(), before.as_u64().unwrap_or(0)) {
            ("paused" | "full" | "partial", ..) => (*value == true || *before == true).into(),
            ("shard" | "shards" | "uptime_ms", ..) | (_, None, _) => continue,
            (
                "queues" | "subscriptions" | "oldest_age_ms" | "in_doubt_age_ms",
                Some(part),
                most,
            ) => most.max(part).into(),
            (_, Some(part), sum) => sum.saturating_add(part).into(),
        };
        sums.insert(field.clone(), sum);
    }
}

pub(super) fn status(answers: Vec<NodeAnswer>) -> NodeAnswer {
    let groups = ["totals", "transactions", "discarded"].map(|group| {
        let mut sums = Map::new();
        answers
            .iter()
            .filter_map(NodeAnswer::found)
            .for_each(|status| add(&mut sums, &status[group]));
        (group, sums)
    });
    let mut answer = sum(answers, STATUS);
    if answer.is_ok() {
        groups
            .into_iter()
            .for_each(|(group, sums)| answer.body[CLUSTER][group] = sums.into());
    }
    answer
}
