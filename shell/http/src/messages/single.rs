//! Showing, deleting and retrying one message.

use super::bulk::{advise_on_missing_origin, is_deletable};
use super::filter::state_name;
use super::sections::{self, SECTIONS};
use super::{MAX_MESSAGE_BYTES, PREFIX_BYTES, QueueHandle, invalid_message, json};
use crate::api::{Answer, Shared};
use crate::clients::Links;
use crate::permanence::Permanence;
use crate::problem::Problem;
use crate::request::ApiRequest;
use crate::upload;
use axum::Json;
use axum::body::{Body, Bytes};
use axum::extract::State;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use packhorse_api::impact::DRY_RUN;
#[cfg(test)]
use packhorse_api::messages::MessageFields;
use packhorse_api::messages::{DeletedMessage, Enqueued, Message};
use packhorse_broker::{MessageReport, MessageState, Removal, Scan};
use packhorse_content::amqp091::mark_retried;
use packhorse_model::{QueueId, Sequence};
use tokio::sync::OwnedSemaphorePermit;

#[cfg(test)]
#[derive(utoipa::IntoParams)]
#[into_params(parameter_in = Path)]
#[expect(dead_code, reason = "describes the path that `Subject::new` reads")]
pub(super) struct MessagePath {
    /// Name or address of the queue, percent-encoded.
    name: String,
    /// The sequence number, or a message id. Write `id=42` for a message id that is a number.
    sequence: String,
}

/// The message that a path names.
#[derive(Clone)]
pub(super) struct Subject {
    pub(super) queue: QueueHandle,
    pub(super) sequence: Option<Sequence>,
    pub(super) id: String,
    /// See [`Scan::finds_dead_letters`].
    finds_dead_letters: bool,
}

type Found = (QueueId, MessageReport);

impl Subject {
    pub(super) fn new(State(app): Shared, request: &ApiRequest) -> Result<Subject, Problem> {
        request.query.allow(&[])?;
        let [name, sequence] = request.names()?;
        let id = sequence.strip_prefix("id=").unwrap_or(&sequence).into();
        Ok(Subject {
            queue: QueueHandle::for_request(app, request, name),
            sequence: sequence.parse().ok(),
            finds_dead_letters: false,
            id,
        })
    }

    /// Looks the message up, with up to `content_bytes` of its content if it is named by its
    /// sequence number.
    pub(super) async fn find(&self, content_bytes: u64) -> Result<Option<Found>, Problem> {
        let Some(sequence) = self.sequence else {
            return self.find_id(&self.queue, Scan::default()).await;
        };
        let scan = Scan {
            from: sequence,
            below: sequence.saturating_add(1),
            states: MessageState::ALL.into(),
            content_bytes,
            finds_dead_letters: self.finds_dead_letters,
            ..Scan::default()
        };
        self.queue.find(scan, |_| true).await
    }

    pub(super) async fn find_id(
        &self,
        queue: &QueueHandle,
        mut scan: Scan,
    ) -> Result<Option<Found>, Problem> {
        scan.content_bytes = PREFIX_BYTES;
        queue
            .find(scan, |message| json::has_id(&message.stored(), &self.id))
            .await
    }

    async fn require(&self, content_bytes: u64) -> Result<Found, Problem> {
        self.find(content_bytes)
            .await?
            .ok_or_else(|| self.not_found())
    }

    pub(super) fn not_found(&self) -> Problem {
        let detail = format!(
            "queue \"{}\" has no message {}: it was consumed, moved or deleted, is in an \
             undecided transaction, or never arrived",
            self.queue.name, self.id
        );
        Problem::not_found("message-not-found", detail)
    }

    async fn remove(&self, (queue, message): &Found, removal: Removal) -> Result<u64, Problem> {
        let sequences = vec![message.sequence];
        let changed = self.queue.remove(*queue, sequences, removal).await?;
        if let Some(problem) = changed.stopped {
            return Err(problem);
        }
        if changed.messages > 0 {
            return Ok(changed.messages);
        }

        let (_, current) = self.require(0).await?;
        Err(self.in_use(&current))
    }

    /// Fails as the deletion of the message would, and changes nothing.
    async fn check_deletion(&self, (queue, message): &Found) -> Result<(), Problem> {
        // A removal of no messages checks the rights.
        self.queue
            .remove(*queue, Vec::new(), Removal::Delete)
            .await?;
        if is_deletable(message) {
            Ok(())
        } else {
            Err(self.in_use(message))
        }
    }

    fn in_use(&self, message: &MessageReport) -> Problem {
        let state = state_name(message.state);
        let detail = format!(
            "message {} is {state} and cannot be taken now; `packhorse message explain` says why",
            self.id
        );
        Problem::conflict("message-in-use", detail)
    }
}

/// Get a message with its body
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/queues/{name}/messages/{sequence}",
    params(
        MessagePath,
        ("amqp_sections" = Option<bool>, Query, description = "Adds a field of this name, with the AMQP 1.0 sections before the body in base64"),
    ),
    responses((status = 200, body = Message, description = "The message, which stays as it is"))
))]
pub(crate) async fn get_message(app: Shared, mut request: ApiRequest) -> Answer<Message> {
    let wants_sections = request.query.split_off(SECTIONS).flag(SECTIONS)?;
    let subject = Subject::new(app, &request)?;
    let (_, message) = subject.require(PREFIX_BYTES).await?;
    let holder = Vec::from_iter(message.holder.map(|holder| holder.link));
    let links = Links::fetch(&subject.queue.app, &subject.queue.user, holder).await?;

    let mut shown = super::shapes::whole(&message, &links);
    if wants_sections {
        shown
            .fields
            .insert(SECTIONS.into(), sections::show(&message.stored()).into());
    }
    Ok(Json(shown))
}

/// Download the body of a message
///
/// Text and binary data come as they are, and other values as JSON. The message must be on this node, and may have 64 MiB.
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/queues/{name}/messages/{sequence}/body",
    params(MessagePath),
    responses((status = 200, body = String, content_type = "application/octet-stream", description = "The body"))
))]
pub(crate) async fn get_body(app: Shared, request: ApiRequest) -> Result<Response, Problem> {
    let mut subject = Subject::new(app, &request)?;
    let (
        _,
        MessageReport {
            sequence, bytes, ..
        },
    ) = subject.require(0).await?;

    if bytes > MAX_MESSAGE_BYTES {
        let detail = format!(
            "the message has {bytes} bytes; the limit for a download is {MAX_MESSAGE_BYTES}"
        );
        return Err(Problem::bad("message-too-large", detail));
    }

    subject.sequence = Some(sequence);
    let permits = subject.queue.app.node.deep_scans.clone();
    let permit = permits.acquire_owned().await;
    let (_, message) = subject.require(MAX_MESSAGE_BYTES).await?;
    let stored = message.stored();
    let readable = stored.as_amqp10();
    if !readable.is_complete() {
        let detail = format!("message {} cannot be read whole", subject.id);
        return Err(Problem::conflict("message-unreadable", detail));
    }

    // The permit lasts as long as the copy, however slowly that is read.
    let body = Bytes::from_owner(Download {
        body: json::body(&readable),
        _permit: permit.ok(),
    });
    Ok(([(header::X_CONTENT_TYPE_OPTIONS, "nosniff")], body).into_response())
}

struct Download {
    body: Vec<u8>,
    _permit: Option<OwnedSemaphorePermit>,
}

impl AsRef<[u8]> for Download {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}

/// Delete a message
///
/// Fails with 409 while a consumer, a transaction or another broker has the message.
#[cfg_attr(test, utoipa::path(
    delete, path = "/api/v1/queues/{name}/messages/{sequence}",
    params(
        MessagePath,
        Permanence,
        ("dry_run" = Option<bool>, Query, description = "Only check that the message can be deleted"),
    ),
    responses((status = 200, body = DeletedMessage, description = "The deletion is durable"))
))]
pub(crate) async fn delete_message(app: Shared, mut request: ApiRequest) -> Answer<DeletedMessage> {
    let permanence = Permanence::take(&mut request.query)?;
    let dry_run = request.query.split_off(DRY_RUN).flag(DRY_RUN)?;
    let mut subject = Subject::new(app, &request)?;
    subject.queue.permanence = permanence;

    let found = subject.require(0).await?;
    let messages = if dry_run {
        subject.check_deletion(&found).await?;
        1
    } else {
        subject.remove(&found, Removal::Delete).await?
    };
    Ok(Json(DeletedMessage {
        name: subject.queue.name,
        messages,
        dry_run,
    }))
}

/// Retry a dead letter, optionally edited
///
/// Each field of the request replaces that of the message, and null removes it. The edit and the move are one atomic
/// change.
#[cfg_attr(test, utoipa::path(
    post, path = "/api/v1/queues/{name}/messages/{sequence}/retry",
    params(MessagePath),
    request_body = MessageFields,
    responses((status = 200, body = Enqueued, description = "The message is back in the queue that it came from"))
))]
pub(crate) async fn retry_message(
    app: Shared,
    request: ApiRequest,
    body: Body,
) -> Answer<Enqueued> {
    let mut subject = Subject::new(app, &request)?;
    subject.finds_dead_letters = true;
    let changes = upload::object(&subject.queue.app, body).await?;
    let found = subject
        .require(if changes.is_empty() { 0 } else { PREFIX_BYTES })
        .await?;
    let (_, message) = &found;
    let Some(to) = message.retry_target().map(str::to_owned) else {
        if message.dead_letter().is_some() {
            return Err(Problem::conflict(
                "not-a-dead-letter",
                super::bulk::CLAIMED_ORIGIN,
            ));
        }
        let detail = format!(
            "message {} is not a dead letter, so it has no queue to return to; move it instead",
            subject.id
        );
        return Err(Problem::conflict("not-a-dead-letter", detail));
    };

    if !changes.is_empty() && message.bytes > PREFIX_BYTES {
        let detail = format!(
            "the message has {} bytes; the limit for editing is {PREFIX_BYTES}",
            message.bytes
        );
        return Err(Problem::bad("message-too-large", detail));
    }

    let audit = format!(
        "to {to}, edited: [{}]",
        Vec::from_iter(changes.keys().cloned()).join(", ")
    );
    let edited = if changes.is_empty() {
        None
    } else {
        let mut original = message.clone();
        if original.routed_letter.is_some() {
            mark_retried(&mut original.overlay);
        }
        let edited = json::edit(&original.stored(), changes).map_err(invalid_message)?;
        Some(Box::new(edited))
    };
    if let Some(edited) = &edited {
        let advice = |error| {
            format!(
                "{error}; to edit another user's message, remove the id with `--set user_id=` or \
                 \"user_id\": null"
            )
        };
        subject.queue.check_kept_user_id(edited, advice)?;
    }

    request.caller.record_change(audit);
    let removal = Removal::Retry {
        to: to.clone(),
        edited,
    };
    let retried = subject.remove(&found, removal).await;
    let messages = retried.map_err(|problem| advise_on_missing_origin(problem, &to))?;
    Ok(Json(Enqueued { name: to, messages }))
}
