//! Beginning replays and restores.

use super::empty::Question;
use super::selection::{RetainedConditions, Selection, invalid};
use super::sequences;
use crate::api::Shared;
use crate::arguments::{Arguments, Body};
#[cfg(test)]
use crate::messages::QueuePath;
use crate::messages::{QueueHandle, open};
use crate::operations::{Jobs, Started, Wait};
use crate::problem::Problem;
use crate::request::ApiRequest;
use crate::values::format_time;
use axum::extract::State;
use packhorse_api::messages::SequenceNumber;
#[cfg(test)]
use packhorse_api::operations::Operation;
use packhorse_api::retention::ReplayArguments;
use packhorse_api::to_json;
use packhorse_broker::{ReplayCommand, ReplayRequest};

impl Arguments for ReplayArguments {
    const RULES: &[(&str, &str)] = &[
        ("since", "a duration or a time, as a string"),
        ("until", "a duration or a time, as a string"),
        ("selector", "a string"),
        ("outcome", "a string"),
        ("dry_run", "true or false"),
        ("to", "the name of a queue"),
        ("removal", "a string"),
        ("deleted", "true or false"),
        ("sequences", "a list of sequence numbers"),
        ("search", "a string"),
        ("again", "true or false"),
    ];
}

/// Replay retained messages
///
/// Copies them from all nodes to the end of the target, in their original order. The operation continues after a restart.
/// With `sequences` or `search`, the messages of each node are a separate operation.
#[cfg_attr(test, utoipa::path(
    post,
    path = "/api/v1/queues/{name}/replay",
    params(QueuePath, Wait),
    request_body = ReplayArguments,
    responses(
        (status = 200, body = Operation, description = "The operation has ended; see `state`"),
        (status = 202, body = Operation, description = "The operation continues"),
    )
))]
pub(crate) async fn replay(app: Shared, request: ApiRequest, body: Body) -> Started {
    let wait = Wait::parse(&request.query)?;
    let queue = open(app, &request)?;
    let Order {
        mut replay,
        selection,
        sequences,
        has_search,
    } = parse(&request, body)?;
    if replay.removal.is_some() {
        return Err(invalid("removal is for a restore, not for a replay"));
    }

    let mut question = Question::new(&selection);
    if sequences.is_some() || has_search {
        question.has_conditions = true;
        if let Some((node, chosen)) = sequences.as_deref().and_then(sequences::of_another_node) {
            replay.sequences_on = Some(node);
            replay.sequences = chosen;
        } else {
            question.is_for_one_node = true;
            sequences::choose(&queue, &selection, sequences, &mut replay).await?;
        }
    }

    // The facts about a name's present queue say nothing of a deleted one.
    question.is_for_deleted = replay.is_from_deleted;
    let command = ReplayCommand::Replay(replay);
    let started = Jobs::new(&queue.app, &request.caller)
        .start(&queue.name, command, Some(question), wait)
        .await;

    match started {
        Err(mut problem) if problem.code == "nothing-retained" => {
            problem.detail = question.explain(&queue).await;
            Err(problem)
        }
        started => started,
    }
}

/// Finds this node's messages for a replay by sequence or text. Returns the arguments with which
/// another node replays them, or `None` if no message matches.
pub(crate) async fn choose_for_another_node(
    queue: &QueueHandle,
    body: &str,
) -> Result<Option<ReplayArguments>, Problem> {
    let arguments = || ReplayArguments::parse(Ok(body.to_owned().into()));
    let mut order = order_of(arguments()?)?;
    sequences::choose(queue, &order.selection, order.sequences, &mut order.replay).await?;
    if order.replay.sequences == [sequences::NO_MESSAGE] {
        return Ok(None);
    }

    let node = &queue.app.node.name;
    let qualify = |sequence: &u64| SequenceNumber::Text(format!("{sequence}@{node}"));
    let time = |ms: u64| format_time(ms.cast_signed());
    Ok(Some(ReplayArguments {
        since: order.replay.since_ms.map(time),
        until: order.replay.until_ms.map(time),
        sequences: Some(order.replay.sequences.iter().map(qualify).collect()),
        search: None,
        ..arguments()?
    }))
}

/// Restore what an operator has purged or deleted
///
/// A deleted queue returns with its settings and bindings. Acts on all nodes by default.
#[cfg_attr(test, utoipa::path(
    post,
    path = "/api/v1/queues/{name}/restore",
    params(QueuePath, Wait),
    request_body = ReplayArguments,
    responses(
        (status = 200, body = Operation, description = "The operation has ended; see `state`"),
        (status = 202, body = Operation, description = "The operation continues"),
    )
))]
pub(crate) async fn restore(State(app): Shared, request: ApiRequest, body: Body) -> Started {
    let wait = Wait::parse(&request.query)?;
    let order = parse(&request, body)?;
    for (name, is_given) in [
        ("deleted", order.replay.is_from_deleted),
        ("sequences", order.sequences.is_some()),
        ("search", order.has_search),
        ("again", order.replay.is_repeated),
    ] {
        if is_given {
            return Err(invalid(format!(
                "{name} is for a replay, not for a restore"
            )));
        }
    }

    let command = ReplayCommand::Restore(order.replay);
    Jobs::new(&app, &request.caller)
        .start(&request.name()?, command, None, wait)
        .await
}

/// The body of a replay or a restore.
struct Order {
    /// The part that the broker applies.
    replay: Box<ReplayRequest>,
    selection: Selection,
    sequences: Option<Vec<SequenceNumber>>,
    has_search: bool,
}

fn parse(request: &ApiRequest, body: Body) -> Result<Order, Problem> {
    let arguments = ReplayArguments::parse(body)?;
    request
        .caller
        .record_change(format!("{:.1000}", to_json(&arguments).to_string()));
    order_of(arguments)
}

fn order_of(arguments: ReplayArguments) -> Result<Order, Problem> {
    let has_search = arguments.search.is_some();
    let conditions = RetainedConditions {
        since: arguments.since,
        until: arguments.until,
        outcome: arguments.outcome,
        selector: arguments.selector.clone(),
        search: arguments.search,
    };
    let selection = conditions.parse()?;

    let removal = match arguments.removal {
        Some(text) => Some(text.parse().map_err(|_| {
            invalid(format!(
                "removal {text:?}: must be one that `packhorse queue restorable` lists"
            ))
        })?),
        None => None,
    };
    let replay = Box::new(ReplayRequest {
        since_ms: selection.range.since_ms.map(i64::cast_unsigned),
        until_ms: selection.range.until_ms.map(i64::cast_unsigned),
        selector: arguments.selector,
        outcomes: selection.outcomes.iter().copied().map(Into::into).collect(),
        to: arguments.to,
        is_dry_run: arguments.dry_run == Some(true),
        removal,
        is_from_deleted: arguments.deleted == Some(true),
        sequences: Vec::new(),
        sequences_on: None,
        is_repeated: arguments.again == Some(true),
    });

    Ok(Order {
        replay,
        selection,
        sequences: arguments.sequences,
        has_search,
    })
}
