//! The answer of one node, and the sums over several. In a list of answers, this node's is the
//! first.

use super::missing::LACKS_QUEUE;
use super::reach::Statistics;
use crate::problem::Problem;
use crate::service::{Content, Output};
use crate::values::count_messages;
use axum::http::StatusCode;
use packhorse_api::field;
use packhorse_api::merge::{Merge, Rule, Rules};
use packhorse_api::nodes::{CLUSTER, NODE, NODES};
use packhorse_api::operations::Operation;
use packhorse_api::queues::Counts;
use packhorse_api::retention::RetainedSpace;
use packhorse_api::status::Status;
use packhorse_api::transactions::TransactionStats;
use serde::Serialize;
use serde_json::{Map, Value, json};

/// The fields of the status that are listed for each node.
const STATUS: &[&str] = &[
    field!(Status.version),
    field!(Status.broker_id),
    field!(Status.state),
    field!(Status.uptime_ms),
    field!(Status.connections),
    field!(Status.sessions),
    field!(Status.links),
    field!(Status.queues),
    field!(Status.totals),
    field!(Status.memory_bytes),
    field!(Status.retention),
    field!(Status.transactions),
    field!(Status.blocked),
    field!(Status.alarms),
    field!(Status.warnings),
    field!(Status.process),
    field!(Status.disk),
];

#[derive(Clone)]
pub(super) struct NodeAnswer {
    pub(super) node: String,
    pub(super) status: u16,
    /// Always an object.
    pub(super) body: Value,
    /// The field [`LACKS_QUEUE`], which is taken out of the body.
    pub(super) lacks_queue: bool,
}

impl NodeAnswer {
    pub(super) fn new(node: &str, status: u16, body: Value) -> NodeAnswer {
        let mut fields = match body {
            Value::Object(fields) => fields,
            _ => Map::new(),
        };
        let lacks_queue = fields.remove(LACKS_QUEUE) == Some(Value::Bool(true));

        NodeAnswer {
            node: node.into(),
            status,
            body: fields.into(),
            lacks_queue,
        }
    }

    pub(super) async fn of(node: &str, output: Output) -> NodeAnswer {
        let body = output.content.into_json().await;
        NodeAnswer::new(node, output.status.as_u16(), body)
    }

    pub(super) fn of_result(node: &str, result: Result<impl Serialize, Problem>) -> NodeAnswer {
        match result {
            Ok(body) => NodeAnswer::new(node, 200, packhorse_api::to_json(&body)),
            Err(problem) => NodeAnswer::refusal(node, problem),
        }
    }

    pub(super) fn refusal(node: &str, problem: Problem) -> NodeAnswer {
        let status = problem.status.as_u16();
        NodeAnswer::new(node, status, packhorse_api::to_json(&problem.document()))
    }

    pub(super) fn unavailable(node: &str, detail: String) -> NodeAnswer {
        NodeAnswer::refusal(node, Problem::unavailable("node-unavailable", detail))
    }

    /// Returns a successful answer that stands for all nodes.
    pub(super) fn combined(body: Value) -> NodeAnswer {
        NodeAnswer::new("", 200, body)
    }

    pub(super) fn is_ok(&self) -> bool {
        (200..300).contains(&self.status)
    }

    /// Returns whether the answer leaves open what the node has: it is neither a success nor "not
    /// found".
    pub(super) fn is_unknown(&self) -> bool {
        !self.is_ok() && (self.status != 404 || self.code() == "unknown-path")
    }

    /// Returns whether the node gave no answer of its own.
    pub(super) fn is_unavailable(&self) -> bool {
        self.code() == "node-unavailable"
    }

    /// Returns when the explained message left its queue, if it is a retained one.
    pub(super) fn left_ms(&self) -> Option<i64> {
        self.body["message"]["retained"]["left_ms"].as_i64()
    }

    /// Returns the stable code of a refusal.
    pub(super) fn code(&self) -> &str {
        self.body["code"].as_str().unwrap_or_default()
    }

    pub(super) fn detail(&self) -> &str {
        self.body["detail"].as_str().unwrap_or_default()
    }

    /// Describes a failure, with the name of the node.
    pub(super) fn error(&self) -> String {
        if self.is_unavailable() {
            self.detail().into()
        } else if let Some(messages) = self.body[field!(Operation.messages)].as_u64() {
            let why = self.body["detail"].as_str().unwrap_or("canceled");
            let count = count_messages(messages);
            format!("node {} stopped after {count}: {why}", self.node)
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

    /// Returns this node's entry in `cluster.nodes`. `subject` is its copy of the requested object,
    /// if it has one.
    pub(super) fn entry(&self, subject: Option<&Value>, fields: &[&str]) -> Value {
        let Some(subject) = subject else {
            if self.is_unknown() {
                return json!({ NODE: self.node, "outcome": "unknown", "error": self.error() });
            }
            return json!({ NODE: self.node, "outcome": "absent" });
        };

        let mut entry = json!({ NODE: self.node, "outcome": "ok" });
        for &field in fields.iter() {
            entry[field] = subject[field].clone();
        }
        entry
    }

    /// Returns the body of a successful answer.
    pub(super) fn found(&self) -> Option<&Value> {
        if self.is_ok() { Some(&self.body) } else { None }
    }
}

impl From<NodeAnswer> for Output {
    fn from(answer: NodeAnswer) -> Output {
        let status = StatusCode::from_u16(answer.status).unwrap_or(StatusCode::BAD_GATEWAY);
        Output::new(status, Content::Merged(answer.body))
    }
}

pub(super) fn label(item: &mut Value, node: &str) {
    if item.is_object() && item[NODE].is_null() {
        item[NODE] = node.into();
    }
}

/// Appends `@NODE` to every id within `json` that is valid only on that node.
fn qualify(json: &mut Value, node: &str) {
    match json {
        Value::String(id) => *id = format!("{id}@{node}"),
        Value::Array(items) => {
            for item in items {
                qualify(item, node);
            }
        }
        Value::Object(fields) => {
            for (field, value) in fields {
                if let "id" | "sequence" | "connection" | "session" | "link" | "holder"
                | "message" | "messages" | "connections" | "sessions" | "links"
                | "operations" | "consumers" | "blocked" | "copies" = field.as_str()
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
    if here.is_unknown() {
        return Some(here.clone());
    }
    if answers.iter().any(NodeAnswer::is_ok) {
        return None;
    }

    let Some(other) = answers.iter().find(|answer| answer.is_unknown()) else {
        return Some(here.clone());
    };

    let detail = format!(
        "cannot tell whether it exists: the nodes that answered lack it, but {}",
        other.error()
    );
    Some(NodeAnswer::unavailable(&here.node, detail))
}

/// Returns the answer of the node that has the subject, even if that is a conflict. Among the
/// copies of a message, a waiting one wins, and then the one that left last.
pub(super) fn locate(mut answers: Vec<NodeAnswer>) -> NodeAnswer {
    let owner = (0..answers.len())
        .filter(|&index| answers[index].is_ok())
        .min_by_key(|&index| answers[index].left_ms().map(std::cmp::Reverse))
        .or_else(|| answers.iter().position(|answer| answer.status == 409));
    match owner {
        Some(owner) => answers.swap_remove(owner).labeled(),
        None => failure(&answers).expect("no node has it"),
    }
}

pub(super) fn sum(answers: Vec<NodeAnswer>, statistics: Statistics) -> NodeAnswer {
    if let Some(refusal) = failure(&answers) {
        return refusal;
    }

    let copies = answers
        .iter()
        .map(|answer| answer.found().cloned())
        .collect();
    NodeAnswer::combined(sum_copies(&answers, copies, statistics))
}

/// Returns this node's copy of an object, with the sums over all nodes in its field `cluster`.
/// `copies` has one entry for each answer.
pub(super) fn sum_copies(
    answers: &[NodeAnswer],
    copies: Vec<Option<Value>>,
    statistics: Statistics,
) -> Value {
    let mut sums = Map::new();
    for copy in copies.iter().flatten() {
        statistics.rules.merge(&mut sums, copy);
    }

    let entries = answers
        .iter()
        .zip(&copies)
        .map(|(answer, copy)| answer.entry(copy.as_ref(), statistics.per_node))
        .collect();
    let is_absent = copies[0].is_none();
    let mut item = copies.into_iter().flatten().next().unwrap_or_default();
    if is_absent {
        // The copy is another node's, so its statistics must not appear as this node's.
        for field in sums.keys() {
            item[field] = statistics.rules.of(field).map_or(Value::Null, Rule::absent);
        }
    }

    sums.insert(
        "complete".into(),
        (!answers.iter().any(NodeAnswer::is_unknown)).into(),
    );
    sums.insert(NODES.into(), entries);
    item[CLUSTER] = sums.into();
    item
}

pub(super) fn status(answers: Vec<NodeAnswer>) -> NodeAnswer {
    let statuses = Vec::from_iter(answers.iter().filter_map(NodeAnswer::found));
    let merge = |group: &'static str, rules: Rules| {
        let mut sums = Map::new();
        for status in &statuses {
            rules.merge(&mut sums, &status[group]);
        }
        (group, sums)
    };

    let mut groups = vec![
        merge(field!(Status.totals), Counts::RULES),
        merge(field!(Status.transactions), TransactionStats::RULES),
        (field!(Status.discarded), sum_discards(&statuses)),
    ];

    // This group is null on a node that serves no clients.
    let (group, retention) = merge(field!(Status.retention), RetainedSpace::RULES);
    if !retention.is_empty() {
        groups.push((group, retention));
    }

    let mut answer = sum(answers, Statistics::of::<Status>(STATUS));
    if answer.is_ok() {
        for (group, sums) in groups {
            answer.body[CLUSTER][group] = sums.into();
        }
    }
    answer
}

/// Sums the discarded messages for each reason.
fn sum_discards(statuses: &[&Value]) -> Map<String, Value> {
    let mut sums = Map::new();
    for status in statuses {
        let counts = status[field!(Status.discarded)].as_object();
        for (reason, count) in counts.into_iter().flatten() {
            if let Some(sum) = Rule::Sum.combine(sums.get(reason), count) {
                sums.insert(reason.clone(), sum);
            }
        }
    }
    sums
}
