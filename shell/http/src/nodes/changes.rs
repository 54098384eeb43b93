//! Requests that remove messages, or pause or resume a queue, on one node or on all.

use super::answers::NodeAnswer;
use super::calls::Call;
use super::{names_sequence, parameter, with_parameter};
use crate::json_size;
use crate::problem::Problem;
use crate::values::count_messages;
use axum::http::{Method, StatusCode};
use packhorse_api::nodes::{CLUSTER, NODE, NODES};
use packhorse_broker::coordinator::{Coordinator, Counts, Decision, NodeResult, Operation, Scope};
use serde_json::{Value, json};

/// Returns the answer for a change that only this node was asked to make.
pub(super) fn on_this_node(mut answer: NodeAnswer) -> NodeAnswer {
    if answer.status == 404 {
        answer = answer.with_note("no other node was asked");
    }
    answer.labeled()
}

/// Refuses a selection that would take other messages on each node, and makes a long purge answer
/// in time.
pub(super) fn prepare(route: &str, call: &mut Call) -> Result<(), Problem> {
    let arguments: Value =
        json_size::parse(call.body.as_bytes(), json_size::REQUEST_BYTES).unwrap_or_default();
    if names_sequence(route, &call.uri)
        || !arguments["sequences"].is_null()
        || !arguments["limit"].is_null()
    {
        let detail = "sequence numbers and a limit apply to one node; name it with --node";
        return Err(Problem::bad("invalid-argument", detail));
    }

    limit_wait(route, call);
    Ok(())
}

/// Makes a long purge answer before the request to its node times out.
pub(super) fn limit_wait(route: &str, call: &mut Call) {
    if route.ends_with("/messages") && parameter(&call.uri, "wait").is_none() {
        call.uri = with_parameter(&call.uri, "wait", Some("20000"));
    }
}

/// Reports each node's result, and fails unless every node has done its part or is doing it.
pub(super) fn combine(mut answers: Vec<NodeAnswer>, call: &Call) -> NodeAnswer {
    if answers
        .iter()
        .all(|answer| !answer.is_ok() && answer.body == answers[0].body)
    {
        return answers.swap_remove(0);
    }

    // One node can have run several parts of a replay.
    let parts = Vec::from_iter(0..answers.len());
    let mut coordinator = Coordinator::new(Operation::Change, Scope::All, parts);

    let mut entries = Vec::new();
    let mut errors = Vec::new();
    let mut done = Vec::new();
    let mut messages = 0_u64;
    for (part, answer) in answers.iter().enumerate() {
        let result = result_of(answer, call);
        coordinator.record(part, result);

        let outcome = outcome(result);
        let mut entry = json!({ NODE: answer.node, "outcome": outcome, "result": answer.found() });
        if result.is_unknown() {
            entry["error"] = answer.error().into();
            errors.push(answer.error());
        } else {
            done.push(answer.node.as_str());
        }
        messages = messages.saturating_add(answer.body["messages"].as_u64().unwrap_or(0));
        entries.push(entry);
    }

    let is_complete = coordinator.decide() == Decision::Proceed;
    let mut combined = if is_complete {
        let running = answers.iter().position(|answer| answer.status == 202);
        let succeeded = answers.iter().position(NodeAnswer::is_ok);
        let index = running.or(succeeded).unwrap_or(0);
        answers[index].clone().labeled()
    } else {
        NodeAnswer::refusal("", incomplete(&answers, &done, &errors, messages))
    };
    combined.body[CLUSTER] = json!({ "complete": is_complete, NODES: entries });
    if answers
        .iter()
        .any(|answer| answer.body["messages"].is_u64())
    {
        combined.body[CLUSTER]["messages"] = messages.into();
    }
    combined
}

fn result_of(answer: &NodeAnswer, call: &Call) -> NodeResult<Counts> {
    if answer.is_unavailable() {
        return NodeResult::Silent;
    }

    let state = answer.body["state"].as_str();
    match answer.status {
        202 => NodeResult::Running,
        200 if state.is_none_or(|state| state == "done") => NodeResult::Done(Counts {
            messages: answer.body["messages"].as_u64().unwrap_or(0),
            consumers: 0,
        }),
        404 if lacks_subject(answer, call) => NodeResult::Absent,
        _ => NodeResult::Failed,
    }
}

/// Returns the `outcome` in a node's entry.
fn outcome(result: NodeResult<Counts>) -> &'static str {
    match result {
        NodeResult::Done(_) => "ok",
        NodeResult::Running => "running",
        NodeResult::Absent => "absent",
        NodeResult::Failed => "failed",
        NodeResult::Silent => "unknown",
    }
}

/// Describes a change that only the nodes in `done` have made.
fn incomplete(answers: &[NodeAnswer], done: &[&str], errors: &[String], messages: u64) -> Problem {
    let is_retryable = answers.iter().any(|answer| answer.status >= 500);
    let status = if is_retryable {
        StatusCode::SERVICE_UNAVAILABLE
    } else {
        StatusCode::CONFLICT
    };

    let done = if done.is_empty() {
        "no node".into()
    } else {
        format!("{} only", done.join(", "))
    };
    let has_stopped = |answer: &NodeAnswer| {
        let state = answer.body["state"].as_str();
        matches!(state, Some("failed" | "canceled"))
    };
    let verb = if answers.iter().any(has_stopped) {
        "completed or running"
    } else {
        "carried out"
    };

    let mut detail = format!("{verb} on {done}; {}", errors.join("; "));
    // A client that follows a running operation would find this number outdated.
    let is_running = answers
        .iter()
        .any(|answer| answer.body["state"] == "running");
    if messages > 0 && !is_running {
        detail += &format!("; {} in total so far", count_messages(messages));
    }
    Problem::new(status, "cluster-incomplete", detail)
}

/// Returns whether a 404 means that the node has nothing to change.
fn lacks_subject(answer: &NodeAnswer, call: &Call) -> bool {
    call.method == Method::DELETE
        || matches!(
            answer.code(),
            "message-not-found" | "nothing-retained" | super::restoration::NOTHING
        )
        || answer.lacks_queue
}
