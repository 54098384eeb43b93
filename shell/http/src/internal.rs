//! Calls the management API within the process, so that its access rules and its view of the cluster apply.

use crate::access::login::ConsoleUser;
use crate::problem::Problem;
use crate::server::Peer;
use axum::Router;
use axum::http::{Method, Request, StatusCode, header};
use bytes::Bytes;
use hyper::service::Service;
use hyper_util::service::TowerToHyperService;
use packhorse_access::Principal;
use packhorse_api::{Response, problem};
use serde_json::Value;

/// `path` is relative to `/api/v1`. A null `body` is omitted.
pub(crate) async fn call(
    api: &Router,
    caller: (Peer, &Principal),
    method: Method,
    path: &str,
    body: &Value,
) -> Result<(StatusCode, Value), Problem> {
    let body = if body.is_null() {
        String::new()
    } else {
        body.to_string()
    };
    let (status, bytes) = call_raw(api, caller, method, path, ("application/json", body)).await?;
    Ok((status, serde_json::from_slice(&bytes).unwrap_or_default()))
}

/// As [`call`], for bodies of any type.
pub(crate) async fn call_raw(
    api: &Router,
    (peer, user): (Peer, &Principal),
    method: Method,
    path: &str,
    (content_type, body): (&str, String),
) -> Result<(StatusCode, Bytes), Problem> {
    let request = Request::builder()
        .method(method)
        .uri(format!("/api/v1{path}"))
        .header(header::CONTENT_TYPE, content_type)
        .extension(peer)
        .extension(ConsoleUser(user.clone()))
        .body(body)
        .map_err(|error| Problem::bad("invalid-parameter", error.to_string()))?;
    let Ok(response) = TowerToHyperService::new(api.clone()).call(request).await;
    let status = response.status();
    let bytes = axum::body::to_bytes(response.into_body(), usize::MAX)
        .await
        .map_err(unreadable)?;
    if !status.is_success() {
        let answer: Value = serde_json::from_slice(&bytes).unwrap_or_default();
        let detail = problem::Problem::from_json(&answer).map(|problem| problem.detail);
        return Err(Problem::new(
            status,
            "refused",
            detail.unwrap_or_else(|_| "the request is invalid".into()),
        ));
    }
    Ok((status, bytes))
}

pub(crate) fn unreadable(error: impl std::fmt::Display) -> Problem {
    let detail = format!("cannot read the API's response: {error}; please report this");
    Problem::new(StatusCode::INTERNAL_SERVER_ERROR, "internal", detail)
}
