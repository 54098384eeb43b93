//! Runs a replay at the home of its target. Only a job there sees whether the copies of an earlier replay still wait.
//!
//! A sequence is valid only on its node, and only that node can search its messages. So for a replay by sequence or
//! text, each node first chooses its messages, and the home runs one job for each node.

use super::answers::NodeAnswer;
use super::calls::{Call, Nodes};
use super::gathering::{self, Location};
use super::{ClusterRequest, changes, segment};
use crate::api::App;
use crate::arguments::Arguments;
use crate::messages::QueueHandle;
use crate::messages::retention::replay::choose_for_another_node;
use crate::problem::Problem;
use crate::request::invalid_parameter;
use axum::Json;
use axum::response::{IntoResponse, Response};
use futures_util::future::join_all;
use packhorse_access::Principal;
use packhorse_api::messages::SequenceNumber;
use packhorse_api::nodes::split_id;
use packhorse_api::retention::ReplayArguments;
use packhorse_api::to_json;
use packhorse_model::SortedMap;
use serde_json::{Value, json};
use std::sync::Arc;

/// Only other nodes can request this path.
pub(super) const CHOICE_PATH: &str = "/replay-choice";

/// Returns `None` for a replay that this node can run as it is.
pub(super) async fn run(
    request: &ClusterRequest,
    call: &Call,
) -> Result<Option<NodeAnswer>, Problem> {
    let nodes = &request.nodes;
    let mut arguments = ReplayArguments::parse(Ok(call.body.clone().into()))?;
    let (_, queue) = segment(&request.route, &request.uri, "{name}").unwrap_or_default();
    let home = home_of(request, arguments.to.as_ref().unwrap_or(&queue)).await?;

    let mut parts = Vec::new();
    if let Some(sequences) = arguments.sequences.take() {
        for (node, sequences) in group_by_node(request, sequences)? {
            arguments.sequences = Some(sequences);
            let part = Call {
                body: to_json(&arguments).to_string(),
                ..call.clone()
            };
            parts.push((node, part));
        }
    } else if arguments.search.is_some() && !request.scope.is_for_one {
        parts.extend(nodes.all().into_iter().map(|node| (node, call.clone())));
    } else if request.scope.is_for_one {
        if home.as_ref().is_some_and(|home| home != asked(request)) {
            let detail = "only the home of its target can run a replay; leave out the node, \
                          or choose the messages by sequence";
            return Err(Problem::bad("invalid-parameter", detail));
        }
    } else if let Some(home) = &home
        && home != request.here()
    {
        parts.push((home.clone(), call.clone()));
    }

    let fallback = (!request.scope.is_for_one).then(|| request.here().to_owned());
    let runner = home.or(fallback);
    let mut calls = Vec::new();
    for (node, part) in &parts {
        calls.push(run_part(
            nodes,
            &queue,
            node,
            runner.as_ref().unwrap_or(node),
            part,
        ));
    }

    let mut answers = join_all(calls).await;
    if answers.len() > 1 {
        return Ok(Some(changes::combine(answers, call)));
    }
    Ok(answers.pop().map(NodeAnswer::labeled))
}

async fn home_of(request: &ClusterRequest, target: &str) -> Result<Option<String>, Problem> {
    Ok(match gathering::locate(&request.nodes, target).await? {
        Location::Home(gathering) => Some(gathering.home.clone()),
        Location::Spread | Location::Homeless => None,
    })
}

/// Returns the node that the request names, or else this one.
fn asked(request: &ClusterRequest) -> &str {
    request.scope.remote.as_deref().unwrap_or(request.here())
}

/// Has `runner` replay the messages that `call` selects on `source`.
async fn run_part(
    nodes: &Nodes,
    queue: &str,
    source: &str,
    runner: &str,
    call: &Call,
) -> NodeAnswer {
    if source == runner {
        return nodes.ask(source, call).await;
    }

    let choose = Call {
        uri: CHOICE_PATH.into(),
        body: json!({ "queue": queue, "arguments": call.body }).to_string(),
        ..call.clone()
    };
    let choice = nodes.ask(source, &choose).await;
    let Some(arguments) = choice.body["arguments"].as_str() else {
        // Only the source can say why it has nothing to replay.
        let has_nothing = choice.is_ok() || choice.status == 404;
        return if has_nothing {
            nodes.ask(source, call).await
        } else {
            choice
        };
    };

    let chosen = Call {
        body: arguments.into(),
        ..call.clone()
    };
    let mut answer = nodes.ask(runner, &chosen).await;
    if answer.is_ok() {
        // The operation's id still names the runner.
        answer.node = source.into();
    }
    answer
}

/// Chooses this node's messages for a replay that runs on another one.
pub(super) async fn answer_choice(
    app: &Arc<App>,
    user: &Principal,
    body: &str,
) -> Result<Response, Problem> {
    let request: Value = serde_json::from_str(body).unwrap_or_default();
    let text = |field: &str| request[field].as_str().unwrap_or_default();
    let queue = QueueHandle::for_user(Arc::clone(app), user, text("queue").into());

    let chosen = choose_for_another_node(&queue, text("arguments")).await?;
    let arguments = chosen.map(|chosen| to_json(&chosen).to_string());
    Ok(Json(json!({ "arguments": arguments })).into_response())
}

/// Removes the node from each `SEQUENCE@NODE`. A plain sequence is one of the node that was asked.
pub(super) fn group_by_node(
    request: &ClusterRequest,
    sequences: Vec<SequenceNumber>,
) -> Result<SortedMap<String, Vec<SequenceNumber>>, Problem> {
    let nodes = &request.nodes;
    let asked = asked(request);

    let mut by_node = SortedMap::<String, Vec<SequenceNumber>>::new();
    for sequence in sequences {
        let text = sequence.into_text();
        let (plain, node) = split_id(&text).unwrap_or((&text, asked));
        if !nodes.contains(node) {
            let rule = format!("on {}", nodes.choices());
            return Err(invalid_parameter("sequence", &text, &rule));
        }

        let of_node = by_node.entry(node.into()).or_default();
        of_node.push(SequenceNumber::Text(plain.into()));
    }
    Ok(by_node)
}
