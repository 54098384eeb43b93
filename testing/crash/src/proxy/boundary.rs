//! Finds the frame boundaries in an AMQP stream, which consists of 8-byte protocol headers and size-prefixed frames.
//!
//! In a stream of another protocol, each read counts as a frame, so that a cut still leaves a partial unit.

/// Number of leading bytes that determine the size of a frame or protocol header.
const HEAD_BYTES: usize = 4;
/// Size of a protocol header.
const PROTOCOL_BYTES: u64 = 8;

/// An incremental scanner for one direction of a connection.
#[derive(Debug, Default)]
pub(super) struct Boundary {
    head: [u8; HEAD_BYTES],
    known: usize,
    /// Bytes of the current frame that are still to come after its size.
    left: u64,
    /// Total bytes scanned.
    position: u64,
    is_other_protocol: bool,
    /// An invalid size was read, so no further boundary can be found.
    lost: bool,
}

impl Boundary {
    /// Scans the next bytes of the stream. Calls `on` with the offset and size of each frame whose size is now known.
    pub(super) fn pass(&mut self, mut bytes: &[u8], mut on: impl FnMut(u64, u64)) {
        self.is_other_protocol |=
            self.position == 0 && bytes.first().is_some_and(|first| *first != b'A');
        if self.is_other_protocol {
            on(self.position, bytes.len() as u64);
            self.position += bytes.len() as u64;
            return;
        }

        while !bytes.is_empty() && !self.lost {
            if self.left > 0 {
                let skipped = self.left.min(bytes.len() as u64);
                (self.left, self.position) = (self.left - skipped, self.position + skipped);
                bytes = &bytes[skipped as usize..];
                continue;
            }

            self.head[self.known] = bytes[0];
            (self.known, self.position, bytes) = (self.known + 1, self.position + 1, &bytes[1..]);
            if self.known == HEAD_BYTES {
                let size = if &self.head == b"AMQP" {
                    PROTOCOL_BYTES
                } else {
                    u32::from_be_bytes(self.head).into()
                };
                self.lost = size < PROTOCOL_BYTES;
                if !self.lost {
                    on(self.position - HEAD_BYTES as u64, size);
                    self.known = 0;
                    self.left = size - HEAD_BYTES as u64;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_are_found_with_any_fragmentation() {
        let mut stream = b"AMQP\x03\x01\x00\x00".to_vec();
        stream.extend_from_slice(&[0, 0, 0, 8, 2, 0, 0, 0]);
        stream.extend_from_slice(&[&[0, 0, 1, 4, 2, 0, 0, 0][..], &[7; 252]].concat());
        stream.extend_from_slice(&[0, 0, 0, 9]);

        for step in [1, 3, 7, 300] {
            let mut boundary = Boundary::default();
            let mut found = Vec::new();
            for bytes in stream.chunks(step) {
                boundary.pass(bytes, |start, size| found.push((start, size)));
            }
            assert_eq!(
                found,
                [(0, 8), (8, 8), (16, 260), (276, 9)],
                "{step} bytes at once"
            );
        }
    }

    #[test]
    fn no_frame_is_reported_after_an_invalid_size() {
        let mut boundary = Boundary::default();
        boundary.pass(b"AMQP\x00\x01\x00\x00", |_, _| {});
        boundary.pass(&[0; 1_000], |start, size| {
            panic!("a frame of {size} at {start}")
        });
    }

    #[test]
    fn each_read_of_another_protocol_is_a_frame() {
        let mut boundary = Boundary::default();
        let mut found = Vec::new();
        for bytes in [&b"CONNECT\n\n\0"[..], b"ACK"] {
            boundary.pass(bytes, |start, size| found.push((start, size)));
        }
        assert_eq!(found, [(0, 10), (10, 3)]);
    }
}
