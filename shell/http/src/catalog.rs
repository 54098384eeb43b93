//! `/api/v1/cluster/catalog` and `/api/v1/cluster/resolve`.

use crate::api::{Answer, App, Shared, refusal};
use crate::arguments::{Arguments, Body};
use crate::problem::Problem;
use crate::request::ApiRequest;
use axum::Json;
use axum::extract::State;
use packhorse_api::catalog::{Catalog, Conflict, ResolveArguments};
use packhorse_broker::{Command, NetworkCommand, NetworkReply, Reply};

async fn ask(app: &App, command: NetworkCommand) -> Answer<Catalog> {
    let report = match app.ask(Command::Network(command)).await? {
        Reply::Network(NetworkReply::Catalog(report)) => *report,
        other => return Err(refusal(other)),
    };

    let conflicts = report.conflicts.into_iter().map(|conflict| Conflict {
        kind: conflict.kind.into(),
        name: conflict.name,
        nodes: conflict.nodes,
    });
    Ok(Json(Catalog {
        definitions: report.definitions,
        digest: format!("{:016x}", report.digest),
        sent_total: report.sent_total,
        received_total: report.received_total,
        conflicts: conflicts.collect(),
    }))
}

/// Get the state of the cluster's catalog
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/cluster/catalog",
    responses((status = 200, body = Catalog, description = "The catalog as this node has it"))
))]
pub(crate) async fn get_catalog(State(app): Shared, request: ApiRequest) -> Answer<Catalog> {
    request.query.allow(&[])?;
    ask(&app, NetworkCommand::Catalog).await
}

impl Arguments for ResolveArguments {
    const RULES: &[(&str, &str)] = &[
        ("from", "a node name or broker id"),
        ("name", "the name of a definition"),
    ];
}

/// Resolve definitions that differ between nodes
#[cfg_attr(test, utoipa::path(
    post, path = "/api/v1/cluster/resolve",
    request_body = ResolveArguments,
    responses((status = 200, body = Catalog, description = "The choice is in force; any listed conflicts remain"))
))]
pub(crate) async fn resolve_conflicts(
    State(app): Shared,
    request: ApiRequest,
    body: Body,
) -> Answer<Catalog> {
    request.query.allow(&[])?;
    let ResolveArguments { from, name } = ResolveArguments::parse(body)?;
    let from = from.ok_or_else(|| {
        Problem::bad(
            "invalid-argument",
            "from is required: a node name or broker id",
        )
    })?;
    request.caller.record_change(format!(
        "use {:.255} of node {from:.255}",
        name.as_deref().unwrap_or("the definitions")
    ));
    ask(&app, NetworkCommand::ResolveConflicts { from, name }).await
}
