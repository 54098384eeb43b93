//! Deleting a queue, topic or subscription that all nodes share.
//!
//! The broker deletes it on all nodes in one step. This module checks that the request means all
//! nodes, and adds to the answer what each of them held.

use super::answers::NodeAnswer;
use super::calls::{Call, Nodes};
use super::{ClusterRequest, segment, with_parameter};
use crate::problem::Problem;
use axum::http::{Method, StatusCode};
use futures_util::future::{BoxFuture, join_all};
use packhorse_api::nodes::{CLUSTER, NODES};
use packhorse_broker::{Command, Reply, TopicCommand, TopicReply};
use packhorse_model::QueueName;
use serde_json::json;

const QUEUE: &str = "/api/v1/queues/{name}";
const SUBSCRIPTION: &str = "/api/v1/subscriptions/{name}";
const TOPIC: &str = "/api/v1/topics/{name}";

/// What one node holds just before the deletion.
struct Part {
    answer: NodeAnswer,
    messages: u64,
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
    check_scope(request, &parts)?;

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
    Ok(answer)
}

/// Refuses a deletion that needs all nodes while one is unavailable, and a forced one that names
/// one node but could destroy messages on another.
fn check_scope(request: &ClusterRequest, parts: &[Part]) -> Result<(), Problem> {
    let scope = &request.scope;
    if scope.needs_all
        && let Some(part) = parts.iter().find(|part| part.answer.is_unavailable())
    {
        let detail = format!("carried out on no node; {}", part.answer.error());
        return Err(Problem::unavailable("cluster-incomplete", detail));
    }

    if !scope.is_for_one || !request.query.flag("force")? {
        return Ok(());
    }
    let named = scope
        .remote
        .as_ref()
        .unwrap_or(&request.nodes.app.node.name);
    let mut others = parts.iter().filter(|part| part.answer.node != *named);
    let Some(holder) = others.find(|part| part.messages > 0 || part.answer.is_unknown()) else {
        return Ok(());
    };

    let code = match request.route.as_str() {
        SUBSCRIPTION => "subscription-in-use",
        TOPIC => "topic-in-use",
        _ => "queue-in-use",
    };
    let detail = format!(
        "a deletion applies to all nodes, and node {} may hold messages too; leave out --node to \
         lose them, or use `packhorse queue purge --node {named}`",
        holder.answer.node
    );
    Err(Problem::new(StatusCode::CONFLICT, code, detail))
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
    let field = |name: &str| answer.body[name].as_u64().unwrap_or(0);
    let messages = match request.route.as_str() {
        SUBSCRIPTION => field("messages"),
        TOPIC => field("pending") + count_in_subscriptions(&request.nodes, &answer).await,
        _ => field("depth") + field("staged"),
    };
    Part { answer, messages }
}

/// Counts one node's messages in the subscriptions that end with a topic.
async fn count_in_subscriptions(nodes: &Nodes, topic: &NodeAnswer) -> u64 {
    let Some(name) = topic.body["name"].as_str() else {
        return 0;
    };

    let mut uri = with_parameter("/api/v1/subscriptions?limit=1000", "topic", Some(name));
    let mut messages = 0;
    loop {
        let page = nodes.ask(&topic.node, &Call::get(&uri)).await.body;
        for subscription in page["subscriptions"].as_array().into_iter().flatten() {
            if subscription["topic"] == name {
                messages += subscription["messages"].as_u64().unwrap_or(0);
            }
        }

        let Some(next) = page["next"].as_str() else {
            return messages;
        };
        uri = with_parameter(&uri, "after", Some(next));
    }
}
