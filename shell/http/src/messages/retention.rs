//! Retained messages (`docs/guides/retention.md`), and the commands that the submodules share.

pub(crate) mod erase;
mod generated_ids;
pub(crate) mod listing;
mod producers;
pub(crate) mod replay;
mod selection;
mod timeline;
pub(crate) mod trace;

use super::QueueHandle;
use crate::api::{App, refusal};
use crate::problem::Problem;
use packhorse_access::Principal;
use packhorse_api::queues::Queue;
use packhorse_broker::{
    Command, MessageCommand, MessageReply, Reply, RetainedCommand, RetainedReply, RetainedSlice,
    RetentionReport, Scan,
};
use packhorse_model::sort_by_key;

/// Covers the rounding between the wall clock and broker time.
const CLOCK_MARGIN_MS: i64 = 2;

/// Returns the existing and deleted queues of one name, or of all names. Deleted ones come first.
async fn reports(
    app: &App,
    user: &Principal,
    name: Option<&str>,
) -> Result<Vec<RetentionReport>, Problem> {
    let command = Command::As {
        user: user.clone(),
        command: Box::new(RetainedCommand::Queues(name.map(Into::into)).into()),
    };

    let mut reports = Vec::new();
    for reply in app.ask_each(command).await? {
        let Reply::Messages(MessageReply::Retained(RetainedReply::Queues(some))) = reply else {
            return Err(refusal(reply));
        };
        reports.extend(some);
    }

    sort_by_key(&mut reports, |report| (!report.is_deleted, report.id));
    Ok(reports)
}

/// Like [`reports`] for one name, but fails if the user sees no such queue.
async fn require_reports(queue: &QueueHandle) -> Result<Vec<RetentionReport>, Problem> {
    let reports = reports(&queue.app, &queue.user, Some(&queue.name)).await?;
    if reports.is_empty() {
        // An empty scan tells a missing right from a missing queue.
        let mut probe = Scan::default();
        probe.limit = 0;
        queue.advance(&mut probe).await?;
    }
    Ok(reports)
}

async fn ask(queue: &QueueHandle, command: RetainedCommand) -> Result<RetainedSlice, Problem> {
    match queue.ask(MessageCommand::Retained(command)).await? {
        MessageReply::Retained(RetainedReply::Slice(slice)) => Ok(*slice),
        _ => Err(Problem::unexpected_reply()),
    }
}

/// Adds what a queue retains to its statistics.
pub(crate) async fn add_statistics(app: &App, queue: &mut Queue) {
    // A gateway that is embedded without the runtime gets only the plain queue commands.
    if app.node.accounts().is_none() {
        return;
    }

    // A node that is closed to clients refuses this, but still shows its queues.
    let reports = reports(app, &Principal::System, Some(&queue.name)).await;
    for report in reports.unwrap_or_default() {
        if !report.is_replaced && (report.messages > 0 || report.since_ms.is_some()) {
            *queue.retained.get_or_insert(0) += report.messages;
            *queue.retained_bytes.get_or_insert(0) += report.bytes;
            queue.retained_since_ms = report.since_ms;
        }
    }
}
