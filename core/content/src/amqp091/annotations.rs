//! The annotations that AMQP 0-9-1 consumers get as headers and properties. A bridge receives the
//! `x-` headers of RabbitMQ's messages in this form.

use super::outgoing::{DELIVERY_COUNT, MAX_SHORT_BYTES, with_value};
use super::{EXCHANGE, EXTRAS, ROUTING_KEY, death_annotation, deaths, pulled};
use packhorse_amqp10::codec::{self, Data};
use packhorse_amqp10::message::MessageView;
use packhorse_amqp091::{Array, Properties, Table, Value};

/// The annotation for the property `type`.
const BASIC_TYPE: &str = "x-basic-type";
/// Each annotation takes a search for its name among the headers.
const MAX_ANNOTATIONS: usize = 128;
/// Annotations must not make the headers exceed the usual frame of 128 KiB.
const MAX_TABLE_BYTES: usize = 120 << 10;
/// Lists and maps that are nested more deeply become void.
const MAX_DEPTH: u8 = 4;

/// Returns `type` and `app-id` from where RabbitMQ has them in AMQP 1.0.
pub(super) fn properties_of<'a>(
    view: &MessageView<'a>,
    group_id: Option<&'a str>,
) -> Properties<'a> {
    let short = |text: &'a str| (text.len() <= MAX_SHORT_BYTES).then_some(text.as_bytes());
    let basic_type = view.message_annotation(BASIC_TYPE);
    Properties {
        message_type: basic_type.and_then(|value| short(value.as_text()?)),
        app_id: group_id.and_then(short),
        ..Properties::default()
    }
}

/// Returns the header for an annotation, unless that belongs to the broker or to JMS.
fn header_name(name: &str) -> Option<&str> {
    const INTERNAL: [&str; 3] = ["x-opt-jms-", "x-opt-packhorse-", "x-opt-delivery-"];

    match name {
        EXCHANGE | ROUTING_KEY | EXTRAS | DELIVERY_COUNT | BASIC_TYPE => None,
        death_annotation::NAME => Some(deaths::HEADER),
        _ if !name.starts_with("x-") || name.len() > MAX_SHORT_BYTES => None,
        _ if INTERNAL.iter().any(|prefix| name.starts_with(prefix)) => None,
        _ => Some(name),
    }
}

/// Appends the annotations for which `table` has no header yet.
pub(super) fn put_headers(view: &MessageView<'_>, table: &mut Vec<u8>) {
    let annotations = view.message_annotations().unwrap_or_default();
    for (name, value) in annotations.iter().take(MAX_ANNOTATIONS) {
        let name = match name.as_text().and_then(header_name) {
            Some(pulled::COPY_KEYS) if pulled::is_pulled(view) => "CC",
            Some(name) => name,
            None => continue,
        };
        if Table(table).get(name).is_some() {
            continue;
        }

        let start = table.len();
        put_name(name, table);
        match value.data() {
            Data::Array(history) if name == deaths::HEADER => put_deaths(history, table),
            data => put_value(data, 0, table),
        }
        if table.len() > MAX_TABLE_BYTES {
            table.truncate(start);
            return;
        }
    }
}

/// Begins an entry of a table. The name must be a short string.
fn put_name(name: &str, out: &mut Vec<u8>) {
    out.push(name.len() as u8);
    out.extend_from_slice(name.as_bytes());
}

fn put_value(data: Data<'_>, depth: u8, out: &mut Vec<u8>) {
    match data {
        Data::List(_) | Data::Array(_) | Data::Map(_)
            if depth == MAX_DEPTH || out.len() > MAX_TABLE_BYTES =>
        {
            Value::Void.put(out)
        }
        Data::List(list) => put_array(list.iter().map(|item| item.data()), depth, out),
        Data::Array(array) => put_array(array.iter(), depth, out),
        Data::Map(map) => {
            let mut entries = Vec::new();
            for (key, value) in map.iter() {
                if let Some(name) = key.as_text()
                    && name.len() <= MAX_SHORT_BYTES
                {
                    put_name(name, &mut entries);
                    put_value(value.data(), depth + 1, &mut entries);
                }
            }
            Value::Table(Table(&entries)).put(out);
        }
        simple => with_value(simple, |value| value.put(out)),
    }
}

fn put_array<'a>(items: impl Iterator<Item = Data<'a>>, depth: u8, out: &mut Vec<u8>) {
    let mut encoded = Vec::new();
    for item in items {
        put_value(item, depth + 1, &mut encoded);
    }
    Value::Array(Array(&encoded)).put(out);
}

/// Writes the value of `x-death` for that of `x-opt-deaths`.
fn put_deaths(history: codec::Array<'_>, out: &mut Vec<u8>) {
    let mut entries = Vec::new();
    for death in history.iter().take(deaths::MAX_ENTRIES) {
        let Data::Map(death) = death else { continue };

        let mut fields = Vec::new();
        for name in [
            "count",
            "reason",
            "queue",
            "time",
            "exchange",
            "routing-keys",
        ] {
            let key = if name == "time" { "first-time" } else { name };
            if let Some(value) = death.get(key) {
                put_name(name, &mut fields);
                put_value(value.data(), MAX_DEPTH - 1, &mut fields);
            }
        }
        if let Some(ttl_ms) = death.get("ttl").and_then(|ttl| ttl.as_integer()) {
            Value::from(&*ttl_ms.to_string()).put_entry("original-expiration", &mut fields);
        }
        Value::Table(Table(&fields)).put(&mut entries);
    }
    Value::Array(Array(&entries)).put(out);
}
