//! Compares what a client sees of a message with what was sent. Both are in the JSON form of the parent module.

use serde_json::{Map, Value as Json, json};

/// Compares what a client saw with what was sent, in all sections that the client reports.
pub(crate) fn same_view(sent: &Json, seen: &Json) -> Result<(), String> {
    let Some(sections) = seen.as_object() else {
        return Err(format!("not a message: {seen}"));
    };

    for (section, seen) in sections {
        let sent = &sent[section.as_str()];
        match section.as_str() {
            "header" => same_header(sent, seen)?,
            // These are for one hop only. Their removal is checked in the recorded bytes.
            "delivery_annotations" => {}
            "body" if same_body(sent, seen) => {}
            "body" => return Err(format!("body {sent} came as {seen}")),
            _ => same_entries(section, sent, seen)?,
        }
    }
    Ok(())
}

fn same_header(sent: &Json, seen: &Json) -> Result<(), String> {
    if let Some(durable) = sent["durable"].as_bool()
        && seen["durable"] != durable
    {
        return Err(format!("durable {durable} came as {}", seen["durable"]));
    }

    let priority = sent.get("priority").cloned().unwrap_or(json!(4));
    if seen["priority"] != priority {
        return Err(format!("priority {priority} came as {}", seen["priority"]));
    }

    // The time to live may shrink on the way, but must not vanish.
    if let Some(sent) = sent.get("ttl").map_or(Some(0), Json::as_u64)
        && let Some(seen) = seen["ttl"].as_u64()
        && (seen > sent || (sent > 0 && seen == 0))
    {
        return Err(format!("ttl {sent} came as {seen}"));
    }

    if seen["delivery_count"] != json!(0) {
        return Err(format!(
            "delivery-count is {} at first",
            seen["delivery_count"]
        ));
    }
    Ok(())
}

/// Compares a section that maps names to typed values. A missing section equals an empty one.
fn same_entries(section: &str, sent: &Json, seen: &Json) -> Result<(), String> {
    let empty = Map::new();
    let sent = sent.as_object().unwrap_or(&empty);
    let seen = seen.as_object().unwrap_or(&empty);

    let has_all = sent
        .iter()
        .all(|(key, value)| seen.get(key).is_some_and(|other| same_value(value, other)));
    if !has_all || sent.len() != seen.len() {
        return Err(format!("{section} {} came as {}", json!(sent), json!(seen)));
    }
    Ok(())
}

fn same_body(sent: &Json, seen: &Json) -> bool {
    if let (Some(sent), Some(seen)) = (sent["sequence"].as_array(), seen["sequence"].as_array()) {
        let mut sections = sent.iter().zip(seen);
        return sent.len() == seen.len()
            && sections.all(|(sent, seen)| same_list(items_of(sent), items_of(seen)));
    }

    if sent["sequence"].is_array() || seen["sequence"].is_array() {
        return false;
    }

    match (sent.get("value"), seen.get("value")) {
        (Some(sent), Some(seen)) => same_value(sent, seen),
        _ => sent == seen,
    }
}

/// Returns whether two typed values are equal. The type `?` in `seen` means that the client does not show the type.
fn same_value(sent: &Json, seen: &Json) -> bool {
    let (Some((kind, sent)), Some((seen_kind, seen))) = (first(sent), first(seen)) else {
        return false;
    };

    match (kind, seen_kind) {
        (_, "?") => seen
            .as_str()
            .is_some_and(|text| untyped(kind, sent.as_str().unwrap_or(""), text)),
        ("list", "list") => same_list(items_of(sent), items_of(seen)),
        ("map", "map") => same_map(items_of(sent), items_of(seen)),
        // An array is its element type followed by its items.
        ("array", "array") if seen[0] == "?" => sent[1] == seen[1],
        // rhea shows an array as a list.
        ("array", "list") => {
            let element_kind = sent[0].as_str().unwrap_or("?");
            let items: Vec<Json> = items_of(&sent[1])
                .iter()
                .map(|item| json!({ element_kind: item }))
                .collect();
            same_list(&items, items_of(seen))
        }
        _ => kind == seen_kind && sent == seen,
    }
}

fn items_of(list: &Json) -> &[Json] {
    list.as_array().map_or(&[], Vec::as_slice)
}

fn same_list(sent: &[Json], seen: &[Json]) -> bool {
    let mut pairs = sent.iter().zip(seen);
    sent.len() == seen.len() && pairs.all(|(sent, seen)| same_value(sent, seen))
}

/// Compares two lists of keys and values, in any order.
fn same_map(sent: &[Json], seen: &[Json]) -> bool {
    let was_seen = |entry: &Json| {
        seen.iter()
            .any(|other| same_value(&entry[0], &other[0]) && same_value(&entry[1], &other[1]))
    };
    sent.len() == seen.len() && sent.iter().all(was_seen)
}

fn first(typed: &Json) -> Option<(&str, &Json)> {
    typed
        .as_object()?
        .iter()
        .next()
        .map(|(kind, value)| (kind.as_str(), value))
}

/// Returns whether `seen`, the plain text that a client without types shows, is the value `sent`.
fn untyped(kind: &str, sent: &str, seen: &str) -> bool {
    match kind {
        "float" | "double" => match (float_from_hex(kind, sent), seen.parse::<f64>()) {
            (Some(sent), Ok(seen)) => sent.to_bits() == seen.to_bits(),
            _ => false,
        },
        "uuid" => seen == sent.replace('-', ""),
        // Past 2^53 the eight bytes are shown.
        "ulong" => {
            seen == sent
                || sent
                    .parse::<u64>()
                    .is_ok_and(|number| seen == format!("{number:016x}"))
        }
        "long" => {
            seen == sent
                || sent
                    .parse::<i64>()
                    .is_ok_and(|number| seen == format!("{number:016x}"))
        }
        "boolean" => {
            let digit = if sent == "true" { "1" } else { "0" };
            seen == sent || seen == digit
        }
        _ => seen == sent,
    }
}

/// Reads a float or a double from the hexadecimal digits of its bits.
fn float_from_hex(kind: &str, digits: &str) -> Option<f64> {
    let bits = u64::from_str_radix(digits, 16).ok()?;
    match (kind, digits.len()) {
        ("float", 8) => Some(f32::from_bits(bits as u32).into()),
        ("double", 16) => Some(f64::from_bits(bits)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_value_type_or_section_is_found() {
        let sent = json!({"properties": {"subject": {"string": "a"}}, "body": {"value": {"list": [{"int": "1"}, {"string": "x"}]}}});
        let seen = |properties: Json, list: Json| json!({"properties": properties, "body": {"value": {"list": list}}});
        let good = json!([{"int": "1"}, {"string": "x"}]);
        assert_eq!(
            same_view(
                &sent,
                &seen(json!({"subject": {"string": "a"}}), good.clone())
            ),
            Ok(())
        );
        assert!(same_view(&sent, &seen(json!({}), good.clone())).is_err());
        assert!(same_view(&sent, &seen(json!({"subject": {"symbol": "a"}}), good)).is_err());
        assert!(
            same_view(
                &sent,
                &seen(
                    json!({"subject": {"string": "a"}}),
                    json!([{"long": "1"}, {"string": "x"}])
                )
            )
            .is_err()
        );
        assert!(
            same_view(
                &sent,
                &seen(
                    json!({"subject": {"string": "a"}}),
                    json!([{"string": "x"}, {"int": "1"}])
                )
            )
            .is_err()
        );
    }

    #[test]
    fn a_value_without_its_type_is_compared_by_what_it_says() {
        assert!(untyped("float", "3fc00000", "1.5"));
        assert!(untyped("double", "8000000000000000", "-0"));
        assert!(!untyped("double", "8000000000000000", "0"));
        assert!(untyped("ulong", "18446744073709551615", "ffffffffffffffff"));
        assert!(untyped("long", "-9223372036854775808", "8000000000000000"));
        assert!(!untyped("int", "-1", "1"));
    }
}
