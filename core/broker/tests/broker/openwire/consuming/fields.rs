//! Consumers, browsers and selectors see the same fields, whichever protocol sent or reads a
//! message.
//!
//! A message is described as text: its fields under their JMS names, and its properties as JMS
//! clients print them.

mod destinations;
mod times;

use crate::openwire::client::*;
use crate::world::{World, in_one};
use packhorse_amqp10::Limits;
use packhorse_amqp10::codec::{
    self, Attach, AttachTarget, Data, MessageId, Properties, Role, Source, Target, ValueWriter,
};
use packhorse_amqp10::message::{
    MessageView, Section, write_annotations, write_data, write_header,
};
use packhorse_openwire::{
    ConsumerInfo, MapWriter, Message, Primitive, SessionId, SessionInfo, WireFormatInfo,
};
use std::collections::BTreeMap;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Via {
    Amqp,
    OpenWire,
    Stomp,
}

const ALL: [Via; 3] = [Via::Amqp, Via::OpenWire, Via::Stomp];

type Seen = BTreeMap<String, String>;

/// A message, without the fields that only its sender's protocol can set.
#[derive(Clone, Copy, Default)]
struct Sent<'a> {
    to: &'a str,
    /// Sets every header. Otherwise the message has only what its protocol requires.
    has_headers: bool,
    expiration: i64,
    /// STOMP sends them as text.
    properties: &'a [(&'a str, Primitive<'a>)],
}

const TIMESTAMP: i64 = 1_700_000_000_000;
const FAR: i64 = 4_000_000_000_000;

/// What [`Sent::has_headers`] sets, as a selector's literals.
const HEADERS: &[(&str, &str)] = &[
    ("JMSCorrelationID", "'c-1'"),
    ("JMSReplyTo", "'topic://t.a'"),
    ("JMSType", "'order'"),
    ("JMSPriority", "7"),
    ("JMSDeliveryMode", "'NON_PERSISTENT'"),
    ("JMSTimestamp", "1700000000000"),
    ("JMSXGroupID", "'g'"),
    ("JMSXGroupSeq", "3"),
    ("content-type", "'text/xml'"),
];

/// What a message without them shows.
const DEFAULTS: &[(&str, &str)] = &[
    ("JMSCorrelationID", "null"),
    ("JMSReplyTo", "null"),
    ("JMSType", "null"),
    ("JMSPriority", "4"),
    ("JMSDeliveryMode", "'PERSISTENT'"),
    ("JMSExpiration", "0"),
    ("JMSXGroupID", "null"),
    ("JMSXGroupSeq", "0"),
    ("JMSXUserID", "null"),
    ("JMSRedelivered", "false"),
    ("JMSXDeliveryCount", "1"),
    ("dlqDeliveryFailureCause", "null"),
];

fn display(value: Primitive<'_>) -> String {
    match value {
        Primitive::Null => "null".into(),
        Primitive::Boolean(value) => value.to_string(),
        Primitive::Float(number) => number.to_string(),
        Primitive::Double(number) => number.to_string(),
        Primitive::Char(unit) => char::from_u32(unit.into()).unwrap().into(),
        Primitive::String(text) => text.to_string(),
        Primitive::Bytes(bytes) => hex(bytes),
        number => number.as_integer().unwrap().to_string(),
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes
        .iter()
        .fold(String::new(), |text, byte| format!("{text}{byte:02x}"))
}

fn put_amqp(out: &mut Vec<u8>, value: Primitive<'_>) {
    match value {
        Primitive::Boolean(value) => codec::put_boolean(out, value),
        Primitive::Byte(number) => codec::put_byte(out, number),
        Primitive::Short(number) => codec::put_short(out, number),
        Primitive::Int(number) => codec::put_int(out, number),
        Primitive::Long(number) => codec::put_long(out, number),
        Primitive::Float(number) => codec::put_float(out, number),
        Primitive::Double(number) => codec::put_double(out, number),
        Primitive::Char(unit) => codec::put_char(out, char::from_u32(unit.into()).unwrap()),
        Primitive::Bytes(bytes) => codec::put_binary(out, bytes),
        Primitive::String(text) => codec::put_string(out, &text.to_str()),
        _ => codec::put_null(out),
    }
}

/// An AMQP message has neither an id nor `to`, and names its reply-to as the JMS mapping does.
fn amqp_message(sent: Sent<'_>, fields: Properties<'_>) -> Vec<u8> {
    let mut out = Vec::new();
    let mut fields = Properties {
        absolute_expiry_time: Some(sent.expiration).filter(|at| *at > 0),
        ..fields
    };

    write_header(
        &mut out,
        Some(!sent.has_headers),
        sent.has_headers.then_some(7),
        None,
        None,
        None,
    );

    if sent.has_headers {
        write_annotations(&mut out, |map| {
            codec::put_symbol(map.next(), "x-opt-jms-reply-to");
            codec::put_byte(map.next(), 1);
        });
        (fields.correlation_id, fields.reply_to) = (Some(MessageId::String("c-1")), Some("t.a"));
        (fields.subject, fields.creation_time, fields.content_type) =
            (Some("order"), Some(TIMESTAMP), Some("text/xml"));
        (fields.group_id, fields.group_sequence) = (Some("g"), Some(3));
    }

    fields.encode(&mut out);

    codec::put_descriptor(&mut out, Section::ApplicationProperties.code().into());
    ValueWriter::map(&mut out, |map| {
        for (name, value) in sent.properties {
            codec::put_string(map.next(), name);
            put_amqp(map.next(), *value);
        }
    });

    write_data(&mut out, b"body");
    out
}

fn send_amqp(world: &mut World, to: &str, bytes: Vec<u8>) -> bool {
    let client = world.client("sender");
    let link = world[client].sender(to);
    world.run();
    world[client].send(link, bytes);
    world.run();
    world[client].close();
    world.run();
    world[client].confirmed(link).len() == 1
}

/// Returns whether the broker has accepted the message.
fn send(world: &mut World, via: Via, sent: Sent<'_>) -> bool {
    match via {
        Via::Amqp => send_amqp(world, sent.to, amqp_message(sent, Properties::default())),
        Via::OpenWire => {
            let mut properties = Vec::new();
            let mut map = MapWriter::new(&mut properties);
            sent.properties
                .iter()
                .for_each(|(name, value)| map.put(*name, *value));
            let mut message = Message {
                expiration: sent.expiration,
                content: Some(b"body"),
                ..message(sent.to.trim_start_matches("queue://"), 1)
            };

            if sent.has_headers {
                map.put("content-type", Primitive::String("text/xml".into()));
                (message.correlation_id, message.reply_to) =
                    (Some("c-1".into()), Some(destination("topic://t.a")));
                (message.jms_type, message.timestamp) = (Some("order".into()), TIMESTAMP);
                (message.group_id, message.group_sequence) = (Some("g".into()), 3);
                (message.priority, message.persistent) = (7, false);
            }

            let mut jms = Jms::connect(world, "sender");
            let result = jms.call(
                world,
                Message {
                    marshalled_properties: Some(&properties),
                    ..message
                },
            );
            jms.close(world);
            result == OK
        }
        Via::Stomp => {
            let mut frame = format!(
                "SEND receipt:1 destination:{} expires:{}",
                sent.to, sent.expiration
            );
            if sent.has_headers {
                frame += " correlation-id:c-1 reply-to:/topic/t.a type:order priority:7 persistent:false";
                frame += &format!(
                    " timestamp:{TIMESTAMP} JMSXGroupID:g JMSXGroupSeq:3 content-type:text/xml"
                );
            }
            for (name, value) in sent.properties {
                frame += &format!(" {name}:{}", display(*value));
            }

            world.stomp("").exchange(world, &(frame + "|body"))[0].summary() == "RECEIPT 1"
        }
    }
}

fn seen<'a>(fields: impl IntoIterator<Item = (&'a str, Option<String>)>) -> Seen {
    fields
        .into_iter()
        .filter_map(|(name, value)| Some((name.into(), value?)))
        .collect()
}

fn text(value: impl ToString) -> Option<String> {
    Some(value.to_string())
}

fn delivery_mode(is_persistent: bool) -> Option<String> {
    text(if is_persistent {
        "PERSISTENT"
    } else {
        "NON_PERSISTENT"
    })
}

fn seen_over_amqp(view: &MessageView<'_>) -> Seen {
    let header = view.header();
    let fields = view.properties();
    let id = |id| {
        if let MessageId::String(id) = id {
            text(id)
        } else {
            None
        }
    };
    let annotation = |name| view.message_annotation(name)?.as_text().map(String::from);
    let count = header.delivery_count.unwrap_or(0);

    let mut all = seen([
        ("JMSMessageID", fields.message_id.and_then(id)),
        ("JMSCorrelationID", fields.correlation_id.and_then(id)),
        ("JMSReplyTo", fields.reply_to.and_then(text)),
        ("JMSType", fields.subject.and_then(text)),
        ("JMSPriority", text(header.priority.unwrap_or(4))),
        (
            "JMSDeliveryMode",
            delivery_mode(header.durable == Some(true)),
        ),
        ("JMSTimestamp", text(fields.creation_time.unwrap_or(0))),
        (
            "JMSExpiration",
            text(fields.absolute_expiry_time.unwrap_or(0)),
        ),
        (
            "JMSDeliveryTime",
            view.message_annotation("x-opt-delivery-time")
                .and_then(|at| text(at.as_integer()?)),
        ),
        ("JMSRedelivered", text(count > 0)),
        ("JMSXDeliveryCount", text(count + 1)),
        ("JMSXGroupID", fields.group_id.and_then(text)),
        ("JMSXGroupSeq", text(fields.group_sequence.unwrap_or(0))),
        (
            "JMSXUserID",
            fields.user_id.map(|id| String::from_utf8_lossy(id).into()),
        ),
        ("content-type", fields.content_type.and_then(text)),
        (
            "topic",
            annotation("x-opt-packhorse-topic").or(fields.to.and_then(text)),
        ),
        (
            "dlqDeliveryFailureCause",
            annotation("x-opt-packhorse-detail").or(annotation("x-opt-packhorse-reason")),
        ),
    ]);

    for (name, value) in view.application_properties().unwrap_or_default().iter() {
        let value = match value.data() {
            Data::Boolean(value) => value.to_string(),
            Data::Float(number) => number.to_string(),
            Data::Double(number) => number.to_string(),
            Data::Char(character) => character.into(),
            Data::String(text) => text.into(),
            Data::Binary(bytes) => hex(bytes),
            _ => value.as_integer().unwrap().to_string(),
        };
        all.insert(name.as_text().unwrap().into(), value);
    }
    all
}

fn seen_over_openwire(message: &Message<'_>) -> Seen {
    let mut all = seen([
        ("JMSMessageID", text(message.message_id)),
        ("JMSCorrelationID", message.correlation_id.and_then(text)),
        ("JMSReplyTo", message.reply_to.and_then(text)),
        ("JMSType", message.jms_type.and_then(text)),
        ("JMSPriority", text(message.priority)),
        ("JMSDeliveryMode", delivery_mode(message.persistent)),
        ("JMSTimestamp", text(message.timestamp)),
        ("JMSExpiration", text(message.expiration)),
        ("JMSRedelivered", text(message.redelivery_counter > 0)),
        ("JMSXDeliveryCount", text(message.redelivery_counter + 1)),
        ("JMSXGroupID", message.group_id.and_then(text)),
        ("JMSXGroupSeq", text(message.group_sequence)),
        ("JMSXUserID", message.user_id.and_then(text)),
        ("destination", text(message.destination)),
        (
            "original-destination",
            message.original_destination.and_then(text),
        ),
    ]);

    all.extend(
        message
            .properties()
            .unwrap()
            .iter()
            .map(|(name, value)| (name.to_string(), display(value))),
    );
    all
}

fn seen_over_stomp(frame: &packhorse_stomp::Frame) -> Seen {
    let header = |name| frame.get(name).and_then(text);
    let address = |name| {
        Some(
            frame
                .get(name)?
                .replace("/queue/", "queue://")
                .replace("/topic/", "topic://"),
        )
    };

    let mut all: Seen = frame
        .headers()
        .map(|(name, value)| (name.into(), value.into()))
        .collect();

    all.extend(seen([
        ("JMSMessageID", header("message-id")),
        ("JMSCorrelationID", header("correlation-id")),
        ("JMSReplyTo", address("reply-to")),
        ("JMSType", header("type")),
        ("JMSPriority", header("priority")),
        (
            "JMSDeliveryMode",
            delivery_mode(frame.get("persistent") == Some("true")),
        ),
        ("JMSTimestamp", header("timestamp")),
        ("JMSExpiration", header("expires")),
        ("JMSRedelivered", header("redelivered").or(text(false))),
        ("JMSXDeliveryCount", header("JMSXDeliveryCount").or(text(1))),
        ("JMSXGroupSeq", header("JMSXGroupSeq").or(text(0))),
        ("destination", address("destination")),
        ("original-destination", address("original-destination")),
    ]));
    all
}

/// Returns the messages that have arrived, and acknowledges none. The connection is cut, so they
/// count as delivered.
type Reader = Box<dyn FnOnce(&mut World) -> Vec<Seen>>;

fn subscribe(world: &mut World, via: Via, from: &str, browses: bool, selector: &str) -> Reader {
    let reader: Reader = match via {
        Via::Amqp => {
            let client = world.client(&format!("reader-{}", world.pipes.len()));
            let mut filter = Vec::new();
            ValueWriter::map(&mut filter, |map| {
                codec::put_symbol(map.next(), "jms-selector");
                let value = map.next();
                codec::put_descriptor(value, 0x0000_468C_0000_0004);
                codec::put_string(value, selector);
            });
            let filter = codec::Map::from_encoded(&filter, &Limits::default()).ok();

            let distribution_mode = browses.then_some("copy");
            let source = Some(Source {
                address: Some(from),
                filter,
                distribution_mode,
                ..Source::default()
            });
            let target = Some(AttachTarget::Target(Target::default()));
            let attach = Attach {
                name: "r",
                role: Role::Receiver,
                source,
                target,
                ..Attach::default()
            };
            let link = world[client].attach(0, &attach);
            world[client].credit(link, 10);

            Box::new(move |world| {
                world[client].links[link]
                    .got
                    .iter()
                    .map(|got| seen_over_amqp(&got.view()))
                    .collect()
            })
        }
        Via::OpenWire => {
            let mut jms = Jms::connect(world, format!("reader-{}", world.pipes.len()).leak());
            jms.ok(
                world,
                ConsumerInfo {
                    browser: browses,
                    selector: Some(selector.into()),
                    ..consume(from, 10)
                },
            );

            Box::new(move |world| {
                jms.events(world);
                jms.messages().iter().map(seen_over_openwire).collect()
            })
        }
        Via::Stomp => {
            let stomp = world.stomp("");
            let selector = if selector.is_empty() {
                String::new()
            } else {
                format!("selector:{selector}\n")
            };
            let frame = format!(
                "SUBSCRIBE\nid:1\nack:client\ndestination:{from}\nbrowser:{browses}\n{selector}\n\0"
            );
            world.pipes[stomp.pipe].to_broker.extend(frame.as_bytes());

            Box::new(move |world| {
                let frames = stomp
                    .exchange(world, "")
                    .into_iter()
                    .filter(|got| got.get("browser") != "end");
                frames.map(|got| seen_over_stomp(&got.frame)).collect()
            })
        }
    };

    let pipe = world.pipes.len() - 1;
    world.run();

    Box::new(move |world| {
        world.run();
        let all = reader(world);
        world.cut_pipe(pipe, packhorse_broker::Lost::Eof);
        world.run();
        all
    })
}

fn browse(world: &mut World, via: Via, queue: &str, selector: &str) -> Vec<Seen> {
    subscribe(world, via, queue, true, selector)(world)
}

/// Compares a message with a selector's literals.
#[track_caller]
fn check(messages: &[Seen], expected: &[(&str, &str)], context: &str) {
    assert_eq!(messages.len(), 1, "{context}");
    for (name, literal) in expected {
        let value = messages[0].get(*name).map_or("null", String::as_str);
        assert_eq!(value, literal.trim_matches('\''), "{name}, {context}");
    }
}

fn condition((name, literal): &(&str, &str)) -> String {
    let name = if name.contains('-') {
        format!("\"{name}\"")
    } else {
        (*name).into()
    };
    if *literal == "null" {
        format!("{name} IS NULL")
    } else {
        format!("{name} = {literal}")
    }
}

/// Checks the queue's only message with each protocol's browser, and with one selector per field.
#[track_caller]
fn check_browsers(world: &mut World, queue: &str, expected: &[(&str, &str)], from: Via) {
    let all: Vec<_> = expected.iter().map(condition).collect();
    for selector in &all {
        assert_eq!(
            browse(world, Via::Amqp, queue, selector).len(),
            1,
            "{selector}, sent over {from:?}"
        );
    }
    for to in ALL {
        check(
            &browse(world, to, queue, &all.join(" AND ")),
            expected,
            &format!("{from:?} to a browser over {to:?}"),
        );
    }
}

/// Runs a test for each sending protocol, in a world of its own.
fn for_each_sender(test: impl Fn(&mut World, Via)) {
    for from in ALL {
        in_one(|_| {}, |world| test(world, from));
    }
}

#[test]
fn headers_and_properties_are_the_same_for_every_pair_of_protocols() {
    let properties = [
        ("flag", Primitive::Boolean(true), "true"),
        ("tiny", Primitive::Byte(-1), "-1"),
        ("small", Primitive::Short(300), "300"),
        ("number", Primitive::Int(70_000), "70000"),
        ("big", Primitive::Long(1 << 40), "1099511627776"),
        ("single", Primitive::Float(1.5), "1.5"),
        ("precise", Primitive::Double(0.25), "0.25"),
        ("letter", Primitive::Char(0xe9), "'é'"),
        ("raw", Primitive::Bytes(&[1, 0xfe]), "'01fe'"),
        ("word", Primitive::String("é😀".into()), "'é😀'"),
    ];

    for_each_sender(|world, from| {
        let literals = properties.map(|(_, value, literal)| match from {
            Via::Stomp => format!("'{}'", display(value)),
            _ => literal.into(),
        });
        let mut expected = [HEADERS, &[("JMSExpiration", "4000000000000")]].concat();
        expected.extend(
            properties
                .iter()
                .zip(&literals)
                .map(|((name, ..), literal)| (*name, literal.as_str())),
        );
        let properties = &properties.map(|(name, value, _)| (name, value));

        for (to, queue) in ALL.into_iter().zip(["a", "b", "c"]) {
            assert!(send(
                world,
                from,
                Sent {
                    to: queue,
                    has_headers: true,
                    expiration: FAR,
                    properties
                }
            ));
            if queue == "a" {
                check_browsers(world, queue, &expected, from);
            }
            check(
                &subscribe(world, to, queue, false, "")(world),
                &expected,
                &format!("{from:?} to {to:?}"),
            );
        }
    });
}

#[test]
fn absent_headers_have_the_same_defaults_and_redeliveries_the_same_count() {
    for_each_sender(|world, from| {
        // Under a chosen limit, each lost consumer raises the count.
        crate::address_settings::declare(world, "q", "max_deliveries=10");
        assert!(send(
            world,
            from,
            Sent {
                to: "q",
                ..Sent::default()
            }
        ));
        check_browsers(world, "q", DEFAULTS, from);

        let timestamp = browse(world, Via::Amqp, "q", "")[0]["JMSTimestamp"].clone();
        check_browsers(world, "q", &[("JMSTimestamp", &timestamp)], from);

        let selector = "JMSDestination = 'queue://q' AND JMSDeliveryTime = JMSTimestamp";
        for (earlier, to) in ALL.into_iter().enumerate() {
            let count = (earlier + 1).to_string();
            let flag = (earlier > 0).to_string();
            let expected = [("JMSXDeliveryCount", &*count), ("JMSRedelivered", &*flag)];
            check_browsers(world, "q", &expected, from);
            check(
                &subscribe(world, to, "q", false, selector)(world),
                &expected,
                &format!("{from:?} to {to:?}"),
            );
        }
    });
}

#[test]
fn the_id_that_a_browser_shows_selects_the_message() {
    for_each_sender(|world, from| {
        assert!(send(
            world,
            from,
            Sent {
                to: "q",
                ..Sent::default()
            }
        ));
        for id in [
            MessageId::String("order-1"),
            MessageId::String("ID:1"),
            MessageId::Ulong(7),
        ] {
            let fields = Properties {
                message_id: Some(id),
                ..Properties::default()
            };
            assert!(send_amqp(world, "q", amqp_message(Sent::default(), fields)));
        }

        let ids = ALL.map(|to| {
            Vec::from_iter(
                browse(world, to, "q", "")
                    .iter()
                    .map(|m| m.get("JMSMessageID").cloned()),
            )
        });
        assert!(
            ids[1][0].is_some()
                && ids[1][0] == ids[2][0]
                && (from == Via::Amqp || ids[0][0] == ids[1][0])
        );

        for (to, id) in ALL
            .into_iter()
            .zip(&ids)
            .flat_map(|(to, ids)| ids.iter().flatten().map(move |id| (to, id)))
        {
            // Escapes the colons of a STOMP header.
            let selector = format!("JMSMessageID = '{id}'")
                .replace(':', if to == Via::Stomp { "\\c" } else { ":" });
            check(
                &browse(world, to, "q", &selector),
                &[("JMSMessageID", id)],
                &format!("{from:?} to {to:?}"),
            );
        }
    });
}

#[test]
fn the_user_id_is_the_same_for_every_reader() {
    for from in [Via::Amqp, Via::OpenWire] {
        in_one(
            |_| {},
            |world| {
                if from == Via::Amqp {
                    let fields = Properties {
                        user_id: Some(b"ann"),
                        ..Properties::default()
                    };
                    assert!(send_amqp(world, "q", amqp_message(Sent::default(), fields)));
                } else {
                    Jms::connect(world, "ann").ok(
                        world,
                        Message {
                            user_id: Some("ann".into()),
                            ..message("q", 1)
                        },
                    );
                }

                check_browsers(world, "q", &[("JMSXUserID", "'ann'")], from);
            },
        );
    }
}

#[test]
fn each_openwire_client_gets_strings_in_the_encoding_that_it_reads() {
    const MODIFIED: &[u8] = b"\xed\xa0\xbd\xed\xb8\x80";

    for_each_sender(|world, from| {
        let properties = &[("mood", Primitive::String("😀".into()))];
        assert!(send(
            world,
            from,
            Sent {
                to: "q",
                properties,
                ..Sent::default()
            }
        ));

        for (name, provider, expected) in [
            ("java", Some("ActiveMQ"), "😀".as_bytes()),
            ("dotnet", None, MODIFIED),
        ] {
            let format = WireFormatInfo {
                version: 12,
                provider_name: provider.map(Into::into),
                ..Default::default()
            };
            let mut jms = Jms::dial(world, name, format);
            jms.tell(world, login(name));
            jms.tell(
                world,
                SessionInfo {
                    session_id: SessionId {
                        connection_id: name.into(),
                        value: 1,
                    },
                },
            );

            jms.ok(
                world,
                ConsumerInfo {
                    browser: true,
                    ..consume("q", 10)
                },
            );
            let mood = jms.messages()[0].properties().unwrap().get("mood").unwrap();
            assert_eq!(
                mood.as_text().unwrap().as_bytes(),
                expected,
                "{from:?} to {name}"
            );
        }
    });
}
