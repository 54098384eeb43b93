//! Assembles whole messages from the frames of a receiver.

use alloc::vec::Vec;
use packhorse_amqp10::engine::TransferEvent;

/// Joins the frames of one link's deliveries. A message of one frame is handed through without a
/// copy; the buffer for longer ones is kept from message to message.
#[derive(Debug, Default)]
pub struct Joiner {
    buffer: Vec<u8>,
}

impl Joiner {
    /// Takes a frame, and returns the message if the frame completes it. The deliveries of one link
    /// never interleave.
    pub fn push<'a>(&'a mut self, transfer: &TransferEvent<'a>) -> Option<&'a [u8]> {
        if transfer.first {
            self.buffer.clear();
        }
        if transfer.aborted {
            self.buffer.clear();
            return None;
        }
        if transfer.first && transfer.last {
            return Some(transfer.payload);
        }

        self.buffer.extend_from_slice(transfer.payload);
        if transfer.last {
            Some(&self.buffer)
        } else {
            None
        }
    }
}
