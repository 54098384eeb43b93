//! One request of a logged-in viewer or administrator.

use super::form::{Fields, url};
use super::format::Text;
use super::zone::Zone;
use super::{Console, layout, login};
use crate::access::channel;
use crate::access::login::require_privacy;
use crate::access::read_lease::{authenticate, await_users};
use crate::problem::Problem;
use crate::service::Client;
use crate::slots::Slot;
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{Method, StatusCode, Uri};
use axum::response::Response;
use packhorse_access::{Access, Principal, Role};
use std::sync::{Arc, Mutex};
use std::time::Instant;

pub(super) struct Visit {
    pub(super) console: Arc<Console>,
    /// Acts as `principal`.
    pub(super) client: Client,
    pub(super) principal: Principal,
    /// Whether pages offer actions. The API decides whether they are allowed.
    pub(super) is_admin: bool,
    pub(super) csrf: String,
    pub(super) uri: Uri,
    pub(super) query: Fields,
    pub(super) zone: Zone,
    /// The script wants only the live parts of the page.
    pub(super) is_refresh: bool,
    pub(super) notes: Mutex<super::nodes::NodeNotes>,
}

impl FromRequestParts<Arc<Console>> for Visit {
    type Rejection = Response;

    async fn from_request_parts(
        head: &mut Parts,
        console: &Arc<Console>,
    ) -> Result<Visit, Response> {
        Visit::begin(head, console).await.map_err(|problem| {
            if problem.code == "login-required" {
                login::redirect(head)
            } else {
                layout::refusal(console, &problem)
            }
        })
    }
}

impl Visit {
    async fn begin(head: &Parts, console: &Arc<Console>) -> Result<Visit, Problem> {
        let node = &console.app.node;
        let channel = channel(&head.extensions);
        let cookie = login::cookie(&head.headers);
        require_privacy(node, &channel)?;

        // The session is checked after any wait, so that a revocation applies which arrives
        // meanwhile. If the wait fails, the API refuses all but the status.
        let doubt = await_users(&console.app, &Method::GET, "/console")
            .await
            .err();

        let session_user = console
            .sessions
            .user(&node.access(), cookie, Instant::now());
        let principal = match session_user {
            Some(principal) => principal,
            None => authenticate(&console.app, &channel, &head.headers).await?.0,
        };
        let role =
            console_role(&node.access(), &principal).map_err(|denial| doubt.unwrap_or(denial))?;
        crate::access::stale_users::check_console(&console.app).await?;
        if let Some(slot) = head.extensions.get::<Arc<Slot>>() {
            slot.keep();
        }

        let peer = *head
            .extensions
            .get()
            .expect("the server adds the peer to each request");
        Ok(Visit {
            console: Arc::clone(console),
            client: console.service.client(peer, principal.clone()),
            csrf: console.sessions.csrf_token(&principal, cookie),
            principal,
            is_admin: role == Role::Admin,
            uri: head.uri.clone(),
            query: Fields::parse(head.uri.query().unwrap_or_default().as_bytes()),
            zone: Zone::of(&head.headers),
            notes: Mutex::default(),
            is_refresh: head.headers.contains_key("x-refresh"),
        })
    }

    /// Returns a parameter as HTML for a form field.
    pub(super) fn form_value(&self, name: &str) -> String {
        self.query.get(name).as_form_value()
    }

    /// Returns the URL of this page with one parameter replaced.
    pub(super) fn with(&self, name: &str, value: &str) -> String {
        let query = Vec::from_iter(form_urlencoded::parse(
            self.uri.query().unwrap_or_default().as_bytes(),
        ));
        let kept = query
            .iter()
            .map(|(key, value)| (&**key, &**value))
            .filter(|(key, _)| ![name, "notice"].contains(key));
        url(
            self.uri.path(),
            &Vec::from_iter(kept.chain([(name, value)])),
        )
    }
}

/// Returns the role of a user who may use the console. Pages show the whole broker, so they are
/// closed to users whose rights cover only some queues.
pub(super) fn console_role(access: &Access, principal: &Principal) -> Result<Role, Problem> {
    if let Some(role @ (Role::Admin | Role::Viewer)) = access.role(principal) {
        return Ok(role);
    }

    let detail = format!(
        "the console needs the role viewer or admin, which user {:?} lacks",
        principal.name()
    );
    Err(Problem::new(StatusCode::FORBIDDEN, "forbidden", detail))
}
