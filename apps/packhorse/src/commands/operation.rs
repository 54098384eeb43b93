//! `packhorse operation`, and how other commands start, follow and cancel a long operation.

use crate::cli::Online;
use crate::client::http::{Answer, Method, Reply, call, encode, fetch, request};
use crate::output::escape;
use crate::output::table::Table;
use crate::{CommandResult, End};
use clap::{Args, Subcommand};
use packhorse_api::operations::{Operation, OperationKind, OperationList, OperationState};
use signal_hook::consts::{SIGINT, SIGTERM};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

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

#[derive(Subcommand)]
pub(crate) enum Verb {
    /// List running and recent operations, newest first
    List(Online),
    /// Show the progress of an operation
    Show(Target),
    /// Cancel an operation; what it has done stays done
    Cancel(Target),
}

#[derive(Args)]
pub(crate) struct Target {
    /// ID of the operation, such as 7, or 7@b on another node
    #[arg(value_parser = parse_id)]
    id: String,
    #[command(flatten)]
    online: Online,
}

fn parse_id(text: &str) -> Result<String, std::num::ParseIntError> {
    let number = text.split_once('@').map_or(text, |(number, _)| number);
    number.parse::<u64>()?;
    Ok(text.into())
}

fn operation_path(id: &str) -> String {
    format!("/api/v1/operations/{}", encode(id))
}

pub(crate) fn run(verb: &Verb) -> CommandResult {
    let (method, Target { id, online }) = match verb {
        Verb::List(online) => {
            let Some(reply) = fetch(online, &Method::GET, "/api/v1/operations", "")? else {
                return Ok(());
            };
            // Only the warnings about missing nodes are needed: each id already names its node.
            crate::output::nodes::NodeColumn::default().add_page(&reply.json);
            print(&reply.widened().decode::<OperationList>()?.body.operations);
            return Ok(());
        }
        Verb::Show(target) => (Method::GET, target),
        Verb::Cancel(target) => (Method::DELETE, target),
    };
    request(
        online,
        method,
        &operation_path(id),
        "",
        |operation: Answer<Operation>| print(&[operation.body]),
    )
}

fn print(operations: &[Operation]) {
    let mut table = Table::new(&[
        "ID", "KIND", "QUEUE", "TARGET", "USER", "STATE", "SCANNED", "TOTAL", "MESSAGES",
        "SKIPPED", "DETAIL",
    ]);
    for Operation {
        id,
        kind,
        queue,
        target,
        user,
        state,
        scanned,
        total,
        messages,
        skipped,
        detail,
        ..
    } in operations
    {
        let kind = kind.as_str();
        let state = state.as_str();
        table.row(cells![
            id, kind, queue, target, user, state, scanned, total, messages, skipped, detail
        ]);
    }
    table.print();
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
    while operation.body.state == OperationState::Running {
        let id = escape(&operation.body.id);
        let Operation { scanned, total, .. } = &operation.body;
        meter.show(|| {
            format!(
                "operation {id}: {scanned} of {total} scanned, {}",
                summary(&operation.body)
            )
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
        )?
        .decode()?;
    }
    Ok(operation)
}

/// Prints the result of an operation. One that has failed or was canceled fails the command.
pub(crate) fn conclude(online: &Online, answer: &Answer<Operation>) -> CommandResult {
    let operation = &answer.body;
    let id = escape(&operation.id);
    let detail = escape(operation.detail.as_deref().unwrap_or_default());
    match operation.state {
        _ if online.json => outln!("{}", answer.json),
        OperationState::Running => {
            outln!("operation {id} is running; see `packhorse operation show {id}`")
        }
        _ => outln!("{}", summary(operation)),
    }

    if !online.json {
        crate::output::nodes::print_affected_nodes(&answer.json);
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
        _ if operation.skipped > 0 => errln!(
            "packhorse: warning: {} skipped: {detail}",
            operation.skipped
        ),
        _ => {}
    }
    Ok(())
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
        OperationKind::Import => "imported into",
        _ => "deleted from",
    };

    let to = target
        .as_ref()
        .map(|target| format!(" to {}", escape(target)))
        .unwrap_or_default();
    format!("{} {action} {}{to}", count(*messages), escape(queue))
}

/// Returns "1 message" or "2 messages".
pub(crate) fn count(messages: u64) -> String {
    format!("{messages} message{}", if messages == 1 { "" } else { "s" })
}

/// Returns "1 message is" or "2 messages are".
pub(crate) fn count_is(messages: u64) -> String {
    format!(
        "{} {}",
        count(messages),
        if messages == 1 { "is" } else { "are" }
    )
}

/// Prints a line of progress to standard error once per second.
pub(crate) struct Meter {
    /// When the last line was printed. A silent meter has `None`.
    last: Option<Instant>,
}

impl Meter {
    pub(crate) fn new() -> Meter {
        Meter {
            last: Some(Instant::now()),
        }
    }

    pub(crate) fn silent() -> Meter {
        Meter { last: None }
    }

    pub(crate) fn show(&mut self, line: impl FnOnce() -> String) {
        if let Some(last) = &mut self.last
            && last.elapsed() >= Duration::from_secs(1)
        {
            *last = Instant::now();
            errln!("packhorse: {}", line());
        }
    }
}
