//! Runs the requests of other nodes, under this node's access rules.

use super::calls::{account_digest, command};
use super::deadlines::{self, Probe, Snapshot};
use super::{gathering, holds, parameter, previews, replays, streams, survey, with_parameter};
use crate::api::App;
use crate::problem::Problem;
use crate::service::router::dispatch;
use axum::http::{Request, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::{Json, Router};
use bytes::Bytes;
use packhorse_access::{Access, Principal};
use packhorse_broker::{MAX_MANAGEMENT_BYTES, ManagementCommand, ManagementReply};
use serde::Deserialize;
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;

/// Marks a request that another node has passed on. No peer can set an extension, and no other module
/// can construct this one.
#[derive(Clone)]
pub(crate) struct FromNode {
    node: String,
    user: Principal,
}

impl FromNode {
    pub(crate) fn node(&self) -> &str {
        &self.node
    }

    /// Returns the user, who has logged in at that node.
    pub(crate) fn user(&self) -> &Principal {
        &self.user
    }
}

/// Serves until the server stops.
pub(crate) async fn serve(app: Arc<App>, api: Router) {
    while app.node.monitoring.get().is_some() {
        match command(&app, ManagementCommand::Accept, Duration::MAX).await {
            Some(ManagementReply::Request(number, payload)) => {
                tokio::spawn(respond(Arc::clone(&app), api.clone(), number, payload));
            }
            _ => tokio::time::sleep(Duration::from_millis(100)).await,
        }
    }
}

async fn respond(app: Arc<App>, api: Router, number: u64, payload: Bytes) {
    let request: Value = serde_json::from_slice(&payload).unwrap_or_default();
    let mut uri = request["uri"].as_str().unwrap_or_default().to_owned();
    let response = loop {
        let response = encode(run(&app, &api, &request, &uri).await.into_response()).await;
        if response.len() <= MAX_MANAGEMENT_BYTES {
            break response;
        }
        // Retry with a shorter page, whose cursor lets the client fetch the rest.
        let limit = page_size(&uri);
        if limit <= 1 || request["method"] != "GET" {
            let detail = format!(
                "the response has {} bytes, and the limit between nodes is \
                 {MAX_MANAGEMENT_BYTES}; ask node {} directly",
                response.len(),
                app.node.name
            );
            break encode(Problem::unavailable("response-too-large", detail).into_response()).await;
        }
        uri = with_parameter(&uri, "limit", Some(&(limit / 8).max(1).to_string()));
    };

    let respond = ManagementCommand::Respond(number, response.into());
    command(&app, respond, Duration::ZERO).await;
}

/// Returns the number of items that a request asks for, or 1 if its response cannot be shortened.
fn page_size(uri: &str) -> usize {
    let path = uri.split('?').next().unwrap_or_default();
    let default = if path.ends_with("/messages") { 100 } else { 1 };

    let limit = parameter(uri, "limit").and_then(|limit| limit.parse().ok());
    limit.unwrap_or(default).min(crate::request::PAGE_MAX)
}

/// Returns the status in two bytes, followed by the body.
async fn encode(response: Response) -> Vec<u8> {
    let status = response.status().as_u16().to_be_bytes();
    let body = axum::body::to_bytes(response.into_body(), usize::MAX)
        .await
        .unwrap_or_default();
    [&status[..], &body].concat()
}

async fn run(
    app: &Arc<App>,
    api: &Router,
    request: &Value,
    uri: &str,
) -> Result<Response, Problem> {
    let is_probe = uri.is_empty();
    if is_probe {
        let probe = Probe::deserialize(request).unwrap_or_default();
        return Ok(Json(Snapshot::take(app, probe).await?).into_response());
    }
    let bounds = deadlines::admit(app, request).await?;

    // The status of a node that is still recovering has only zeros.
    crate::api::ready(app)?;
    let text = |field| request[field].as_str().unwrap_or_default();
    if uri == survey::SAMPLE_PATH {
        return survey::answer_sample(app).await;
    }

    let principal = identify(&app.node.access(), request)?;
    if uri.starts_with(survey::PATH) {
        return survey::answer(app, &principal, uri).await;
    }
    if uri == holds::PATH {
        return holds::answer(app, &principal, text("method"), text("body")).await;
    }
    if uri == gathering::PATH {
        return gathering::answer(app, &principal, text("method"), text("body")).await;
    }
    if uri == replays::CHOICE_PATH {
        return replays::answer_choice(app, &principal, text("body")).await;
    }
    if uri == previews::PATH {
        return previews::answer(app, &principal, text("body")).await;
    }

    let owner = format!("{} {}", request["node"], request["user"]);
    if let Some(id) = uri.strip_prefix(streams::PATH) {
        return app.node.streams.serve(&owner, text("method"), id).await;
    }

    let origin = FromNode {
        node: text("node").into(),
        user: principal,
    };
    let request = Request::builder()
        .method(text("method"))
        .uri(uri)
        .header(header::CONTENT_TYPE, text("content_type"))
        .extension(origin)
        .extension(bounds)
        .body(text("body").to_owned())
        .map_err(|error| Problem::bad("invalid-request", error.to_string()))?;

    let response = dispatch(api.clone(), request).await;
    if response.extensions().get::<streams::Streamed>().is_some() {
        return streams::offer(app, owner, response.into_body());
    }
    Ok(response)
}

/// Returns the user of a forwarded request, who must have the same role and credentials on this
/// node.
fn identify(access: &Access, request: &Value) -> Result<Principal, Problem> {
    let is_same =
        |user: &Principal| account_digest(access, user).as_deref() == request["account"].as_str();
    let detail = match request["user"].as_str() {
        None if access.is_open() => return Ok(Principal::Guest(None)),
        None => "that node requires a login".into(),
        Some(name) if let Some(user) = access.principal_from_node(name).filter(is_same) => {
            return Ok(user);
        }
        Some(name) => format!(
            "user {name:?} is missing or different on that node; see `packhorse cluster catalog`"
        ),
    };
    Err(Problem::new(StatusCode::FORBIDDEN, "forbidden", detail))
}

#[cfg(test)]
mod tests {
    use super::*;
    use packhorse_access::{Policy, Role, Users};
    use serde_json::json;

    fn access_with(name: &str, role: Role) -> Access {
        let mut users = Users::new([0; 32]);
        users.add(name, 1).unwrap().role = role;
        Access::default().updated(Some(users), Policy::default())
    }

    /// The users of two nodes differ while one of them is behind the log.
    #[test]
    fn a_forwarded_request_needs_the_same_user_on_both_nodes() {
        let origin = access_with("twin", Role::User);
        let twin = origin.principal_from_node("twin").unwrap();
        let request = json!({ "user": "twin", "account": account_digest(&origin, &twin) });

        assert!(identify(&access_with("twin", Role::User), &request).is_ok());
        assert!(identify(&access_with("twin", Role::Admin), &request).is_err());
        assert!(identify(&access_with("other", Role::User), &request).is_err());
    }
}
