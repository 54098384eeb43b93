//! `/api/v1/topics` and `/api/v1/subscriptions`.

mod shapes;

pub(crate) use shapes::subscription_definition;

use crate::access::Caller;
use crate::api::{Answer, App, Shared, StatusAnswer, created_if, refusal};
use crate::arguments::{Arguments, Body};
use crate::permanence::Permanence;
use crate::problem::Problem;
use crate::queues::forced;
use crate::request::{ApiRequest, next_cursor};
use crate::settings;
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use packhorse_api::queues::Removed;
use packhorse_api::settings::settings_json;
use packhorse_api::topics::{
    Subscription, SubscriptionArguments, SubscriptionPage, Topic, TopicPage,
};
use packhorse_broker::{Command, Reply, TopicCommand, TopicReply};
use packhorse_model::PolicyPatch;

async fn ask(app: &App, caller: &Caller, command: TopicCommand) -> Result<TopicReply, Problem> {
    match app.ask(caller.command(Command::Topics(command))).await? {
        Reply::Topics(reply) => Ok(reply),
        other => Err(refusal(other)),
    }
}

fn topic(reply: TopicReply) -> StatusAnswer<Topic> {
    let TopicReply::Topic(report, new) = reply else {
        return Err(Problem::unexpected_reply());
    };
    created_if(new, shapes::topic(report))
}

fn subscription(reply: TopicReply) -> StatusAnswer<Subscription> {
    let TopicReply::Subscription(report, new) = reply else {
        return Err(Problem::unexpected_reply());
    };
    created_if(new, shapes::subscription(*report))
}

async fn delete(
    app: &App,
    request: &ApiRequest,
    command: TopicCommand,
    permanence: Permanence,
) -> Answer<Removed> {
    let command = permanence.apply(app, Command::Topics(command), &request.bounds);
    match app.ask(request.caller.command(command)).await? {
        Reply::Topics(TopicReply::Deleted(name, messages)) => Ok(Json(Removed {
            name,
            messages,
            kept: false,
        })),
        other => Err(refusal(other)),
    }
}

/// List topics in name order
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/topics",
    params(
        ("limit" = Option<u32>, Query, minimum = 1, maximum = 1000, description = "Page size; 100 by default"),
        ("after" = Option<String>, Query, description = "The `next` value of the previous page"),
    ),
    responses((status = 200, body = TopicPage, description = "One page of topics"))
))]
pub(crate) async fn list_topics(State(app): Shared, request: ApiRequest) -> Answer<TopicPage> {
    request.query.allow(&["limit", "after"])?;
    let command = TopicCommand::List {
        after: request.query.get("after").cloned(),
        limit: request.query.limit()?,
    };
    let TopicReply::Topics(reports, more) = ask(&app, &request.caller, command).await? else {
        return Err(Problem::unexpected_reply());
    };

    let next = next_cursor(&reports, more, |report| &report.name);
    Ok(Json(TopicPage {
        topics: reports.into_iter().map(shapes::topic).collect(),
        next,
    }))
}

/// Get a topic
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/topics/{name}",
    params(("name" = String, Path, description = "Name or address of the topic, percent-encoded")),
    responses((status = 200, body = Topic, description = "Statistics of the topic"))
))]
pub(crate) async fn get_topic(State(app): Shared, request: ApiRequest) -> StatusAnswer<Topic> {
    request.query.allow(&[])?;
    topic(ask(&app, &request.caller, TopicCommand::Get(request.name()?)).await?)
}

/// Create a topic
#[cfg_attr(test, utoipa::path(
    put, path = "/api/v1/topics/{name}",
    params(("name" = String, Path, description = "Name or address of the topic, percent-encoded")),
    responses(
        (status = 200, body = Topic, description = "The topic already exists"),
        (status = 201, body = Topic, description = "The topic was created and is durable"),
    )
))]
pub(crate) async fn put_topic(State(app): Shared, request: ApiRequest) -> StatusAnswer<Topic> {
    request.query.allow(&[])?;
    topic(ask(&app, &request.caller, TopicCommand::Put(request.name()?)).await?)
}

/// Delete a topic
///
/// Also deletes the subscriptions that name it without a wildcard.
#[cfg_attr(test, utoipa::path(
    delete, path = "/api/v1/topics/{name}",
    params(
        ("name" = String, Path, description = "Name or address of the topic, percent-encoded"),
        ("force" = Option<bool>, Query, description = "Delete the topic even if it has subscriptions or messages"),
        Permanence,
    ),
    responses((status = 200, body = Removed, description = "The deletion is durable"))
))]
pub(crate) async fn delete_topic(State(app): Shared, mut request: ApiRequest) -> Answer<Removed> {
    let permanence = Permanence::take(&mut request.query)?;

    let (force, _) = forced(&request)?;
    let command = TopicCommand::Delete {
        name: request.name()?,
        force,
    };
    delete(&app, &request, command, permanence).await
}

/// List subscriptions in the order of their queues' names
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/subscriptions",
    params(
        ("topic" = Option<String>, Query, description = "Only subscriptions that get the messages of this topic"),
        ("limit" = Option<u32>, Query, minimum = 1, maximum = 1000, description = "Page size; 100 by default"),
        ("after" = Option<String>, Query, description = "The `next` value of the previous page"),
    ),
    responses((status = 200, body = SubscriptionPage, description = "One page of subscriptions"))
))]
pub(crate) async fn list_subscriptions(
    State(app): Shared,
    request: ApiRequest,
) -> Answer<SubscriptionPage> {
    request.query.allow(&["topic", "limit", "after"])?;
    let [topic, after] = ["topic", "after"].map(|key| request.query.given(key).cloned());
    let command = TopicCommand::SubscriptionList {
        topic,
        after,
        limit: request.query.limit()?,
    };
    let TopicReply::Subscriptions(reports, more) = ask(&app, &request.caller, command).await?
    else {
        return Err(Problem::unexpected_reply());
    };

    let next = next_cursor(&reports, more, |report| &report.queue);
    Ok(Json(SubscriptionPage {
        subscriptions: reports.into_iter().map(shapes::subscription).collect(),
        next,
    }))
}

/// Create a durable subscription
///
/// The request is idempotent. A missing topic is created too.
#[cfg_attr(test, utoipa::path(
    post, path = "/api/v1/subscriptions",
    request_body = SubscriptionArguments,
    responses(
        (status = 200, body = Subscription, description = "The subscription already exists with these filters"),
        (status = 201, body = Subscription, description = "The subscription was created and is durable"),
    )
))]
pub(crate) async fn create_subscription(
    State(app): Shared,
    request: ApiRequest,
    content: Body,
) -> StatusAnswer<Subscription> {
    request.query.allow(&[])?;
    let arguments = SubscriptionArguments::parse(content)?;
    let retention = shapes::retention(&arguments)?;
    let command = TopicCommand::SubscriptionPut(subscription_definition(arguments)?);
    let (status, mut created) = subscription(ask(&app, &request.caller, command).await?)?;

    if retention != PolicyPatch::default() {
        let name = created.queue.clone();
        let updated =
            settings::update(&app, &request.caller, name, settings_json(&retention)).await;
        let queue = updated.map_err(|mut problem| {
            let preface = "the subscription exists, but its retention was not set: ";
            problem.detail.insert_str(0, preface);
            problem
        })?;

        created.warnings = queue.warnings;
        if status != StatusCode::CREATED {
            created.impact = queue.impact;
        }
    }
    Ok((status, created))
}

/// Get a subscription
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/subscriptions/{name}",
    params(("name" = String, Path, description = "Queue, `CLIENT/NAME` or unique name, percent-encoded")),
    responses((status = 200, body = Subscription, description = "Definition and backlog of the subscription"))
))]
pub(crate) async fn get_subscription(
    State(app): Shared,
    request: ApiRequest,
) -> StatusAnswer<Subscription> {
    request.query.allow(&[])?;
    let command = TopicCommand::SubscriptionGet(request.name()?);
    subscription(ask(&app, &request.caller, command).await?)
}

/// Delete a subscription
#[cfg_attr(test, utoipa::path(
    delete, path = "/api/v1/subscriptions/{name}",
    params(
        ("name" = String, Path, description = "Queue, `CLIENT/NAME` or unique name, percent-encoded"),
        ("force" = Option<bool>, Query, description = "Delete the subscription even if it has messages or consumers"),
        Permanence,
    ),
    responses((status = 200, body = Removed, description = "The deletion is durable"))
))]
pub(crate) async fn delete_subscription(
    State(app): Shared,
    mut request: ApiRequest,
) -> Answer<Removed> {
    let permanence = Permanence::take(&mut request.query)?;

    let (force, _) = forced(&request)?;
    let command = TopicCommand::SubscriptionDelete {
        name: request.name()?,
        force,
    };
    delete(&app, &request, command, permanence).await
}
