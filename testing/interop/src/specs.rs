//! The messages of the content rows, with every section and type. Also lists those that a client cannot express, and
//! compares what a client sees with what was sent.
//!
//! A typed value is a one-key object: `{"int": "-5"}`; numbers, timestamps (ms) and char (code point) in decimal, float
//! and double as the hex of their bits, decimals and binary in hex; `{"list": [v…]}`, `{"map": [[k, v]…]}`,
//! `{"array": [type, [text…]]}`.

use serde_json::{Map, Value as Json, json};

use crate::table::Kind;

/// One message to send, and what a client must be able to express for it.
#[derive(Clone, Debug)]
pub(crate) struct Spec {
    pub(crate) needs: Vec<String>,
    pub(crate) message: Json,
}

/// Samples of each simple type, as text.
const SIMPLE: &[(&str, &[&str])] = &[
    ("boolean", &["true", "false"]),
    ("ubyte", &["0", "255"]),
    ("ushort", &["0", "256", "65535"]),
    ("uint", &["0", "255", "256", "4294967295"]),
    ("ulong", &["0", "255", "256", "18446744073709551615"]),
    ("byte", &["-128", "0", "127"]),
    ("short", &["-32768", "32767"]),
    ("int", &["-2147483648", "-129", "-1", "127", "2147483647"]),
    (
        "long",
        &["-9223372036854775808", "-129", "127", "9223372036854775807"],
    ),
    ("float", &["3fc00000", "80000000", "7f7fffff"]),
    ("double", &["400921fb54442d18", "8000000000000000"]),
    ("decimal32", &["2250002a"]),
    ("decimal64", &["223800000000002a"]),
    ("decimal128", &["2208000000000000000000000000002a"]),
    ("char", &["88", "8364"]),
    ("timestamp", &["0", "1700000000123"]),
    ("uuid", &["7a9f3c1e-0b5d-4f6a-8c2e-112233445566"]),
    ("binary", &["", "00ff10", LONG_HEX]),
    ("string", &["", "plain", "größer, 大きい"]),
    ("symbol", &["x", "a.symbol-with:marks"]),
];

/// 260 bytes, which is too long for a one-byte length.
const LONG_HEX: &str = concat!(
    "00112233445566778899aabbccddeeff00112233445566778899aabbccddeeff00112233445566778899aabbccddeeff00112233445566778899aabbccddeeff",
    "00112233445566778899aabbccddeeff00112233445566778899aabbccddeeff00112233445566778899aabbccddeeff00112233445566778899aabbccddeeff",
    "00112233445566778899aabbccddeeff00112233445566778899aabbccddeeff00112233445566778899aabbccddeeff00112233445566778899aabbccddeeff",
    "00112233445566778899aabbccddeeff00112233445566778899aabbccddeeff00112233445566778899aabbccddeeff00112233445566778899aabbccddeeff",
    "deadbeef"
);

fn typed(kind: &str, text: &str) -> Json {
    json!({ kind: text })
}

fn text_body() -> Json {
    json!({"value": {"string": "body"}})
}

fn spec(needs: &[&str], message: Json) -> Spec {
    Spec {
        needs: needs.iter().map(|need| (*need).to_owned()).collect(),
        message,
    }
}

/// Returns messages that together have every section, and every field of the header and the properties.
pub(crate) fn sections() -> Vec<Spec> {
    let mut specs = header_specs();
    specs.extend(annotation_specs());
    specs.extend(property_specs());
    specs.extend(body_specs());
    specs.push(spec_with_every_section());
    specs
}

/// Returns a message with one section besides a text body.
fn with_section(needs: &[&str], section: &str, content: Json) -> Spec {
    spec(needs, json!({section: content, "body": text_body()}))
}

fn with_body(need: &str, body: Json) -> Spec {
    spec(&[need], json!({"body": body}))
}

fn header_specs() -> Vec<Spec> {
    let mut headers = vec![json!({"durable": true}), json!({"durable": false})];
    for priority in [0, 3, 4, 9] {
        headers.push(json!({"durable": true, "priority": priority}));
    }
    headers.push(json!({"durable": true, "ttl": 3_600_000}));

    headers
        .into_iter()
        .map(|header| with_section(&[], "header", header))
        .collect()
}

fn annotation_specs() -> Vec<Spec> {
    let delivery = json!({"x-opt-hop": {"string": "one hop only"}, "x-opt-number": {"ulong": "7"}});
    let message = json!({
        "x-opt-a": {"symbol": "kept"},
        "x-opt-b": {"list": [{"int": "1"}, {"string": "two"}]},
        "x-other": {"boolean": "true"},
    });

    vec![
        with_section(&["delivery annotations"], "delivery_annotations", delivery),
        with_section(&["message annotations"], "message_annotations", message),
    ]
}

fn property_specs() -> Vec<Spec> {
    let property = |name: &str, kind: &str, value: &str| {
        let need = format!("property {name} {kind}");
        with_section(&[&need], "properties", json!({name: typed(kind, value)}))
    };
    let group = json!({"group_id": {"string": "group"}, "group_sequence": {"uint": "7"}});
    let application =
        json!({"text": {"string": "text"}, "number": {"long": "-5"}, "flag": {"boolean": "true"}});

    vec![
        property("message_id", "string", "id-1"),
        property("message_id", "ulong", "12345678901"),
        property("message_id", "uuid", "7a9f3c1e-0b5d-4f6a-8c2e-112233445566"),
        property("message_id", "binary", "0102ff"),
        property("user_id", "binary", "6775657374"),
        property("to", "string", "some/where"),
        property("subject", "string", "sübject"),
        property("reply_to", "string", "back"),
        property("correlation_id", "string", "an answer to"),
        property("correlation_id", "ulong", "12345678902"),
        property(
            "correlation_id",
            "uuid",
            "7a9f3c1e-0b5d-4f6a-8c2e-665544332211",
        ),
        property("correlation_id", "binary", "ff0201"),
        property("content_type", "symbol", "text/x-test"),
        property("content_encoding", "symbol", "gzip"),
        property("absolute_expiry_time", "timestamp", "4102444800000"),
        property("creation_time", "timestamp", "1700000000123"),
        property("group_id", "string", "group"),
        property("reply_to_group_id", "string", "reply group"),
        with_section(&["property group_id string"], "properties", group),
        with_section(&[], "application_properties", application),
    ]
}

fn body_specs() -> Vec<Spec> {
    let list = json!([{"string": "s"}, {"int": "-5"}, {"boolean": "true"}, {"double": "3fe0000000000000"}]);
    let two_sequences = json!({"sequence": [[{"string": "a"}], [{"string": "b"}]]});
    let with_footer =
        json!({"body": {"data": ["0011"]}, "footer": {"x-opt-sum": {"binary": "cafe"}}});

    vec![
        with_body("body data", json!({"data": ["00ff10"]})),
        with_body("body data", json!({"data": [""]})),
        with_body(
            "several body sections",
            json!({"data": ["00", "0102", "ff"]}),
        ),
        with_body("body sequence", json!({"sequence": [list]})),
        with_body("several body sections", two_sequences),
        spec(&["footer"], with_footer),
    ]
}

fn spec_with_every_section() -> Spec {
    let needs = [
        "delivery annotations",
        "message annotations",
        "property message_id string",
        "footer",
    ];
    let message = json!({
        "header": {"durable": true, "priority": 4},
        "delivery_annotations": {"x-opt-hop": {"string": "gone"}},
        "message_annotations": {"x-opt-a": {"string": "kept"}},
        "properties": {"message_id": {"string": "all"}, "subject": {"string": "every section"}},
        "application_properties": {"text": {"string": "text"}},
        "body": {"data": [LONG_HEX]},
        "footer": {"x-opt-sum": {"binary": "cafe"}},
    });
    spec(&needs, message)
}

/// Returns messages that together have every type in the body, the application properties and the message annotations.
pub(crate) fn types() -> Vec<Spec> {
    let mut specs = vec![with_body("body null", json!({"value": {"null": ""}}))];
    for (kind, samples) in SIMPLE {
        specs.extend(simple_type_specs(kind, samples));
    }
    specs.extend(compound_type_specs());
    specs
}

fn simple_type_specs(kind: &str, samples: &[&str]) -> Vec<Spec> {
    let mut specs = Vec::new();
    let mut properties = Map::new();
    let mut annotations = Map::new();
    for (index, sample) in samples.iter().enumerate() {
        let value = typed(kind, sample);
        specs.push(with_body(&format!("body {kind}"), json!({"value": value})));
        properties.insert(format!("k{index}"), value.clone());
        annotations.insert(format!("x-opt-k{index}"), value);
    }

    let need = format!("application property {kind}");
    specs.push(with_section(
        &[&need],
        "application_properties",
        properties.into(),
    ));

    let need = format!("annotation {kind}");
    specs.push(with_section(
        &["message annotations", &need],
        "message_annotations",
        annotations.into(),
    ));
    specs
}

fn compound_type_specs() -> Vec<Spec> {
    let nested = [
        json!({"string": "s"}),
        json!({"int": "-5"}),
        json!({"boolean": "true"}),
        json!({"list": [{"ulong": "7"}]}),
        json!({"map": [[{"string": "k"}, {"double": "3fe0000000000000"}]]}),
    ];
    let pairs: Vec<Json> = nested
        .iter()
        .enumerate()
        .map(|(index, value)| json!([{"string": format!("k{index}")}, value]))
        .collect();

    let mut specs = vec![
        with_body("body list", json!({"value": {"list": []}})),
        with_body("body list", json!({"value": {"list": nested}})),
        with_body("body map", json!({"value": {"map": []}})),
        with_body("body map", json!({"value": {"map": pairs}})),
    ];

    for (kind, items) in [
        ("boolean", ["true", "false"]),
        ("int", ["-1", "2147483647"]),
        ("long", ["-1", "9007199254740991"]),
        ("ulong", ["0", "300"]),
        ("string", ["a", "ü"]),
        ("symbol", ["a", "bc"]),
    ] {
        let need = format!("body array of {kind}");
        specs.push(with_body(&need, json!({"value": {"array": [kind, items]}})));
    }
    specs
}

/// Returns the needs that a client cannot express or read back. Each is the prefix of a need, with the reason.
pub(crate) fn cannot(kind: Kind) -> &'static [(&'static str, &'static str)] {
    match kind {
        Kind::Proton => &[
            ("several body sections", "its Message has one body value"),
            ("footer", "its Message has none"),
            (
                "property group_id",
                "its Message sends the group sequence as 0 with it",
            ),
        ],
        Kind::Rhea => &[],
        Kind::QpidJms => &[
            ("delivery annotations", "not in JMS"),
            ("message annotations", "not in JMS"),
            ("annotation", "not in JMS"),
            ("footer", "not in JMS"),
            ("several body sections", "JMS bodies are one section"),
            ("property message_id", "set by the client itself"),
            ("property user_id", "set by the client itself"),
            ("property to", "set by the client itself"),
            ("property content_", "set by the client itself"),
            (
                "property absolute_expiry_time",
                "set by the client itself from the time to live",
            ),
            ("property creation_time", "set by the client itself"),
            ("property correlation_id binary", "a text in JMS"),
            ("property correlation_id ulong", "a text in JMS"),
            ("property correlation_id uuid", "a text in JMS"),
            (
                "body array",
                "not a body in JMS, nor are single values but text",
            ),
            ("body ", ""), // those it can say are listed in `can`
            ("application property ", ""),
        ],
        Kind::GoAmqp => &[
            ("body char", "its encoder has no char"),
            ("body decimal", "its encoder has no decimals"),
            ("application property char", "its encoder has no char"),
            (
                "application property decimal",
                "its encoder has no decimals",
            ),
            ("annotation char", "its encoder has no char"),
            ("annotation decimal", "its encoder has no decimals"),
        ],
        Kind::Fe2o3 => &[(
            "body array of string",
            "it cannot read the array of strings it sends",
        )],
    }
}

/// Returns whether a need is an exception to [`cannot`], for the client that can express the least.
fn can(kind: Kind, need: &str) -> bool {
    let jms_bodies = [
        "body data",
        "body sequence",
        "body string",
        "body null",
        "body list",
        "body map",
    ];

    let jms_properties = [
        "boolean", "byte", "short", "int", "long", "float", "double", "string",
    ];
    kind == Kind::QpidJms
        && (jms_bodies.contains(&need)
            || need
                .strip_prefix("application property ")
                .is_some_and(|of| jms_properties.contains(&of)))
}

/// Returns whether this client can send this message and read it back.
pub(crate) fn expressible(kind: Kind, spec: &Spec) -> bool {
    let barred = |need: &String| {
        !can(kind, need)
            && cannot(kind)
                .iter()
                .any(|(start, _)| need.starts_with(start))
    };
    !spec.needs.iter().any(barred)
}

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
    let sequences = |body: &Json| body["sequence"].as_array().cloned();
    match (sequences(sent), sequences(seen)) {
        (Some(sent), Some(seen)) => {
            sent.len() == seen.len()
                && sent
                    .iter()
                    .zip(&seen)
                    .all(|(sent, seen)| same_value(&json!({"list": sent}), &json!({"list": seen})))
        }
        (None, None) => match (sent.get("value"), seen.get("value")) {
            (Some(sent), Some(seen)) => same_value(sent, seen),
            _ => sent == seen,
        },
        _ => false,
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
    use crate::table::CLIENTS;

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

    #[test]
    fn every_client_can_say_a_good_part_and_each_bar_bars_something() {
        for kind in CLIENTS {
            let all: Vec<Spec> = sections().into_iter().chain(types()).collect();
            assert!(
                all.iter().filter(|spec| expressible(kind, spec)).count() >= 25,
                "{kind:?}"
            );
            for (start, _) in cannot(kind) {
                assert!(
                    all.iter()
                        .any(|spec| spec.needs.iter().any(|need| need.starts_with(start))),
                    "{kind:?} {start}"
                );
            }
        }
    }
}
