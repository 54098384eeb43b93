//! Actions on messages.

use super::queues::on_queue;
use super::{Action, Input, Kind};
use crate::console::form::Fields;
use crate::console::format::Number;
use crate::console::pages::message::{self, Body, FILTERS, filter_names};
use crate::console::visit::Visit;
use crate::problem::Problem;
use crate::routes;
use crate::service::{Draft, Request, body_field, encode};
use packhorse_api::field;
use packhorse_api::messages::{BulkArguments, MessageCount, MessageFields, SequenceNumber};
use packhorse_api::nodes::by_node;
use packhorse_api::operations::Operation;
use packhorse_api::queues::Counts;
use serde_json::Value;

/// How long a bulk operation may run before its progress is shown instead of its result.
const WAIT_MS: u32 = 2000;

fn properties() -> Input<MessageFields> {
    Input::new(
        body_field!(MessageFields.properties),
        "Properties",
        Kind::Properties,
    )
    .hint("A JSON object, or one name=value per line.")
}

pub(super) fn send(query: &Fields) -> Action<MessageFields> {
    Action {
        title: format!("Send a message to {}", query.get("name")),
        consequence:
            "It goes straight into this queue, past forwarding rules and duplicate detection."
                .into(),
        button: "Send",
        inputs: vec![
            Input::new(body_field!(MessageFields.body), "Body", Kind::TextBody),
            properties(),
            Input::new(body_field!(MessageFields.reply_to), "Reply to", Kind::Text),
            Input::new(
                body_field!(MessageFields.correlation_id),
                "Correlation ID",
                Kind::Text,
            ),
            Input::new(
                body_field!(MessageFields.ttl_ms),
                "Time to live",
                Kind::Duration,
            )
            .hint("Such as 30s or 2h."),
            Input::new(body_field!(MessageFields.delay_ms), "Delay", Kind::Duration)
                .hint("Such as 30s or 2h."),
            Input::new(body_field!(MessageFields.group_id), "Group", Kind::Text).advanced(),
            Input::new(
                body_field!(MessageFields.message_id),
                "Message ID",
                Kind::Text,
            )
            .advanced(),
            Input::new(
                body_field!(MessageFields.content_type),
                "Content type",
                Kind::Text,
            )
            .advanced(),
            Input::new(body_field!(MessageFields.priority), "Priority", Kind::Count)
                .hint("0 to 9. The default is 4.")
                .advanced(),
        ],
        body: Draft::empty().with(body_field!(MessageFields.body), ""),
        done: "Sent",
        ..on_queue(query, routes::send)
    }
}

fn publish(query: &Fields, address: &str, page: &str) -> Action<MessageFields> {
    Action {
        title: format!("Publish a message to {}", query.get("name")),
        consequence: String::new(),
        button: "Publish",
        request: routes::publish(address).any_response(),
        done: "Published",
        back: query.forward(page, &["name"]),
        ..send(query)
    }
}

pub(super) fn publish_to_topic(query: &Fields) -> Action<MessageFields> {
    publish(
        query,
        &format!("/topics/{}", encode(query.get("name"))),
        "/console/topic",
    )
}

pub(super) fn publish_to_exchange(query: &Fields, form: &Fields) -> Action<MessageFields> {
    let address = format!(
        "/exchanges/{}/{}",
        encode(query.get("name")),
        encode(form.get("key"))
    );
    let mut action = publish(query, &address, "/console/exchange");
    action
        .inputs
        .insert(0, Input::named("key", "Routing key", Kind::Parameter));
    action
}

/// Says how many messages the filters of a bulk action select now.
pub(super) async fn count(visit: &Visit) -> Result<String, Problem> {
    let queue = visit.query.get("name");
    let is_filtered = filter_names()
        .iter()
        .any(|name| !visit.query.get(name).is_empty());

    let (count, shares) = if is_filtered {
        let request = visit
            .query
            .add_to(routes::count_matches(queue), &filter_names());
        let reply = visit.call(request).await?;
        (
            reply.body,
            by_node(&reply.by_node, field!(MessageCount.messages)),
        )
    } else {
        let reply = visit.call(routes::get_queue(queue)).await?;
        let count = MessageCount {
            messages: reply.body.counts.depth,
            partial: false,
        };
        (count, by_node(&reply.by_node, field!(Counts.depth)))
    };

    let at_least = if count.partial { "at least " } else { "" };
    let messages = count.messages.of("message");
    let shares = if visit.is_cluster() {
        format!(" ({shares})")
    } else {
        String::new()
    };
    Ok(format!("This selects {at_least}{messages}{shares}. "))
}

pub(super) async fn edit_and_retry(visit: &Visit) -> Result<Action<MessageFields>, Problem> {
    let message = message::get(visit).await?;
    let fields = message.content();
    let origin = fields
        .dead_letter
        .as_ref()
        .map_or("its original queue", |letter| &letter.origin);

    let (note, inputs) = if message.truncated {
        ("It is too large to edit.", Vec::new())
    } else {
        let current = Value::Object(fields.properties.clone().unwrap_or_default());
        (
            "Edits replace the original.",
            vec![
                body(&Body::new(&message, &fields)),
                properties().value(format!("{current:#}")),
            ],
        )
    };

    Ok(Action {
        title: format!("Edit and retry message {}", message.sequence),
        consequence: format!(
            "The message leaves {} and goes to the end of {origin}. {note}",
            visit.query.get("name")
        ),
        button: "Retry",
        inputs,
        done: "Retried",
        ..on_queue(&visit.query, |queue| {
            routes::retry_message(queue, &message.sequence)
        })
    })
}

/// Chooses a notation that keeps the body's type.
fn body(body: &Body<'_>) -> Input<MessageFields> {
    let input = |kind| Input::new(body_field!(MessageFields.body), "Body", kind);
    match (body.value, body.text()) {
        (Value::String(text), _) => input(Kind::TextBody).value(text),
        (value, _) if body.is_structured() => input(Kind::JsonBody)
            .value(format!("{value:#}"))
            .hint("An AMQP value as JSON."),
        (_, Some(text)) => input(Kind::Utf8Body).value(text),
        (_, None) => input(Kind::Base64Body)
            .value(body.base64)
            .hint("Binary data in Base64."),
    }
}

/// Begins a bulk action on one message, or on those that the query's filters select.
fn bulk(
    query: &Fields,
    verb: &'static str,
    route: fn(&str) -> Request<Operation, BulkArguments>,
) -> Action<BulkArguments> {
    let mut filters = Draft::of(&BulkArguments::default());
    let mut conditions = Vec::new();
    for field in FILTERS {
        let value = query.get(field.name());
        if !value.is_empty() {
            filters.set(field, value);
            conditions.push(format!(" with {} “{value}”", field.name()));
        }
    }
    let conditions = conditions.join(" and");

    let queue = query.get("name");
    let sequence = query.get("sequence");
    let (number, node) = packhorse_api::nodes::split_id(sequence).unwrap_or((sequence, ""));
    let (subject, body) = if sequence.is_empty() {
        let subject = format!("all messages in {queue}{conditions}");
        (subject, filters)
    } else {
        let subject = format!("message {sequence} in {queue}");
        let arguments = BulkArguments {
            sequences: Some(vec![SequenceNumber::Text(number.into())]),
            ..BulkArguments::default()
        };
        (subject, Draft::of(&arguments))
    };

    let request = |queue: &str| {
        route(queue)
            .query("wait", &WAIT_MS.to_string())
            .optional("node", node)
    };
    Action {
        title: format!("{verb} {subject}?"),
        button: verb,
        body,
        ..on_queue(query, request)
    }
}

pub(super) fn retry(query: &Fields) -> Action<BulkArguments> {
    Action {
        consequence: "Each dead letter goes to the end of the queue that it came from.".into(),
        done: "Retried",
        back: "/console/dead-letters".into(),
        ..bulk(query, "Retry", routes::retry_messages)
    }
}

pub(super) fn relocate(query: &Fields) -> Action<BulkArguments> {
    Action {
        consequence: "Messages go to the end of the target queue. Those that a consumer or \
                      transaction holds stay."
            .into(),
        inputs: vec![
            Input::new(body_field!(BulkArguments.to), "Target queue", Kind::Text).required(),
        ],
        done: "Moved",
        ..bulk(query, "Move", routes::move_messages)
    }
}

pub(super) fn delete(query: &Fields) -> Action<BulkArguments> {
    Action {
        consequence: "Messages that a consumer or transaction holds stay.".into(),
        destructive: true,
        dry_run: Some(body_field!(BulkArguments.dry_run)),
        done: "Deleted",
        ..bulk(query, "Delete", routes::delete_messages)
    }
}
