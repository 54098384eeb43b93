//! Erasing retained messages, one durable slice at a time.

use super::selection::{RetainedConditions, Selection, invalid};
use super::{CLOCK_MARGIN_MS, ask, require_reports};
use crate::api::Shared;
use crate::arguments::{Arguments, Body};
#[cfg(test)]
use crate::messages::QueuePath;
use crate::messages::{QueueHandle, open};
use crate::node::wall_ms;
use crate::operations::{self, Progress, Started, Wait};
use crate::problem::Problem;
use crate::request::ApiRequest;
use axum::http::StatusCode;
#[cfg(test)]
use packhorse_api::operations::Operation;
use packhorse_api::operations::OperationKind;
use packhorse_api::retention::EraseArguments;
use packhorse_api::to_json;
use packhorse_broker::{RetainedCommand, RetentionReport};
use packhorse_model::QueueId;

const UNREADABLE: &str = "some messages cannot be read, so no selector or search matches them";

impl Arguments for EraseArguments {
    const RULES: &[(&str, &str)] = &[
        ("since", "a duration or a time, as a string"),
        ("until", "a duration or a time, as a string"),
        ("selector", "a string"),
        ("outcome", "a string"),
        ("dry_run", "true or false"),
        ("search", "a string"),
        ("all", "true or false"),
    ];
}

/// Erase retained messages for good
///
/// Acts on all nodes by default, and includes the deleted queues of this name that the caller may manage.
#[cfg_attr(test, utoipa::path(
    post,
    path = "/api/v1/queues/{name}/retained/erase",
    params(QueuePath, Wait),
    request_body = EraseArguments,
    responses(
        (status = 200, body = Operation, description = "The operation has ended; see `state`"),
        (status = 202, body = Operation, description = "The operation continues"),
    )
))]
pub(crate) async fn erase_retained(app: Shared, request: ApiRequest, body: Body) -> Started {
    let wait = Wait::parse(&request.query)?;
    let queue = open(app, &request)?;
    let arguments = EraseArguments::parse(body)?;
    request
        .caller
        .record_change(format!("{:.1000}", to_json(&arguments).to_string()));
    let sources = erasable(&queue).await?;

    let EraseArguments {
        since,
        until,
        selector,
        outcome,
        dry_run,
        search,
        all,
    } = arguments;
    let conditions = RetainedConditions {
        since,
        until,
        outcome,
        selector,
        search,
    };
    if all != Some(true) && conditions.given().next().is_none() {
        return Err(invalid(
            "select the messages to erase, or set all to erase every retained message",
        ));
    }

    // Without an end, the erasure could follow a busy queue forever.
    let mut selection = conditions.parse()?;
    let until_ms = selection.range.until_ms.unwrap_or(i64::MAX);
    let start_ms = request.bounds.until_ms.unwrap_or_else(wall_ms);
    selection.range.until_ms = Some(until_ms.min(start_ms + CLOCK_MARGIN_MS));

    let is_dry_run = dry_run == Some(true);
    let total = if is_dry_run {
        0
    } else {
        sources.iter().map(|source| source.messages).sum()
    };
    let progress = Progress::begin(&queue, OperationKind::Erase, None, total)?;
    progress.update(|operation| operation.dry_run = is_dry_run);

    let erasure = Erasure {
        queue,
        selection,
        is_dry_run,
        progress: progress.clone(),
    };
    let work = async move {
        for source in sources {
            erasure.run(source.id).await?;
        }
        Ok(())
    };
    operations::run(progress, wait, Box::pin(work)).await
}

/// Returns the queues of this name that the user may erase from.
async fn erasable(queue: &QueueHandle) -> Result<Vec<RetentionReport>, Problem> {
    let mut sources = Vec::new();
    for source in require_reports(queue).await? {
        match ask(queue, RetainedCommand::Erase(source.id, Vec::new())).await {
            Ok(_) => sources.push(source),
            Err(problem) if source.is_replaced && problem.status == StatusCode::FORBIDDEN => {}
            Err(problem) => return Err(problem),
        }
    }
    Ok(sources)
}

struct Erasure {
    queue: QueueHandle,
    selection: Selection,
    is_dry_run: bool,
    progress: Progress,
}

impl Erasure {
    async fn run(&self, source: QueueId) -> Result<(), Problem> {
        let mut range = self.selection.range.clone();
        while self.progress.may_continue() {
            let slice = ask(&self.queue, RetainedCommand::Scan(source, range.clone())).await?;
            let mut sequences = Vec::new();
            for retained in &slice.messages {
                if self.selection.matches(retained) {
                    sequences.push(retained.message.sequence);
                } else if retained.message.content.is_none()
                    && self.selection.filter.reads_content()
                {
                    self.progress.skip(1, UNREADABLE);
                }
            }

            if self.is_dry_run {
                self.progress
                    .update(|operation| operation.total += sequences.len() as u64);
            } else if !sequences.is_empty() {
                let erased = ask(&self.queue, RetainedCommand::Erase(source, sequences))
                    .await?
                    .erased;
                self.progress
                    .update(|operation| operation.messages += erased);
            }
            self.progress
                .update(|operation| operation.scanned += slice.messages.len() as u64);

            let Some(next) = slice.next else { break };
            range.from = next;
        }
        Ok(())
    }
}
