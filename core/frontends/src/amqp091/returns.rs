//! Sends a large mandatory message back to its publisher, chunk by chunk as the output drains.

use super::shared::Shared;
use bytes::Bytes;
use packhorse_amqp091::Frame;
use packhorse_content::stream::CHUNK_BYTES;
use packhorse_engine::mail::LinkRef;
use packhorse_session::links::{Broker, SpoolReader};
use packhorse_session::session::Piece;
use std::ops::Range;

pub(super) struct LargeReturn {
    /// The channel's producer.
    link: LinkRef,
    /// The frames of `basic.return` and of the content header, until they are written.
    first_frames: Option<Vec<u8>>,
    body: SpoolReader,
    unsent: Range<u64>,
    is_reading: bool,
}

impl LargeReturn {
    pub(super) fn new(
        link: LinkRef,
        first_frames: Vec<u8>,
        body: SpoolReader,
        length: u64,
    ) -> LargeReturn {
        LargeReturn {
            link,
            first_frames: Some(first_frames),
            body,
            unsent: 0..length,
            is_reading: false,
        }
    }

    fn next_read(&self) -> Range<u64> {
        self.unsent.start..self.unsent.end.min(self.unsent.start + CHUNK_BYTES)
    }

    /// Takes over the output, and reads the next chunk when there is space for it.
    pub(super) fn take_turn(&mut self, broker: &mut Broker<'_>, shared: &mut Shared) {
        if let Some(frames) = self.first_frames.take() {
            shared.output.next_frame().extend(frames);
            shared.output.stream(Piece::Open {
                trailer: Vec::new(),
            });
            shared.streaming = Some(self.link);
        }

        if !self.is_reading && shared.output.fill().has_space {
            self.body.read(broker, self.link, self.next_read());
            self.is_reading = true;
        }
    }

    /// Writes a chunk that was read from the spool. Returns whether the return has ended.
    ///
    /// A missing or short chunk ends it too. The output is then left in the middle of a message,
    /// and the connection closes at the end of the turn.
    pub(super) fn on_read(&mut self, shared: &mut Shared, chunk: Option<Bytes>) -> bool {
        let range = self.next_read();
        let Some(chunk) = chunk.filter(|chunk| chunk.len() as u64 == range.end - range.start)
        else {
            return true;
        };

        self.is_reading = false;
        self.unsent.start = range.end;

        let mut frames = Vec::new();
        Frame::encode_body(
            &chunk,
            shared.frame_bytes,
            super::channel_of(self.link),
            &mut frames,
        );
        shared.output.stream(Piece::Chunk {
            bytes: &frames,
            is_last: self.unsent.is_empty(),
        });
        self.unsent.is_empty()
    }

    pub(super) fn close(self, broker: &mut Broker<'_>, shared: &mut Shared) {
        if shared.streaming == Some(self.link) {
            shared.streaming = None;
        }
        self.body.close(broker);
    }
}
