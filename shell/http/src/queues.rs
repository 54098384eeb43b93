//! `/api/v1/queues`. Names and addresses go to the broker unchanged, because only the broker can
//! resolve them.

use crate::api::{Answer, App, Shared, StatusAnswer, created_if, ready, refusal};
use crate::arguments::{Body, audit_record};
use crate::messages::retention::space::RetentionUsage;
use crate::permanence::Permanence;
use crate::problem::Problem;
use crate::render;
use crate::request::{ApiRequest, next_cursor};
use crate::settings::{add_configured, declaration};
use crate::values::lacks_size_limit;
use axum::Json;
use axum::extract::State;
use packhorse_api::queues::{Queue, QueuePage, Removed};
#[cfg(test)]
use packhorse_api::settings::Settings;
use packhorse_api::transactions::DecisionArguments;
use packhorse_broker::{By, Command, QueueReport, Reply, SettingsCommand};
use packhorse_model::{Address, ShardId, sort_by};

/// Returns the name of the queue that `address` refers to, or `address` itself if there is no such
/// queue.
pub(crate) async fn resolve(app: &App, address: &str) -> Result<String, Problem> {
    let is_address =
        matches!(Address::parse(address), Ok(Address::Queue(name)) if name.as_str() != address);
    if !is_address {
        return Ok(address.into());
    }

    let command = Command::QueueGet {
        name: address.into(),
    };
    match app.gateway.ask(ShardId(0), command).await? {
        Reply::Queue(queue) => Ok(queue.name),
        _ => Ok(address.into()),
    }
}

/// List queues in name order
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/queues",
    params(
        ("limit" = Option<u32>, Query, minimum = 1, maximum = 1000, description = "Page size; 100 by default"),
        ("after" = Option<String>, Query, description = "The `next` value of the previous page"),
    ),
    responses((status = 200, body = QueuePage, description = "One page of queues"))
))]
pub(crate) async fn list_queues(State(app): Shared, request: ApiRequest) -> Answer<QueuePage> {
    request.query.allow(&["limit", "after"])?;
    let limit = request.query.limit()?;
    let after = request.query.given("after").cloned();

    // The page is the first `limit` names among the pages of all shards.
    let mut reports = Vec::new();
    let mut more = false;
    let command = request.caller.command(Command::QueueList { after, limit });
    for reply in app.ask_each(command).await? {
        let Reply::Queues(page) = reply else {
            return Err(refusal(reply));
        };
        more |= page.more;
        reports.extend(page.queues);
    }

    sort_by(&mut reports, |a, b| a.name.cmp(&b.name));
    more |= reports.len() > limit;
    reports.truncate(limit);

    let next = next_cursor(&reports, more, |report| &report.name);
    let mut queues = describe_all(&app, reports).await?;
    if let Some(usage) = RetentionUsage::of_all(&app).await {
        usage.add_to_queues(&mut queues);
    }
    Ok(Json(QueuePage { queues, next }))
}

async fn describe_all(app: &App, reports: Vec<QueueReport>) -> Result<Vec<Queue>, Problem> {
    let paused =
        crate::messages::pause::among(app, reports.iter().map(|report| report.id).collect())
            .await?;
    Ok(reports
        .into_iter()
        .map(|report| render::queue(paused.contains(&report.id), report))
        .collect())
}

pub(crate) async fn describe(app: &App, report: QueueReport) -> Result<Queue, Problem> {
    let name = report.name.clone();
    let mut queue = describe_all(app, vec![report]).await?.remove(0);
    add_configured(&mut queue.settings, app, name).await?;
    Ok(queue)
}

/// Get a queue
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/queues/{name}",
    params(
        ("name" = String, Path, description = "Name or address of the queue, percent-encoded"),
    ),
    responses((status = 200, body = Queue, description = "Statistics and settings of the queue"))
))]
pub(crate) async fn get_queue(State(app): Shared, request: ApiRequest) -> Answer<Queue> {
    let name = request.name()?;
    request.query.allow(&[])?;
    let lookup = request.caller.command(Command::QueueGet { name });
    read(&app, lookup).await.map(Json)
}

/// Runs a [`Command::QueueGet`], and returns the queue as this node has it.
pub(crate) async fn read(app: &App, lookup: Command) -> Result<Queue, Problem> {
    let report = match app.ask(lookup).await? {
        Reply::Queue(report) => report,
        other => return Err(refusal(other)),
    };

    let mut queue = describe(app, *report).await?;
    if let Some(usage) = RetentionUsage::of_name(app, &queue.name).await {
        usage.add_to_queues(std::slice::from_mut(&mut queue));
    }
    Ok(queue)
}

/// Create a queue
///
/// The request is idempotent. If the queue exists with other settings, a 409 response names the difference.
#[cfg_attr(test, utoipa::path(
    put, path = "/api/v1/queues/{name}",
    params(
        ("name" = String, Path, description = "Name or address of the queue, percent-encoded"),
    ),
    request_body = Settings,
    responses(
        (status = 200, body = Queue, description = "The queue already exists with these settings"),
        (status = 201, body = Queue, description = "The queue was created and is durable"),
    )
))]
pub(crate) async fn put_queue(
    State(app): Shared,
    request: ApiRequest,
    content: Body,
) -> StatusAnswer<Queue> {
    let name = request.name()?;
    request.query.allow(&[])?;
    let command = declaration(name, content)?;
    let is_unlimited = matches!(
        &command,
        Command::Settings(SettingsCommand::Declare { own, .. }) if lacks_size_limit(own)
    );

    let (report, new) = match app.ask(request.caller.command(command)).await? {
        Reply::Created { queue, new } => (queue, new),
        other => return Err(refusal(other)),
    };
    let mut queue = describe(&app, *report).await?;

    // A policy or an address pattern may provide the limit.
    let limit = queue.settings.0.get("retain_bytes");
    let is_unlimited = is_unlimited && limit.is_none_or(|limit| limit.is_null());
    queue.warnings = crate::impact::retention_warnings(&app, is_unlimited);
    created_if(new, queue)
}

/// Delete a queue
#[cfg_attr(test, utoipa::path(
    delete, path = "/api/v1/queues/{name}",
    params(
        ("name" = String, Path, description = "Name or address of the queue, percent-encoded"),
        ("force" = Option<bool>, Query, description = "Delete the queue even if it has messages or consumers"),
        ("reason" = Option<String>, Query, description = "Required with `force` to roll back in-doubt work"),
        ("who" = Option<String>, Query, description = "Name of the operator, for the audit record"),
        Permanence,
    ),
    responses((status = 200, body = Removed, description = "The deletion is durable"))
))]
pub(crate) async fn delete_queue(State(app): Shared, mut request: ApiRequest) -> Answer<Removed> {
    let permanence = Permanence::take(&mut request.query)?;

    let name = request.name()?;
    let (force, by) = forced(&request)?;
    ready(&app)?;

    let resolved = resolve(&app, &name).await?;
    let deletion = Command::QueueDelete { name, force, by };
    let command = permanence.apply(&app, deletion, &request.bounds);
    match app.ask(request.caller.command(command)).await? {
        Reply::Deleted { messages } => Ok(Json(Removed {
            name: resolved,
            messages,
            kept: false,
        })),
        other => Err(refusal(other)),
    }
}

/// Reads `force` and the audit record, which the broker requires if in-doubt branches have work in
/// the queue.
pub(crate) fn forced(
    ApiRequest { caller, query, .. }: &ApiRequest,
) -> Result<(bool, Option<By>), Problem> {
    query.allow(&["force", "reason", "who"])?;
    let [reason, who] = ["reason", "who"].map(|key| query.get(key).cloned());
    let DecisionArguments { reason, who } = audit_record(DecisionArguments { reason, who })?;
    Ok((
        query.flag("force")?,
        reason.map(|reason| By {
            who: caller.who(who),
            reason,
        }),
    ))
}
