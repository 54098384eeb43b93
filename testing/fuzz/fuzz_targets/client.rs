//! Fuzzes the client's URL and message parsers, and the types of the rollback extension.
#![no_main]

use packhorse_amqp10::Limits;
use packhorse_amqp10::codec::{DeliveryState, Value};
use packhorse_amqp10::message::{DataDecoder, MessageView};
use packhorse_amqp10::rollback::{Enrollment, Rollback, RollbackResult};
use packhorse_client::{Bytes, ConnectOptions, Message};

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let _ = ConnectOptions::new(String::from_utf8_lossy(bytes));
    let (mut decoder, mut input) = (DataDecoder::default(), Bytes::copy_from_slice(bytes));
    if let Ok(message) = Message::from_encoded(input.clone()) {
        let _ = (
            message.value(),
            message.text(),
            message.annotations().count(),
        );
        assert_eq!(
            message.with_property("key", 1).property("key"),
            Some(1.into())
        );
    }
    while !input.is_empty() && decoder.decode(&mut input, 7).is_ok() {}
    if let Ok(view) = MessageView::parse(bytes, &Limits::default()) {
        let _ = Rollback::read(&view);
    }
    if let Ok(value) = Value::from_encoded(bytes, &Limits::default()) {
        let _ = (
            Enrollment::read(value.as_map()),
            RollbackResult::read(&DeliveryState::Other(value)),
        );
    }
});
