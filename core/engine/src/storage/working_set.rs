//! Estimates how much of the body cache is still needed, so that the memory of consumed messages is
//! reused long before the cache reaches its budget.
//!
//! A queue's estimate is the bytes that it has put into the cache and not yet consumed. The
//! estimate ends when the newest buffer that the queue can have used is evicted. A wrong estimate
//! wastes memory or causes an extra read, but never loses a message.

use super::Storage;
use packhorse_model::{Content, EntryKey, Resident};
use packhorse_store::Loaded;

/// The bytes that each message needs in addition to its body. This covers the overhead of a buffer
/// that holds only this message.
const MESSAGE_BYTES: u64 = 128;
/// Repeated loads of the same bodies raise a queue's estimate, up to this multiple of its content.
const MAX_ESTIMATE_FACTOR: u64 = 4;
/// Once a turn has copied this many bytes of live bodies out of old buffers, it frees no further
/// buffer.
const COPY_BYTES: usize = 1 << 20;

/// One queue's estimate of the cached bytes that it still needs.
#[derive(Debug, Default)]
pub(crate) struct CacheEstimate {
    bytes: u64,
    buffer: u64,
    /// The queue's content at the last update.
    live_bytes: u64,
}

impl CacheEstimate {
    pub(crate) fn is_empty(&self) -> bool {
        self.bytes == 0 && self.live_bytes == 0
    }
}

impl Storage {
    /// Updates a queue's estimate from the number and size of its messages.
    #[inline]
    pub(crate) fn update_estimate(
        &mut self,
        estimate: &mut CacheEstimate,
        (count, bytes): (u64, u64),
    ) {
        let live_bytes = count * MESSAGE_BYTES + bytes;
        let before = std::mem::replace(&mut estimate.live_bytes, live_bytes);
        if before != live_bytes {
            self.set_estimate(
                estimate,
                (estimate.bytes + live_bytes).saturating_sub(before),
            );
        }
    }

    /// Adds the bodies that the store has loaded for a queue to that queue's estimate.
    pub(crate) fn note_loaded_bytes(&mut self, estimate: &mut CacheEstimate, loaded: &Loaded) {
        let lengths = loaded
            .bodies
            .iter()
            .filter_map(|body| body.range)
            .map(|(_, length)| u64::from(length));
        let loaded_bytes: u64 = lengths.map(|length| MESSAGE_BYTES + length).sum();
        self.set_estimate(estimate, estimate.bytes + loaded_bytes);
    }

    fn set_estimate(&mut self, estimate: &mut CacheEstimate, bytes: u64) {
        self.cache.unclaim(estimate.buffer, estimate.bytes);
        // Limit the estimate to what is cached. Recovered and large messages count toward a queue's
        // size, although their bodies are not in the cache.
        let cached = self.cache.bytes() + self.batch.content_bytes() as u64;
        estimate.bytes = bytes
            .min(cached)
            .min(estimate.live_bytes.saturating_mul(MAX_ESTIMATE_FACTOR));
        estimate.buffer = self.cache.add_needed(estimate.bytes);
    }

    /// Evicts the oldest buffers while the cache far exceeds all estimates. This writes nothing to
    /// the store: live non-persistent bodies move to a new buffer.
    ///
    /// `vacate` is [`Eviction::vacate`](packhorse_queue::Eviction::vacate) for the entry's queue.
    pub(crate) fn release_unclaimed(
        &mut self,
        mut vacate: impl FnMut(u8, EntryKey, u64, &mut dyn FnMut(Resident) -> Resident) -> bool,
    ) {
        self.seal_volatile();

        let mut copied = 0;
        while copied < COPY_BYTES
            && let Some(mut old) = self.cache.trim(self.durable())
        {
            // The subscriptions of a topic share a body, and their entries are adjacent in the
            // list. Remember the last body's old and new place, so that it is copied only once.
            let mut last: Option<(Resident, Resident)> = None;
            let mut vacated = 0;
            for &(level, key) in &old.entries {
                let mut copy_body = |from: Resident| {
                    let to = match last {
                        Some((last_from, last_to)) if last_from == from => last_to,
                        _ => {
                            let body = &old.bytes[from.offset as usize..][..from.length as usize];
                            copied += body.len();
                            self.copy_volatile(body)
                        }
                    };
                    last = Some((from, to));
                    self.register_volatile(Content::Body(to), level, key);
                    self.cache.add_needed(MESSAGE_BYTES + u64::from(to.length));
                    to
                };
                if !vacate(level, key, old.buffer, &mut copy_body) {
                    break;
                }
                vacated += 1;
            }

            let is_blocked = vacated < old.entries.len();
            old.entries.drain(..vacated);
            self.cache.put_back(old);
            if is_blocked {
                break;
            }
        }

        self.seal_volatile();
    }
}
