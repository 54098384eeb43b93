//! Keeps a delayed removal on another node from taking newer messages.
//!
//! A request can wait in a stalled link or a paused process. So the caller first sends a [`Probe`],
//! and the request then carries the node's [`Snapshot`]. That limits it in two ways:
//!
//! - It takes no message that has arrived since the snapshot, even if the caller has crashed.
//! - It cannot begin after its deadline, which the caller waits for before it gives up. Otherwise it
//!   could take a message that a consumer had held at the snapshot, and has returned since.

use crate::api::App;
use crate::bounds::Bounds;
use crate::node::wall_ms;
use crate::permanence::Permanence;
use crate::problem::Problem;
use crate::service::PREFIX;
use packhorse_broker::{Command, MessageCommand, MessageReply, RefusalKind, Reply, Scan};
use percent_encoding::percent_decode_str;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

/// How long a node may take to answer a probe, and how soon after that a removal must begin.
pub(super) const WINDOW: Duration = Duration::from_secs(4);

/// The field of a request that holds the snapshot.
const SNAPSHOT: &str = "snapshot";

/// Asks a node for a [`Snapshot`].
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Probe {
    /// The queue that the removal is about.
    queue: Option<String>,
}

impl Probe {
    pub(super) fn for_removal(uri: &str) -> Probe {
        Probe {
            queue: queue_name(uri),
        }
    }
}

/// The state of a node when it answered a [`Probe`].
#[derive(Serialize, Deserialize)]
pub(super) struct Snapshot {
    /// The node's monotonic time.
    clock_ms: u64,
    wall_ms: i64,
    /// `None` if the node does not have the queue, or the probe has named none.
    queue: Option<QueueEnd>,
}

#[derive(Serialize, Deserialize)]
struct QueueEnd {
    id: u64,
    next_sequence: u64,
}

impl Snapshot {
    pub(super) async fn take(app: &App, probe: Probe) -> Result<Snapshot, Problem> {
        let mut queue = None;
        if let Some(name) = probe.queue {
            queue = QueueEnd::find(app, name).await?;
        }

        Ok(Snapshot {
            clock_ms: clock_ms(),
            wall_ms: wall_ms(),
            queue,
        })
    }

    pub(super) fn attach_to(&self, request: &mut Value) {
        request[SNAPSHOT] = serde_json::json!(self);
    }

    fn check_deadline(&self, now_ms: u64) -> Result<(), Problem> {
        if now_ms.saturating_sub(self.clock_ms) < WINDOW.as_millis() as u64 {
            return Ok(());
        }

        let detail = format!(
            "the request took more than {} s to arrive, so nothing was removed; repeat it",
            WINDOW.as_secs()
        );
        Err(Problem::unavailable("request-late", detail))
    }

    /// Returns the sequence number of the first message that has arrived since the snapshot.
    fn first_newer(&self, now: Option<QueueEnd>) -> u64 {
        match (&self.queue, now) {
            (Some(then), Some(now)) if then.id == now.id => then.next_sequence,
            // The queue was created since, so all its messages are newer.
            _ => 0,
        }
    }
}

impl QueueEnd {
    async fn find(app: &App, queue: String) -> Result<Option<QueueEnd>, Problem> {
        let scan = Scan {
            limit: 0,
            ..Scan::default()
        };

        let command = MessageCommand::Scan(scan);
        match app.ask(Command::Messages { queue, command }).await? {
            Reply::Messages(MessageReply::Slice(slice)) => Ok(Some(QueueEnd {
                id: slice.queue.id.0,
                next_sequence: slice.end,
            })),
            Reply::Refused(refusal) => match refusal.kind {
                RefusalKind::NotFound | RefusalKind::Invalid => Ok(None),
                // Without the queue's end, a removal would take nothing and report success.
                _ => Err(Problem::unavailable(refusal.code, refusal.detail)),
            },
            _ => Err(Problem::unexpected_reply()),
        }
    }
}

fn clock_ms() -> u64 {
    static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
    ORIGIN.elapsed().as_millis() as u64
}

/// Returns the decoded name in a path below `/queues`.
fn queue_name(uri: &str) -> Option<String> {
    let rest = uri.strip_prefix(PREFIX)?.strip_prefix("/queues/")?;
    let encoded = rest.split(['/', '?']).next()?;
    Some(percent_decode_str(encoded).decode_utf8_lossy().into())
}

/// Returns whether a request may take messages out of a queue.
pub(super) fn is_removal(method: &str, uri: &str) -> bool {
    let path = uri.split('?').next().unwrap_or_default();
    let removing_posts = ["/messages/delete", "/messages/move", "/retained/erase"];
    match method {
        "DELETE" => path.starts_with(PREFIX),
        "POST" => removing_posts.iter().any(|end| path.ends_with(end)),
        _ => false,
    }
}

/// Returns whether a removal keeps nothing for a restore.
pub(super) fn is_permanent(uri: &str) -> bool {
    let value = super::parameter(uri, Permanence::PARAMETER);
    value.is_some_and(|value| value != "false")
}

/// Returns what another node's request must leave. Fails if its deadline has passed.
pub(super) async fn admit(app: &App, request: &Value) -> Result<Bounds, Problem> {
    let mut bounds = Bounds::default();

    // Only a removal carries a snapshot.
    let Ok(snapshot) = Snapshot::deserialize(&request[SNAPSHOT]) else {
        return Ok(bounds);
    };

    if let Some(name) = request["uri"].as_str().and_then(queue_name) {
        let now = QueueEnd::find(app, name).await?;
        bounds.limits.keeps_from = Some(snapshot.first_newer(now));
    }
    bounds.until_ms = Some(snapshot.wall_ms);

    snapshot.check_deadline(clock_ms())?;
    Ok(bounds)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn snapshot(queue: Option<QueueEnd>) -> Snapshot {
        Snapshot {
            clock_ms: 1_000,
            wall_ms: 0,
            queue,
        }
    }

    fn end(id: u64, next_sequence: u64) -> Option<QueueEnd> {
        Some(QueueEnd { id, next_sequence })
    }

    #[test]
    fn only_a_request_past_its_deadline_is_refused() {
        assert!(snapshot(None).check_deadline(4_999).is_ok());
        assert!(snapshot(None).check_deadline(5_000).is_err());
    }

    #[test]
    fn a_removal_covers_only_the_messages_of_its_snapshot() {
        assert_eq!(snapshot(end(7, 20)).first_newer(end(7, 30)), 20);
        assert_eq!(snapshot(end(7, 20)).first_newer(end(8, 30)), 0);
        assert_eq!(snapshot(None).first_newer(end(7, 30)), 0);
    }

    #[test]
    fn a_probe_names_the_queue_of_its_removal() {
        let name = |path| queue_name(&format!("{PREFIX}{path}"));
        assert_eq!(name("/queues/a%2Fb/messages?wait=1").unwrap(), "a/b");
        assert_eq!(name("/queues/a?force=true").unwrap(), "a");
        assert_eq!(name("/connections/7"), None);
    }
}
