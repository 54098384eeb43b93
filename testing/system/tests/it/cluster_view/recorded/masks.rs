//! Replaces the parts of an answer that differ between runs with `*`.

use serde_json::Value;

/// Fields that depend on the machine, on chance or on timing. Times are recognized by their unit.
const VOLATILE: &[&str] = &[
    // The process and its disk.
    "compaction",
    "disk",
    "memory_bytes",
    "process",
    "scrub",
    "store",
    "version",
    // Generated names and numbers.
    "broker_id",
    "client",
    "queue_id",
    "shard",
    "token",
    // Traffic, and the connections between the nodes.
    "credit",
    "digest",
    "lag",
    "leader",
    "node_connections",
    "per_second",
    "position",
    "received_total",
    "sent_total",
];

/// Pairs of a field that marks a type of object, and a field that is volatile only in that type.
const VOLATILE_BESIDE: &[(&str, &str)] = &[
    // A link has a random name.
    ("unsettled", "name"),
    // The warnings of a status are about the limits of the machine.
    ("uptime_ms", "warnings"),
    // An alarm and a peer quote the latest failure to connect.
    ("code", "text"),
    ("advertise", "peers"),
];

/// Fields with an id, of which only the suffix `@NODE` is kept.
const IDS: &[&str] = &["connection", "id", "link", "removal", "session"];

pub(super) fn apply(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            for (marker, name) in VOLATILE_BESIDE {
                if fields.contains_key(*marker)
                    && let Some(field) = fields.get_mut(*name)
                {
                    *field = "*".into();
                }
            }
            for (name, field) in fields {
                mask_field(name, field);
            }
        }
        Value::Array(items) => items.iter_mut().for_each(apply),
        Value::String(text) => *text = mask_text(text),
        _ => {}
    }
}

fn mask_field(name: &str, value: &mut Value) {
    let is_time = name.ends_with("_ms") && name != "retain_ms";
    // This number includes the attempts of other nodes to connect.
    let counts_connections = name == "connections" && value.is_number();

    if value.is_null() {
        return;
    }
    if is_time || counts_connections || VOLATILE.contains(&name) {
        *value = "*".into();
    } else if IDS.contains(&name) {
        *value = match value.as_str().and_then(|id| id.split_once('@')) {
            Some((_, node)) => format!("*@{node}").into(),
            None => "*".into(),
        };
    } else {
        apply(value);
    }
}

/// Masks the addresses, temporary names, link ids, dates and durations in a text.
fn mask_text(text: &str) -> String {
    let mut masked = Vec::new();
    for word in text.split(' ') {
        let bare = word.trim_end_matches([',', ';', ':', '.']);
        let is_date = bare.contains(':') && bare.ends_with('Z');
        let is_link_id = bare.contains('-') && bare.split('-').all(is_number);
        let is_address = bare.contains("127.0.0.1:") || bare.contains("$temp.");
        let is_unit = matches!(bare, "ms" | "s" | "min");

        if is_unit {
            masked.pop();
        }
        if is_date || is_link_id || is_address || is_unit {
            masked.push(word.replacen(bare, "*", 1));
        } else {
            masked.push(word.into());
        }
    }
    masked.join(" ")
}

fn is_number(text: &str) -> bool {
    text.parse::<u64>().is_ok()
}
