//! The messages of the content rows, with every section and type. Also lists those that a client cannot express.
//!
//! A typed value is a one-key object: `{"int": "-5"}`; numbers, timestamps (ms) and char (code point) in decimal, float
//! and double as the hex of their bits, decimals and binary in hex; `{"list": [v…]}`, `{"map": [[k, v]…]}`,
//! `{"array": [type, [text…]]}`.

mod compare;

pub(crate) use compare::same_view;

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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::CLIENTS;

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
