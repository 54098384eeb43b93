//! The fuzz target, which the property tests call too.

use crate::{Decoder, Event, Frame, HeartBeat, Limits, Version};

/// Decodes `data` whole and in pieces, in every version.
///
/// # Panics
/// The results differ, or a frame exceeds a limit.
pub fn fuzz(data: &[u8]) {
    for version in [Version::V1_0, Version::V1_1, Version::V1_2] {
        assert_eq!(
            decode(data, version, usize::MAX),
            decode(data, version, 1 + data.len() % 7)
        );
    }
}

/// Returns the complete frames, and whether an error followed them.
fn decode(data: &[u8], version: Version, piece_bytes: usize) -> (Vec<(Frame, Vec<u8>)>, bool) {
    let (mut decoder, mut frame, mut body, mut frames) =
        (Decoder::default(), Frame::default(), Vec::new(), Vec::new());
    (decoder.version, decoder.limits) = (
        version,
        Limits {
            head_bytes: 128,
            headers: 8,
            body_bytes: 32,
        },
    );
    for mut input in data.chunks(piece_bytes) {
        while let Some(event) = decoder.next(&mut input, &mut frame).transpose() {
            match event {
                Ok(Event::Head) => _ = frame.get("heart-beat").map(HeartBeat::parse),
                Ok(Event::Body(piece)) => body.extend_from_slice(piece),
                Ok(Event::End) => frames.push((frame.clone(), std::mem::take(&mut body))),
                Err(_) => return (frames, true),
            }
            let Limits {
                head_bytes,
                headers,
                body_bytes,
            } = decoder.limits;
            assert!(
                frame.text.len() <= head_bytes
                    && frame.headers.len() <= headers
                    && body.len() as u64 <= body_bytes
            );
        }
    }
    (frames, false)
}
