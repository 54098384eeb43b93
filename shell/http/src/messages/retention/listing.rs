//! Browsing retained messages, and showing one of them.

use super::empty::Question;
use super::selection::{RetainedConditions, Selection};
use super::{ask, require_reports};
use crate::api::{Answer, Shared};
use crate::clients::Links;
#[cfg(test)]
use crate::messages::QueuePath;
use crate::messages::{PAGE_BYTES, PAGE_TIME, PREFIX_BYTES, QueueHandle, open, shapes};
use crate::problem::Problem;
use crate::request::{ApiRequest, invalid_parameter};
use axum::Json;
use axum::extract::State;
use packhorse_api::messages::{Message, MessagePage};
use packhorse_api::retention::Retained;
use packhorse_broker::{RetainedCommand, RetainedRange, RetainedReport, RetentionReport};
use packhorse_model::{REROUTING_QUEUE, Sequence};
use std::fmt;
use std::time::Instant;

/// One of the queues that have had a name. Each numbers its own messages.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Source {
    /// The deleted queue with this id.
    Deleted(u64),
    Existing,
}

impl Source {
    pub(super) fn of(queue: &RetentionReport) -> Source {
        if queue.is_deleted {
            Source::Deleted(queue.id.0)
        } else {
            Source::Existing
        }
    }
}

/// Names a retained message: `SEQUENCE`, or `QUEUE-SEQUENCE` in a deleted queue.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position {
    pub(super) source: Source,
    pub(super) sequence: Sequence,
}

impl Position {
    pub(super) fn new(queue: &RetentionReport, sequence: Sequence) -> Position {
        Position {
            source: Source::of(queue),
            sequence,
        }
    }

    pub(super) fn parse(name: &str, text: &str) -> Result<Position, Problem> {
        let number = |part: &str| {
            part.parse::<u64>()
                .map_err(|_| invalid_parameter(name, text, "the sequence of a retained message"))
        };
        let (source, sequence) = match text.split_once('-') {
            Some((queue, sequence)) => (Source::Deleted(number(queue)?), sequence),
            None => (Source::Existing, text),
        };
        Ok(Position {
            source,
            sequence: number(sequence)?,
        })
    }
}

/// Returns where a scan of one queue continues after a position, or `None` if that is past the queue.
pub(super) fn resume_at(after: Option<Position>, queue: &RetentionReport) -> Option<Sequence> {
    match after {
        Some(after) if after.source > Source::of(queue) => None,
        Some(after) if after.source == Source::of(queue) => Some(after.sequence.saturating_add(1)),
        _ => Some(0),
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.source {
            Source::Deleted(queue) => write!(f, "{queue}-{}", self.sequence),
            Source::Existing => write!(f, "{}", self.sequence),
        }
    }
}

/// Browse or search the messages that have left a queue
///
/// Lists retained messages in their original order, also those of a deleted queue.
#[cfg_attr(test, utoipa::path(
    get,
    path = "/api/v1/queues/{name}/retained/messages",
    params(
        QueuePath,
        RetainedConditions,
        ("limit" = Option<u32>, Query, minimum = 1, maximum = 1000, description = "Page size; 100 by default"),
        ("after" = Option<String>, Query, description = "The `next` value of the previous page"),
    ),
    responses((status = 200, body = MessagePage, description = "One page of messages, with their outcomes"))
))]
pub(crate) async fn browse_retained(app: Shared, request: ApiRequest) -> Answer<MessagePage> {
    let queue = open(app, &request)?;
    let limit = request.query.limit()?;
    let after = request
        .query
        .given("after")
        .map(|text| Position::parse("after", text))
        .transpose()?;
    let selection = RetainedConditions::from_query(&request.query)?.parse()?;
    let mut page = read_page(&queue, &selection, after, limit).await?;

    // The node that the client has asked explains for all of them.
    let is_empty = page.messages.is_empty() && page.next.is_none() && after.is_none();
    if is_empty && !request.is_forwarded {
        page.detail = Some(Question::new(&selection).explain(&queue).await);
    }
    Ok(Json(page))
}

async fn read_page(
    queue: &QueueHandle,
    selection: &Selection,
    after: Option<Position>,
    limit: usize,
) -> Result<MessagePage, Problem> {
    let _permit = queue.app.node.deep_scans.acquire().await;
    let page = |messages, next| MessagePage {
        messages,
        next,
        detail: None,
    };

    let started = Instant::now();
    let mut messages = Vec::new();
    let mut bytes = 0;
    for source in require_reports(queue).await? {
        let mut range = selection.range.clone();
        range.content_bytes = range.content_bytes.max(PREFIX_BYTES);
        range.from = match resume_at(after, &source) {
            Some(from) if !source.is_replaced => from,
            _ => continue,
        };

        loop {
            let slice = ask(queue, RetainedCommand::Scan(source.id, range.clone())).await?;
            for retained in slice
                .messages
                .iter()
                .filter(|retained| selection.matches(retained))
            {
                if messages.len() == limit || bytes >= PAGE_BYTES {
                    let next = messages.last().map(|last: &Message| last.sequence.clone());
                    return Ok(page(messages, next));
                }

                bytes += retained.message.bytes.min(PREFIX_BYTES) as usize;
                messages.push(listed(&source, retained));
            }

            let Some(next) = slice.next else { break };
            if started.elapsed() >= PAGE_TIME {
                let next = Some(Position::new(&source, next.saturating_sub(1)).to_string());
                return Ok(page(messages, next));
            }
            range.from = next;
        }
    }
    Ok(page(messages, None))
}

/// Get a retained message with its body
#[cfg_attr(test, utoipa::path(
    get,
    path = "/api/v1/queues/{name}/retained/messages/{sequence}",
    params(QueuePath, ("sequence" = String, Path, description = "As a list or a trace shows it")),
    responses((status = 200, body = Message, description = "The message and its outcome"))
))]
pub(crate) async fn get_retained(State(app): Shared, request: ApiRequest) -> Answer<Message> {
    request.query.allow(&[])?;
    let [name, sequence] = request.names()?;
    let queue = QueueHandle::new(app, &request.caller, name);

    let sources = require_reports(&queue).await?;
    let position = Position::parse("sequence", &sequence)?;
    if let Some(source) = sources
        .iter()
        .find(|source| Source::of(source) == position.source)
        && let Some(retained) = read(&queue, source, position.sequence).await?
    {
        let message = shapes::whole(&retained.message, &Links::default());
        return Ok(Json(with_outcome(message, source, &retained)));
    }

    let detail = format!("queue \"{}\" retains no message {sequence}", queue.name);
    Err(Problem::not_found("message-not-found", detail))
}

pub(super) async fn read(
    queue: &QueueHandle,
    source: &RetentionReport,
    sequence: Sequence,
) -> Result<Option<RetainedReport>, Problem> {
    let range = RetainedRange {
        from: sequence,
        limit: Some(1),
        content_bytes: PREFIX_BYTES,
        ..RetainedRange::default()
    };

    let mut slice = ask(queue, RetainedCommand::Scan(source.id, range)).await?;
    Ok(slice
        .messages
        .pop()
        .filter(|retained| retained.message.sequence == sequence))
}

pub(super) fn listed(source: &RetentionReport, retained: &RetainedReport) -> Message {
    with_outcome(
        shapes::listed(&retained.message, &Links::default()),
        source,
        retained,
    )
}

fn with_outcome(message: Message, source: &RetentionReport, retained: &RetainedReport) -> Message {
    Message {
        sequence: Position::new(source, retained.message.sequence).to_string(),
        state: retained.outcome.into(),
        retained: Some(outcome(retained)),
        ..message
    }
}

pub(super) fn outcome(retained: &RetainedReport) -> Retained {
    Retained {
        outcome: retained.outcome.into(),
        reason: retained.reason.map(Into::into),
        left_ms: retained.left_ms,
        user: retained.user.clone(),
        consumer: retained.consumer.clone(),
        // A dead-letter exchange is reached through an internal queue.
        target: retained
            .target
            .clone()
            .filter(|queue| queue != REROUTING_QUEUE),
        deliveries: retained.message.deliveries,
        restorable: retained.is_restorable,
    }
}
