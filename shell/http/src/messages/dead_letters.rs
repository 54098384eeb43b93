//! Dead letters by queue, reason and origin.

#[cfg(test)]
use super::QueuePath;
use super::{PAGE_TIME, open, page_start};
use crate::api::{Answer, App, Shared, refusal};
use crate::problem::Problem;
use crate::request::ApiRequest;
use axum::Json;
use axum::extract::State;
use packhorse_access::Principal;
use packhorse_api::messages::{DeadLetterGroup, DeadLetterGroups, DeadLetterQueues};
use packhorse_broker::{Command, Reply, Scan};
use packhorse_model::{SortedMap, sort_by_key};
use std::cmp::Reverse;
use std::time::Instant;

/// A page ends once it has this many groups.
const PAGE_GROUPS: usize = 10_000;

/// List the dead-letter and expiry queues that have messages
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/dead-letters",
    responses((status = 200, body = DeadLetterQueues, description = "Their names, in order"))
))]
pub(crate) async fn list_dead_letter_queues(
    State(app): Shared,
    request: ApiRequest,
) -> Answer<DeadLetterQueues> {
    Ok(Json(DeadLetterQueues {
        queues: queues(&app, request.caller.principal()).await?,
    }))
}

/// Returns the names of the dead-letter queues that the user may browse.
pub(super) async fn queues(app: &App, user: &Principal) -> Result<Vec<String>, Problem> {
    let mut names = Vec::new();
    let command = Command::As {
        user: user.clone(),
        command: Box::new(Command::DeadLetterQueues),
    };

    for reply in app.ask_each(command).await? {
        let Reply::Queues(page) = reply else {
            return Err(refusal(reply));
        };
        names.extend(page.queues.into_iter().map(|queue| queue.name));
    }

    names.sort_unstable();
    Ok(names)
}

/// Count the dead letters in a queue by reason and origin
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/queues/{name}/dead-letters",
    params(QueuePath, ("after" = Option<String>, Query, description = "The `next` value of the previous page")),
    responses((status = 200, body = DeadLetterGroups, description = "The groups"))
))]
pub(crate) async fn count_dead_letters(
    app: Shared,
    request: ApiRequest,
) -> Answer<DeadLetterGroups> {
    request.query.allow(&["after"])?;
    let queue = open(app, &request)?;
    let started = Instant::now();
    let mut scan = Scan {
        from: page_start(&request.query)?,
        finds_dead_letters: true,
        ..Scan::default()
    };
    let mut groups = SortedMap::new();

    let next = loop {
        let slice = queue.advance(&mut scan).await?;
        for message in slice.messages {
            let Some(letter) = message.dead_letter() else {
                continue;
            };

            let group = groups
                .entry((letter.reason, letter.address.clone()))
                .or_insert_with(|| DeadLetterGroup {
                    reason: letter.reason.as_str().into(),
                    origin: letter.address.to_string(),
                    messages: 0,
                    oldest_age_ms: 0,
                    detail: letter.detail.clone(),
                });
            group.messages += 1;
            group.oldest_age_ms = group
                .oldest_age_ms
                .max(message.now_ms.saturating_sub(message.head.arrived_ms));
        }
        if slice.next.is_none() || groups.len() >= PAGE_GROUPS || started.elapsed() >= PAGE_TIME {
            break slice.next.map(|next| (next - 1).to_string());
        }
    };

    let mut groups = Vec::from_iter(groups.into_values());
    sort_by_key(&mut groups, |group| Reverse(group.messages));
    Ok(Json(DeadLetterGroups { groups, next }))
}
