//! `packhorse operation`, and how other commands start, follow and cancel a long operation.

use crate::End;
use crate::cli::Online;
use crate::http::{Method, call, get, request, text};
use crate::table::Table;
use clap::{Args, Subcommand};
use serde_json::Value;
use signal_hook::consts::{SIGINT, SIGTERM};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

/// Set by the first signal after its first use. The second signal ends the process.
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
    /// ID of the operation
    id: u64,
    #[command(flatten)]
    online: Online,
}

pub(crate) fn run(verb: &Verb) -> End {
    let (method, Target { id, online }) = match verb {
        Verb::List(online) => {
            return get(online, "/api/v1/operations", |list| {
                print(list["operations"].as_array().into_iter().flatten())
            });
        }
        Verb::Show(target) => (Method::GET, target),
        Verb::Cancel(target) => (Method::DELETE, target),
    };
    request(online, method, &format!("/api/v1/operations/{id}"), "", |_, operation| print([operation]))
}

fn print<'a>(operations: impl IntoIterator<Item = &'a Value>) {
    let fields =
        ["id", "kind", "queue", "target", "user", "state", "scanned", "total", "messages", "skipped", "detail"];
    let mut table = Table::of_fields(&fields);
    operations.into_iter().for_each(|operation| table.fields(&fields, operation));
    table.print();
}

pub(crate) fn is_interrupted() -> bool {
    INTERRUPTED.load(Ordering::Relaxed)
}

/// Sends a request from another thread. The kernel gives signals to this one, so they do not break off the request.
fn call_shielded(online: &Online, method: Method, path: &str, body: &str) -> Result<Value, End> {
    LazyLock::force(&INTERRUPTED);
    std::thread::scope(|scope| {
        scope.spawn(|| call(online, method, path, body)).join().expect("a request does not panic")
    })
}

pub(crate) fn start(online: &Online, path: &str, body: &str) -> Result<Value, End> {
    begin(online, Method::POST, path, body)
}

/// Sends a request that is answered soon, even if its work continues.
pub(crate) fn begin(online: &Online, method: Method, path: &str, body: &str) -> Result<Value, End> {
    let separator = if path.contains('?') { '&' } else { '?' };
    call_shielded(online, method, &format!("{path}{separator}wait=100"), body)
}

/// Follows an operation, and fails unless it does all its work.
pub(crate) fn complete(online: &Online, id: &Value) -> Result<Value, End> {
    let operation = call_shielded(online, Method::GET, &format!("/api/v1/operations/{}", text(id)), "")?;
    let operation = follow(online, operation, &mut Meter::new())?;
    if operation["state"] == "done" {
        return Ok(operation);
    }
    if online.json {
        outln!("{operation}");
    }
    let canceled = || format!("operation {} was canceled: {}", text(id), summary(&operation));
    Err(End::Refused(operation["detail"].as_str().map_or_else(canceled, Into::into)))
}

/// Waits for the end of an operation, and cancels it on Ctrl-C.
pub(crate) fn follow(online: &Online, mut operation: Value, meter: &mut Meter) -> Result<Value, End> {
    while operation["state"] == "running" {
        let id = text(&operation["id"]);
        meter.show(|| {
            format!(
                "operation {id}: {} of {} scanned, {}",
                operation["scanned"],
                operation["total"],
                summary(&operation)
            )
        });
        let method = if is_interrupted() { Method::DELETE } else { Method::GET };
        operation = call_shielded(online, method, &format!("/api/v1/operations/{id}?wait=100"), "")?;
    }
    Ok(operation)
}

/// Prints the result of an operation. One that has failed or was canceled fails the command.
pub(crate) fn conclude(online: &Online, operation: &Value) -> End {
    let (id, detail) = (text(&operation["id"]), text(&operation["detail"]));
    match operation["state"].as_str() {
        _ if online.json => outln!("{operation}"),
        Some("running") => outln!("operation {id} is running; see `packhorse operation show {id}`"),
        _ => outln!("{}", summary(operation)),
    }
    match (operation["state"].as_str(), operation["skipped"].as_u64()) {
        (Some("failed"), _) => return End::Refused(format!("the other messages stay where they are: {detail}")),
        (Some("canceled"), _) => {
            return End::Refused(format!("operation {id} was canceled; the other messages stay where they are"));
        }
        (_, Some(skipped @ 1..)) => errln!("packhorse: warning: {skipped} skipped: {detail}"),
        _ => {}
    }
    End::Done
}

fn summary(operation: &Value) -> String {
    let action = match operation["kind"].as_str() {
        Some("move") => "moved from",
        Some("retry") => "retried from",
        Some("definitions") if operation["messages"] == 1 => return "1 definition imported".into(),
        Some("definitions") => return format!("{} definitions imported", operation["messages"]),
        Some("purge") if operation["state"] == "running" => return format!("purging {}", text(&operation["queue"])),
        Some("import") => "imported into",
        _ => "deleted from",
    };
    let to = if operation["target"].is_null() { String::new() } else { format!(" to {}", text(&operation["target"])) };
    format!("{} {action} {}{to}", count_of(&operation["messages"]), text(&operation["queue"]))
}

pub(crate) fn count(messages: u64) -> String {
    format!("{messages} message{}", if messages == 1 { "" } else { "s" })
}

/// Like [`count`], for a field of a response.
pub(crate) fn count_of(messages: &Value) -> String {
    count(messages.as_u64().unwrap_or(0))
}

/// Returns "1 message is" or "2 messages are".
pub(crate) fn count_is(messages: u64) -> String {
    format!("{} {}", count(messages), if messages == 1 { "is" } else { "are" })
}

/// Prints a line of progress to standard error once per second.
pub(crate) struct Meter {
    last: Option<Instant>,
}

impl Meter {
    pub(crate) fn new() -> Meter {
        Meter { last: Some(Instant::now()) }
    }

    pub(crate) fn silent() -> Meter {
        Meter { last: None }
    }

    pub(crate) fn show(&mut self, line: impl FnOnce() -> String) {
        if let Some(last) = self.last.as_mut().filter(|last| last.elapsed() >= Duration::from_secs(1)) {
            *last = Instant::now();
            errln!("packhorse: {}", line());
        }
    }
}
