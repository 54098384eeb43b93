//! The syntax of each version, the limits, and properties that hold for any input.

use packhorse_stomp::Version::{V1_0, V1_1, V1_2};
use packhorse_stomp::{Command, Decoder, Error, Event, Frame, FrameWriter, HeartBeat, Version};
use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::RngSeed;

/// Decodes exactly one frame.
fn decode(version: Version, mut input: &[u8]) -> Result<(Frame, Vec<u8>), Error> {
    let mut decoder = Decoder::default();
    decoder.version = version;
    decoder.limits.body_bytes = 100;

    let mut frame = Frame::default();
    let mut body = Vec::new();
    loop {
        match decoder
            .next(&mut input, &mut frame)?
            .expect("the frame is complete")
        {
            Event::Head => {}
            Event::Body(piece) => body.extend(piece),
            Event::End => break,
        }
    }

    assert_eq!(input, b"");
    Ok((frame, body))
}

#[test]
fn headers_follow_the_rules_of_their_version() {
    for (version, input, value) in [
        (V1_0, "SEND\na: x\\n:y \n\n\0", "x\\n:y"),
        (V1_1, "SEND\na: x\\n\\c\\\\\n\n\0", " x\n:\\"),
        (V1_2, "\n\r\nSEND\r\na:x\\r\r\n\r\n\0", "x\r"),
        (V1_2, "STOMP\na: x\\t\n\n\0", " x\\t"),
        (V1_2, "SEND\nb:0\na:\na:2\n\n\0", ""),
    ] {
        assert_eq!(
            decode(version, input.as_bytes()).unwrap().0.get("a"),
            Some(value),
            "{input:?}"
        );
    }
}

#[test]
fn heart_beats_count_towards_no_limit() {
    assert!(decode(V1_2, ("\n".repeat(140_000) + "SEND\n\n\0").as_bytes()).is_ok());
}

#[test]
fn bad_input_is_an_error() {
    for (input, error) in [
        (
            "passcode:secret\n",
            Error::UnknownCommand("passcode".into()),
        ),
        ("send\n", Error::UnknownCommand("send".into())),
        ("AMQP\0", Error::NotText),
        ("SEND\na:1\nb\n", Error::MalformedHeader(2)),
        ("SEND\na:\\é\n", Error::UndefinedEscape(1)),
        ("SEND\na:\\\n", Error::UndefinedEscape(1)),
        (
            "SEND\ncontent-length:-1\n\n",
            Error::InvalidLength("-1".into()),
        ),
        ("SEND\ncontent-length:1\n\né\0", Error::Unterminated(1)),
        (
            "SEND\ncontent-length:101\n\n",
            Error::BodyTooLarge {
                limit: 100,
                length: 101,
            },
        ),
        (
            &format!("SEND\n\n{:101}", ""),
            Error::BodyTooLarge {
                limit: 100,
                length: 101,
            },
        ),
        (
            &format!("SEND\n{}", "a:1\n".repeat(1001)),
            Error::TooManyHeaders(1000),
        ),
        (&"x".repeat(140_000), Error::HeadTooLarge(128 << 10)),
    ] {
        assert_eq!(decode(V1_2, input.as_bytes()), Err(error));
    }

    assert_eq!(
        decode(V1_1, b"SEND\na:\\r\n"),
        Err(Error::UndefinedEscape(1))
    );
}

#[test]
fn negotiation_picks_the_highest_version_and_mirrors_heart_beats() {
    assert_eq!(
        [None, Some("1.0, 1.1,2.0"), Some("2.0")].map(Version::negotiate),
        [Some(V1_0), Some(V1_1), None]
    );
    assert_eq!(
        HeartBeat::parse("5, 0").unwrap().answer(100).to_string(),
        "0,100"
    );
    assert_eq!(["5", "-1,0", "1,2,3"].map(HeartBeat::parse), [None; 3]);
}

const TOKENS: &[&str] = &[
    "SEND\n",
    "\n\0SEND\n",
    "\n\0STOMP\n",
    "\n",
    "\r\n",
    "a:b\n",
    "a:",
    "\\",
    "c",
    "é",
    "content-length:2\n",
    "\0",
];

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Default::default() })]

    #[test]
    fn frames_round_trip(headers in btree_map("h[a:\\\\\r\né]{0,5}", "[ac :\\\\\r\né]{0,9}", 0..9), body: Vec<u8>) {
        let mut bytes = Vec::new();
        let mut writer = FrameWriter::new(&mut bytes, V1_2, Command::Message);
        for (name, value) in &headers {
            writer.header(name, value);
        }
        writer.header("content-length", body.len()).finish(&body);

        let (frame, decoded) = decode(V1_2, &bytes).unwrap();

        // `content-length` sorts before the generated names.
        prop_assert!(frame.headers().skip(1).eq(headers.iter().map(|(name, value)| (&**name, &**value))));
        prop_assert_eq!((frame.command(), decoded), (Command::Message, body));
    }

    #[test]
    fn no_text_escapes_its_header(version in select(&[V1_0, V1_1, V1_2][..]), text in "h[a:\\\\\r\n\0]{0,9}") {
        let mut bytes = Vec::new();
        FrameWriter::new(&mut bytes, version, Command::Message).header(&text, &text).finish(b"body");
        let (frame, body) = decode(version, &bytes).unwrap();
        prop_assert_eq!((frame.headers().count(), &body[..]), (1, &b"body"[..]));
    }

    #[test]
    fn cutting_the_input_changes_nothing(tokens in vec(select(TOKENS), 0..30), noise: Vec<u8>) {
        packhorse_stomp::fuzz(&[b"SEND\n", tokens.concat().as_bytes(), &noise].concat());
    }
}
