//! Changes of a whole queue: removing its messages, and pausing or resuming it.

use super::answers::NodeAnswer;
use super::calls::Call;
use super::gathering::{self, Location, not_carried_out, roll_call};
use super::{ClusterRequest, changes, names_sequence, replays, segment};
use crate::api::refusal;
use crate::json_size;
use crate::problem::Problem;
use crate::service::Invocation;
use packhorse_api::messages::SequenceNumber;
use packhorse_broker::{Command, MessageCommand, MessageReply, Reply};
use serde::Deserialize;
use serde_json::Value;

const SEQUENCES: &str = "sequences";

/// Returns whether a route of [`Reach::Change`](super::Reach::Change) is handled here.
pub(super) fn covers(route: &str) -> bool {
    route.contains("/messages") || route.ends_with("/pause") || route.ends_with("/resume")
}

/// Runs a request that names no node.
pub(super) async fn run(
    request: &ClusterRequest,
    invocation: Invocation,
    mut call: Call,
) -> Result<NodeAnswer, Problem> {
    let (_, queue) = segment(&request.route, &request.uri, "{name}").unwrap_or_default();
    if !request.route.contains("/messages") {
        return set_paused(request, invocation, &call, &queue).await;
    }

    let mut arguments: Value =
        json_size::parse(call.body.as_bytes(), json_size::REQUEST_BYTES).unwrap_or_default();
    if names_sequence(&request.route, &call.uri) || !arguments[SEQUENCES].is_null() {
        let node = take_node_of_sequences(request, &mut arguments, &mut call)?;
        return Ok(run_on(request, &node, invocation, &call).await);
    }

    let has_limit = !arguments["limit"].is_null();
    let is_spread = match gathering::locate(&request.nodes, &queue).await? {
        Location::Home(gathering) => {
            if gathering.home != request.here() {
                changes::limit_wait(&request.route, &mut call);
            }
            return Ok(run_on(request, &gathering.home, invocation, &call).await);
        }
        Location::Homeless if has_limit => {
            return Ok(run_on(request, request.here(), invocation, &call).await);
        }
        Location::Homeless => false,
        Location::Spread => true,
    };

    changes::prepare(&request.route, &mut call)?;
    let (present, missing) = roll_call(&request.nodes, &queue).await;
    if is_spread && let Some(missing) = missing.first() {
        return Err(not_carried_out(missing));
    }

    let local = request.run_here(with_call(invocation, &call));
    Ok(changes::combine(present.ask_all(local, &call).await, &call))
}

/// Returns the node whose sequence numbers a request has, and leaves only the numbers in `call`.
fn take_node_of_sequences(
    request: &ClusterRequest,
    arguments: &mut Value,
    call: &mut Call,
) -> Result<String, Problem> {
    // The handler reports an invalid list.
    let sequences = Vec::<SequenceNumber>::deserialize(&arguments[SEQUENCES]).unwrap_or_default();
    let mut by_node = replays::group_by_node(request, sequences)?.into_iter();
    let Some((node, sequences)) = by_node.next() else {
        return Ok(request.here().into());
    };
    if let Some((other, _)) = by_node.next() {
        let detail = format!("sequences must be of one node, got some of {node} and of {other}");
        return Err(Problem::bad("invalid-argument", detail));
    }

    arguments[SEQUENCES] = packhorse_api::to_json(&sequences);
    call.body = arguments.to_string();
    Ok(node)
}

fn with_call(mut invocation: Invocation, call: &Call) -> Invocation {
    if let Ok(uri) = call.uri.parse() {
        invocation.uri = uri;
    }
    invocation.body = bytes::Bytes::from(call.body.clone()).into();
    invocation
}

/// Runs a request on the one node that has all the messages that it is about.
async fn run_on(
    request: &ClusterRequest,
    node: &str,
    invocation: Invocation,
    call: &Call,
) -> NodeAnswer {
    let answer = if node == request.here() {
        request.run_here(with_call(invocation, call)).await
    } else {
        request.nodes.ask(node, call).await
    };

    if request.scope.needs_all {
        changes::combine(vec![answer], call)
    } else {
        answer.labeled()
    }
}

async fn set_paused(
    request: &ClusterRequest,
    invocation: Invocation,
    call: &Call,
    queue: &str,
) -> Result<NodeAnswer, Problem> {
    let nodes = &request.nodes;
    let paused = request.route.ends_with("/pause");
    let command = Command::As {
        user: nodes.principal.clone(),
        command: Box::new(Command::Messages {
            queue: queue.into(),
            command: MessageCommand::RecordPause(paused),
        }),
    };
    let is_recorded = match nodes.app.ask(command).await? {
        Reply::Messages(MessageReply::PauseRecorded(is_recorded)) => is_recorded,
        other => match refusal(other) {
            problem if problem.status.is_server_error() => return Err(problem),
            // The handlers report a missing right, and another node may have the queue.
            _ => false,
        },
    };

    let local = request.run_here(with_call(invocation, call));
    if !is_recorded {
        return Ok(changes::combine(nodes.ask_all(local, call).await, call));
    }

    // A node that is missing follows the catalog when it returns.
    let (present, _) = roll_call(nodes, queue).await;
    let mut answers = if paused {
        // A request that reached a node after the next resume would pause that node again.
        let here = local.await;
        let of_node = |node| NodeAnswer {
            node,
            ..here.clone()
        };
        Vec::from_iter(present.all().into_iter().map(of_node))
    } else {
        // A resume also ends the pauses of single nodes.
        present.ask_all(local, call).await
    };

    if request.scope.needs_all || !answers.iter().all(NodeAnswer::is_ok) {
        return Ok(changes::combine(answers, call));
    }
    Ok(answers.swap_remove(0).labeled())
}
