//! Export and import of messages as JSON Lines (`docs/reference/message-json.md`).

#[cfg(test)]
use super::QueuePath;
use super::filter::{Conditions, Filter};
use super::retention::export::RetainedExport;
use super::{MAX_MESSAGE_BYTES, QueueHandle, invalid_message, json, open, page_start};
use crate::api::Shared;
use crate::erased::blocking;
use crate::json_size;
use crate::operations::{self, Progress, Started, Wait};
use crate::problem::Problem;
use crate::request::ApiRequest;
use crate::upload;
use axum::body::Body;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use futures_util::stream::{self, StreamExt};
use packhorse_access::Right;
use packhorse_api::messages::ExportError;
#[cfg(test)]
use packhorse_api::operations::Operation;
use packhorse_api::operations::OperationKind;
use packhorse_api::{field, to_json};
use packhorse_broker::{MessageCommand, MessageReport, NewMessage, Scan};
use serde_json::Value;
use std::convert::Infallible;
use std::sync::Arc;
use tokio::sync::OwnedSemaphorePermit;

/// Maximum size of a message that an export contains.
pub const MAX_EXPORT_BYTES: u64 = MAX_MESSAGE_BYTES;
/// Maximum size of one import request. It fits the largest message that an export contains.
pub const MAX_IMPORT_BYTES: usize = 96 << 20;
/// Maximum lines of one import request. A message takes far more memory than the shortest line.
const MAX_IMPORT_LINES: usize = 750_000;
/// One command inserts at most this many messages, and ends with the one that reaches this size.
const BATCH_MESSAGES: usize = 1024;
const BATCH_BYTES: u64 = 1 << 20;

/// Parses line `number` of an import. A blank line has no message.
///
/// # Errors
/// The number of the line and what is wrong with it.
pub fn parse_message_line(number: u64, line: &[u8]) -> Result<Option<NewMessage>, String> {
    // Any line may have a byte order mark, because files can be concatenated.
    let (text, is_malformed) = encoding_rs::UTF_8.decode_with_bom_removal(line);
    if is_malformed {
        return Err(format!("line {number}: must be UTF-8, got invalid bytes"));
    }

    let line = text.as_bytes().trim_ascii_end();
    if line.is_empty() {
        return Ok(None);
    }

    let parsed = match json_size::parse(line, json_size::DOCUMENT_BYTES) {
        Ok(Value::Object(object)) => match object.get(field!(ExportError.export_error)) {
            Some(error) => Err(format!("the export is incomplete: {error}")),
            None => json::parse(object),
        },
        Ok(_) => Err(r#"must be a JSON object, such as {"body": "text"}"#.into()),
        Err(error) => Err(format!(
            "must be one JSON object in UTF-8: {}",
            error.to_string().replace(" line 1 ", " ")
        )),
    };
    parsed
        .map(Some)
        .map_err(|problem| format!("line {number}: {problem}"))
}

/// Export messages as JSON Lines
///
/// The messages stay in the queue. If any cannot be exported, the last line is `{"export_error": "…"}`.
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/queues/{name}/messages/export",
    params(
        QueuePath, Conditions,
        ("limit" = Option<u64>, Query, description = "Maximum number of messages; all by default"),
        ("after" = Option<String>, Query, description = "Start after this sequence number"),
        ("retained" = Option<bool>, Query, description = "Export the retained messages instead, by default of all nodes. `state`, `reason` and `origin` do not apply"),
        ("since" = Option<String>, Query, description = "With `retained`: only messages that left the queue at this time or later"),
        ("until" = Option<String>, Query, description = "With `retained`: only messages that left the queue at this time or earlier"),
        ("outcome" = Option<String>, Query, description = "With `retained`: comma-separated outcomes, such as `acknowledged`"),
    ),
    responses((status = 200, body = String, content_type = "application/x-ndjson", description = "One message per line"))
))]
pub(crate) async fn export(app: Shared, mut request: ApiRequest) -> Result<Response, Problem> {
    let is_retained = request.query.split_off("retained").flag("retained")?;
    let queue = open(app, &request)?;
    let source = if is_retained {
        Source::Retained(RetainedExport::begin(&queue, &request.query).await?)
    } else {
        let (mut scan, filter) =
            Conditions::from_query(&request.query, &["limit", "after"])?.parse()?;
        scan.from = page_start(&request.query)?;
        scan.content_bytes = MAX_MESSAGE_BYTES;
        Source::Queued { scan, filter }
    };

    let remaining = request.query.whole_number("limit")?.unwrap_or(u64::MAX);
    let permits = Arc::clone(&queue.app.node.deep_scans);
    let mut export = Export {
        _permit: permits.acquire_owned().await.ok(),
        queue,
        source,
        remaining,
        omitted: None,
    };

    // The first slice is read before the response begins, so that a refusal gets its own status.
    let first = export.next_lines().await?;
    let rest = stream::unfold(export, |mut export| async move {
        if export.remaining == 0 {
            return None;
        }
        let lines = export.next_lines().await.unwrap_or_else(|problem| {
            export.remaining = 0;
            error_line(&problem.detail)
        });
        Some((lines, export))
    });

    let body = Body::from_stream(stream::iter([first]).chain(rest).map(Ok::<_, Infallible>));
    Ok(([(header::CONTENT_TYPE, "application/x-ndjson")], body).into_response())
}

struct Export {
    queue: QueueHandle,
    source: Source,
    /// How many more messages to export. It is 0 once the export has ended.
    remaining: u64,
    omitted: Option<Omitted>,
    _permit: Option<OwnedSemaphorePermit>,
}

/// The messages to export.
enum Source {
    Queued { scan: Scan, filter: Filter },
    Retained(RetainedExport),
}

/// One selected message.
pub(super) struct Line {
    pub(super) sequence: String,
    /// `None` if the message cannot be exported.
    pub(super) object: Option<Value>,
}

impl Line {
    pub(super) fn of(message: &MessageReport) -> Line {
        Line {
            sequence: message.sequence.to_string(),
            object: json::export(&message.stored(), message.sequence, message.due_in_ms),
        }
    }
}

/// The messages that could not be exported.
struct Omitted {
    first: String,
    count: u64,
}

impl Export {
    /// Returns the selected messages of the next slice, and whether that is the last.
    async fn read(&mut self) -> Result<(Vec<Line>, bool), Problem> {
        match &mut self.source {
            Source::Queued { scan, filter } => {
                let slice = self.queue.advance(scan).await?;

                // Nobody can tell whether an unreadable message matches, so it counts as left out.
                let selected = slice
                    .messages
                    .iter()
                    .filter(|message| message.content.is_none() || filter.matches(message));
                Ok((selected.map(Line::of).collect(), slice.next.is_none()))
            }
            Source::Retained(retained) => {
                let lines = retained.read(&self.queue).await?;
                Ok((lines, retained.is_exhausted()))
            }
        }
    }

    async fn next_lines(&mut self) -> Result<String, Problem> {
        let (selected, is_last) = self.read().await?;
        let mut lines = String::new();
        for Line { sequence, object } in selected.into_iter().take(self.remaining as usize) {
            self.remaining -= 1;
            match object {
                Some(object) => lines.extend([&object.to_string(), "\n"]),
                None => {
                    let first = sequence;
                    let omitted = self.omitted.get_or_insert(Omitted { first, count: 0 });
                    omitted.count += 1;
                }
            }
        }

        if is_last {
            self.remaining = 0;
        }
        if self.remaining == 0
            && let Some(Omitted { first, count }) = self.omitted.take()
        {
            let (subject, pronoun) = if count == 1 {
                ("message was", "it is")
            } else {
                ("messages were", "they are")
            };
            lines += &error_line(&format!(
                "{count} {subject} left out, first sequence {first}: {pronoun} damaged, held by \
                 an in-doubt branch, or larger than {MAX_MESSAGE_BYTES} bytes"
            ));
        }
        Ok(lines)
    }
}

pub(crate) fn error_line(detail: &str) -> String {
    to_json(&ExportError {
        export_error: detail.into(),
    })
    .to_string()
        + "\n"
}

#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
struct ImportQuery {
    /// For a file that is sent in several requests: when the first began, in milliseconds since 1970. A last-value queue then treats them as one import.
    began: Option<u64>,
}

/// Import messages from JSON Lines
///
/// Checks every line before it changes anything. Creates the queue if a producer would, and bypasses duplicate
/// detection. The body may have 96 MiB.
#[cfg_attr(test, utoipa::path(
    post, path = "/api/v1/queues/{name}/messages/import",
    params(QueuePath, ImportQuery, Wait),
    request_body(content = String, content_type = "application/x-ndjson"),
    responses(
        (status = 200, body = Operation, description = "The operation has ended; see `state`"),
        (status = 202, body = Operation, description = "The operation continues"),
    )
))]
pub(crate) async fn import(app: Shared, mut request: ApiRequest, body: Body) -> Started {
    let mut queue = open(app, &request)?;
    let wait = Wait::take(&mut request.query)?;
    request.query.allow(&["began"])?;
    let query = ImportQuery {
        began: request.query.whole_number("began")?,
    };

    // The broker checks this too, but only after the body has been read and parsed.
    crate::api::ready(&queue.app)?;
    queue.name = crate::queues::resolve(&queue.app, &queue.name).await?;
    queue
        .app
        .node
        .access()
        .authorize_literal(&queue.user, Right::Send, &queue.name)?;

    let (bytes, permit) = upload::read(&queue.app, body, MAX_IMPORT_BYTES).await?;
    let parsing = blocking(move || {
        let count = bytes
            .split(|byte| *byte == b'\n')
            .filter(|line| !line.trim_ascii().is_empty())
            .count();
        if count > MAX_IMPORT_LINES {
            return Err(format!(
                "a request must have at most {MAX_IMPORT_LINES} messages, got {count}"
            ));
        }

        let lines = (1..).zip(bytes.split(|byte| *byte == b'\n'));
        let messages =
            lines.filter_map(|(number, line)| parse_message_line(number, line).transpose());
        messages
            .collect::<Result<Vec<_>, _>>()
            .map(|messages| (messages, permit))
    });
    let parsed = parsing.await.ok_or_else(Problem::unexpected_reply)?;
    let (mut messages, permit) =
        parsed.map_err(|problem| invalid_message(format!("{problem}; nothing was imported")))?;

    for (number, message) in (1..).zip(&messages) {
        let advice = |error| {
            format!(
                "message {number}: {error}; only an administrator can import that; nothing was \
                 imported"
            )
        };
        queue.check_kept_user_id(message, advice)?;
    }

    let host = request.caller.host();
    let began_ms = match query.began {
        Some(began_ms) => i64::try_from(began_ms).unwrap_or(i64::MAX),
        None => crate::node::wall_ms(),
    };
    for message in &mut messages {
        message.peer = Some(host.clone());
        message.imported_ms = Some(began_ms);
    }

    let progress = Progress::begin(&queue, OperationKind::Import, None, messages.len() as u64)?;
    let reported = progress.clone();
    let work = async move {
        let _permit = permit;
        insert_all(&queue, messages, &progress).await
    };
    operations::run(reported, wait, Box::pin(work)).await
}

async fn insert_all(
    queue: &QueueHandle,
    messages: Vec<NewMessage>,
    progress: &Progress,
) -> Result<(), Problem> {
    let mut messages = messages.into_iter();
    loop {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while batch.len() < BATCH_MESSAGES
            && bytes < BATCH_BYTES
            && let Some(message) = messages.next()
        {
            bytes += message.length();
            batch.push(message);
        }

        let changed = queue.change(MessageCommand::Insert(batch)).await?;
        progress.update(|operation| {
            operation.messages += changed.messages;
            operation.scanned += changed.messages;
        });

        if let Some(problem) = changed.stopped {
            return Err(problem);
        }
        if messages.len() == 0 || !progress.may_continue() {
            return Ok(());
        }
    }
}
