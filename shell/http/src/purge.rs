//! Purging a queue. The shard works in slices, and a purge that takes a while becomes an operation.

use crate::api::{Shared, ready, refusal};
use crate::gateway::Waiting;
use crate::messages::QueueHandle;
use crate::operations::{self, Progress, Wait};
use crate::permanence::Permanence;
use crate::problem::Problem;
use crate::queues::{forced, resolve};
use crate::request::ApiRequest;
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
#[cfg(test)]
use packhorse_api::operations::Operation;
use packhorse_api::operations::OperationKind;
use packhorse_api::queues::Removed;
use packhorse_broker::{Command, MessageCommand, MessageReply, Reply};
use packhorse_model::ShardId;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Purge a queue
///
/// Removes all messages that no consumer or transaction holds.
#[cfg_attr(test, utoipa::path(
    delete, path = "/api/v1/queues/{name}/messages",
    params(
        ("name" = String, Path, description = "Name or address of the queue, percent-encoded"),
        ("force" = Option<bool>, Query, description = "Also roll back the work of in-doubt branches in the queue"),
        ("reason" = Option<String>, Query, description = "Required with `force` to roll back in-doubt work"),
        ("who" = Option<String>, Query, description = "Name of the operator, for the audit record"),
        ("wait" = Option<u64>, Query, description = "Answer 202 if the purge takes longer than this many milliseconds"),
        Permanence,
    ),
    responses(
        (status = 200, body = Removed, description = "The purge is durable"),
        (status = 202, body = Operation, description = "The purge continues"),
    )
))]
pub(crate) async fn purge_queue(
    State(app): Shared,
    mut request: ApiRequest,
) -> Result<Response, Problem> {
    let name = request.name()?;
    let wait = Wait::take(&mut request.query)?;
    let permanence = Permanence::take(&mut request.query)?;
    let (force, by) = forced(&request)?;
    ready(&app)?;

    let queue = QueueHandle::new(app.clone(), &request.caller, resolve(&app, &name).await?);
    let removed = |messages| {
        Json(Removed {
            name: queue.name.clone(),
            messages,
            kept: false,
        })
        .into_response()
    };

    // Only a forced purge may roll back in-doubt work.
    let by = if force { by } else { None };
    let command = permanence.apply(&app, Command::QueuePurge { name, by }, &request.bounds);
    let command = request.caller.command(command);
    let mut purge = app.gateway.begin(ShardId(0), command);

    let progress = loop {
        if let Some(messages) = poll(&mut purge).await? {
            return Ok(removed(messages));
        }
        // The purge has begun, so the limit on operations only delays its listing.
        if let Ok(progress) = Progress::begin(&queue, OperationKind::Purge, None, 0) {
            break progress;
        }
    };
    let work = Box::pin(follow(queue.clone(), purge, progress.clone()));

    match operations::complete(progress, wait, work).await? {
        (StatusCode::OK, Json(operation)) => Ok(removed(operation.messages)),
        running => Ok(running.into_response()),
    }
}

/// Returns the number of removed messages if the purge ends within one interval.
async fn poll(purge: &mut Waiting) -> Result<Option<u64>, Problem> {
    match purge.finish(POLL_INTERVAL).await {
        Ok(Reply::Purged { messages }) => Ok(Some(messages)),
        Ok(other) => Err(refusal(other)),
        Err(_) => Ok(None),
    }
}

/// Reports the progress of a purge until it ends.
async fn follow(queue: QueueHandle, mut purge: Waiting, progress: Progress) -> Result<(), Problem> {
    loop {
        update_progress(&queue, purge.id, &progress).await?;

        if let Some(messages) = poll(&mut purge).await? {
            progress.update(|operation| {
                operation.scanned = messages;
                operation.messages = messages;
                operation.total = operation.total.max(messages);
            });
            return Ok(());
        }
    }
}

/// Asks the shard how far the purge has come, and tells it to stop if the operation is canceled.
async fn update_progress(
    queue: &QueueHandle,
    command_id: u64,
    progress: &Progress,
) -> Result<(), Problem> {
    let ask = |command| queue.app.gateway.ask(ShardId(0), command);

    let command = Command::Messages {
        queue: queue.name.clone(),
        command: MessageCommand::PurgeProgress {
            command: command_id,
            stop: !progress.may_continue(),
        },
    };
    let Reply::Messages(MessageReply::Purging(Some(purged))) = ask(command).await? else {
        return Ok(());
    };

    let name = queue.name.clone();
    if let Reply::Queue(report) = ask(Command::QueueGet { name }).await? {
        progress.update(|operation| {
            operation.scanned = purged;
            operation.total = purged + report.counters.depth;
        });
    }
    Ok(())
}
