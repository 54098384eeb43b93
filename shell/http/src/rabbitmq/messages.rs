//! `publish` below an exchange and `get` below a queue, which tests and scripts use instead of a
//! client.

mod properties;

use super::Call;
use crate::messages::sections::{self, SECTIONS};
use crate::problem::Problem;
use crate::service::{Draft, Field, body_field, encode};
use crate::{forwards, routes};
use axum::http::StatusCode;
use base64::prelude::{BASE64_STANDARD, Engine};
use packhorse_access::Right;
use packhorse_api::field;
use packhorse_api::messages::{Message, MessageFields};
use packhorse_broker::{RoutingCommand, RoutingReply};
use packhorse_content::amqp091::{Buffers, Envelope, Incoming, describe, queue_of};
use packhorse_content::table::Properties;
use packhorse_content::view::Outgoing;
use packhorse_model::{FullName, Temporary};
use serde_json::{Value, json};

const MAX_COUNT: u64 = 100;
/// The management API returns at most this much of a body.
const MAX_BODY_BYTES: u64 = 1 << 20;
/// The field of a message with its whole encoding in AMQP 1.0.
const ENCODED: Field<MessageFields> = Field::unchecked("amqp");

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
    let given = text(body, "payload")?;
    let payload = match text(body, "payload_encoding")? {
        "string" => given.into(),
        "base64" => BASE64_STANDARD
            .decode(given)
            .map_err(|_| invalid("payload", &body["payload"], "must be base64"))?,
        other => {
            return Err(invalid(
                "payload_encoding",
                &other.into(),
                "must be string or base64",
            ));
        }
    };

    let refuse = |rule: String| invalid("properties", &body["properties"], &rule);
    let header = properties::encode(&body["properties"])?;
    let properties =
        Properties::decode(&mut &header[..]).map_err(|error| refuse(error.to_string()))?;

    let incoming = Incoming {
        envelope: Envelope { exchange, key },
        properties,
        length: payload.len() as u32,
        broker_ms: 0,
    };
    let mut content = Vec::new();
    let arrival = incoming
        .encode(&mut Buffers::default(), &mut content)
        .map_err(|error| refuse(error.text))?;
    content.extend(payload);

    Ok(Draft::empty()
        .with(ENCODED, BASE64_STANDARD.encode(content))
        .with(
            body_field!(MessageFields.durable),
            properties.delivery_mode != Some(1),
        )
        .with(body_field!(MessageFields.priority), properties.priority)
        .with(body_field!(MessageFields.ttl_ms), arrival.head.expires_ms()))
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
    let further_keys = &call.body["properties"]["headers"]["CC"];
    let has_further_keys = further_keys.as_array().is_some_and(|keys| !keys.is_empty());

    let routed = if exchange.is_empty() && Temporary::parse(queue_of(key)).is_some() {
        if has_further_keys {
            let rule = "must be empty if the routing key names a temporary or direct-reply queue";
            return Err(invalid("CC", further_keys, rule));
        }

        // The name of a reply queue is the same in all hosts, so this only checks the host.
        call.qualify(host, "").await?;
        let reply = routes::publish(queue_of(key)).draft(&message);
        is_found(call.client.execute(reply).await)?
    } else if exchange.is_empty() && has_further_keys {
        route(call, &call.qualify(host, "").await?, key, &message).await?
    } else if exchange.is_empty() {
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
    access.authorize_literal(call.caller.principal(), Right::Send, queue)?;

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

    route(call, exchange, key, message).await
}

/// Passes a message to an exchange, and returns whether it has a route. The broker checks the rights.
async fn route(
    call: &Call,
    exchange: &str,
    key: &str,
    message: &Draft<MessageFields>,
) -> Result<bool, Problem> {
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

    let deliveries = message.fields.get(field!(MessageFields.delivery_count));
    let is_redelivered = deliveries.is_some_and(|count| count != 0);
    let (head, content) = sections::read(message.fields)
        .map_err(|detail| Problem::conflict("message-unreadable", detail))?;
    let mut buffers = Buffers::default();
    let queue = FullName::parse(queue).local();
    let (envelope, properties) = describe(&Outgoing::fields(&head, &content), queue, &mut buffers);

    Ok(json!({
        "payload": payload,
        "payload_encoding": encoding,
        "payload_bytes": bytes,
        "properties": properties::show(properties),
        "exchange": envelope.exchange,
        "redelivered": is_redelivered,
        "routing_key": envelope.key,
    }))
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
    let mut remaining = call.get(routes::get_queue(queue)).await?.counts.ready;

    // Like `basic.get`, this is a use of the queue. A failure to record that must not hide messages.
    let touch = RoutingCommand::QueueTouch(queue.into());
    _ = forwards::ask_as(call.app(), &call.caller, touch).await;

    let mut messages = Vec::new();
    for (mut message, sequence) in ready {
        remaining = remaining.saturating_sub(1);
        message["message_count"] = remaining.into();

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
            let request = routes::get_message(queue, &listed.sequence).query(SECTIONS, "true");
            match call.get(request).await {
                Ok(message) => found.push((show(&call.body, queue, message)?, listed.sequence)),
                Err(problem) if problem.status == StatusCode::NOT_FOUND => {}
                Err(problem) => return Err(problem),
            }
        }
    }
    Ok(found)
}
