//! Encodes a row of the outbox as the message that an AMQP producer would send.

use packhorse_amqp10::codec::{self, MessageId, Properties, ValueWriter};
use packhorse_amqp10::message::{Header, Section, write_data, write_value};
use serde_json::{Map, Value};
use tokio_postgres::Row;
use uuid::Uuid;

/// Encodes a row of `packhorse.read_outbox` as a durable AMQP message.
pub(super) fn encode(row: &Row) -> Result<Vec<u8>, String> {
    let properties: Map<String, Value> = serde_json::from_str(row.get("properties"))
        .map_err(|error| format!("invalid properties: {error}"))?;
    let id = row.get::<_, Uuid>("uuid").to_string();
    let body: &[u8] = row.get("body");
    let mut out = Vec::with_capacity(row.raw_size_bytes() + 64);

    let header = Header {
        durable: Some(true),
        ..Header::default()
    };
    header.encode(&mut out);

    let standard_properties = Properties {
        message_id: Some(MessageId::String(&id)),
        creation_time: row.get("created_ms"),
        ..Properties::default()
    };
    standard_properties.encode(&mut out);

    if !properties.is_empty() {
        codec::put_descriptor(&mut out, Section::ApplicationProperties.code().into());
        ValueWriter::map(&mut out, |map| {
            for (key, value) in &properties {
                codec::put_string(map.next(), key);
                put_property(map.next(), value);
            }
        });
    }

    if row.get("is_text") {
        let text = str::from_utf8(body).map_err(|error| format!("invalid text body: {error}"))?;
        write_value(&mut out, |out| codec::put_string(out, text));
    } else {
        write_data(&mut out, body);
    }
    Ok(out)
}

/// Encodes a JSON value as an application property. A whole number is an int if it fits, because
/// JMS can read an int as a long but not the reverse.
fn put_property(out: &mut Vec<u8>, value: &Value) {
    if let Value::String(text) = value {
        codec::put_string(out, text);
    } else if let Value::Bool(flag) = value {
        codec::put_boolean(out, *flag);
    } else if let Some(long) = value.as_i64() {
        match i32::try_from(long) {
            Ok(int) => codec::put_int(out, int),
            Err(_) => codec::put_long(out, long),
        }
    } else if let Some(double) = value.as_f64() {
        codec::put_double(out, double);
    } else {
        codec::put_null(out);
    }
}
