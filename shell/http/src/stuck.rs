//! Decides which queues are stuck, for the console and for `packhorse status`.
//!
//! The explanation of a queue decides, so that no two views contradict each other. Explaining costs
//! more than counting, so beyond [`MAX_EXAMINED`] queues their statistics decide.

use crate::Node;
use crate::api::{Answer, Shared};
use crate::database::unless_unavailable;
use crate::nodes::survey::ClusterSurvey;
use crate::nodes::{self, NODE_UNKNOWN, Nodes};
use crate::request::ApiRequest;
use axum::Json;
use axum::extract::State;
use futures_util::future::join_all;
use packhorse_api::messages::Finding;
use packhorse_api::status::{StuckQueue, StuckQueues};
use packhorse_broker::{QueueFilter, SurveyedQueue};
use packhorse_model::{QueueKind, sort_by_key};
use std::cmp::Reverse;
use std::time::Duration;

const MAX_EXAMINED: usize = 24;
const MAX_LISTED: usize = 10;
/// An explanation may read a message, and a stalled disk must not hide the status.
const EXPLAIN_TIMEOUT: Duration = Duration::from_secs(3);

/// The symptom of a durable subscription whose subscriber is away, which is what such a
/// subscription is for.
pub(crate) const OFFLINE: &str = "offline subscriber";
const NO_CONSUMER: &str = "no consumer";

/// The symptoms of a queue, from the least severe to the most severe.
const SYMPTOMS: [&str; 10] = [
    OFFLINE,
    "paused",
    "backlog",
    "slow consumer",
    NO_CONSUMER,
    "unacknowledged",
    "in doubt",
    "full",
    "damaged",
    "producers blocked",
];

/// What is wrong with one queue.
#[derive(Default)]
pub(crate) struct Verdict {
    pub(crate) symptom: Option<&'static str>,
    /// The cause and the remedy, if the queue was examined.
    pub(crate) explanation: Option<String>,
}

impl Verdict {
    fn from_statistics(queue: &SurveyedQueue) -> Verdict {
        let mut symptom = queue.statistics.symptom();
        if symptom == Some(NO_CONSUMER) && queue.id.kind() == QueueKind::Subscription {
            symptom = Some(OFFLINE);
        }
        Verdict {
            symptom,
            explanation: None,
        }
    }

    /// Returns whether an explanation could change this verdict.
    fn is_provisional(&self, queue: &SurveyedQueue) -> bool {
        let counters = &queue.statistics.counters;
        match self.symptom {
            Some(OFFLINE | "paused" | "damaged" | "producers blocked") => false,
            Some(_) => true,
            None => !queue.statistics.dead_letters && counters.depth > counters.scheduled,
        }
    }

    fn revise(&mut self, main: Finding) {
        // A node that is unknown is reported once, and not for each queue.
        if !main.stuck || main.cause == NODE_UNKNOWN {
            self.symptom = None;
            return;
        }

        self.symptom = Some(match (&*main.cause, self.symptom) {
            ("slow-consumer" | "slow-worker", None | Some("backlog")) => "slow consumer",
            (_, Some(symptom)) => symptom,
            ("in-doubt", None) => "in doubt",
            ("held", None) => "unacknowledged",
            (_, None) => "backlog",
        });
        self.explanation = Some(main.explanation);
    }

    pub(crate) fn is_stuck(&self) -> bool {
        self.symptom.is_some_and(|symptom| symptom != OFFLINE)
    }

    /// Returns the rank of the symptom, counted from 1. It is 0 without a symptom.
    pub(crate) fn severity(&self) -> u64 {
        let index = SYMPTOMS
            .iter()
            .position(|known| Some(*known) == self.symptom);
        index.map_or(0, |index| index as u64 + 1)
    }
}

/// Returns a verdict for each queue. Their statistics must cover all nodes.
pub(crate) async fn judge(node: &Node, nodes: &Nodes, queues: &[SurveyedQueue]) -> Vec<Verdict> {
    let mut verdicts = Vec::from_iter(queues.iter().map(Verdict::from_statistics));

    // The statistics are rarely wrong about a missing consumer, so those queues come last.
    let mut examined =
        Vec::from_iter((0..queues.len()).filter(|&at| verdicts[at].is_provisional(&queues[at])));
    sort_by_key(&mut examined, |&at| {
        (
            verdicts[at].symptom == Some(NO_CONSUMER),
            Reverse(queues[at].statistics.oldest_age_ms),
        )
    });
    examined.truncate(MAX_EXAMINED);

    let mut requests = Vec::new();
    for &at in &examined {
        let explanation = unless_unavailable(node, nodes::explain(nodes, &queues[at].name));
        requests.push(tokio::time::timeout(EXPLAIN_TIMEOUT, explanation));
    }
    for (at, result) in examined.into_iter().zip(join_all(requests).await) {
        if let Ok(Ok(explanation)) = result {
            verdicts[at].revise(explanation.main);
        }
    }
    verdicts
}

/// List the stuck queues of the broker or its cluster
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/stuck-queues",
    responses((status = 200, body = StuckQueues, description = "Their number, and the most harmful"))
))]
pub(crate) async fn list_stuck_queues(
    State(app): Shared,
    request: ApiRequest,
) -> Answer<StuckQueues> {
    request.query.allow(&[])?;
    // A gateway that is embedded without the runtime gets no surveys.
    if app.node.monitoring.get().is_none() {
        return Ok(Json(StuckQueues::default()));
    }

    let nodes = Nodes::list(&app, request.caller.principal()).await?;
    let survey = ClusterSurvey::take(&nodes, QueueFilter::Containing(String::new())).await?;
    let verdicts = judge(&app.node, &nodes, &survey.sums.queues).await;

    let mut stuck = Vec::from_iter(survey.sums.queues.iter().zip(verdicts));
    stuck.retain(|(_, verdict)| verdict.is_stuck());
    sort_by_key(&mut stuck, |(queue, verdict)| {
        Reverse((verdict.severity(), queue.statistics.oldest_age_ms))
    });

    let count = stuck.len() as u64;
    let queues = stuck
        .into_iter()
        .take(MAX_LISTED)
        .map(|(queue, verdict)| StuckQueue {
            name: queue.name.clone(),
            symptom: verdict.symptom.unwrap_or_default().into(),
            explanation: verdict.explanation,
        });
    Ok(Json(StuckQueues {
        count,
        queues: queues.collect(),
    }))
}
