//! The flags `--node` and `--cluster`, and how commands show the nodes of a cluster.

use crate::cli::Online;
use crate::client::http::{Answer, Method, call, encode, text};
use crate::commands::operation::{self, Meter, count};
use crate::output::escape;
use crate::output::table::{Row, Table, entries};
use crate::{CommandResult, End};
use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};
use packhorse_api::nodes::{CLUSTER, NODE, NODES, NodePart, by_node, items, parts};
use packhorse_api::operations::OperationState;
use serde_json::Value;

const NODE_FLAG_ID: &str = "on_node";
const CLUSTER_FLAG_ID: &str = "on_cluster";

/// The nodes that a command is for. A command offers the flags by adding [`node_flag`] or
/// [`flags`].
#[derive(Clone, Default)]
pub(crate) struct Scope {
    node: Option<String>,
    is_cluster: bool,
}

pub(crate) fn node_flag() -> Arg {
    Arg::new(NODE_FLAG_ID)
        .long("node")
        .value_name("NODE")
        .help("Only on this node of the cluster")
}

pub(crate) fn flags() -> [Arg; 2] {
    let help = "Act on every node of the cluster instead of one, and fail if any is missed";
    [
        node_flag(),
        Arg::new(CLUSTER_FLAG_ID)
            .long("cluster")
            .action(ArgAction::SetTrue)
            .conflicts_with(NODE_FLAG_ID)
            .help(help),
    ]
}

impl FromArgMatches for Scope {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Scope, clap::Error> {
        let node = matches.try_get_one(NODE_FLAG_ID).ok().flatten().cloned();
        Ok(Scope {
            node,
            is_cluster: matches!(matches.try_get_one(CLUSTER_FLAG_ID), Ok(Some(&true))),
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Scope::from_arg_matches(matches)?;
        Ok(())
    }
}

impl Args for Scope {
    fn augment_args(command: Command) -> Command {
        command
    }

    fn augment_args_for_update(command: Command) -> Command {
        command
    }
}

impl Scope {
    /// Adds the flags to the query. The id of an operation already names its node.
    pub(crate) fn apply(&self, path: &str) -> String {
        let separator = if path.contains('?') { '&' } else { '?' };
        match &self.node {
            _ if path.starts_with("/api/v1/operations/") => path.into(),
            Some(node) => format!("{path}{separator}{NODE}={}", encode(node)),
            None if self.is_cluster => format!("{path}{separator}{CLUSTER}=true"),
            None => path.into(),
        }
    }

    /// Returns whether either flag was given.
    pub(crate) fn is_given(&self) -> bool {
        self.node.is_some() || self.is_cluster
    }
}

/// Fails if a broker of an older version would ignore `--node` and `--cluster`, and act on itself.
pub(crate) fn require_scope_support(online: &Online) -> CommandResult {
    if online.scope.is_given() {
        let plain = Online {
            scope: Scope::default(),
            ..online.clone()
        };
        call(
            &plain,
            Method::GET,
            "/api/v1/queues?limit=1&cluster=false",
            "",
        )?;
    }
    Ok(())
}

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
        if value.parse::<u64>().is_ok() && !["NAME", "CLIENT ID"].contains(title) {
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
        "transactions/in_doubt",
    ];
    print_statistics(status, &paths);

    for node in parts(status).iter().skip(1) {
        for alarm in items(&node.json["alarms"]) {
            outln!(
                "node {}: alarm {}: {}",
                escape(node.name),
                text(&alarm["code"]),
                text(&alarm["text"])
            );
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
pub(crate) fn print_affected_nodes(json: &Value) {
    let nodes = parts(json);
    if nodes.is_empty()
        && let Some(node) = json[NODE].as_str()
    {
        outln!("on node {} only; --cluster acts on all nodes", escape(node));
    }

    for node in nodes {
        let result = &node.json["result"];
        let mut line = match node.outcome {
            "ok" => "done".into(),
            "absent" => "nothing to do".into(),
            "running" => format!("operation {} is running", text(&result["id"])),
            other => escape(other).into_owned(),
        };
        if let Some(messages) = result["messages"].as_u64() {
            line += &format!(", {}", count(messages));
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

/// Follows the operations that `--cluster` has started, and prints each node's result.
pub(crate) fn conclude_cluster(online: &Online, mut json: Value, waits: bool) -> CommandResult {
    let silent = Online {
        json: false,
        ..online.clone()
    };
    let top_level_node = json[NODE].clone();
    let mut cluster = json[CLUSTER].take();
    let mut failed = Vec::new();
    let mut messages = 0;

    let nodes = cluster.get_mut(NODES).and_then(Value::as_array_mut);
    for entry in nodes.into_iter().flatten() {
        if waits && entry["outcome"] == "running" {
            let started = Answer {
                status: 202,
                json: entry["result"].take(),
                body: (),
            }
            .decode()?;
            let (outcome, result) = match operation::follow(&silent, started, &mut Meter::new()) {
                Ok(ended) if ended.body.state == OperationState::Done => ("ok", ended.json),
                Ok(ended) => ("failed", ended.json),
                Err(_) => ("unknown", Value::Null),
            };

            if outcome != "ok" {
                failed.push(text(&entry[NODE]));
            }
            // The top level of the response repeats the result of one node.
            if entry[NODE] == top_level_node {
                for (field, value) in entries(&result) {
                    json[field] = value.clone();
                }
            }
            entry["outcome"] = outcome.into();
            entry["result"] = result;
        }
        messages += entry["result"]["messages"].as_u64().unwrap_or(0);
    }

    cluster["messages"] = messages.into();
    cluster["complete"] = failed.is_empty().into();
    json[CLUSTER] = cluster;

    if online.json {
        outln!("{json}");
    } else {
        print_affected_nodes(&json);
        outln!("{} in total", count(messages));
    }

    if failed.is_empty() {
        Ok(())
    } else {
        Err(End::Refused(format!(
            "not completed on {}",
            failed.join(", ")
        )))
    }
}
