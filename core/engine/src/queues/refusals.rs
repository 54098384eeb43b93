//! Refuses credit to an Artemis Core producer whose queue rejects messages. A producer that sends
//! asynchronously has no other way to learn of the rejections.
//!
//! A queue that rejects messages usually stays just below its byte limit, and so never looks full.
//! It therefore counts as full for as long as the last message that it dropped would not fit.

use super::limits::describe_full;
use crate::error::{Error, ErrorKind};
use crate::mail::{Completion, Message};
use crate::per_slot::PerSlot;
use packhorse_model::ConnectionId;
use packhorse_queue::Queue;

/// A message that was rejected without an answer to its producer.
#[derive(Debug, Default)]
struct Dropped {
    length: u64,
    /// The sender's connection, if the message alone exceeds the byte limit. Other messages may
    /// still fit, so credit is refused only to this connection, and only once.
    oversized_from: Option<ConnectionId>,
}

#[derive(Debug, Default)]
pub(super) struct Refusals {
    latest: PerSlot<Dropped>,
}

impl Refusals {
    /// Remembers a message that a full queue has rejected, if its producer expects no confirm and
    /// so does not learn of that.
    #[cold]
    pub(super) fn on_rejected(&mut self, slot: usize, queue: &Queue, message: &Message<'_>) {
        let length = message.payload.length();
        if let Completion::Enqueue {
            from,
            confirm: None,
        } = message.completion
            && queue.capacity().refuses(length).is_some()
        {
            let is_oversized = queue
                .settings()
                .limits
                .max_bytes
                .is_some_and(|limit| length > limit);
            *self.latest.get_or_default(slot) = Dropped {
                length,
                oversized_from: is_oversized.then_some(from.connection),
            };
        }
    }

    /// Forgets the dropped message after a dispatch, if it would fit now.
    #[inline]
    pub(super) fn on_dispatched(&mut self, slot: usize, queue: &Queue) {
        self.latest.remove_if(slot, |dropped| {
            queue.capacity().refuses(dropped.length).is_none()
        });
    }

    /// Fails if a connection's request for credit must be refused.
    pub(super) fn check_credit(
        &mut self,
        slot: usize,
        queue: &Queue,
        asker: ConnectionId,
    ) -> Result<(), Error> {
        // Test the queue with the last dropped message if that concerns this connection, and
        // otherwise with the smallest possible message.
        let length = match self.latest.get(slot) {
            Some(&Dropped {
                length,
                oversized_from: None,
            }) => length,
            Some(&Dropped {
                length,
                oversized_from: Some(sender),
            }) if sender == asker => {
                self.latest.remove(slot);
                length
            }
            _ => 1,
        };

        let Some(limit) = queue.capacity().refuses(length) else {
            return Ok(());
        };

        let max_bytes = queue.settings().limits.max_bytes;
        let mut error = Error::new(ErrorKind::Full, describe_full(queue, limit));
        error.never_fits = max_bytes.is_some_and(|max| length > max);
        Err(error)
    }

    pub(super) fn remove_queue(&mut self, slot: usize) {
        self.latest.remove(slot);
    }
}
