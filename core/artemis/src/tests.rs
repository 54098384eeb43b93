//! Tests of the codec.

use crate::*;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn strings_of_all_three_encodings_survive(text in "[a\0é€😀]{0,12}", repeats in prop_oneof![Just(1), 300..700usize]) {
        let text = text.repeat(repeats);
        let mut bytes = Vec::new();
        text.put(&mut bytes);
        prop_assert_eq!(<String as Wire>::get(&mut &bytes[..]), Ok(text.clone()));
        prop_assert_eq!(Text::new(&text, &mut bytes).to_string(), text);
    }

    #[test]
    fn a_message_survives_and_no_prefix_of_it_decodes(body: Vec<u8>, name: String, number: i64) {
        let mut buffer = Vec::new();
        let mut properties = PropertyWriter::new(&mut buffer);
        properties.put_text(&name, &[&name]);
        properties.put("number", Value::Long(number));
        let header = Header { id: number, properties: properties.finish(), ..Header::default() };
        prop_assert_eq!(header.properties.find("number"), Some(Value::Long(number)));

        let packet = Packet::Send { message: Message { body: &body, header }, responds: true, correlation: number };
        let mut bytes = Vec::new();
        let size = packet.encode(10, &mut bytes);
        prop_assert!((0..size).all(|end| Frame::decode(&bytes[..end], size) == Ok(None)));
        prop_assert_eq!(Frame::decode(&bytes, size), Ok(Some(Frame { channel: 10, packet, size })));
    }

    #[test]
    #[ignore = "needs an optimized build"]
    fn any_fields_decode_stably_or_fail(fields in prop::collection::vec(prop_oneof![9 => Just(0), 1 => 0..16u8], 0..90)) {
        for code in 0..=u8::MAX {
            fuzz::check(&[&[0, 0, 0, fields.len() as u8 + 1, code], &fields[..]].concat());
        }
    }
}

#[test]
fn limits_apply_before_the_input_arrives() {
    assert_eq!(
        Frame::decode(&[0, 0, 1, 0], 255),
        Err(Error::TooLarge {
            length: 256,
            limit: 255
        })
    );
    assert_eq!(
        <Vec<i8> as Wire>::get(&mut &[0xff; 4][..]),
        Err(Error::TooMany(u32::MAX))
    );
}

#[test]
fn a_filter_becomes_a_selector_and_displays_unchanged() {
    for (text, selector, no_local) in [
        (
            " AMQPriority>4 OR x='AMQPriority' ",
            " JMSPriority>4 OR x='AMQPriority' ",
            None,
        ),
        (
            "AMQDurable='DURABLE' AND __AMQ_CID<>'a b'",
            "JMSDeliveryMode='PERSISTENT'",
            Some("a b"),
        ),
        ("myAMQUserID='DURABLE'", "myAMQUserID='DURABLE'", None),
        ("__AMQ_CID<>'c'", "", Some("c")),
    ] {
        let filter = Filter::parse(text);
        assert_eq!(filter.selector, selector);
        assert_eq!(filter.no_local.as_deref(), no_local);
        assert_eq!(filter.to_string(), text);
    }
}

#[test]
fn a_queue_name_gives_the_client_and_the_subscription() {
    for (queue, durable, client_id, name) in [
        (r"a\.b.c\\", true, Some("a.b"), r"c\"),
        ("nonDurable.s", false, None, "s"),
        ("a.b.c", true, None, "a.b.c"),
    ] {
        let parsed = SubscriptionName::parse(queue, durable);
        assert_eq!(parsed.client_id.as_deref(), client_id);
        assert_eq!(parsed.name, name);
    }
}
