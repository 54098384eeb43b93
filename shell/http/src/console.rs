//! The web console (`docs/decisions/0026-console.md`).
//!
//! Pages are rendered on the server. Every change is a request to the management API in the user's
//! name, so the console has no access rules and no audit log of its own.

mod actions;
mod chart;
mod client;
mod downloads;
mod form;
mod format;
mod history;
mod layout;
mod login;
mod meters;
mod no_leader;
mod nodes;
mod pages;
mod sessions;
mod snapshot;
mod sso;
mod visit;
mod zone;

pub(crate) use no_leader::explain_missing_leader;

use crate::access::browser;
use crate::api::{App, limit_time};
use crate::erased::erase;
use crate::service::Service;
use axum::Router;
use axum::extract::{Request, State};
use axum::http::{HeaderName, HeaderValue, header};
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::{get, post};
use std::sync::Arc;
use std::time::Duration;

/// The path, content type and content of each static file.
const ASSETS: [(&str, &str, &str); 3] = [
    (
        "/console/style.css",
        "text/css; charset=utf-8",
        include_str!("../assets/style.css"),
    ),
    (
        "/console/live.js",
        "text/javascript; charset=utf-8",
        include_str!("../assets/live.js"),
    ),
    (
        "/console/icon.svg",
        "image/svg+xml",
        include_str!("../assets/icon.svg"),
    ),
];

const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
                      connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors \
                      'none'";

const HEADERS: [(HeaderName, &str); 5] = [
    (header::CONTENT_SECURITY_POLICY, POLICY),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (header::X_FRAME_OPTIONS, "DENY"),
    // With `no-referrer`, browsers would send forms with the origin `null`.
    (header::REFERRER_POLICY, "same-origin"),
    (header::CACHE_CONTROL, "no-store"),
];

struct Console {
    app: Arc<App>,
    service: Service,
    sessions: sessions::Sessions,
    history: history::History,
    snapshots: snapshot::Snapshots,
    connection_meters: meters::Meters<String>,
    notices: actions::Notices,
}

/// Starts sampling for the charts, and returns the console's routes.
pub(crate) fn start(app: Arc<App>, service: Service, timeout: Duration) -> Router {
    let console = Arc::new(Console {
        app,
        service,
        sessions: sessions::Sessions::new(),
        history: history::History::default(),
        snapshots: snapshot::Snapshots::default(),
        connection_meters: meters::Meters::default(),
        notices: actions::Notices::default(),
    });
    if console.app.node.monitoring.get().is_some() {
        tokio::spawn(history::sample(Arc::clone(&console)));
    }

    let home = async || Redirect::to("/");
    let mut router = pages::routes()
        .route("/console", get(erase(home)))
        .route("/console/", get(erase(home)))
        .route(
            "/console/login",
            get(erase(login::show)).post(erase(login::log_in)),
        )
        .route(sso::START, get(erase(sso::start)))
        .route(sso::CALLBACK, get(erase(sso::finish)))
        .route("/console/body", get(erase(downloads::body)))
        .route(
            "/console/definitions.toml",
            get(erase(downloads::definitions)),
        )
        .route("/console/logout", post(erase(login::log_out)))
        .route(
            "/console/actions/{action}",
            get(erase(actions::ask)).post(erase(actions::perform)),
        );

    for (path, content_type, content) in ASSETS {
        let asset = async move || ([(header::CONTENT_TYPE, content_type)], content);
        router = router.route(path, get(erase(asset)));
    }

    router
        .layer(from_fn_with_state(Arc::clone(&console), protect))
        .layer(from_fn(move |request: Request, next: Next| {
            limit_time(request, next, timeout)
        }))
        .with_state(console)
}

/// Refuses requests from foreign pages, and restricts what the browser does with a response.
async fn protect(State(console): State<Arc<Console>>, request: Request, next: Next) -> Response {
    let response = match browser::check(&console.app.node.access(), request.headers()) {
        Ok(()) => next.run(request).await,
        Err(problem) => problem.into_response(),
    };
    with_security_headers(response)
}

fn with_security_headers(mut response: Response) -> Response {
    response
        .headers_mut()
        .extend(HEADERS.map(|(name, value)| (name, HeaderValue::from_static(value))));
    response
}
