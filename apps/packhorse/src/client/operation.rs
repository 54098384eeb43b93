//! Starts, follows and cancels the long operations of the management API.

use crate::client::http::{Answer, Method, Reply, call};
use crate::client::options::Online;
use crate::client::url::encode;
use crate::output::escape;
use crate::output::format::{count, entries, text};
use crate::output::meter::Meter;
use crate::output::nodes::print_affected_nodes;
use crate::{CommandResult, End};
use packhorse_api::nodes::{CLUSTER, NODE, NODES, parts};
use packhorse_api::operations::{Operation, OperationKind, OperationState};
use serde_json::Value;
use signal_hook::consts::{SIGINT, SIGTERM};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};

/// Whether SIGINT or SIGTERM has arrived. The first use installs the handlers. A second signal ends
/// the process.
static INTERRUPTED: LazyLock<Arc<AtomicBool>> = LazyLock::new(|| {
    let flag = Arc::default();
    for signal in [SIGINT, SIGTERM] {
        // Without the handlers, a signal ends this command and leaves the operation running.
        let _ = signal_hook::flag::register_conditional_default(signal, Arc::clone(&flag));
        let _ = signal_hook::flag::register(signal, Arc::clone(&flag));
    }
    flag
});

pub(crate) fn operation_path(id: &str) -> String {
    format!("/api/v1/operations/{}", encode(id))
}

pub(crate) fn is_interrupted() -> bool {
    INTERRUPTED.load(Ordering::Relaxed)
}

/// Sends a request from another thread. The kernel gives signals to this one, so they do not break
/// off the request.
fn call_shielded(online: &Online, method: Method, path: &str, body: &str) -> Result<Reply, End> {
    LazyLock::force(&INTERRUPTED);
    std::thread::scope(|scope| {
        scope
            .spawn(|| call(online, method, path, body))
            .join()
            .expect("a request does not panic")
    })
}

/// Sends a request that is answered soon, even if its work continues.
pub(crate) fn begin(online: &Online, method: Method, path: &str, body: &str) -> Result<Reply, End> {
    let separator = if path.contains('?') { '&' } else { '?' };
    call_shielded(online, method, &format!("{path}{separator}wait=100"), body)
}

/// Starts an operation with a POST, follows it if `waits`, and prints its result.
pub(crate) fn run(online: &Online, path: &str, body: &str, waits: bool) -> CommandResult {
    let reply = begin(online, Method::POST, path, body)?;
    if reply.json[CLUSTER].is_object() {
        return conclude_cluster(online, reply.json, waits);
    }

    // Only the first response names the node, so it is carried over to the last one.
    let node = reply.json.get(NODE).cloned();
    let mut operation = reply.decode()?;
    if waits {
        operation = follow(online, operation, &mut Meter::new())?;
    }
    if let Some(node) = node {
        operation.json[NODE] = node;
    }
    conclude(online, &operation)
}

/// Follows an operation, and fails unless it does all its work.
pub(crate) fn complete(online: &Online, id: &str) -> Result<Operation, End> {
    let operation = call_shielded(online, Method::GET, &operation_path(id), "")?.decode()?;
    let Answer {
        json,
        body: operation,
        ..
    } = follow(online, operation, &mut Meter::new())?;
    if operation.state == OperationState::Done {
        return Ok(operation);
    }

    if online.json {
        outln!("{json}");
    }
    let canceled = || format!("operation {id} was canceled: {}", summary(&operation));
    Err(End::Refused(
        operation.detail.clone().unwrap_or_else(canceled),
    ))
}

/// Waits for the end of an operation, and cancels it on Ctrl-C.
pub(crate) fn follow(
    online: &Online,
    mut operation: Answer<Operation>,
    meter: &mut Meter,
) -> Result<Answer<Operation>, End> {
    while operation.body.state == OperationState::Running && operation.body.missing_nodes.is_empty()
    {
        let id = escape(&operation.body.id);
        let Operation { scanned, total, .. } = &operation.body;
        meter.show(|| {
            let mut line = format!(
                "operation {id}: {scanned} of {total} scanned, {}",
                summary(&operation.body)
            );
            if let Some(detail) = &operation.body.detail {
                line += &format!("; {}", escape(detail));
            }
            line
        });

        let method = if is_interrupted() {
            Method::DELETE
        } else {
            Method::GET
        };
        operation = call_shielded(
            online,
            method,
            &(operation_path(&operation.body.id) + "?wait=100"),
            "",
        )
        .inspect_err(|_| warn_if_durable(&operation.body))?
        .decode()?;
    }
    Ok(operation)
}

/// Keeps a user who has lost the broker from starting a second replay.
fn warn_if_durable(operation: &Operation) {
    if matches!(
        operation.kind,
        OperationKind::Replay | OperationKind::Restore
    ) && !operation.dry_run
    {
        errln!(
            "packhorse: the {} continues, also after a restart; do not repeat it, and see `packhorse operation show {}`",
            operation.kind,
            escape(&operation.id)
        );
    }
}

/// Prints the result of an operation. One that has failed or was canceled fails the command.
pub(crate) fn conclude(online: &Online, answer: &Answer<Operation>) -> CommandResult {
    let operation = &answer.body;
    let id = escape(&operation.id);
    let detail = escape(operation.detail.as_deref().unwrap_or_default());
    match operation.state {
        _ if online.json => outln!("{}", answer.json),
        OperationState::Running if operation.missing_nodes.is_empty() => {
            outln!("operation {id} is running; see `packhorse operation show {id}`")
        }
        _ => outln!("{}", summary(operation)),
    }

    // A replay covers all nodes, although one of them runs it.
    if !online.json && operation.kind != OperationKind::Replay {
        print_affected_nodes(&answer.json);
    }

    match operation.state {
        OperationState::Failed => {
            return Err(End::Refused(format!(
                "the other messages stay where they are: {detail}"
            )));
        }
        OperationState::Canceled => {
            return Err(End::Refused(format!(
                "operation {id} was canceled; the other messages stay where they are"
            )));
        }
        _ if !operation.missing_nodes.is_empty() => {
            warn_if_durable(operation);
            return Err(End::Refused(format!(
                "this lacks the messages of node {}, which did not answer",
                operation.missing_nodes.join(", ")
            )));
        }
        _ if has_missed_messages(operation) => return Err(End::Refused(detail.to_string())),
        _ if operation.skipped > 0 => errln!(
            "packhorse: warning: {} skipped: {detail}",
            operation.skipped
        ),
        _ if !detail.is_empty() => errln!("packhorse: {detail}"),
        _ => {}
    }
    Ok(())
}

/// Returns whether a replay or a restore has ended without some messages that it had selected.
fn has_missed_messages(operation: &Operation) -> bool {
    matches!(
        operation.kind,
        OperationKind::Replay | OperationKind::Restore
    ) && operation.state == OperationState::Done
        && !operation.dry_run
        && operation.messages < operation.total
}

fn summary(operation: &Operation) -> String {
    let Operation {
        kind,
        state,
        queue,
        target,
        messages,
        ..
    } = operation;
    let action = match kind {
        OperationKind::Move => "moved from",
        OperationKind::Retry => "retried from",
        OperationKind::Definitions if *messages == 1 => return "1 definition imported".into(),
        OperationKind::Definitions => return format!("{messages} definitions imported"),
        OperationKind::Purge if *state == OperationState::Running => {
            return format!("purging {}", escape(queue));
        }
        OperationKind::Replay => "replayed from",
        OperationKind::Restore if target.is_none() => "restored to",
        OperationKind::Restore => "restored from",
        OperationKind::Erase => "erased from",
        OperationKind::Import => "imported into",
        _ => "deleted from",
    };

    let to = target
        .as_ref()
        .map(|target| format!(" to {}", escape(target)))
        .unwrap_or_default();
    if operation.dry_run {
        return format!(
            "{} would be {action} {}{to}",
            count(operation.total),
            escape(queue)
        );
    }

    let created = if operation.created_queue {
        "; the queue is back with its settings and bindings"
    } else {
        ""
    };
    format!(
        "{} {action} {}{to}{created}",
        count(*messages),
        escape(queue)
    )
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
            let (outcome, result) = match follow(&silent, started, &mut Meter::new()) {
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

        if let Ok(operation) = serde_json::from_value::<Operation>(entry["result"].clone())
            && has_missed_messages(&operation)
        {
            let detail = escape(operation.detail.as_deref().unwrap_or_default());
            failed.push(format!("{} ({detail})", text(&entry[NODE])));
        }
        messages += entry["result"]["messages"].as_u64().unwrap_or(0);
    }

    cluster["messages"] = messages.into();
    cluster["complete"] = failed.is_empty().into();
    json[CLUSTER] = cluster;

    if online.json {
        outln!("{json}");
    } else if json["dry_run"] == true {
        let selected = parts(&json)
            .into_iter()
            .filter_map(|node| node.json["result"]["total"].as_u64());
        outln!(
            "{} selected on all nodes; nothing was changed",
            count(selected.sum())
        );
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
