//! Single sign-on: sends the browser to the identity provider, and opens a session when it returns.

use super::Console;
use super::form::Fields;
use super::login::{cookie_for, form_page, open_session, own_page, set_cookie, uses_tls};
use crate::access::channel;
use crate::access::login::require_privacy;
use crate::problem::Problem;
use crate::service::encode;
use axum::extract::State;
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use axum::response::{AppendHeaders, IntoResponse, Redirect, Response};
use packhorse_access::{Error, ErrorKind, Provider};
use packhorse_auth::{BrowserLogin, new_token};
use std::sync::Arc;
use tokio::sync::Semaphore;

pub(super) const START: &str = "/console/oidc";
pub(super) const CALLBACK: &str = "/console/oidc/callback";
/// Names the cookie that holds the secret of an unfinished login, and the page to show afterwards.
const COOKIE: &str = "sso";
/// Limits the threads that wait for the provider, since anybody can begin a login.
static THREADS: Semaphore = Semaphore::const_new(4);

fn query(head: &Parts) -> Fields {
    Fields::parse(head.uri.query().unwrap_or_default().as_bytes())
}

pub(super) fn provider(console: &Console) -> Option<Arc<dyn BrowserLogin>> {
    console.app.node.checker()?.browser_login()
}

pub(super) async fn start(State(console): State<Arc<Console>>, head: Parts) -> Response {
    let secret = new_token();
    let cookie = format!(
        "secret={secret}&next={}; Max-Age=600",
        encode(own_page(query(&head).get("next")))
    );
    let login_page = ask(&console, &head, move |provider, callback| {
        provider.begin(&secret, callback)
    });
    match login_page.await {
        Ok(page) => ([set_cookie(&head, COOKIE, &cookie)], Redirect::to(&page)).into_response(),
        Err(problem) => form_page(&console, &head, "", Some(&problem.detail)),
    }
}

pub(super) async fn finish(State(console): State<Arc<Console>>, head: Parts) -> Response {
    let query = query(&head);
    let pending_login = Fields::parse(cookie_for(&head.headers, COOKIE).as_bytes());
    let secret = pending_login.get("secret").to_owned();
    let access = console.app.node.access();
    let principal = ask(&console, &head, move |provider, callback| {
        if query.get("code").is_empty() {
            let reason = String::from_iter(
                query
                    .get("error")
                    .chars()
                    .filter(|c| matches!(c, 'a'..='z' | '_'))
                    .take(40),
            );
            return Err(ErrorKind::Denied
                .error(format!("the identity provider refused the login: {reason}")));
        }
        let identity = provider.finish(&secret, callback, query.get("state"), query.get("code"))?;
        access.admit_identity(Provider::Oidc, &identity)
    });

    let session = principal
        .await
        .and_then(|principal| open_session(&console, &head, &console.app.node.access(), principal));
    match session {
        Ok(session) => {
            let cookies = [
                set_cookie(&head, "session", &session),
                set_cookie(&head, COOKIE, "; Max-Age=0"),
            ];
            (
                AppendHeaders(cookies),
                Redirect::to(own_page(pending_login.get("next"))),
            )
                .into_response()
        }
        Err(problem) => form_page(&console, &head, "", Some(&problem.detail)),
    }
}

/// Runs a blocking step, which gets the URL of [`CALLBACK`] as the browser sees it.
async fn ask<T: Send + 'static>(
    console: &Console,
    head: &Parts,
    step: impl FnOnce(&dyn BrowserLogin, &str) -> Result<T, Error> + Send + 'static,
) -> Result<T, Problem> {
    require_privacy(&console.app.node, &channel(&head.extensions))?;
    let refusal = |detail: String| Problem::new(StatusCode::FORBIDDEN, "login-failed", detail);
    let provider =
        provider(console).ok_or_else(|| refusal("single sign-on needs oidc.client_id".into()))?;
    let host = head
        .headers
        .get(header::HOST)
        .and_then(|host| host.to_str().ok())
        .unwrap_or_default();
    let callback = format!(
        "{}://{host}{CALLBACK}",
        if uses_tls(head) { "https" } else { "http" }
    );

    let permit = THREADS.acquire().await;
    let task = tokio::task::spawn_blocking(move || {
        // The thread keeps the permit, even if the request is canceled.
        let _permit = permit;
        step(&*provider, &callback)
    });
    task.await
        .map_err(|error| refusal(error.to_string()))?
        .map_err(|error| refusal(error.text))
}
