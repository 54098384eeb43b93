//! Calls the management API within the process, so that its access rules and its view of the cluster apply.

use crate::access::login::ConsoleUser;
use crate::problem::Problem;
use crate::server::Peer;
use axum::Router;
use axum::http::{Method, Request, StatusCode, header};
use hyper::service::Service;
use hyper_util::service::TowerToHyperService;
use packhorse_access::Principal;
use packhorse_api::{Response, problem};
use serde_json::Value;

/// `path` is relative to `/api/v1`. A null `body` is omitted.
pub(crate) async fn call(
    api: &Router,
    (peer, user): (Peer, &Principal),
    method: Method,
    path: &str,
    body: &Value,
) -> Result<(StatusCode, Value), Problem> {
    let request = Request::builder()
        .method(method)
        .uri(format!("/api/v1{path}"))
        .header(header::CONTENT_TYPE, "application/json")
        .extension(peer)
        .extension(ConsoleUser(user.clone()))
        .body(if body.is_null() { String::new() } else { body.to_string() })
        .map_err(|error| Problem::bad("invalid-parameter", error.to_string()))?;
    let Ok(response) = TowerToHyperService::new(api.clone()).call(request).await;
    let status = response.status();
    let bytes = axum::body::to_bytes(response.into_body(), usize::MAX).await.map_err(unreadable)?;
    let answer: Value = serde_json::from_slice(&bytes).unwrap_or_default();
    if !status.is_success() {
        let detail = problem::Problem::from_json(&answer).map(|problem| problem.detail);
        return Err(Problem::new(status, "refused", detail.unwrap_or_else(|_| "the request is invalid".into())));
    }
    Ok((status, answer))
}

pub(crate) fn unreadable(error: impl std::fmt::Display) -> Problem {
    let detail = format!("cannot read the API's response: {error}; please report this");
    Problem::new(StatusCode::INTERNAL_SERVER_ERROR, "internal", detail)
}
