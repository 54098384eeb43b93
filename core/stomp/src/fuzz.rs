//! The fuzz target, which the property tests call too.

use crate::{Decoder, Event, Frame, HeartBeat, Limits, Version};

/// Small enough for short inputs to reach.
const LIMITS: Limits = Limits {
    head_bytes: 128,
    headers: 8,
    body_bytes: 32,
};

#[derive(Debug, PartialEq)]
struct Decoded {
    /// The complete frames with their bodies.
    frames: Vec<(Frame, Vec<u8>)>,
    /// Whether an error followed the frames.
    has_failed: bool,
}

/// Decodes `data` whole and in pieces, in every version.
///
/// # Panics
/// The results differ, or a frame exceeds a limit.
pub fn fuzz(data: &[u8]) {
    for version in [Version::V1_0, Version::V1_1, Version::V1_2] {
        let whole = decode(data, version, usize::MAX);
        let in_pieces = decode(data, version, 1 + data.len() % 7);
        assert_eq!(whole, in_pieces);
    }
}

/// Feeds `data` to a decoder in pieces of `piece_bytes`.
fn decode(data: &[u8], version: Version, piece_bytes: usize) -> Decoded {
    let mut decoder = Decoder::default();
    decoder.version = version;
    decoder.limits = LIMITS;

    let mut frame = Frame::default();
    let mut body = Vec::new();
    let mut frames = Vec::new();
    for mut input in data.chunks(piece_bytes) {
        while let Some(event) = decoder.next(&mut input, &mut frame).transpose() {
            match event {
                Ok(Event::Head) => _ = frame.get("heart-beat").map(HeartBeat::parse),
                Ok(Event::Body(piece)) => body.extend_from_slice(piece),
                Ok(Event::End) => frames.push((frame.clone(), std::mem::take(&mut body))),
                Err(_) => {
                    return Decoded {
                        frames,
                        has_failed: true,
                    };
                }
            }

            assert!(frame.text.len() <= LIMITS.head_bytes);
            assert!(frame.headers.len() <= LIMITS.headers);
            assert!(body.len() as u64 <= LIMITS.body_bytes);
        }
    }

    Decoded {
        frames,
        has_failed: false,
    }
}
