//! What a panic does: it ends the request on a thread that serves requests, and the process on any
//! other.

use crate::{delivering, logging};
use packhorse_model::QueueId;
use std::backtrace::{Backtrace, BacktraceStatus};
use std::sync::OnceLock;

/// These threads hold no state of queues or of the store, and catch the panic of each request.
const REQUEST_THREADS: [&str; 8] = [
    "http",
    "http-worker",
    "logins",
    "ldap",
    "oidc",
    "handshakes",
    "dial",
    "reload",
];

static RECORD_CRASH: OnceLock<Box<dyn Fn(QueueId) + Send + Sync>> = OnceLock::new();

/// Sets how a panic that may be the fault of a message is recorded. The action must return soon.
pub(crate) fn on_delivery_crash(action: impl Fn(QueueId) + Send + Sync + 'static) {
    RECORD_CRASH.get_or_init(|| Box::new(action));
}

/// Installs the panic hook. Except on a request thread, it aborts before anything unwinds, because
/// a half-finished step must not confirm anything.
pub(crate) fn install_hook() {
    std::panic::set_hook(Box::new(|panic| {
        // The log escapes a peer's text in the panic message, and cannot block on standard error.
        let thread = std::thread::current();
        let name = thread.name().unwrap_or("?");
        if REQUEST_THREADS.contains(&name) {
            tracing::error!("a request failed in thread {name}, and the broker continues: {panic}");
            log_backtrace();
            return;
        }

        tracing::error!("a state assertion failed in thread {name}: {panic}");
        log_backtrace();
        tracing::error!(
            exit_code = 134,
            "aborting; confirmed messages are kept: start again, and please report this"
        );
        logging::flush();

        if let Some(queue) = delivering::active_queue()
            && let Some(record) = RECORD_CRASH.get()
        {
            record(queue);
        }
        #[expect(
            clippy::disallowed_methods,
            reason = "this is the hook that the lint refers to"
        )]
        std::process::abort();
    }));
}

fn log_backtrace() {
    let trace = Backtrace::capture();
    if trace.status() == BacktraceStatus::Captured {
        for frame in trace.to_string().lines() {
            tracing::error!("{frame}");
        }
    }
}
