//! Limits on publishing: which messages a queue refuses.

use super::QueueSet;
use super::publish::Rejection;
use crate::context::Context;
use crate::error::{Error, ErrorKind};
use crate::mail::{Completion, Message};
use packhorse_model::QueueKind;
use packhorse_queue::{Limit, Queue};
use packhorse_txn::Cause;

impl QueueSet {
    /// Checks a message against the limits of its queue, the disk, and the memory for transactions.
    #[inline]
    pub(super) fn check_limits(&self, cx: &Context, slot: usize, message: &Message<'_>) -> Result<(), Rejection> {
        let queue = &self.slots[slot].queue;
        if queue.limited()
            && let Some(limit) = queue.refuses(message.payload.length())
        {
            return Err(Rejection {
                error: Error::new(ErrorKind::Full, describe_full(queue, limit)),
                cause: Cause::Full,
            });
        }
        // The link has checked what cannot be refused, and its shard may have learned of free space before this one.
        if !cx.storage.has_space_for(&message.head, &message.payload) && !message.pacing.is_unrefusable() {
            return Err(Rejection { error: Error::disk_full(), cause: Cause::OperationFailed });
        }
        if let Completion::Stage(_) = message.completion
            && !cx.storage.cache().may_pin(message.payload.bytes_in_memory())
        {
            return Err(Rejection { error: Cause::Memory.into(), cause: Cause::Memory });
        }
        Ok(())
    }
}

#[cold]
pub(super) fn describe_full(queue: &Queue, limit: Limit) -> String {
    let limits = queue.settings().limits;
    let maximum = match limit {
        Limit::Messages => limits.max_messages,
        Limit::Bytes => limits.max_bytes,
    };
    let what = if queue.id().kind() == QueueKind::Topic { "a subscription of topic" } else { "queue" };
    format!("{what} \"{}\" is full: it takes at most {} {}", queue.name(), maximum.unwrap_or_default(), limit.as_str())
}
