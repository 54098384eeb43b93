//! The client's `wireFormat.maxFrameSize`. A larger frame would make it drop its socket, at every
//! reconnect.

use packhorse_openwire::{ConsumerId, Frame, Message, MessageDispatch};
use packhorse_session::session::{Stored, Unsent};

pub(super) struct FrameLimit {
    max_bytes: u64,
    /// The latest dispatch, encoded without its content.
    envelope: Vec<u8>,
}

impl FrameLimit {
    /// Returns `None` if the client takes every frame that the protocol can carry.
    pub(super) fn new(max_frame_size: i64) -> Option<FrameLimit> {
        if max_frame_size <= 0 || max_frame_size >= i64::from(i32::MAX) {
            return None;
        }
        Some(FrameLimit {
            max_bytes: max_frame_size as u64,
            envelope: Vec::new(),
        })
    }

    #[cold]
    pub(super) fn check(
        &mut self,
        consumer_id: ConsumerId<'_>,
        mut message: Message<'_>,
        stored: Stored<'_>,
    ) -> Result<(), Unsent> {
        let content = message.content.take().unwrap_or_default();
        let content_bytes = match stored {
            Stored::Whole(_) => content.len() as u64,
            Stored::Outline(outline) => outline.length,
        };

        let dispatch = MessageDispatch {
            consumer_id,
            destination: Some(message.destination),
            redelivery_counter: message.redelivery_counter,
            message: Some(message),
        };
        self.envelope.clear();
        Frame::new(dispatch).encode(&mut self.envelope);

        // The frame's length prefix does not count, and stands in for that of the content.
        let frame_bytes = self.envelope.len() as u64 + content_bytes;
        if frame_bytes <= self.max_bytes {
            return Ok(());
        }
        Err(Unsent::TooLarge(format!(
            "a message of {frame_bytes} bytes is left to other consumers, because this client's wireFormat.maxFrameSize is {}",
            self.max_bytes
        )))
    }
}
