//! Actions on messages.

use super::queues::on_queue;
use super::{Action, Input, Kind};
use crate::console::form::{Fields, encode, url};
use crate::console::pages::message::{self, Body, FILTERS};
use crate::console::visit::Visit;
use crate::problem::Problem;
use axum::http::Method;
use packhorse_api::messages::{BulkArguments, MessageFields, SequenceNumber};
use packhorse_api::{field, to_json};
use serde_json::Value;

/// How long a bulk operation may run before its progress is shown instead of its result.
const WAIT_MS: u32 = 2000;

fn properties() -> Input {
    Input::new(field!(MessageFields.properties), "Properties", Kind::Properties)
        .hint("A JSON object, or one name=value per line.")
}

pub(super) fn send(query: &Fields) -> Action {
    Action {
        title: format!("Send a message to {}", query.get("name")),
        button: "Send",
        inputs: vec![
            Input::new(field!(MessageFields.body), "Body", Kind::TextBody),
            properties(),
            Input::new(field!(MessageFields.message_id), "Message ID", Kind::Text),
            Input::new(field!(MessageFields.content_type), "Content type", Kind::Text),
            Input::new(field!(MessageFields.priority), "Priority", Kind::Count).hint("0 to 9. The default is 4."),
        ],
        body: Value::from_iter([(field!(MessageFields.body), "")]),
        done: "Sent",
        ..on_queue(query, Method::POST, "/messages")
    }
}

pub(super) async fn edit_and_retry(visit: &Visit) -> Result<Action, Problem> {
    let message = message::get(visit).await?;
    let fields = message.content();
    let origin = fields.dead_letter.as_ref().map_or("its original queue", |letter| &letter.origin);
    let (note, inputs) = if message.truncated {
        ("It is too large to edit.", Vec::new())
    } else {
        let current = Value::Object(fields.properties.clone().unwrap_or_default());
        (
            "Edits replace the original.",
            vec![body(&Body::new(&message, &fields)), properties().value(format!("{current:#}"))],
        )
    };
    Ok(Action {
        title: format!("Edit and retry message {}", message.sequence),
        consequence: format!("The message leaves {} and goes to the end of {origin}. {note}", visit.query.get("name")),
        button: "Retry",
        inputs,
        done: "Retried",
        ..on_queue(&visit.query, Method::POST, &format!("/messages/{}/retry", encode(&message.sequence)))
    })
}

/// Chooses a notation that keeps the body's type.
fn body(body: &Body<'_>) -> Input {
    let input = |kind| Input::new(field!(MessageFields.body), "Body", kind);
    match (body.value, body.text()) {
        (Value::String(text), _) => input(Kind::TextBody).value(text),
        (value, _) if body.is_structured() => {
            input(Kind::JsonBody).value(format!("{value:#}")).hint("An AMQP value as JSON.")
        }
        (_, Some(text)) => input(Kind::Utf8Body).value(text),
        (_, None) => input(Kind::Base64Body).value(body.base64).hint("Binary data in Base64."),
    }
}

/// Begins a bulk action on one message, or on those that the query's filters select.
fn bulk(query: &Fields, verb: &'static str) -> Action {
    let filters = FILTERS.iter().map(|name| (*name, query.get(name))).filter(|(_, value)| !value.is_empty());
    let conditions =
        Vec::from_iter(filters.clone().map(|(name, value)| format!(" with {name} “{value}”"))).join(" and");
    let (number, node) = packhorse_api::nodes::split_id(query.get("sequence")).unwrap_or((query.get("sequence"), ""));
    let (subject, body) = match (query.get("sequence"), query.get("name")) {
        ("", queue) => (format!("all messages in {queue}{conditions}"), Value::from_iter(filters)),
        (sequence, queue) => {
            let sequences = Some(vec![SequenceNumber::Text(number.into())]);
            (
                format!("message {sequence} in {queue}"),
                to_json(&BulkArguments { sequences, ..BulkArguments::default() }),
            )
        }
    };
    let path = url(&format!("/messages/{}?wait={WAIT_MS}", verb.to_lowercase()), &[("node", node)]);
    Action { title: format!("{verb} {subject}?"), button: verb, body, ..on_queue(query, Method::POST, &path) }
}

pub(super) fn retry(query: &Fields) -> Action {
    Action {
        consequence: "Each dead letter goes to the end of the queue that it came from.".into(),
        done: "Retried",
        back: "/console/dead-letters".into(),
        ..bulk(query, "Retry")
    }
}

pub(super) fn relocate(query: &Fields) -> Action {
    Action {
        consequence: "Messages go to the end of the target queue. Those that a consumer or transaction holds stay."
            .into(),
        inputs: vec![Input::new(field!(BulkArguments.to), "Target queue", Kind::Text).required()],
        done: "Moved",
        ..bulk(query, "Move")
    }
}

pub(super) fn delete(query: &Fields) -> Action {
    Action {
        consequence: "This cannot be undone. Messages that a consumer or transaction holds stay.".into(),
        destructive: true,
        done: "Deleted",
        ..bulk(query, "Delete")
    }
}
