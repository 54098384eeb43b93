//! What all handlers share: the application state, their result types and the common errors.

use crate::problem::Problem;
use crate::replicas::no_leader;
use crate::{Gateway, Node, Phase};
use axum::Json;
use axum::extract::{Request, State};
use axum::http::{HeaderValue, Method, StatusCode, Uri, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use packhorse_broker::{Command, Refusal, Reply};
use packhorse_model::ShardId;
use std::sync::Arc;
use std::time::Duration;

/// The state that every handler receives.
pub(crate) struct App {
    pub(crate) gateway: Arc<Gateway>,
    pub(crate) node: Arc<Node>,
}

pub(crate) type Shared = State<Arc<App>>;
pub(crate) type Answer<T> = Result<Json<T>, Problem>;
/// An answer whose status is not always 200.
pub(crate) type StatusAnswer<T> = Result<(StatusCode, Json<T>), Problem>;

impl App {
    /// Returns the state for the routes that need no shards, in a process that runs none.
    pub(crate) fn without_shards() -> App {
        App {
            gateway: Gateway::new(0, Duration::ZERO, |_, _, _| {}).into(),
            node: Node::new(String::new(), serde_json::Value::Null).into(),
        }
    }

    /// Asks shard 0, which passes a command on to its owner. Fails unless the shards run.
    pub(crate) async fn ask(&self, command: Command) -> Result<Reply, Problem> {
        ready(self)?;
        Ok(self.gateway.ask(ShardId(0), command).await?)
    }

    /// Asks every shard. Fails unless the shards run.
    pub(crate) async fn ask_each(&self, command: Command) -> Result<Vec<Reply>, Problem> {
        ready(self)?;
        Ok(self.gateway.ask_each(command).await?)
    }
}

/// Answers 201 if the resource is new, and otherwise 200.
pub(crate) fn created_if<T>(new: bool, body: T) -> StatusAnswer<T> {
    let status = if new {
        StatusCode::CREATED
    } else {
        StatusCode::OK
    };
    Ok((status, Json(body)))
}

/// Limits the time of a request, including its login.
pub(crate) async fn limit_time(request: Request, next: Next, timeout: Duration) -> Response {
    let mut response = match tokio::time::timeout(timeout, next.run(request)).await {
        Ok(response) => response,
        Err(_) => too_slow(timeout).into_response(),
    };

    // The rest of the body may still arrive, so the connection cannot be reused.
    if response.status() == StatusCode::REQUEST_TIMEOUT {
        let close = HeaderValue::from_static("close");
        response.headers_mut().insert(header::CONNECTION, close);
    }
    response
}

pub(crate) fn too_slow(timeout: Duration) -> Problem {
    let detail = format!(
        "the request was not complete within {} ms",
        timeout.as_millis()
    );
    Problem::new(StatusCode::REQUEST_TIMEOUT, "too-slow", detail)
}

/// Fails unless the shards are running, and so can take commands.
pub(crate) fn ready(app: &App) -> Result<(), Problem> {
    let (code, detail) = match app.node.phase() {
        Phase::Ready | Phase::Stopping => return Ok(()),
        Phase::Standby if app.node.replica_set().is_some() => return Err(no_leader()),
        Phase::Standby => (
            "standby",
            "this process is a standby; ask the one that holds the node".into(),
        ),
        Phase::Recovering => (
            "recovering",
            "the broker is still reading its journal; try again soon".into(),
        ),
        Phase::Failed(what) => ("store-failed", format!("the store has failed: {what}")),
    };
    Err(Problem::unavailable(code, detail))
}

pub(crate) async fn no_route(uri: Uri) -> Problem {
    unknown_path(&uri)
}

pub(crate) fn unknown_path(uri: &Uri) -> Problem {
    let detail = format!(
        "there is nothing at {}; see /api/v1/openapi.json",
        uri.path()
    );
    Problem::not_found("unknown-path", detail)
}

pub(crate) async fn no_method(method: Method, uri: Uri) -> Problem {
    let detail = format!("{} does not take {method}", uri.path());
    Problem::new(StatusCode::METHOD_NOT_ALLOWED, "method-not-allowed", detail)
}

/// Converts a reply that is not the expected one into an error.
pub(crate) fn refusal(reply: Reply) -> Problem {
    match reply {
        Reply::Refused(refusal) => Refusal::into(refusal),
        _ => Problem::unexpected_reply(),
    }
}
