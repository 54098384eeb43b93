//! `publish` below an exchange and `get` below a queue, which tests and scripts use instead of a
//! client.

use super::Call;
use crate::problem::Problem;
use crate::service::{Draft, Field, body_field, encode};
use crate::{forwards, routes};
use axum::http::StatusCode;
use base64::prelude::{BASE64_STANDARD, Engine};
use packhorse_access::Right;
use packhorse_api::messages::{Binary, Message, MessageFields};
use packhorse_api::{field, to_json};
use packhorse_broker::{RoutingCommand, RoutingReply};
use packhorse_model::FullName;
use serde_json::{Map, Value, json};

const MAX_COUNT: u64 = 100;
/// The management API returns at most this much of a body.
const MAX_BODY_BYTES: u64 = 1 << 20;
/// Properties, and the fields of the management API that have the same values.
const FIELDS: [(&str, Field<MessageFields>); 9] = [
    ("headers", body_field!(MessageFields.properties)),
    ("type", body_field!(MessageFields.subject)),
    ("priority", body_field!(MessageFields.priority)),
    ("message_id", body_field!(MessageFields.message_id)),
    ("correlation_id", body_field!(MessageFields.correlation_id)),
    ("reply_to", body_field!(MessageFields.reply_to)),
    ("user_id", body_field!(MessageFields.user_id)),
    ("content_type", body_field!(MessageFields.content_type)),
    (
        "content_encoding",
        body_field!(MessageFields.content_encoding),
    ),
];

fn invalid(field: &str, value: &Value, rule: &str) -> Problem {
    let detail = format!("{field:.100} = {:.100}: {rule}", value.to_string());
    Problem::bad("invalid-argument", detail)
}

fn number(value: &Value) -> Option<u64> {
    value.as_u64().or_else(|| value.as_str()?.parse().ok())
}

fn text<'a>(body: &'a Value, field: &str) -> Result<&'a str, Problem> {
    body[field]
        .as_str()
        .ok_or_else(|| invalid(field, &body[field], "must be a string"))
}

/// Converts the body of a `publish` request to a message of the management API.
fn compose(body: &Value, exchange: &str, key: &str) -> Result<Draft<MessageFields>, Problem> {
    const UNSUPPORTED: &str = "not supported over HTTP; use an AMQP client";
    let payload = match text(body, "payload_encoding")? {
        "string" => BASE64_STANDARD.encode(text(body, "payload")?),
        "base64" => text(body, "payload")?.into(),
        other => {
            return Err(invalid(
                "payload_encoding",
                &other.into(),
                "must be string or base64",
            ));
        }
    };

    let annotations = json!({ "x-exchange": exchange, "x-routing-key": key });
    let binary = to_json(&Binary { base64: payload });
    let mut message = Draft::empty()
        .with(body_field!(MessageFields.body), binary)
        .with(body_field!(MessageFields.annotations), annotations);

    for (name, value) in body["properties"].as_object().into_iter().flatten() {
        let (field, value) = match (name.as_str(), number(value)) {
            ("delivery_mode", Some(mode @ (1 | 2))) => {
                (body_field!(MessageFields.durable), json!(mode == 2))
            }
            ("expiration", Some(ms @ 1..)) => (body_field!(MessageFields.ttl_ms), json!(ms)),
            ("timestamp", Some(seconds)) => (
                body_field!(MessageFields.creation_time),
                json!(seconds.saturating_mul(1000)),
            ),
            (name, _) if let Some((_, field)) = FIELDS.iter().find(|(known, _)| *known == name) => {
                (*field, value.clone())
            }
            _ => return Err(invalid(name, value, UNSUPPORTED)),
        };
        message.set(field, value);
    }

    let headers = &body["properties"]["headers"];
    match ["CC", "BCC", "x-delay"]
        .into_iter()
        .find(|name| headers.get(name).is_some())
    {
        Some(name) => Err(invalid(name, &headers[name], UNSUPPORTED)),
        None => Ok(message),
    }
}

/// Publishes the message in the body, and answers once it is confirmed.
pub(super) async fn publish(call: &Call, host: &str, exchange: &str) -> Result<Value, Problem> {
    let exchange = if exchange == "amq.default" {
        ""
    } else {
        exchange
    };
    let key = text(&call.body, "routing_key")?;
    if key.len() > usize::from(u8::MAX) {
        return Err(invalid(
            "routing_key",
            &key.into(),
            "must have at most 255 bytes",
        ));
    }

    let message = compose(&call.body, exchange, key)?;
    let routed = if exchange.is_empty() {
        send_to_queue(call, &call.qualify(host, key).await?, &message).await?
    } else {
        send_to_exchange(call, &call.qualify(host, exchange).await?, key, &message).await?
    };
    Ok(json!({ "routed": routed }))
}

/// Returns whether a request has found its destination.
fn is_found(outcome: Result<StatusCode, Problem>) -> Result<bool, Problem> {
    match outcome {
        Ok(_) => Ok(true),
        Err(problem) if problem.status == StatusCode::NOT_FOUND => Ok(false),
        Err(problem) => Err(problem),
    }
}

/// Returns whether the queue exists.
async fn send_to_queue(
    call: &Call,
    queue: &str,
    message: &Draft<MessageFields>,
) -> Result<bool, Problem> {
    let access = call.app().node.access();
    access.authorize(call.caller.principal(), Right::Send, queue)?;

    // The send alone would create a missing queue.
    let found = match call.get(routes::get_queue(queue)).await {
        Ok(found) => found,
        Err(problem) => return is_found(Err(problem)),
    };

    // A full queue only refuses an operator's send, whereas a publish also leaves a dead letter.
    if found.settings.0.get("dead_letter_rejected") == Some(&Value::Bool(true)) {
        let publish = routes::publish(&format!("queue://{queue}")).draft(message);
        return is_found(call.client.execute(publish).await);
    }
    is_found(
        call.client
            .execute(routes::send(queue).draft(message))
            .await,
    )
}

/// Publishes as a producer does, with the same rights. Returns whether the message has a route.
async fn send_to_exchange(
    call: &Call,
    exchange: &str,
    key: &str,
    message: &Draft<MessageFields>,
) -> Result<bool, Problem> {
    let access = call.app().node.access();
    access.authorize_route(call.caller.principal(), exchange)?;

    // The publish alone would answer alike for a missing exchange and a missing route.
    let lookup = RoutingCommand::ExchangeGet(exchange.into());
    if let RoutingReply::Exchange(found, _) = forwards::ask(call.app(), lookup).await?
        && found.internal
    {
        let local = FullName::parse(exchange).local();
        return Err(invalid("exchange", &local.into(), "is internal"));
    }

    let address = format!("/exchanges/{}/{}", encode(exchange), encode(key));
    is_found(
        call.client
            .execute(routes::publish(&address).draft(message))
            .await,
    )
}

/// Converts a message of the management API to an item in the response to `get`.
fn show(request: &Value, queue: &str, message: Message) -> Result<Value, Problem> {
    let limit = number(&request["truncate"]).unwrap_or(u64::MAX);
    let payload = message
        .body_base64
        .and_then(|text| BASE64_STANDARD.decode(text).ok());
    let payload =
        payload.filter(|payload| message.bytes <= MAX_BODY_BYTES || limit <= payload.len() as u64);
    let mut payload = payload.ok_or_else(|| {
        let detail = format!(
            "a message has {} bytes; the limit without `truncate` is {MAX_BODY_BYTES}",
            message.bytes
        );
        Problem::bad("message-too-large", detail)
    })?;

    let bytes = if message.bytes > MAX_BODY_BYTES {
        message.bytes
    } else {
        payload.len() as u64
    };
    payload.truncate(limit.try_into().unwrap_or(usize::MAX));

    let (encoding, payload) = match str::from_utf8(&payload) {
        Ok(text) if request["encoding"] != "base64" => ("string", text.to_owned()),
        _ => ("base64", BASE64_STANDARD.encode(&payload)),
    };
    let fields = Value::from(message.fields);
    let properties = show_properties(&fields);
    let annotation = |name: &str| fields[field!(MessageFields.annotations)][name].as_str();
    let is_redelivered = fields[field!(MessageFields.delivery_count)] != 0;
    Ok(json!({
        "payload": payload,
        "payload_encoding": encoding,
        "payload_bytes": bytes,
        "properties": properties,
        "exchange": annotation("x-exchange").unwrap_or_default(),
        "redelivered": is_redelivered,
        "routing_key": annotation("x-routing-key").unwrap_or(FullName::parse(queue).local()),
    }))
}

fn show_properties(fields: &Value) -> Map<String, Value> {
    let mut properties = Map::new();
    for (name, field) in FIELDS {
        let value = &fields[field.name()];
        if !value.is_null() {
            properties.insert(name.into(), value.clone());
        }
    }

    let is_durable = fields[field!(MessageFields.durable)] == true;
    let delivery_mode = if is_durable { 2 } else { 1 };
    properties.insert("delivery_mode".into(), delivery_mode.into());
    if let Some(ms) = fields[field!(MessageFields.ttl_ms)].as_u64() {
        properties.insert("expiration".into(), ms.to_string().into());
    }
    if let Some(ms) = fields[field!(MessageFields.creation_time)].as_u64() {
        properties.insert("timestamp".into(), (ms / 1000).into());
    }
    properties
}

/// Reads all messages before it removes one, and returns every message that it may have removed.
pub(super) async fn get(call: &Call, queue: &str) -> Result<Value, Problem> {
    let removes = match text(&call.body, "ackmode")? {
        "ack_requeue_true" | "reject_requeue_true" => false,
        "ack_requeue_false" => true,
        other => {
            return Err(invalid(
                "ackmode",
                &other.into(),
                "must be ack_requeue_true or ack_requeue_false",
            ));
        }
    };

    let count = number(&call.body["count"]).filter(|count| (1..=MAX_COUNT).contains(count));
    let count = count.ok_or_else(|| {
        invalid(
            "count",
            &call.body["count"],
            &format!("must be 1 to {MAX_COUNT}"),
        )
    })?;

    let ready = read_ready(call, queue, count).await?;

    // Like `basic.get`, this is a use of the queue. A failure to record that must not hide messages.
    let touch = RoutingCommand::QueueTouch(queue.into());
    _ = forwards::ask_as(call.app(), &call.caller, touch).await;

    let mut messages = Vec::new();
    for (message, sequence) in ready {
        if removes {
            let request = routes::delete_message(queue, &sequence);
            match call.client.execute(request).await {
                Err(problem) if problem.status == StatusCode::FORBIDDEN && messages.is_empty() => {
                    return Err(problem);
                }
                // This request has not removed the message. A consumer may have taken it.
                Err(problem) if problem.status.is_client_error() => continue,
                // After any other error the message may be gone, so the caller must get it.
                _ => {}
            }
        }
        messages.push(message);
    }
    Ok(messages.into())
}

/// Returns up to `count` ready messages in RabbitMQ's format, each with its sequence number.
async fn read_ready(call: &Call, queue: &str, count: u64) -> Result<Vec<(Value, String)>, Problem> {
    let mut found = Vec::new();
    let mut after = Some(String::new());
    while let Some(cursor) = after {
        let limit = count.saturating_sub(found.len() as u64);
        if limit == 0 {
            break;
        }

        let request = routes::browse(queue)
            .query("state", "ready")
            .query("limit", &limit.to_string())
            .optional("after", &cursor);
        let page = call.get(request).await?;
        after = page.next;

        for listed in page.messages {
            match call.get(routes::get_message(queue, &listed.sequence)).await {
                Ok(message) => found.push((show(&call.body, queue, message)?, listed.sequence)),
                Err(problem) if problem.status == StatusCode::NOT_FOUND => {}
                Err(problem) => return Err(problem),
            }
        }
    }
    Ok(found)
}
