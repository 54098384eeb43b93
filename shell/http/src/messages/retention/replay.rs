//! Beginning replays and restores, and listing what can be restored.

use super::CLOCK_MARGIN_MS;
use super::selection::{RetainedConditions, invalid};
use crate::api::{Answer, Shared};
use crate::arguments::{Arguments, Body};
#[cfg(test)]
use crate::messages::QueuePath;
use crate::node::wall_ms;
use crate::operations::{Jobs, Started, Wait};
use crate::problem::Problem;
use crate::request::{ApiRequest, PAGE_MAX};
use axum::Json;
use axum::extract::State;
#[cfg(test)]
use packhorse_api::operations::Operation;
use packhorse_api::retention::{ReplayArguments, Restorable, RestorableList};
use packhorse_api::to_json;
use packhorse_broker::{ReplayCommand, ReplayReply, ReplayRequest};
use packhorse_model::{NAME_LIMIT_BYTES, sort_by};

impl Arguments for ReplayArguments {
    const RULES: &[(&str, &str)] = &[
        ("since", "a duration or a time, as a string"),
        ("until", "a duration or a time, as a string"),
        ("selector", "a string"),
        ("outcome", "a string"),
        ("dry_run", "true or false"),
        ("to", "the name of a queue"),
        ("removal", "a string"),
        ("deleted", "true or false"),
    ];
}

/// Replay retained messages
///
/// Copies them from all nodes to the end of the target, in their original order. The operation continues after a restart.
#[cfg_attr(test, utoipa::path(
    post,
    path = "/api/v1/queues/{name}/replay",
    params(QueuePath, Wait),
    request_body = ReplayArguments,
    responses(
        (status = 200, body = Operation, description = "The operation has ended; see `state`"),
        (status = 202, body = Operation, description = "The operation continues"),
    )
))]
pub(crate) async fn replay(State(app): Shared, request: ApiRequest, body: Body) -> Started {
    let wait = Wait::parse(&request.query)?;
    let replay = parse(&request, body)?;
    if replay.removal.is_some() {
        return Err(invalid("removal is for a restore, not for a replay"));
    }

    Jobs::new(&app, &request.caller)
        .start(&request.name()?, ReplayCommand::Replay(replay), wait)
        .await
}

/// Restore what an operator has purged or deleted
///
/// A deleted queue returns with its settings and bindings. Acts on all nodes by default.
#[cfg_attr(test, utoipa::path(
    post,
    path = "/api/v1/queues/{name}/restore",
    params(QueuePath, Wait),
    request_body = ReplayArguments,
    responses(
        (status = 200, body = Operation, description = "The operation has ended; see `state`"),
        (status = 202, body = Operation, description = "The operation continues"),
    )
))]
pub(crate) async fn restore(State(app): Shared, request: ApiRequest, body: Body) -> Started {
    let wait = Wait::parse(&request.query)?;
    let restore = parse(&request, body)?;
    if restore.is_from_deleted {
        return Err(invalid("deleted is for a replay, not for a restore"));
    }

    let command = ReplayCommand::Restore(restore);
    Jobs::new(&app, &request.caller)
        .start(&request.name()?, command, wait)
        .await
}

fn parse(request: &ApiRequest, body: Body) -> Result<Box<ReplayRequest>, Problem> {
    let arguments = ReplayArguments::parse(body)?;
    request
        .caller
        .record_change(format!("{:.1000}", to_json(&arguments).to_string()));

    let conditions = RetainedConditions {
        since: arguments.since,
        until: arguments.until,
        outcome: arguments.outcome,
        selector: arguments.selector.clone(),
        search: None,
    };
    let selection = conditions.parse()?;

    let mut replay = Box::<ReplayRequest>::default();
    replay.since_ms = selection.range.since_ms.map(i64::cast_unsigned);
    replay.until_ms = selection.range.until_ms.map(i64::cast_unsigned);
    replay.outcomes = selection.outcomes.into_iter().map(Into::into).collect();
    replay.selector = arguments.selector;
    replay.to = arguments.to;
    replay.is_from_deleted = arguments.deleted == Some(true);
    replay.is_dry_run = arguments.dry_run == Some(true);
    if let Some(text) = arguments.removal {
        let unknown = |_| {
            invalid(format!(
                "removal {text:?}: must be one that `packhorse queue restorable` lists"
            ))
        };
        replay.removal = Some(text.parse().map_err(unknown)?);
    }
    Ok(replay)
}

/// List what can be restored
#[cfg_attr(test, utoipa::path(
    get,
    path = "/api/v1/restorable",
    params(("queue" = Option<String>, Query, description = "Only for the queue of this name")),
    responses((status = 200, body = RestorableList, description = "Deleted queues, and purged or deleted messages"))
))]
pub(crate) async fn list_restorable(
    State(app): Shared,
    request: ApiRequest,
) -> Answer<RestorableList> {
    request.query.allow(&["queue"])?;
    let name = request.query.get("queue").map_or("", String::as_str);
    let reply = Jobs::new(&app, &request.caller)
        .ask(name, ReplayCommand::Restorable)
        .await?;
    let ReplayReply::Restorable(mut reports) = reply else {
        return Err(Problem::unexpected_reply());
    };

    sort_by(&mut reports, |a, b| b.removed_ms.cmp(&a.removed_ms));
    let removals = reports.into_iter().take(PAGE_MAX).map(|report| Restorable {
        to: report.was_exclusive.then(|| suggest_target(&report.queue)),
        queue: report.queue,
        removal: report.removal.to_string(),
        deleted: report.removal != 0,
        messages: report.messages,
        removed_ms: report.removed_ms.cast_signed(),
        until_ms: report.until_ms.try_into().unwrap_or(i64::MAX),
        user: report.user,
    });
    Ok(Json(RestorableList {
        removals: removals.collect(),
        next_since_ms: wall_ms() - CLOCK_MARGIN_MS,
    }))
}

/// Names a queue for the messages of an exclusive one. The same prefix gives it the same virtual
/// host, and usually the same permissions.
fn suggest_target(queue: &str) -> String {
    const SUFFIX: &str = "-restored";
    let length = queue.floor_char_boundary(NAME_LIMIT_BYTES - SUFFIX.len());
    format!("{}{SUFFIX}", &queue[..length])
}
