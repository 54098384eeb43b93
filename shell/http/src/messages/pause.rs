//! Pausing and resuming a queue.

#[cfg(test)]
use super::QueuePath;
use super::open;
use crate::api::{Answer, App, Shared, refusal};
use crate::problem::Problem;
use crate::queues::resolve;
use crate::request::ApiRequest;
use axum::Json;
use packhorse_api::queues::Paused;
use packhorse_broker::{Command, MessageCommand, Reply};
use packhorse_model::{QueueId, SortedSet};

/// Pause a queue
///
/// The queue accepts messages, but delivers none to consumers or other brokers, also after a restart.
#[cfg_attr(test, utoipa::path(
    post, path = "/api/v1/queues/{name}/pause",
    params(QueuePath),
    responses((status = 200, body = Paused, description = "The change is durable"))
))]
pub(crate) async fn pause(app: Shared, request: ApiRequest) -> Answer<Paused> {
    set(app, request, true).await
}

/// Resume a paused queue
#[cfg_attr(test, utoipa::path(
    post, path = "/api/v1/queues/{name}/resume",
    params(QueuePath),
    responses((status = 200, body = Paused, description = "The change is durable"))
))]
pub(crate) async fn resume(app: Shared, request: ApiRequest) -> Answer<Paused> {
    set(app, request, false).await
}

async fn set(app: Shared, request: ApiRequest, paused: bool) -> Answer<Paused> {
    let queue = open(app, &request)?;
    queue.change(MessageCommand::Pause(paused)).await?;
    Ok(Json(Paused {
        name: resolve(&queue.app, &queue.name).await?,
        paused,
    }))
}

/// Returns those of the queues that are paused.
pub(crate) async fn among(app: &App, queues: Vec<QueueId>) -> Result<SortedSet<QueueId>, Problem> {
    let mut paused = SortedSet::new();
    // As in `Caller::command`, a gateway that is embedded without the runtime gets only the plain
    // queue commands.
    if app.node.accounts().is_some() {
        for reply in app.gateway.ask_each(Command::QueuesPaused(queues)).await? {
            let Reply::Paused(ids) = reply else {
                return Err(refusal(reply));
            };
            paused.extend(ids);
        }
    }
    Ok(paused)
}
