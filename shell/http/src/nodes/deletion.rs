//! Deleting a queue, topic or subscription that all nodes share.
//!
//! The broker deletes it on all nodes in one step. This module adds to the answer what each of them
//! held, and keeps a request for one node from destroying the messages of others.

use super::answers::NodeAnswer;
use super::calls::{Call, Nodes};
use super::{ClusterRequest, segment, with_parameter};
use crate::problem::Problem;
use axum::http::Method;
use futures_util::future::{BoxFuture, join_all};
use packhorse_api::nodes::{CLUSTER, NODES, WARNINGS};
use packhorse_broker::{Command, Reply, TopicCommand, TopicReply};
use packhorse_model::QueueName;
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
    fn may_be_in_use(&self) -> bool {
        let has_consumers = self.answer.body["consumers"]
            .as_u64()
            .is_some_and(|count| count > 0);
        self.messages > 0 || has_consumers || self.answer.is_unknown()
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

/// Runs a deletion for which [`is_shared`] holds. `local` is this node's handler.
pub(super) async fn run(
    request: &ClusterRequest,
    local: BoxFuture<'_, NodeAnswer>,
) -> Result<NodeAnswer, Problem> {
    let parts = survey(request).await;
    let scope = &request.scope;
    if scope.needs_all
        && let Some(part) = parts.iter().find(|part| part.answer.is_unavailable())
    {
        let detail = format!("carried out on no node; {}", part.answer.error());
        return Err(Problem::unavailable("cluster-incomplete", detail));
    }

    let is_forced = request.query.flag("force")?;
    if scope.is_for_one && is_forced {
        let node = scope
            .remote
            .as_ref()
            .unwrap_or(&request.nodes.app.node.name);
        let mut others = parts.iter().filter(|part| part.answer.node != *node);
        if others.any(Part::may_be_in_use) {
            let named = parts.iter().find(|part| part.answer.node == *node);
            return Ok(purge(request, named.ok_or_else(Problem::unexpected_reply)?).await);
        }
    }

    let answer = local.await;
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
        "complete": !parts.iter().any(|part| part.answer.is_unknown()),
        "messages": answer.body["messages"],
        NODES: entries,
    });

    let unchecked = parts.iter().filter(|part| part.answer.is_unavailable());
    let warnings = Vec::from_iter(unchecked.map(|part| warning(&part.answer.node, is_forced)));
    if !warnings.is_empty() {
        answer.body[CLUSTER][WARNINGS] = warnings.into();
    }
    Ok(answer)
}

/// Says what a deletion does to the messages of a node that has not answered.
fn warning(node: &str, is_forced: bool) -> String {
    let outcome = if is_forced {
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
    result.body = json!({ "name": part.answer.body[field], "messages": messages });
    result.labeled()
}

async fn survey(request: &ClusterRequest) -> Vec<Part> {
    let nodes = &request.nodes;
    let call = Call::get(request.uri.split('?').next().unwrap_or_default());
    let answers = nodes
        .ask_all(nodes.ask(&nodes.app.node.name, &call), &call)
        .await;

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
            subscriptions_of(&request.nodes, &answer).await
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
async fn subscriptions_of(nodes: &Nodes, topic: &NodeAnswer) -> Vec<Value> {
    let mut found = Vec::new();
    let Some(name) = topic.body["name"].as_str() else {
        return found;
    };

    let mut uri = with_parameter("/api/v1/subscriptions?limit=1000", "topic", Some(name));
    loop {
        let page = nodes.ask(&topic.node, &Call::get(&uri)).await.body;
        for subscription in page["subscriptions"].as_array().into_iter().flatten() {
            if subscription["topic"] == name {
                found.push(subscription.clone());
            }
        }

        let Some(next) = page["next"].as_str() else {
            return found;
        };
        uri = with_parameter(&uri, "after", Some(next));
    }
}
