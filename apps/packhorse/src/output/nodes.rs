//! Shows what a response says about the nodes of a cluster.

use crate::client::scope::Scope;
use crate::output::escape;
use crate::output::format::{count, entries, text};
use crate::output::table::{Row, Table};
use packhorse_api::Response;
use packhorse_api::nodes::{CLUSTER, NODE, NodePart, by_node, items, parts};
use packhorse_api::operations::Operation;
use serde_json::Value;

/// The last column of a list in a cluster: the node of each item, or each node's share of it.
#[derive(Default)]
pub(crate) struct NodeColumn {
    heading: Option<&'static str>,
    cells: Vec<String>,
    /// The nodes that did not answer and have been warned about.
    unknown: Vec<String>,
}

impl NodeColumn {
    /// Takes the cells from a widened page, and warns once of each node that is missing.
    pub(crate) fn add_page(&mut self, page: &Value) {
        for node in parts(page).iter().filter(|node| node.is_unknown()) {
            if !self.unknown.iter().any(|name| name == node.name) {
                self.unknown.push(node.name.into());
                warn_unknown(node);
            }
        }

        for (list, value) in entries(page) {
            for item in items(value).iter().filter(|item| item.is_object()) {
                let (heading, cell) = match list.as_str() {
                    "queues" => ("DEPTH BY NODE", by_node(item, "depth")),
                    "topics" => ("PUBLISHED BY NODE", by_node(item, "published_total")),
                    "subscriptions" => ("MESSAGES BY NODE", by_node(item, "messages")),
                    _ => ("NODE", item[NODE].as_str().unwrap_or_default().into()),
                };
                if self.heading.is_none() && !cell.is_empty() {
                    self.heading = Some(heading);
                }
                self.cells.push(cell);
            }
        }
    }

    /// Returns the table with this column, as [`Table::blocked_first`] does. A sum that lacks a
    /// node ends in `+?`.
    pub(crate) fn table(self, header: &[&str], mut rows: Vec<Row>) -> Table {
        let Some(heading) = self.heading.filter(|heading| !header.contains(heading)) else {
            return Table::blocked_first(header, rows);
        };

        for (row, cell) in rows.iter_mut().zip(self.cells) {
            if cell.contains("=unknown") {
                mark_sums_incomplete(header, &mut row.cells);
            }
            row.cells.push(cell);
        }
        Table::blocked_first(&[header, &[heading]].concat(), rows)
    }
}

/// Appends `+?` to the numbers of a row. Names, as in the first column, may only look like numbers.
fn mark_sums_incomplete(header: &[&str], cells: &mut [String]) {
    for (value, title) in cells.iter_mut().zip(header).skip(1) {
        if value.parse::<u64>().is_ok() && !["NAME", "CLIENT ID", "HOME"].contains(title) {
            *value += "+?";
        }
    }
}

fn warn_unknown(node: &NodePart<'_>) {
    errln!(
        "packhorse: warning: the part of node {} is unknown: {}",
        escape(node.name),
        escape(node.error)
    );
}

/// Prints a row for each node, and for a status their sum. `paths` name the statistics; by default,
/// all that a node has.
pub(crate) fn print_statistics(json: &Value, paths: &[&str]) {
    let nodes = parts(json);
    let Some(first) = nodes.iter().find(|node| node.outcome == "ok") else {
        return;
    };

    let all = entries(first.json)
        .map(|(field, _)| field.as_str())
        .filter(|field| ![NODE, "outcome"].contains(field));
    let paths = if paths.is_empty() {
        Vec::from_iter(all)
    } else {
        paths.into()
    };

    let title = |path: &&str| path.rsplit('/').next().unwrap_or_default().to_uppercase();
    let titles = Vec::from_iter([NODE].iter().chain(&paths).map(title));
    let mut table = Table::new(&Vec::from_iter(titles.iter().map(String::as_str)));
    for node in &nodes {
        let mut row = vec![node.name.to_string()];
        row.extend(paths.iter().map(|path| node.figure(path)));
        table.row(row);
    }

    let sums = NodePart {
        json: &json[CLUSTER],
        ..*first
    };
    if sums.json["totals"].is_object() {
        let mut row = vec!["(all)".to_string()];
        for path in &paths {
            row.push(mark_if_incomplete(json, sums.figure(path)));
        }
        table.row(row);
    }

    outln!("");
    table.print();
    for node in nodes.iter().filter(|node| node.is_unknown()) {
        warn_unknown(node);
    }
}

fn mark_if_incomplete(json: &Value, sum: String) -> String {
    if json[CLUSTER]["complete"] == false && sum.parse::<u64>().is_ok() {
        sum + "+?"
    } else {
        sum
    }
}

/// Returns a field for display: the sum over the cluster if there is one.
pub(crate) fn field_text(json: &Value, field: &str) -> Option<String> {
    // A flag of the cluster, such as `paused`, may hold on only some of its nodes.
    let mut nodes = parts(json);
    nodes.retain(|node| node.json[field] == true);
    if !nodes.is_empty() {
        let names = Vec::from_iter(nodes.iter().map(|node| node.name)).join(", ");
        return Some(format!("true on {}", escape(&names)));
    }

    if let Some(sum) = json[CLUSTER].get(field) {
        return Some(mark_if_incomplete(json, text(sum)));
    }
    match &json[field] {
        Value::Null => None,
        value => Some(text(value)),
    }
}

/// Prints the statistics of all nodes, and the alarms of the others.
pub(crate) fn print_status(status: &Value) {
    let paths = [
        "state",
        "connections",
        "totals/consumers",
        "totals/ready",
        "totals/depth",
        "totals/bytes",
        "retention/retained_bytes",
        "transactions/in_doubt",
        "totals/enqueued_total",
        "totals/acknowledged_total",
        "process/resident_bytes",
        "process/open_descriptors",
        "disk/free_bytes",
    ];
    print_statistics(status, &paths);

    for node in parts(status).iter().skip(1) {
        for (list, kind) in [("alarms", "alarm"), ("warnings", "warning")] {
            for alarm in items(&node.json[list]) {
                outln!(
                    "node {}: {kind} {}: {}",
                    escape(node.name),
                    text(&alarm["code"]),
                    text(&alarm["text"])
                );
            }
        }
        for cause in items(&node.json["blocked"]) {
            let full = escape(cause["address"].as_str().unwrap_or("the data disk"));
            outln!(
                "node {}: producers are blocked because {full} is full",
                escape(node.name)
            );
        }
    }
}

/// Says on which nodes a change was made.
pub(crate) fn print_affected_nodes(json: &Value, scope: &Scope) {
    if scope.names_node()
        && parts(json).is_empty()
        && let Some(node) = json[NODE].as_str()
    {
        outln!("on node {} only", escape(node));
    }
    print_node_results(json);
}

/// Prints each node's result of a change.
pub(crate) fn print_node_results(json: &Value) {
    for node in parts(json) {
        let result = &node.json["result"];
        let mut line = match node.outcome {
            "ok" if Operation::from_json(result).is_ok_and(|done| done.is_partial()) => {
                "incomplete".into()
            }
            "ok" => "done".into(),
            "failed" if result["state"] == "canceled" => "canceled".into(),
            "absent" => "nothing to do".into(),
            "running" => format!("operation {} is running", text(&result["id"])),
            other => escape(other).into_owned(),
        };
        if let Some(messages) = result["messages"].as_u64() {
            line += &format!(", {}", count(messages));
        }
        if result["created_queue"] == true {
            line += "; the queue is back with its settings and bindings";
        }
        if let Some(skipped @ 1..) = result["skipped"].as_u64() {
            line += &format!(", {skipped} skipped");
        }
        if let Some(detail) = result["detail"].as_str() {
            line += &format!(": {}", escape(detail));
        }
        outln!("node {}: {line}", escape(node.name));
    }
}

/// Prints every field of an object, also those that this version does not know. The field `key` is
/// the heading's value.
pub(crate) fn print_fields(heading: &str, key: &str, object: &Value) {
    let mut table = Table::new(&[heading, &text(&object[key])]);
    for (field, _) in entries(object).filter(|(field, _)| *field != key && *field != CLUSTER) {
        table.row(cells![field, field_text(object, field)]);
    }
    table.print();
    print_statistics(object, &[]);
}
