//! `/api/v1/queues/{name}/messages`: browsing and sending, and what the submodules share.

pub(crate) mod bulk;
pub(crate) mod dead_letters;
pub(crate) mod explain;
mod filter;
mod handle;
mod json;
pub(crate) mod pause;
mod rates;
mod readable;
pub(crate) mod retention;
pub(crate) mod sections;
mod sentences;
mod shapes;
pub(crate) mod single;
pub(crate) mod transfer;
pub(crate) mod workers;

pub(crate) use handle::QueueHandle;
pub use json::{message_json, print, value_json};
pub use packhorse_content::amqp091::is_opaque_annotation;
pub use readable::message_date;
pub use transfer::{MAX_EXPORT_BYTES, MAX_IMPORT_BYTES, parse_message_line};

use crate::api::{Answer, Shared, StatusAnswer, refusal};
use crate::clients::Links;
use crate::problem::Problem;
use crate::request::{ApiRequest, Parameters};
use crate::upload;
use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::StatusCode;
use filter::Conditions;
#[cfg(test)]
use packhorse_api::messages::MessageFields;
use packhorse_api::messages::{Enqueued, MessageCount, MessagePage, Published};
use packhorse_broker::{Command, MessageCommand, Reply};
use packhorse_model::Sequence;
use std::time::{Duration, Instant};

/// How much of a large message is read to show it. This covers all that can precede a body.
const PREFIX_BYTES: u64 = 1 << 20;
/// The largest message that can be exported, and how much of a larger one is searched.
const MAX_MESSAGE_BYTES: u64 = 64 << 20;
/// Maximum exports and searches at a time, since each may hold a message of that size.
pub(crate) const DEEP_SCANS: usize = 8;
/// A page ends early when its scan has taken this long, or when its messages have this much
/// content.
const PAGE_TIME: Duration = Duration::from_secs(2);
const PAGE_BYTES: usize = 32 << 20;

#[cfg(test)]
#[derive(utoipa::IntoParams)]
#[into_params(parameter_in = Path)]
#[expect(dead_code, reason = "describes the path that `open` reads")]
struct QueuePath {
    /// Name or address of the queue, percent-encoded.
    name: String,
}

/// Returns the queue that a request names, for its caller.
fn open(State(app): Shared, request: &ApiRequest) -> Result<QueueHandle, Problem> {
    Ok(QueueHandle::for_request(app, request, request.name()?))
}

/// Returns the first sequence number of the page that a query asks for.
fn page_start(query: &Parameters) -> Result<Sequence, Problem> {
    Ok(query
        .whole_number("after")?
        .map_or(0, |after| after.saturating_add(1)))
}

/// Browse or search the messages of a queue
///
/// Lists messages in order of arrival and changes nothing.
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/queues/{name}/messages",
    params(
        QueuePath, Conditions,
        ("limit" = Option<u32>, Query, minimum = 1, maximum = 1000, description = "Page size; 100 by default"),
        ("after" = Option<String>, Query, description = "The `next` value of the previous page"),
    ),
    responses((status = 200, body = MessagePage, description = "One page of messages"))
))]
pub(crate) async fn browse(app: Shared, request: ApiRequest) -> Answer<MessagePage> {
    let queue = open(app, &request)?;
    let limit = request.query.limit()?;
    let started = Instant::now();
    let (mut scan, filter) =
        Conditions::from_query(&request.query, &["limit", "after"])?.parse()?;
    scan.from = page_start(&request.query)?;
    scan.content_bytes = scan.content_bytes.max(PREFIX_BYTES);

    let _permit = queue.admit(&scan).await;
    let mut messages = Vec::new();
    let mut bytes = 0;
    loop {
        let wanted = limit - messages.len();
        scan.limit = if filter.reads_content() {
            usize::MAX
        } else {
            wanted
        };

        let slice = queue.advance(&mut scan).await?;
        let mut matching = slice
            .messages
            .iter()
            .filter(|message| filter.matches(message));
        let found: Vec<_> = matching.by_ref().take(wanted).collect();
        let next = matching
            .next()
            .map(|message| message.sequence)
            .or(slice.next);

        let holders = found
            .iter()
            .filter_map(|message| Some(message.holder?.link))
            .collect();
        let links = Links::fetch(&queue.app, &queue.user, holders).await?;
        for message in found {
            bytes += message.content.as_ref().map_or(0, |content| content.len());
            messages.push(shapes::listed(message, &links));
        }

        let is_page_full = messages.len() == limit || bytes >= PAGE_BYTES;
        if next.is_none() || is_page_full || started.elapsed() >= PAGE_TIME {
            return Ok(Json(MessagePage {
                messages,
                next: next.map(|next| (next - 1).to_string()),
                detail: None,
            }));
        }
    }
}

/// Count the messages that match a filter
///
/// Stops after two seconds.
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/queues/{name}/count",
    params(QueuePath, Conditions),
    responses((status = 200, body = MessageCount, description = "The number of matches"))
))]
pub(crate) async fn count_matches(app: Shared, request: ApiRequest) -> Answer<MessageCount> {
    let queue = open(app, &request)?;
    let started = Instant::now();
    let mut messages = 0;
    let (mut scan, filter) = Conditions::from_query(&request.query, &[])?.parse()?;
    let _permit = queue.admit(&scan).await;

    loop {
        let slice = queue.advance(&mut scan).await?;
        messages += slice
            .messages
            .iter()
            .filter(|message| filter.matches(message))
            .count() as u64;
        if slice.next.is_none() || started.elapsed() >= PAGE_TIME {
            return Ok(Json(MessageCount {
                messages,
                partial: slice.next.is_some(),
            }));
        }
    }
}

/// Send a message to a queue
///
/// Creates the queue if a producer would. The message bypasses duplicate detection.
#[cfg_attr(test, utoipa::path(
    post, path = "/api/v1/queues/{name}/messages",
    params(QueuePath),
    request_body = MessageFields,
    responses((status = 201, body = Enqueued, description = "The message is stored"))
))]
pub(crate) async fn send(app: Shared, request: ApiRequest, body: Body) -> StatusAnswer<Enqueued> {
    let queue = open(app, &request)?;
    request.query.allow(&[])?;
    let mut message =
        json::parse(upload::object(&queue.app, body).await?).map_err(invalid_message)?;
    message.peer = Some(request.caller.host());

    // Unlike an import, a send must not carry another user's id, even from an administrator.
    let access = queue.app.node.access();
    access.check_user_id(&queue.user, message.user_id())?;

    let changed = queue.change(MessageCommand::Insert(vec![message])).await?;
    if let Some(problem) = changed.stopped {
        return Err(problem);
    }

    let enqueued = Enqueued {
        name: queue.name,
        messages: changed.messages,
    };
    Ok((StatusCode::CREATED, Json(enqueued)))
}

/// Publish a message to a queue, a topic or an exchange
///
/// Acts as a producer, so forwarding rules, duplicate detection and flow control apply. The message may have 1 MiB.
/// After a timeout, as at a full queue, the message may still be stored.
#[cfg_attr(test, utoipa::path(
    post, path = "/api/v1/addresses/{name}/messages",
    params(("name" = String, Path, description = "Such as `orders`, `topic://prices` or `/exchanges/events/KEY`, percent-encoded")),
    request_body = MessageFields,
    responses((status = 201, body = Published, description = "The message is confirmed"))
))]
pub(crate) async fn publish(
    State(app): Shared,
    request: ApiRequest,
    body: Body,
) -> StatusAnswer<Published> {
    let name = request.name()?;
    request.query.allow(&[])?;
    let mut message = json::parse(upload::object(&app, body).await?).map_err(invalid_message)?;
    message.peer = Some(request.caller.host());
    if message.deliveries > 0 || message.dead_letter.is_some() {
        return Err(invalid_message(
            "a published message cannot have delivery_count or dead_letter".into(),
        ));
    }

    let command = Box::new(Command::Publish {
        to: name.clone(),
        message: message.into(),
    });
    let command = Command::As {
        user: request.caller.principal().clone(),
        command,
    };
    match app.ask(command).await? {
        Reply::Messages(_) => Ok((StatusCode::CREATED, Json(Published { name, messages: 1 }))),
        other => Err(refusal(other)),
    }
}

fn invalid_message(detail: String) -> Problem {
    Problem::bad("invalid-message", detail)
}
