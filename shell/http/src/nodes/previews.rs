//! Asks the other nodes what a change of settings would do to their messages.

use super::calls::{Call, Nodes};
use crate::api::App;
use crate::impact::{ERASES_RETAINED, Proposal, preview_here};
use crate::problem::Problem;
use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use futures_util::future::join_all;
use packhorse_access::Principal;
use packhorse_api::impact::Impact;
use packhorse_api::{Response as _, to_json};
use std::time::Duration;

/// Only other nodes can request this path.
pub(super) const PATH: &str = "/preview";

/// A node's part, or a sentence that says why it is unknown.
type Part = Result<Impact, String>;

/// Fails if the change would erase retained messages on a node, and the user may not erase them.
pub(crate) async fn ask_others(
    nodes: &Nodes,
    proposal: &Proposal,
    timeout: Duration,
) -> Result<Vec<Part>, Problem> {
    let call = Call {
        body: to_json(proposal).to_string(),
        ..Call::get(PATH)
    };
    let others = nodes.others.iter();
    let asked = others.map(|node| ask_node(nodes, node, &call, timeout));
    join_all(asked).await.into_iter().collect()
}

async fn ask_node(
    nodes: &Nodes,
    node: &str,
    call: &Call,
    timeout: Duration,
) -> Result<Part, Problem> {
    // The request runs to its end even after the timeout, which marks a node that hangs as silent.
    let request = tokio::spawn(nodes.ask(node, call));
    let Ok(Ok(answer)) = tokio::time::timeout(timeout, request).await else {
        return Ok(Err(format!("node {node} did not answer in time")));
    };

    if let Some(body) = answer.found() {
        let unreadable = |_| format!("node {node} sent a response that cannot be read");
        return Ok(Impact::from_json(body).map_err(unreadable));
    }

    match answer.body["code"].as_str().unwrap_or_default() {
        ERASES_RETAINED => Err(Problem::new(
            StatusCode::FORBIDDEN,
            ERASES_RETAINED,
            answer.error(),
        )),
        "queue-not-found" => Ok(Ok(Impact::default())),
        _ => Ok(Err(answer.error())),
    }
}

/// Takes the preview that a node has asked this one for.
pub(super) async fn answer(app: &App, user: &Principal, body: &str) -> Result<Response, Problem> {
    let proposal = serde_json::from_str(body)
        .map_err(|error| Problem::bad("invalid-body", error.to_string()))?;
    let impact = preview_here(app, user, &proposal).await?;
    Ok(Json(impact).into_response())
}
