//! Calls the service within the process, as one user.

use super::{Content, Output, Request, Service, Untyped};
use crate::access::{Credentials, peer_channel};
use crate::problem::Problem;
use crate::server::Peer;
use axum::http::StatusCode;
use axum::response::IntoResponse;
use bytes::Bytes;
use packhorse_access::Principal;
use packhorse_api::Response;
use packhorse_api::nodes::widen;
use serde_json::Value;
use std::any::Any;
use std::sync::Arc;

/// It skips the login, and no other check. [`crate::routes`] builds its requests.
pub(crate) struct Client {
    service: Service,
    peer: Peer,
    user: Principal,
}

/// A successful response.
pub(crate) struct Reply<T> {
    /// In a cluster, its statistics cover all nodes.
    pub(crate) body: T,
    /// The body with what it says about each node, to be read with [`packhorse_api::nodes`]. It may be
    /// null outside a cluster.
    pub(crate) by_node: Value,
}

impl Client {
    pub(super) fn new(service: Service, peer: Peer, user: Principal) -> Client {
        Client {
            service,
            peer,
            user,
        }
    }

    /// Runs a request. Unless other nodes contribute, the body is the handler's own value.
    pub(crate) async fn call<T>(&self, request: Request<T>) -> Result<Reply<T>, Problem>
    where
        T: Response + 'static,
    {
        let content = self.run(request.untyped()).await?.content;
        if let Content::Typed(body) = content {
            let body: Box<dyn Any> = body;
            let body = body.downcast().map_err(|_| Problem::unexpected_reply())?;
            return Ok(Reply {
                body: *body,
                by_node: Value::Null,
            });
        }

        let mut json = content.into_json().await;
        widen(&mut json);
        Ok(Reply {
            body: T::from_json(&json).map_err(unreadable)?,
            by_node: json,
        })
    }

    /// Runs a request for code that handles the responses of many routes alike. Name their fields
    /// with [`packhorse_api::field!`], so that the compiler checks them.
    pub(crate) async fn call_for_json<T>(&self, request: Request<T>) -> Result<Value, Problem> {
        let content = self.run(request.untyped()).await?.content;
        let mut json = content.into_json().await;
        widen(&mut json);
        Ok(json)
    }

    /// Runs a request, and returns only the status of its success.
    pub(crate) async fn execute<T>(&self, request: Request<T>) -> Result<StatusCode, Problem> {
        Ok(self.run(request.untyped()).await?.status)
    }

    /// Runs a request whose response is a file.
    pub(crate) async fn download(&self, request: Request<Untyped>) -> Result<Bytes, Problem> {
        let body = self.run(request).await?.into_response().into_body();
        let bytes = axum::body::to_bytes(body, usize::MAX).await;
        bytes.map_err(unreadable)
    }

    /// Returns a successful output, and turns any other into an error.
    async fn run(&self, request: Request<Untyped>) -> Result<Output, Problem> {
        let invocation = request.into_invocation(Arc::clone(&self.service.app))?;
        let channel = peer_channel(self.peer);
        let credentials = Credentials::Delegated(self.user.clone());

        let output = self.service.run(invocation, channel, credentials).await;
        match output.content {
            _ if output.status.is_success() => Ok(output),
            Content::Problem(problem) => Err(problem),
            content => Err(read_problem(output.status, &content.into_json().await)),
        }
    }
}

/// Reads a refusal that has come from another node, or whose names were hidden.
fn read_problem(status: StatusCode, document: &Value) -> Problem {
    let detail = match packhorse_api::problem::Problem::from_json(document) {
        Ok(problem) => problem.detail,
        Err(_) => "the request is invalid".into(),
    };
    Problem::new(status, "refused", detail)
}

pub(crate) fn unreadable(error: impl std::fmt::Display) -> Problem {
    let detail = format!("cannot read the API's response: {error}; please report this");
    Problem::new(StatusCode::INTERNAL_SERVER_ERROR, "internal", detail)
}
