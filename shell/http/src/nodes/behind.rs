//! Names the nodes that have not applied a change of definitions in the answer to that change.

use super::answers::NodeAnswer;
use crate::api::{App, Shared};
use crate::request::Parameters;
use crate::service::encode;
use axum::extract::{MatchedPath, Request, State};
use axum::http::{HeaderValue, Method};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use packhorse_api::impact::DRY_RUN;
use packhorse_api::nodes::{NODES_BEHIND, NODES_BEHIND_HEADER};
use packhorse_broker::{
    Command, ManagementCommand, ManagementReply, NetworkCommand, NetworkReply, Reply,
};

/// Where the answer of a route names the nodes.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Notice {
    HeaderAndField,
    /// Released clients reject an unknown field in this route's body.
    HeaderOnly,
}

impl Notice {
    /// Returns `None` for a route that changes no definition. Most of those for users name the nodes
    /// themselves.
    pub(crate) fn of(method: &Method, route: &str) -> Option<Notice> {
        if method.is_safe() {
            return None;
        }

        match route.strip_prefix("/api/v1/")? {
            "queues/{name}"
            | "topics/{name}"
            | "subscriptions"
            | "subscriptions/{name}"
            | "vhosts/{name}"
            | "exchanges/{name}"
            | "forwards/{name}"
            | "policies/{name}"
            | "global-parameters/{name}"
            | "bridges/{bridge}"
            | "users/{user}/tokens"
            | "definitions" => Some(Notice::HeaderAndField),
            "exchanges/{name}/bind" | "exchanges/{name}/unbind" => Some(Notice::HeaderOnly),
            _ => None,
        }
    }
}

/// The middleware that adds the nodes to a successful answer.
pub(crate) async fn name_nodes(State(app): Shared, request: Request, next: Next) -> Response {
    let route = request.extensions().get::<MatchedPath>();
    let notice = route.and_then(|route| Notice::of(request.method(), route.as_str()));
    let is_dry_run = Parameters::of(request.uri()).flag(DRY_RUN).unwrap_or(false);

    let mut response = next.run(request).await;
    if notice.is_none() || is_dry_run || !response.status().is_success() {
        return response;
    }
    let names = list(&app).await;
    if names.is_empty() {
        return response;
    }

    let header = Vec::from_iter(names.iter().map(|name| encode(name).to_string())).join(",");
    if notice == Some(Notice::HeaderAndField) {
        let mut answer = NodeAnswer::read(&app.node.name, response).await;
        answer.body[NODES_BEHIND] = names.into();
        response = answer.into_response();
    }

    let header = HeaderValue::try_from(header).expect("the names are percent-encoded");
    response.headers_mut().insert(NODES_BEHIND_HEADER, header);
    response
}

/// Asks the broker. The change has been made, so a failure here must not fail its request.
async fn list(app: &App) -> Vec<String> {
    // A gateway that is embedded without the runtime gets no commands for clusters.
    if app.node.monitoring.get().is_none() {
        return Vec::new();
    }

    let command = NetworkCommand::Management(ManagementCommand::Behind);
    match app.ask(Command::Network(command)).await {
        Ok(Reply::Network(NetworkReply::Management(ManagementReply::Behind(names)))) => names,
        _ => Vec::new(),
    }
}
