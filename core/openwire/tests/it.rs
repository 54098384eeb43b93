//! Round trips, limits and malformed input. `testing/interop` compares the codec with the Java
//! client's.

use miniz_oxide::deflate::compress_to_vec_zlib;
use packhorse_openwire::*;
use proptest::prelude::*;
use proptest::sample::Index;
use proptest::test_runner::RngSeed;

fn encoded<'a>(command: impl Into<Command<'a>>) -> Vec<u8> {
    let mut out = Vec::new();
    Frame::request(7, command).encode(&mut out);
    out
}

/// Puts a 32-bit length before `bytes`.
fn framed(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u32).to_be_bytes(), bytes].concat()
}

/// Encodes `depth` maps, each of which is the only value of the one before.
fn nested_maps(depth: usize) -> Vec<u8> {
    [b"\0\0\0\x01\0\x01k\x0b".repeat(depth - 1), vec![0; 4]].concat()
}

/// Returns frames that together use every kind of field.
fn samples() -> Vec<Vec<u8>> {
    let map = nested_maps(3);
    let mut buffer = Vec::new();
    let xid = XaTransactionId {
        format_id: 1,
        global_transaction_id: b"global",
        branch_qualifier: b"branch",
    };
    let message = Message {
        kind: MessageKind::Map,
        transaction_id: Some(TransactionId::Xa(xid)),
        correlation_id: Some("é\0🐴".into()),
        content: Some(&map),
        marshalled_properties: Some(&map),
        data_structure: Some(DestinationInfo::default()),
        ..Message::default()
    };

    vec![
        encoded(WireFormatInfo {
            version: VERSION,
            provider_name: Some("test".into()),
            ..Default::default()
        }),
        encoded(message),
        encoded(Message {
            kind: MessageKind::Blob,
            ..message
        }),
        encoded(Message {
            compressed: true,
            content: Some(&compress_to_vec_zlib(&map, 6)),
            ..message
        }),
        encoded(MessageDispatch {
            message: Some(message),
            ..Default::default()
        }),
        encoded(MessageAck {
            poison_cause: Some(Throwable::default()),
            ..Default::default()
        }),
        encoded(DataArrayResponse {
            correlation_id: 1,
            data: Array::new(&mut buffer, [xid, xid]),
        }),
        encoded(ConsumerInfo::default()),
        encoded(RemoveInfo::default()),
    ]
}

#[test]
fn a_frame_must_have_exactly_its_fields() {
    for frame in samples() {
        Frame::decode(&frame).unwrap();
        for end in 4..frame.len() {
            assert_eq!(
                Frame::decode(&framed(&frame[4..end])),
                Err(Error::Truncated)
            );
        }
        assert_eq!(
            Frame::decode(&framed(&[&frame[4..], &[0]].concat())),
            Err(Error::TrailingBytes(1))
        );
    }

    assert_eq!(frame_length(&[0; 3]), Ok(None));
    assert_eq!(frame_length(&[0xff; 4]), Err(Error::NegativeLength(-1)));
    assert_eq!(
        Frame::decode(&framed(&[99; 6])),
        Err(Error::UnknownCode("command", 99))
    );
    assert_eq!(
        Frame::decode(&framed(&[4, 0, 0, 0, 0, 0, 0])),
        Err(Error::Missing("SessionId"))
    );
    assert_eq!(
        Frame::decode(&framed(b"\x01ActiveXX")),
        Err(Error::WrongMagic)
    );
}

#[test]
fn nesting_and_counts_are_bounded() {
    Map::decode(&nested_maps(MAX_DEPTH.into())).unwrap();
    assert_eq!(
        Map::decode(&nested_maps(usize::from(MAX_DEPTH) + 1)),
        Err(Error::TooDeep)
    );
    assert_eq!(
        List::decode(&b"\x0c\0\0\0\x01".repeat(100_000)),
        Err(Error::TooDeep)
    );

    let broker_with_one_peer = b"\x02\0\0\0\0\0\0\0\x01\0\x01\x01";
    assert_eq!(
        Frame::decode(&framed(&broker_with_one_peer.repeat(100_000))),
        Err(Error::TooDeep)
    );
    assert_eq!(Map::decode(&i32::MAX.to_be_bytes()), Err(Error::Truncated));
    assert_eq!(
        Array::new(&mut Vec::new(), vec![XaTransactionId::default(); 40_000])
            .iter()
            .count(),
        32_767
    );
}

#[test]
fn inflation_is_bounded() {
    let length = |kind, content: &[u8], limit| {
        let message = Message {
            kind,
            compressed: true,
            content: Some(content),
            ..Message::default()
        };
        match message.body(&mut Vec::new(), limit)? {
            Body::Bytes(bytes) | Body::Object(Some(bytes)) => Ok(bytes.len()),
            other => panic!("{other:?}"),
        }
    };

    let zlib = compress_to_vec_zlib(&[0; 5000], 6);
    assert_eq!(length(MessageKind::Object, &zlib, 5000), Ok(5000));
    assert_eq!(
        length(MessageKind::Object, &zlib, 4999),
        Err(Error::InflatedTooLarge(4999))
    );
    assert_eq!(
        length(MessageKind::Object, &zlib[..zlib.len() - 2], 9999),
        Err(Error::InvalidCompression)
    );

    let stating = |stated: i32| {
        length(
            MessageKind::Bytes,
            &[&stated.to_be_bytes(), &zlib[..]].concat(),
            9999,
        )
    };
    assert_eq!([0, 10, 5000].map(stating), [0, 10, 5000].map(Ok));
    let errors = [
        Error::InvalidCompression,
        Error::InflatedTooLarge(9999),
        Error::NegativeLength(-1),
    ];
    assert_eq!([5001, i32::MAX, -1].map(stating), errors.map(Err));
}

#[test]
fn a_message_cannot_carry_a_class_name_to_consumers() {
    let mut frame = encoded(Message {
        data_structure: Some(DestinationInfo::default()),
        ..Message::default()
    });

    // Replace the type code of the data structure, which is 8 and follows its presence byte.
    let at = frame.windows(2).position(|bytes| bytes == [1, 8]).unwrap();
    frame[at + 1] = Command::from(ExceptionResponse::default()).code();
    assert_eq!(
        Frame::decode(&frame),
        Err(Error::UnknownCode("DestinationInfo", 31))
    );
}

#[test]
fn strings_are_modified_utf8() {
    let mut out = Vec::new();
    Text::from("\0é🐴").encode_long(&mut out);
    assert_eq!(out, framed(b"\xc0\x80\xc3\xa9\xed\xa0\xbd\xed\xb0\xb4"));
    assert_eq!(
        Text::from_bytes(b"\xed\xa0\xbd!").unwrap().to_str(),
        "\u{fffd}!"
    );
    assert_eq!(Text::from_bytes(b"\xc3"), Err(Error::InvalidText));
}

#[test]
fn an_overlong_field_is_cut_between_characters() {
    let text = "é".repeat(40_000);
    assert!(!Text::from(&*text).fits_field() && Text::from(&text[..65_534]).fits_field());
    let frame = |text: &str| {
        encoded(ControlCommand {
            command: Some(text.into()),
        })
    };
    assert!(frame(&text) == frame(&text[..65_534]));
}

#[test]
fn debug_output_has_no_password() {
    let info = ConnectionInfo {
        password: Some(Secret("sesame".into())),
        ..Default::default()
    };
    assert!(!format!("{info:?}").contains("sesame"));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1000, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Default::default() })]

    #[test]
    fn a_message_survives_the_wire_and_the_store(chars: Vec<char>, number: i64, content: Option<Vec<u8>>) {
        let string = String::from_iter(chars);
        let text = Text::from(&*string);
        let values = [Primitive::String(text), Primitive::Long(number), Primitive::Bytes(string.as_bytes())];

        let mut properties = Vec::new();
        let mut writer = MapWriter::new(&mut properties);
        for value in values {
            writer.put(text, value);
        }

        let content = content.as_deref();
        let marshalled_properties = Some(&properties[..]);
        let message = Message { group_id: Some(text), expiration: number, content, marshalled_properties, ..Message::default() };

        let frame = encoded(message);
        prop_assert_eq!(Frame::decode(&frame), Ok(Frame::request(7, message)));
        prop_assert_eq!(Vec::from_iter(message.properties()?.iter()), values.map(|value| (text, value)));
        fuzz::frame(&frame);
    }

    #[test]
    fn damaged_frames_fail_or_round_trip(changes in prop::collection::vec(any::<(Index, u8)>(), 1..4)) {
        static SAMPLES: std::sync::LazyLock<Vec<Vec<u8>>> = std::sync::LazyLock::new(samples);
        for mut frame in SAMPLES.clone() {
            for (at, byte) in &changes {
                *at.get_mut(&mut frame) = *byte;
            }
            fuzz::frame(&frame);
        }
    }
}
