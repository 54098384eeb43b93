//! `/api/v1/cluster/catalog` and `/api/v1/cluster/resolve`.

use crate::api::{Answer, App, Shared, refusal};
use crate::arguments::{Arguments, Body};
use crate::problem::Problem;
use crate::request::ApiRequest;
use axum::Json;
use axum::extract::State;
use packhorse_api::catalog::{Catalog, Conflict, ResolveArguments};
use packhorse_broker::{
    CatalogConflict, CatalogReport, Command, NetworkCommand, NetworkReply, Reply,
};

async fn ask(app: &App, command: NetworkCommand) -> Answer<Catalog> {
    let CatalogReport {
        definitions,
        digest,
        sent_total,
        received_total,
        conflicts,
        ..
    } = match app.ask(Command::Network(command)).await? {
        Reply::Network(NetworkReply::Catalog(report)) => *report,
        other => return Err(refusal(other)),
    };
    let conflict = |CatalogConflict {
                        kind, name, nodes, ..
                    }| Conflict {
        kind: kind.into(),
        name,
        nodes,
    };
    let (digest, conflicts) = (
        format!("{digest:016x}"),
        conflicts.into_iter().map(conflict).collect(),
    );
    Ok(Json(Catalog {
        definitions,
        digest,
        sent_total,
        received_total,
        conflicts,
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
