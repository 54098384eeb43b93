//! Starts, follows and cancels the long operations of the management API.
//!
//! An operation that has done only a part of its work fails the command.

mod cluster;

pub(crate) use cluster::conclude_cluster;

use crate::client::http::{Answer, Method, Reply, call_nodes};
use crate::client::options::Online;
use crate::client::url::encode;
use crate::output::escape;
use crate::output::format::{count, count_is};
use crate::output::meter::Meter;
use crate::output::nodes::print_affected_nodes;
use crate::{CommandResult, End};
use packhorse_api::messages::BulkArguments;
use packhorse_api::nodes::{CLUSTER, NODE, split_id};
use packhorse_api::operations::{Operation, OperationKind, OperationState};
use packhorse_model::SortedSet;
use signal_hook::consts::{SIGINT, SIGTERM};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

/// How long an interrupted command waits for the end of its operation.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(20);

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
            .spawn(|| call_nodes(online, method, path, body))
            .join()
            .expect("a request does not panic")
    })
}

/// Sends a request that is answered soon, even if its work continues.
pub(crate) fn begin(online: &Online, method: Method, path: &str, body: &str) -> Result<Reply, End> {
    let separator = if path.contains('?') { '&' } else { '?' };
    call_shielded(online, method, &format!("{path}{separator}wait=100"), body)
}

/// How many messages a command has asked for, as far as it has said.
#[derive(Clone, Copy, Default)]
struct Goal {
    /// With this many the work is complete, even if others were skipped.
    limit: Option<u64>,
    /// The command has named this many, and has no other condition.
    named: u64,
}

impl Goal {
    fn of(arguments: BulkArguments) -> Goal {
        let conditions = [
            &arguments.state,
            &arguments.selector,
            &arguments.search,
            &arguments.reason,
            &arguments.origin,
        ];
        let has_condition = conditions.iter().any(|condition| condition.is_some());

        let mut named = SortedSet::new();
        if !has_condition {
            for sequence in arguments.sequences.into_iter().flatten() {
                let text = sequence.into_text();
                let (number, node) = split_id(&text).unwrap_or((&text, ""));
                named.extend(
                    number
                        .parse::<u64>()
                        .map(|number| (number, node.to_owned())),
                );
            }
        }
        Goal {
            limit: arguments.limit,
            named: named.len() as u64,
        }
    }
}

/// Starts an operation with a POST, follows it if `waits`, and prints its result. Returns the number
/// of messages that it has handled so far.
pub(crate) fn run(online: &Online, path: &str, body: &str, waits: bool) -> Result<u64, End> {
    run_toward(Goal::default(), online, path, body, waits)
}

/// Like [`run`], for a move, a retry or a deletion.
pub(crate) fn run_bulk(
    online: &Online,
    path: &str,
    arguments: BulkArguments,
    waits: bool,
) -> CommandResult {
    let body = super::http::body(&arguments);
    let selects_dead_letters = arguments.origin.is_some() || arguments.reason.is_some();
    let changes_messages = waits && arguments.dry_run != Some(true);
    let messages = run_toward(Goal::of(arguments), online, path, &body, waits)?;

    if selects_dead_letters && changes_messages && messages == 0 {
        errln!(
            "packhorse: warning: no dead letter was selected; `packhorse queue dead-letters` lists the reasons and origins"
        );
    }
    Ok(())
}

/// Returns the number of messages that the operation has handled.
fn run_toward(
    goal: Goal,
    online: &Online,
    path: &str,
    body: &str,
    waits: bool,
) -> Result<u64, End> {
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
    print_result(online, &operation);
    judge(&operation.body, goal)?;
    Ok(operation.body.messages)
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
    let done = summary(&operation);
    Err(End::Refused(match &operation.detail {
        Some(detail) => format!("{detail}; {done}"),
        None => format!("operation {id} was canceled: {done}"),
    }))
}

/// Waits for the end of an operation, and cancels it on Ctrl-C.
pub(crate) fn follow(
    online: &Online,
    mut operation: Answer<Operation>,
    meter: &mut Meter,
) -> Result<Answer<Operation>, End> {
    let mut canceled_at = None;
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
            if canceled_at.get_or_insert_with(Instant::now).elapsed() > CANCEL_TIMEOUT {
                return Err(End::Refused(format!(
                    "operation {id} has not ended, perhaps because the store cannot write; see `packhorse operation show {id}`"
                )));
            }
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

/// Prints the result of an operation, and fails unless it has done all its work or is still running.
pub(crate) fn conclude(online: &Online, answer: &Answer<Operation>) -> CommandResult {
    print_result(online, answer);
    judge(&answer.body, Goal::default())
}

fn print_result(online: &Online, answer: &Answer<Operation>) {
    let operation = &answer.body;
    let id = escape(&operation.id);
    match operation.state {
        _ if online.json => outln!("{}", answer.json),
        OperationState::Running if operation.missing_nodes.is_empty() => {
            outln!("operation {id} is running; see `packhorse operation show {id}`")
        }
        _ => outln!("{}", summary(operation)),
    }

    // A replay covers all nodes, although one of them runs it.
    if !online.json && operation.kind != OperationKind::Replay {
        print_affected_nodes(&answer.json, &online.scope);
    }
}

fn judge(operation: &Operation, goal: Goal) -> CommandResult {
    let Operation {
        messages, skipped, ..
    } = *operation;
    let is_done = operation.state == OperationState::Done;
    let has_reached_limit = is_done && goal.limit == Some(messages);

    if !has_reached_limit && let Some(why) = shortfall(operation) {
        if !operation.missing_nodes.is_empty() && operation.state == OperationState::Running {
            warn_if_durable(operation);
        }
        return Err(End::Refused(why));
    }

    let found = if operation.dry_run {
        operation.total
    } else {
        messages
    };
    let absent = goal.named.saturating_sub(found + skipped);
    if is_done && !has_reached_limit && absent > 0 {
        let why = format!(
            "of the {} that were named, {} not in the queue",
            goal.named,
            count_is(absent)
        );
        if !operation.dry_run {
            return Err(End::Refused(why));
        }
        if goal.limit.is_none() {
            errln!("packhorse: warning: {why}");
        }
    }

    let detail = escape(operation.detail.as_deref().unwrap_or_default());
    if skipped > 0 {
        errln!("packhorse: warning: {skipped} skipped: {detail}");
    } else if !detail.is_empty() {
        errln!("packhorse: {detail}");
    }
    Ok(())
}

/// Says what an operation has left undone, if anything.
fn shortfall(operation: &Operation) -> Option<String> {
    let Operation {
        id,
        kind,
        messages,
        total,
        skipped,
        ..
    } = operation;
    let detail = operation.detail.as_deref().unwrap_or_default();
    let is_job = matches!(kind, OperationKind::Replay | OperationKind::Restore);
    let incomplete = || {
        // The total does not include what was gone before the operation began.
        if messages >= total {
            return format!("the {kind} is incomplete: {detail}");
        }
        let total = count(*total);
        format!("the {kind} is incomplete, with {messages} of {total}: {detail}")
    };

    Some(match operation.state {
        OperationState::Failed if is_job => incomplete(),
        OperationState::Failed => format!("the other messages stay where they are: {detail}"),
        OperationState::Canceled => {
            format!("operation {id} was canceled; the other messages stay where they are")
        }
        _ if !operation.missing_nodes.is_empty() => format!(
            "this lacks the messages of node {}, which did not answer",
            operation.missing_nodes.join(", ")
        ),
        _ if !operation.is_partial() => return None,
        _ if *skipped > 0 => format!("{} skipped: {detail}", count(*skipped)),
        _ => incomplete(),
    })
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
