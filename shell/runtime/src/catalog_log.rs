//! Connects shard 0 to the log that orders the changes of a cluster's catalog.

use crate::backend::Services;
use crate::exit::ExitReason;
use crate::shards::Event;
use packhorse_broker::Mail;
use packhorse_catalog::log::{LogEvent, LogRequest};
use packhorse_net::Post;
use packhorse_raft::RaftLog;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

/// Takes the requests of shard 0. It runs on that shard's thread, so it must not block.
pub(crate) type LogRequests = Box<dyn Fn(LogRequest) + Send + Sync>;

/// Returns the function that passes a log's events to shard 0.
pub(crate) fn events(services: &Services) -> impl Fn(LogEvent) + Send + Sync + use<> {
    let mailbox = Arc::clone(&services.mailboxes[0]);
    move |event| mailbox.post(Post::Mail(Mail::log(event)))
}

/// Creates a Raft log whose failure ends the process.
pub(crate) fn raft(dir: Option<PathBuf>, services: &Services) -> RaftLog {
    let place = dir
        .as_ref()
        .map_or("memory".into(), |dir| dir.display().to_string());
    let lifecycle = services.events.clone();
    let on_failure = move |error: io::Error| {
        let what = format!("the catalog log in {place}: {error}");
        let reason = match error.kind() {
            io::ErrorKind::InvalidData => ExitReason::Data(what),
            _ => ExitReason::store_failed(&what),
        };
        // The receiver is gone only when the process is exiting.
        let _ = lifecycle.send(Event::Exit(reason));
    };
    RaftLog::new(
        dir,
        services.network.time_scale(),
        events(services),
        on_failure,
    )
}

/// Creates the log of a backend that has no place for one.
pub(crate) fn in_memory(services: &Services) -> LogRequests {
    let log = raft(None, services);
    Box::new(move |request| log.request(request))
}
