//! Turns HTTP requests into invocations of the service, and its outputs into responses.

use super::invocation::Arguments;
use super::{Invocation, Route, Service};
use crate::access::{self, Caller, Credentials};
use crate::api::{App, limit_time, no_method, no_route};
use crate::erased::erase;
use crate::nodes::FromNode;
use crate::routes;
use axum::Router;
use axum::extract::{FromRequestParts, Path, Request};
use axum::handler::Handler;
use axum::http::request::Parts;
use axum::http::{self, header};
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, on};
use futures_util::future::BoxFuture;
use hyper::service::Service as _;
use hyper_util::service::TowerToHyperService;
use std::sync::Arc;

/// Returns the router of `/api/v1` and of the monitoring routes.
pub(crate) fn build(service: Service) -> Router {
    let app = Arc::clone(&service.app);
    let timeout = service.timeout;

    // These answer without the service, and so need the guard as a layer.
    let guard = from_fn_with_state(Arc::clone(&app), access::middleware::guard_request);
    let unknown_path = erase(no_route).layer(guard.clone());
    let unknown_method = erase(no_method).layer(guard.clone());

    let router = match_routes(routes::all(), move |route, request| {
        Box::pin(serve(service.clone(), route, request))
    });
    #[cfg(feature = "failpoints")]
    let router = {
        let failpoints = crate::failpoints::routes().layer(guard);
        router.nest(super::PREFIX, failpoints.with_state(Arc::clone(&app)))
    };

    // The layer that is added last runs first.
    router
        .fallback(unknown_path)
        .method_not_allowed_fallback(unknown_method)
        .layer(from_fn_with_state(app, access::middleware::check_browser))
        .layer(from_fn(move |request: Request, next: Next| {
            limit_time(request, next, timeout)
        }))
}

async fn serve(service: Service, route: &'static Route, request: Request) -> Response {
    let (mut head, body) = request.into_parts();
    let arguments = read_arguments(&mut head).await;
    let invocation = Invocation::new(Arc::clone(&service.app), route, arguments, body);

    let channel = access::channel(&head.extensions);
    let credentials = Credentials::of(&mut head);
    let output = service.run(invocation, channel, credentials).await;
    output.into_response()
}

/// Runs the handler of one of `routes` for a caller who needs no checks here: the owner of the data
/// directory, or a user whom another node of the database has authorized.
pub(crate) async fn run_authorized(
    app: Arc<App>,
    routes: &'static [Route],
    caller: Caller,
    request: http::Request<String>,
) -> Response {
    let router = match_routes(routes.iter(), move |route, request| {
        let app = Arc::clone(&app);
        let caller = caller.clone();
        Box::pin(async move {
            let (mut head, body) = request.into_parts();
            let arguments = read_arguments(&mut head).await;

            let mut invocation = Invocation::new(app, route, arguments, Default::default());
            invocation.admit(Some(caller), body);
            invocation.run_handler().await.into_response()
        })
    });

    let router = router
        .fallback(erase(no_route))
        .method_not_allowed_fallback(erase(no_method));
    dispatch(router, request).await
}

/// Passes a request that has not come over HTTP to a router.
pub(crate) async fn dispatch(router: Router, request: http::Request<String>) -> Response {
    let Ok(response) = TowerToHyperService::new(router).call(request).await;
    response
}

/// Returns a router that calls `serve` with the route that a request matches.
fn match_routes<F>(routes: impl Iterator<Item = &'static Route>, serve: F) -> Router
where
    F: Fn(&'static Route, Request) -> BoxFuture<'static, Response> + Clone + Send + Sync + 'static,
{
    let mut router = Router::new();
    for route in routes {
        let method = MethodFilter::try_from(route.method.clone()).expect("the method is standard");
        let serve = serve.clone();
        let handler = erase(move |request: Request| serve(route, request));
        router = router.route(route.path, on(method, handler));
    }
    router
}

async fn read_arguments(head: &mut Parts) -> Arguments {
    let names = match Path::from_request_parts(head, &()).await {
        Ok(Path(names)) => Ok(names),
        Err(rejection) => Err(rejection.body_text()),
    };
    let content_type = head.headers.get(header::CONTENT_TYPE);
    let content_type = content_type.and_then(|kind| kind.to_str().ok());

    Arguments {
        method: head.method.clone(),
        uri: head.uri.clone(),
        names,
        content_type: content_type.unwrap_or_default().into(),
        is_forwarded: head.extensions.get::<FromNode>().is_some(),
        bounds: head.extensions.get().cloned().unwrap_or_default(),
    }
}
