//! `/api/v1/topics` and `/api/v1/subscriptions`.

mod shapes;

pub(crate) use shapes::subscription_definition;

use crate::access::Caller;
use crate::api::{App, Parameters, Shared, limit, parameters, ready, refusal};
use crate::arguments::{Arguments, Body};
use crate::erased::erase;
use crate::problem::Problem;
use crate::queues::{Name, forced, name};
use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::routing::get;
use axum::{Json, Router};
use packhorse_api::queues::Removed;
use packhorse_api::topics::{Subscription, SubscriptionArguments, SubscriptionPage, Topic, TopicPage};
use packhorse_broker::{Command, Reply, TopicCommand, TopicReply};
use packhorse_model::ShardId;
use std::sync::Arc;

type Answer<T> = Result<(StatusCode, Json<T>), Problem>;

pub(crate) fn routes() -> Router<Arc<App>> {
    Router::new()
        .route("/topics", get(erase(list_topics)))
        .route("/topics/{name}", get(erase(get_topic)).put(erase(put_topic)).delete(erase(delete_topic)))
        .route("/subscriptions", get(erase(list_subscriptions)).post(erase(create_subscription)))
        .route("/subscriptions/{name}", get(erase(get_subscription)).delete(erase(delete_subscription)))
}

async fn ask(app: &App, caller: &Caller, command: TopicCommand) -> Result<TopicReply, Problem> {
    ready(app)?;
    match app.gateway.ask(ShardId(0), caller.command(Command::Topics(command))).await? {
        Reply::Topics(reply) => Ok(reply),
        other => Err(refusal(other)),
    }
}

fn answer<T>(body: T, new: bool) -> Answer<T> {
    Ok((if new { StatusCode::CREATED } else { StatusCode::OK }, Json(body)))
}

fn topic(reply: TopicReply) -> Answer<Topic> {
    let TopicReply::Topic(report, new) = reply else { return Err(Problem::unexpected_reply()) };
    answer(shapes::topic(report), new)
}

fn subscription(reply: TopicReply) -> Answer<Subscription> {
    let TopicReply::Subscription(report, new) = reply else { return Err(Problem::unexpected_reply()) };
    answer(shapes::subscription(*report), new)
}

fn removed(reply: TopicReply) -> Answer<Removed> {
    let TopicReply::Deleted(name, messages) = reply else { return Err(Problem::unexpected_reply()) };
    answer(Removed { name, messages }, false)
}

/// List topics in name order
#[utoipa::path(
    get, path = "/api/v1/topics",
    params(
        ("limit" = Option<u32>, Query, minimum = 1, maximum = 1000, description = "Page size; 100 by default"),
        ("after" = Option<String>, Query, description = "The `next` value of the previous page"),
    ),
    responses((status = 200, body = TopicPage, description = "One page of topics"))
)]
pub(crate) async fn list_topics(State(app): Shared, caller: Caller, Query(query): Parameters) -> Answer<TopicPage> {
    parameters(&query, &["limit", "after"])?;
    let command = TopicCommand::List { after: query.get("after").cloned(), limit: limit(&query)? };
    let TopicReply::Topics(reports, more) = ask(&app, &caller, command).await? else {
        return Err(Problem::unexpected_reply());
    };
    let next = reports.last().filter(|_| more).map(|last| last.name.clone());
    answer(TopicPage { topics: reports.into_iter().map(shapes::topic).collect(), next }, false)
}

/// Get a topic
#[utoipa::path(
    get, path = "/api/v1/topics/{name}",
    params(("name" = String, Path, description = "Name or address of the topic, percent-encoded")),
    responses((status = 200, body = Topic, description = "Statistics of the topic"))
)]
pub(crate) async fn get_topic(
    State(app): Shared,
    caller: Caller,
    path: Name,
    Query(query): Parameters,
) -> Answer<Topic> {
    parameters(&query, &[])?;
    topic(ask(&app, &caller, TopicCommand::Get(name(path)?)).await?)
}

/// Create a topic
#[utoipa::path(
    put, path = "/api/v1/topics/{name}",
    params(("name" = String, Path, description = "Name or address of the topic, percent-encoded")),
    responses(
        (status = 200, body = Topic, description = "The topic already exists"),
        (status = 201, body = Topic, description = "The topic was created and is durable"),
    )
)]
pub(crate) async fn put_topic(
    State(app): Shared,
    caller: Caller,
    path: Name,
    Query(query): Parameters,
) -> Answer<Topic> {
    parameters(&query, &[])?;
    topic(ask(&app, &caller, TopicCommand::Put(name(path)?)).await?)
}

/// Delete a topic
///
/// Also deletes the subscriptions that name it without a wildcard.
#[utoipa::path(
    delete, path = "/api/v1/topics/{name}",
    params(
        ("name" = String, Path, description = "Name or address of the topic, percent-encoded"),
        ("force" = Option<bool>, Query, description = "Delete the topic even if it has subscriptions or messages"),
    ),
    responses((status = 200, body = Removed, description = "The deletion is durable"))
)]
pub(crate) async fn delete_topic(
    State(app): Shared,
    caller: Caller,
    path: Name,
    Query(query): Parameters,
) -> Answer<Removed> {
    let (force, _) = forced(&query, &caller)?;
    removed(ask(&app, &caller, TopicCommand::Delete { name: name(path)?, force }).await?)
}

/// List subscriptions in the order of their queues' names
#[utoipa::path(
    get, path = "/api/v1/subscriptions",
    params(
        ("topic" = Option<String>, Query, description = "Only subscriptions that get the messages of this topic"),
        ("limit" = Option<u32>, Query, minimum = 1, maximum = 1000, description = "Page size; 100 by default"),
        ("after" = Option<String>, Query, description = "The `next` value of the previous page"),
    ),
    responses((status = 200, body = SubscriptionPage, description = "One page of subscriptions"))
)]
pub(crate) async fn list_subscriptions(
    State(app): Shared,
    caller: Caller,
    Query(query): Parameters,
) -> Answer<SubscriptionPage> {
    parameters(&query, &["topic", "limit", "after"])?;
    let [topic, after] = ["topic", "after"].map(|key| query.get(key).filter(|value| !value.is_empty()).cloned());
    let command = TopicCommand::SubscriptionList { topic, after, limit: limit(&query)? };
    let TopicReply::Subscriptions(reports, more) = ask(&app, &caller, command).await? else {
        return Err(Problem::unexpected_reply());
    };
    let next = reports.last().filter(|_| more).map(|last| last.queue.clone());
    answer(SubscriptionPage { subscriptions: reports.into_iter().map(shapes::subscription).collect(), next }, false)
}

/// Create a durable subscription
///
/// The request is idempotent. A missing topic is created too.
#[utoipa::path(
    post, path = "/api/v1/subscriptions",
    request_body = SubscriptionArguments,
    responses(
        (status = 200, body = Subscription, description = "The subscription already exists with these filters"),
        (status = 201, body = Subscription, description = "The subscription was created and is durable"),
    )
)]
pub(crate) async fn create_subscription(
    State(app): Shared,
    caller: Caller,
    Query(query): Parameters,
    content: Body,
) -> Answer<Subscription> {
    parameters(&query, &[])?;
    let definition = subscription_definition(SubscriptionArguments::parse(content)?)?;
    subscription(ask(&app, &caller, TopicCommand::SubscriptionPut(definition)).await?)
}

/// Get a subscription
#[utoipa::path(
    get, path = "/api/v1/subscriptions/{name}",
    params(("name" = String, Path, description = "Queue, `CLIENT/NAME` or unique name, percent-encoded")),
    responses((status = 200, body = Subscription, description = "Definition and backlog of the subscription"))
)]
pub(crate) async fn get_subscription(
    State(app): Shared,
    caller: Caller,
    path: Name,
    Query(query): Parameters,
) -> Answer<Subscription> {
    parameters(&query, &[])?;
    subscription(ask(&app, &caller, TopicCommand::SubscriptionGet(name(path)?)).await?)
}

/// Delete a subscription
#[utoipa::path(
    delete, path = "/api/v1/subscriptions/{name}",
    params(
        ("name" = String, Path, description = "Queue, `CLIENT/NAME` or unique name, percent-encoded"),
        ("force" = Option<bool>, Query, description = "Delete the subscription even if it has messages or consumers"),
    ),
    responses((status = 200, body = Removed, description = "The deletion is durable"))
)]
pub(crate) async fn delete_subscription(
    State(app): Shared,
    caller: Caller,
    path: Name,
    Query(query): Parameters,
) -> Answer<Removed> {
    let (force, _) = forced(&query, &caller)?;
    removed(ask(&app, &caller, TopicCommand::SubscriptionDelete { name: name(path)?, force }).await?)
}
