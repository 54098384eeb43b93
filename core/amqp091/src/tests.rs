//! Known encodings, limits, and round trips of damaged frames.

use super::*;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

fn declare(arguments: &[u8]) -> Vec<u8> {
    let arguments = Table(arguments);
    let method = Method::QueueDeclare {
        queue: "q",
        passive: false,
        durable: true,
        exclusive: false,
        auto_delete: true,
        no_wait: false,
        arguments,
    };

    let mut out = Vec::new();
    Frame::Method(method).encode(7, &mut out);
    out
}

fn error_of(bytes: &[u8]) -> Option<Error> {
    Frame::decode(&mut &*bytes, MIN_FRAME_BYTES).err()
}

#[test]
fn a_method_has_the_layout_of_the_specification() {
    let expected = b"\x01\0\x07\0\0\0\x12\0\x32\0\x0a\0\0\x01q\x0a\0\0\0\x05\x01ns\xff\xfe\xce";
    assert_eq!(declare(&Table::encode([("n", Value::I16(-2))])), expected);
    assert!(
        (0..expected.len())
            .all(|end| Frame::decode(&mut &expected[..end], MIN_FRAME_BYTES) == Ok(None))
    );
}

#[test]
fn sizes_and_nesting_are_limited() {
    let nested = |depth| {
        (1..depth).fold(Vec::new(), |inner, _| {
            Table::encode([("t", Value::Table(Table(&inner)))])
        })
    };
    assert_eq!(
        [MAX_DEPTH, MAX_DEPTH + 1].map(|depth| error_of(&declare(&nested(depth)))),
        [None, Some(Error::Depth)]
    );
    assert_eq!(
        error_of(b"\x03\0\x01\0\0\x10\x01x"),
        Some(Error::FrameTooLarge(4105, MIN_FRAME_BYTES))
    );
    assert_eq!(error_of(&declare(b"\x01n?")), Some(Error::FieldType(b'?')));
    assert_eq!(
        error_of(&declare(b"\x01nS\xff\xff\xff\xff")),
        Some(Error::Length)
    );
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn frames_keep_their_values_even_after_damage(text in ".{0,40}", number: i64, priority: Option<u8>, at: prop::sample::Index, byte: u8) {
        let entries = [(&*text, Value::I64(number)), ("s", text.as_str().into()), ("d", Value::Decimal(byte, 5)), ("", Value::Void)];
        let table = Table::encode(entries);
        prop_assert!(Table(&table).iter().eq(entries));

        let properties = Properties { headers: Some(Table(&table)), priority, app_id: Some(text.as_bytes()), ..Properties::default() };
        let frame = Frame::Header(number.cast_unsigned(), properties);
        let mut bytes = Vec::new();
        frame.encode(1, &mut bytes);
        prop_assert_eq!(Frame::decode(&mut &bytes[..], MIN_FRAME_BYTES), Ok(Some((1, frame))));

        bytes.extend(declare(&table));
        *at.get_mut(&mut bytes) = byte;
        fuzz(&bytes);
    }
}
