//! The body of the fuzz target.

use crate::{Filter, Frame, SubscriptionName};

/// Decodes `input` as frames, as a filter and as a name.
///
/// # Panics
/// If a decoded packet changes when it is encoded and decoded again.
pub fn check(mut input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    let _ = (
        Filter::parse(&text).to_string(),
        SubscriptionName::parse(&text, false),
    );
    while let Ok(Some(Frame {
        channel,
        packet,
        size,
    })) = Frame::decode(input, 1 << 20)
    {
        input = &input[size..];
        let mut bytes = Vec::new();
        let size = packet.encode(channel, &mut bytes);
        assert_eq!(
            Frame::decode(&bytes, usize::MAX),
            Ok(Some(Frame {
                channel,
                packet,
                size
            }))
        );
    }
}
