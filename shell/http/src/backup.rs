//! `POST /api/v1/backup`: streams a consistent copy of the data directory to the client, which
//! stores it. A hold makes the copies of several nodes fit together.

use crate::api::{Answer, Shared, ready};
use crate::arguments::BODY_BYTES;
use crate::directory::BackupError;
use crate::erased::{blocking, panicked};
use crate::nodes::{ClusterHold, Nodes};
use crate::problem::Problem;
use crate::request::{ApiRequest, invalid_parameter};
use axum::Json;
use axum::body::{Body, to_bytes};
use axum::extract::State;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use futures_util::stream;
use packhorse_api::network::Hold;
use std::convert::Infallible;

/// Download a backup
///
/// The response holds all messages, definitions and users, for `packhorse backup` to store. One backup runs at a time. In a cluster, `node` is required.
#[cfg_attr(test, utoipa::path(
    post, path = "/api/v1/backup",
    responses((status = 200, content_type = "application/octet-stream", description = "The backup stream"))
))]
pub(crate) async fn backup(
    State(app): Shared,
    request: ApiRequest,
    body: Body,
) -> Result<Response, Problem> {
    request.query.allow(&[])?;
    // Closing a connection with unread input resets it, which would discard the end of the
    // response.
    to_bytes(body, BODY_BYTES)
        .await
        .map_err(|error| Problem::bad("invalid-body", format!("cannot read the body: {error}")))?;
    if app.node.database.get().is_some() {
        let detail = "this broker stores its data in PostgreSQL; back up the database with \
                      pg_dump, which omits erased messages, or with pg_basebackup, whose files may \
                      still have their text";
        return Err(Problem::conflict("store-is-database", detail));
    }

    ready(&app)?;
    let directory = app.node.directory.get().cloned();
    let directory = directory.ok_or_else(|| {
        Problem::conflict("no-data-directory", "this broker has no data directory")
    })?;
    let begun = blocking(move || directory.backup())
        .await
        .ok_or_else(panicked)?;
    let pieces = begun.map_err(|error| match error {
        BackupError::Busy => Problem::conflict(
            "backup-running",
            "another backup is running; wait for its end",
        ),
        BackupError::Failed(detail) => Problem::unavailable("backup-failed", detail),
    })?;

    let pieces = stream::unfold(pieces, |mut pieces| async move {
        let read_next = move || {
            let piece = pieces.next()?;
            Some((Ok::<_, Infallible>(piece), pieces))
        };
        blocking(read_next).await.flatten()
    });
    Ok((
        [(header::CONTENT_TYPE, "application/octet-stream")],
        Body::from_stream(pieces),
    )
        .into_response())
}

/// Keep messages on their nodes for a backup of the cluster
///
/// Lasts 10 seconds at most. Begin each node's backup, and end the hold once all responses have begun.
#[cfg_attr(test, utoipa::path(
    post, path = "/api/v1/backup/holds",
    responses((status = 200, body = Hold, description = "No message is between two nodes, unless there are `errors`"))
))]
pub(crate) async fn begin_hold(State(app): Shared, request: ApiRequest) -> Answer<Hold> {
    request.query.allow(&[])?;
    ready(&app)?;

    let nodes = Nodes::list(&app, request.caller.principal()).await?;
    let hold = ClusterHold::begin(nodes, None).await;
    Ok(Json(Hold {
        id: hold.id.to_string(),
        errors: hold.errors,
    }))
}

/// Let messages change nodes again
#[cfg_attr(test, utoipa::path(
    delete, path = "/api/v1/backup/holds/{id}",
    params(("id" = String, Path, description = "The id of the hold")),
    responses((status = 200, body = Hold, description = "No message has changed nodes, unless there are `errors`"))
))]
pub(crate) async fn end_hold(State(app): Shared, request: ApiRequest) -> Answer<Hold> {
    request.query.allow(&[])?;
    ready(&app)?;
    let id = request.name()?;
    let number = id
        .parse()
        .map_err(|_| invalid_parameter("id", &id, "the id of a hold"))?;

    let nodes = Nodes::list(&app, request.caller.principal()).await?;
    let errors = ClusterHold::with_id(nodes, number, None).end().await;
    Ok(Json(Hold { id, errors }))
}
