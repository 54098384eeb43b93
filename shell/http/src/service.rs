//! The management service, behind `/api/v1`, the console and RabbitMQ's API
//! (`docs/decisions/0054-management-service.md`).
//!
//! Every request passes the same layers, in this order:
//!
//! 1. the time limit;
//! 2. [`access::guard`]: the login, the route's access rule and the audit line;
//! 3. [`nodes`]: the names of the nodes that miss a change, and the fan-out to other nodes;
//! 4. the limit on the size of the body;
//! 5. the handler.
//!
//! A [`Service`] can only be built with all of them, and has no method that enters below the first.

mod draft;
mod request;
#[cfg(test)]
mod tests;

pub(crate) use draft::{Draft, Field, body_field};
pub(crate) use request::{Request, Untyped, encode};

use crate::api::{App, limit_time, no_method, no_route};
use crate::arguments::BODY_BYTES;
use crate::erased::erase;
use crate::problem::Problem;
use crate::server::Peer;
use crate::transactions::forward::include_other_nodes;
use crate::{access, nodes, routes};
use axum::Router;
use axum::extract::DefaultBodyLimit;
use axum::http::{self, StatusCode};
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::Response;
use bytes::Bytes;
use hyper::service::Service as _;
use hyper_util::service::TowerToHyperService;
use packhorse_access::Principal;
use packhorse_api::Response as ResponseBody;
use serde_json::Value;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

const PREFIX: &str = "/api/v1";

/// All handlers, behind all checks.
#[derive(Clone)]
pub(crate) struct Service {
    router: Router,
}

/// Marks a request whose user has already logged in. It replaces the login, and no other check.
///
/// Only this module can construct it, and no peer can set an extension of a request.
#[derive(Clone)]
pub(crate) struct Authenticated(Principal);

impl Authenticated {
    pub(crate) fn into_principal(self) -> Principal {
        self.0
    }
}

impl Service {
    /// `timeout` limits each request, from its head to its response.
    pub(crate) fn new(app: Arc<App>, timeout: Duration) -> Service {
        let transactions = routes::transactions()
            .route_layer(from_fn_with_state(Arc::clone(&app), include_other_nodes));
        let v1 = routes::broker()
            .merge(routes::users().with_state(()))
            .merge(transactions);
        #[cfg(feature = "failpoints")]
        let v1 = v1.merge(crate::failpoints::routes());

        // The layer that is added last runs first.
        let router = routes::monitoring()
            .nest(PREFIX, v1)
            .fallback(erase(no_route))
            .method_not_allowed_fallback(erase(no_method))
            .layer(DefaultBodyLimit::max(BODY_BYTES))
            .layer(from_fn_with_state(Arc::clone(&app), nodes::extend))
            .layer(from_fn_with_state(
                Arc::clone(&app),
                nodes::behind::name_nodes,
            ))
            .layer(from_fn_with_state(Arc::clone(&app), access::guard))
            .layer(from_fn(
                move |request: axum::extract::Request, next: Next| {
                    limit_time(request, next, timeout)
                },
            ))
            .with_state(app);
        Service { router }
    }

    /// Returns the router for requests from the network, which carry their own credentials.
    pub(crate) fn into_router(self) -> Router {
        self.router
    }

    /// Returns a client that acts for a user who has logged in from `peer`.
    pub(crate) fn client(&self, peer: Peer, user: Principal) -> Client {
        Client {
            service: self.clone(),
            peer,
            user,
        }
    }

    /// Runs a request that another node has forwarded for `user`.
    pub(crate) async fn run_forwarded(
        &self,
        node: &str,
        user: Principal,
        mut request: http::Request<String>,
    ) -> Response {
        request
            .extensions_mut()
            .insert(nodes::FromNode(node.into()));
        self.run_as(user, request).await
    }

    async fn run_as(&self, user: Principal, mut request: http::Request<String>) -> Response {
        request.extensions_mut().insert(Authenticated(user));
        let Ok(response) = TowerToHyperService::new(self.router.clone())
            .call(request)
            .await;
        response
    }
}

/// Calls the service within the process, as one user. [`routes`] builds the requests.
pub(crate) struct Client {
    service: Service,
    peer: Peer,
    user: Principal,
}

impl Client {
    /// Runs a request whose response is JSON.
    pub(crate) async fn call<T>(&self, request: Request<T>) -> Result<Reply<T>, Problem> {
        let response = self.run(request.untyped()).await?;

        let mut json = serde_json::from_slice(response.body()).unwrap_or_default();
        packhorse_api::nodes::widen(&mut json);
        Ok(Reply {
            json,
            body: PhantomData,
        })
    }

    /// Runs a request, and returns only the status of its success.
    pub(crate) async fn execute<T>(&self, request: Request<T>) -> Result<StatusCode, Problem> {
        Ok(self.run(request.untyped()).await?.status())
    }

    /// Runs a request whose response is a file.
    pub(crate) async fn download(&self, request: Request<Untyped>) -> Result<Bytes, Problem> {
        Ok(self.run(request).await?.into_body())
    }

    /// Returns a successful response, and turns any other into an error.
    async fn run(&self, request: Request<Untyped>) -> Result<http::Response<Bytes>, Problem> {
        let mut request = request.into_http()?;
        request.extensions_mut().insert(self.peer);

        let response = self.service.run_as(self.user.clone(), request).await;
        let (head, body) = response.into_parts();
        let body = axum::body::to_bytes(body, usize::MAX)
            .await
            .map_err(unreadable)?;
        if !head.status.is_success() {
            return Err(read_problem(head.status, &body));
        }

        Ok(http::Response::from_parts(head, body))
    }
}

/// A successful response with a body of type `T`. In a cluster, its statistics cover all nodes.
pub(crate) struct Reply<T> {
    json: Value,
    body: PhantomData<fn() -> T>,
}

impl<T> Reply<T> {
    /// Returns the body as JSON, for what it says about each node. See [`packhorse_api::nodes`].
    /// Name its fields with [`packhorse_api::field!`], so that the compiler checks them.
    pub(crate) fn json(&self) -> &Value {
        &self.json
    }
}

impl<T: ResponseBody> Reply<T> {
    pub(crate) fn body(&self) -> Result<T, Problem> {
        T::from_json(&self.json).map_err(unreadable)
    }
}

fn read_problem(status: StatusCode, body: &[u8]) -> Problem {
    let json: Value = serde_json::from_slice(body).unwrap_or_default();
    let detail = match packhorse_api::problem::Problem::from_json(&json) {
        Ok(problem) => problem.detail,
        Err(_) => "the request is invalid".into(),
    };
    Problem::new(status, "refused", detail)
}

pub(crate) fn unreadable(error: impl std::fmt::Display) -> Problem {
    let detail = format!("cannot read the API's response: {error}; please report this");
    Problem::new(StatusCode::INTERNAL_SERVER_ERROR, "internal", detail)
}
