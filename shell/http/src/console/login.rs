//! The login form and the session cookie.

use super::form::{Fields, url};
use super::format::Text;
use super::layout::{self, Page};
use super::sessions::check_csrf;
use super::visit::{Visit, console_role};
use super::{Console, sso};
use crate::access::channel;
use crate::access::login::{check_password, require_privacy};
use crate::access::read_lease::is_outdated;
use crate::problem::Problem;
use crate::server::Encrypted;
use crate::slots::Slot;
use askama::Template;
use axum::body::Body;
use axum::extract::State;
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Redirect, Response};
use packhorse_access::{Access, Principal};
use std::sync::Arc;
use std::time::Instant;

const FORM_BYTES: usize = 16 << 10;
/// The parameter which says that the missing login has stopped the form of an action.
const INTERRUPTED: &str = "interrupted";

#[derive(Template)]
#[template(path = "login.html")]
struct Login<'a> {
    user: &'a str,
    error: Option<&'a str>,
    /// Why the browser's session has ended, if it had one.
    ended: Option<&'a str>,
    /// Whether the missing login has stopped the form of an action.
    has_interrupted: bool,
    /// Where the form is posted. It must be explicit, because the form is also shown under other
    /// paths.
    action: String,
    /// Where single sign-on begins, if it is configured.
    sso_url: Option<String>,
}

pub(super) async fn show(State(console): State<Arc<Console>>, head: Parts) -> Response {
    match require_privacy(&console.app.node, &channel(&head.extensions)) {
        Err(problem) => layout::refusal(&console, &problem),
        Ok(()) if console.app.node.access().is_open() => Redirect::to("/").into_response(),
        Ok(()) => form_page(&console, &head, "", None),
    }
}

pub(super) async fn log_in(
    State(console): State<Arc<Console>>,
    head: Parts,
    body: Body,
) -> Response {
    let form = match Fields::read(body, FORM_BYTES).await {
        Ok(form) => form,
        Err(problem) => return layout::refusal(&console, &problem),
    };
    match check_form(&console, &head, &form).await {
        Ok(cookie) => {
            let query = Fields::parse(head.uri.query().unwrap_or_default().as_bytes());
            redirect_with_cookie(&head, own_page(query.get("next")), &cookie)
        }
        Err(problem) => {
            let error = if problem.code == "login-failed" {
                "wrong user name or password"
            } else {
                &problem.detail
            };
            form_page(&console, &head, form.get("user"), Some(error))
        }
    }
}

pub(super) fn form_page(
    console: &Console,
    head: &Parts,
    user: &str,
    error: Option<&str>,
) -> Response {
    let query = Fields::parse(head.uri.query().unwrap_or_default().as_bytes());
    let link = |path| url(path, &[("next", query.get("next"))]);
    let sso_url = sso::provider(console).map(|_| link(sso::START));
    let page = Page::new(
        "Log in",
        &Login {
            user,
            error,
            ended: why_session_ended(console, head),
            has_interrupted: query.find(INTERRUPTED).is_some(),
            action: link("/console/login"),
            sso_url,
        },
    );

    let status = if error.is_some() {
        StatusCode::FORBIDDEN
    } else {
        StatusCode::OK
    };
    page.with_status(status).for_anyone(console)
}

/// Sends a browser to the login form, and from there back to the page of its request.
pub(super) fn redirect(head: &Parts) -> Response {
    let is_action = !head.method.is_safe() && head.uri.path().starts_with("/console/actions/");
    let interrupted = if is_action { "true" } else { "" };
    let next = head.uri.to_string();

    let parameters = [("next", next.as_str()), (INTERRUPTED, interrupted)];
    Redirect::to(&url("/console/login", &parameters)).into_response()
}

/// Returns `None` if the browser has no session cookie, or a valid one.
fn why_session_ended(console: &Console, head: &Parts) -> Option<&'static str> {
    let node = &console.app.node;
    let sessions = &console.sessions;
    let cookie = cookie(&head.headers);
    let user = sessions.user(&node.access(), cookie, Instant::now());
    if cookie.is_empty() || user.is_some() {
        return None;
    }

    Some(if sessions.has_issued(cookie) {
        "it has expired, or its user has changed"
    } else if node.replica_set().is_some() {
        "the leader of the replica set has changed or restarted"
    } else {
        "the broker has restarted, or another process has taken over"
    })
}

/// Checks the submitted password, and returns the cookie of a new session.
async fn check_form(console: &Console, head: &Parts, form: &Fields) -> Result<String, Problem> {
    let node = &console.app.node;
    let channel = channel(&head.extensions);
    require_privacy(node, &channel)?;
    if let Some(slot) = head.extensions.get::<Arc<Slot>>() {
        slot.begin_login();
    }

    let attempt = || async {
        // The users are read before the check, so that a password change during it also ends the
        // new session.
        let access = node.access();
        let user = form.get("user").trim();
        let principal = check_password(node, &channel, user, form.get("password")).await?;
        open_session(console, head, &access, principal)
    };

    let judged_by = node.access();
    let outcome = attempt().await;
    if is_outdated(&console.app, &judged_by, &outcome).await? {
        return attempt().await;
    }
    outcome
}

/// Returns the cookie of a new session, which replaces the browser's previous one.
pub(super) fn open_session(
    console: &Console,
    head: &Parts,
    access: &Access,
    principal: Principal,
) -> Result<String, Problem> {
    console_role(access, &principal)?;
    let channel = channel(&head.extensions);
    tracing::info!(target: "audit", user = principal.name(), peer = &*channel.peer, "audit: console login");
    console.sessions.close(cookie(&head.headers));
    Ok(console.sessions.open(access, principal, Instant::now()))
}

pub(super) async fn log_out(visit: Visit, head: Parts, body: Body) -> Response {
    if let Err(problem) = Fields::read(body, FORM_BYTES)
        .await
        .and_then(|form| check_csrf(&visit.csrf, form.get("csrf")))
    {
        return visit.respond(Err(problem));
    }
    visit.console.sessions.close(cookie(&head.headers));
    redirect_with_cookie(&head, "/console/login", "; Max-Age=0")
}

/// Returns `next` if it is a page of the console, and otherwise `/`, so that a crafted link cannot
/// lead to another site.
pub(super) fn own_page(next: &str) -> &str {
    let is_page = next.starts_with("/console/") && next != "/console/logout";
    if is_page && next.bytes().all(|byte| byte.is_ascii_graphic()) {
        next
    } else {
        "/"
    }
}

/// Returns a name that includes the port, because browsers share cookies between the brokers on one
/// host.
fn cookie_name(headers: &HeaderMap, purpose: &str) -> String {
    let port = headers
        .get(header::HOST)
        .and_then(|host| host.to_str().ok()?.rsplit_once(':')?.1.parse::<u16>().ok());
    format!("packhorse_{purpose}_{}", port.unwrap_or(0))
}

/// Returns the session cookie, or an empty string.
pub(super) fn cookie(headers: &HeaderMap) -> &str {
    cookie_for(headers, "session")
}

pub(super) fn cookie_for<'a>(headers: &'a HeaderMap, purpose: &str) -> &'a str {
    let prefix = cookie_name(headers, purpose) + "=";
    let mut cookies = headers
        .get_all(header::COOKIE)
        .iter()
        .flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    cookies
        .find_map(|cookie| str::from_utf8(cookie).ok()?.trim().strip_prefix(&prefix))
        .unwrap_or_default()
}

/// Returns whether the browser uses TLS. Headers reveal TLS that a proxy has terminated.
pub(super) fn uses_tls(head: &Parts) -> bool {
    let says_https = |name| {
        head.headers
            .get(name)
            .is_some_and(|value| value.as_bytes().starts_with(b"https"))
    };
    head.extensions.get::<Encrypted>().is_some()
        || says_https("origin")
        || says_https("x-forwarded-proto")
}

pub(super) fn set_cookie(head: &Parts, purpose: &str, value: &str) -> (header::HeaderName, String) {
    let name = cookie_name(&head.headers, purpose);
    let secure = if uses_tls(head) { "; Secure" } else { "" };
    (
        header::SET_COOKIE,
        format!("{name}={value}; Path=/; HttpOnly; SameSite=Lax{secure}"),
    )
}

fn redirect_with_cookie(head: &Parts, location: &str, value: &str) -> Response {
    ([set_cookie(head, "session", value)], Redirect::to(location)).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_leads_only_to_pages_of_the_console() {
        assert_eq!(
            own_page("/console/queue?name=a%20b"),
            "/console/queue?name=a%20b"
        );

        for next in [
            "",
            "//other.example",
            "https://other.example/console/",
            "/console/\r\nx: y",
        ] {
            assert_eq!(own_page(next), "/");
        }
    }
}
