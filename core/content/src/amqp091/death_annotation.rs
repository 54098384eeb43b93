//! The annotation `x-opt-deaths`, in which AMQP 1.0 consumers get the entries of `x-death`.

use super::deaths;
use packhorse_amqp10::codec::{self, Data, ValueWriter};
use packhorse_amqp10::message::MessageView;
use packhorse_amqp091::{Table, Value};

pub(super) const NAME: &str = "x-opt-deaths";

/// The AMQP 1.0 constructors with a 32-bit size.
const ARRAY32: u8 = 0xf0;
const MAP32: u8 = 0xd1;
const STRING32: u8 = 0xb1;

/// Writes the annotation's value: an array with a map for each death in `headers`. The first of
/// them happens at `wall_ms`, and `before` is the message without that death.
pub(super) fn put(out: &mut Vec<u8>, headers: Table<'_>, wall_ms: u64, before: &MessageView<'_>) {
    let maps = deaths(headers)
        .enumerate()
        .map(|(index, (queue, reason, entry))| {
            let last_ms = if index == 0 {
                Some(wall_ms.cast_signed())
            } else {
                last_time_ms(before, queue, reason)
            };
            encode_entry(entry, last_ms)
        });
    put_array(out, MAP32, maps);
}

/// Returns when a message has last died in `queue` for `reason`. `x-death` has only the first time.
fn last_time_ms(view: &MessageView<'_>, queue: &str, reason: &str) -> Option<i64> {
    for item in view.message_annotation(NAME)?.as_array()?.iter() {
        if let Data::Map(death) = item
            && death.get("queue")?.as_text() == Some(queue)
            && death.get("reason")?.as_text() == Some(reason)
            && let Data::Timestamp(at_ms) = death.get("last-time")?.data()
        {
            return Some(at_ms);
        }
    }
    None
}

/// Returns the count and the items of the map for an entry of `x-death`.
fn encode_entry(entry: Table<'_>, last_ms: Option<i64>) -> Vec<u8> {
    let mut encoded = Vec::new();
    ValueWriter::map(&mut encoded, |map| put_fields(map, entry, last_ms));

    // The writer chooses the shortest form, but all maps in an array must have the same one.
    let map = codec::Map::from_encoded(&encoded, &crate::lenient_limits()).unwrap_or_default();
    let keys_and_values = map.len() * 2;
    [&keys_and_values.to_be_bytes()[..], map.items()].concat()
}

fn put_fields(map: &mut ValueWriter<'_>, entry: Table<'_>, last_ms: Option<i64>) {
    let text = |name| entry.get(name).and_then(Value::as_text).unwrap_or_default();
    let count = entry.get("count").and_then(Value::as_integer).unwrap_or(1);
    let first_ms = match entry.get("time") {
        Some(Value::Timestamp(seconds)) => seconds.cast_signed().saturating_mul(1000),
        _ => 0,
    };
    let keys = entry.get("routing-keys").into_iter().flat_map(Value::items);

    codec::put_string(field(map, "queue"), text("queue"));
    codec::put_symbol(field(map, "reason"), text("reason"));
    codec::put_ulong(field(map, "count"), count.unsigned_abs());
    codec::put_timestamp(field(map, "first-time"), first_ms);
    codec::put_timestamp(field(map, "last-time"), last_ms.unwrap_or(first_ms));
    codec::put_string(field(map, "exchange"), text("exchange"));
    put_array(
        field(map, "routing-keys"),
        STRING32,
        keys.filter_map(Value::as_text),
    );
    if let Ok(ttl_ms) = text("original-expiration").parse() {
        codec::put_uint(field(map, "ttl"), ttl_ms);
    }
}

/// Writes a key, and returns the buffer for its value.
fn field<'a>(map: &'a mut ValueWriter<'_>, key: &str) -> &'a mut Vec<u8> {
    codec::put_symbol(map.next(), key);
    map.next()
}

/// Writes an array whose `constructor` has a 32-bit size. Each element is what follows its size.
fn put_array(out: &mut Vec<u8>, constructor: u8, elements: impl Iterator<Item: AsRef<[u8]>>) {
    let mut items = vec![constructor];
    let mut count = 0u32;
    for element in elements {
        let element = element.as_ref();
        items.extend((element.len() as u32).to_be_bytes());
        items.extend_from_slice(element);
        count += 1;
    }

    let size = size_of_val(&count) + items.len();
    out.push(ARRAY32);
    out.extend((size as u32).to_be_bytes());
    out.extend(count.to_be_bytes());
    out.extend(items);
}
