//! `POST /api/v1/backup`: streams a consistent copy of the data directory to the client, which stores it.

use crate::api::{Parameters, Shared, parameters, ready};
use crate::arguments::BODY_BYTES;
use crate::directory::BackupError;
use crate::erased::blocking;
use crate::problem::Problem;
use axum::body::{Body, to_bytes};
use axum::extract::{Query, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use futures_util::stream;
use std::convert::Infallible;

/// Download a backup
///
/// The response holds all messages, definitions and users, for `packhorse backup` to store. One backup runs at a time.
#[utoipa::path(
    post, path = "/api/v1/backup",
    responses((status = 200, content_type = "application/octet-stream", description = "The backup stream"))
)]
pub(crate) async fn backup(State(app): Shared, Query(query): Parameters, body: Body) -> Result<Response, Problem> {
    parameters(&query, &[])?;
    // Closing a connection with unread input resets it, which would discard the end of the response.
    to_bytes(body, BODY_BYTES)
        .await
        .map_err(|error| Problem::bad("invalid-body", format!("cannot read the body: {error}")))?;
    if app.node.database().is_some() {
        let detail = "this broker stores its data in PostgreSQL; back up the database with pg_dump or pg_basebackup";
        return Err(Problem::new(StatusCode::CONFLICT, "store-is-database", detail));
    }
    ready(&app)?;
    let directory = app.node.directory().cloned();
    let directory = directory
        .ok_or_else(|| Problem::new(StatusCode::CONFLICT, "no-data-directory", "this broker has no data directory"))?;
    let pieces = match blocking(move || directory.backup()).await.expect("a panic ends the process") {
        Ok(pieces) => pieces,
        Err(BackupError::Busy) => {
            return Err(Problem::new(
                StatusCode::CONFLICT,
                "backup-running",
                "another backup is running; wait for its end",
            ));
        }
        Err(BackupError::Failed(detail)) => {
            return Err(Problem::new(StatusCode::SERVICE_UNAVAILABLE, "backup-failed", detail));
        }
    };
    let pieces = stream::unfold(pieces, |mut pieces| async move {
        blocking(move || Some((Ok::<_, Infallible>(pieces.next()?), pieces))).await.flatten()
    });
    Ok(([(header::CONTENT_TYPE, "application/octet-stream")], Body::from_stream(pieces)).into_response())
}
