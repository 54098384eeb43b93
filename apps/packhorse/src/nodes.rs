//! The flags `--node` and `--cluster`, and how commands show the nodes of a cluster.

use crate::cli::Online;
use crate::http::{Answer, encode, text};
use crate::operation::{self, Meter, count};
use crate::output::escape;
use crate::table::{Table, entries};
use crate::{CommandResult, End};
use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};
use packhorse_api::nodes::{CLUSTER, NODE, NODES, NodePart, by_node, items, parts};
use packhorse_api::operations::OperationState;
use serde_json::Value;

const ONE: &str = "on_node";
const ALL: &str = "on_cluster";

/// The nodes that a command is for. A command offers the flags by adding [`node_flag`] or [`flags`].
#[derive(Clone, Default)]
pub(crate) struct Scope {
    node: Option<String>,
    is_cluster: bool,
}

pub(crate) fn node_flag() -> Arg {
    Arg::new(ONE)
        .long("node")
        .value_name("NODE")
        .help("Only on this node of the cluster")
}

pub(crate) fn flags() -> [Arg; 2] {
    let help = "Act on every node of the cluster instead of one, and fail if any is missed";
    [
        node_flag(),
        Arg::new(ALL)
            .long("cluster")
            .action(ArgAction::SetTrue)
            .conflicts_with(ONE)
            .help(help),
    ]
}

impl FromArgMatches for Scope {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Scope, clap::Error> {
        let node = matches.try_get_one(ONE).ok().flatten().cloned();
        Ok(Scope {
            node,
            is_cluster: matches!(matches.try_get_one(ALL), Ok(Some(&true))),
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Scope::from_arg_matches(matches).map(|scope| *self = scope)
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

    /// Fails if a broker of an older version would ignore the flags and act on itself.
    pub(crate) fn require_support(online: &Online) -> CommandResult {
        if online.scope.node.is_some() || online.scope.is_cluster {
            let plain = Online {
                scope: Scope::default(),
                ..online.clone()
            };
            crate::http::call(
                &plain,
                crate::http::Method::GET,
                "/api/v1/queues?limit=1&cluster=false",
                "",
            )?;
        }
        Ok(())
    }
}

/// The last column of a list in a cluster: the node of each item, or each node's share of it.
#[derive(Default)]
pub(crate) struct NodeColumn {
    heading: Option<&'static str>,
    cells: Vec<String>,
    unknown: Vec<String>,
}

impl NodeColumn {
    /// Takes the cells from a widened page, and warns once of each node that is missing.
    pub(crate) fn add_page(&mut self, page: &Value) {
        for node in parts(page).iter().filter(|node| node.is_unknown()) {
            if !self.unknown.iter().any(|name| name == node.name) {
                self.unknown.push(node.name.into());
                warn(node);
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
                self.heading = self.heading.or((!cell.is_empty()).then_some(heading));
                self.cells.push(cell);
            }
        }
    }

    /// Returns the table with this column, as [`Table::blocked_first`] does. A sum that lacks a node ends in `+?`.
    pub(crate) fn table(
        self,
        header: &[&str],
        mut rows: Vec<(Vec<String>, Option<String>)>,
    ) -> Table {
        let heading = self.heading.filter(|heading| !header.contains(heading));
        for ((row, _), cell) in rows
            .iter_mut()
            .zip(self.cells)
            .filter(|_| heading.is_some())
        {
            for (value, title) in row
                .iter_mut()
                .zip(header)
                .skip(1)
                .filter(|_| cell.contains("=unknown"))
            {
                if value.parse::<u64>().is_ok() && !["NAME", "CLIENT ID"].contains(title) {
                    *value += "+?";
                }
            }
            row.push(cell);
        }
        Table::blocked_first(&[header, heading.as_slice()].concat(), rows)
    }
}

fn warn(node: &NodePart<'_>) {
    errln!(
        "packhorse: warning: the part of node {} is unknown: {}",
        escape(node.name),
        escape(node.error)
    );
}

/// Prints a row for each node, and for a status their sum. `paths` name the statistics; by default, all that a node has.
pub(crate) fn print_figures(json: &Value, paths: &[&str]) {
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
        table.row(Vec::from_iter(
            [node.name.into()]
                .into_iter()
                .chain(paths.iter().map(|path| node.figure(path))),
        ));
    }
    let sums = NodePart {
        json: &json[CLUSTER],
        ..*first
    };
    if sums.json["totals"].is_object() {
        let sums = paths.iter().map(|path| partial(json, sums.figure(path)));
        table.row(Vec::from_iter(["(all)".into()].into_iter().chain(sums)));
    }
    outln!("");
    table.print();
    nodes.iter().filter(|node| node.is_unknown()).for_each(warn);
}

fn partial(json: &Value, sum: String) -> String {
    if json[CLUSTER]["complete"] == false && sum.parse::<u64>().is_ok() {
        sum + "+?"
    } else {
        sum
    }
}

/// Returns a field for display: the sum over the cluster if there is one.
pub(crate) fn field_text(json: &Value, field: &str) -> Option<String> {
    let sum = json[CLUSTER].get(field).map(|sum| partial(json, text(sum)));
    sum.or_else(|| (!json[field].is_null()).then(|| text(&json[field])))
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
    print_figures(status, &paths);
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
pub(crate) fn print_reach(json: &Value) {
    let nodes = parts(json);
    if let Some(node) = json[NODE].as_str().filter(|_| nodes.is_empty()) {
        outln!("on node {} only; --cluster acts on all nodes", escape(node));
    }
    for NodePart {
        name,
        outcome,
        json,
        ..
    } in nodes
    {
        let result = &json["result"];
        let mut line = match outcome {
            "ok" => "done".into(),
            "absent" => "nothing to do".into(),
            "running" => format!("operation {} is running", text(&result["id"])),
            other => escape(other).into_owned(),
        };
        line.extend(
            result["messages"]
                .as_u64()
                .map(|messages| format!(", {}", count(messages))),
        );
        line.extend(
            result["skipped"]
                .as_u64()
                .filter(|n| *n > 0)
                .map(|skipped| format!(", {skipped} skipped")),
        );
        line.extend(
            result["detail"]
                .as_str()
                .map(|detail| format!(": {}", escape(detail))),
        );
        outln!("node {}: {line}", escape(name));
    }
}

/// Follows the operations that `--cluster` has started, and prints each node's result.
pub(crate) fn conclude(online: &Online, mut json: Value, waits: bool) -> CommandResult {
    let silent = Online {
        json: false,
        ..online.clone()
    };
    let shown = json[NODE].clone();
    let mut cluster = json[CLUSTER].take();
    let mut failed = Vec::new();
    let mut messages = 0;
    for entry in cluster
        .get_mut(NODES)
        .and_then(Value::as_array_mut)
        .into_iter()
        .flatten()
    {
        if waits && entry["outcome"] == "running" {
            let started = Answer {
                status: 202,
                json: entry["result"].take(),
                body: (),
            }
            .decode()?;
            let (outcome, result) = match operation::follow(&silent, started, &mut Meter::new()) {
                Ok(ended) => (
                    if ended.state == OperationState::Done {
                        "ok"
                    } else {
                        "failed"
                    },
                    ended.json,
                ),
                Err(_) => ("unknown", Value::Null),
            };
            failed.extend((outcome != "ok").then(|| text(&entry[NODE])));
            if entry[NODE] == shown {
                entries(&result).for_each(|(field, value)| json[field] = value.clone());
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
        print_reach(&json);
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
