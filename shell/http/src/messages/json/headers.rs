//! The tables and arrays among the headers of an AMQP 0-9-1 message, such as `x-death`.

use super::binary_json;
use chrono::{DateTime, SecondsFormat};
use packhorse_amqp10::message::MessageView;
use packhorse_content::amqp091::structured_headers;
use packhorse_content::table::Value;
use serde_json::Value as Json;

/// A value at a greater depth is shown as null.
const MAX_DEPTH: u32 = 16;

/// Returns null if the message has no such headers.
pub(super) fn headers_json(view: &MessageView<'_>) -> Json {
    let headers = structured_headers(view);
    if headers.0.is_empty() {
        return Json::Null;
    }
    value_json(Value::Table(headers), 0)
}

fn value_json(value: Value<'_>, depth: u32) -> Json {
    let nested = |value| value_json(value, depth + 1);
    match value {
        _ if depth > MAX_DEPTH => Json::Null,
        Value::Table(table) => table
            .iter()
            .map(|(name, value)| (name, nested(value)))
            .collect(),
        Value::Array(_) => value.items().map(nested).collect(),
        Value::String(bytes) | Value::Bytes(bytes) => binary_json(bytes),
        Value::Bool(flag) => flag.into(),
        Value::F32(number) => number.into(),
        Value::F64(number) => number.into(),
        Value::Decimal(places, digits) => (f64::from(digits) / 10_f64.powi(places.into())).into(),
        Value::Timestamp(seconds) => match DateTime::from_timestamp(seconds.cast_signed(), 0) {
            Some(time) => time.to_rfc3339_opts(SecondsFormat::Secs, true).into(),
            None => seconds.into(),
        },
        _ => value.as_integer().into(),
    }
}
