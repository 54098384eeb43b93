//! One use of a route, with its arguments.

use super::{Output, Route};
use crate::access::Caller;
use crate::api::App;
use crate::bounds::Bounds;
use crate::erased::catch_panic;
use crate::problem::Problem;
use crate::request::{ApiRequest, Parameters};
use axum::body::Body;
use axum::http::{Method, StatusCode, Uri};
use std::sync::Arc;

/// What a client gives to a route, beside its body.
pub(super) struct Arguments {
    pub(super) method: Method,
    pub(super) uri: Uri,
    /// The decoded parameters of the route's path, or why they cannot be decoded.
    pub(super) names: Result<Vec<String>, String>,
    pub(super) content_type: String,
    /// Another node of the cluster has sent the request.
    pub(super) is_forwarded: bool,
    pub(super) bounds: Bounds,
}

pub(crate) struct Invocation {
    app: Arc<App>,
    route: &'static Route,
    names: Result<Vec<String>, String>,
    is_forwarded: bool,
    /// `None` until the guard has admitted it, and for a public route.
    caller: Option<Caller>,

    /// That of the route, or `HEAD`.
    pub(crate) method: Method,
    /// The path and query, as the audit log and other nodes get them. Handlers read the query.
    pub(crate) uri: Uri,
    pub(crate) content_type: String,
    pub(crate) body: Body,
    pub(crate) bounds: Bounds,
}

impl Invocation {
    pub(super) fn new(
        app: Arc<App>,
        route: &'static Route,
        arguments: Arguments,
        body: Body,
    ) -> Invocation {
        Invocation {
            app,
            route,
            names: arguments.names,
            is_forwarded: arguments.is_forwarded,
            caller: None,
            method: arguments.method,
            uri: arguments.uri,
            content_type: arguments.content_type,
            body,
            bounds: arguments.bounds,
        }
    }

    /// Takes the caller that the guard has admitted, and the body that it may have read.
    pub(super) fn admit(&mut self, caller: Option<Caller>, body: Body) {
        self.caller = caller;
        self.body = body;
    }

    pub(crate) fn app(&self) -> &Arc<App> {
        &self.app
    }

    pub(crate) fn route(&self) -> &'static Route {
        self.route
    }

    pub(crate) fn caller(&self) -> Option<&Caller> {
        self.caller.as_ref()
    }

    pub(crate) fn is_forwarded(&self) -> bool {
        self.is_forwarded
    }

    /// Returns the name that stands for a placeholder of the route's path, such as `{user}`.
    pub(super) fn name_at(&self, placeholder: &str) -> Option<&str> {
        let segments = self.route.path.split('/');
        let mut placeholders = segments.filter(|segment| segment.starts_with('{'));
        let index = placeholders.position(|segment| segment == placeholder)?;

        let names = self.names.as_ref().ok()?;
        names.get(index).map(String::as_str)
    }

    /// Returns what the handler reads, except for the body. Fails for a public route.
    pub(crate) fn head(&self) -> Result<ApiRequest, Problem> {
        let Some(caller) = self.caller.clone() else {
            let detail = "a login is required";
            return Err(Problem::new(
                StatusCode::UNAUTHORIZED,
                "login-required",
                detail,
            ));
        };

        Ok(ApiRequest {
            caller,
            query: Parameters::of(&self.uri),
            path: self.names.clone(),
            content_type: self.content_type.clone(),
            is_forwarded: self.is_forwarded,
            bounds: self.bounds.clone(),
        })
    }

    /// Runs the handler of the route on this node.
    pub(crate) async fn run_handler(self) -> Output {
        let handler = (self.route.handler)(self);
        catch_panic(handler).await.unwrap_or_else(Output::from)
    }
}
