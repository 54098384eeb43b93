//! What happens before every handler: browser checks, the login, the route's rule and the audit
//! line.

pub(crate) mod browser;
mod caller;
mod guest;
pub(crate) mod login;
pub(crate) mod read_lease;
mod rules;
pub(crate) mod stale_users;
mod temporary;
#[cfg(test)]
mod tests;

pub(crate) use caller::Caller;
pub(crate) use rules::{MONITORING_TAG, Rule};
pub(crate) use temporary::hide_temporary_names;

use crate::api::{App, no_method, ready};
use crate::arguments::BODY_BYTES;
use crate::nodes::FromNode;
use crate::problem::Problem;
use crate::server::{Encrypted, Peer};
use crate::service::Authenticated;
use crate::slots::Slot;
use crate::upload::read_limited;
use axum::RequestPartsExt;
use axum::extract::{MatchedPath, RawPathParams, Request, State};
use axum::http::request::Parts;
use axum::http::{Extensions, HeaderValue, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use login::Scheme;
use packhorse_access::{Channel, Principal, Role};
use std::sync::Arc;

const CHALLENGES: [&str; 2] = [
    r#"Basic realm="Packhorse", charset="UTF-8""#,
    r#"Bearer realm="Packhorse""#,
];

/// Describes the connection of a request.
pub(crate) fn channel(extensions: &Extensions) -> Channel {
    if let Some(FromNode(node)) = extensions.get() {
        return Channel {
            peer: format!("node {node}").into(),
            ..Channel::default()
        };
    }

    let Peer(peer) = *extensions
        .get()
        .expect("the server adds the peer to each request");
    Channel {
        peer: peer.to_string().into(),
        loopback: peer.ip().to_canonical().is_loopback(),
        encrypted: extensions.get::<Encrypted>().is_some(),
        identity: None,
    }
}

/// The middleware that admits a request to its handler, or refuses it.
pub(crate) async fn guard(State(app): State<Arc<App>>, request: Request, next: Next) -> Response {
    let channel = channel(request.extensions());
    let mut response = serve(&app, &channel, request, next).await.into_response();

    // A challenge makes a browser ask for the password, so there is none where it must not be sent.
    if response.status() == StatusCode::UNAUTHORIZED && app.node.access().admits_secrets(&channel) {
        for challenge in CHALLENGES {
            response.headers_mut().append(
                header::WWW_AUTHENTICATE,
                HeaderValue::from_static(challenge),
            );
        }
    }
    response
}

async fn serve(
    app: &App,
    channel: &Channel,
    request: Request,
    next: Next,
) -> Result<Response, Problem> {
    let (mut head, body) = request.into_parts();
    browser::check(&app.node.access(), &head.headers)?;
    let route = head.extensions.get::<MatchedPath>().cloned();
    let route = route.as_ref().map(MatchedPath::as_str);
    if route.and_then(|route| Rule::of(&head.method, route)) == Some(Rule::Public) {
        return Ok(next.run(Request::from_parts(head, body)).await);
    }

    let is_upload = head.method == "POST" && route.is_some_and(crate::upload::has_route);

    // The body is read before the login is checked, so that a slow request cannot outlast a
    // revocation.
    let body = if app.node.access().is_open() || is_upload {
        body
    } else {
        read_limited(body, BODY_BYTES).await?.into()
    };

    let is_forwarded = head.extensions.get::<FromNode>().is_some();
    let doubt = match route {
        // The node that forwards a request has judged its login.
        Some(route) if !is_forwarded => read_lease::await_users(app, &head.method, route)
            .await
            .err(),
        _ => None,
    };

    let (principal, scheme) = identify_user(app, channel, &mut head).await?;
    if let Some(doubt) = doubt {
        read_lease::restrict(app, &principal, doubt).await?;
    }

    let caller = Caller::new(principal, app.node.accounts(), channel, &head);
    let authorized = authorize(app, caller.principal(), scheme, route, &mut head).await;
    let response = match authorized.and_then(|()| check_users_writable(app, &head.method, route)) {
        Ok(()) => {
            head.extensions.insert(caller.clone());
            next.run(Request::from_parts(head, body)).await
        }
        Err(problem) => problem.into_response(),
    };
    caller.record_status(response.status());

    // Messages are shown and exported as they are, including their reply-to. For a forwarded
    // request, the asking node hides the names after it has merged the lists.
    let is_report = route.is_some_and(|route| !route.contains("/messages"));
    let access = app.node.access();
    let only_watches = match access.role(caller.principal()) {
        Some(Role::Viewer) => true,
        Some(Role::User) => route
            .is_some_and(|route| rules::shows_foreign_names(&access, caller.principal(), route)),
        _ => false,
    };
    if is_report && !is_forwarded && only_watches {
        return Ok(temporary::hide_in(response).await);
    }
    Ok(response)
}

/// Refuses a change of users on a member of a replica set that runs no broker. The set keeps the
/// users, and only its leader can write.
fn check_users_writable(app: &App, method: &Method, route: Option<&str>) -> Result<(), Problem> {
    let changes_users = route.is_some_and(|route| stale_users::may_change_users(method, route));
    if changes_users && app.node.replica_set().is_some() {
        return ready(app);
    }
    Ok(())
}

/// Logs the user in, unless that has happened elsewhere, and protects the connection from eviction.
async fn identify_user(
    app: &App,
    channel: &Channel,
    head: &mut Parts,
) -> Result<(Principal, Scheme), Problem> {
    let slot = head.extensions.remove::<Arc<Slot>>();
    if let Some(slot) = &slot
        && head.headers.contains_key(header::AUTHORIZATION)
    {
        slot.begin_login();
    }

    let login = match head.extensions.remove::<Authenticated>() {
        Some(user) => (user.into_principal(), Scheme::Delegated),
        None => read_lease::authenticate(app, channel, &head.headers).await?,
    };

    if let Some(slot) = slot {
        slot.keep();
    }
    Ok(login)
}

/// Like [`check_rule`], but refuses a role only by the cluster's latest users.
async fn authorize(
    app: &App,
    principal: &Principal,
    scheme: Scheme,
    route: Option<&str>,
    head: &mut Parts,
) -> Result<(), Problem> {
    let access = app.node.access();
    let outcome = check_rule(app, principal, scheme, route, head).await;
    if read_lease::is_outdated(app, &access, &outcome).await? {
        return check_rule(app, principal, scheme, route, head).await;
    }
    outcome
}

/// Checks the user's role against the access rule of the route.
async fn check_rule(
    app: &App,
    principal: &Principal,
    scheme: Scheme,
    route: Option<&str>,
    head: &mut Parts,
) -> Result<(), Problem> {
    // An unknown path reaches only the handler that answers 404.
    let Some(route) = route else { return Ok(()) };
    if let Principal::Guest(_) = principal {
        guest::check(app, &head.method, route).await?;
    }
    if scheme == Scheme::None {
        return Ok(());
    }
    stale_users::check(app, &head.method, route).await?;
    rules::check_http_access(&app.node.access(), principal)?;

    let Some(rule) = Rule::of(&head.method, route) else {
        if Rule::exists_for(route) {
            return Err(no_method(head.method.clone(), head.uri.clone()).await);
        }
        let detail = format!("{route} has no access rule");
        return Err(Problem::new(StatusCode::FORBIDDEN, "no-rule", detail));
    };

    let name = principal.name();
    let is_self = head
        .extract::<RawPathParams>()
        .await
        .is_ok_and(|parameters| parameters.iter().any(|pair| pair == ("user", name)));
    let needed = match (rule, app.node.access().role(principal)) {
        (_, Some(Role::Admin)) | (Rule::Login, Some(_)) => return Ok(()),
        (Rule::Viewer, Some(Role::Viewer)) | (Rule::Permission, Some(Role::User)) => return Ok(()),
        // Changing one's own account needs the password, so that a stolen token cannot create a
        // login that outlives it.
        (Rule::Owner, Some(_)) if is_self && (scheme == Scheme::Basic || head.method.is_safe()) => {
            return Ok(());
        }
        (Rule::Viewer, Some(_)) if rules::may_monitor(&app.node.access(), principal, route) => {
            return Ok(());
        }
        (Rule::Viewer, _) => "viewer or admin",
        _ => "admin",
    };

    let detail = format!(
        "{} {route} needs the role {needed}, which user {name:?} lacks; roles are given with \
         `packhorse user set NAME --role ROLE`, by an administrator or with --data DIR",
        head.method
    );
    Err(Problem::new(StatusCode::FORBIDDEN, "forbidden", detail))
}
