//! How much retention and undo keep, for one queue and for the whole node.

use super::{collect_reports, require_reports};
use crate::api::{Answer, App, Shared};
#[cfg(test)]
use crate::messages::QueuePath;
use crate::messages::open;
use crate::request::ApiRequest;
use axum::Json;
use packhorse_access::Principal;
use packhorse_api::queues::Queue;
use packhorse_api::retention::RetainedSpace;
use packhorse_broker::{RetainedCommand, RetentionReport, Survey};
use packhorse_model::SortedMap;

/// The queues of this node that have retention or retained messages.
pub(crate) struct RetentionUsage(Vec<RetentionReport>);

impl RetentionUsage {
    /// Returns `None` if the node does not say, as while it is closed to clients.
    pub(crate) async fn of_all(app: &App) -> Option<RetentionUsage> {
        RetentionUsage::ask(app, RetainedCommand::Retaining).await
    }

    pub(crate) async fn of_name(app: &App, name: &str) -> Option<RetentionUsage> {
        RetentionUsage::ask(app, RetainedCommand::Queues(Some(name.into()))).await
    }

    async fn ask(app: &App, command: RetainedCommand) -> Option<RetentionUsage> {
        // A gateway that is embedded without the runtime gets only the plain queue commands.
        app.node.accounts()?;

        let reports = collect_reports(app, &Principal::System, command).await;
        reports.ok().map(RetentionUsage)
    }

    pub(crate) fn total(&self) -> RetainedSpace {
        sum(&self.0)
    }

    /// Groups the reports by their queue. A restored queue has one for each of its lives.
    fn by_name(&self) -> SortedMap<&str, Vec<&RetentionReport>> {
        let mut by_name = SortedMap::<_, Vec<_>>::new();
        for report in &self.0 {
            if !report.is_replaced && (report.messages > 0 || report.since_ms.is_some()) {
                by_name
                    .entry(report.name.as_str())
                    .or_default()
                    .push(report);
            }
        }
        by_name
    }

    pub(crate) fn add_to_queues(&self, queues: &mut [Queue]) {
        let by_name = self.by_name();
        for queue in queues {
            let Some(reports) = by_name.get(queue.name.as_str()) else {
                continue;
            };

            let space = sum(reports.iter().copied());
            queue.retained = Some(space.retained);
            queue.retained_bytes = Some(space.retained_bytes);
            queue.restorable = Some(space.restorable);
            queue.restorable_bytes = Some(space.restorable_bytes);

            // The existing queue comes last.
            queue.retained_since_ms = reports.last().and_then(|report| report.since_ms);
            queue.unretained_total = reports.last().map(|report| report.unretained_total);
        }
    }

    pub(crate) fn add_to_survey(&self, survey: &mut Survey) {
        let total = self.total();
        survey.all.retained = total.retained;
        survey.all.retained_bytes = total.retained_bytes;

        let by_name = self.by_name();
        for queue in &mut survey.queues {
            if let Some(reports) = by_name.get(queue.name.as_str()) {
                let space = sum(reports.iter().copied());
                queue.statistics.retained = space.retained;
                queue.statistics.retained_bytes = space.retained_bytes;
            }
        }
    }
}

fn sum<'a>(reports: impl IntoIterator<Item = &'a RetentionReport>) -> RetainedSpace {
    let mut space = RetainedSpace::default();
    for report in reports {
        space.retained += report.messages;
        space.retained_bytes += report.bytes;
        space.restorable += report.restorable;
        space.restorable_bytes += report.restorable_bytes;
        if report.is_deleted {
            space.deleted_queue_bytes += report.bytes;
        }
    }
    space
}

/// Count the retained messages of a name
///
/// Includes the deleted queues of this name that the caller may browse or manage, as an erasure does.
#[cfg_attr(test, utoipa::path(
    get,
    path = "/api/v1/queues/{name}/retained",
    params(QueuePath),
    responses((status = 200, body = RetainedSpace, description = "Their number and size"))
))]
pub(crate) async fn count_retained(app: Shared, request: ApiRequest) -> Answer<RetainedSpace> {
    request.query.allow(&[])?;
    let queue = open(app, &request)?;
    Ok(Json(sum(&require_reports(&queue).await?)))
}
