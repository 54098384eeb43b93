//! The checks that the fuzz target and the property tests apply to arbitrary input.

use crate::{Body, Command, Frame, Message, MessageStart, Primitive};

/// Decodes a frame, and all values in it.
///
/// # Panics
/// If the frame decodes, but changes when it is encoded or stored.
pub fn frame(input: &[u8]) {
    let start = MessageStart::decode(input);
    let Ok(frame) = Frame::decode(input) else {
        return;
    };

    let mut encoded = Vec::new();
    frame.encode(&mut encoded);
    assert_eq!(Frame::decode(&encoded), Ok(frame));

    let Command::Message(message) = frame.command else {
        return;
    };
    assert_eq!(
        start.map(|start| start.destination),
        Ok(message.destination)
    );

    let mut stored = Vec::new();
    message.store(&mut stored);
    assert_eq!(Message::from_stored(&stored), Ok(message));

    visit(Primitive::Map(message.properties().unwrap_or_default()));
    match message.body(&mut Vec::new(), 1 << 16) {
        Ok(Body::Map(map)) => visit(Primitive::Map(map)),
        Ok(Body::Stream(list)) => visit(Primitive::List(list)),
        Ok(Body::Text(Some(text))) => visit(Primitive::String(text)),
        _ => {}
    }
}

/// Decodes all nested values, and checks that each string equals its decoded form.
fn visit(value: Primitive<'_>) {
    match value {
        Primitive::Map(map) => map.iter().for_each(|(_, value)| visit(value)),
        Primitive::List(list) => list.iter().for_each(visit),
        Primitive::String(text) => assert_eq!(text, &*text.to_str()),
        _ => {}
    }
}
