//! Listing what can be restored.

use super::CLOCK_MARGIN_MS;
use crate::api::{Answer, Shared};
use crate::node::wall_ms;
use crate::operations::Jobs;
use crate::problem::Problem;
use crate::request::{ApiRequest, PAGE_MAX, invalid_parameter};
use axum::Json;
use axum::extract::State;
use packhorse_api::retention::{Restorable, RestorableList};
use packhorse_broker::{ReplayCommand, ReplayReply};
use packhorse_model::{NAME_LIMIT_BYTES, sort_by};

/// List what can be restored
#[cfg_attr(test, utoipa::path(
    get,
    path = "/api/v1/restorable",
    params(
        ("queue" = Option<String>, Query, description = "Only for the queue of this name"),
        ("limit" = Option<u32>, Query, minimum = 1, maximum = 1000, description = "Page size for each node; 1000 by default"),
        ("after" = Option<String>, Query, description = "The `next` value of the previous page"),
    ),
    responses((status = 200, body = RestorableList, description = "One page of deleted queues, and of purged or deleted messages"))
))]
pub(crate) async fn list_restorable(
    State(app): Shared,
    request: ApiRequest,
) -> Answer<RestorableList> {
    let query = &request.query;
    query.allow(&["queue", "limit", "after"])?;
    let limit = match query.get("limit") {
        Some(_) => query.limit()?,
        None => PAGE_MAX,
    };
    let after = query.given("after");
    if let Some(after) = after
        && !Restorable::is_page_key(after)
    {
        return Err(invalid_parameter(
            "after",
            after,
            "the `next` value of a page",
        ));
    }

    let name = query.get("queue").map_or("", String::as_str);
    let reply = Jobs::new(&app, &request.caller)
        .ask(name, ReplayCommand::Restorable)
        .await?;
    let ReplayReply::Restorable(reports) = reply else {
        return Err(Problem::unexpected_reply());
    };

    let removals = reports.into_iter().map(describe).collect();
    Ok(Json(page(removals, after, limit)))
}

fn page(mut removals: Vec<Restorable>, after: Option<&String>, limit: usize) -> RestorableList {
    if let Some(after) = after {
        removals.retain(|removal| removal.page_key() > *after);
    }

    // One name can have several purges. They share a key, so a page takes them all.
    let mut keys = Vec::from_iter(removals.iter().map(Restorable::page_key));
    keys.sort_unstable();
    keys.dedup();
    let next = (keys.len() > limit).then(|| keys.swap_remove(limit - 1));
    if let Some(next) = &next {
        removals.retain(|removal| removal.page_key() <= *next);
    }

    sort_by(&mut removals, |a, b| b.removed_ms.cmp(&a.removed_ms));
    RestorableList {
        removals,
        next,
        next_since_ms: wall_ms() - CLOCK_MARGIN_MS,
    }
}

fn describe(report: packhorse_broker::Restorable) -> Restorable {
    Restorable {
        to: report.was_exclusive.then(|| suggest_target(&report.queue)),
        queue: report.queue,
        removal: report.removal.to_string(),
        deleted: report.removal != 0,
        messages: report.messages,
        removed_ms: report.removed_ms.cast_signed(),
        until_ms: report.until_ms.try_into().unwrap_or(i64::MAX),
        user: report.user,
    }
}

/// Names a queue for the messages of an exclusive one. The same prefix gives it the same virtual
/// host, and usually the same permissions.
fn suggest_target(queue: &str) -> String {
    const SUFFIX: &str = "-restored";
    let length = queue.floor_char_boundary(NAME_LIMIT_BYTES - SUFFIX.len());
    format!("{}{SUFFIX}", &queue[..length])
}
