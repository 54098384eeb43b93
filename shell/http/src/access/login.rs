//! Basic and bearer authentication.

use crate::Node;
use crate::problem::Problem;
use axum::http::{HeaderMap, StatusCode, header};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use packhorse_access::{Access, Attempt, Channel, Principal, Proof, Provider, Verdict};
use std::sync::Arc;
use tokio::sync::oneshot;

/// How a request was authenticated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scheme {
    /// The broker has no users.
    None,
    Basic,
    Bearer,
    /// The user has logged in to the console, to RabbitMQ's API or to another node.
    Delegated,
}

pub(crate) async fn authenticate(
    node: &Node,
    channel: &Channel,
    headers: &HeaderMap,
) -> Result<(Principal, Scheme), Problem> {
    let access = node.access();
    if access.is_open() && node.replica_set().is_some_and(|set| set.may_have_users()) {
        let detail = "this member has yet to get the users of its replica set; ask another member, \
                      or see this one's log for what it waits for";
        if !headers.contains_key(header::AUTHORIZATION) {
            return Err(Problem::new(
                StatusCode::UNAUTHORIZED,
                "login-required",
                detail,
            ));
        }
        return Err(Problem::unavailable("users-unavailable", detail));
    }
    if access.is_open() && channel.loopback {
        return Ok((Principal::Guest(None), Scheme::None));
    }

    require_privacy(node, channel)?;
    let missing = || {
        let detail = "a login is required: send Basic credentials or a bearer token";
        Problem::new(StatusCode::UNAUTHORIZED, "login-required", detail)
    };
    let value = headers
        .get(header::AUTHORIZATION)
        .and_then(|value| value.to_str().ok());
    let (scheme, credentials) = value
        .and_then(|value| value.split_once(' '))
        .ok_or_else(missing)?;

    if scheme.eq_ignore_ascii_case("basic") {
        let pair = decode_basic(credentials.trim()).ok_or_else(missing)?;
        let (user, password) = pair.split_once(':').ok_or_else(missing)?;
        let principal = check_password(node, channel, user, password).await?;
        Ok((principal, Scheme::Basic))
    } else if scheme.eq_ignore_ascii_case("bearer") {
        let principal = check_token(node, &access, channel, credentials.trim()).await?;
        Ok((principal, Scheme::Bearer))
    } else {
        Err(missing())
    }
}

/// Accepts a token of a local user, or one that the OpenID Connect provider has issued.
async fn check_token(
    node: &Node,
    access: &Access,
    channel: &Channel,
    token: &str,
) -> Result<Principal, Problem> {
    if let Some(principal) = access.token_owner(token, crate::node::wall_ms()) {
        return Ok(principal);
    }
    if access.provider_for("", token) == Some(Provider::Oidc) {
        return check_password(node, channel, "", token).await;
    }

    // A token cannot be guessed, but throttling also keeps failures from flooding the log.
    let failed_attempt = Arc::new(access.attempt(channel, "", Proof::Checked(false)));
    check(node, &failed_attempt).await?;
    Err(refuse(channel, "unknown or expired token"))
}

/// Fails if secrets must not be sent over the connection.
pub(crate) fn require_privacy(node: &Node, channel: &Channel) -> Result<(), Problem> {
    if !node.access().admits_secrets(channel) {
        let detail = "a login from beyond loopback needs TLS: use https://, or set \
                      auth.allow_plaintext on the broker";
        return Err(Problem::new(
            StatusCode::UNAUTHORIZED,
            "tls-required",
            detail,
        ));
    }
    Ok(())
}

pub(crate) async fn check_password(
    node: &Node,
    channel: &Channel,
    user: &str,
    password: &str,
) -> Result<Principal, Problem> {
    let access = node.access();
    let attempt = Arc::new(access.attempt(channel, user, Proof::Password(password.into())));
    let verdict = check(node, &attempt).await?;
    node.access()
        .conclude(&attempt, verdict)
        .ok_or_else(|| refuse(channel, &access.describe_failure(&attempt)))
}

fn refuse(channel: &Channel, failure: &str) -> Problem {
    tracing::warn!("HTTP login from {} refused: {failure}", channel.peer);
    Problem::new(
        StatusCode::UNAUTHORIZED,
        "login-failed",
        "the user name, password or token is wrong",
    )
}

/// Decodes credentials as UTF-8, or else as Latin-1, which clients such as Python's requests send.
fn decode_basic(credentials: &str) -> Option<String> {
    let text = String::from_utf8(STANDARD.decode(credentials).ok()?);
    Some(text.unwrap_or_else(|error| error.as_bytes().iter().copied().map(char::from).collect()))
}

/// Waits for the checker's verdict on a login. Fails if the checker is overloaded.
async fn check(node: &Node, attempt: &Arc<Attempt>) -> Result<Verdict, Problem> {
    let Some(checker) = node.checker() else {
        return Ok(Verdict::Wrong);
    };

    let (sender, verdict) = oneshot::channel();
    checker.check(Arc::downgrade(attempt), move |verdict| {
        // The client may have gone.
        let _ = sender.send(verdict);
    });
    if let Ok(verdict) = verdict.await
        && verdict != Verdict::Busy
    {
        return Ok(verdict);
    }

    let detail = format!("{}; try again", attempt.why_unchecked());
    Err(match attempt.provider {
        Some(_) => Problem::unavailable("provider-unavailable", detail),
        None => Problem::new(StatusCode::TOO_MANY_REQUESTS, "too-many-logins", detail),
    })
}
