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
use packhorse_broker::{QueueFigures, QueueFilter, QueueOrder, SurveyQuery};
use packhorse_model::SortedMap;
use serde_json::{Value, json};

/// The path of a survey. It is not a route of the API, so only other nodes can request it.
pub(super) const PATH: &str = "/survey";

/// What a node has reported.
#[derive(Debug)]
pub(crate) struct NodeSurvey {
    pub(crate) node: String,
    /// The queues, or why they are unknown.
    pub(crate) queues: Result<SortedMap<String, QueueFigures>, String>,
    pub(crate) dead_letters: u64,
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
    let answers = nodes.ask_others("", &Call::get(&uri)).await;
    Vec::from_iter(answers.into_iter().map(|answer| {
        NodeSurvey {
            queues: answer
                .found()
                .map(|body| items(&body["queues"]).iter().map(decode).collect())
                .ok_or_else(|| answer.error()),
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
    let Some(role @ (Role::Admin | Role::Viewer)) = app.node.access().role(principal) else {
        return Err(Problem::new(
            StatusCode::FORBIDDEN,
            "forbidden",
            "a survey needs the role viewer or admin",
        ));
    };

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
    query.hides_temporary = role == Role::Viewer;

    let omits_idle = matches!(query.filter, QueueFilter::Containing(_));
    let survey = survey(app, query).await?;

    let mut rows = Vec::new();
    for mut queue in survey.queues {
        let numbers = encode(&mut queue.figures);
        let is_idle = !queue.id.is_transient() && numbers.iter().all(|number| *number == 0);
        if omits_idle && is_idle {
            continue;
        }

        let mut row = vec![Value::from(queue.name)];
        row.extend(numbers.into_iter().map(Value::from));
        rows.push(Value::Array(row));
    }

    let mut body = json!({ "dead_letters": survey.dead_letters });
    body["queues"] = rows.into();
    Ok(Json(body).into_response())
}

/// Returns what follows the name in a queue's row: its flags, and then its [`columns`].
fn encode(statistics: &mut QueueFigures) -> Vec<u64> {
    let flags = u64::from(statistics.full)
        | u64::from(statistics.paused) << 1
        | u64::from(statistics.dead_letters) << 2;

    let mut numbers = vec![flags];
    numbers.extend(columns(statistics).map(|number| *number));
    numbers
}

/// Returns the statistics of a row in their order on the wire, for both encoding and decoding.
fn columns(statistics: &mut QueueFigures) -> [&mut u64; 17] {
    let QueueFigures {
        counters,
        oldest_age_ms,
        oldest_unacknowledged_ms,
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
    ]
}

/// Reads another node's number, capped so that sums cannot overflow.
fn number(value: &Value) -> u64 {
    value.as_u64().unwrap_or(0).min(1 << 53)
}

fn decode(row: &Value) -> (String, QueueFigures) {
    let mut statistics = QueueFigures::default();
    let flags = number(&row[1]);
    statistics.full = flags & 1 != 0;
    statistics.paused = flags & 2 != 0;
    statistics.dead_letters = flags & 4 != 0;
    for (column, index) in columns(&mut statistics).into_iter().zip(2_usize..) {
        *column = number(&row[index]);
    }
    (row[0].as_str().unwrap_or_default().into(), statistics)
}
