//! The body of the fuzz target.

use crate::{Filter, Frame, SubscriptionName};

/// Decodes `input` as frames, as a filter and as a name.
///
/// # Panics
/// If a decoded packet changes when it is encoded and decoded again.
pub fn check(mut input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    let _ = Filter::parse(&text).to_string();
    let _ = SubscriptionName::parse(&text, false);

    while let Ok(Some(frame)) = Frame::decode(input, 1 << 20) {
        input = &input[frame.size..];

        // The size may differ, because decoding skips unknown fields.
        let mut bytes = Vec::new();
        let size = frame.packet.encode(frame.channel, &mut bytes);
        assert_eq!(
            Frame::decode(&bytes, usize::MAX),
            Ok(Some(Frame { size, ..frame }))
        );
    }
}
