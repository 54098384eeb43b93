//! `/api/v1/cluster/catalog` and `/api/v1/cluster/resolve`.

use crate::api::{Answer, App, Shared, refusal};
use crate::arguments::{Arguments, Body};
use crate::nodes::Nodes;
use crate::nodes::survey::ClusterSurvey;
use crate::problem::Problem;
use crate::request::ApiRequest;
use axum::Json;
use axum::extract::State;
use packhorse_api::catalog::{Catalog, Conflict, ResolveArguments};
use packhorse_broker::{
    CatalogConflict, CatalogReport, Command, NetworkCommand, NetworkReply, QueueFilter, Reply,
};
use packhorse_model::OnFull;

async fn report(app: &App, command: NetworkCommand) -> Result<CatalogReport, Problem> {
    match app.ask(Command::Network(command)).await? {
        Reply::Network(NetworkReply::Catalog(report)) => Ok(*report),
        other => Err(refusal(other)),
    }
}

async fn ask(app: &App, command: NetworkCommand) -> Answer<Catalog> {
    let report = report(app, command).await?;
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
    params((
        "force" = Option<bool>, Query,
        description = "Also choose a version that can remove waiting messages, such as a lower length limit"
    )),
    request_body = ResolveArguments,
    responses((status = 200, body = Catalog, description = "The choice is in force; any listed conflicts remain"))
))]
pub(crate) async fn resolve_conflicts(
    State(app): Shared,
    request: ApiRequest,
    body: Body,
) -> Answer<Catalog> {
    request.query.allow(&["force"])?;
    let force = request.query.flag("force")?;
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

    if !force {
        let nodes = Nodes::list(&app, request.caller.principal()).await?;
        for conflict in report(&app, NetworkCommand::Catalog).await?.conflicts {
            if name.as_ref().is_none_or(|name| *name == conflict.name) {
                check_keeps_messages(&app, &nodes, &conflict).await?;
            }
        }
    }
    ask(&app, NetworkCommand::ResolveConflicts { from, name }).await
}

/// Fails if resolving a conflict could remove messages that wait on this side of it.
async fn check_keeps_messages(
    app: &App,
    nodes: &Nodes,
    conflict: &CatalogConflict,
) -> Result<(), Problem> {
    let CatalogConflict { kind, name, .. } = conflict;
    let Some(hazard) = &conflict.hazard else {
        return Ok(());
    };

    // The messages of topics and subscriptions are in queues of other names.
    let is_queue = kind.starts_with("queue");
    if is_queue && hazard.needs_drop_oldest && !drops_oldest(app, name).await? {
        return Ok(());
    }
    if is_queue && is_empty(nodes, name).await? {
        return Ok(());
    }

    let setting = &hazard.setting;
    let detail = format!(
        "nothing was resolved: another version of {kind} {name:?} has {setting}, which can remove waiting messages; \
         consume or move them first, remove that setting, or accept their loss with --force"
    );
    Err(Problem::conflict("would-remove-messages", detail))
}

async fn drops_oldest(app: &App, queue: &str) -> Result<bool, Problem> {
    match app.ask(Command::QueueGet { name: queue.into() }).await? {
        Reply::Queue(report) => Ok(report.settings.limits.on_full == OnFull::DropOldest),
        _ => Ok(false),
    }
}

/// Returns whether all nodes have answered, and none has a message in the queue.
async fn is_empty(nodes: &Nodes, queue: &str) -> Result<bool, Problem> {
    let survey = ClusterSurvey::take(nodes, QueueFilter::Named(queue.into())).await?;
    let mut parts = survey.nodes.iter().map(|node| node.part(Some(queue)));
    Ok(parts.all(|part| part.is_some_and(|statistics| statistics.counters.depth == 0)))
}
