//! The properties of an AMQP 0-9-1 message, in the JSON of RabbitMQ's API.

use super::{invalid, number};
use crate::problem::Problem;
use base64::prelude::{BASE64_STANDARD, Engine};
use packhorse_content::table::{Array, Properties, Table, Value};
use serde_json::{Map, Value as Json};

const MAX_SHORT_BYTES: usize = 255;
const UNSUPPORTED: &str = "not supported over HTTP; use an AMQP client";

/// Returns the properties that are short strings, with their names.
fn strings<'p, 'a>(
    properties: &'p mut Properties<'a>,
) -> [(&'static str, &'p mut Option<&'a [u8]>); 10] {
    [
        ("content_type", &mut properties.content_type),
        ("content_encoding", &mut properties.content_encoding),
        ("correlation_id", &mut properties.correlation_id),
        ("reply_to", &mut properties.reply_to),
        ("expiration", &mut properties.expiration),
        ("message_id", &mut properties.message_id),
        ("type", &mut properties.message_type),
        ("user_id", &mut properties.user_id),
        ("app_id", &mut properties.app_id),
        ("cluster_id", &mut properties.cluster_id),
    ]
}

pub(super) fn show(mut properties: Properties<'_>) -> Json {
    let mut shown = Map::new();
    for (name, text) in strings(&mut properties) {
        shown.insert(name.into(), text.map(show_bytes).into());
    }
    shown.insert("delivery_mode".into(), properties.delivery_mode.into());
    shown.insert("priority".into(), properties.priority.into());
    shown.insert("timestamp".into(), properties.timestamp.into());
    shown.insert("headers".into(), properties.headers.map(show_table).into());

    shown.retain(|_, value| !value.is_null());
    shown.into()
}

fn show_table(table: Table<'_>) -> Json {
    table
        .iter()
        .map(|(name, value)| (name, show_value(value)))
        .collect()
}

fn show_value(value: Value<'_>) -> Json {
    match value {
        Value::Table(table) => show_table(table),
        Value::Array(_) => value.items().map(show_value).collect(),
        Value::String(bytes) | Value::Bytes(bytes) => show_bytes(bytes),
        Value::Bool(flag) => flag.into(),
        Value::F32(number) => number.into(),
        Value::F64(number) => number.into(),
        Value::Decimal(places, digits) => (f64::from(digits) / 10_f64.powi(places.into())).into(),
        Value::Timestamp(seconds) => seconds.into(),
        Value::Void => "undefined".into(),
        _ => value.as_integer().into(),
    }
}

fn show_bytes(bytes: &[u8]) -> Json {
    match str::from_utf8(bytes) {
        Ok(text) => text.into(),
        Err(_) => format!("Not UTF-8, base64 is: {}", BASE64_STANDARD.encode(bytes)).into(),
    }
}

/// Returns the properties of a `publish` request as they are in a content header.
pub(super) fn encode(given: &Json) -> Result<Vec<u8>, Problem> {
    let mut given = given.as_object().cloned().unwrap_or_default();
    given.retain(|_, value| !value.is_null());
    // Scripts also send an id or an expiration as a number.
    for value in given.values_mut().filter(|value| value.is_number()) {
        *value = value.to_string().into();
    }

    let headers = given.get("headers").map(encode_headers).transpose()?;
    let mut properties = Properties::default();
    for (name, value) in &given {
        match name.as_str() {
            "headers" => properties.headers = headers.as_deref().map(Table),
            "delivery_mode" => properties.delivery_mode = Some(in_range(name, value, 1, 2)? as u8),
            "priority" => properties.priority = Some(in_range(name, value, 0, 255)? as u8),
            "timestamp" => properties.timestamp = Some(in_range(name, value, 0, u64::MAX)?),
            _ => set_string(&mut properties, name, value)?,
        }
    }

    let mut out = Vec::new();
    properties.encode(&mut out);
    Ok(out)
}

fn in_range(name: &str, value: &Json, min: u64, max: u64) -> Result<u64, Problem> {
    match number(value) {
        Some(number) if (min..=max).contains(&number) => Ok(number),
        _ => Err(invalid(name, value, &format!("must be {min} to {max}"))),
    }
}

fn set_string<'a>(
    properties: &mut Properties<'a>,
    name: &str,
    value: &'a Json,
) -> Result<(), Problem> {
    let Some((_, property)) = strings(properties)
        .into_iter()
        .find(|(known, _)| *known == name)
    else {
        return Err(invalid(name, value, "is not a property of AMQP 0-9-1"));
    };
    let Some(text) = value.as_str().filter(|text| text.len() <= MAX_SHORT_BYTES) else {
        return Err(invalid(
            name,
            value,
            "must be a string of at most 255 bytes",
        ));
    };

    *property = Some(text.as_bytes());
    Ok(())
}

fn encode_headers(headers: &Json) -> Result<Vec<u8>, Problem> {
    let Some(object) = headers.as_object() else {
        return Err(invalid("headers", headers, "must be an object"));
    };
    // The broker drops the annotation that would hide these keys from consumers.
    if let Some(keys) = object.get("BCC") {
        return Err(invalid("BCC", keys, UNSUPPORTED));
    }
    if let Some(keys) = object.get("CC")
        && !keys.is_array()
    {
        return Err(invalid("CC", keys, "must be an array of routing keys"));
    }
    encode_table(object)
}

fn encode_table(object: &Map<String, Json>) -> Result<Vec<u8>, Problem> {
    let mut out = Vec::new();
    for (name, json) in object {
        if name.len() > MAX_SHORT_BYTES {
            return Err(invalid(name, json, "the name must have at most 255 bytes"));
        }
        to_value(json, &mut Vec::new())?.put_entry(name, &mut out);
    }
    Ok(out)
}

/// Converts a header's value. `buffer` takes the content of a table or an array.
fn to_value<'a>(json: &'a Json, buffer: &'a mut Vec<u8>) -> Result<Value<'a>, Problem> {
    Ok(match json {
        Json::Null => Value::Void,
        Json::Bool(flag) => Value::Bool(*flag),
        Json::String(text) => text.as_str().into(),
        Json::Number(number) => match number.as_i64() {
            Some(long) => i32::try_from(long).map_or(Value::I64(long), Value::I32),
            None => number.as_f64().map_or(Value::Void, Value::F64),
        },
        Json::Array(items) => {
            for item in items {
                to_value(item, &mut Vec::new())?.put(buffer);
            }
            Value::Array(Array(buffer))
        }
        Json::Object(object) => {
            *buffer = encode_table(object)?;
            Value::Table(Table(buffer))
        }
    })
}
