//! Forwards the requests that reach a follower to the leader.
//!
//! The follower checks no login. The leader learns the client's address and whether it uses TLS,
//! and applies every rule as if the client had connected to it. Each request has its own connection
//! to the leader, so none is sent on a connection to a former leader.
//!
//! The client is hyper and not ureq, because the connection is an asynchronous stream of the replica
//! set, and both bodies are streamed. A blocking client would need a thread for each request.

use super::{RelayedClient, ReplicaSet, no_leader};
use crate::problem::Problem;
use crate::slots::Slot;
use crate::{HttpLimits, Node};
use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::{HeaderValue, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// The response header by which the leader tells a follower that the client has logged in. The
/// status cannot tell that, because some pages need no login.
const LOGGED_IN: &str = "packhorse-logged-in";
/// How much longer than the limit of a request a follower waits, so that the leader's own timeout
/// comes first.
const TIMEOUT_MARGIN: Duration = Duration::from_secs(5);

/// How a request has reached this process.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Arrival {
    pub(crate) client: RelayedClient,
    /// Whether another member has relayed the connection.
    pub(crate) is_relayed: bool,
}

#[derive(Clone)]
struct Forwarder {
    node: Arc<Node>,
    limits: HttpLimits,
}

/// Returns a router that passes to `local` only the requests that are not for another member.
pub(crate) fn around(local: Router, node: Arc<Node>, limits: HttpLimits) -> Router {
    Router::new()
        .fallback_service(local)
        .layer(from_fn_with_state(Forwarder { node, limits }, dispatch))
}

async fn dispatch(State(forwarder): State<Forwarder>, request: Request, next: Next) -> Response {
    let Some(set) = forwarder.node.replica_set() else {
        return next.run(request).await;
    };
    let missing = "the server adds the arrival and the slot to each request";
    let arrival = *request.extensions().get::<Arrival>().expect(missing);
    let slot = Arc::clone(request.extensions().get::<Arc<Slot>>().expect(missing));

    // Two members can each take the other for the leader, so a request is forwarded only once.
    let is_forwarded = !arrival.is_relayed && !is_about_member(&request) && set.has_other_leader();
    if !is_forwarded && !may_answer(set.as_ref(), &request) {
        return no_leader().into_response();
    }

    if arrival.is_relayed {
        let mut response = next.run(request).await;
        if slot.is_kept() {
            let value = HeaderValue::from_static("true");
            response.headers_mut().insert(LOGGED_IN, value);
        }
        return response;
    }
    if !is_forwarded {
        return next.run(request).await;
    }

    if request.headers().contains_key(header::AUTHORIZATION) {
        slot.begin_login();
    }
    let forwarded = forward(set.as_ref(), arrival.client, request, forwarder.limits).await;
    let mut response = forwarded.into_response();
    if response.headers_mut().remove(LOGGED_IN).is_some() {
        slot.keep();
    }
    response
}

/// Returns whether a request concerns the process that it has reached, and not the broker.
fn is_about_member(request: &Request) -> bool {
    match request.uri().path() {
        "/healthz" | "/readyz" | "/metrics" | "/api/v1/config/reload" => true,
        "/api/v1/replicas" => request.method().is_safe(),
        path => crate::rabbitmq::is_process_check(path),
    }
}

/// A member without a leader may have outdated users and messages, so it reports only its state.
fn may_answer(set: &dyn ReplicaSet, request: &Request) -> bool {
    match request.uri().path() {
        _ if set.serves() => true,
        "/healthz" | "/readyz" | "/metrics" | "/api/v1/status" | "/api/v1/replicas" => {
            request.method().is_safe()
        }
        "/api/v1/config/reload" => set.has_other_leader(),
        path if crate::rabbitmq::is_process_check(path) => set.has_other_leader(),
        _ => false,
    }
}

/// Returns the leader's response. Both bodies are streamed.
async fn forward(
    set: &dyn ReplicaSet,
    client: RelayedClient,
    request: Request,
    limits: HttpLimits,
) -> Result<Response, Problem> {
    // The client has not logged in, so it is not told the cause, which may name the leader's host.
    let mut leader = match timeout(limits.head, connect(set, client)).await {
        Ok(Ok(leader)) => leader,
        Ok(Err(error)) => {
            tracing::debug!("cannot forward a request to the leader: {error}");
            return Err(no_leader());
        }
        Err(_) => return Err(no_leader()),
    };

    let is_safe = request.method().is_safe();
    let limit = limits.request.saturating_add(TIMEOUT_MARGIN);
    match timeout(limit, leader.send_request(request)).await {
        Ok(Ok(response)) => Ok(response.map(Body::new)),
        _ if is_safe => Err(no_leader()),
        _ => {
            let detail = "the leader of the replica set did not answer, and the request may have \
                          taken effect; check that before you repeat it, and see `packhorse \
                          replica status`";
            Err(Problem::unavailable("no-leader", detail))
        }
    }
}

async fn connect(set: &dyn ReplicaSet, client: RelayedClient) -> io::Result<SendRequest<Body>> {
    let stream = set.connect_to_leader(client).await?;
    let handshake = http1::handshake(TokioIo::new(stream)).await;
    let (sender, connection) = handshake.map_err(io::Error::other)?;

    // The task ends when the response has been read or dropped. Its errors reach the response.
    tokio::spawn(connection);
    Ok(sender)
}
