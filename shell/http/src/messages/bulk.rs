//! Moving, retrying and deleting many messages, one durable slice at a time.

#[cfg(test)]
use super::QueuePath;
use super::filter::{Conditions, Filter};
use super::handle::Changed;
use super::{QueueHandle, open};
use crate::api::Shared;
use crate::arguments::{Arguments, Body};
use crate::operations::{self, Progress, Started, Wait};
use crate::permanence::Permanence;
use crate::problem::Problem;
use crate::request::ApiRequest;
use axum::http::StatusCode;
use futures_util::future::join_all;
use packhorse_api::impact::DRY_RUN;
use packhorse_api::messages::{BulkArguments, SequenceNumber};
#[cfg(test)]
use packhorse_api::operations::Operation;
use packhorse_api::operations::OperationKind;
use packhorse_broker::{MessageReport, MessageState, Removal, Scan};
use packhorse_model::{QueueId, Sequence, SortedMap, SortedSet};

/// Maximum origins to which a retry returns messages at once. Their commands share flushes.
const CONCURRENT_ORIGINS: usize = 256;

const IN_USE: &str = "some messages were unacknowledged, in a transaction or otherwise not ready";
pub(super) const CLAIMED_ORIGIN: &str = "only the header x-death, which any sender can write, \
    names the origin; check it, and name the queue with `packhorse queue retry --to`";
const NO_ORIGIN: &str =
    "some messages are not dead letters, so they have no queue to return to; move them instead";

fn sequence(number: SequenceNumber) -> Result<Sequence, Problem> {
    match number {
        SequenceNumber::Number(number) => Ok(number),
        SequenceNumber::Text(text) => text
            .parse()
            .map_err(|_| invalid(format!("sequence {text:?}: must be a whole number"))),
    }
}

impl Arguments for BulkArguments {
    const RULES: &[(&str, &str)] = &[
        ("to", "the name of a queue"),
        ("state", "a string"),
        ("selector", "a string"),
        ("search", "a string"),
        ("reason", "a string"),
        ("origin", "the name of a queue"),
        ("sequences", "a list of sequence numbers"),
        ("limit", "a whole number"),
        ("all", "true or false"),
        ("dry_run", "true or false"),
    ];
}

fn invalid(detail: impl Into<String>) -> Problem {
    Problem::bad("invalid-argument", detail)
}

/// Move ready messages to the end of another queue
#[cfg_attr(test, utoipa::path(
    post, path = "/api/v1/queues/{name}/messages/move",
    params(QueuePath, Wait),
    request_body = BulkArguments,
    responses(
        (status = 200, body = Operation, description = "The operation has ended; see `state`"),
        (status = 202, body = Operation, description = "The operation continues"),
    )
))]
pub(crate) async fn move_messages(app: Shared, request: ApiRequest, body: Body) -> Started {
    start(OperationKind::Move, app, request, body).await
}

/// Return dead letters to the queues that they came from
#[cfg_attr(test, utoipa::path(
    post, path = "/api/v1/queues/{name}/messages/retry",
    params(QueuePath, Wait),
    request_body = BulkArguments,
    responses(
        (status = 200, body = Operation, description = "The operation has ended; see `state`"),
        (status = 202, body = Operation, description = "The operation continues"),
    )
))]
pub(crate) async fn retry_messages(app: Shared, request: ApiRequest, body: Body) -> Started {
    start(OperationKind::Retry, app, request, body).await
}

/// Delete selected messages
#[cfg_attr(test, utoipa::path(
    post, path = "/api/v1/queues/{name}/messages/delete",
    params(
        QueuePath,
        Wait,
        Permanence,
        ("dry_run" = Option<bool>, Query, description = "As the field of the body"),
    ),
    request_body = BulkArguments,
    responses(
        (status = 200, body = Operation, description = "The operation has ended; see `state`"),
        (status = 202, body = Operation, description = "The operation continues"),
    )
))]
pub(crate) async fn delete_messages(app: Shared, request: ApiRequest, body: Body) -> Started {
    start(OperationKind::Delete, app, request, body).await
}

async fn start(kind: OperationKind, app: Shared, mut request: ApiRequest, body: Body) -> Started {
    let mut queue = open(app, &request)?;
    let mut is_dry_run = false;
    if kind == OperationKind::Delete {
        queue.permanence = Permanence::take(&mut request.query)?;
        is_dry_run = request.query.split_off(DRY_RUN).flag(DRY_RUN)?;
    }
    let wait = Wait::parse(&request.query)?;
    let text = body
        .as_ref()
        .map(|bytes| format!("{:.1000}", String::from_utf8_lossy(bytes)))
        .unwrap_or_default();

    let mut arguments = BulkArguments::parse(body)?;
    if is_dry_run {
        arguments.dry_run = Some(true);
    }
    request.caller.record_change(text);
    let target = arguments.to.clone();
    let mut job = BulkOperation::new(&kind, arguments)?;

    // Empty commands check the queues and the rights before anything is changed.
    let mut probe = job.scan.clone();
    probe.limit = 0;

    let slice = queue.advance(&mut probe).await?;
    job.check_removal(&queue, slice.queue.id).await?;
    job.scan.below = probe.below;

    // A dry run reports the selected messages as its total.
    let total = if job.is_dry_run {
        0
    } else {
        slice.queue.counters.depth
    };
    let progress = Progress::begin(&queue, kind, target, total)?;
    progress.update(|operation| operation.dry_run = job.is_dry_run);

    let work = Box::pin(job.run(queue, slice.queue.id, progress.clone()));
    operations::run(progress, wait, work).await
}

/// A move, retry or deletion of the messages that a filter selects.
struct BulkOperation {
    scan: Scan,
    filter: Filter,
    /// `None` returns each message to its origin.
    removal: Option<Removal>,
    /// The job only counts what it would delete.
    is_dry_run: bool,
    /// How many more messages the request's limit allows.
    remaining: u64,
    /// Origins that have refused a message. They get no later ones, which would overtake it.
    refusals: SortedMap<String, Problem>,
}

impl BulkOperation {
    fn new(kind: &OperationKind, arguments: BulkArguments) -> Result<BulkOperation, Problem> {
        let BulkArguments {
            to,
            state,
            selector,
            search,
            reason,
            origin,
            sequences,
            limit,
            all,
            dry_run,
        } = arguments;

        let is_dry_run = dry_run == Some(true);
        if is_dry_run && *kind != OperationKind::Delete {
            return Err(invalid(
                "dry_run is for a deletion, not for a move or a retry",
            ));
        }

        let conditions = Conditions {
            state,
            selector,
            search,
            reason,
            origin,
        };

        // An unset shell variable must not select every message.
        if let Some((name, _)) = conditions
            .given()
            .find(|(_, value)| value.trim().is_empty())
        {
            return Err(invalid(format!(
                "{name} must not be empty; omit it to match all messages"
            )));
        }

        let is_explicit = all == Some(true)
            || limit.is_some()
            || sequences.is_some()
            || conditions.given().next().is_some();
        let removal = match (kind, to) {
            (OperationKind::Move, Some(to)) => Some(Removal::Move(to)),
            (OperationKind::Move, None) => {
                return Err(invalid("to is required: the queue to move to"));
            }
            (OperationKind::Retry, to) => to.map(|to| Removal::Retry { to, edited: None }),
            (_, Some(_)) => return Err(invalid("to is for a move or a retry, not for a deletion")),
            (_, None) if is_explicit => Some(Removal::Delete),
            (_, None) => {
                return Err(invalid(
                    "select the messages to delete, or set all to delete every message",
                ));
            }
        };

        let (mut scan, mut filter) = conditions.parse()?;
        scan.finds_dead_letters = removal.is_none();
        if let Some(sequences) = sequences {
            let sequences: SortedSet<_> = sequences
                .into_iter()
                .map(sequence)
                .collect::<Result<_, _>>()?;
            scan.from = sequences.first().copied().unwrap_or(0);
            scan.below = sequences
                .iter()
                .next_back()
                .map_or(0, |last| last.saturating_add(1));
            filter.sequences = Some(sequences);
        }

        Ok(BulkOperation {
            scan,
            filter,
            removal,
            is_dry_run,
            remaining: limit.unwrap_or(u64::MAX),
            refusals: SortedMap::new(),
        })
    }

    /// Runs the removal on no messages, which checks the rights and the destination.
    async fn check_removal(&self, queue: &QueueHandle, id: QueueId) -> Result<(), Problem> {
        let removal = self.removal.clone().unwrap_or(Removal::Delete);
        let Err(problem) = queue.remove(id, Vec::new(), removal).await else {
            return Ok(());
        };

        // A retry never creates a queue, because a deleted origin must stay deleted. An empty move
        // creates the destination that the request names.
        if let Some(Removal::Retry { to, .. }) = &self.removal
            && problem.status == StatusCode::NOT_FOUND
        {
            queue
                .remove(id, Vec::new(), Removal::Move(to.clone()))
                .await?;
            return Ok(());
        }
        Err(problem)
    }

    async fn run(
        mut self,
        queue: QueueHandle,
        id: QueueId,
        progress: Progress,
    ) -> Result<(), Problem> {
        let mut scanned = 0;
        while self.remaining > 0 && self.scan.from < self.scan.below && progress.may_continue() {
            let mut slice = queue.advance(&mut self.scan).await?;
            slice
                .messages
                .retain(|message| self.filter.matches(message));

            let mut rest = &slice.messages[..];
            while self.remaining > 0 && !rest.is_empty() {
                let batch_size = self.remaining.min(rest.len() as u64) as usize;
                let batch = &rest[..batch_size];
                rest = &rest[batch_size..];

                match self.removal.clone() {
                    _ if self.is_dry_run => self.count(batch, &progress),
                    Some(removal) => {
                        let sequences = batch.iter().map(|message| message.sequence).collect();
                        let result = queue.remove(id, sequences, removal).await;
                        self.record(batch.len(), result, &progress)?;
                    }
                    None => self.return_to_origins(&queue, id, batch, &progress).await?,
                }
            }

            scanned += slice.scanned;
            progress.update(|operation| operation.scanned = scanned);
        }

        match self.refusals.pop_first() {
            Some((_, problem)) => Err(problem),
            None => Ok(()),
        }
    }

    /// Counts the messages of a batch that a deletion would remove.
    fn count(&mut self, batch: &[MessageReport], progress: &Progress) {
        let deletable = batch.iter().filter(|message| is_deletable(message)).count() as u64;
        self.remaining -= deletable;
        progress.update(|operation| operation.total += deletable);
        progress.skip(batch.len() as u64 - deletable, IN_USE);
    }

    /// Counts the result of a command that was offered this many messages.
    fn record(
        &mut self,
        offered: usize,
        result: Result<Changed, Problem>,
        progress: &Progress,
    ) -> Result<(), Problem> {
        let offered = offered as u64;
        let (removed, stopped) = match result {
            Ok(changed) => (changed.messages, changed.stopped),
            Err(problem) => (0, Some(problem)),
        };

        self.remaining -= removed;
        progress.update(|operation| {
            operation.messages += removed;
            operation.scanned += offered;
        });
        progress.skip(
            offered - removed,
            stopped.as_ref().map_or(IN_USE, |problem| &problem.detail),
        );

        match stopped {
            Some(problem) => Err(problem),
            None => Ok(()),
        }
    }

    /// Returns each dead letter to the queue that it came from. An origin that is full, missing or
    /// forbidden does not stop the others.
    async fn return_to_origins(
        &mut self,
        queue: &QueueHandle,
        id: QueueId,
        batch: &[MessageReport],
        progress: &Progress,
    ) -> Result<(), Problem> {
        let by_origin = self.group_by_origin(batch, progress);

        // An origin gets one command per batch, and batches do not overlap, so its messages keep
        // their order.
        for group in Vec::from_iter(by_origin).chunks(CONCURRENT_ORIGINS) {
            let mut commands = Vec::new();
            for (origin, sequences) in group {
                let removal = Removal::Retry {
                    to: origin.clone(),
                    edited: None,
                };
                commands.push(queue.remove(id, sequences.clone(), removal));
            }

            let mut failure = None;
            for ((origin, sequences), result) in group.iter().zip(join_all(commands).await) {
                let result = result.map_err(|problem| advise_on_missing_origin(problem, origin));
                match self.record(sequences.len(), result, progress) {
                    Err(problem) if problem.status.is_client_error() => {
                        self.refusals.insert(origin.clone(), problem);
                    }
                    result => failure = failure.or(result.err()),
                }
            }

            if let Some(problem) = failure {
                return Err(problem);
            }
        }
        Ok(())
    }

    /// Returns the sequence numbers for each origin. Counts the messages that cannot return as
    /// skipped.
    fn group_by_origin(
        &self,
        batch: &[MessageReport],
        progress: &Progress,
    ) -> SortedMap<String, Vec<Sequence>> {
        let mut by_origin = SortedMap::<String, Vec<Sequence>>::new();
        for message in batch {
            let Some(origin) = message.retry_target() else {
                let is_claimed = message.dead_letter().is_some();
                progress.skip(
                    1,
                    if is_claimed {
                        CLAIMED_ORIGIN
                    } else {
                        NO_ORIGIN
                    },
                );
                continue;
            };

            if let Some(problem) = self.refusals.get(origin) {
                progress.skip(1, &problem.detail);
            } else {
                let sequences = by_origin.entry(origin.into()).or_default();
                sequences.push(message.sequence);
            }
        }
        by_origin
    }
}

/// Returns whether nobody holds a message, so that a deletion removes it.
pub(super) fn is_deletable(message: &MessageReport) -> bool {
    matches!(
        message.state,
        MessageState::Available | MessageState::Scheduled | MessageState::Damaged
    )
}

/// Adds the remedy to the error of a retry, if the error is that `origin` does not exist.
pub(super) fn advise_on_missing_origin(mut problem: Problem, origin: &str) -> Problem {
    if problem == Problem::from(packhorse_broker::queue_not_found(origin)) {
        problem.detail = format!(
            "there is no queue \"{origin}\" to return to; create it, or name another with \
             `packhorse queue retry --to`"
        );
    }
    problem
}
