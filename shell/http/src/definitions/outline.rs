//! Checks RabbitMQ's JSON before it is parsed into a tree, which can take two hundred times the
//! memory of its text.

use crate::json_size::{self, DOCUMENT_BYTES};
use serde::Deserialize;
use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;
use std::fmt;

/// The lists of definitions, each with the field that says what an item defines.
const LISTS: [(&str, &str); 10] = [
    ("vhosts", "name"),
    ("users", "name"),
    ("permissions", "user"),
    ("topic_permissions", "user"),
    ("queues", "name"),
    ("exchanges", "name"),
    ("bindings", "source"),
    ("policies", "name"),
    ("parameters", "component"),
    ("global_parameters", "name"),
];

/// Checks that each item of RabbitMQ's `definitions.json` says what it defines, and that the whole
/// fits into memory. This reads one item at a time, and leaves invalid JSON to the translation.
///
/// # Errors
/// The first bad item with its line, or the limit.
pub fn check_rabbitmq_outline(json: &str) -> Result<(), String> {
    let mut first_bad = None;
    // The error only ends the reading, at a bad item or at invalid JSON.
    let _ = serde_json::Deserializer::from_str(json).deserialize_map(Document(&mut first_bad));

    if let Some(BadItem { text, problem }) = first_bad {
        // A raw value is a slice of the text that it was parsed from.
        let offset = text.as_ptr().addr() - json.as_ptr().addr();
        let line = json[..offset].matches('\n').count() + 1;
        return Err(format!("line {line}: {problem}"));
    }
    json_size::check(json.as_bytes(), DOCUMENT_BYTES)
}

struct BadItem<'json> {
    text: &'json str,
    problem: String,
}

/// The fields that say what an item defines.
#[derive(Deserialize)]
struct Identity {
    name: Option<String>,
    user: Option<String>,
    source: Option<String>,
    component: Option<String>,
}

fn has_string(item: &str, field: &str) -> bool {
    let Ok(identity) = serde_json::from_str::<Identity>(item) else {
        return false;
    };

    let value = match field {
        "user" => identity.user,
        "source" => identity.source,
        "component" => identity.component,
        _ => identity.name,
    };
    item.starts_with('{') && value.is_some()
}

/// Reads the top-level object up to the first bad item.
struct Document<'a, 'json>(&'a mut Option<BadItem<'json>>);

impl<'json> Visitor<'json> for Document<'_, 'json> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'json>>(self, mut fields: A) -> Result<(), A::Error> {
        while let Some(key) = fields.next_key::<String>()? {
            let Some((name, field)) = LISTS.into_iter().find(|(name, _)| *name == key) else {
                fields.next_value::<IgnoredAny>()?;
                continue;
            };

            fields.next_value_seed(List {
                name,
                field,
                first_bad: &mut *self.0,
            })?;
        }
        Ok(())
    }
}

/// Reads one of the [`LISTS`], which may be null, up to the first bad item.
struct List<'a, 'json> {
    name: &'static str,
    field: &'static str,
    first_bad: &'a mut Option<BadItem<'json>>,
}

impl<'json> DeserializeSeed<'json> for List<'_, 'json> {
    type Value = ();

    fn deserialize<D: Deserializer<'json>>(self, list: D) -> Result<(), D::Error> {
        list.deserialize_any(self)
    }
}

impl<'json> Visitor<'json> for List<'_, 'json> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list")
    }

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'json>>(self, mut items: A) -> Result<(), A::Error> {
        let List { name, field, .. } = self;

        let mut index = 0;
        while let Some(item) = items.next_element::<&RawValue>()? {
            if !has_string(item.get(), field) {
                *self.first_bad = Some(BadItem {
                    text: item.get(),
                    problem: format!("{name}[{index}] must be an object with a {field}"),
                });
                return Err(A::Error::custom("bad item"));
            }
            index += 1;
        }
        Ok(())
    }
}
