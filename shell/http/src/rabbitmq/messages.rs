//! `publish` below an exchange and `get` below a queue, which tests and scripts use instead of a client.

use super::Call;
use crate::console::form::encode;
use crate::exchanges::{self, read_arguments};
use crate::problem::Problem;
use axum::http::{Method, StatusCode};
use base64::prelude::{BASE64_STANDARD, Engine};
use packhorse_access::Right;
use packhorse_api::messages::{Message, MessagePage};
use packhorse_model::split_host;
use serde_json::{Map, Value, json};

const MAX_COUNT: u64 = 100;
/// The management API returns no more of a body.
const MAX_BODY_BYTES: u64 = 1 << 20;
/// Properties, and the fields of the management API that have the same values.
const FIELDS: [(&str, &str); 9] = [
    ("headers", "properties"),
    ("type", "subject"),
    ("priority", "priority"),
    ("message_id", "message_id"),
    ("correlation_id", "correlation_id"),
    ("reply_to", "reply_to"),
    ("user_id", "user_id"),
    ("content_type", "content_type"),
    ("content_encoding", "content_encoding"),
];

fn invalid(field: &str, value: &Value, rule: &str) -> Problem {
    Problem::bad(
        "invalid-argument",
        format!("{field:.100} = {:.100}: {rule}", value.to_string()),
    )
}

fn number(value: &Value) -> Option<u64> {
    value.as_u64().or_else(|| value.as_str()?.parse().ok())
}

fn text<'a>(body: &'a Value, field: &str) -> Result<&'a str, Problem> {
    body[field]
        .as_str()
        .ok_or_else(|| invalid(field, &body[field], "must be a string"))
}

fn compose(body: &Value, exchange: &str, key: &str) -> Result<Value, Problem> {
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
    let mut message = json!({ "body": { "base64": payload }, "annotations": annotations });
    for (name, value) in body["properties"].as_object().into_iter().flatten() {
        let (field, value) = match (name.as_str(), number(value)) {
            ("delivery_mode", Some(mode @ (1 | 2))) => ("durable", json!(mode == 2)),
            ("expiration", Some(ms @ 1..)) => ("ttl_ms", json!(ms)),
            ("timestamp", Some(seconds)) => ("creation_time", json!(seconds.saturating_mul(1000))),
            (name, _) if let Some((_, field)) = FIELDS.iter().find(|it| it.0 == name) => {
                (*field, value.clone())
            }
            _ => return Err(invalid(name, value, UNSUPPORTED)),
        };
        message[field] = value;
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

/// Stores the copies one by one, so an error may follow some of them.
pub(super) async fn publish(call: &Call, host: &str, exchange: &str) -> Result<Value, Problem> {
    let (exchange, key) = (
        if exchange == "amq.default" {
            ""
        } else {
            exchange
        },
        text(&call.body, "routing_key")?,
    );
    if key.len() > usize::from(u8::MAX) {
        return Err(invalid(
            "routing_key",
            &key.into(),
            "must have at most 255 bytes",
        ));
    }
    let message = compose(&call.body, exchange, key)?;
    let name = call
        .qualify(host, if exchange.is_empty() { key } else { exchange })
        .await?;
    let access = call.app().node.access();
    if exchange.is_empty() {
        access.authorize(call.caller.principal(), Right::Send, &name)?;
    } else {
        access.authorize_route(call.caller.principal(), &name)?;
    }

    let queues = if exchange.is_empty() {
        vec![name]
    } else if exchanges::all(call.app())
        .await?
        .iter()
        .any(|it| it.name == name && it.internal)
    {
        return Err(invalid("exchange", &exchange.into(), "is internal"));
    } else {
        let headers = message["properties"]
            .as_object()
            .cloned()
            .unwrap_or_default();
        exchanges::route(call.app(), name, key.into(), read_arguments(headers)?).await?
    };
    let mut routed = false;
    for queue in queues {
        let path = format!("/queues/{}", encode(&queue));
        let send = async {
            // The send alone would create a missing queue.
            call.change(Method::GET, &path, &Value::Null).await?;
            call.change(Method::POST, &format!("{path}/messages"), &message)
                .await
        };
        match send.await {
            Ok(_) => routed = true,
            Err(problem) if problem.status == StatusCode::NOT_FOUND => {}
            Err(problem) => return Err(problem),
        }
    }
    Ok(json!({ "routed": routed }))
}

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
    let derived = [
        (
            "delivery_mode",
            json!(1 + u8::from(fields["durable"] == true)),
        ),
        (
            "expiration",
            json!(fields["ttl_ms"].as_u64().map(|ms| ms.to_string())),
        ),
        (
            "timestamp",
            json!(fields["creation_time"].as_u64().map(|ms| ms / 1000)),
        ),
    ];
    let all = FIELDS
        .into_iter()
        .map(|(name, field)| (name, fields[field].clone()))
        .chain(derived);
    let properties: Map<_, _> = all
        .filter(|it| !it.1.is_null())
        .map(|(name, value)| (name.into(), value))
        .collect();
    let annotation = |name: &str| fields["annotations"][name].as_str();
    Ok(json!({
        "payload": payload, "payload_encoding": encoding, "payload_bytes": bytes, "properties": properties,
        "exchange": annotation("x-exchange").unwrap_or_default(), "redelivered": fields["delivery_count"] != 0,
        "routing_key": annotation("x-routing-key").unwrap_or(split_host(queue).1),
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
    let (list, mut found, mut after) = (
        format!("/queues/{}/messages", encode(queue)),
        Vec::new(),
        Some(String::new()),
    );
    while let (Some(cursor), limit @ 1..) = (after, count.saturating_sub(found.len() as u64)) {
        let page: MessagePage = call
            .get(&format!("{list}?state=ready&limit={limit}{cursor}"))
            .await?;
        after = page.next.map(|next| format!("&after={}", encode(&next)));
        for listed in page.messages {
            let path = format!("{list}/{}", encode(&listed.sequence));
            match call.get(&path).await {
                Err(problem) if problem.status == StatusCode::NOT_FOUND => {}
                message => found.push((show(&call.body, queue, message?)?, path)),
            }
        }
    }
    let mut messages = Vec::new();
    for (message, path) in found {
        let failure = if removes {
            call.change(Method::DELETE, &path, &Value::Null).await.err()
        } else {
            None
        };
        match failure {
            Some(problem) if problem.status == StatusCode::FORBIDDEN && messages.is_empty() => {
                return Err(problem);
            }
            Some(problem) if problem.status.is_client_error() => {}
            _ => messages.push(message),
        }
    }
    Ok(messages.into())
}
