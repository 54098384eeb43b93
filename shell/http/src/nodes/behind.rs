//! Names the nodes that have not applied a change of definitions in the answer to that change.

use super::answers::NodeAnswer;
use crate::api::App;
use crate::request::Parameters;
use crate::service::{Invocation, Output, encode};
use axum::http::{HeaderValue, Method};
use packhorse_api::impact::DRY_RUN;
use packhorse_api::nodes::{NODES_BEHIND, NODES_BEHIND_HEADER};
use packhorse_broker::{Command, ManagementCommand, ManagementReply, Reply};

/// Where the answer of a route names the nodes.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Notice {
    HeaderAndField,
    /// The body is also that of the request, and its type rejects an unknown field.
    HeaderOnly,
}

impl Notice {
    /// Returns `None` unless the invocation changes a definition.
    pub(super) fn for_invocation(invocation: &Invocation) -> Option<Notice> {
        let notice = Notice::of(&invocation.method, invocation.route().path)?;
        let is_dry_run = Parameters::of(&invocation.uri).flag(DRY_RUN) == Ok(true);
        if is_dry_run { None } else { Some(notice) }
    }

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

/// Adds the nodes to a successful output.
pub(super) async fn name_nodes(app: &App, notice: Notice, mut output: Output) -> Output {
    if !output.status.is_success() {
        return output;
    }
    let names = list(app).await;
    if names.is_empty() {
        return output;
    }

    let header = Vec::from_iter(names.iter().map(|name| encode(name).to_string())).join(",");
    if notice == Notice::HeaderAndField {
        let mut answer = NodeAnswer::of(&app.node.name, output).await;
        answer.body[NODES_BEHIND] = names.into();
        output = answer.into();
    }

    let header = HeaderValue::try_from(header).expect("the names are percent-encoded");
    output.headers.insert(NODES_BEHIND_HEADER, header);
    output
}

/// Asks the broker. The change has been made, so a failure here must not fail its request.
async fn list(app: &App) -> Vec<String> {
    // A gateway that is embedded without the runtime gets no commands for clusters.
    if app.node.monitoring.get().is_none() {
        return Vec::new();
    }

    let command = Command::Management(ManagementCommand::Behind);
    match app.ask(command).await {
        Ok(Reply::Management(ManagementReply::Behind(names))) => names,
        _ => Vec::new(),
    }
}
