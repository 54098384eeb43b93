//! Map messages as JSON, in the form of ActiveMQ Classic:
//! `{"map":{"entry":[{"string":"count","int":5}]}}`.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use packhorse_amqp10::codec::{self, Data, Map, ValueWriter};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::str::FromStr;

/// The header that asks for a transformation, and the one that says why it has failed.
pub const TRANSFORMATION: &str = "transformation";
pub(super) const TRANSFORMATION_ERROR: &str = "transformation-error";
pub(super) const NAME: &str = "jms-map-json";
/// Parsed JSON takes many times the memory of its text.
const MAX_BYTES: usize = 1 << 20;

/// Returns the items of a list. Classic writes a list of one item without brackets, and an empty
/// element as an empty string.
fn items(value: &Value) -> &[Value] {
    match value {
        Value::Array(items) => items,
        Value::Null => &[],
        _ => std::slice::from_ref(value),
    }
}

fn text(value: &Value) -> String {
    value
        .as_str()
        .map_or_else(|| value.to_string(), String::from)
}

/// Appends the AMQP value of the named type. Returns `None` if the type is unknown or the text is
/// no such value.
fn put_value(out: &mut Vec<u8>, kind: &str, text: &str) -> Option<()> {
    fn put<T: FromStr>(out: &mut Vec<u8>, text: &str, put: fn(&mut Vec<u8>, T)) -> Option<()> {
        put(out, text.parse().ok()?);
        Some(())
    }

    match kind {
        "string" => codec::put_string(out, text),
        "null" => codec::put_null(out),
        "byte-array" => {
            codec::put_binary(out, &STANDARD.decode(text.replace(['\r', '\n'], "")).ok()?)
        }
        "boolean" => put(out, text, codec::put_boolean)?,
        "char" => put(out, text, codec::put_char)?,
        "byte" => put(out, text, codec::put_byte)?,
        "short" => put(out, text, codec::put_short)?,
        "int" => put(out, text, codec::put_int)?,
        "long" => put(out, text, codec::put_long)?,
        "float" => put(out, text, codec::put_float)?,
        "double" => put(out, text, codec::put_double)?,
        _ => return None,
    }
    Some(())
}

/// Returns the name and the encoded value of a map entry.
fn read_entry(entry: &Value) -> Option<(String, Vec<u8>)> {
    // The name is the first string. Exactly one value follows: a second string, or a field that is
    // named after its type.
    let (name, more) = items(&entry["string"]).split_first()?;
    let others = entry
        .as_object()?
        .iter()
        .filter(|(kind, _)| *kind != "string");
    let mut values = more
        .iter()
        .map(|value| ("string", value))
        .chain(others.map(|(kind, value)| (kind.as_str(), value)));
    let (kind, value) = values.next()?;
    if values.next().is_some() {
        return None;
    }
    let [value] = items(value) else { return None };

    let mut encoded = Vec::new();
    put_value(&mut encoded, kind, &text(value))?;
    Some((text(name), encoded))
}

/// Returns why the named transformation cannot apply to a text of this length, if it cannot.
pub fn check_transformation(name: &str, length: u64) -> Result<(), String> {
    if name != NAME {
        return Err(unsupported(name));
    }
    if length > MAX_BYTES as u64 {
        return Err(format!(
            "a map must have at most {MAX_BYTES} bytes of JSON, got {length}"
        ));
    }
    Ok(())
}

/// Applies the named transformation to the text of a `SEND`. Returns an encoded AMQP map, or why
/// there is none.
pub fn transform(name: &str, body: &[u8]) -> Result<Vec<u8>, String> {
    check_transformation(name, body.len() as u64)?;

    let document: Value =
        serde_json::from_slice(body).map_err(|error| format!("invalid JSON: {error}"))?;
    let has_only_key = |value: &'_ Value, key| {
        value
            .as_object()
            .is_some_and(|object| object.keys().all(|other| other == key))
    };

    let maps = items(&document["map"]);
    if maps.is_empty()
        || !has_only_key(&document, "map")
        || !maps
            .iter()
            .all(|map| map == "" || has_only_key(map, "entry"))
    {
        return Err(r#"a map must have the form {"map":{"entry":[...]}}"#.into());
    }

    let read = |entry| {
        read_entry(entry).ok_or_else(|| format!("invalid map entry {:.100}", entry.to_string()))
    };
    let entries: BTreeMap<_, _> = maps
        .iter()
        .flat_map(|map| items(&map["entry"]))
        .map(read)
        .collect::<Result<_, _>>()?;

    let mut out = Vec::new();
    ValueWriter::map(&mut out, |map| {
        for (name, value) in &entries {
            codec::put_string(map.next(), name);
            map.next().extend_from_slice(value);
        }
    });
    Ok(out)
}

pub(super) fn unsupported(name: &str) -> String {
    format!(
        "the transformation {name:.40} is not supported for this message; maps of up to 1 MiB support {NAME}"
    )
}

/// Formats a map as JSON. Returns `None` if it has a key or a value that JMS does not allow.
pub(super) fn write(map: Map<'_>) -> Option<String> {
    let entry = |(name, value): (codec::Value<'_>, codec::Value<'_>)| {
        let name = json!(name.as_text()?);
        let (kind, value) = match value.data() {
            Data::String(text) | Data::Symbol(text) => {
                return Some(json!({ "string": [name, text] }).to_string());
            }
            Data::Null => ("null", json!("")),
            Data::Boolean(flag) => ("boolean", json!(flag)),
            Data::Char(character) => ("char", json!(character)),
            Data::Byte(number) => ("byte", json!(number)),
            Data::Short(number) => ("short", json!(number)),
            Data::Int(number) => ("int", json!(number)),
            Data::Float(number) => ("float", format!("{number:?}").parse().ok()?),
            Data::Double(number) => ("double", format!("{number:?}").parse().ok()?),
            Data::Binary(bytes) => ("byte-array", json!(STANDARD.encode(bytes))),
            _ => ("long", json!(i64::try_from(value.as_integer()?).ok()?)),
        };
        // The name must come first.
        Some(format!(r#"{{"string":{name},"{kind}":{value}}}"#))
    };

    let entries: Vec<String> = map.iter().map(entry).collect::<Option<_>>()?;
    let json = match &entries[..] {
        [] => r#"{"map":""}"#.into(),
        [only] => format!(r#"{{"map":{{"entry":{only}}}}}"#),
        entries => format!(r#"{{"map":{{"entry":[{}]}}}}"#, entries.join(",")),
    };
    Some(json)
}
