//! The page that a browser gets while a replica set has no leader.
//!
//! The request has then been refused before it reached the console, and nobody has checked its
//! login. So the page gives the cause, but no name or address of another member.

use super::format::Text;
use super::layout::Page;
use super::login::own_page;
use super::{ASSETS, with_security_headers};
use crate::{Node, ReplicaSet};
use askama::Template;
use axum::Router;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use packhorse_api::problem::Problem;
use std::sync::Arc;

/// A problem document has only a few sentences.
const PROBLEM_BYTES: usize = 64 << 10;

/// The alarms that explain a missing leader, each with its sentence. The first active one applies.
const CAUSES: [(&str, &str); 6] = [
    (
        "replica-removed",
        "This member was removed from its replica set. Open the console of another member.",
    ),
    ("replica-dissolved", "The replica set has been dissolved."),
    (
        "replica-duplicate",
        "Two processes claim to be the same member of the replica set.",
    ),
    (
        "replica-diverged",
        "The members' copies of the data have diverged.",
    ),
    (
        "replica-set-not-founded",
        "This member belongs to no replica set yet. A new set is founded once all members run.",
    ),
    (
        "replica-no-majority",
        "This member reaches no majority of its replica set. Start the other members, or check \
         the network between them.",
    ),
];
const ELECTION: &str = "The replica set is changing its leader, which usually takes a few seconds.";

#[derive(Template)]
#[template(path = "no_leader.html")]
struct NoLeader<'a> {
    cause: &'a str,
    /// What has become of the request.
    detail: &'a str,
    /// The page to return to, if a form was submitted.
    form: Option<&'a str>,
}

/// Returns a router that shows a page where `router` refuses a browser for lack of a leader.
pub(crate) fn explain_missing_leader(router: Router, node: Arc<Node>) -> Router {
    router.layer(from_fn_with_state(node, explain))
}

async fn explain(State(node): State<Arc<Node>>, request: Request, next: Next) -> Response {
    let path = request.uri().path();
    let is_console = path == "/" || path.starts_with("/console");
    if !is_console {
        return next.run(request).await;
    }
    let Some(set) = node.replica_set() else {
        return next.run(request).await;
    };

    let asset = ASSETS.iter().find(|(known, ..)| *known == path);
    let wants_page = wants_page(request.headers());
    let is_form = !request.method().is_safe();
    let uri = request.uri().to_string();

    let response = next.run(request).await;
    if !is_unavailable_problem(&response) {
        return response;
    }
    // The page needs its style and its script.
    if let Some(&(_, content_type, content)) = asset {
        let asset = ([(header::CONTENT_TYPE, content_type)], content);
        return with_security_headers(asset.into_response());
    }
    if !wants_page {
        return response;
    }

    let body = axum::body::to_bytes(response.into_body(), PROBLEM_BYTES).await;
    let problem = serde_json::from_slice::<Problem>(&body.unwrap_or_default());
    let content = NoLeader {
        cause: cause(set.as_ref()),
        detail: &problem.map(|problem| problem.detail).unwrap_or_default(),
        form: is_form.then(|| own_page(&uri)),
    };
    let page = Page::new("No leader", &content).with_status(StatusCode::SERVICE_UNAVAILABLE);
    with_security_headers(page.frame(&node.name, None))
}

/// Returns whether a browser navigates, or the console's script refreshes a page.
fn wants_page(headers: &HeaderMap) -> bool {
    let accepted = headers.get(header::ACCEPT);
    let accepted = accepted.and_then(|value| value.to_str().ok());
    accepted.is_some_and(|types| types.contains("text/html")) || headers.contains_key("x-refresh")
}

/// The console renders its own failures, so such a response comes from the forwarding of requests.
fn is_unavailable_problem(response: &Response) -> bool {
    let content_type = response.headers().get(header::CONTENT_TYPE);
    response.status() == StatusCode::SERVICE_UNAVAILABLE
        && content_type.is_some_and(|value| value == "application/problem+json")
}

fn cause(set: &dyn ReplicaSet) -> &'static str {
    let alarms = set.alarms();
    let is_active = |code: &str| alarms.iter().any(|alarm| alarm.code == code);
    let known = CAUSES.iter().find(|(code, _)| is_active(code));
    known.map_or(ELECTION, |(_, sentence)| sentence)
}
