//! Follows the operations that one request has started on several nodes, and adds up their results.

use super::{follow, shortfall, summary};
use crate::client::http::Answer;
use crate::client::options::Online;
use crate::output::escape;
use crate::output::format::{count, entries, text};
use crate::output::meter::Meter;
use crate::output::nodes::print_node_results;
use crate::{CommandResult, End};
use packhorse_api::Response;
use packhorse_api::nodes::{CLUSTER, NODE, NODES, parts};
use packhorse_api::operations::{Operation, OperationKind, OperationState};
use serde_json::Value;

/// Prints each node's result, and fails unless all have done their whole part. Returns the sum of their messages.
///
/// `json` may already report that some nodes have failed. The others are followed all the same.
pub(crate) fn conclude_cluster(online: &Online, mut json: Value, waits: bool) -> Result<u64, End> {
    let mut failures = Vec::new();
    if json[CLUSTER]["complete"] == false {
        failures.extend(json["detail"].as_str().map(String::from));
    }

    let top_level_node = json[NODE].clone();
    let mut cluster = json[CLUSTER].take();
    let mut messages = 0;

    let nodes = cluster.get_mut(NODES).and_then(Value::as_array_mut);
    for entry in nodes.into_iter().flatten() {
        let is_reported = entry["error"].is_string();
        if waits && entry["outcome"] == "running" {
            follow_node(online, entry)?;

            // The top level of the response repeats the result of one node.
            if entry[NODE] == top_level_node {
                for (field, value) in entries(&entry["result"]) {
                    json[field] = value.clone();
                }
            }
        }

        if !is_reported && let Some(why) = node_shortfall(entry) {
            failures.push(format!("not completed on {} ({why})", text(&entry[NODE])));
        }
        messages += entry["result"]["messages"].as_u64().unwrap_or(0);
    }

    cluster["messages"] = messages.into();
    cluster["complete"] = failures.is_empty().into();
    json[CLUSTER] = cluster;

    if online.json {
        outln!("{json}");
    } else {
        print_results(&json, messages);
    }

    if failures.is_empty() {
        Ok(messages)
    } else {
        Err(End::Refused(failures.join("; ")))
    }
}

/// Waits for the operation in a node's entry, and puts its result there.
fn follow_node(online: &Online, entry: &mut Value) -> CommandResult {
    let silent = Online {
        json: false,
        ..online.clone()
    };
    let started = Answer {
        status: 202,
        json: entry["result"].take(),
        body: (),
    };

    let outcome = match follow(&silent, started.decode()?, &mut Meter::new()) {
        Ok(ended) => {
            entry["result"] = ended.json;
            match ended.body.state {
                OperationState::Done => "ok",
                _ => "failed",
            }
        }
        Err(_) => "unknown",
    };
    entry["outcome"] = outcome.into();
    Ok(())
}

fn node_shortfall(entry: &Value) -> Option<String> {
    if entry["outcome"] == "unknown" {
        return Some("it has stopped answering".into());
    }
    shortfall(&Operation::from_json(&entry["result"]).ok()?)
}

fn print_results(json: &Value, messages: u64) {
    let mut operations = Vec::new();
    for node in parts(json) {
        if let Ok(operation) = Operation::from_json(&node.json["result"]) {
            operations.push((node.name, operation));
        }
    }

    // The sum stands for all nodes.
    let total = operations.iter().map(|(_, part)| part.total).sum();
    let sum = operations.first().map(|(_, first)| Operation {
        messages,
        total,
        ..first.clone()
    });

    let is_dry_run = sum.as_ref().is_some_and(|sum| sum.dry_run);
    if !is_dry_run {
        print_node_results(json);
    }

    match sum {
        Some(sum) if sum.kind == OperationKind::Replay => outln!("{}", summary(&sum)),
        _ if !is_dry_run => outln!("{} in total", count(messages)),
        _ if json[CLUSTER]["complete"] == true => {
            outln!(
                "{} selected on all nodes; nothing was changed",
                count(total)
            );
        }
        _ => outln!("at least {} selected; nothing was changed", count(total)),
    }

    if is_dry_run && total == 0 {
        for (node, operation) in &operations {
            if let Some(detail) = &operation.detail {
                errln!("packhorse: node {}: {}", escape(node), escape(detail));
            }
        }
    }
}
