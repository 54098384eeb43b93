//! Retained messages (`docs/guides/retention.md`), and the commands that the submodules share.

pub(crate) mod empty;
pub(crate) mod erase;
pub(super) mod export;
mod generated_ids;
pub(crate) mod listing;
mod producers;
pub(crate) mod replay;
pub(crate) mod restorable;
mod selection;
mod sequences;
pub(crate) mod space;
mod timeline;
pub(crate) mod trace;

use super::QueueHandle;
use crate::api::{App, refusal};
use crate::problem::Problem;
use packhorse_access::Principal;
use packhorse_broker::{
    Command, Reply, RetainedCommand, RetainedReply, RetainedSlice, RetentionReport, Scan,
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
    collect_reports(app, user, RetainedCommand::Queues(name.map(Into::into))).await
}

/// Runs a command that lists queues on all shards.
async fn collect_reports(
    app: &App,
    user: &Principal,
    command: RetainedCommand,
) -> Result<Vec<RetentionReport>, Problem> {
    let command = Command::As {
        user: user.clone(),
        command: Box::new(command.into()),
    };

    let mut reports = Vec::new();
    for reply in app.ask_each(command).await? {
        let Reply::Retained(RetainedReply::Queues(some)) = reply else {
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
        let mut probe = Scan {
            limit: 0,
            ..Scan::default()
        };
        queue.advance(&mut probe).await?;
    }
    Ok(reports)
}

async fn ask(queue: &QueueHandle, command: RetainedCommand) -> Result<RetainedSlice, Problem> {
    let command = Command::As {
        user: queue.user.clone(),
        command: Box::new(command.into()),
    };
    match queue.app.ask(command).await? {
        Reply::Retained(RetainedReply::Slice(slice)) => Ok(*slice),
        other => Err(refusal(other)),
    }
}
