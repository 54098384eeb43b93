//! Deleting a queue, topic or subscription that all nodes share.
//!
//! The broker deletes it on all nodes in one step. Before that, this module asks each node what it
//! holds, so that the [`Coordinator`] can apply the request's scope, and adds that to the answer.

use super::answers::NodeAnswer;
use super::calls::{Call, Nodes};
use super::gathering::{self, Location, not_carried_out};
use super::{ClusterRequest, deadlines, segment, with_parameter};
use crate::problem::Problem;
use crate::service::Invocation;
use axum::http::Method;
use futures_util::future::join_all;
use packhorse_api::field;
use packhorse_api::nodes::{CLUSTER, NODES, WARNINGS};
use packhorse_api::queues::Removed;
use packhorse_api::retention::RetainedSpace;
use packhorse_broker::coordinator::{Coordinator, Counts, Decision, NodeResult, Operation, Scope};
use packhorse_broker::{Command, Reply, TopicCommand, TopicReply};
use packhorse_model::{QueueName, SortedSet};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

const QUEUE: &str = "/api/v1/queues/{name}";
const SUBSCRIPTION: &str = "/api/v1/subscriptions/{name}";
const TOPIC: &str = "/api/v1/topics/{name}";

/// What one node holds just before the deletion.
struct Part {
    answer: NodeAnswer,
    messages: u64,
    /// The names of the queues that hold the messages.
    queues: Vec<String>,
}

impl Part {
    fn result(&self) -> NodeResult<Counts> {
        let answer = &self.answer;
        if answer.is_ok() {
            NodeResult::Done(Counts {
                messages: self.messages,
                consumers: answer.body["consumers"].as_u64().unwrap_or(0),
            })
        } else if answer.is_unavailable() {
            NodeResult::Silent
        } else if answer.is_unknown() {
            NodeResult::Failed
        } else {
            NodeResult::Absent
        }
    }
}

/// Returns whether a request deletes something that all nodes share.
pub(super) async fn is_shared(request: &ClusterRequest, method: &Method) -> bool {
    let Some((_, name)) = segment(&request.route, &request.uri, "{name}") else {
        return false;
    };
    let lookup = match request.route.as_str() {
        _ if method != Method::DELETE => return false,
        QUEUE => Command::QueueGet { name },
        SUBSCRIPTION => Command::Topics(TopicCommand::SubscriptionGet(name)),
        TOPIC => Command::Topics(TopicCommand::Get(name)),
        _ => return false,
    };

    let command = Command::As {
        user: request.nodes.principal.clone(),
        command: Box::new(lookup),
    };
    match request.nodes.app.ask(command).await {
        Ok(Reply::Queue(queue)) => !queue.id.is_transient(),
        Ok(Reply::Topics(TopicReply::Subscription(subscription, _))) => subscription.durable,
        Ok(Reply::Topics(TopicReply::Topic(topic, _))) => {
            QueueName::new(&topic.name).is_ok_and(|name| !name.is_temporary())
        }
        _ => false,
    }
}

/// Runs a deletion for which [`is_shared`] holds.
pub(super) async fn run(
    request: &ClusterRequest,
    mut invocation: Invocation,
) -> Result<NodeAnswer, Problem> {
    let is_forced = request.query.flag("force");
    let operation = Operation::Delete {
        force: matches!(is_forced, Ok(true)),
    };
    let scope = scope_of(request);
    let mut coordinator = Coordinator::new(operation, scope.clone(), request.nodes.all());

    let parts = survey(request, &coordinator.nodes()).await;
    for part in &parts {
        coordinator.record(part.answer.node.clone(), part.result());
    }

    let part_of = |node: String| {
        let part = parts.iter().find(|part| part.answer.node == node);
        part.ok_or_else(Problem::unexpected_reply)
    };
    match coordinator.decide() {
        Decision::Proceed => {}
        Decision::Incomplete(node) => return Err(not_carried_out(&part_of(node)?.answer)),
        Decision::PurgeInstead(node) => return Ok(purge(request, part_of(node)?).await),
    }

    let is_forced = is_forced?;
    if !is_forced {
        check_needed_nodes(request, &parts).await?;
    }
    if let Scope::Node(node) = &scope
        && is_forced
        && would_erase_elsewhere(request, node, &parts).await
    {
        return Ok(purge(request, part_of(node.clone())?).await);
    }

    let forced_node = match scope {
        Scope::Node(node) if is_forced && request.route != TOPIC => Some(node),
        _ => None,
    };

    // Another node may have got a message since the survey, so the broker checks them again.
    invocation.bounds.limits.node = forced_node.clone();
    let answer = request.run_here(invocation).await;
    if let Some(node) = &forced_node
        && matches!(answer.code(), "queue-in-use" | "subscription-in-use")
    {
        return Ok(purge(request, part_of(node.clone())?).await);
    }
    if !answer.is_ok() {
        return Ok(answer);
    }

    let mut entries = Vec::new();
    for part in &parts {
        let mut entry = part.answer.entry(part.answer.found(), &[]);
        if part.answer.is_ok() {
            entry["result"] = json!({ "name": answer.body["name"], "messages": part.messages });
        }
        entries.push(entry);
    }

    let mut answer = answer.labeled();
    answer.body[CLUSTER] = json!({
        "complete": coordinator.is_complete(),
        "messages": answer.body["messages"],
        NODES: entries,
    });

    let is_unconditional = is_forced && forced_node.is_none();
    let silent = coordinator.silent();
    let warnings = Vec::from_iter(silent.map(|node| warning(node, is_unconditional)));
    if !warnings.is_empty() {
        answer.body[CLUSTER][WARNINGS] = warnings.into();
    }
    Ok(answer)
}

/// Fails if a node that has not answered may hold messages that the deletion would end.
async fn check_needed_nodes(request: &ClusterRequest, parts: &[Part]) -> Result<(), Problem> {
    let Some(silent) = parts.iter().find(|part| part.answer.is_unavailable()) else {
        return Ok(());
    };

    let queues = SortedSet::from_iter(parts.iter().flat_map(|part| &part.queues));
    for queue in queues {
        if let Location::Spread = gathering::locate(&request.nodes, queue).await? {
            return Err(not_carried_out(&silent.answer));
        }
    }
    Ok(())
}

/// Translates the parameters `cluster` and `node`.
fn scope_of(request: &ClusterRequest) -> Scope<String> {
    let asked = &request.scope;
    if asked.needs_all {
        Scope::All
    } else if asked.is_for_one {
        let here = &request.nodes.app.node.name;
        Scope::Node(asked.remote.as_ref().unwrap_or(here).clone())
    } else {
        Scope::Reachable
    }
}

/// Returns whether a deletion is permanent, and a node other than `meant` may have retained messages.
async fn would_erase_elsewhere(request: &ClusterRequest, meant: &str, parts: &[Part]) -> bool {
    if !deadlines::is_permanent(&request.uri) {
        return false;
    }

    for part in parts.iter().filter(|part| part.answer.node != meant) {
        for queue in &part.queues {
            let name = utf8_percent_encode(queue, NON_ALPHANUMERIC);
            let call = Call::get(&format!("/api/v1/queues/{name}/retained"));
            let answer = request.nodes.ask(&part.answer.node, &call).await;
            if answer.body[field!(RetainedSpace.retained)] != 0 {
                return true;
            }
        }
    }
    false
}

/// Says what a deletion does to the messages of a node that has not answered.
fn warning(node: &str, is_unconditional: bool) -> String {
    let outcome = if is_unconditional {
        "are not counted, and are deleted in the same way when it returns; those that it accepts while cut off become dead letters"
    } else {
        "become dead letters when it returns"
    };
    format!("node {node} was not checked: any messages that it holds {outcome}")
}

/// Removes one node's messages, and leaves the definition for the nodes that still need it.
async fn purge(request: &ClusterRequest, part: &Part) -> NodeAnswer {
    let mut result = part.answer.clone();
    if !result.is_ok() {
        return result.labeled();
    }

    let (_, query) = request.uri.split_once('?').unwrap_or_default();
    let mut messages = 0;
    for queue in &part.queues {
        let name = utf8_percent_encode(queue, NON_ALPHANUMERIC);
        let call = Call {
            method: Method::DELETE,
            uri: format!("/api/v1/queues/{name}/messages?{query}"),
            ..Call::default()
        };
        let answer = request.nodes.ask(&result.node, &call).await;
        if !answer.is_ok() {
            return answer.labeled();
        }
        messages += answer.body["messages"].as_u64().unwrap_or(0);
    }

    let field = if request.route == SUBSCRIPTION {
        "queue"
    } else {
        "name"
    };
    result.body = packhorse_api::to_json(&Removed {
        name: part.answer.body[field].as_str().unwrap_or_default().into(),
        messages,
        kept: true,
    });
    result.labeled()
}

async fn survey(request: &ClusterRequest, nodes: &[String]) -> Vec<Part> {
    let call = Call::get(request.uri.split('?').next().unwrap_or_default());
    let asked = nodes.iter().map(|node| request.nodes.ask(node, &call));
    let answers = join_all(Vec::from_iter(asked)).await;

    let counted = answers.into_iter().map(|answer| count(request, answer));
    join_all(Vec::from_iter(counted)).await
}

async fn count(request: &ClusterRequest, answer: NodeAnswer) -> Part {
    let number = |value: &Value| value.as_u64().unwrap_or(0);
    let body = &answer.body;
    let mut messages = 0;
    let mut queues = Vec::new();

    let subscriptions = match request.route.as_str() {
        SUBSCRIPTION => vec![body.clone()],
        TOPIC => {
            messages += number(&body["pending"]);
            match subscriptions_of(&request.nodes, &answer).await {
                Ok(subscriptions) => subscriptions,
                // The node must not count as empty.
                Err(failure) => {
                    return Part {
                        answer: failure,
                        messages,
                        queues,
                    };
                }
            }
        }
        _ => {
            messages += number(&body["depth"]) + number(&body["staged"]);
            queues.extend(body["name"].as_str().map(String::from));
            Vec::new()
        }
    };
    for subscription in subscriptions {
        messages += number(&subscription["messages"]);
        queues.extend(subscription["queue"].as_str().map(String::from));
    }
    Part {
        answer,
        messages,
        queues,
    }
}

/// Returns one node's reports on the subscriptions that end with a topic.
async fn subscriptions_of(nodes: &Nodes, topic: &NodeAnswer) -> Result<Vec<Value>, NodeAnswer> {
    let mut found = Vec::new();
    let Some(name) = topic.body["name"].as_str() else {
        return Ok(found);
    };

    let mut uri = with_parameter("/api/v1/subscriptions?limit=1000", "topic", Some(name));
    loop {
        let answer = nodes.ask(&topic.node, &Call::get(&uri)).await;
        if !answer.is_ok() {
            return Err(answer);
        }

        let page = answer.body;
        for subscription in page["subscriptions"].as_array().into_iter().flatten() {
            if subscription["topic"] == name {
                found.push(subscription.clone());
            }
        }

        let Some(next) = page["next"].as_str() else {
            return Ok(found);
        };
        uri = with_parameter(&uri, "after", Some(next));
    }
}
