//! `POST /api/v1/backup`: streams a consistent copy of the data directory to the client, which
//! stores it.

use crate::api::{Shared, ready};
use crate::arguments::BODY_BYTES;
use crate::directory::BackupError;
use crate::erased::{blocking, panicked};
use crate::problem::Problem;
use crate::request::ApiRequest;
use axum::body::{Body, to_bytes};
use axum::extract::State;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use futures_util::stream;
use std::convert::Infallible;

/// Download a backup
///
/// The response holds all messages, definitions and users, for `packhorse backup` to store. One backup runs at a time.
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
                      pg_dump or pg_basebackup";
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
