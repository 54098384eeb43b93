//! The statistics of many queues on other nodes, in a compact form for the console and for metrics.

use super::calls::{Call, Nodes};
use super::{parameter, with_parameter};
use crate::api::App;
use crate::monitoring::survey;
use crate::problem::Problem;
use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use packhorse_access::{Principal, Role};
use packhorse_api::nodes::items;
use packhorse_broker::{QueueFilter, QueueOrder, QueueStatistics, Survey, SurveyQuery};
use packhorse_model::SortedMap;
use serde_json::{Value, json};
use std::sync::Arc;

/// The path of a survey. It is not a route of the API, so only other nodes can request it.
pub(super) const PATH: &str = "/survey";
/// The path of the survey that a node takes for its charts, in the name of no user.
pub(super) const SAMPLE_PATH: &str = "/sample";

/// What a node has reported.
#[derive(Debug)]
pub(crate) struct NodeSurvey {
    pub(crate) node: String,
    /// The queues, or why they are unknown.
    pub(crate) queues: Result<SortedMap<String, QueueStatistics>, String>,
    /// The sums over all queues of the node.
    all: QueueStatistics,
    pub(crate) dead_letters: u64,
}

impl NodeSurvey {
    /// Returns the node's part of a queue, or its sums over all queues, unless the node is unknown.
    pub(crate) fn part(&self, queue: Option<&str>) -> Option<QueueStatistics> {
        let queues = self.queues.as_ref().ok()?;
        Some(match queue {
            Some(name) => queues.get(name).copied().unwrap_or_default(),
            None => self.all,
        })
    }
}

/// The queues of the whole cluster, and each node's part of them.
pub(crate) struct ClusterSurvey {
    /// Its queues and dead letters cover all nodes. Its other sums are this node's.
    pub(crate) sums: Survey,
    /// This node comes first.
    pub(crate) nodes: Vec<NodeSurvey>,
}

impl ClusterSurvey {
    /// Surveys one queue or all, as far as the user of `nodes` may see them.
    pub(crate) async fn take(nodes: &Nodes, filter: QueueFilter) -> Result<ClusterSurvey, Problem> {
        let others = of_others(nodes, &filter, None).await;
        let is_one = matches!(filter, QueueFilter::Named(_));
        let is_admin = nodes.app.node.access().role(&nodes.principal) == Some(Role::Admin);

        let mut query = SurveyQuery::new(filter, QueueOrder::Name, usize::MAX);
        query.skips_others = is_one;
        query.hides_temporary = !is_one && !is_admin;
        Ok(ClusterSurvey::new(
            &nodes.app,
            survey(&nodes.app, query).await?,
            others,
        ))
    }

    /// Surveys the queues that rank first in `query`, for the charts.
    pub(crate) async fn sample(
        app: &Arc<App>,
        query: SurveyQuery,
    ) -> Result<ClusterSurvey, Problem> {
        let nodes = Nodes::list(app, &Principal::System).await?;
        let others = ask_others(&nodes, SAMPLE_PATH).await;

        // A queue's rank depends on its parts on the other nodes.
        let mut here = query.clone();
        if !nodes.is_alone() {
            here.limit = usize::MAX;
        }
        let mut all = ClusterSurvey::new(app, survey(app, here).await?, others);
        query.keep_first(&mut all.sums.queues, |queue| {
            (query.order.rank(&queue.statistics), &queue.name)
        });
        Ok(all)
    }

    fn new(app: &App, mut sums: Survey, others: Vec<NodeSurvey>) -> ClusterSurvey {
        let used = sums
            .queues
            .iter()
            .filter(|queue| queue.statistics != QueueStatistics::default());
        let mut nodes = vec![NodeSurvey {
            node: app.node.name.clone(),
            queues: Ok(used
                .map(|queue| (queue.name.clone(), queue.statistics))
                .collect()),
            all: sums.all,
            dead_letters: sums.dead_letters,
        }];

        for other in others {
            sums.dead_letters += other.dead_letters;
            if let Ok(queues) = &other.queues {
                sums.add_node(queues.clone());
            }
            nodes.push(other);
        }
        ClusterSurvey { sums, nodes }
    }
}

/// Asks for the `top` lasting queues that most need attention, or else for all that pass `filter`
/// and are not idle.
pub(crate) async fn of_others(
    nodes: &Nodes,
    filter: &QueueFilter,
    top: Option<usize>,
) -> Vec<NodeSurvey> {
    let uri = match (top, filter) {
        (Some(top), _) => format!("{PATH}?top={top}"),
        (_, QueueFilter::Named(name)) => with_parameter(PATH, "name", Some(name)),
        (_, QueueFilter::Containing(text)) => with_parameter(PATH, "search", Some(text)),
        _ => PATH.into(),
    };
    ask_others(nodes, &uri).await
}

async fn ask_others(nodes: &Nodes, uri: &str) -> Vec<NodeSurvey> {
    let answers = nodes.ask_others("", &Call::get(uri)).await;
    Vec::from_iter(answers.into_iter().map(|answer| {
        NodeSurvey {
            queues: answer
                .found()
                .map(|body| items(&body["queues"]).iter().map(decode).collect())
                .ok_or_else(|| answer.error()),
            all: decode(&answer.body["all"]).1,
            dead_letters: number(&answer.body["dead_letters"]),
            node: answer.node,
        }
    }))
}

/// Answers another node's request for a survey.
pub(super) async fn answer(
    app: &App,
    principal: &Principal,
    uri: &str,
) -> Result<Response, Problem> {
    let access = app.node.access();
    if !access.may_monitor(principal) {
        return Err(Problem::new(
            StatusCode::FORBIDDEN,
            "forbidden",
            "a survey needs the role monitor, viewer or admin",
        ));
    }

    let all = |filter| SurveyQuery::new(filter, QueueOrder::Name, usize::MAX);
    let mut query = match (
        parameter(uri, "top").and_then(|top| top.parse().ok()),
        parameter(uri, "name"),
    ) {
        (Some(top), _) => SurveyQuery::new(QueueFilter::Lasting, QueueOrder::Attention, top),
        (_, Some(name)) => all(QueueFilter::Named(name)),
        _ => all(QueueFilter::Containing(
            parameter(uri, "search").unwrap_or_default(),
        )),
    };
    query.hides_temporary = access.role(principal) != Some(Role::Admin);
    respond(app, query).await
}

pub(super) async fn answer_sample(app: &App) -> Result<Response, Problem> {
    let mut query = SurveyQuery::new(
        QueueFilter::Containing(String::new()),
        QueueOrder::Name,
        usize::MAX,
    );
    query.hides_temporary = true;
    respond(app, query).await
}

async fn respond(app: &App, query: SurveyQuery) -> Result<Response, Problem> {
    let omits_idle = matches!(query.filter, QueueFilter::Containing(_));
    let mut survey = survey(app, query).await?;

    let mut rows = Vec::new();
    for mut queue in survey.queues {
        let numbers = encode(&mut queue.statistics);
        let is_idle = !queue.id.is_transient() && numbers.iter().all(|number| *number == 0);
        if omits_idle && is_idle {
            continue;
        }

        rows.push(row(queue.name, numbers));
    }

    let mut body = json!({ "dead_letters": survey.dead_letters });
    body["queues"] = rows.into();
    body["all"] = row(String::new(), encode(&mut survey.all));
    Ok(Json(body).into_response())
}

fn row(name: String, numbers: Vec<u64>) -> Value {
    let mut row = vec![Value::from(name)];
    row.extend(numbers.into_iter().map(Value::from));
    Value::Array(row)
}

/// Returns what follows the name in a queue's row: its flags, and then its [`columns`].
fn encode(statistics: &mut QueueStatistics) -> Vec<u64> {
    let flags = u64::from(statistics.full)
        | u64::from(statistics.paused) << 1
        | u64::from(statistics.dead_letters) << 2
        | u64::from(statistics.keeps_up) << 3;

    let mut numbers = vec![flags];
    numbers.extend(columns(statistics).map(|number| *number));
    numbers
}

/// Returns the statistics of a row in their order on the wire, for both encoding and decoding.
fn columns(statistics: &mut QueueStatistics) -> [&mut u64; 20] {
    let QueueStatistics {
        counters,
        oldest_age_ms,
        oldest_unacknowledged_ms,
        transferred_total,
        retained,
        retained_bytes,
        ..
    } = statistics;

    [
        &mut counters.depth,
        &mut counters.ready,
        &mut counters.scheduled,
        &mut counters.acquired,
        &mut counters.removing,
        &mut counters.moving,
        &mut counters.damaged,
        &mut counters.prepared_in,
        &mut counters.prepared_out,
        &mut counters.bytes,
        &mut counters.consumers,
        &mut counters.blocked_producers,
        &mut counters.enqueued_total,
        &mut counters.acknowledged_total,
        &mut counters.redelivered_total,
        oldest_age_ms,
        oldest_unacknowledged_ms,
        transferred_total,
        retained,
        retained_bytes,
    ]
}

/// Reads another node's number, capped so that sums cannot overflow.
fn number(value: &Value) -> u64 {
    value.as_u64().unwrap_or(0).min(1 << 53)
}

fn decode(row: &Value) -> (String, QueueStatistics) {
    let flags = number(&row[1]);
    let mut statistics = QueueStatistics {
        full: flags & 1 != 0,
        paused: flags & 2 != 0,
        dead_letters: flags & 4 != 0,
        keeps_up: flags & 8 != 0,
        ..QueueStatistics::default()
    };
    for (column, index) in columns(&mut statistics).into_iter().zip(2_usize..) {
        *column = number(&row[index]);
    }
    (row[0].as_str().unwrap_or_default().into(), statistics)
}
