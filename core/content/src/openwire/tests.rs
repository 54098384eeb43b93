//! The cases of conversion that JMS clients cannot produce or observe. `testing/interop` has the
//! others.

use super::*;
use crate as content;
use crate::derived::FAILURE_CAUSE;
use packhorse_amqp10::Limits;
use packhorse_amqp10::codec::{self, Data, MessageId, Properties, ValueWriter};
use packhorse_amqp10::message::{MessageView, write_data, write_value};
use packhorse_model::{DeadLetter, EntryKey, Overlay, QueueId, Reason};
use packhorse_openwire::{MapWriter, MessageKind};
use packhorse_selector::Selector;

const HOME: BrokerId = BrokerId([1; 16]);

fn queue(name: &str) -> Destination<'_> {
    Destination {
        kind: DestinationKind::Queue,
        name: name.into(),
    }
}

fn source(head: &Head) -> Source<'_> {
    let entry = EntryKey {
        queue: QueueId(1),
        sequence: 5,
    };
    Source {
        head,
        overlay: None,
        broker: HOME,
        entry,
        destination: queue("here"),
        strings: Strings::Modified,
        broker_ms: 10,
        wall_ms: 1000,
    }
}

fn to_amqp10(content: &[u8]) -> Result<bytes::Bytes, Error> {
    super::to_amqp10(content).map(Option::unwrap)
}

fn written(write: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut out = Vec::new();
    write(&mut out);
    out
}

fn stored(message: Message<'_>) -> Vec<u8> {
    let fields = written(|out| store_fields(&message, HOME, out).unwrap());
    [&fields, message.content.unwrap_or_default()].concat()
}

fn map(entries: &[(&str, Primitive<'_>)]) -> Vec<u8> {
    written(|out| {
        let mut map = MapWriter::new(out);
        for (key, value) in entries {
            map.put(*key, *value);
        }
    })
}

fn with_properties(map: &[u8]) -> Message<'_> {
    Message {
        destination: queue("orders"),
        marshalled_properties: Some(map),
        ..Message::default()
    }
}

fn from_amqp<T>(content: &[u8], read: impl FnOnce(Message<'_>) -> T) -> Result<T, Error> {
    let head = amqp10::opaque_head(0, true, 0);
    outgoing(&source(&head), content, &mut Scratch::default()).map(read)
}

#[test]
fn the_stored_form_of_the_first_release_is_readable() {
    let producer = [b"\x01\x7b\x01\0\x04ID:c", &[0; 16][..]].concat();
    let parts: [&[u8]; 9] = [
        b"\x1c",
        &producer,
        b"\x01\x64\x01\0\x01q\0\0\x01\x6e\0",
        &producer,
        &[0; 43],
        b"\x01\0\0\0\0",
        b"\x01\0\0\0\x09\0\0\0\x01\0\x01p\x01\x01",
        &[0; 37],
        b"\0\0\0\x02hi",
    ];

    let converted = to_amqp10(&parts.concat()).unwrap();
    let view = MessageView::parse(&converted, &Limits::default()).unwrap();

    assert_eq!(
        (view.properties().message_id, view.properties().to),
        (Some(MessageId::String("ID:c:0:0:0")), Some("q"))
    );
    assert_eq!(
        view.application_property("p").unwrap().as_bool(),
        Some(true)
    );
    assert!(converted.ends_with(b"\xa1\x02hi"));
}

#[test]
fn selectors_need_only_what_precedes_the_body() {
    let properties = map(&[
        ("size", Primitive::Short(3)),
        ("JMSXUserID", Primitive::String("ann".into())),
    ]);
    let message = Message {
        content: Some(&[7; 100]),
        group_id: Some("g".into()),
        ..with_properties(&properties)
    };
    let head = read(&message, 0, 0).unwrap();
    let content = stored(message);
    let start = &content[..content.len() - 100];
    let whole = content.len() as u64;

    assert_eq!(content::fields_length(&content), Some(start.len()));
    assert_eq!(content::fields_length(&start[..start.len() - 1]), None);

    let selector = Selector::parse(
        "size = 3 AND JMSXGroupID = 'g' AND JMSXDeliveryCount = 3 AND other IS NULL",
    )
    .unwrap();
    assert!(
        selector.matches(&content::MessageFields::new(&head, start, whole).with_history(2, None))
    );

    assert!(head.flags.has(HeadFlags::GROUPED));
    assert_eq!(
        content::stored_user_id(&head, start, whole),
        Some(&b"ann"[..])
    );
}

#[test]
fn a_delay_is_a_number_or_a_string_and_applies_once() {
    let due = |entries: &[_]| {
        read(&with_properties(&map(entries)), 0, 0)
            .map(|head| head.due_ms())
            .map_err(|error| error.text)
    };
    let number = Primitive::Int(50);
    let text = Primitive::String(" 50".into());
    let word = Primitive::String("soon".into());

    assert_eq!(
        [number, text].map(|delay| due(&[(schedule::DELAY, delay)])),
        [Ok(Some(51)), Ok(Some(51))]
    );
    assert_eq!(
        due(&[(schedule::DELAY, number), (schedule::JOB_ID, word)]),
        Ok(None)
    );
    assert!(
        due(&[(schedule::DELAY, word)])
            .unwrap_err()
            .contains("soon")
    );

    for name in [
        "AMQ_SCHEDULED_PERIOD",
        "AMQ_SCHEDULED_REPEAT",
        "AMQ_SCHEDULED_CRON",
    ] {
        assert!(due(&[(name, word)]).unwrap_err().contains(name));
    }
}

#[test]
fn fields_that_would_harm_consumers_are_refused() {
    assert!(read(&with_properties(b"\0\0\0\x01"), 0, 0).is_err());
    for name in [" ", "a,topic://", "a?b=%"] {
        let message = Message {
            reply_to: Some(queue(name)),
            ..Message::default()
        };
        assert!(read(&message, 0, 0).is_err(), "{name}");
    }

    let large = map(&[("large", Primitive::Bytes(&vec![0; 1 << 20]))]);
    assert!(
        store_fields(&with_properties(&large), HOME, &mut Vec::new())
            .unwrap_err()
            .text
            .contains("1048576")
    );
}

#[test]
fn a_reply_has_the_requests_id_with_its_type() {
    let strings = ["plain", "ID:jms", "ID:AMQP_ULONG:1"].map(MessageId::String);
    let typed = [
        MessageId::Ulong(7),
        MessageId::Uuid([0xab; 16]),
        MessageId::Binary(b"\0\xff"),
    ];
    for id in typed.into_iter().chain(strings) {
        let request = written(|out| {
            Properties {
                message_id: Some(id),
                ..Properties::default()
            }
            .encode(out)
        });
        let seen = from_amqp(&request, |message| message.message_id.to_string()).unwrap();
        let reply = to_amqp10(&stored(Message {
            correlation_id: Some(seen.as_str().into()),
            ..Message::default()
        }));
        assert_eq!(
            MessageView::stored(&reply.unwrap())
                .properties()
                .correlation_id,
            Some(id)
        );
    }
}

#[test]
fn generated_ids_are_stable_distinct_and_short() {
    let id = |sequence, arrived_ms| {
        let head = amqp10::opaque_head(0, false, arrived_ms);
        let mut scratch = Scratch::default();
        let source = Source {
            entry: EntryKey {
                queue: QueueId(1),
                sequence,
            },
            ..source(&head)
        };
        let id = outgoing(&source, &[], &mut scratch).unwrap().message_id;
        assert!(id.producer_sequence_id < 1 << 31);
        assert_eq!(crate::generated_entry(&id.to_string()), Some(source.entry));
        id.to_string()
    };

    assert_eq!(id(1, 0), id(1, 0));
    assert!(![id(2, 0), id(1 + (1 << 31), 0), id(1, 1)].contains(&id(1, 0)));
}

#[test]
fn a_temporary_reply_to_names_its_home_at_other_brokers() {
    let reply_to = Destination {
        kind: DestinationKind::TempQueue,
        name: "ID:client:1".into(),
    };
    let message = Message {
        reply_to: Some(reply_to),
        ..Message::default()
    };
    let head = head(&message, 0, 0);
    let content = stored(message);
    let name = temporary_name(reply_to, HOME).unwrap();

    assert_eq!(
        MessageView::stored(&to_amqp10(&content).unwrap())
            .properties()
            .reply_to,
        Some(name.as_str())
    );

    for (broker, expected) in [(HOME, reply_to), (BrokerId([2; 16]), queue(name.as_str()))] {
        let source = Source {
            broker,
            ..source(&head)
        };
        assert_eq!(
            outgoing(&source, &content, &mut Scratch::default())
                .unwrap()
                .reply_to,
            Some(expected)
        );
    }
}

#[test]
fn a_dead_letter_has_its_cause_and_origin_and_no_expiration() {
    let properties = map(&[
        ("kept", Primitive::Int(1)),
        (FAILURE_CAUSE, Primitive::Null),
    ]);
    let message = Message {
        expiration: 500,
        ..with_properties(&properties)
    };
    let head = Head {
        ttl_ms: 0,
        ..head(&message, 0, 0)
    };
    let content = stored(message);

    let letter = DeadLetter {
        reason: Reason::Expired,
        detail: String::new(),
        address: QueueName::new("orders").unwrap(),
        sequence: 0,
        deliveries: 0,
        leaving: false,
    };
    let overlay = Overlay {
        dead_letter: Some(Box::new(letter)),
        ..Overlay::default()
    };

    let source = Source {
        overlay: Some(&overlay),
        ..source(&head)
    };
    let mut scratch = Scratch::default();
    let sent = outgoing(&source, &content, &mut scratch).unwrap();

    assert_eq!(
        (sent.destination, sent.original_destination, sent.expiration),
        (queue("here"), Some(queue("orders")), 0)
    );
    let properties = values::display(Primitive::Map(sent.properties().unwrap()));
    assert_eq!(
        properties,
        "{kept=1, dlqDeliveryFailureCause=expired, originalExpiration=500}"
    );
}

#[test]
fn unsigned_properties_widen_and_other_types_become_strings() {
    let text = |text: &'static str| Primitive::String(text.into());
    for (data, expected) in [
        (Data::Ubyte(255), Primitive::Short(255)),
        (Data::Ushort(65_535), Primitive::Int(65_535)),
        (Data::Uint(u32::MAX), Primitive::Long(u32::MAX.into())),
        (Data::Ulong(1), Primitive::Long(1)),
        (Data::Ulong(u64::MAX), text("18446744073709551615")),
        (Data::Timestamp(12), text("12")),
        (Data::Binary(b"\x01\xfe"), text("01fe")),
        (
            Data::Uuid([0x11; 16]),
            text("11111111-1111-1111-1111-111111111111"),
        ),
        (
            Data::Decimal32(0x77f8_967f_u32.to_be_bytes()),
            text("9999999E90"),
        ),
        (
            Data::Decimal64(0xb180_0000_0000_02ee_u64.to_be_bytes()),
            text("-750E-2"),
        ),
    ] {
        assert_eq!(values::property(data).as_primitive(), expected);
    }
}

#[test]
fn other_amqp_bodies_become_bytes() {
    let body = |content: Vec<u8>| {
        from_amqp(&content, |message| {
            (message.kind, message.content.unwrap().to_vec())
        })
        .unwrap()
    };
    let numeric_key = written(|out| {
        ValueWriter::map(out, |map| {
            (1..=2).for_each(|n| codec::put_int(map.next(), n))
        })
    });

    for value in [written(|out| codec::put_int(out, 7)), numeric_key] {
        assert_eq!(
            body(written(|out| write_value(out, |out| out.extend(&value)))),
            (MessageKind::Bytes, value)
        );
    }

    assert_eq!(
        body(written(|out| write_data(out, b"ab")).repeat(2)),
        (MessageKind::Bytes, b"abab".to_vec())
    );
}

#[test]
fn nested_maps_convert_in_both_directions() {
    let inner = map(&[(
        "list",
        Primitive::List(wire::List::decode(b"\x01\x01\0").unwrap()),
    )]);
    let outer = map(&[("map", Primitive::Map(Map::decode(&inner).unwrap()))]);
    let converted = to_amqp10(&stored(Message {
        kind: MessageKind::Map,
        content: Some(&outer),
        ..with_properties(&outer)
    }));

    from_amqp(&converted.unwrap(), |message| {
        assert_eq!(
            (message.kind, message.content),
            (MessageKind::Map, Some(&outer[..]))
        );
        assert_eq!(
            message.properties().unwrap().get("map"),
            Some(Primitive::String("{list=[true, null]}".into()))
        );
    })
    .unwrap();
}

#[test]
fn what_the_other_protocol_cannot_carry_is_an_error() {
    let subject = "s".repeat(70_000);
    let content = written(|out| {
        Properties {
            subject: Some(&subject),
            ..Properties::default()
        }
        .encode(out)
    });
    assert!(
        from_amqp(&content, |_| ())
            .unwrap_err()
            .text
            .contains("subject of 70000 bytes")
    );

    assert!(
        outgoing(
            &source(&amqp10::opaque_head(9, true, 0)),
            b"?",
            &mut Scratch::default()
        )
        .is_err()
    );

    for kind in [
        MessageKind::Blob,
        MessageKind::Text,
        MessageKind::Map,
        MessageKind::Stream,
    ] {
        assert!(
            to_amqp10(&stored(Message {
                kind,
                content: Some(b"\x7f???"),
                ..Message::default()
            }))
            .is_err()
        );
    }
}
